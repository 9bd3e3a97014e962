//! The sink. Its modules share these terms:
//!
//! * A *client* is one sequence of transactions, such as a job's. Its *owner* is the process with its highest epoch.
//! * A *direct* transaction is an ordinary one, whose `COMMIT` is the job's decision. A *staged* one is first made
//!   durable, as a prepared transaction or in staging tables (the *ledger*), and is published after the decision.
//! * A *marker* is a row that commits with a transaction's rows, and so proves that commit.
//! * A *note* is a small record in the control table `staged`. *Claims* are the notes that name a client's owner and
//!   last commits. A direct transaction with a *commit record* (`txn.record`) checks and replaces them itself.
//!   Most such transactions only update one note, the *commit row*, and write no marker.
//! * A *target* is a table with one way to write to it: a mode and a set of columns. It is *keyed* unless it appends.
//! * A *trial* writes batches under savepoints, to find the rows that the server rejects.
//! * A *mirror* is the sink that copies captured tables. It has no fixed list of tables.

mod binary;
mod builder;
mod catalog;
mod claims;
mod columns;
mod commit;
mod commit_row;
mod committer;
mod config;
mod connect;
mod connections;
mod control;
mod copy;
mod definition;
mod direct;
mod encode;
mod fault;
mod fence;
mod fitness;
mod handle;
mod identity;
mod joining;
mod keyed;
mod ledger;
mod markers;
#[cfg(feature = "cdc")]
pub(crate) mod mirror;
mod names;
mod new_columns;
mod notes;
mod order;
mod pool;
mod pruning;
mod record;
mod replaced;
mod row;
mod seen;
mod services;
mod stage;
mod stall;
mod state;
mod table;
mod targets;
mod text;
mod transaction;
mod writer;

use std::{fmt, sync::Arc};

use async_trait::async_trait;
use ratified_runtime::{
    CheckpointHint, ClientName, RecordSize, SinkError, TwoPhaseSink,
    author::Capabilities,
    spi::{CapabilitiesExt as _, Decider, SinkRecordHooks},
};

pub(crate) use self::control::DDL_LOCK;
#[cfg(feature = "cdc")]
pub use self::mirror::{Comparison, Cutover, Definition, MirrorSink, MirrorWriter, Verification};
pub use self::{
    builder::{MAX_ROW_BYTES, MAX_TABLES, PostgresSinkBuilder, PostgresTuning},
    committer::PostgresCommitter,
    config::{DEFAULT_KEEP_MARKERS, DEFAULT_KEEP_MARKERS_FOR, DEFAULT_MAX_ROW_BYTES, DEFAULT_SCHEMA, PostgresStep},
    control::control_tables,
    handle::{PostgresHandle, Staging},
    names::MAX_SINK_NAME_CHARS,
    row::{CopyRow, PgRecord},
    state::PostgresStateStore,
    table::{MAX_COLUMNS, Table},
    writer::PostgresWriter,
};
use self::{config::Settings, encode::Mapping};

/// The server idles during each checkpoint, but a larger one takes longer to repeat after a rejection.
const CHECKPOINT_ROWS: u64 = 200_000;

