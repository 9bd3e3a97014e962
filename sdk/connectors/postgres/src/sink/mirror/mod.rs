//! The sink that keeps a *target* database equal to the published tables of a *source* database.
//!
//! * A *migration* takes the target from the source's `previous` definitions to its `current` ones. It arrives with the
//!   changes that follow DDL, and can include a *copy*, which replaces a table's rows from a new snapshot.
//! * The *history* is the source's definitions as of the last commit. A *version* is the `TableSchema` of a change.
//! * A *published* table's changes arrive under its own name, and a *hidden* partition's under that of an ancestor.

mod cutover;
mod jobs;
mod migrate;
mod model;
mod net;
mod notes;
mod reconcile;
mod remedy;
mod settings;
mod statements;
mod table_writer;
mod target;
mod verify;
mod writer;

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use ratified_runtime::{
    CheckpointHint, SinkError, TwoPhaseSink,
    author::Capabilities,
    spi::{CapabilitiesExt as _, Decider},
};

pub(crate) use self::notes::{Notes, Request};
use self::settings::{Mirrored, SchemaPolicy};
pub use self::{
    cutover::{Cutover, Definition},
    verify::{Comparison, Verification},
    writer::MirrorWriter,
};
use super::{DEFAULT_SCHEMA, PostgresCommitter, PostgresHandle, config::Settings, names::SinkId, services};
use crate::{
    cdc::{CdcSource, Change, MirrorLink},
    database::{Database, checked_name},
};

/// Keeps tables of a target database equal to those of a publication. They must be empty at the first start. A table
/// whose rows may have changed without row events is copied again. As with a subscription, the target's triggers and
/// foreign keys do not fire.
///
/// Needs the feature `cdc`.
///
/// `docs/connectors/postgresql-cdc.md` in the repository covers permissions and operation.
///
/// # Target tables
/// | Feature | Behaviour |
/// |---|---|
/// | Triggers, rules, foreign keys | Do not fire. Those enabled as `ALWAYS` or `REPLICA` are rejected |
/// | Key | Needs a unique index on the source's replica identity |
/// | No key, `REPLICA IDENTITY FULL` | A change applies to one of the equal rows. Each batch scans the table |
/// | Identity columns | Get the source's values |
/// | Generated columns | Are computed by the target |
/// | Unpublished columns | Must be listed in [`extra_columns`](Self::extra_columns) |
/// | Partitions | May differ from the source's if the publication has `publish_via_partition_root` |
/// | `TRUNCATE` | Runs as `DELETE`, which does not block readers |
/// | Constraints | A row that one rejects stops the job. The error has the statement that drops the constraint |
/// | Functions in constraints | Run with `search_path = pg_catalog`, as under `pg_restore` |
/// | Domains and enums | Are matched by name and base type. An enum can keep values that the source has removed |
/// | Row security; views; foreign or unlogged tables | Rejected |
///
/// The sink commits directly. It buffers about 8 MiB of changes, and writes only each row's net change. It applies an
/// update as a delete and an insert in these cases:
///
/// * The key changes.
/// * The table has no key.
/// * The table has another unique index.
/// * The table has a `GENERATED ALWAYS` identity column outside the key.
///
/// A statement in the target may take longer than `Database::timeout`, for as long as the server is working on it.
///
/// # Copied tables
/// The job copies a table again unless the catalog proves that no value has changed. This needs no option.
///
/// | Change in the source | Copy |
/// |---|---|
/// | A column is dropped, renamed, or added with a constant default such as `now()` | None |
/// | A `varchar` gets longer, an enum gets a value, or a table or type is renamed | None |
/// | A table or partition is created in a published schema or table | None |
/// | `TRUNCATE`, `VACUUM FULL` or `CLUSTER` of a table | Usually none |
/// | A table or schema joins the publication, or gets another row filter or column list | The table |
/// | A column is rewritten, as by `TYPE bigint`, `USING` or a default such as `random()` | The table |
/// | The key changes, or tables or columns exchange names | The table |
/// | An enum value is renamed, a composite type is altered, or a type is replaced | The tables that use it |
/// | A partition is attached with rows, truncated or removed, under `publish_via_partition_root` | The partition's range |
/// | The publication is altered with `SET` or `OWNER TO`, or is recreated | All tables |
///
/// A range can be copied if the table is partitioned on one column, by list or by a range of something other than text.
/// Otherwise the whole table is copied. Several changes to one table while the job is behind can make its backlog
/// ambiguous, which also causes a copy.
///
/// A copy needs a free replication slot, and first waits for the source's open transactions. It starts again after a
/// failure, or after it has released its locks for another session.
///
/// # Removed tables and partitions
/// | Event | Default | `follow_schema` | Also `follow_drops` |
/// |---|---|---|---|
/// | A table is dropped | Stop; `accept` keeps it | Kept | Dropped |
/// | A table leaves the publication | Stop; `accept` keeps it | Kept | Kept |
/// | A partition is detached | Stop | Detached | Detached |
/// | A partition is dropped | Stop | Detached | Dropped |
///
/// A kept table is no longer mirrored. If the target has no matching partition to detach, deleting the rows needs
/// `follow_drops`. Detaching makes the foreign keys to the partitioned table `NOT VALID`, and drops those that come
/// from another partitioned table.
///
/// To use the target as an archive, set `allow_removed_tables(true)` on the source. Removed partitions then stay
/// attached. `verify` reports their table as different, and copying that table again needs `follow_drops`.
///
/// # Limits
/// * `ALTER TABLE` blocks the readers of a target table until the job commits. That includes any copy and backlog.
/// * After a change of a column's type, PostgreSQL shows the table as empty to an older `REPEATABLE READ` transaction,
///   unless that transaction had already read or locked it.
/// * A filter between the source and the mirror must pass `Operation::Truncate`. `verify` still compares with all
///   published rows.
/// * A filter need not pass `Operation::Alter`. If no record of a migration arrives, the job applies the migration
///   right after that commit.
/// * A table or partition may join the publication and leave it again between two readings of the catalog, as when the
///   job is stopped. The commits for that period can then lack its rows.
#[derive(Debug, Clone)]
pub struct MirrorSink {
    target: Database,
    name: String,
    schema: String,
    mirrored: Mirrored,
    link: MirrorLink,
}

