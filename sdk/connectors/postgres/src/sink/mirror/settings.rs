//! A mirror's options, and the setup of its connections to the target.

use ratified_runtime::{Cause, SinkError};
use tokio_postgres::error::SqlState;

use crate::{
    cdc::{Publication, catalog::Catalog},
    database::Session,
    sink::{
        config::Settings,
        connect::{COMMITTER, connect},
    },
};

/// The source's text formats, and plans that look up a batch by index unless it covers much of the table.
const SETTINGS: &str = "SET LOCAL DateStyle = ISO; SET LOCAL IntervalStyle = postgres; SET LOCAL TimeZone = UTC; SET \
    LOCAL extra_float_digits = 3; SET LOCAL lc_monetary = 'C'; SET LOCAL xmloption = content; SET LOCAL bytea_output = \
    hex; SET LOCAL array_nulls = on; SET LOCAL search_path = pg_catalog; SET LOCAL plan_cache_mode = \
    force_custom_plan; SET LOCAL random_page_cost = 0.1; SET LOCAL work_mem = '32MB'; SET LOCAL statement_timeout = 0";

#[derive(Debug, Clone, Default)]
pub(super) struct SchemaPolicy {
    pub(super) adds_columns: bool,
    pub(super) follows_schema: bool,
    pub(super) follows_drops: bool,
    pub(super) extra_columns: Vec<String>,
}

/// The part of a sink's settings that only a mirror has.
#[derive(Debug, Clone)]
pub(super) struct Mirrored {
    pub(super) publication: Publication,
    pub(super) slot: String,
    pub(super) policy: SchemaPolicy,
}

impl Mirrored {
    /// The source's present definitions.
    pub(super) async fn catalog(&self) -> Result<Catalog, SinkError> {
        self.publication.catalog().await.map_err(source_error)
    }
}

pub(super) async fn connect_separately(settings: &Settings) -> Result<Session, SinkError> {
    let mut session = connect(settings, COMMITTER).await?.session;
    session.extend_prelude(SETTINGS);
    Ok(session)
}

pub(super) fn target_error(error: SinkError) -> Cause {
    match error {
        // The cause is already masked, and may end with statements that must stay exact.
        SinkError::Rejected(cause) => Cause::new("the mirror's target").with_instructions(format!(": {cause}")),
        SinkError::Retry { cause, .. } => Cause::temporary(format!("the mirror's target: {cause}")),
        other => Cause::new(other),
    }
}

pub(super) fn source_error(cause: Cause) -> SinkError {
    if cause.is_temporary() {
        return SinkError::determinate(format!("the mirror waits for its source database: {cause}"));
    }
    SinkError::unusable(cause)
}

const AS_REPLICA: &str = "SET LOCAL session_replication_role = replica";

/// Keeps triggers and foreign keys from firing, if the role may. Returns the settings of each transaction.
pub(super) async fn act_as_replica(session: &mut Session) -> Result<String, SinkError> {
    let prelude = match session.run("set up the session", AS_REPLICA).await {
        Ok(()) => format!("{SETTINGS}; {AS_REPLICA}"),
        // Each plan checks whether its table needs the setting.
        Err(failure) if failure.is(&SqlState::INSUFFICIENT_PRIVILEGE) => SETTINGS.to_owned(),
        Err(failure) => return Err(failure.into()),
    };
    session.extend_prelude(&prelude);
    Ok(prelude)
}
