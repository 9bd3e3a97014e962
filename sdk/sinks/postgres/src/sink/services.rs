//! What the table sink and the mirror offer to a job besides transactions.

use std::sync::Arc;

use ratified_runtime::{Capabilities, SinkError};

use super::{
    config::Settings,
    connect::{COMMITTER, Connected, connect},
    state::PostgresStateStore,
};

pub(super) fn add(capabilities: Capabilities, settings: Arc<Settings>) -> Capabilities {
    let for_state = settings.clone();
    capabilities
        .state_store(move || PostgresStateStore::beside(for_state.clone()))
        .system_id(move || system_id(settings.clone()))
}

/// A server that was restored from a backup of another has the same system identifier, but not the same start time.
async fn system_id(settings: Arc<Settings>) -> Result<Option<String>, SinkError> {
    let Connected { system, database, started_us, .. } = connect(&settings, COMMITTER).await?;
    Ok(Some(format!("PostgreSQL {system} {database} {started_us}")))
}
