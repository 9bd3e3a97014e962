//! Reads an owner's partition of the marker topic. All calls block.
//!
//! Owners share partitions, and a `read_committed` consumer stops at the first open Kafka transaction, even a dead
//! neighbour's. The records after it are then read uncommitted. An own marker counts there only if a receipt follows it,
//! which its committer writes once the brokers have acknowledged the commit.

use std::{
    collections::BTreeSet,
    mem,
    ops::ControlFlow,
    time::{Duration, Instant},
};

use ratified_runtime::{SinkError, TxnId};
use rdkafka::message::{BorrowedMessage, Message as _};

use super::{
    config::Settings,
    markers::{Known, Owner},
    reader::{Reader, Stop},
};

/// Compaction removes tombstones. After a longer pause a reader starts over, or it could miss the end of a transaction.
pub(super) const MAX_READ_GAP: Duration = Duration::from_secs(5 * 60);
/// The silence after which a reader looks for an open transaction. It doubles up to `LONGEST_WAIT`.
const FIRST_WAIT: Duration = Duration::from_millis(500);
const LONGEST_WAIT: Duration = Duration::from_secs(8);

/// How far markers are read.
#[derive(Debug, Clone, Copy)]
pub(super) enum Until {
    /// To this offset.
    Barrier(i64),
    /// To the marker of a commit that the brokers have acknowledged.
    Committed { txn_id: TxnId, offset: Option<i64> },
    /// To this high watermark, which needs no write.
    End(i64),
}

/// How a read has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reached {
    End,
    /// A neighbour's open transaction hides the marker at this offset, so it needs a receipt.
    HiddenMarker(i64),
    /// A read to the end has met a marker whose Kafka transaction may still be open.
    Unfinished,
}

pub(super) struct MarkerLog {
    owner: Owner,
    pub(super) known: Known,
    read_at: Instant,
    /// Exists while an open transaction is being bypassed.
    uncommitted: Option<Reader>,
    was_blocked: bool,
}

impl MarkerLog {
    pub(super) fn new(owner: Owner) -> Self {
        Self { owner, known: Known::default(), read_at: Instant::now(), uncommitted: None, was_blocked: false }
    }

    pub(super) fn read(
        &mut self,
        settings: &Settings,
        reader: &Reader,
        until: Until,
        timeout: Duration,
    ) -> Result<Reached, Stop> {
        let (began, mut wait) = (Instant::now(), FIRST_WAIT);
        if mem::replace(&mut self.read_at, began).elapsed() > MAX_READ_GAP && !matches!(until, Until::Committed { .. })
        {
            self.known = Known::default();
        }
        if let Until::End(end) = until {
            return self.read_to_end(settings, reader, end);
        }
        loop {
            if !mem::take(&mut self.was_blocked) {
                match self.read_committed(settings, reader, until, wait) {
                    Err(Stop::Silent(_)) if began.elapsed() < timeout => wait = (wait * 2).min(LONGEST_WAIT),
                    read => {
                        self.uncommitted = None;
                        return read.map(|()| Reached::End);
                    }
                }
            }
            let (_, first_open) = reader.ends((&settings.markers(), self.owner.partition()))?;
            let reached = match until {
                Until::Committed { offset: Some(offset), .. } if first_open < offset => Reached::HiddenMarker(offset),
                Until::Barrier(end) if first_open <= end && self.read_uncommitted(settings, end + 1)? => Reached::End,
                _ => continue,
            };
            self.was_blocked = true;
            return Ok(reached);
        }
    }

    fn read_to_end(&mut self, settings: &Settings, reader: &Reader, end: i64) -> Result<Reached, Stop> {
        let (markers, from) = (settings.markers(), self.known.read_to());
        let partition = (markers.as_str(), self.owner.partition());
        if end < from {
            return Err(Stop::Gone(format!("it ends at offset {end}, and had reached {from}")));
        } else if end == from {
            return Ok(Reached::End);
        }
        let (_, first_open) = reader.ends(partition)?;
        let stable = first_open.min(end);
        reader.read_range(partition, from..stable, |message| Ok(take(&mut self.known, &self.owner, message)?))?;
        self.known.passed(stable);
        Ok(if stable == end || self.read_uncommitted(settings, end)? { Reached::End } else { Reached::Unfinished })
    }

    fn read_committed(
        &mut self,
        settings: &Settings,
        reader: &Reader,
        until: Until,
        wait: Duration,
    ) -> Result<(), Stop> {
        reader.read((&settings.markers(), self.owner.partition()), self.known.read_to(), wait, |message| {
            take(&mut self.known, &self.owner, message)?;
            Ok(stop_if(match until {
                Until::Barrier(barrier) => message.offset() >= barrier,
                Until::Committed { txn_id, .. } => self.known.is_committed(txn_id),
                Until::End(end) => message.offset() >= end - 1,
            }))
        })
    }

    /// Returns false, and learns nothing, if an own marker has no receipt: its Kafka transaction may have been aborted.
    fn read_uncommitted(&mut self, settings: &Settings, end: i64) -> Result<bool, Stop> {
        let reader = self.uncommitted.take().map_or_else(|| Reader::uncommitted(&settings.brokers), Ok)?;
        let (owner, receipt) = (&self.owner, self.owner.receipt());
        let (mut known, mut unconfirmed) = (self.known.clone(), BTreeSet::new());
        reader.read_range((&settings.markers(), owner.partition()), known.read_to()..end, |message| {
            take(&mut known, owner, message)?;
            if message.key() == Some(owner.as_str().as_bytes()) {
                unconfirmed.insert(message.offset().to_string().into_bytes());
            } else if message.key() == Some(receipt.as_bytes()) {
                unconfirmed.remove(message.payload().unwrap_or_default());
            }
            Ok(())
        })?;
        self.uncommitted = Some(reader);
        if unconfirmed.is_empty() {
            self.known = known;
        }
        Ok(unconfirmed.is_empty())
    }

    /// Searches the markers that are not compacted yet. They can still prove an old commit of 35a2bae, which kept no range.
    pub(super) fn was_ever_listed(&self, settings: &Settings, txn_id: TxnId, timeout: Duration) -> Result<bool, Stop> {
        let mut then = Known::default();
        Reader::open(&settings.brokers)?.read(
            (&settings.markers(), self.owner.partition()),
            0,
            timeout,
            |message| {
                take(&mut then, &self.owner, message)?;
                Ok(stop_if(then.is_committed(txn_id) || then.read_to() >= self.known.read_to()))
            },
        )?;
        Ok(then.is_committed(txn_id))
    }
}

fn take(known: &mut Known, owner: &Owner, message: &BorrowedMessage<'_>) -> Result<(), SinkError> {
    let taken = known.take(owner, message.offset(), message.key(), message.payload());
    taken.map_err(|why| SinkError::unusable(format!("Kafka topic {}: {why}", message.topic())))
}

fn stop_if(is_done: bool) -> ControlFlow<()> {
    if is_done { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
}
