//! The source, and its handover from the snapshot to the stream. A *boundary* is a point between source transactions at
//! which the job may commit. A *span* is the stretch of the stream that takes the job past DDL, with the tables that it
//! must copy again. A *gap* is changes that the slot can no longer send, and `gap::explain` adds its remedy.

use std::{
    fmt,
    sync::Arc,
    time::{Duration, UNIX_EPOCH},
};

use async_trait::async_trait;
use ratified_runtime::{
    Cause,
    author::escaped,
    job::{
        DeadLetter, JobError, JobInput, JobSource, Read, Relocate, Relocation, Source, SourceCapabilities,
        SourceProgress,
    },
    spi::{JobHooks, JobInfo, LagProbe, Replay, Runner, SourceHooks},
};
use tokio::sync::watch;
use tokio_postgres::error::SqlState;

use super::{
    CdcPosition, Change, Lsn, MirrorLink, Publication, checks, commands, gap,
    lag::WalLag,
    memory::Memory,
    monitor::Monitor,
    publication::Control,
    settings::Settings,
    slot,
    snapshot::{Initial, Snapshot},
    span::Reread,
    stream::{IfSlotBusy, Stream},
    takeover::{self, JobKey},
    task::Task,
    wire::has_state,
};
use crate::{Database, PostgresError, database::checked_name};

enum Phase {
    /// Before `seek`, or after a failed or cancelled read.
    Closed,
    /// The position holds only the slot's name, and the next read starts the snapshot. A named job commits that
    /// position before it creates the slot, so that it can tell its own slot from another job's.
    Claiming,
    /// The snapshot waits for open transactions.
    Starting(Task<Box<Initial>>),
    Snapshot(Box<Initial>),
    /// At a boundary, from which the next read starts the stream.
    Disconnected,
    Stream(Box<Stream>),
    /// The input has ended, and this connection advances the slot.
    Ended(Box<Control>),
}

/// Reads a snapshot of a publication's tables, and then their changes in commit order.
///
/// Needs the feature `cdc`.
///
/// # The slot
/// * The slot advances with the job's commits, and also while the publication is quiet.
/// * A job rejects a slot that it did not create, until `accept` takes it over. A source that is read outside a job
///   takes it over with a warning.
/// * Like the job's own slot, each snapshot's temporary slot waits for the cluster's open and prepared transactions.
/// * `Job::named` releases the slot after a failed attempt, and a waiting standby does not use it.
/// * When `Job::named` starts to read, it terminates an earlier copy's connection to the slot. It recognizes that
///   connection by a shared advisory lock that is derived from the job's name. It leaves the connection alone if the
///   slot is past the job's position. The copies need the same role, or membership in `pg_signal_backend`.
/// * If the slot is otherwise in use, or a prepared transaction blocks its creation, a temporary error names the
///   blocker after half of `Database::timeout`.
/// * On PostgreSQL 17 or later, the slot of a primary has `FAILOVER` set.
/// * With `synchronous_standby_names = '*'`, the job never counts as a synchronous standby. It reconnects every 30
///   seconds to advance its slot.
/// * `reset` keeps a slot that may be another job's, and logs a warning. That is the case if the job's position is
///   lost, belongs to another server or slot, or is before the slot's.
/// * To start over after lost changes, a program without commands calls [`retire`](Self::retire) and renames the job.
///
/// Before PostgreSQL 18, the server cannot decode past a write that was made while the publication did not exist. The
/// job commits the earlier changes and stops, as after the loss of its slot.
///
/// # New partitions
/// A new partition is captured automatically. So is a table that is attached while empty, as by pg_partman, if either:
///
/// 1. `ATTACH PARTITION` is in the transaction that created the table.
/// 2. `ATTACH PARTITION` is the first write of its transaction.
///
/// In the second case, another session may insert rows while the statement waits for its lock, and those rows are not
/// published. If the partition has rows, the job therefore looks up the transaction that inserted the first one. It
/// stops unless it has received that transaction from the slot.
///
/// A partition whose replica identity has other columns than its table's key stops the job, with the SQL that fixes it.
///
/// # Undetected changes
/// * The job may notice a truncated partition only after it has committed later rows.
/// * It misses a table or partition that is created and dropped again while the job is behind.
/// * Without [`copy_tables`](Self::copy_tables), a change of columns hides a rewrite of the same table.
///
/// # Load on the source
/// While WAL is being written, the job reads a fingerprint of the catalog up to five times a second, and less often if
/// that is slow. It reads the definitions only when the fingerprint changes. The job logs the server's warnings.
///
/// A snapshot logs its progress every 10 seconds. If another session waits half a second for one of its locks, the
/// snapshot ends with a temporary error, and `Job::named` starts it again.
///
/// A snapshot uses two more connections, which watch its locks. One runs a PL/pgSQL loop that ends the snapshot if the
/// job's process is frozen or unreachable for `Database::timeout`, but at least 5 and at most 60 seconds. A slow sink
/// does not end it.
///
/// # Lag
/// A separate connection measures the lag, so it grows while the sink is down.
///
/// | Gauge | Value |
/// |---|---|
/// | `ratified_sdk_source_lag_bytes` | The WAL after the last commit, including that of unpublished tables and other databases |
/// | `ratified_sdk_source_lag_seconds` | The time since this process first saw that WAL |
/// | `ratified_sdk_source_lag_records` | The estimated rows that are left of the snapshot |
///
/// # Contents
///
/// * Each row has the columns that its table had at the time of the change.
/// * Generated columns appear only if they are published.
/// * Ratified's own control tables are not captured, in any schema.
/// * In a compacted Kafka topic, a truncation gets the key `{}`.
pub struct CdcSource {
    settings: Settings,
    phase: Phase,
    monitor: Option<Monitor>, // Watches the slot in the background.
    memory: Memory, // Outlives a stream. Its `settle` applies a committed migration that never reached the mirror.
    /// The position at the last boundary that the job has received.
    position: CdcPosition,
    acknowledged: Lsn,
    bytes_read: u64,
    /// The commit time of the last record, unless the source has caught up since.
    last_commit_ms: Option<i64>,
    /// The last read belongs to a span, which another attempt may fill with other records.
    is_in_span: bool,
    snapshot_rows: watch::Sender<Option<u64>>,
    job: JobInfo,
    /// The job's sink would write the document `"123"` without its quotes.
    rejects_quoted_json: bool,
}

