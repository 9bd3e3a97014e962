//! Reads transactions from the slot, and batches them so that a job can checkpoint between them.
//!
//! `CdcSource` has one `Stream` for each replication connection. It decodes messages until it has a [`Need`], meets
//! that need, and decodes the same message again. A *boundary* is a place between records where the job may commit.
//!
//! The stream carries no DDL, so the [`Tracker`] takes *readings* of the catalog. The *horizon* is the end of the
//! flushed WAL at the last reading, and a later transaction needs another reading first. DDL that concerns a mirror or
//! needs a copy of a table starts a [`Span`]: all transactions from the position to a moment after that DDL. A *mirror*
//! is the sink that keeps a target database equal to the source, and a *verification* compares the two.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use bytes::Bytes;
use ratified_runtime::{Cause, job::Read};
use tokio::time::Instant;
use tokio_postgres::error::SqlState;

use super::{
    CdcPosition, Change, Lsn, Operation, TableSchema,
    batch::Batch,
    catalog::{Relation, Table},
    checks,
    decoder::{Decoder, Event},
    gap::gap,
    lineage::{self, Overlap},
    memory::Memory,
    monitor::ServerSignals,
    publication::Control,
    record::Commit,
    settings::Settings,
    slot::{self, Postponed, Slot},
    snapshot::Snapshot,
    span::{Reread, Span, SpanBuilder},
    takeover,
    task::Task,
    tracker::Tracker,
    wire::{Connection, CopyOutState, Feedback, Reader, has_state},
};
use crate::{database::identifier, sink::mirror::Request};

const MAX_READ_TIME: Duration = Duration::from_millis(100);
/// How often a job that must not confirm positions reconnects to advance its slot.
const ADVANCE_INTERVAL: Duration = Duration::from_secs(30);

/// How long a mirror pauses for the open transactions that block a verification's snapshot. It grows with each attempt,
/// so that overlapping transactions do not prevent the verification.
const SNAPSHOT_WAIT: Duration = Duration::from_secs(1);
const MAX_SNAPSHOT_WAIT_STEPS: u32 = 9;

enum Need {
    /// The job must take the batch, or commit first.
    Delivery,
    /// No whole message is buffered.
    Data,
    /// The tracker must check the catalog again, so that the stream can pass the next transaction.
    Reading {
        is_at_horizon: bool,
    },
    /// The decoder needs the columns of this relation.
    Definition(Relation),
    SpanStart,
    SpanEnd,
}

/// What to do if the job's earlier connection still uses the slot.
#[derive(PartialEq)]
pub(super) enum IfSlotBusy {
    TakeOver,
    Wait,
}

enum Stage {
    Streaming,
    Preparing(Task<(Span, Option<Box<Snapshot>>)>),
    Copying(Box<Snapshot>),
}

pub(super) struct Stream {
    settings: Settings,
    signals: Arc<ServerSignals>,
    reader: Reader,
    feedback: Feedback,
    /// Reports the timeline of a standby, which can change while the stream continues.
    standby: Option<Connection>,
    decoder: Decoder,
    pub(super) tracker: Tracker,
    /// The position at the last boundary in the batch.
    pub(super) position: CdcPosition,
    /// Records after the last boundary were delivered, so the job cannot commit before the next one.
    pub(super) is_past_boundary: bool,
    /// The position is ahead of the connection, which must be replaced.
    pub(super) must_reconnect: bool,
    /// The last read was part of a span. Its records may still be in the batch after its end.
    pub(super) has_read_span: bool,
    /// The job's position when this connection was opened.
    start: Lsn,
    opened_at: Instant,
    overlap: Option<Overlap>, // Rereads the job's last transaction, to notice a server that was restored.
    batch: Batch,
    message_to_repeat: Option<Bytes>,
    is_in_transaction: bool,
    /// The last transaction that was decoded. `position` gets it at the next boundary.
    last_commit: (Lsn, Option<i64>),
    acknowledged: Lsn,
    awaits_commit_since: Option<Instant>,
    stage: Stage,
    span: Option<Span>,
    copy_after_span: Option<Box<Snapshot>>,
    /// A finished copy whose transaction stays open, so that a verification can import its snapshot.
    exported: Option<Box<Snapshot>>,
    /// The server cannot decode any further. The job stops once it has committed the earlier transactions.
    gap: Option<Cause>,
}

