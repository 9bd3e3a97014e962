//! The settings that the writers and committers of one sink share, and their defaults.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, Once,
        atomic::{AtomicBool, AtomicU32},
    },
    time::Duration,
};

use async_trait::async_trait;
use ratified_runtime::{
    ClientName, SinkError,
    author::{Place, UnknownFields},
};

use super::{
    handle::Staging,
    keyed::{Contention, Dropped},
    names::SinkId,
    replaced::ReplacedTable,
    table::Table,
};
use crate::database::{Database, qualified};

const DEFAULT_BUFFER_BYTES: usize = 256 * 1024;
/// The default row size limit: 4 MiB, which holds the longest default line of a file source after escaping.
pub const DEFAULT_MAX_ROW_BYTES: usize = 4 * 1024 * 1024;
/// The default schema of the control tables.
pub const DEFAULT_SCHEMA: &str = "ratified";
/// The default number of markers kept per client regardless of age. It matches the coordinator's
/// `max_outcomes_per_client`.
pub const DEFAULT_KEEP_MARKERS: u32 = 10_000;
/// The default minimum retention of a marker: seven days. The coordinator's default for outcomes is 72 hours.
pub const DEFAULT_KEEP_MARKERS_FOR: Duration = Duration::from_secs(7 * 24 * 60 * 60);

/// A step reported to [`PostgresSinkBuilder::on_step`](crate::PostgresSinkBuilder::on_step).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum PostgresStep {
    /// Before `BEGIN`.
    Begin,
    /// Rows are about to be sent.
    Copy,
    /// Before the staged rows are made durable, or a direct transaction gets its marker.
    Prepare,
    /// After the staged rows are durable, or a direct transaction has its marker.
    Prepared,
    /// A transaction is about to be made visible. For a direct commit, this is the decision.
    Commit,
    /// In [`Staging::Ledger`], the rows have been moved, and this is about to be committed.
    Moved,
    /// After the rows are published.
    Committed,
    /// Before the staged rows are removed.
    Abort,
    /// After the staged rows are removed.
    Aborted,
    /// Before older owners are fenced.
    Fence,
}

/// The steps in which a mirror differs from a sink of fixed tables, in the code that they share.
#[async_trait]
pub(super) trait MirrorHooks: Send + Sync {
    /// The value of `sink` in the mirror's own [notes](super::notes).
    fn notes_key(&self, settings: &Settings) -> String;

    /// Fails if the database is not fit to be the mirror's target.
    async fn check_target(&self, settings: &Settings) -> Result<(), SinkError>;

    /// Keeps only the tables whose replacement has lost rows.
    async fn retain_lost(&self, replaced: &mut Vec<ReplacedTable>, settings: &Settings) -> Result<(), SinkError>;
}

type Watch = Arc<dyn Fn(PostgresStep) + Send + Sync>;

