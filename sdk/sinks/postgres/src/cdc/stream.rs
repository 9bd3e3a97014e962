//! Reads transactions from the slot, and batches them so that a job can checkpoint between them.

use std::{collections::HashMap, sync::Arc, time::Duration};

use bytes::Bytes;
use ratified_runtime::{Cause, job::Read};
use tokio::{sync::Notify, time::Instant};

use super::{
    BATCH_BYTES, CdcPosition, Change, Lsn, Operation, START_OVER,
    catalog::Relation,
    decoder::{Decoder, Event},
    lineage::{self, Overlap},
    publication::Control,
    record::Commit,
    slot::{self, Slot},
    source::Settings,
    tracker::Tracker,
    wire::{Feedback, Reader, Received},
};
use crate::database::identifier;

/// A read returns after this time even if messages keep arriving.
const MAX_READ_TIME: Duration = Duration::from_millis(100);

/// The reason why decoding paused.
enum Need {
    Delivery,
    Data,
    Horizon,
    Definition(Relation),
}

#[derive(Default)]
struct Batch {
    changes: Vec<Change>,
    bytes: usize,
    /// The number of changes before the last commit, if the batch contains one.
    complete: Option<usize>,
}

impl Batch {
    fn push(&mut self, change: Change) {
        self.bytes += change.bytes();
        self.changes.push(change);
    }

    fn take(&mut self, count: usize) -> Vec<Change> {
        let rest = self.changes.split_off(count);
        self.bytes = rest.iter().map(Change::bytes).sum();
        self.complete = self.complete.filter(|complete| *complete > count).map(|complete| complete - count);
        std::mem::replace(&mut self.changes, rest)
    }
}

pub(super) struct Stream {
    settings: Settings,
    reader: Reader,
    feedback: Feedback,
    decoder: Decoder,
    pub(super) tracker: Tracker,
    /// The position after the last complete transaction in the batch.
    pub(super) position: CdcPosition,
    /// Part of a transaction was delivered.
    pub(super) is_inside: bool,
    start: Lsn,
    overlap: Option<Overlap>,
    batch: Batch,
    /// A message to decode again.
    held: Option<Bytes>,
    is_in_transaction: bool,
    acknowledged: Lsn,
    draining_since: Option<Instant>,
    /// By table, which columns were in the replica identity of its last definition.
    identities: HashMap<u32, Vec<bool>>,
}

impl Stream {
    pub(super) async fn open(
        settings: &Settings,
        mut position: CdcPosition,
        shutdown: Arc<Notify>,
    ) -> Result<Self, Cause> {
        let name = &settings.slot;
        if position.slot != *name {
            return Err(Cause::new(format!(
                "the job's position belongs to slot {}, not {name}; use that slot",
                position.slot
            )));
        }
        let control = Control::open(&settings.publication).await?;
        let mut connection = slot::connect(settings, &control).await?;
        position.timeline = lineage::verify(&mut connection, control.server.database, &position).await?;
        Slot::usable(Slot::released(&control.session, settings).await?, name)?;
        let tracker = Tracker::open(control, settings, &position).await?;
        // Replication commands have no escape string syntax.
        let publication = identifier(&settings.publication.name).replace('\'', "''");
        let (slot, start) = (identifier(name), position.last_commit.0);
        let options = format!("proto_version '1', publication_names '{publication}'");
        connection.query(&format!("START_REPLICATION SLOT {slot} LOGICAL {start} ({options})")).await?;
        let (reader, feedback) = Feedback::start(connection, shutdown);
        // Nobody else can move the slot from here on.
        let confirmed = Slot::usable(Slot::read(&tracker.control.session, name).await?, name)?.confirmed;
        if confirmed > position.lsn {
            return Err(Cause::new(format!(
                "replication slot {name} is at {confirmed}, after the job's position {}: it was recreated, advanced or \
                 used by another job, and the changes in between are gone; {START_OVER}",
                position.lsn
            )));
        }
        Ok(Self {
            settings: settings.clone(),
            reader,
            feedback,
            decoder: Decoder::new(),
            tracker,
            start: position.lsn,
            overlap: Overlap::new(&position, confirmed),
            position,
            is_inside: false,
            batch: Batch::default(),
            held: None,
            is_in_transaction: false,
            acknowledged: Lsn::default(),
            draining_since: None,
            identities: HashMap::new(),
        })
    }