fn check_slot_name(position: &CdcPosition, name: &str) -> Result<(), Cause> {
    if position.slot == name {
        return Ok(());
    }
    Err(Cause::new(format!("the job's position belongs to slot {}, not {name}; use that slot", position.slot)))
}

impl Stream {
    /// The checks of [`open`](Self::open) that are possible while another process uses the slot.
    pub(super) async fn check(settings: &Settings, position: &CdcPosition) -> Result<(), Cause> {
        let control = Control::open(&settings.publication).await?;
        checks::check_tables(&control.catalog().await?, settings).map_err(Cause::new)?;
        let mut connection = slot::connect(settings, &control).await?;
        if position.lsn != Lsn::default() {
            check_slot_name(position, &settings.slot)?;
            lineage::verify(&mut connection, control.server.database, position).await?;
            Slot::read_usable(&control.session, &settings.slot).await?;
        }
        Ok(())
    }

    pub(super) async fn open(
        settings: &Settings,
        mut position: CdcPosition,
        signals: Arc<ServerSignals>,
        memory: &Memory,
        if_busy: IfSlotBusy,
    ) -> Result<Self, Cause> {
        let name = &settings.slot;
        let mut settings = settings.clone();
        check_slot_name(&position, name)?;
        settings.accepted.extend_from_slice(&position.accepted);
        let control = Control::open(&settings.publication).await?;
        let mut connection = slot::connect(&settings, &control).await?;
        position.timeline = lineage::verify(&mut connection, control.server.database, &position).await?;
        if !settings.is_rehearsal {
            takeover::label(&settings, &control, &mut connection).await?; // Lets a successor terminate it.
        }
        if if_busy == IfSlotBusy::TakeOver {
            takeover::evict(&settings, &control, Some(position.lsn)).await?;
        }
        let found = Slot::usable(Slot::await_released(&control.session, &settings).await?, name)?;
        signals.observe(&found);
        if !settings.is_rehearsal {
            found.enable_failover(name, &control, &mut connection).await?;
        }
        let standby = if control.server.is_standby { Some(slot::connect(&settings, &control).await?) } else { None };
        connection.allow_backpressure().await?;
        let tracker = Tracker::open(control, &settings, &position, memory).await?;
        // Replication commands have no escape string syntax.
        let publication = identifier(&settings.publication.name).replace('\'', "''");
        let slot = identifier(name);
        // This is before the position, so that `Overlap` can verify the job's last transaction.
        let start = position.last_commit.0;
        let options = format!("proto_version '1', publication_names '{publication}'");
        connection.query(&format!("START_REPLICATION SLOT {slot} LOGICAL {start} ({options})")).await?;
        let (reader, feedback) = Feedback::start(connection, signals.clone());
        // Nobody else can move the slot from here on.
        let confirmed = Slot::read_usable(&tracker.control.session, name).await?.confirmed;
        if confirmed > position.lsn {
            return Err(gap(format!(
                "replication slot {name} is at {confirmed}, after the job's position {}: it was recreated, advanced or \
                 used by another job, and the changes in between are gone. Check that this is the job's server",
                position.lsn
            )));
        }
        Ok(Self {
            settings,
            signals,
            reader,
            feedback,
            standby,
            decoder: Decoder::new(),
            tracker,
            start: position.lsn,
            opened_at: Instant::now(),
            overlap: Overlap::new(&position, confirmed),
            last_commit: position.last_commit,
            position,
            is_past_boundary: false,
            must_reconnect: false,
            has_read_span: false,
            batch: Batch::default(),
            message_to_repeat: None,
            is_in_transaction: false,
            acknowledged: Lsn::default(),
            awaits_commit_since: None,
            stage: Stage::Streaming,
            span: None,
            copy_after_span: None,
            exported: None,
            gap: None,
        })
    }

    pub(super) async fn acknowledge(&mut self, lsn: Lsn) {
        self.acknowledged = lsn;
        // Confirming an unverified overlap would hide it from the next run.
        if self.overlap.is_none() {
            self.feedback.confirm(lsn).await;
            if self.has_ended() && !self.signals.abstains.load(Ordering::Relaxed) {
                Slot::await_confirmed(&self.tracker.control.session, &self.settings.slot, lsn).await;
            }
        }
    }

