//! What the table sink and the mirror offer to a job besides transactions.

use std::sync::Arc;

use ratified_runtime::{Capabilities, SinkError};
use tokio_postgres::Row;

use super::{
    config::Settings,
    connect::{COMMITTER, Connected, connect},
    state::PostgresStateStore,
    table::Table,
};
use crate::database::Failure;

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

/// Whether a table with a key for its writes, or one without, has rows. For a role that may not read it, its size decides.
pub(super) async fn has_rows(settings: Arc<Settings>, is_keyed: bool) -> Result<bool, SinkError> {
    const SIZE: &str = "SELECT has_table_privilege(t, 'SELECT') AND NOT row_security_active(t), pg_relation_size(t) > 0 OR \
         EXISTS (SELECT FROM pg_partition_tree(t) WHERE pg_relation_size(relid) > 0) FROM to_regclass($1) t WHERE t IS NOT NULL";
    let Connected { session, .. } = connect(&settings, COMMITTER).await?;
    for name in settings.tables.iter().filter(|table| table.is_keyed() == is_keyed).map(Table::quoted) {
        let doing = format!("check whether table {name} is empty");
        let read =
            |row: &Row, column: usize| row.try_get::<_, bool>(column).map_err(|error| Failure::new(&doing, error));
        let found = session.query_opt(&doing, SIZE, &[&name]).await.map_err(Failure::into_determinate)?;
        let Some(row) = found else { continue };
        let has_rows = if read(&row, 0)? {
            let exists = format!("SELECT EXISTS (SELECT FROM {name})");
            read(&session.query_one(&doing, &exists, &[]).await.map_err(Failure::into_determinate)?, 0)?
        } else {
            read(&row, 1)?
        };
        if has_rows {
            return Ok(true);
        }
    }
    Ok(false)
}
