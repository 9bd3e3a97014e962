//! Stages records in a spool, and applies them with the marker after the decision.

use serde::{Deserialize, Serialize, de::DeserializeOwned};
use uuid::Uuid;

use super::{
    Direct, DirectHandle, DirectSink,
    markers::MAX_CONFLICTS,
    rows::Stored,
    state::{Commit, Proof},
};
use crate::{
    connector::{
        CommitOrder, Committed, TxnContext,
        author::{FrameWriter, Spool, SpoolName, json_line},
    },
    error::SinkError,
};

/// A frame ends with the first record that reaches this size.
const FRAME_BYTES: usize = 2 << 20;
const BATCH_RECORDS: usize = 1000;

type Encode<R> = fn(&R, &mut Vec<u8>) -> Result<(), SinkError>;

/// The spool, and the codec of its records. Function pointers keep the serde bounds off sinks that need no spool.
pub(super) struct WriteAhead<R> {
    pub(super) spool: Spool,
    encode: Encode<R>,
    decode: fn(&[u8]) -> serde_json::Result<Vec<R>>,
}

impl<R> Clone for WriteAhead<R> {
    fn clone(&self) -> Self {
        Self { spool: self.spool.clone(), ..*self }
    }
}

/// Encodes a record, and makes sure before the decision that it can be decoded.
fn encode<R: Serialize + DeserializeOwned>(record: &R, frame: &mut Vec<u8>) -> Result<(), SinkError> {
    let start = frame.len();
    json_line(record, frame).map_err(SinkError::invalid_record)?;
    crate::value::from_own_json::<R>(frame.get(start..).unwrap_or_default())
        .map(drop)
        .map_err(|error| SinkError::invalid_record(format!("the record cannot be read back from its JSON: {error}")))
}

fn decode<R: DeserializeOwned>(frame: &[u8]) -> serde_json::Result<Vec<R>> {
    // A `RawValue` may span lines.
    let records = serde_json::Deserializer::from_slice(frame).into_iter::<&serde_json::value::RawValue>();
    records.map(|record| crate::value::from_own_json(record?.get().as_bytes())).collect()
}

impl<R> WriteAhead<R> {
    pub(super) fn new(spool: Spool) -> Self
    where
        R: Serialize + DeserializeOwned,
    {
        Self { spool, encode, decode }
    }

    /// The records as the sink would get them from the spool.
    pub(super) fn as_spooled(&self, records: &[R]) -> Result<Vec<R>, SinkError> {
        let mut frame = Vec::new();
        records.iter().try_for_each(|record| (self.encode)(record, &mut frame))?;
        (self.decode)(&frame).map_err(SinkError::unusable)
    }

    pub(super) fn begin(&self, txn: &TxnContext) -> Spooling<R> {
        // Tag 0 is reserved for direct commits.
        let spooled = Spooled { tag: Uuid::new_v4().as_fields().0.max(1), frames: 0, checksum: 0 };
        let frames = self.spool.create(spooled.name(txn));
        Spooling { frames, buffer: Vec::new(), tag: spooled.tag, encode: self.encode }
    }
}

/// The part of a handle that finds and validates spooled records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Spooled {
    /// See [`Commit::tag`].
    pub(super) tag: u32, // It separates two sinks that share a marker and commit the same transaction.
    pub(super) frames: u32,
    checksum: u32,
}

impl Spooled {
    pub(super) fn name(self, txn: &TxnContext) -> SpoolName {
        SpoolName { client: txn.client.clone(), txn: txn.txn_id, tag: self.tag }
    }
}

pub(super) struct Spooling<R> {
    frames: FrameWriter,
    buffer: Vec<u8>,
    tag: u32,
    encode: Encode<R>,
}

impl<R: Sync> Spooling<R> {
    pub(super) fn spooled(&self) -> Spooled {
        Spooled { tag: self.tag, frames: self.frames.count(), checksum: self.frames.checksum() }
    }

    /// Returns the encoded size of the records.
    pub(super) async fn write(&mut self, records: &[R]) -> Result<u64, SinkError> {
        let mut bytes = 0;
        for (index, record) in records.iter().enumerate() {
            let start = self.buffer.len();
            (self.encode)(record, &mut self.buffer).map_err(|error| error.at_record(index))?;
            bytes += (self.buffer.len() - start) as u64;
            if self.buffer.len() >= FRAME_BYTES {
                self.frames.append(&self.buffer).await?;
                self.buffer.clear();
            }
        }
        Ok(bytes)
    }

    pub(super) async fn seal(mut self) -> Result<Spooled, SinkError> {
        // An empty transaction has a frame too, so that it is listed as staged.
        if !self.buffer.is_empty() || self.frames.count() == 0 {
            self.frames.append(&self.buffer).await?;
        }
        self.frames.seal().await?;
        Ok(self.spooled())
    }
}

