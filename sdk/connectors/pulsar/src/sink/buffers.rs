//! Reads the partitions' transaction buffers from the admin API.
//!
//! A consumer cannot replace this. It sees no difference between an open transaction and a committed one that waits
//! behind another producer's.

use std::{
    collections::HashMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use magnetar_proto::pb::ServerError;
use ratified_runtime::Outcome;
use reqwest::Method;
use serde::Deserialize;
use tokio::time::Instant;

use super::{
    history::Attempt,
    manifest::{Span, Status},
    stored::{self, entry_id},
};
use crate::{
    admin::Response,
    error::{Error, Result},
    lock::lock,
    message::EntryId,
    topic::Topic,
    wire::{Client, TxnId, retrying},
};

pub(super) const CONCURRENT_REQUESTS: usize = 16;
const WARNING_INTERVAL: Duration = Duration::from_secs(30);

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Buffer {
    state: String,
    /// Consumers read up to here. The oldest open transaction starts at the next entry.
    #[serde(deserialize_with = "entry_id")]
    max_read_position: EntryId,
    /// For each coordinator, the buffer aborts the open transactions up to this number.
    low_water_marks: Option<HashMap<String, i64>>,
    ongoing_txn_size: Option<u64>,
    /// Changes when the partition is loaded again.
    recover_start_time: Option<u64>,
}

impl Buffer {
    fn holds_back(&self, entry: EntryId) -> bool {
        self.max_read_position < entry && self.ongoing_txn_size != Some(0)
    }

    /// Whether a transaction has ended here while above the low water mark, so that the buffer cannot have aborted it.
    fn has_received_end(&self, txn: TxnId, last: EntryId) -> bool {
        let mark = self.low_water_marks.as_ref().and_then(|marks| marks.get(&txn.coordinator.to_string()));
        self.max_read_position >= last && mark.is_some_and(|mark| (0..txn.number.cast_signed()).contains(mark))
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct InBuffer {
    aborted: bool,
    start_position: Option<String>,
}

fn loading(partition: &Topic) -> Error {
    Error::broker(ServerError::ServiceNotReady.into(), &format!("the broker is loading {partition}"))
}

fn denied(partition: &Topic) -> Error {
    Error::Unavailable(format!("cannot read the transactions of {partition}; check the admin URL and the credential"))
}

pub(super) struct Buffers {
    pub(super) client: Arc<Client>,
    pub(super) output: Topic,
    /// A role that loses its access, as when a token expires, waits instead of committing unconfirmed.
    has_had_access: AtomicBool,
    /// For each partition, a committed entry that consumers could not read, and when that was noticed or last reported.
    held_back: Mutex<HashMap<Topic, (EntryId, Instant)>>,
}

impl Buffers {
    pub(super) fn new(client: Arc<Client>, output: &Topic) -> Self {
        Self { client, output: output.clone(), has_had_access: AtomicBool::new(false), held_back: Mutex::default() }
    }

    pub(super) fn has_had_access(&self) -> bool {
        self.has_had_access.load(Relaxed)
    }

    /// `None` if the partition does not exist, or the API has never been accessible.
    async fn buffer(&self, partition: &Topic) -> Result<Option<Buffer>> {
        let admin = &self.client.admin;
        let path = format!("transactionBufferStats/{}?lowWaterMarks=true", partition.encoded());
        let attempt = || async {
            match admin.transactions(&path).await? {
                Response::Found(stats) => {
                    let buffer: Buffer = serde_json::from_value(stats).map_err(Error::protocol)?;
                    self.has_had_access.store(true, Relaxed);
                    // Until it has recovered, a buffer knows no transaction.
                    let is_ready = matches!(buffer.state.as_str(), "Ready" | "NoSnapshot" | "FirstSnapshotting");
                    if is_ready { Ok(Some(buffer)) } else { Err(loading(partition)) }
                }
                Response::Missing if self.load(partition).await? => Err(loading(partition)),
                Response::Missing if self.has_had_access() => {
                    // A proxy without a route returns 404 too, so the binary protocol must confirm the deletion.
                    stored::check_deleted(&self.client, partition).await.map(|()| None)
                }
                Response::Forbidden if self.has_had_access() => {
                    admin.probe().await; // An API that has never responded is tried again.
                    Err(denied(partition))
                }
                Response::Missing | Response::Forbidden => Ok(None),
            }
        };
        retrying(self.client.pulsar.timeout, attempt).await
    }

    /// The API for transactions does not load a partition. Returns whether both exist.
    async fn load(&self, partition: &Topic) -> Result<bool> {
        let admin = &self.client.admin;
        let exists = admin.statistics(partition, "stats").await?.is_some_and(|stats| !stats.is_null());
        Ok(exists && !matches!(admin.transactions("coordinators").await?, Response::Missing))
    }

    /// Returns `Committed` also for a transaction that the partition does not know.
    async fn look_up(&self, partition: &Topic, txn: TxnId, before: &Buffer) -> Result<Status> {
        let path = format!("transactionInBufferStats/{}/{}/{}", partition.encoded(), txn.coordinator, txn.number);
        let found = match self.client.admin.transactions(&path).await? {
            Response::Found(stats) => serde_json::from_value(stats).map_err(Error::protocol)?,
            Response::Missing => return Err(loading(partition)),
            Response::Forbidden => return Err(denied(partition)),
        };
        // A buffer that was reloaded meanwhile may not have known the transaction yet, which would read as a commit.
        if self.buffer(partition).await?.is_none_or(|after| after.recover_start_time != before.recover_start_time) {
            return Err(loading(partition));
        }
        Ok(match found {
            InBuffer { aborted: true, .. } => Status::Aborted,
            InBuffer { start_position: Some(_), .. } => Status::Open,
            InBuffer { .. } => Status::Committed,
        })
    }

    /// Those of these transactions that hold back a partition's consumers.
    pub(super) async fn open_among(&self, partition: &Topic, txns: &[TxnId]) -> Result<Vec<TxnId>> {
        let mut open = Vec::new();
        if let Some(buffer) = self.buffer(partition).await?.filter(|buffer| buffer.ongoing_txn_size != Some(0)) {
            for txn in txns {
                if !open.contains(txn) && self.look_up(partition, *txn, &buffer).await? == Status::Open {
                    open.push(*txn);
                }
            }
        }
        Ok(open)
    }

    /// The status of each span of a manifest. `known` is the coordinator's decision, if that is known.
    pub(super) async fn statuses(&self, attempt: &Attempt, known: Option<Outcome>) -> Result<Vec<Status>> {
        self.has_had_access.fetch_or(attempt.manifest.confirms, Relaxed); // Its writer could use the admin API.
        let txn = attempt.txn;
        let status = |span: Span| retrying(self.client.pulsar.timeout, move || self.status(txn, span, known));
        let statuses = stream::iter(attempt.manifest.rows.clone()).map(status).buffered(CONCURRENT_REQUESTS);
        statuses.try_collect().await.map_err(|error| error.during(format!("cannot confirm Pulsar transaction {txn}")))
    }

    async fn status(&self, txn: TxnId, span: Span, known: Option<Outcome>) -> Result<Status> {
        let is_committed = known == Some(Outcome::Committed);
        let partition = span.topic(&self.output);
        let Some(buffer) = self.buffer(&partition).await? else { return Ok(Status::Unknown) };
        self.note_progress(&partition, &buffer);
        if is_committed && buffer.has_received_end(txn, span.last) {
            return Ok(Status::Committed);
        }
        let status = self.look_up(&partition, txn, &buffer).await?;
        if status != Status::Committed {
            return Ok(status);
        }
        // A buffer forgets an abort once the broker has deleted the transaction's entries.
        if !is_committed && stored::ids(&self.client, &partition, span.last, span.last).await?.is_empty() {
            return Ok(Status::Unknown);
        }
        if buffer.holds_back(span.last) {
            lock(&self.held_back).entry(partition).or_insert((span.last, Instant::now()));
        }
        Ok(Status::Committed)
    }

    fn note_progress(&self, partition: &Topic, buffer: &Buffer) {
        let mut held_back = lock(&self.held_back);
        if held_back.get(partition).is_some_and(|(entry, _)| !buffer.holds_back(*entry)) {
            held_back.remove(partition);
        }
    }

    /// Reports committed rows that have waited long behind another producer's transaction.
    pub(super) async fn report_held_back(&self) {
        let partitions: Vec<_> = lock(&self.held_back).keys().cloned().collect();
        for partition in partitions {
            let Ok(Some(buffer)) = self.buffer(&partition).await else { continue };
            self.note_progress(&partition, &buffer);
            if let Some((entry, since)) = lock(&self.held_back).get_mut(&partition)
                && since.elapsed() >= WARNING_INTERVAL
            {
                warn_held_back(&partition, *entry);
                *since = Instant::now();
            }
        }
    }

    /// Fails if commits cannot be confirmed, unless the program allows that. Warns if they cannot be repaired.
    pub(super) async fn check_access(&self, allows_unconfirmed: bool) -> Result<()> {
        let output = &self.output;
        let Some(partition) = self.client.partitions(output).await?.into_iter().next() else { return Ok(()) };
        let peek = format!("{}/lastMessageId", partition.path());
        if !allows_unconfirmed {
            self.client.admin.probe().await;
        }
        if self.buffer(&partition).await?.is_none() {
            if !allows_unconfirmed && !self.has_had_access() {
                return Err(self.cannot_confirm());
            }
        } else if matches!(self.client.admin.call(Method::GET, &peek).await?, Response::Forbidden) {
            tracing::warn!(
                "cannot read back rows of {output}, so the job may have to stop if Pulsar drops a commit; grant the \
                 role consume on the topic"
            );
        }
        Ok(())
    }

    fn cannot_confirm(&self) -> Error {
        let why = format!(
            "cannot confirm commits to {}, so rows could be lost or duplicated when a bundle moves; check that the \
             admin URL {} is right, and let the role read /admin/v3/transactions there. To accept that risk instead, \
             call allow_unconfirmed(true) on the sink",
            self.output, self.client.pulsar.admin
        );
        // An API that has never responded may only be down.
        if self.client.admin.is_absent() { Error::Unavailable(why) } else { Error::Permanent(why) }
    }
}

fn warn_held_back(partition: &Topic, entry: EntryId) {
    tracing::warn!(
        "at the last check, consumers of {partition} could not read the committed message {entry}, because another \
         producer has an earlier transaction open; if that lasts, find it with `pulsar-admin transactions \
         slow-transactions`"
    );
}

impl Drop for Buffers {
    fn drop(&mut self) {
        for (partition, (entry, _)) in lock(&self.held_back).iter() {
            warn_held_back(partition, *entry);
        }
    }
}
