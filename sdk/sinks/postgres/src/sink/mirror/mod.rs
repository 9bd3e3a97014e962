//! Applies captured changes to the tables of the same names in another database.

mod alter;
mod mapping;
mod net;
mod plan;
mod statements;
mod target;
mod writer;

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use ratified_runtime::{Capabilities, Cause, CheckpointHint, Decider, SinkError, TwoPhaseSink};

pub(super) use self::target::{check_target, keep_losses};
pub use self::writer::MirrorWriter;
use super::{DEFAULT_SCHEMA, PostgresCommitter, PostgresHandle, config::Settings, names::SinkId};
use crate::{
    cdc::{CdcSource, Change, Publication},
    database::{Database, checked_name},
};

/// Keeps tables of a target database equal to those of a publication. The tables must exist, and be empty at the first
/// start. As with a subscription, the target's triggers and foreign keys do not fire.
///
/// `docs/connectors/postgresql-mirror.md` in the repository covers permissions and schema changes.
#[derive(Debug, Clone)]
pub struct MirrorSink {
    target: Database,
    publication: Publication,
    name: String,
    schema: String,
    policy: mapping::Policy,
}

impl MirrorSink {
    /// A mirror of the source's tables. From now on the source passes schema changes to this sink instead of stopping.
    pub fn new(target: &Database, source: &CdcSource) -> Self {
        source.delegate_schema_changes();
        Self {
            target: target.clone(),
            publication: source.publication(),
            name: "mirror".to_owned(),
            schema: DEFAULT_SCHEMA.to_owned(),
            policy: mapping::Policy::default(),
        }
    }

    /// Adds a column to the target when the source adds one that is nullable and has no default. The role must own the
    /// table. By default the job stops until the target is altered.
    #[must_use]
    pub fn add_columns(mut self, adds: bool) -> Self {
        self.policy.adds_columns = adds;
        self
    }

    /// Allows target tables to have columns of these names that the source does not publish. They get their defaults.
    #[must_use]
    pub fn extra_columns(mut self, names: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.policy.extra_columns.extend(names.into_iter().map(Into::into));
        self
    }

    /// See [`PostgresSinkBuilder::name`](crate::PostgresSinkBuilder::name). Default: `mirror`.
    #[must_use]
    pub fn name(mut self, name: &str) -> Self {
        name.clone_into(&mut self.name);
        self
    }

    /// See [`PostgresSinkBuilder::schema`](crate::PostgresSinkBuilder::schema).
    #[must_use]
    pub fn schema(mut self, schema: &str) -> Self {
        schema.clone_into(&mut self.schema);
        self
    }

    fn destination(&self) -> String {
        format!("the tables of publication {} in {}", self.publication.name(), self.target.address())
    }

    async fn open_writer(&self, is_direct: bool) -> Result<MirrorWriter, SinkError> {
        let (publication, policy) = (self.publication.clone(), self.policy.clone());
        let settings = Arc::new(self.settings()?.direct(is_direct));
        MirrorWriter::open(plan::Planner { settings, publication, policy }).await
    }

    fn settings(&self) -> Result<Settings, SinkError> {
        let mut settings = Settings::new(self.target.clone(), Vec::new());
        settings.mirrored = Some(self.publication.clone());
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
        let hint = CheckpointHint::default().interval(Duration::from_secs(1));
        Capabilities::default()
            .place(self.target.place(&self.name))
            .destination(self.destination())
            .ordered(true)
            .checkpoint_hint(hint)
    }

    ratified_runtime::deprecated_flags!(sink);

    async fn writer(&self) -> Result<MirrorWriter, SinkError> {
        self.open_writer(false).await
    }

    async fn direct_writer(&self) -> Result<Option<Decider<MirrorWriter>>, SinkError> {
        Ok(Some(Decider::new(self.open_writer(true).await?, self.destination())))
    }

    async fn committer(&self) -> Result<PostgresCommitter, SinkError> {
        PostgresCommitter::open(Arc::new(self.settings()?)).await
    }
}

fn source_error(cause: Cause) -> SinkError {
    if cause.is_temporary() { SinkError::determinate(cause) } else { SinkError::unusable(cause) }
}