    /// Whether to close the stream, so that SQL can advance the slot. A job that `abstains` confirms no flushed LSN.
    pub(super) fn is_due_to_close(&self) -> bool {
        let is_outside_span = self.span.is_none() && matches!(self.stage, Stage::Streaming);
        let can_close = is_outside_span && !self.is_past_boundary && self.overlap.is_none();
        let is_slot_behind = self.acknowledged > self.start && self.opened_at.elapsed() >= ADVANCE_INTERVAL;
        self.signals.abstains.load(Ordering::Relaxed) && can_close && (self.has_ended() || is_slot_behind)
    }

    /// Closes the replication connection, which releases the slot. Returns the connection that can advance it.
    pub(super) fn close(self) -> Control {
        self.tracker.control
    }

    /// Whether a failed stream can be replaced at once. One that made no progress may fail the same way again, and is
    /// left to the job's backoff.
    pub(super) fn can_reconnect(&self, delivered: Lsn) -> bool {
        !self.is_past_boundary && (self.tracker.has_caught_up || delivered > self.start)
    }

    pub(super) fn has_ended(&self) -> bool {
        self.settings.until_caught_up && self.tracker.has_caught_up && self.span.is_none()
    }

    pub(super) fn rows_to_copy(&self) -> Option<u64> {
        if let Stage::Copying(snapshot) = &self.stage { Some(snapshot.estimated_remainder()) } else { None }
    }

    pub(super) async fn read(&mut self, max_records: usize, memory: &mut Memory) -> Result<Read<Change>, Cause> {
        self.has_read_span = self.span.is_some() || (self.has_read_span && self.is_past_boundary);
        let changes = match &mut self.stage {
            Stage::Streaming => return self.read_changes(max_records, memory).await,
            Stage::Preparing(task) => {
                match task.result().await {
                    Ok(Some((span, snapshot))) => self.enter_span(span, snapshot),
                    Ok(None) => {}
                    Err(error) => {
                        let Some(&Postponed(xid)) = error.as_error().downcast_ref() else { return Err(error) };
                        tracing::info!(xid, "the verification waits for an open transaction; the mirror continues");
                        memory.awaited_xid = Some(xid);
                        memory.postponements += 1;
                        self.stage = Stage::Streaming;
                    }
                }
                Vec::new()
            }
            Stage::Copying(snapshot) => {
                let changes = snapshot.read(max_records).await?;
                if snapshot.is_complete()
                    && let Stage::Copying(snapshot) = std::mem::replace(&mut self.stage, Stage::Streaming)
                {
                    self.exported = Some(snapshot).filter(|snapshot| snapshot.is_kept_open());
                }
                changes
            }
        };
        self.is_past_boundary |= !changes.is_empty();
        Ok(if changes.is_empty() { Read::Idle } else { Read::Records(changes) })
    }

    async fn read_changes(&mut self, max_records: usize, memory: &mut Memory) -> Result<Read<Change>, Cause> {
        if self.gap.is_none()
            && let Err(error) = self.fill_batch(max_records, memory).await
        {
            self.gap = Some(self.as_gap(error)?);
        }
        if self.gap.is_none() || self.batch.complete.is_some() {
            return Ok(self.deliver(max_records));
        }
        if !self.may_stop() {
            return Ok(Read::Idle);
        }
        self.gap.take().map_or(Ok(Read::Idle), Err)
    }