impl<S: DirectSink> Direct<S> {
    /// Writes the spooled records to a new transaction, and returns it uncommitted.
    pub(super) async fn replay(&self, txn: &TxnContext, spooled: Spooled) -> Result<S::Transaction, SinkError> {
        let ahead = self.spool()?;
        let mut frames = ahead.spool.open(spooled.name(txn), spooled.frames, spooled.checksum);
        frames.read_ahead().await?;
        let mut transaction = self.sink().begin(txn.client.as_str()).await?;
        while let Some(frame) = frames.next().await? {
            let records = (ahead.decode)(&frame).map_err(|error| {
                SinkError::unusable(format!("cannot decode a spooled record: {error}; use the earlier record type"))
            })?;
            for batch in records.chunks(BATCH_RECORDS) {
                self.sink().write(&mut transaction, batch).await?;
            }
        }
        self.sink().flush(&mut transaction).await?;
        Ok(transaction)
    }

    /// Applies a decided transaction once, whichever processes try.
    pub(super) async fn apply(
        &self,
        txn: &TxnContext,
        handle: &DirectHandle,
        spooled: Spooled,
    ) -> Result<Committed, SinkError> {
        let id = txn.txn_id;
        let commit = Commit { txn: txn.txn_id, tag: spooled.tag };
        let _writing = self.markers.writing.lock().await;
        // A spool inside the destination proves that a new address leads to the same one, before any marker can. It is
        // listed before the marker is read, because another process may apply the commit and remove its spool. A handle
        // `is_elsewhere` if neither its address nor its marker's id is this destination's.
        let is_first_at_new_address = self.is_spool_inside
            && handle.marker.is_none()
            && self.is_elsewhere(handle, None)
            && self.spool()?.spool.txns(&txn.client).await?.contains(&id);
        let state = self.markers.read(&txn.client).await?.map(|stored| stored.state);
        if state.as_ref().is_some_and(|state| state.proof(commit) == Proof::Present) {
            return Ok(Committed::Already);
        }
        if !is_first_at_new_address && self.is_elsewhere(handle, state.as_ref()) {
            return Err(SinkError::lost(format!(
                "{id} was staged for another destination than {}; run once more with the original destination",
                self.place()
            )));
        }
        let mut stored = self.markers.read_or_create(&txn.client).await?;
        let mut conflicts = 0;
        while stored.state.proof(commit) != Proof::Present {
            self.check_applicable(txn, &stored, commit)?;
            let Err(error) = self.apply_onto(txn, &stored, spooled).await else { return Ok(Committed::Now) };
            // If another process has won, its rows or its removal of the spool may have caused the error.
            let before = std::mem::replace(&mut stored, self.markers.read_or_create(&txn.client).await?);
            conflicts += 1;
            // An unchanged marker means that there was no conflict, so the error itself counts.
            if stored.text == before.text {
                return Err(self.blocked(txn, error));
            }
            if conflicts == MAX_CONFLICTS && stored.state.proof(commit) != Proof::Present {
                return Err(SinkError::determinate(format!(
                    "other processes keep changing the marker of {}",
                    txn.client
                )));
            }
        }
        Ok(Committed::Already)
    }

    async fn apply_onto(&self, txn: &TxnContext, stored: &Stored, spooled: Spooled) -> Result<(), SinkError> {
        let next = self.with_commit(txn, stored.state.clone(), spooled.tag).await?;
        let transaction = self.replay(txn, spooled).await?;
        self.markers.commit(&txn.client, transaction, stored, next, None).await
    }

    fn check_applicable(&self, txn: &TxnContext, stored: &Stored, commit: Commit) -> Result<(), SinkError> {
        let id = txn.txn_id;
        let client = &txn.client;
        // Half messages commit in any order of ids. There, a pruned commit is recognized by its missing spool.
        if stored.state.proof(commit) == Proof::Expired && txn.commit_order != CommitOrder::Concurrent {
            return Err(SinkError::lost(format!(
                "cannot prove commit {id}: it is older than the commits in the marker of {client} in {}. Restore a \
                 newer checkpoint, and raise keep_commits",
                self.place()
            )));
        }
        // A second copy of a job may not see this spool. The job checks its claim again before it retries.
        if self.markers.local(client, |local| local.claim.as_ref().is_some_and(|claim| !stored.state.has_claim(claim)))
        {
            return Err(SinkError::determinate(format!("another process has claimed {client} in {}", self.place())));
        }
        Ok(())
    }

    /// The error of a decided commit. It is too late for a dead letter.
    fn blocked(&self, txn: &TxnContext, error: SinkError) -> SinkError {
        match error {
            SinkError::Rejected(cause) if !cause.is_lost() => SinkError::unusable(format!(
                "cannot apply the decided commit {} to {}: {cause}. Its records stay in the spool; fix the cause and \
                 restart. To reject records before the decision, validate them in write or flush and set trial(true)",
                txn.txn_id,
                self.place()
            )),
            error => error,
        }
    }
}