impl MirrorSink {
    /// A mirror of the source's tables. From now on the source passes schema changes to this sink instead of stopping.
    pub fn new(target: &Database, source: &CdcSource) -> Self {
        let (slot, link) = source.for_mirror();
        let mirrored = Mirrored { publication: source.publication(), slot, policy: SchemaPolicy::default() };
        Self { target: target.clone(), name: "mirror".to_owned(), schema: DEFAULT_SCHEMA.to_owned(), mirrored, link }
            .linked()
    }

    /// Carries schema changes to the target, except those that discard data. The job creates missing tables, partitions
    /// and types, also at the first start, and adds, renames and retypes columns. Its role must own what it alters. By
    /// default the job stops with the statements to run.
    ///
    /// In full, the job may:
    ///
    /// * create schemas, extensions, collations, types, tables and partitions;
    /// * rename tables and types;
    /// * add, rename and retype columns;
    /// * add and rename enum values;
    /// * replace keys;
    /// * attach and detach partitions and inheritance children;
    /// * drop the table constraints that the source has dropped;
    /// * drop the foreign keys, indexes and defaults that do not suit a new type.
    ///
    /// The job never creates a function. It stops with the definition if a generated column or partition key needs one.
    ///
    /// The job never drops a view, trigger or policy. If one blocks a change, the job stops with the SQL that drops it.
    ///
    /// A missing partition or enum value, or a constraint that only the target has, stops the job only when a row needs
    /// the change.
    #[must_use]
    pub fn follow_schema(mut self, follows: bool) -> Self {
        self.mirrored.policy.follows_schema = follows;
        self.linked()
    }