    pub(super) async fn acknowledge(&mut self, lsn: Lsn) {
        self.acknowledged = lsn;
        // Confirming an unverified overlap would hide it from the next run.
        if self.overlap.is_none() {
            self.feedback.confirm(lsn).await;
            if self.has_ended() {
                Slot::await_confirmed(&self.tracker.control.session, &self.settings.slot, lsn).await;
            }
        }
    }

    /// Whether a failed stream can be replaced at once. One that made no progress may fail the same way again, and is left
    /// to the job's backoff.
    pub(super) fn can_reconnect(&self, delivered: Lsn) -> bool {
        !self.is_inside && (self.tracker.has_caught_up || delivered > self.start)
    }

    fn has_ended(&self) -> bool {
        self.settings.until_caught_up && self.tracker.has_caught_up
    }

    pub(super) async fn read(&mut self, max_records: usize) -> Result<Read<Change>, Cause> {
        let (deadline, had_overlap) = (Instant::now() + MAX_READ_TIME, self.overlap.is_some());
        while !self.has_ended() {
            let continues = match self.decode_buffered(max_records)? {
                Need::Delivery => false,
                Need::Data => Instant::now() < deadline && self.reader.fill(self.settings.timeout()).await? > 0,
                // Both steps can stop the job, so complete transactions are delivered first.
                Need::Horizon | Need::Definition(_) if self.batch.complete.is_some() => false,
                Need::Horizon => self.advance().await?,
                Need::Definition(relation) => self.define(&relation).await?,
            };
            if !continues {
                break;
            }
        }
        if had_overlap {
            self.acknowledge(self.acknowledged).await;
        }
        let count = match self.batch.complete {
            Some(complete) => {
                self.is_inside = complete > max_records;
                complete
            }
            None if self.is_full(max_records) => {
                self.is_inside = true;
                self.batch.changes.len()
            }
            None if self.has_ended() => return Ok(Read::End),
            None => return Ok(Read::Idle),
        };
        let changes = self.batch.take(count.min(max_records));
        Ok(if changes.is_empty() { Read::Idle } else { Read::Records(changes) })
    }

    fn is_full(&self, max_records: usize) -> bool {
        self.batch.changes.len() >= max_records || self.batch.bytes >= BATCH_BYTES
    }

    fn decode_buffered(&mut self, max_records: usize) -> Result<Need, Cause> {
        while !self.is_full(max_records) {
            let data =
                match self.held.take().map_or_else(|| self.reader.next_data(), |held| Ok(Received::Data(held)))? {
                    Received::Data(data) => data,
                    Received::Pending => return Ok(Need::Data),
                    Received::Done => return Err(Cause::temporary("the source ended the replication stream")),
                };
            let event = self.decoder.decode(data.clone())?;
            if !self.is_overlap(&event)?
                && let Some(need) = self.apply(event)?
            {
                self.held = Some(data);
                return Ok(need);
            }
        }
        Ok(Need::Delivery)
    }

    fn is_overlap(&mut self, event: &Event) -> Result<bool, Cause> {
        let is_passed = match (&mut self.overlap, event) {
            (None, _) => return Ok(false),
            (Some(overlap), Event::Begin(commit)) => overlap.is_passed(commit.lsn, Some(*commit))?,
            (Some(overlap), Event::Keepalive(lsn)) => overlap.is_passed(*lsn, None)?,
            _ => false,
        };
        Ok(self.overlap.take_if(|_| is_passed).is_none())
    }