#[derive(Clone)]
pub(super) struct Settings {
    pub(super) database: Database,
    pub(super) sink: SinkId,
    /// A direct writer keeps [`Staging::Prepared`], which also writes straight to the target tables.
    pub(super) staging: Staging,
    /// The program has called `staging`. If not, a job commits directly, and others stage as the server allows.
    pub(super) has_chosen_staging: bool,
    /// Set in the settings of a direct writer.
    pub(super) is_direct: bool,
    /// Empty for a mirror, whose records name their tables.
    pub(super) tables: Vec<Table>,
    pub(super) mirrored: Option<Arc<dyn MirrorHooks>>,
    /// A recreated table stops the job. `false` for a sink of dead letters, which users may remove in any way.
    pub(super) guards_tables: bool,
    pub(super) schema: String,
    pub(super) buffer_bytes: usize,
    pub(super) max_row_bytes: usize,
    pub(super) keep_markers: u32,
    /// `None` unless the program has set it.
    pub(super) keep_markers_for: Option<Duration>,
    pub(super) has_deletes: bool,
    /// What [stalled](super::stall) transactions have added to their timeout since the last commit.
    pub(super) stall_extension_ms: Arc<AtomicU32>,
    pub(super) keep_deleted_for: Duration,
    /// `None` until the program or [`choose`](super::keyed::remembering::choose) has set it.
    pub(super) remembers_deletes: Option<bool>,
    /// Without a named job, the writer learns this from its first transaction.
    pub(super) job: Option<ClientName>,
    /// The writer only checks the tables, before the job takes over.
    pub(super) is_check: bool,
    pub(super) dropped: Arc<Dropped>, // Counts the upserts that a remembered delete has superseded.
    pub(super) allows_skipped_rows: bool,
    pub(super) trusts_column_types: bool,
    pub(super) coerces_values: bool,
    pub(super) unknown_fields: UnknownFields,
    /// By table and column, a hash of the first rejected row. For a `PgRecord`, that row casts no doubt on the column.
    pub(super) excused_rows: Arc<Mutex<BTreeMap<(String, String), u64>>>,
    /// Warns that the server cannot prepare transactions.
    pub(super) fallback_warning: Arc<Once>,
    /// Validating rows with a COPY filter has failed, so later trials insert them instead.
    pub(super) has_screen_failed: Arc<AtomicBool>,
    /// The table and the unique index of the last duplicate key.
    pub(super) violated_key: Arc<Mutex<Option<(String, String)>>>,
    pub(super) contention: Arc<Contention>, // The time of the last deadlock. For a while, writers then take turns.
    pub(super) watch: Option<Watch>,
}

impl Settings {
    pub(super) fn new(database: Database, tables: Vec<Table>) -> Self {
        Self {
            database,
            sink: SinkId::main(),
            staging: Staging::Prepared,
            has_chosen_staging: false,
            is_direct: false,
            tables,
            mirrored: None,
            guards_tables: true,
            schema: DEFAULT_SCHEMA.to_owned(),
            buffer_bytes: DEFAULT_BUFFER_BYTES,
            max_row_bytes: DEFAULT_MAX_ROW_BYTES,
            keep_markers: DEFAULT_KEEP_MARKERS,
            keep_markers_for: None,
            has_deletes: false,
            stall_extension_ms: Arc::default(),
            keep_deleted_for: Duration::from_secs(30 * 24 * 60 * 60),
            remembers_deletes: None,
            job: None,
            is_check: false,
            dropped: Arc::default(),
            allows_skipped_rows: false,
            trusts_column_types: false,
            coerces_values: false,
            unknown_fields: UnknownFields::Stop,
            excused_rows: Arc::default(),
            fallback_warning: Arc::new(Once::new()),
            has_screen_failed: Arc::default(),
            violated_key: Arc::default(),
            contention: Arc::default(),
            watch: None,
        }
    }

    pub(super) fn direct(self, is_direct: bool) -> Self {
        Self { is_direct, ..self }
    }

    pub(super) fn is_mirror(&self) -> bool {
        self.tables.is_empty()
    }

    pub(super) fn is_keyed(&self) -> bool {
        self.is_mirror() || self.tables.iter().any(Table::is_keyed)
    }

    pub(super) fn maps_by_name(&self) -> bool {
        self.tables.iter().any(|table| table.columns.is_empty())
    }

    /// Whether values pass through a staging table or a cast, which an altered column would outdate.
    pub(super) fn depends_on_types(&self) -> bool {
        self.staging == Staging::Ledger || self.is_keyed()
    }

    pub(super) fn step(&self, step: PostgresStep) {
        if let Some(watch) = &self.watch {
            watch(step);
        }
    }

    /// The place of the clients' claims. Commits store its checksum, so the text must not change.
    pub(super) fn claims_place(&self) -> Place {
        Place::named(format!("schema {} of {} (sink {})", self.schema, self.database.address(), self.sink.as_str()))
    }

    /// One of the sink's own tables, quoted.
    pub(super) fn own(&self, table: &str) -> String {
        qualified(Some(&self.schema), table)
    }
}