impl CdcSource {
    /// A source of an existing publication. The first run creates the replication slot, which belongs to this job and
    /// retains WAL until it is [retired](Self::retire).
    ///
    /// # Errors
    /// A name is invalid. A slot name has up to 63 lowercase letters, digits and underscores.
    pub fn new(database: &Database, publication: &str, slot: &str) -> Result<Self, PostgresError> {
        if !slot.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_')) {
            return Err(PostgresError::OutOfBounds {
                key: "the slot name",
                bounds: "lowercase letters, digits and underscores",
            });
        }
        let settings = Settings {
            publication: Publication { database: database.clone(), name: checked_name("publication", publication)? },
            slot: checked_name("slot", slot)?,
            until_caught_up: false,
            whole_rows: false,
            allow_schema_changes: false,
            allow_removed_tables: false,
            copies_tables: false,
            accepted: Vec::new(),
            job_key: None,
            is_rehearsal: false,
            follows_gap: false,
            mirror: MirrorLink::default(),
        };
        Ok(Self {
            settings,
            phase: Phase::Closed,
            monitor: None,
            memory: Memory::default(),
            job: JobInfo::default(),
            rejects_quoted_json: false,
            position: CdcPosition::default(),
            acknowledged: Lsn::default(),
            bytes_read: 0,
            last_commit_ms: None,
            is_in_span: false,
            snapshot_rows: watch::Sender::new(None),
        })
    }

    /// Ends the input after all transactions that committed before the stream started. Default: `false`.
    #[must_use]
    pub fn until_caught_up(mut self, enabled: bool) -> Self {
        self.settings.until_caught_up = enabled;
        self
    }

    /// Requires REPLICA IDENTITY FULL of every table whose updates could otherwise have an
    /// [unchanged](super::Value::Unchanged) value. Set it if the sink replaces whole rows. Default: `false`.
    ///
    /// A new partition does not inherit REPLICA IDENTITY FULL. Without it, the partition's `before` holds at most the
    /// key, and the job stops at the first update that omits a value.
    #[must_use]
    pub fn whole_rows(mut self, enabled: bool) -> Self {
        self.settings.whole_rows = enabled;
        self
    }

    /// Continues when columns are added, dropped, renamed or change type. Existing rows are not sent again.
    /// Default: `false`.
    #[must_use]
    pub fn allow_schema_changes(mut self, enabled: bool) -> Self {
        self.settings.allow_schema_changes = enabled;
        self
    }

    /// Continues when a table or partition is dropped or leaves the publication. Its rows stay in the target.
    /// Default: `false`.
    #[must_use]
    pub fn allow_removed_tables(mut self, enabled: bool) -> Self {
        self.settings.allow_removed_tables = enabled;
        self
    }

    /// Sends a table again, instead of stopping, if its rows may have changed without row events. After its changes
    /// come a truncation and all rows as [`Operation::Snapshot`](super::Operation::Snapshot). A mirror always does
    /// this. Default: `false`.
    ///
    /// These statements change the published data without row events:
    ///
    /// * The publication is altered with `SET` or `OWNER TO`, or is recreated.
    /// * An existing table or schema joins the publication, or a table gets another row filter or column list.
    /// * A partition with rows is attached.
    /// * A column is replaced under the same name, or is rewritten.
    /// * A value of an enum is renamed.
    /// * A single partition is truncated under `publish_via_partition_root`. `VACUUM FULL` of a partition looks the
    ///   same if all its rows are newer than the job's position.
    ///
    /// The job sends every change up to a new snapshot, and then the copy in one commit. In Kafka, send the truncation
    /// with `all_partitions()`. Each partition then has its changes, the truncation and its copied rows, in that order.
    #[must_use]
    pub fn copy_tables(mut self, enabled: bool) -> Self {
        self.settings.copies_tables = enabled;
        self
    }

    /// Continues past the schema or publication change whose error gave this token. A later change has another token.
    /// May be called more than once. A job's `accept` command does the same without a token.
    ///
    /// The command reads the stream up to the change, so it can also pass a change that was made after the job stopped.
    /// Its preview lists those. A change that is made after the command stops the job again. To pass exactly what an
    /// error named, give its token to `CdcSource::accept` or to `pg-mirror --accept`.
    #[must_use]
    pub fn accept(mut self, token: impl Into<String>) -> Self {
        self.settings.accepted.push(token.into());
        self
    }

    /// The publication that this source reads.
    pub fn publication(&self) -> Publication {
        self.settings.publication.clone()
    }

    /// Drops the slot, which releases its WAL, and returns whether it existed. The job cannot resume afterwards.
    ///
    /// # Errors
    /// The slot is in use or belongs to another database, or the server is unreachable.
    pub async fn retire(mut self) -> Result<bool, Cause> {
        self.phase = Phase::Closed;
        slot::retire(&self.settings).await
    }

    /// The slot's name, and the link by which a mirror takes over schema changes.
    pub(crate) fn for_mirror(&self) -> (String, MirrorLink) {
        (self.settings.slot.clone(), self.settings.mirror.clone())
    }

    async fn open_stream(&mut self, if_busy: IfSlotBusy) -> Result<Box<Stream>, Cause> {
        let signals = self.monitor.as_ref().map(|monitor| monitor.signals.clone()).unwrap_or_default();
        let opened = Box::pin(Stream::open(&self.settings, self.position.clone(), signals, &self.memory, if_busy));
        let mut stream = Box::new(opened.await.map_err(|error| gap::explain(error, &self.settings))?);
        stream.acknowledge(self.acknowledged).await;
        Ok(stream)
    }

    async fn await_snapshot(&mut self, mut task: Task<Box<Initial>>) -> Result<Read<Change>, Cause> {
        let started = task.result().await.map_err(|error| gap::explain(error, &self.settings))?;
        self.phase = started.map_or(Phase::Starting(task), Phase::Snapshot);
        Ok(Read::Idle)
    }

    async fn read_snapshot(&mut self, mut initial: Box<Initial>, max_records: usize) -> Result<Read<Change>, Cause> {
        let snapshot = &mut initial.snapshot;
        let changes = snapshot.read(max_records).await?;
        self.snapshot_rows.send_replace(Some(if snapshot.is_complete() { 0 } else { snapshot.estimated_remainder() }));
        if snapshot.is_complete() {
            if let Some((notes, migration)) = self.settings.mirror.get().zip(snapshot.migration.clone()) {
                if snapshot.is_empty() {
                    notes.start_without_rows(&migration).await?;
                } else {
                    self.memory.unsettled = Some((migration, initial.end.lsn));
                }
            }
            self.position = initial.end;
            self.memory.history = Some(initial.catalog);
            self.phase = Phase::Disconnected;
        } else {
            self.phase = Phase::Snapshot(initial);
        }
        Ok(if changes.is_empty() { Read::Idle } else { Read::Records(changes) })
    }

    async fn read_stream(&mut self, mut stream: Box<Stream>, max_records: usize) -> Result<Read<Change>, Cause> {
        let read = match Box::pin(stream.read(max_records, &mut self.memory)).await {
            Ok(read) => read,
            Err(error) => {
                return self.recover(stream, error).await.map_err(|error| gap::explain(error, &self.settings));
            }
        };
        self.is_in_span = stream.has_read_span;
        if !stream.is_past_boundary {
            self.position = stream.position.clone();
        }
        if self.position.lsn >= stream.tracker.horizon() {
            self.last_commit_ms = None; // Caught up: the horizon is the end of the WAL at the last catalog check.
        }
        // After a copy, the gauge stays at zero.
        self.snapshot_rows.send_modify(|rows| *rows = stream.rows_to_copy().or(rows.and(Some(0))));
        let reconnects = stream.must_reconnect && !stream.is_past_boundary;
        self.phase = if reconnects { Phase::Disconnected } else { Phase::Stream(stream) };
        Ok(read)
    }

    /// Lets the next read replace a failed stream, or returns the error if the job must handle it.
    async fn recover(&mut self, stream: Box<Stream>, error: Cause) -> Result<Read<Change>, Cause> {
        let redo = error.as_error().downcast_ref::<Reread>(); // The span cannot express a change without these copies.
        if let Some(Reread(forced_copies)) = redo {
            self.memory.forced_copies.extend(forced_copies.clone());
            // The job has to discard what it has read, and may not be the kind that restarts by itself.
            if let Some(notes) = self.settings.mirror.get().filter(|_| stream.is_past_boundary) {
                notes.request_copies(forced_copies).await?;
            }
        }
        // A successor may have ended the connection. The job must restart to check that, and not race it for the slot.
        if self.settings.job_key.is_some() && has_state(&error, &SqlState::ADMIN_SHUTDOWN) {
            return Err(error);
        }
        let can_retry = redo.is_some() || (error.is_temporary() && stream.can_reconnect(self.position.lsn));
        // A new stream starts at the last boundary, and would repeat the records that the job has received since.
        if stream.is_past_boundary || !can_retry {
            return Err(error);
        }
        tracing::warn!(error = %escaped(&error), "reconnecting to the source");
        self.phase = Phase::Disconnected;
        Ok(Read::Idle)
    }

    /// Moves the slot of a job that cannot confirm positions on its stream.
    async fn advance_slot(&mut self) {
        self.phase = match std::mem::replace(&mut self.phase, Phase::Closed) {
            Phase::Stream(stream) if stream.is_due_to_close() => {
                let has_ended = stream.has_ended();
                let control = Box::new(stream.close());
                slot::advance(&control.session, &self.settings, self.acknowledged).await;
                if has_ended { Phase::Ended(control) } else { Phase::Disconnected }
            }
            Phase::Ended(control) => {
                slot::advance(&control.session, &self.settings, self.acknowledged).await;
                Phase::Ended(control)
            }
            phase => phase,
        };
    }
}