/// Writes records to tables of a database exactly once. See the [crate](crate) for an overview, and
/// [`PostgresSinkBuilder`] for the options.
///
/// Needs the feature `postgres`.
///
/// # Transactions
/// `Job::named` and `JobSink::named` commit directly. A `JobSinkBuilder` needs `direct_commit(true)` for that, and
/// otherwise uses a [`Staging`] method. A direct checkpoint of up to 256 KiB takes two round trips, and holds its row
/// locks only for that time.
///
/// In its own transactions, the sink overrides `synchronous_commit = off`, the default isolation level and
/// timeouts. Use [`Database::timeout`](crate::Database::timeout) to limit each call.
///
/// While `default_transaction_read_only` is on, writes fail with a temporary error, so a job waits. Each retry uses a
/// new connection, because an old one keeps the setting of its database or role.
///
/// If a host vanishes without closing its connections, the server ends its transaction after about 40 seconds. See
/// [`Database`](crate::Database). A new owner raises the epoch in `ratified.owner`, and terminates the sessions of
/// older owners.
///
/// A job stores its state before it begins a transaction, unless a backlog has already begun one. If a commit waits for
/// its state, its dead letters or its coordinator while a second connection to the database is blocked, the sink rolls
/// it back after about 5 s. A pooler's `PAUSE` and `VACUUM FULL` can then proceed, and the job repeats the checkpoint.
///
/// If two writers wait for each other, PostgreSQL aborts one transaction after `deadlock_timeout`. That job reads its
/// checkpoint again.
///
/// # Replaced tables
///
/// The job stops if a table with rows is replaced, or if a table of the same name appears earlier in `search_path`. In
/// the second case, specify the table's schema to continue in the original. Neither change stops the job for a
/// dead-letter table, or for a table that has never had rows.
///
/// The job also continues after `DELETE`, `TRUNCATE`, `VACUUM FULL` or a dropped partition. So it does if the whole
/// database is dumped and restored with all its commits, or upgraded with `pg_upgrade`.
///
/// # Foreign keys
/// Emit parent rows before their children, and keep related tables in one sink. The sink then writes the rows in a
/// valid order. A job finishes each commit before it writes the next transaction, so a child can refer to a parent in
/// an earlier checkpoint.
///
/// * A child that precedes its parent succeeds only if both fall into the same checkpoint.
/// * Emit rows that refer to each other from one input. Otherwise an unrelated missing reference in their checkpoint
///   can make them dead letters.
/// * With keyed writes, rows that need each other under a deferred constraint must come from one input.
/// * Engines and half messages do not wait for earlier commits. A parent must be in the same transaction, or already
///   visible.
/// * Cyclic foreign keys are slow, because the sink starts a new COPY whenever consecutive rows go to different tables.
///   The same applies to a trigger that may access another of the sink's tables.
///
/// # Errors from triggers
/// | Error | Result |
/// |---|---|
/// | An error code of class 22 or 23 that the trigger raises | Dead letter |
/// | A plain `RAISE`, if the table's triggers raise only directly after an `IF` on `NEW` | Dead letter |
/// | Any other `RAISE`, or a data error in a trigger or a default | Dead letter if the table accepts another row |
/// | A violated unique or NOT NULL constraint of another table | The job stops, unless the target has inheritance children |
///
/// In the third case, the other row must be of the same checkpoint. If there is none, the job stops.
///
/// [`allow_skipped_rows`](PostgresSinkBuilder::allow_skipped_rows) covers triggers that return NULL.
///
/// # Duplicate keys
/// Of appended rows with the same key, the first one that the server accepts is stored. That is not always the first in
/// the input. A row whose parent comes later in the checkpoint is retried after that parent, so a row in between can
/// take its key.
///
/// After a duplicate key, a job with a dead-letter sink looks up the keys of each batch with one query. It copies the
/// rows with new keys together, and the server still rejects each duplicate itself. The lookup needs:
///
/// * `SELECT` on the key;
/// * a unique index on plain columns;
/// * a table without partitions, triggers, row security or deferrable constraints.
///
/// Any other rejection ends the lookups until the next checkpoint. So does a key with two spellings in one batch.
///
/// # The cost of rejections
/// After a rejection, the sink takes a savepoint for each batch, until a checkpoint has no rejection. A table with only
/// CHECK and NOT NULL constraints avoids that cost if the role has `SELECT` on it. The sink then validates a batch
/// without inserting it.
///
/// More than 64 savepoints in one transaction can slow other sessions, so keep checkpoints small if rejections are
/// frequent. Retried rows also leave gaps in sequences.
///
/// # Half messages after a failover
///
/// If a failover or a restore has removed commits, a half-message service stops at its next new connection. Restart it
/// to continue without the lost messages.
pub struct PostgresSink<R> {
    settings: Arc<Settings>,
    mapping: Arc<Mapping<R>>,
}

impl<R> Clone for PostgresSink<R> {
    fn clone(&self) -> Self {
        Self { settings: self.settings.clone(), mapping: self.mapping.clone() }
    }
}

impl<R> fmt::Debug for PostgresSink<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PostgresSink").field("database", &self.settings.database).finish_non_exhaustive()
    }
}

impl<R> PostgresSink<R> {
    fn destination(&self) -> String {
        let names: Vec<_> = self.settings.tables.iter().map(Table::unquoted).collect();
        let noun = if names.len() == 1 { "table" } else { "tables" };
        format!("{noun} {} in {}", names.join(", "), self.settings.database.address())
    }
}

