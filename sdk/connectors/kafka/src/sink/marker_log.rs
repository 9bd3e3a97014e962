//! Reads an owner's partition of the marker topic. [`markers`](super::markers) lists its records. All calls block.
//!
//! Owners share partitions, and a `read_committed` consumer stops at the first open Kafka transaction, even a dead
//! neighbour's. The records after it are then read uncommitted. An own marker counts there only if a receipt follows
//! it, which its committer writes once the brokers have acknowledged the commit.
//!
//! A direct commit's marker stays open while the job prepares, or until its timeout after a kill. A read to the end
//! stops before such a marker, and does not wait.

use std::{
    collections::BTreeSet,
    mem,
    time::{Duration, Instant},
};

use ratified_runtime::{SinkError, TxnId, spi::RetryDelays};
use rdkafka::message::{BorrowedMessage, Message as _};

use super::{
    config::Settings,
    markers::{Owner, OwnerState},
    proof::Marker,
    reader::{Reader, Stop, stop_if},
    scan_clock::ScanClock,
};

/// How long a reader waits for a record before it checks for an open transaction.
const WAITS: RetryDelays = RetryDelays { first: Duration::from_millis(500), longest: Duration::from_secs(8) };

#[derive(Debug, Clone, Copy)]
pub(super) enum Until {
    /// To the offset of a *barrier*: a record that the reader has written after fencing, so that it knows the end.
    Barrier(i64),
    /// To the marker of a commit that the brokers have acknowledged.
    Committed { txn_id: TxnId, offset: Option<i64> },
    /// To this high watermark, which needs no write.
    End(i64),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reached {
    End,
    /// A neighbour's open transaction hides the marker at this offset, so it needs a receipt.
    HiddenMarker(i64),
    /// A read to the end has met a staged commit's marker whose Kafka transaction may still be open.
    Unfinished,
    /// A read has stopped before the marker of a direct commit whose Kafka transaction may still be open.
    Undecided,
}

#[derive(Clone)]
pub(super) struct MarkerLog {
    owner: Owner,
    pub(super) state: OwnerState, // Built from the records before `read_to()`, an offset that `passed` advances.
    /// The first offset that consumers could not see, as of the last read to the end.
    pub(super) first_open: i64,
    pub(super) is_undecided: bool,
    clock: ScanClock, // Tells whether compaction can have removed a tombstone before this reader reached it.
    /// Whether an open Kafka transaction has blocked the last scan. The next one then does not wait for it again.
    was_blocked: bool,
}

impl MarkerLog {
    pub(super) fn new(owner: Owner) -> Self {
        let clock = ScanClock::new(Instant::now());
        Self { owner, state: OwnerState::default(), first_open: 0, is_undecided: false, clock, was_blocked: false }
    }

    /// Continues reading the partition, or starts over if compaction may have removed an unread tombstone.
    pub(super) fn read(&mut self, settings: &Settings, reader: &Reader, until: Until) -> Result<Reached, Stop> {
        let began = Instant::now();
        if self.clock.has_paused(began) {
            self.clock = ScanClock::new(began);
            if !matches!(until, Until::Committed { .. }) {
                self.state = OwnerState::default();
            }
        }
        let reached = self.scan(settings, reader, until).inspect_err(|_| self.clock.stopped(began, Instant::now()))?;
        if let Err(error) = self.clock.finish(began, Instant::now(), || settings.marker_retention()) {
            *self = Self::new(self.owner.clone());
            return Err(error.into());
        }
        Ok(reached)
    }