impl fmt::Debug for CdcSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CdcSource").field("settings", &self.settings).finish_non_exhaustive()
    }
}

#[async_trait]
impl Source for CdcSource {
    type Record = Change;
    type Position = CdcPosition;

    async fn seek(&mut self, position: Option<&CdcPosition>) -> Result<(), Cause> {
        self.phase = Phase::Closed;
        self.acknowledged = Lsn::default();
        self.position = position.cloned().unwrap_or_default();
        self.settings.follows_gap = self.position.follows_gap;
        self.rejects_quoted_json = self.job.sink_takes_json_text().await?;
        self.monitor = Some(Monitor::start(self.settings.clone()));
        self.memory.reset_to_last_commit(self.settings.mirror.get(), self.position.lsn).await?;
        let needs_snapshot = self.position.lsn == Lsn::default();
        self.phase = if needs_snapshot && self.settings.job_key.is_some() {
            // A committed position with the slot's name proves that the slot is this job's. See `Phase::Claiming`.
            if self.position.slot == self.settings.slot {
                let control = Box::pin(Control::open(&self.settings.publication)).await?;
                takeover::evict(&self.settings, &control, None).await?;
            } else {
                slot::check_unused(&self.settings).await?;
                self.position.slot.clone_from(&self.settings.slot);
            }
            Phase::Claiming
        } else if needs_snapshot {
            Phase::Snapshot(Box::pin(Snapshot::initial(self.settings.clone())).await?)
        } else {
            let stream = self.open_stream(IfSlotBusy::TakeOver).await?;
            checks::warn(&stream.tracker.control.server, stream.tracker.catalog());
            Phase::Stream(stream)
        };
        Ok(())
    }