    fn apply(&mut self, event: Event) -> Result<Option<Need>, Cause> {
        let horizon = self.tracker.horizon();
        match event {
            Event::Other => {}
            Event::Keepalive(_) if self.is_in_transaction => {}
            Event::Keepalive(lsn) => {
                self.position.lsn = self.position.lsn.max(lsn.min(horizon));
                // A quiet server repeats its position. That checks the catalog, but must not hold up later messages.
                let is_check_due = (self.tracker.is_due() && !self.tracker.is_settled) || self.settings.until_caught_up;
                return Ok((lsn > horizon || (lsn == horizon && is_check_due)).then_some(Need::Horizon));
            }
            Event::Begin(commit) if commit.lsn >= horizon => {
                self.position.lsn = self.position.lsn.max(horizon);
                return Ok(Some(Need::Horizon));
            }
            Event::Begin(_) => self.is_in_transaction = true,
            Event::Undefined(relation) => return Ok(Some(Need::Definition(relation))),
            Event::Row(change) => self.batch.push(change),
            Event::Truncate(changes) => {
                for (oid, change) in changes {
                    self.tracker.note_truncation(oid, change.commit.xid);
                    self.batch.push(change);
                }
            }
            Event::Commit(end) => {
                let commit = self.decoder.commit;
                (self.position.lsn, self.position.last_commit) = (end, (commit.lsn, Some(commit.unix_micros)));
                self.tracker.store(&mut self.position.tables)?;
                (self.is_in_transaction, self.batch.complete) = (false, Some(self.batch.changes.len()));
            }
        }
        Ok(None)
    }

    /// Whether the job has committed all earlier transactions. A job that stops at a schema change then leaves its target
    /// exactly where the same ALTER TABLE applies. The wait is bounded, because checkpoints may be far apart.
    fn is_drained(&mut self) -> bool {
        let since = *self.draining_since.get_or_insert_with(Instant::now);
        let (lsn, time) = self.position.last_commit;
        let is_committed = self.acknowledged > lsn || (self.acknowledged == lsn && time.is_none());
        let is_needless =
            self.settings.is_rehearsal || (self.settings.allow_schema_changes && !self.settings.feeds_mirror());
        let is_over = is_committed || is_needless || self.is_inside || since.elapsed() >= self.settings.timeout();
        self.draining_since.take_if(|_| is_over).is_some()
    }

    async fn advance(&mut self) -> Result<bool, Cause> {
        if !self.tracker.is_due() || (self.tracker.expects_ddl() && !self.is_drained()) {
            return Ok(false);
        }
        let altered = self.tracker.advance().await?;
        self.tracker.store(&mut self.position.tables)?;
        if self.tracker.has_caught_up {
            self.position.accepted.clear();
        }
        if self.settings.feeds_mirror() {
            let commit = Commit { lsn: self.position.lsn, xid: None, ..self.decoder.commit };
            for (table, index) in altered.into_iter().zip(0..) {
                self.batch.push(Change::new(Arc::new(table), Operation::Alter, commit, index));
                self.batch.complete = Some(self.batch.changes.len());
            }
        }
        Ok(true)
    }

    async fn define(&mut self, relation: &Relation) -> Result<bool, Cause> {
        let identity: Vec<_> = relation.columns.iter().map(|column| column.is_identity).collect();
        let has_new_key = self.identities.get(&relation.oid).is_some_and(|old| *old != identity);
        let (is_changed, feeds_mirror) = (self.tracker.is_changed(relation), self.settings.feeds_mirror());
        if (is_changed || (has_new_key && feeds_mirror)) && !self.is_drained() {
            return Ok(false);
        }
        let table = self.tracker.resolve(relation).await?;
        if is_changed && feeds_mirror {
            self.batch.push(Change::new(Arc::new(table.clone()), Operation::Alter, self.decoder.commit, 0));
        }
        self.identities.insert(relation.oid, identity);
        self.decoder.define(relation.oid, table);
        Ok(true)
    }
}