    async fn fill_batch(&mut self, max_records: usize, memory: &mut Memory) -> Result<(), Cause> {
        let deadline = Instant::now() + MAX_READ_TIME;
        let had_overlap = self.overlap.is_some();
        let is_postponed = memory.awaited_xid.is_some_and(|xid| !self.tracker.has_passed(xid));
        let is_due = |request: &Request| !(is_postponed && request.is_verification);
        let is_span_requested = !memory.forced_copies.is_empty() || memory.requests().iter().any(is_due);
        while !self.has_ended() && !self.must_reconnect {
            match self.decode_buffered(max_records, memory, is_span_requested)? {
                Need::Delivery => break,
                Need::Data => {
                    if Instant::now() >= deadline || self.reader.fill(self.settings.timeout()).await? == 0 {
                        break;
                    }
                }
                // The other steps can stop the job, so complete transactions are delivered first.
                _ if self.batch.complete.is_some() => break,
                Need::Reading { .. } if !self.tracker.is_reading_due() => break,
                Need::Reading { .. } if self.span.is_some() => self.tracker.refresh_in_span().await?,
                Need::Reading { is_at_horizon } => {
                    if is_at_horizon && self.tracker.expects_stop() && !self.may_check_schema() {
                        break;
                    }
                    self.tracker.advance(is_at_horizon).await?;
                    self.tracker.store_in(&mut self.position)?;
                    self.note_progress().await?;
                }
                Need::Definition(relation) if self.tracker.is_changed(&relation) && !self.may_check_schema() => break,
                Need::Definition(relation) => {
                    let definition = self.tracker.resolve(&relation, self.span.as_ref()).await?;
                    self.decoder.define(relation.oid, definition);
                }
                Need::SpanStart => {
                    self.prepare_span(memory);
                    break;
                }
                // The end of a span is delivered before anything else can fail.
                Need::SpanEnd => {
                    self.end_span(memory).await?;
                    break;
                }
            }
        }
        // `acknowledge` confirms nothing during the overlap, which may have ended in this call.
        if had_overlap {
            self.acknowledge(self.acknowledged).await;
        }
        Ok(())
    }

    fn deliver(&mut self, max_records: usize) -> Read<Change> {
        let count = match self.batch.complete {
            Some(complete) => {
                self.is_past_boundary = complete > max_records;
                complete
            }
            None if self.batch.is_full(max_records) => {
                self.is_past_boundary = true;
                max_records
            }
            None if self.has_ended() => return Read::End,
            None => return Read::Idle,
        };
        let changes = self.batch.take(count.min(max_records));
        if changes.is_empty() { Read::Idle } else { Read::Records(changes) }
    }

    /// Before PostgreSQL 18, the server cannot decode changes from a time without the publication. A mirror can do
    /// without them. Any other error is passed on.
    fn as_gap(&self, error: Cause) -> Result<Cause, Cause> {
        let fact = "the publication was missing for a time";
        if !has_state(&error, &SqlState::UNDEFINED_OBJECT) {
            return Err(error);
        } else if self.settings.feeds_mirror() {
            // After this error, the source reads again and copies these tables.
            return Err(Reread::of(self.tracker.catalog().published().map(|table| table.oid), fact));
        }
        Ok(gap(format!("{fact}, and the slot cannot pass that: {error}. Check that this is the job's publication")))
    }

    /// Decodes the messages that have arrived. `is_span_requested`: a copy or a verification is due.
    fn decode_buffered(&mut self, max_records: usize, memory: &Memory, is_span_requested: bool) -> Result<Need, Cause> {
        // No transaction or span may overtake a migration that the sink has yet to adopt.
        let awaits_migration = memory.awaits_migration();
        if self.span.as_ref().is_some_and(Span::skips_stream) {
            return Ok(Need::SpanEnd); // The mirror copies every table, and so needs none of these changes.
        }
        while !self.batch.is_full(max_records) {
            let can_start_span = self.span.is_none() && !self.is_in_transaction;
            if can_start_span && (self.tracker.needs_span || is_span_requested) {
                return Ok(if awaits_migration { Need::Delivery } else { Need::SpanStart });
            }
            let data = match self.message_to_repeat.take() {
                Some(data) => data,
                None => match self.reader.next_data()? {
                    CopyOutState::Data(data) => data,
                    CopyOutState::Pending => return Ok(Need::Data),
                    CopyOutState::Done => return Err(Cause::temporary("the source ended the replication stream")),
                },
            };
            let event = self.decoder.decode(data.clone())?;
            if self.is_overlap(&event)? {
                continue;
            } else if awaits_migration && matches!(event, Event::Begin(_)) {
                self.message_to_repeat = Some(data);
                return Ok(Need::Delivery);
            } else if let Event::Partition { root, partition } = event {
                self.tracker.check_partition(root, partition, self.span.as_ref())?;
                self.message_to_repeat = Some(data);
            } else if let Some(need) = self.apply(event)? {
                self.message_to_repeat = Some(data);
                return Ok(need);
            }
        }
        Ok(Need::Delivery)
    }