    async fn check_position(&mut self, position: Option<&CdcPosition>) -> Result<(), Cause> {
        let checked = Box::pin(Stream::check(&self.settings, &position.cloned().unwrap_or_default())).await;
        checked.map_err(|error| gap::explain(error, &self.settings))
    }

    async fn read(&mut self, max_records: usize) -> Result<Read<Change>, Cause> {
        let max_records = max_records.max(1);
        self.is_in_span = false;
        // The source pauses while a mirror's verification has yet to import the snapshot that was exported for it.
        if self.at_boundary() && self.memory.is_holding(self.acknowledged >= self.position.lsn).await? {
            return Ok(Read::Idle);
        }
        Box::pin(self.memory.settle(self.settings.mirror.get(), self.acknowledged)).await?;
        self.advance_slot().await;
        let mut read = match std::mem::replace(&mut self.phase, Phase::Closed) {
            Phase::Closed => {
                return Err(Cause::new("call seek before the first read, and after a failed or cancelled one"));
            }
            Phase::Claiming => self.await_snapshot(Task::spawn(Snapshot::initial(self.settings.clone()))).await?,
            Phase::Starting(task) => self.await_snapshot(task).await?,
            ended @ Phase::Ended(_) => {
                self.phase = ended;
                Read::End
            }
            Phase::Snapshot(snapshot) => self.read_snapshot(snapshot, max_records).await?,
            Phase::Stream(stream) => self.read_stream(stream, max_records).await?,
            Phase::Disconnected => {
                let stream = self.open_stream(IfSlotBusy::Wait).await?;
                self.read_stream(stream, max_records).await?
            }
        };
        if let Read::Records(changes) = &mut read {
            for change in changes.iter_mut() {
                change.rejects_quoted_json = self.rejects_quoted_json;
                self.bytes_read += change.bytes() as u64;
            }
            self.last_commit_ms = changes.last().map(Change::timestamp_ms).filter(|ms| *ms > 0);
            if let Some(change) = changes.iter().find(|change| self.settings.whole_rows && change.has_unchanged) {
                self.phase = Phase::Closed;
                return Err(Cause::new(format!(
                    "an update of table {} at {} omits a large value, because it predates REPLICA IDENTITY FULL; unset \
                     whole_rows until the job has caught up, or take a new snapshot",
                    change.table, change.commit.lsn
                )));
            }
        }
        Ok(read)
    }

