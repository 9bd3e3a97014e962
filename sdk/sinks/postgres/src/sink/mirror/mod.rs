//! Applies captured changes to the tables of the same names in another database.

mod cutover;
mod migrate;
mod model;
mod net;
mod notes;
mod plan;
mod reconcile;
mod remedy;
mod statements;
mod target;
mod verify;
mod writer;

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use ratified_runtime::{Capabilities, Cause, CheckpointHint, Decider, SinkError, TwoPhaseSink};

pub(crate) use self::notes::{Notes, Request};
pub(super) use self::target::{check_target, keep_losses};
pub use self::{
    cutover::{Cutover, Definition},
    verify::{Comparison, Verification},
    writer::MirrorWriter,
};
use super::{
    DEFAULT_SCHEMA, PostgresCommitter, PostgresHandle,
    config::Settings,
    connect::{COMMITTER, connect},
    names::SinkId,
    services,
};
use crate::{
    cdc::{CdcSource, Change, MirrorLink, Publication},
    database::{Database, Session, checked_name},
};

/// The source's text formats, and plans that look up a batch by index unless it covers much of the table.
const SETTINGS: &str = "SET LOCAL DateStyle = ISO; SET LOCAL IntervalStyle = postgres; SET LOCAL TimeZone = UTC; \
     SET LOCAL extra_float_digits = 3; SET LOCAL lc_monetary = 'C'; SET LOCAL xmloption = content; SET LOCAL bytea_output = hex; \
     SET LOCAL array_nulls = on; SET LOCAL search_path = pg_catalog; SET LOCAL plan_cache_mode = force_custom_plan; \
     SET LOCAL random_page_cost = 0.1; SET LOCAL work_mem = '32MB'; SET LOCAL statement_timeout = 0";

/// Keeps tables of a target database equal to those of a publication. They must be empty at the first start. A table whose
/// rows may have changed without row events is copied again. As with a subscription, the target's triggers and foreign
/// keys do not fire.
///
/// `docs/connectors/postgresql-mirror.md` in the repository covers permissions and schema changes.
#[derive(Debug, Clone)]
pub struct MirrorSink {
    target: Database,
    name: String,
    schema: String,
    mirrored: Mirrored,
    link: MirrorLink,
}

/// The part of a sink's settings that only a mirror has.
#[derive(Debug, Clone)]
pub(super) struct Mirrored {
    publication: Publication,
    slot: String,
    policy: migrate::Policy,
}

impl Mirrored {
    /// The value of `sink` in the mirror's [records](notes).
    pub(super) fn key(&self, settings: &Settings) -> String {
        format!("mirror:{}:{}", settings.sink.as_str(), self.slot)
    }
}

impl MirrorSink {
    /// A mirror of the source's tables. From now on the source passes schema changes to this sink instead of stopping.
    pub fn new(target: &Database, source: &CdcSource) -> Self {
        let (slot, link) = source.for_mirror();
        let mirrored = Mirrored { publication: source.publication(), slot, policy: migrate::Policy::default() };
        Self { target: target.clone(), name: "mirror".to_owned(), schema: DEFAULT_SCHEMA.to_owned(), mirrored, link }
            .linked()
    }

    /// Carries schema changes to the target, except those that discard data. The job creates missing tables, partitions
    /// and types, also at the first start, and adds, renames and retypes columns. Its role must own what it alters. By
    /// default the job stops with the statements to run.
    #[must_use]
    pub fn follow_schema(mut self, follows: bool) -> Self {
        self.mirrored.policy.follows_schema = follows;
        self.linked()
    }

    /// Drops the columns, tables and partitions that the source has dropped, and replaces the rows of a target table whose
    /// name a newly published table has. Default: `false`.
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
        format!("the tables of publication {} in {}", self.mirrored.publication.name(), self.target.address())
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
        settings.mirrored = Some(self.mirrored.clone());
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
        self.settings().into_iter().map(Arc::new).fold(capabilities, services::add)
    }

    ratified_runtime::deprecated_flags!(sink);

    async fn writer(&self) -> Result<MirrorWriter, SinkError> {
        self.open_writer(false).await
    }

    async fn direct_writer(&self) -> Result<Option<Decider<MirrorWriter>>, SinkError> {
        let decider = Decider::new(self.open_writer(true).await?, self.destination());
        Ok(Some(decider.with_record(self.settings()?.claims_place())))
    }

    async fn committer(&self) -> Result<PostgresCommitter, SinkError> {
        PostgresCommitter::open(Arc::new(self.settings()?)).await
    }
}

/// A connection to the target, outside the job's transaction.
async fn connect_aside(settings: &Settings) -> Result<Session, SinkError> {
    let mut session = connect(settings, COMMITTER).await?.session;
    session.extend_prelude(SETTINGS);
    Ok(session)
}

fn target_error(error: SinkError) -> Cause {
    let text = format!("the mirror's target: {error}");
    if matches!(error, SinkError::Retry { .. }) { Cause::temporary(text) } else { Cause::new(text) }
}

fn source_error(cause: Cause) -> SinkError {
    if cause.is_temporary() { SinkError::determinate(cause) } else { SinkError::unusable(cause) }
}
