//! The sink: see the [crate](crate).

mod binary;
mod blame;
mod catalog;
mod claims;
mod columns;
mod commit;
mod committer;
mod config;
mod connect;
mod control;
mod copy;
mod direct;
mod encode;
mod fence;
mod fitness;
mod handle;
mod identity;
mod keyed;
mod ledger;
mod lines;
mod markers;
#[cfg(feature = "cdc")]
pub(crate) mod mirror;
mod names;
mod new_columns;
mod notes;
mod order;
mod pool;
mod record;
mod row;
mod seen;
mod services;
mod state;
mod table;
mod targets;
mod text;
mod transaction;
mod writer;

use std::{fmt, sync::Arc};

use async_trait::async_trait;

use self::{config::Settings, encode::Mapping};
use ratified_runtime::{Capabilities, CheckpointHint, Decider, RecordSize, SinkError, TwoPhaseSink};

pub use self::config::PostgresStep;
#[cfg(feature = "cdc")]
pub use self::mirror::{Comparison, Cutover, Definition, MirrorSink, MirrorWriter, Verification};
pub use self::{
    committer::PostgresCommitter,
    config::{
        DEFAULT_BUFFER_BYTES, DEFAULT_KEEP_MARKERS, DEFAULT_KEEP_MARKERS_FOR, DEFAULT_MAX_ROW_BYTES, DEFAULT_SCHEMA,
        MAX_BUFFER_BYTES, MAX_ROW_BYTES, MAX_TABLES, PostgresSinkBuilder,
    },
    control::control_tables,
    handle::{PostgresHandle, Staging},
    names::MAX_SINK_NAME_CHARS,
    row::{CopyRow, PgRecord},
    state::PostgresStateStore,
    table::{MAX_COLUMNS, Table},
    writer::PostgresWriter,
};
pub(crate) use self::{control::DDL_LOCK, pool::SharedPool};

/// The server idles during each checkpoint, but a larger one takes longer to repeat after a rejection.
const CHECKPOINT_ROWS: u64 = 200_000;

/// Tables of a database that records are written to exactly once. See the [crate](crate).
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
}

#[async_trait]
impl<R: Send + 'static> TwoPhaseSink for PostgresSink<R> {
    type Record = R;
    type Handle = PostgresHandle;
    type Writer = PostgresWriter<R>;
    type Committer = PostgresCommitter;

    fn capabilities(&self) -> Capabilities {
        let is_direct = !self.settings.has_chosen_staging;
        let (sink, staging, settings) = (self.clone(), self.clone(), self.settings.clone());
        let keyed = self.settings.clone();
        let overwrites = self.settings.tables.iter().any(Table::changes_rows);
        let mut capabilities = Capabilities::default()
            .start_check(move |_| sink.clone().check_start())
            .staging_check(move |_| staging.clone().check_staging())
            .has_output(move || services::has_rows(settings.clone(), false))
            .has_keyed_output(move || services::has_rows(keyed.clone(), true))
            .overwrites(move || std::future::ready(Ok(overwrites)))
            .place(self.settings.database.place(self.settings.sink.as_str()))
            .destination(self.destination())
            .ordered(self.settings.is_keyed())
            .holds_transaction(is_direct)
            .checkpoint_hint(CheckpointHint::default().records(CHECKPOINT_ROWS).prompt(is_direct));
        capabilities.targets.extend(self.settings.tables.iter().map(Table::unquoted));
        services::add(capabilities, self.settings.clone())
    }

    ratified_runtime::deprecated_flags!(sink);

    fn record_size(&self, record: &R) -> Option<RecordSize> {
        self.mapping.batches.map(|(_, size)| size(record))
    }

    /// # Errors
    /// [`SinkError::Rejected`] names the table that is missing, may not be written or lacks a column.
    async fn writer(&self) -> Result<PostgresWriter<R>, SinkError> {
        PostgresWriter::staging(self.settings.clone(), self.mapping.clone()).await
    }

    /// Returns `None` if the program has chosen a [`Staging`], or appends to a table with row security.
    async fn direct_writer(&self) -> Result<Option<Decider<PostgresWriter<R>>>, SinkError> {
        let writer = PostgresWriter::direct(&self.settings, self.mapping.clone()).await?;
        Ok(writer.map(|writer| Decider::new(writer, self.destination()).with_record(self.settings.claims_place())))
    }

    /// # Errors
    /// [`SinkError::Rejected`] names the setting of the server, or the privilege, that is missing.
    async fn committer(&self) -> Result<PostgresCommitter, SinkError> {
        PostgresCommitter::open(self.settings.clone()).await
    }
}