    /// Drops the columns, tables and partitions that the source has dropped, and replaces the rows of a target table
    /// whose name a newly published table has. Default: `false`.
    #[must_use]
    pub fn follow_drops(mut self, follows: bool) -> Self {
        self.mirrored.policy.follows_drops = follows;
        self.linked()
    }

    /// Adds a column to the target when the source adds one that is nullable and has no default. The role must own the
    /// table. [`follow_schema`](Self::follow_schema) includes this.
    #[must_use]
    pub fn add_columns(mut self, adds: bool) -> Self {
        self.mirrored.policy.adds_columns = adds;
        self.linked()
    }

    /// Allows target tables to have columns of these names that the source does not publish. They get their defaults.
    #[must_use]
    pub fn extra_columns(mut self, names: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.mirrored.policy.extra_columns.extend(names.into_iter().map(Into::into));
        self.linked()
    }

    /// See [`PostgresSinkBuilder::name`](crate::PostgresSinkBuilder::name). Default: `mirror`.
    #[must_use]
    pub fn name(mut self, name: &str) -> Self {
        name.clone_into(&mut self.name);
        self.linked()
    }

    /// See [`PostgresSinkBuilder::schema`](crate::PostgresSinkBuilder::schema).
    #[must_use]
    pub fn schema(mut self, schema: &str) -> Self {
        schema.clone_into(&mut self.schema);
        self.linked()
    }

    fn destination(&self) -> String {
        format!("the tables of publication {} in {}", self.mirrored.publication.name, self.target.address())
    }

    /// Gives the source the present settings. An invalid name is reported when the sink opens.
    fn linked(self) -> Self {
        if let Ok(notes) = self.notes() {
            self.link.set(notes);
        }
        self
    }

    fn notes(&self) -> Result<Notes, SinkError> {
        Ok(Notes::new(Arc::new(self.settings()?), &self.mirrored))
    }

    async fn open_writer(&self, is_direct: bool) -> Result<MirrorWriter, SinkError> {
        let settings = Arc::new(self.settings()?.direct(is_direct));
        Box::pin(MirrorWriter::open(migrate::Migrator::new(settings, &self.mirrored))).await
    }

    async fn check_start(self) -> Result<(), SinkError> {
        self.open_writer(true).await?;
        target::check_permissions(&self.settings()?, &self.mirrored).await
    }

    fn settings(&self) -> Result<Settings, SinkError> {
        let mut settings = Settings::new(self.target.clone(), Vec::new());
        settings.mirrored = Some(Arc::new(self.mirrored.clone()));
        settings.sink = SinkId::parse(&self.name).map_err(SinkError::unusable)?;
        settings.schema = checked_name("schema", &self.schema).map_err(SinkError::unusable)?;
        Ok(settings)
    }
}

#[async_trait]
impl TwoPhaseSink for MirrorSink {
    type Record = Change;
    type Handle = PostgresHandle;
    type Writer = MirrorWriter;
    type Committer = PostgresCommitter;

    fn capabilities(&self) -> Capabilities {
        let hint = CheckpointHint::default().interval(Duration::from_secs(1)).prompt(true);
        let sink = self.clone();
        let capabilities = Capabilities::default()
            .start_check(move |_| sink.clone().check_start())
            .target(format!("the tables of slot {}", self.mirrored.slot))
            .place(self.target.place(&self.name))
            .destination(self.destination())
            .ordered(true)
            .holds_transaction(true)
            .checkpoint_hint(hint);
        // An invalid name is reported when the sink opens.
        let Ok(settings) = self.settings() else { return capabilities };
        services::add(capabilities, Arc::new(settings))
    }

    async fn writer(&self) -> Result<MirrorWriter, SinkError> {
        self.open_writer(false).await
    }

    async fn direct_writer(&self) -> Result<Option<Decider<MirrorWriter>>, SinkError> {
        let decider = Decider::new(self.open_writer(true).await?, self.destination());
        Ok(Some(decider.with_record(self.settings()?.claims_place()).with_commit_row()))
    }

    async fn committer(&self) -> Result<PostgresCommitter, SinkError> {
        PostgresCommitter::open(Arc::new(self.settings()?)).await
    }
}