impl<R: Send + 'static> PostgresSink<R> {
    /// Opening a writer checks the tables, their keys and the permissions, and writes nothing to them.
    async fn check_start(self) -> Result<(), SinkError> {
        if self.direct_writer().await?.is_none() { self.check_staging().await } else { Ok(()) }
    }

    async fn check_staging(self) -> Result<(), SinkError> {
        self.writer().await.map(drop)
    }

    fn for_check(&self, client: ClientName) -> Self {
        let job = self.settings.job.clone().or(Some(client));
        let settings = Arc::new(Settings { job, is_check: true, ..(*self.settings).clone() });
        Self { settings, mapping: self.mapping.clone() }
    }

    async fn check_type(self, sample: Vec<R>) -> Result<(), SinkError> {
        let writer = match PostgresWriter::direct(&self.settings, self.mapping.clone()).await? {
            Some(writer) => writer,
            None => self.writer().await?,
        };
        writer.check_type(sample).await
    }
}

#[async_trait]
impl<R: Send + 'static> TwoPhaseSink for PostgresSink<R> {
    type Record = R;
    type Handle = PostgresHandle;
    type Writer = PostgresWriter<R>;
    type Committer = PostgresCommitter;

    fn capabilities(&self) -> Capabilities {
        let is_direct = !self.settings.has_chosen_staging;
        // Each callback outlives this call, and so needs its own copy.
        let for_start = self.clone();
        let for_staging = self.clone();
        let for_rows = self.settings.clone();
        let for_keyed_rows = self.settings.clone();
        let for_type = self.clone();
        let for_text = self.settings.clone();
        let for_rename = self.settings.clone();
        let for_status = self.settings.clone();
        let has_rows = move || services::has_rows(for_rows.clone(), false);
        let overwrites = self.settings.tables.iter().any(Table::changes_rows);
        let mut capabilities = Capabilities::default()
            .start_check(move |client| for_start.for_check(client).check_start())
            .staging_check(move |client| for_staging.for_check(client).check_staging())
            .record_check(move |client, sample| for_type.for_check(client).check_type(sample))
            .on_rename(move |from, to| keyed::remembering::carry(for_rename.clone(), from, to))
            .recorded_choices(move |client| keyed::remembering::describe(for_status.clone(), client))
            .has_output(has_rows.clone())
            .needs_position(has_rows)
            .idempotent(self.settings.tables.iter().all(Table::is_keyed))
            .text_columns(move || services::text_columns(for_text.clone()))
            .has_keyed_output(move || services::has_rows(for_keyed_rows.clone(), true))
            .record_content(self.mapping.content)
            .overwrites(move || std::future::ready(Ok(overwrites)))
            .place(self.settings.database.place(self.settings.sink.as_str()))
            .destination(self.destination())
            .ordered(self.settings.is_keyed())
            .holds_transaction(is_direct)
            .checkpoint_hint(CheckpointHint::default().records(CHECKPOINT_ROWS).prompt(is_direct))
            .cheap_commits(is_direct);
        capabilities.targets.extend(self.settings.tables.iter().map(Table::unquoted));
        services::add(capabilities, self.settings.clone())
    }

    /// # Errors
    /// [`SinkError::Rejected`] names the table that is missing, may not be written or lacks a column.
    async fn writer(&self) -> Result<PostgresWriter<R>, SinkError> {
        PostgresWriter::staging(self.settings.clone(), self.mapping.clone()).await
    }

    /// Returns `None` if the program has chosen a [`Staging`], or appends to a table with row security.
    async fn direct_writer(&self) -> Result<Option<Decider<PostgresWriter<R>>>, SinkError> {
        let writer = PostgresWriter::direct(&self.settings, self.mapping.clone()).await?;
        let decider = writer.map(|writer| Decider::new(writer, self.destination()));
        Ok(decider.map(|decider| decider.with_record(self.settings.claims_place()).with_commit_row()))
    }

    /// # Errors
    /// [`SinkError::Rejected`] names the setting of the server, or the privilege, that is missing.
    async fn committer(&self) -> Result<PostgresCommitter, SinkError> {
        PostgresCommitter::open(self.settings.clone()).await
    }

    fn record_hooks(&self) -> Option<&dyn SinkRecordHooks<Self::Record>> {
        Some(self)
    }
}

impl<R: Send + 'static> SinkRecordHooks<R> for PostgresSink<R> {
    fn record_size(&self, record: &R) -> Option<RecordSize> {
        self.mapping.batches.as_ref().map(|batches| (batches.size)(record))
    }
}