    fn scan(&mut self, settings: &Settings, reader: &Reader, until: Until) -> Result<Reached, Stop> {
        let began = Instant::now();
        let mut timeouts = 0;
        if let Until::End(end) = until {
            let reached = self.read_to_end(settings, reader, end)?;
            self.is_undecided = reached == Reached::Undecided;
            return Ok(reached);
        }
        loop {
            if !mem::take(&mut self.was_blocked) {
                match self.read_committed(settings, reader, until, WAITS.without_jitter(timeouts)) {
                    Err(Stop::TimedOut(_)) if began.elapsed() < settings.marker_timeout() => timeouts += 1,
                    read => return read.map(|()| Reached::End),
                }
            }
            // The end of a committed reader is where the oldest open Kafka transaction starts.
            let (_, first_open) = reader.ends((&settings.markers(), self.owner.partition()))?;
            let reached = match until {
                Until::Committed { offset: Some(offset), .. } if first_open < offset => Reached::HiddenMarker(offset),
                Until::Barrier(end)
                    if first_open <= end && self.read_uncommitted(settings, end + 1)? == Reached::End =>
                {
                    Reached::End
                }
                _ => continue,
            };
            self.was_blocked = true;
            return Ok(reached);
        }
    }

    fn read_to_end(&mut self, settings: &Settings, reader: &Reader, end: i64) -> Result<Reached, Stop> {
        let markers = settings.markers();
        let from = self.state.read_to();
        let partition = (markers.as_str(), self.owner.partition());
        if end < from {
            return Err(Stop::Gone(format!("it ends at offset {end}, and had reached {from}")));
        } else if end == from {
            return Ok(Reached::End);
        }
        let (_, first_open) = reader.ends(partition)?;
        self.first_open = first_open;
        let stable = first_open.min(end);
        reader.read_range(partition, from..stable, |message| Ok(apply(&mut self.state, &self.owner, message)?))?;
        self.state.passed(stable);
        if stable == end { Ok(Reached::End) } else { self.read_uncommitted(settings, end) }
    }

    /// Reads until the broker reports the end. During a read to a fixed offset, compaction can remove a marker in
    /// favour of a later one, so only this read proves that a transaction has no marker.
    pub(super) fn read_rest(&mut self, settings: &Settings, reader: &Reader) -> Result<(), Stop> {
        let markers = settings.markers();
        let from = self.state.read_to();
        let partition = (markers.as_str(), self.owner.partition());
        let end = if from == 0 { 0 } else { reader.ends(partition)?.1 };
        if end <= from {
            return Ok(());
        }
        reader.read_past(partition, end, from..i64::MAX, |message| Ok(apply(&mut self.state, &self.owner, message)?))
    }

    fn read_committed(
        &mut self,
        settings: &Settings,
        reader: &Reader,
        until: Until,
        wait: Duration,
    ) -> Result<(), Stop> {
        reader.read((&settings.markers(), self.owner.partition()), self.state.read_to(), wait, |message| {
            apply(&mut self.state, &self.owner, message)?;
            Ok(stop_if(match until {
                Until::Barrier(barrier) => message.offset() >= barrier,
                Until::Committed { txn_id, .. } => self.state.is_committed(txn_id),
                Until::End(end) => message.offset() >= end - 1,
            }))
        })
    }

    fn read_uncommitted(&mut self, settings: &Settings, end: i64) -> Result<Reached, Stop> {
        let markers = settings.markers();
        let mut records = Vec::new();
        settings.readers.uncommitted.read(|reader| {
            reader.read_range((&markers, self.owner.partition()), self.state.read_to()..end, |message| {
                if let Some(key) = message.key().filter(|key| key.starts_with(self.owner.as_str().as_bytes())) {
                    records.push((message.offset(), key.to_vec(), message.payload().map(<[u8]>::to_vec)));
                }
                Ok(())
            })
        })?;
        let applied = apply_uncommitted(&mut self.state, &self.owner, &records, end);
        applied.map_err(|why| SinkError::unusable(format!("Kafka topic {markers}: {why}")).into())
    }