    fn position(&self) -> CdcPosition {
        self.position.clone()
    }

    fn at_boundary(&self) -> bool {
        match &self.phase {
            Phase::Closed | Phase::Snapshot(_) => false,
            Phase::Claiming | Phase::Starting(_) | Phase::Disconnected | Phase::Ended(_) => true,
            Phase::Stream(stream) => !stream.is_past_boundary,
        }
    }

    fn capabilities(&self) -> SourceCapabilities {
        let capabilities = SourceCapabilities::default().bounded(self.settings.until_caught_up).has_boundaries(true);
        capabilities.commits_start(matches!(self.phase, Phase::Claiming))
    }

    fn copy_record(&self, record: &Change) -> Option<Change> {
        Some(record.clone())
    }

    async fn acknowledge(&mut self, position: &CdcPosition) -> Result<(), Cause> {
        self.acknowledged = self.acknowledged.max(position.lsn);
        Box::pin(self.memory.settle(self.settings.mirror.get(), self.acknowledged)).await?;
        if let Phase::Stream(stream) = &mut self.phase {
            stream.acknowledge(self.acknowledged).await;
        }
        self.advance_slot().await;
        Ok(())
    }

    /// Passes the schema change, the publication change or the lost slot that stops the job. Every `seek` is an error.
    async fn relocate(
        &mut self,
        request: &Relocate,
        committed: Option<&CdcPosition>,
    ) -> Result<Option<Relocation<CdcPosition>>, Cause> {
        self.phase = Phase::Closed;
        commands::relocate(&self.settings, request, &committed.cloned().unwrap_or_default()).await
    }