    /// Whether the event is before the job's position, and was only sent again to verify the server.
    fn is_overlap(&mut self, event: &Event) -> Result<bool, Cause> {
        let is_passed = match (&mut self.overlap, event) {
            (None, _) | (_, Event::Type(..)) => return Ok(false),
            (Some(overlap), Event::Begin(commit)) => overlap.is_passed(commit.lsn, Some(*commit))?,
            (Some(overlap), Event::Keepalive(lsn)) => overlap.is_passed(*lsn, None)?,
            _ => false,
        };
        if is_passed {
            self.overlap = None;
        }
        Ok(!is_passed)
    }

    /// Takes an event, or returns what must happen before that is possible.
    fn apply(&mut self, event: Event) -> Result<Option<Need>, Cause> {
        let horizon = self.tracker.horizon();
        let span = self.span.as_ref();
        match event {
            Event::Other | Event::Partition { .. } => {}
            Event::Type(oid, name) => drop(self.tracker.control.streamed_types.insert(oid, name)),
            Event::Keepalive(_) if self.is_in_transaction => {}
            Event::Keepalive(lsn) if span.is_some() => return Ok((lsn >= horizon).then_some(Need::SpanEnd)),
            Event::Keepalive(lsn) => {
                self.position.lsn = self.position.lsn.max(lsn.min(horizon));
                // A quiet server repeats its position. That checks the catalog, but must not hold up later messages.
                let is_recheck_due = self.tracker.is_reading_due() && !self.tracker.is_settled;
                let is_check_due = is_recheck_due || self.settings.until_caught_up;
                let needs_reading = lsn > horizon || (lsn == horizon && is_check_due);
                return Ok(needs_reading.then_some(Need::Reading { is_at_horizon: true }));
            }
            Event::Begin(commit) if commit.lsn >= horizon && span.is_some() => return Ok(Some(Need::SpanEnd)),
            Event::Begin(commit) if commit.lsn >= horizon => {
                self.position.lsn = self.position.lsn.max(horizon);
                return Ok(Some(Need::Reading { is_at_horizon: true }));
            }
            // This commit was flushed but not yet visible at the last reading, which may have missed its DDL.
            Event::Begin(commit) if !self.tracker.covers(commit) && !span.is_some_and(|span| span.ends_at_snapshot) => {
                return Ok(Some(Need::Reading { is_at_horizon: false }));
            }
            Event::Begin(_) => self.is_in_transaction = true,
            Event::Undefined(relation) => return Ok(Some(Need::Definition(relation))),
            Event::Row(change) => {
                self.tracker.note_row(&change);
                self.batch.push(change);
            }
            Event::Truncate(changes) => {
                for change in changes {
                    self.tracker.note_truncation(change.table.oid, change.commit.xid);
                    self.batch.push(change);
                }
            }
            Event::Commit(end) => {
                let commit = self.decoder.commit;
                self.is_in_transaction = false;
                self.last_commit = (commit.lsn, Some(commit.unix_micros));
                match span {
                    None => self.mark_boundary(end)?,
                    // A mirror commits a span as a whole.
                    Some(span) if span.is_for_mirror() => {}
                    // The position keeps the publication's earlier state, so that a restart repeats the span.
                    Some(_) => self.mark_transaction(end),
                }
            }
        }
        Ok(None)
    }

    /// A boundary that keeps the position's state of the publication.
    fn mark_transaction(&mut self, lsn: Lsn) {
        self.position.lsn = lsn;
        self.position.last_commit = self.last_commit;
        self.batch.mark_boundary();
    }

    fn mark_boundary(&mut self, lsn: Lsn) -> Result<(), Cause> {
        self.mark_transaction(lsn);
        self.tracker.store_in(&mut self.position)
    }

    /// Whether the wait for the job to commit all earlier transactions is over. A job that stops at a schema change
    /// then leaves its target exactly where the same ALTER TABLE applies. The wait is bounded, because checkpoints may
    /// be far apart. There is none in a rehearsal of `accept`, or past a boundary, where the job cannot commit.
    fn may_stop(&mut self) -> bool {
        let since = *self.awaits_commit_since.get_or_insert_with(Instant::now);
        let (lsn, time) = self.position.last_commit;
        // A transaction's LSN is before the position that follows it. A snapshot, which has no time, ends at its LSN.
        let is_committed = self.acknowledged > lsn || (self.acknowledged == lsn && time.is_none());
        let cannot_commit = self.settings.is_rehearsal || self.is_past_boundary;
        let is_over = is_committed || cannot_commit || since.elapsed() >= self.settings.timeout();
        if is_over {
            self.awaits_commit_since = None;
        }
        is_over
    }