    /// Searches the uncompacted markers. They can prove an old commit of release 35a2bae, which kept no id range.
    pub(super) fn was_ever_listed(&self, settings: &Settings, txn_id: TxnId) -> Result<bool, Stop> {
        let mut older = OwnerState::default();
        let reader = Reader::open(&settings.brokers)?;
        reader.read((&settings.markers(), self.owner.partition()), 0, settings.marker_timeout(), |message| {
            apply(&mut older, &self.owner, message)?;
            Ok(stop_if(older.is_committed(txn_id) || older.read_to() >= self.state.read_to()))
        })?;
        Ok(older.is_committed(txn_id))
    }
}

/// An offset, a key and a value.
type Record = (i64, Vec<u8>, Option<Vec<u8>>);

/// Applies the records that were read uncommitted up to `end`. A marker without a receipt may have been aborted.
fn apply_uncommitted(state: &mut OwnerState, owner: &Owner, records: &[Record], end: i64) -> Result<Reached, String> {
    let receipt = owner.receipt().into_bytes();
    let receipts = records.iter().filter(|(_, key, _)| *key == receipt);
    let confirmed: BTreeSet<i64> =
        receipts.filter_map(|(.., value)| serde_json::from_slice(value.as_deref()?).ok()).collect();
    let is_unconfirmed = |(offset, key, _): &Record| key == owner.as_str().as_bytes() && !confirmed.contains(offset);
    let is_direct = |(.., value): &Record| {
        serde_json::from_slice::<Marker>(value.as_deref().unwrap_or_default()).is_ok_and(|marker| marker.is_direct)
    };
    // A staged commit also writes tombstones, which may be aborted with its marker. They look like those outside its
    // Kafka transaction, so no record can be applied yet.
    if records.iter().any(|record| is_unconfirmed(record) && !is_direct(record)) {
        return Ok(Reached::Unfinished);
    }
    for record @ (offset, key, value) in records {
        if !is_unconfirmed(record) {
            state.apply(owner, *offset, Some(key), value.as_deref())?;
        } else if confirmed.last().is_none_or(|last| last < offset) {
            // No confirmed marker follows, so this transaction may be open. Otherwise it has ended and can be skipped:
            // the later marker lists it if it has committed.
            state.passed(*offset);
            return Ok(Reached::Undecided);
        }
    }
    state.passed(end);
    Ok(Reached::End)
}

fn apply(state: &mut OwnerState, owner: &Owner, message: &BorrowedMessage<'_>) -> Result<(), SinkError> {
    let applied = state.apply(owner, message.offset(), message.key(), message.payload());
    applied.map_err(|why| SinkError::unusable(format!("Kafka topic {}: {why}", message.topic())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hidden_marker_counts_only_with_its_receipt_or_a_confirmed_successor() {
        let owner = Owner::new(&"a".parse().unwrap(), "main");
        let ids: [TxnId; 2] = [1, 2].map(|n| format!("0190f2c4-7a61-7c3e-9d0a-{n:012x}").parse().unwrap());
        let record = |offset, marker: Marker| (offset, b"a".to_vec(), serde_json::to_vec(&marker).ok());
        let [first, second] = ids.map(|id| Marker::default().with(id));
        let receipt = |of: i64| (9, b"a!".to_vec(), Some(of.to_string().into_bytes()));
        let direct = record(3, first.clone().direct());
        let later = record(6, second.direct());
        for (tail, expected) in [
            (vec![direct.clone()], (Reached::Undecided, vec![], 3)),
            (vec![direct.clone(), receipt(3)], (Reached::End, vec![ids[0]], 10)),
            (vec![direct.clone(), later.clone(), receipt(3)], (Reached::Undecided, vec![ids[0]], 6)),
            (vec![direct, later, receipt(6)], (Reached::End, vec![ids[1]], 10)),
            (vec![record(3, first)], (Reached::Unfinished, vec![], 0)),
        ] {
            let mut state = OwnerState::default();
            let reached = apply_uncommitted(&mut state, &owner, &tail, 10).unwrap();
            assert_eq!((reached, state.committed_ids(), state.read_to()), expected);
        }
    }
}