    async fn parse_letter(&mut self, _: &DeadLetter) -> Result<Change, Cause> {
        Err(Cause::new(
            "a captured change cannot be redriven, because it would overwrite later changes of its row; update the row \
             in the source, so that the job captures it again",
        ))
    }

    async fn release(&mut self, committed: Option<&CdcPosition>) -> Result<(), Cause> {
        self.phase = Phase::Closed;
        commands::release(&self.settings, &committed.cloned().unwrap_or_default()).await
    }

    fn progress(&self) -> SourceProgress {
        let age = |ms: i64| (UNIX_EPOCH + Duration::from_millis(ms.unsigned_abs())).elapsed().ok();
        let lag_time = self.last_commit_ms.and_then(age).unwrap_or_default();
        let progress =
            SourceProgress::default().bytes_read(self.bytes_read).lag_time(lag_time).varies_on_replay(self.is_in_span);
        if let Phase::Snapshot(initial) = &self.phase {
            return progress.lag_records(initial.snapshot.estimated_remainder());
        }
        progress.lag_bytes(self.monitor.as_ref().map(|monitor| monitor.wal_end().0.saturating_sub(self.position.lsn.0)))
    }

    fn hooks(&mut self) -> &mut dyn SourceHooks<Self::Position> {
        self
    }
}

#[async_trait]
impl SourceHooks<CdcPosition> for CdcSource {
    fn exclude(&mut self, own: &JobInfo) {
        self.job = own.clone();
    }

    fn lag_probe(&self) -> Option<Arc<dyn LagProbe<CdcPosition>>> {
        Some(Arc::new(WalLag::new(self.settings.clone(), self.snapshot_rows.subscribe())))
    }

    /// Only a mirror can be written again, from a new snapshot.
    async fn can_replay(&mut self, from: Option<&CdcPosition>, to: &CdcPosition) -> Result<Replay, Cause> {
        if from.is_none() && self.settings.feeds_mirror() {
            return Ok(Replay::Complete);
        }
        Ok(Replay::Gone(format!("the changes before LSN {}", to.lsn)))
    }

    /// Closes the replication connections. The monitor stays, so that the retained WAL is still reported.
    fn disconnect(&mut self) {
        self.phase = Phase::Closed;
        self.memory.clear();
    }
}

impl JobSource for CdcSource {
    type Source = Self;
    type Value = Change;

    fn value(record: Change) -> Result<Change, DeadLetter> {
        Ok(record)
    }

    fn value_ref(record: &Change) -> Option<&Change> {
        Some(record)
    }

    fn dead_letter(record: &Change, reason: String) -> DeadLetter {
        let content = serde_json::to_string(record).unwrap_or_else(|_| format!("{record:?}"));
        DeadLetter::new(format!("{} LSN {} change {}", record.table, record.commit.lsn, record.index), content, reason)
    }

    fn into_input(self) -> JobInput<Self::Source> {
        self.hooked()
    }
}

#[async_trait]
impl JobHooks for CdcSource {
    async fn run(mut self, job: Runner<Self>) -> Result<(), JobError> {
        self.settings.job_key = Some(JobKey::of(job.name()));
        job.run(self).await
    }
}
