//! A committer's state for one owner: its producer, a consumer, and the transactions read from the marker topic.
//!
//! A new producer fences the owner's other producers. It may publish only after the markers have been read, because a
//! fenced producer may have committed just before.

use std::{sync::Weak, time::Instant};

use ratified_runtime::{SinkError, TxnContext};
use tokio::sync::OwnedMutexGuard;

use super::{
    chain::ProducerState,
    config::{KafkaStep, Settings},
    handle::{DirectMarker, KafkaHandle},
    limits::ProducerLimits,
    marker_log::{MarkerLog, Reached, Until},
    markers::Owner,
    outputs::Outputs,
    publish::{Publication, Timestamps},
    reader::{Reader, Stop},
    transactional::Transactional,
};
use crate::failure::error_text;

/// A link that one caller uses. Blocking calls take it to their thread, and hand it back.
pub(super) type LockedLink = OwnedMutexGuard<Link>;

/// All calls block.
pub(super) struct Link {
    pub(super) owner: Owner,
    pub(super) log: MarkerLog,
    /// The evidence that the last `verify_committed` confirmed. The next marker carries over only this, so that a loss
    /// which an operator has accepted does not return.
    pub(super) verified: Outputs,
    /// Alive while a direct writer has the producer.
    pub(super) lease: Weak<()>,
    /// The producer of a dropped direct writer. It has no open transaction.
    pub(super) spare: Option<ProducerState>,
    /// Only an owner that publishes staged rows has a consumer of its own.
    reader: Option<Reader>,
    producer: Option<Transactional>,
    /// A producer that must not be used until the markers have been read.
    unproven: Option<Transactional>,
}

impl Link {
    pub(super) fn new(settings: &Settings, owner: Owner) -> Self {
        Self {
            log: settings.backlogs.log_of(&owner),
            owner,
            verified: Outputs::default(),
            lease: Weak::new(),
            spare: None,
            reader: None,
            producer: None,
            unproven: None,
        }
    }

    pub(super) fn is_ready(&self, limits: &ProducerLimits) -> bool {
        self.producer.as_ref().is_some_and(|producer| producer.limits.covers(limits))
    }

    pub(super) fn limits(&self) -> Option<ProducerLimits> {
        self.producer.as_ref().map(|producer| producer.limits)
    }

    pub(super) fn take_producer(&mut self) -> Option<Transactional> {
        self.producer.take()
    }

    /// Whether the producer is with a direct writer, or waits for the next one.
    pub(super) fn is_lent(&self) -> bool {
        self.spare.is_some() || self.lease.strong_count() > 0
    }

    /// Whether reading has passed this marker, which it does only once the marker's Kafka transaction has ended.
    pub(super) fn has_passed(&self, marker: &DirectMarker) -> bool {
        marker.offset.is_some_and(|offset| offset < self.log.state.read_to())
    }

    /// Opens a new producer, which fences the owner's other committers and ends their open Kafka transaction. The
    /// producer is usable only after [`read_markers`](Self::read_markers).
    pub(super) fn fence(&mut self, settings: &Settings, limits: ProducerLimits) -> Result<(), SinkError> {
        self.producer = None;
        self.unproven = None;
        self.spare = None;
        self.lease = Weak::new();
        settings.step(KafkaStep::Fence);
        let id = settings.transactional_id(&self.owner);
        self.unproven = Some(Transactional::open(&settings.brokers, &id, settings.markers(), limits)?);
        Ok(())
    }

    /// Reads the markers up to `until`. The producer is withheld meanwhile, and is usable again only after a read that
    /// returns `Reached::End`. Any other result means that an open Kafka transaction may still hide a commit.
    pub(super) fn read_markers(&mut self, settings: &Settings, until: Until) -> Result<Reached, SinkError> {
        self.unproven = self.unproven.take().or(self.producer.take());
        let read = self.with_reader(settings, |log, reader| log.read(settings, reader, until));
        let reached = read.map_err(|stop| match stop {
            Stop::Gone(why) => SinkError::lost(format!(
                "Kafka topic {} was recreated or truncated, so its commit markers are lost: {why}",
                settings.markers()
            )),
            other => other.into_error(),
        })?;
        if reached == Reached::End {
            self.producer = self.unproven.take();
        }
        Ok(reached)
    }

    /// Reads the markers to the present end, without fencing or writing. A missing topic is an empty one.
    pub(super) fn catch_up(&mut self, settings: &Settings) -> Result<Reached, SinkError> {
        let end = settings.claim_logs.of(&self.owner).end(settings)?.unwrap_or(0);
        self.read_markers(settings, Until::End(end))
    }

    /// Reads until the broker reports the end. Only this proves that a marker is absent, because compaction can remove
    /// one during a read to a fixed offset.
    pub(super) fn read_rest(&mut self, settings: &Settings) -> Result<(), SinkError> {
        self.with_reader(settings, |log, reader| log.read_rest(settings, reader)).map_err(Stop::into_error)
    }

    /// A consumer whose read has failed is not used again.
    fn with_reader<T>(
        &mut self,
        settings: &Settings,
        read: impl FnOnce(&mut MarkerLog, &Reader) -> Result<T, Stop>,
    ) -> Result<T, Stop> {
        let Some(reader) = self.reader.take() else {
            return settings.readers.committed.read(|reader| read(&mut self.log, reader));
        };
        let result = read(&mut self.log, &reader)?;
        self.reader = Some(reader);
        Ok(result)
    }

    /// Publishes a transaction that is known to be uncommitted. With `records_outputs`, the marker lists end offsets.
    pub(super) fn publish(
        &mut self,
        settings: &Settings,
        txn: &TxnContext,
        handle: &KafkaHandle,
        timestamps: Timestamps,
        records_outputs: bool,
    ) -> Result<Reached, Stop> {
        // The consumer and the producer are taken out of the link, so that a failure discards them.
        let reader = self.reader.take().map_or_else(|| Reader::open(&settings.brokers), Ok)?;
        let publication = Publication::new(settings, &reader, txn, handle, timestamps)?;
        let Some(mut producer) = self.producer.take() else {
            return Err(Stop::Uncertain("other committers are not fenced yet".to_owned()));
        };
        settings.step(KafkaStep::Show);
        let began = Instant::now();
        let sent =
            publication.send(&mut producer, &self.owner, &self.log.state, records_outputs.then_some(&self.verified));
        let took = began.elapsed();
        if let Err(stop) = sent {
            if took >= producer.limits.transaction_timeout {
                // The transaction has expired. A slower measurement gives the next attempt a longer timeout.
                settings.throughput.record(handle.bytes, took.saturating_mul(2));
            }
            producer.roll_back();
            return Err(stop);
        }
        settings.throughput.record(handle.bytes, took);
        settings.step(KafkaStep::End);
        let until = Until::Committed { txn_id: txn.txn_id, offset: producer.take_marker_offset() };
        producer.end(&self.owner).map_err(|error| Stop::Uncertain(error_text(&error)))?;
        self.reader = Some(reader);
        // A failed delivery or a retried `EndTxn` makes the producer unsafe for another transaction.
        if !producer.needs_new_epoch() {
            self.producer = Some(producer);
        }
        // The brokers acknowledge a commit before they make its rows visible, and a broker that dies in between may
        // never do so. Reading the marker confirms the commit.
        self.read_markers(settings, until).map_err(|error| Stop::Uncertain(error.to_string()))
    }
}