    /// Checking a changed table stops the job, unless schema changes are allowed.
    fn may_check_schema(&mut self) -> bool {
        self.settings.allow_schema_changes || self.may_stop()
    }

    async fn note_progress(&mut self) -> Result<(), Cause> {
        if self.tracker.has_caught_up {
            self.position.accepted.clear();
        }
        if let Some(standby) = &mut self.standby {
            self.position.timeline = standby.query_one("IDENTIFY_SYSTEM").await?.get(1)?;
        }
        Ok(())
    }

    /// Prepares a span in the background. A snapshot waits for the job's transaction if they share a cluster, so the
    /// job must be able to commit meanwhile.
    fn prepare_span(&mut self, memory: &Memory) {
        let requests = memory.requests();
        let only_verifies = memory.forced_copies.is_empty() && requests.iter().all(|request| request.is_verification);
        let can_wait = only_verifies && !self.tracker.needs_span;
        let attempts = memory.postponements.min(MAX_SNAPSHOT_WAIT_STEPS);
        let builder = SpanBuilder {
            max_wait: can_wait.then(|| SNAPSHOT_WAIT * (attempts + 1)),
            settings: self.settings.clone(),
            baseline: self.tracker.baseline.clone(),
            start: self.position.lsn,
            forced_copies: memory.forced_copies.clone(),
            requests,
        };
        self.stage = Stage::Preparing(Task::spawn(builder.build()));
    }

    fn enter_span(&mut self, span: Span, snapshot: Option<Box<Snapshot>>) {
        self.stage = Stage::Streaming;
        match snapshot {
            // A mirror gets the copy before the span's transactions, and any other job after them.
            Some(snapshot) if span.is_for_mirror() => self.stage = Stage::Copying(snapshot),
            snapshot => self.copy_after_span = snapshot,
        }
        self.tracker.enter_span(&span);
        self.decoder.forget_definitions();
        self.announce_migration(&span);
        self.span = Some(span);
    }

    /// Adds an `Alter` record for each table that the span's migration changes, which carries it to the mirror's sink.
    fn announce_migration(&mut self, span: &Span) {
        let Some(migration) = span.migration.as_ref().filter(|_| span.is_announced) else { return };
        let is_altered = |table: &&Table| {
            migration.replaced.contains_key(&table.oid) || migration.previous.table(table.oid) != Some(table)
        };
        let mut altered: Vec<_> = span.catalog.published().filter(is_altered).collect();
        // At least one record must carry the migration.
        let unnamed = Table::default();
        if altered.is_empty() {
            altered.push(span.catalog.published().next().unwrap_or(&unnamed));
        }
        let commit = Commit { lsn: self.position.lsn, xid: None, ..self.decoder.commit };
        for (table, index) in altered.into_iter().zip(0..) {
            let schema = TableSchema { migration: Some(migration.clone()), ..TableSchema::of(table, &span.catalog) };
            self.batch.push(Change::new(Arc::new(schema), Operation::Alter, commit, index));
        }
    }

    fn start_copy_after_span(&mut self) -> Result<(), Cause> {
        let Some(span) = &self.span else { return Ok(()) };
        let has_changed = |table: &Table| span.is_copied(table.oid) && self.tracker.is_changed(&table.relation());
        let is_changed = span.catalog.published().any(has_changed);
        if (!is_changed || self.may_check_schema())
            && let Some(span) = &self.span
        {
            self.tracker.begin_copy(span)?;
            self.stage = self.copy_after_span.take().map_or(Stage::Streaming, Stage::Copying);
        }
        Ok(())
    }

    async fn end_span(&mut self, memory: &mut Memory) -> Result<(), Cause> {
        if self.copy_after_span.is_some() {
            return self.start_copy_after_span();
        }
        self.tracker.leave_span()?;
        self.note_progress().await?;
        let Some(span) = self.span.take() else { return Ok(()) };
        if span.ends_at_snapshot {
            self.last_commit = (span.end(), None);
        }
        self.mark_boundary(span.end().max(self.position.lsn))?;
        self.decoder.forget_definitions();
        // The next connection confirms the position, also if the input ends there.
        self.must_reconnect = span.skips_stream();
        self.tracker.has_caught_up &= !self.must_reconnect;
        memory.finish(&span, self.exported.take());
        Ok(())
    }
}
