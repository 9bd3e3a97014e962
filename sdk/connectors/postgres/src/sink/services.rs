//! What the table sink and the mirror offer to a job besides transactions.

use std::sync::Arc;

use ratified_runtime::{
    ClientName, SinkError, TxnId,
    author::Capabilities,
    direct::Marker,
    spi::{CapabilitiesExt as _, MarkerRows, commit_row::CommitRow, sql_tables::marker_queries},
};
use tokio_postgres::types::Type;

use super::{
    config::Settings,
    connect::{COMMITTER, Connected, connect},
    control::or_empty,
    pool::Pool,
    state::PostgresStateStore,
    table::Table,
};
use crate::database::{Failure, value_at};

pub(super) fn add(capabilities: Capabilities, settings: Arc<Settings>) -> Capabilities {
    let for_state = settings.clone();
    let for_records = settings.clone();
    let for_owners = settings.clone();
    capabilities
        .commit_owners(move |commits| commit_owners(for_owners.clone(), commits))
        .other_records(move |client| records_of_sqlx(for_records.clone(), client))
        .state_store(move || PostgresStateStore::beside(for_state.clone()))
        .system_id(move || system_id(settings.clone()))
}

/// The clients that made these commits. `redrive` holds back the dead letters of other jobs in a shared table.
async fn commit_owners(settings: Arc<Settings>, commits: Vec<TxnId>) -> Result<Vec<(TxnId, ClientName)>, SinkError> {
    const DOING: &str = "find the jobs of dead letters";
    let Connected { session, .. } = connect(&settings, COMMITTER).await?;
    let ids: Vec<_> = commits.iter().map(|commit| commit.as_uuid()).collect();
    let sql = format!("SELECT txn_id::text, client FROM {} WHERE txn_id = ANY ($1)", settings.own("marker"));
    let mut owners = Vec::new();
    for row in or_empty(session.query_typed(DOING, &sql, &[(&ids, Type::UUID_ARRAY)]).await)? {
        let text = |column: usize| value_at::<&str>(&row, column, DOING);
        if let (Ok(commit), Ok(client)) = (text(0)?.parse(), text(1)?.parse()) {
            owners.push((commit, client));
        }
    }
    Ok(owners)
}

/// The records that a `SqlSink` has for this client, if its marker table is in the search path and readable. A job
/// without a disk that last ran with that sink then stops, instead of starting over.
async fn records_of_sqlx(settings: Arc<Settings>, client: ClientName) -> Result<Vec<(String, Vec<u8>)>, SinkError> {
    const DOING: &str = "look for the marker of an sqlx sink";
    let [is_readable, marker] = marker_queries("$1");
    let pool = Pool::of(&settings.database);
    let connected = pool.take(&settings, COMMITTER).await?;
    let mut rows = connected.session.query_typed(DOING, &is_readable, &[]).await?;
    if !rows.is_empty() {
        rows = connected.session.query_typed(DOING, &marker, &[(&client.as_str(), Type::TEXT)]).await?;
    }
    pool.put(connected);
    let Some(row) = rows.first() else { return Ok(Vec::new()) };
    let commit_row = value_at::<Option<&[u8]>>(row, 1, DOING)?.and_then(CommitRow::from_bytes);
    Marker::records_in(client.as_str(), &MarkerRows { base: value_at(row, 0, DOING)?, row: commit_row }.join())
}

/// A server that was restored from a backup of another has the same system identifier, but not the same start time.
async fn system_id(settings: Arc<Settings>) -> Result<Option<String>, SinkError> {
    let Connected { system, database, started_us, .. } = connect(&settings, COMMITTER).await?;
    Ok(Some(format!("PostgreSQL {system} {database} {started_us}")))
}

/// Whether any keyed table has rows, or without `is_keyed` any other. The size of an unreadable table decides.
pub(super) async fn has_rows(settings: Arc<Settings>, is_keyed: bool) -> Result<bool, SinkError> {
    const SIZE: &str = "SELECT has_table_privilege(t, 'SELECT') AND NOT row_security_active(t), pg_relation_size(t) > \
        0 OR EXISTS (SELECT FROM pg_partition_tree(t) WHERE pg_relation_size(relid) > 0) OR EXISTS (SELECT FROM \
        pg_inherits WHERE inhparent = t AND pg_relation_size(inhrelid) > 0) FROM to_regclass($1) t WHERE t IS NOT NULL";
    let Connected { session, .. } = connect(&settings, COMMITTER).await?;
    for name in settings.tables.iter().filter(|table| table.is_keyed() == is_keyed).map(Table::quoted) {
        let doing = format!("check whether table {name} is empty");
        let found = session.query_opt(&doing, SIZE, &[&name]).await.map_err(Failure::into_determinate)?;
        let Some(row) = found else { continue };
        let may_read: bool = value_at(&row, 0, &doing)?;
        let has_rows: bool = if may_read {
            let exists = format!("SELECT EXISTS (SELECT FROM {name})");
            session.query_value(&doing, &exists, &[]).await.map_err(Failure::into_determinate)?
        } else {
            value_at(&row, 1, &doing)?
        };
        if has_rows {
            return Ok(true);
        }
    }
    Ok(false)
}

pub(super) async fn text_columns(settings: Arc<Settings>) -> Result<Vec<String>, SinkError> {
    const DOING: &str = "list the text columns";
    const QUERY: &str = "SELECT attname::text FROM unnest($1) AS name JOIN pg_attribute ON attrelid = \
        to_regclass(name) JOIN pg_type t ON t.oid = atttypid WHERE attnum > 0 AND typcategory = 'S'";
    let tables: Vec<_> = settings.tables.iter().map(Table::quoted).collect();
    let pool = Pool::of(&settings.database);
    let connected = pool.take(&settings, COMMITTER).await?;
    let rows = connected.session.query_typed(DOING, QUERY, &[(&tables, Type::TEXT_ARRAY)]).await?;
    pool.put(connected);
    rows.iter().map(|row| Ok(value_at(row, 0, DOING)?)).collect()
}
