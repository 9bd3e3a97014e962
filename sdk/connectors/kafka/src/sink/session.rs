//! Runs a direct writer's Kafka transactions, one after another: `send` for each batch, `add_marker`, then `commit`.
//!
//! A session takes the producer that has fenced the owner's other producers, and the commit marker that was read
//! afterwards. Any other commit must fence the session first, so the session need not read that marker again.
//! The producer is on loan from the committer's `Link` for that owner. A dropped session returns it as the *spare*.
//! Kafka can miss an abort in a partition, and a later commit would then publish those rows. A partition is *clear*
//! once a check has ruled that out. Otherwise a *repair* aborts again, and rewrites the new rows.

use std::{
    collections::BTreeMap,
    mem,
    ops::Range,
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use ratified_runtime::{
    SinkError, TxnContext, TxnId,
    author::{ClaimStore as _, blocking},
    spi::CommitRecord,
};
use rdkafka::error::{KafkaError as DriverError, RDKafkaErrorCode as Code};
use tokio::sync::{Mutex as AsyncMutex, OwnedMutexGuard};

use super::{
    chain::{ProducerState, closed, markers_lost},
    claims::{self, MarkerClaims},
    committer::KafkaCommitter,
    config::{KafkaStep, Settings},
    limits::ProducerLimits,
    link::Link,
    markers::Owner,
    owners::Owners,
    proof::Marker,
    reader::Reader,
    record::KafkaRecord,
    repair::{self, RowCopy},
    routing::Layout,
};
use crate::failure::{code_of, describe, indeterminate_error};

/// A commit checks the topics if the last check is older than this, or if its own offsets do not prove them intact.
const CHECK_EVERY: Duration = Duration::from_secs(1);

/// A record's topic and partitions.
#[derive(Debug)]
pub(super) struct Route {
    /// An index into the sink's topics.
    pub(super) target: usize,
    pub(super) partitions: Range<i32>,
}

/// A Kafka transaction. The brokers learn of it, and start its timeout, with its first record.
struct KafkaTxn {
    began: Instant,
    marker: Option<Marker>,
    /// All its rows, for a repair. It is kept only while some partition is not clear.
    copy: Option<RowCopy>,
}

/// Only opening is asynchronous; the other calls block. Dropping a session rolls its transaction back.
pub(super) struct Session {
    settings: Arc<Settings>,
    owners: Arc<Owners>,
    pub(super) owner: Owner,
    link: Arc<AsyncMutex<Link>>,
    /// `Link::lease` refers to this until the link fences again. Only until then may `drop` give the producer back.
    lease: Arc<()>,
    /// The producer and the last commit's marker. `None` only during `drop`.
    state: Option<ProducerState>,
    reader: Arc<Reader>,
    /// The abort records that the next commit makes obsolete.
    obsolete_aborts: Vec<TxnId>,
    layout: Arc<Layout>,
    has_many_partitions: bool,
    open_txn: Option<KafkaTxn>,
    /// The producer must not be used again, so the next transaction opens a new session, which fences.
    is_unusable: bool,
}

impl Session {
    /// With a commit record, it fails unless the client's claims and its last commit are as the record expects.
    pub(super) async fn open(committer: &KafkaCommitter, txn: &TxnContext) -> Result<Self, SinkError> {
        let Some(record) = &txn.record else { return Self::with_producer(committer, txn).await };
        let claims = MarkerClaims::new(committer.clone(), &txn.client);
        // A fence is unconditional, and would cost the rightful owner a checkpoint.
        record.check(&claims.list().await?)?;
        let mut session = Self::with_producer(committer, txn).await?;
        // Only claims read after the fence count. An abort may have renewed a spare producer, which is a fence too.
        let mut checked = claims.list().await.and_then(|keys| record.check(&keys));
        let last_commit = session.state.as_ref().and_then(|state| state.marker.committed.back().copied());
        if checked.is_ok() && record.predecessor().is_some_and(|expected| last_commit != Some(expected)) {
            checked = Err(CommitRecord::conflict("the commit marker does not end with the previous commit"));
        }
        session.is_unusable = checked.is_err();
        checked.map(|()| session)
    }

    /// Takes the spare of the link that has fenced last, or else its own producer. Only if neither has the right limits
    /// does this open a new one, which fences.
    async fn with_producer(committer: &KafkaCommitter, txn: &TxnContext) -> Result<Self, SinkError> {
        let client = &txn.client;
        let needs_outputs = txn.record.as_ref().is_some_and(|record| record.predecessor().is_some());
        let settings = committer.settings.clone();
        let owners = committer.owners.clone();
        let layout = committer.current_layout();
        let mut link = match owners.link(&settings.owner(client)) {
            Some(link) => link.lock_owned().await,
            None => committer.link(client).await,
        };
        let limits = committer.direct_limits(&link.owner);
        let spare = link.spare.take().filter(|spare| spare.producer.limits == limits);
        if spare.is_none() && link.limits() != Some(limits) {
            link = committer.renew(link, limits).await?;
        }
        blocking(move || {
            let reader = settings.readers.uncommitted.for_queries()?;
            let take_from_link = || ProducerState::take_from(&mut link, &settings, &reader, needs_outputs);
            let state = spare.map_or_else(take_from_link, Ok)?;
            let lease = Arc::new(());
            link.lease = Arc::downgrade(&lease);
            Ok(Self {
                owner: link.owner.clone(),
                obsolete_aborts: link.log.state.surplus_aborts(),
                link: OwnedMutexGuard::mutex(&link).clone(),
                has_many_partitions: !matches!(&layout.targets[..], [only] if only.known().partitions == 1),
                state: Some(state),
                open_txn: None,
                is_unusable: false,
                settings,
                owners,
                layout,
                lease,
                reader,
            })
        })
        .await
    }

    /// Whether it can run the owner's next transaction. Does not block.
    pub(super) fn is_ready(&self, owner: &Owner, limits: ProducerLimits) -> bool {
        let has_limits = self.state.as_ref().is_some_and(|state| state.producer.limits == limits);
        self.owner == *owner && has_limits && self.open_txn.is_none() && !self.is_unusable
    }

    pub(super) fn markers_id(&self) -> String {
        self.state.as_ref().map(|state| state.markers_id.clone()).unwrap_or_default()
    }

    /// For how long the brokers have had the transaction. Does not block.
    pub(super) fn age(&self) -> Duration {
        self.open_txn.as_ref().map_or(Duration::ZERO, |open| open.began.elapsed())
    }

    /// Queues the records. The order within each partition is kept.
    pub(super) fn send(&mut self, records: &[KafkaRecord], routes: &[Route]) -> Result<(), SinkError> {
        self.settings.step(KafkaStep::Stage);
        self.try_send(records, routes).map_err(|error| self.fail(error))?;
        let Some(copy) = self.open_txn.as_mut().and_then(|open| open.copy.as_mut()) else { return Ok(()) };
        let copied = records.iter().zip(routes).try_for_each(|(record, route)| {
            route.partitions.clone().try_for_each(|partition| copy.push(record, route.target, partition))
        });
        let is_full = copy.bytes() >= repair::MAX_COPY_BYTES;
        copied.map_err(|error| self.fail(error))?;
        // A full copy is checked and dropped early, unless an earlier repair has failed for lack of a copy.
        if is_full && !self.owners.needs_whole_copy(&self.owner) {
            self.flush_and_repair().inspect_err(|_| self.is_unusable = true)?;
        }
        Ok(())
    }

    /// Waits for the rows, until none of their partitions can have open rows of an aborted transaction. Drops the copy.
    fn flush_and_repair(&mut self) -> Result<(), SinkError> {
        let copy = self.open_txn.as_mut().and_then(|open| open.copy.take());
        // Without a copy, a repair fails the transaction, so another producer gets as much time as possible.
        let grace = if copy.is_some() { repair::GRACE } else { Duration::MAX };
        for _ in 0..repair::MAX_CHECKS {
            let flushed = self.ensure_begun().and_then(|state| state.producer.flush());
            flushed.map_err(|error| self.fail(error))?;
            let (state, open) = self.state.as_mut().zip(self.open_txn.as_mut()).ok_or_else(closed)?;
            let outputs = &state.marker.outputs;
            if !repair::abort_if_needed(&mut state.producer, &self.settings, outputs, outputs, grace)? {
                return Ok(());
            }
            let Some(copy) = &copy else {
                self.owners.set_needs_whole_copy(&self.owner);
                break;
            };
            open.began = Instant::now();
            let begun = state.producer.begin(self.has_many_partitions);
            let sent = begun.and_then(|()| copy.send(&mut state.producer, &self.settings.topics));
            sent.map_err(|error| self.fail(error))?;
        }
        Err(repair::unrepaired())
    }

    fn try_send(&mut self, records: &[KafkaRecord], routes: &[Route]) -> Result<(), DriverError> {
        let settings = self.settings.clone();
        let state = self.ensure_begun()?;
        let mut partitions = BTreeMap::<_, Vec<_>>::new();
        for (record, route) in records.iter().zip(routes) {
            for partition in route.partitions.clone() {
                partitions.entry((route.target, partition)).or_default().push(record);
            }
        }
        for ((target, partition), records) in partitions {
            let topic = settings.topics.get(target).ok_or(DriverError::MessageProduction(Code::UnknownTopic))?;
            if state.partitions.get(topic).is_none_or(|count| partition >= *count) {
                state.partitions.insert(topic.clone(), state.producer.partitions(topic)?);
            }
            state.producer.send_records((topic, partition), &records)?;
        }
        Ok(())
    }

    /// Waits for the rows, adds the marker, and returns the marker's offset.
    pub(super) fn add_marker(&mut self, txn: &TxnContext) -> Result<i64, SinkError> {
        self.try_add_marker(txn).inspect_err(|_| self.is_unusable = true)
    }

    fn try_add_marker(&mut self, txn: &TxnContext) -> Result<i64, SinkError> {
        self.flush_and_repair()?;
        let (state, open) = self.state.as_mut().zip(self.open_txn.as_mut()).ok_or_else(closed)?;
        // A commit record makes the writer responsible for noticing lost output. Without one, the runtime checks for
        // that through `verify_committed`, so the losses found below are no errors here.
        let reports_loss = txn.record.is_some();
        let rows = state.producer.take_row_offsets();
        let is_check_due = state.checked_at.elapsed() >= CHECK_EVERY;
        if reports_loss && (is_check_due || !state.marker.outputs.is_continued_by(&rows)) {
            state.check(&self.settings, &self.reader)?; // Fails if a topic was recreated or truncated.
        }
        let mut marker = state.marker.with(txn.txn_id).pruning(&self.obsolete_aborts).direct();
        if txn.record.is_some() {
            marker = marker.beside_slots(); // The commit record goes under one of a few reused keys, the *slots*.
        }
        let loss = marker.outputs.record(&self.reader, rows)?;
        if reports_loss && let Some(loss) = loss {
            return Err(loss);
        }
        let value = serde_json::to_vec(&marker).map_err(SinkError::unusable)?;
        open.marker = Some(marker);
        let sent = state.producer.send_marker(self.owner.partition(), self.owner.as_str(), Some(&value));
        let sent = sent.and_then(|()| state.producer.flush()).map(|()| state.producer.take_marker_offset());
        let offset = sent.map_err(|error| self.fail(error))?;
        let offset = offset.ok_or_else(|| SinkError::indeterminate("Kafka did not report the offset of a marker"))?;
        let state = self.state.as_mut().ok_or_else(closed)?;
        state.producer.check_coordinator()?; // After two moves of Kafka's coordinator, a commit could miss rows.
        let earlier_end = mem::replace(&mut state.markers_end, offset);
        if reports_loss && offset < earlier_end {
            return Err(markers_lost(&self.settings));
        }
        // The marker is no claim. This only moves the claim log past it, which saves a fetch.
        self.settings.claim_logs.of(&self.owner).written(offset, self.owner.as_str(), None);
        Ok(offset)
    }

    /// Commits the transaction. Returns the abort records that may now be deleted.
    pub(super) fn commit(&mut self, txn: &TxnContext) -> Result<Vec<TxnId>, SinkError> {
        // The first change is the `commit_<txn>` claim. Claims are read uncommitted, so a new process sees it whenever
        // the transaction may have committed.
        if let Some(record) = &txn.record
            && let Some((key, Some(value))) = record.changes().first()
        {
            let producer = &mut self.state.as_mut().ok_or_else(closed)?.producer;
            self.settings.slots.with(&self.owner, |slots| slots.use_for(record.claim()));
            let (key, value) = claims::in_slot(&self.settings, &self.owner, key, value);
            let sent = producer.send_marker(self.owner.partition(), &key, value.as_deref());
            sent.and_then(|()| producer.flush()).map_err(|error| self.fail(error))?;
        }
        let marker = self.open_txn.as_mut().and_then(|open| open.marker.take());
        let (state, marker) = self.state.as_mut().zip(marker).ok_or_else(closed)?;
        self.settings.step(KafkaStep::End);
        if let Err(error) = state.producer.end(&self.owner) {
            self.is_unusable = true;
            return Err(self.explain_expiry(indeterminate_error("commit the Kafka transaction", &error)));
        }
        state.marker = marker;
        state.markers_end += 1; // It was the marker's offset, and moves past that record.
        self.is_unusable = state.producer.needs_new_epoch(); // A late `EndTxn` could end its next transaction.
        let age = self.age();
        let configured = self.settings.transaction_timeout;
        self.open_txn = None;
        self.owners.expiries(&self.owner, |expiries| expiries.committed(age, configured));
        Ok(mem::take(&mut self.obsolete_aborts))
    }

    fn ensure_begun(&mut self) -> Result<&mut ProducerState, DriverError> {
        let state = self.state.as_mut().ok_or(DriverError::Canceled)?;
        if self.open_txn.is_none() {
            self.settings.step(KafkaStep::Show);
            state.producer.begin(self.has_many_partitions)?;
            let partitions: usize = self.layout.targets.iter().map(|target| target.known().partitions as usize).sum();
            let copy = (state.producer.leftovers.clear_partitions() < partitions).then(RowCopy::default);
            self.open_txn = Some(KafkaTxn { began: Instant::now(), marker: None, copy });
        }
        Ok(state)
    }

    /// Ends the session, and converts the error of its producer.
    fn fail(&mut self, error: DriverError) -> SinkError {
        self.is_unusable = true;
        let Some(state) = &self.state else { return closed() };
        let (error, topic) = state.producer.explain(error);
        let is_output = topic.as_ref().is_none_or(|topic| self.settings.topics.contains(topic));
        let doing = format!("write to Kafka topic {}", topic.unwrap_or_else(|| self.settings.topics.join(" or ")));
        match code_of(&error) {
            // The broker rejects a whole batch, so the job must search for the record.
            Some(Code::InvalidRecord | Code::InvalidTimestamp | Code::MessageSizeTooLarge) if is_output => {
                SinkError::rejected(describe(&doing, &error))
            }
            _ => self.explain_expiry(indeterminate_error(&doing, &error)),
        }
    }

    /// Explains a temporary error of a transaction that has outlived its timeout, and gives up if that keeps happening.
    fn explain_expiry(&self, error: SinkError) -> SinkError {
        let timeout = self.state.as_ref().map_or(Duration::MAX, |state| state.producer.limits.transaction_timeout);
        let age = self.age();
        if age < timeout || !matches!(error, SinkError::Retry { .. }) {
            return error;
        }
        let fact = format!("a Kafka transaction was open for {age:.1?}, longer than its timeout of {timeout:.1?}");
        let max_timeout = self.layout.max_timeout;
        // `expired` raises the timeout after repeated expiries, and returns whether another attempt can succeed.
        if self.owners.expiries(&self.owner, |expiries| expiries.expired(age, timeout, max_timeout)) {
            return SinkError::indeterminate(format!("{fact}: {error}"));
        }
        SinkError::capacity(format!(
            "{fact}; raise transaction_timeout and the brokers' transaction.max.timeout.ms, or choose Staging::Topic"
        ))
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        let Some(mut state) = self.state.take() else { return };
        let is_open = self.open_txn.is_some();
        // `abort` waits for this lock. If it cannot be taken, `abort` ends the transaction by fencing.
        let link = self.link.clone().try_lock_owned().ok();
        // The producer is handed on as the spare only if it has not failed, and its link has not fenced it since.
        let is_reusable =
            !self.is_unusable && link.as_ref().is_some_and(|link| link.lease.ptr_eq(&Arc::downgrade(&self.lease)));
        let roll_back = move || {
            if is_open && is_reusable {
                state.producer.drain();
            }
            let has_ended = !is_open || state.producer.roll_back();
            let becomes_spare = has_ended && is_reusable;
            if becomes_spare && let Some(mut link) = link {
                link.spare = Some(state);
            }
        };
        if is_open {
            let _ = thread::Builder::new().name("ratified-kafka-abort".to_owned()).spawn(roll_back);
        } else {
            roll_back();
        }
    }
}
