//! The effects of a schema change on rows that the source does not send again.

use ratified_runtime::SinkError;

use super::mapping::counterpart;
use crate::{
    cdc::{TableSchema, Value},
    database::{Session, literal},
    sink::{columns::Column, table::Table},
};

/// Fails if the rows of a renamed table are still under its old name.
pub(super) async fn check_renamed(session: &Session, version: &TableSchema) -> Result<(), SinkError> {
    let Some(old) = &version.renamed_from else { return Ok(()) };
    let query = "SELECT FROM pg_tables WHERE schemaname || '.' || tablename = $1 LIMIT 1";
    if session.query_opt("find a renamed table", query, &[old]).await?.is_none() {
        return Ok(());
    }
    Err(SinkError::unusable(format!(
        "table {old} was renamed to {version} in the source; rename it in the target too, and keep the old name free \
         until the job has resumed"
    )))
}

/// Gives existing rows the source's value in each added column. The target's own default may have given them another.
pub(super) async fn backfill(
    session: &Session,
    version: &TableSchema,
    table: &Table,
    own_rows: &str,
) -> Result<(), SinkError> {
    let target = Column::read_all(session, table).await?;
    for column in &version.columns {
        let (Some(value), Some(own)) = (&column.initial, counterpart(column, &target)) else { continue };
        let text = if let Value::Text(text) = value { literal(text) } else { "NULL".to_owned() };
        let (name, value) = (own.quoted(), format!("CAST({text} AS {})", own.base_type));
        let doing = format!("fill the added column {name} of table {version}");
        tracing::info!(table = ?version.to_string(), column = name, "checking existing rows for an added column's value");
        let update =
            format!("UPDATE {own_rows} SET {name} = {value} WHERE {name}::text IS DISTINCT FROM {value}::text");
        session.run(&doing, &update).await?;
    }
    Ok(())
}
