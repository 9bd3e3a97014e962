//! Compares the target database as a whole with the publication.

use ratified_runtime::SinkError;

use super::{plan::own_rows, source_error};
use crate::{
    cdc::Publication,
    database::{Session, qualified},
    sink::{
        identity::{Displaced, FilledTables},
        table::Table,
    },
};

pub(super) async fn check_not_source(session: &Session, publication: &Publication) -> Result<(), SinkError> {
    if publication.is_in(session).await.map_err(source_error)? {
        return Err(SinkError::unusable("the target is the source database itself; correct the target URL"));
    }
    Ok(())
}

/// Checks that the database is another one than the source, and has every published table.
pub(in crate::sink) async fn check_target(session: &Session, publication: &Publication) -> Result<(), SinkError> {
    check_not_source(session, publication).await?;
    for (schema, name) in publication.table_names().await.map_err(source_error)? {
        own_rows(session, &Table::named(Some(&schema), &name)).await?;
    }
    Ok(())
}

pub(super) async fn filled_tables(session: &Session, publication: &Publication) -> Result<FilledTables, SinkError> {
    let published = publication.table_names().await.map_err(source_error)?;
    let names: Vec<_> = published.iter().map(|(schema, name)| qualified(Some(schema), name)).collect();
    FilledTables::among(session, &names).await
}

/// Drops the tables whose change repeats one in the source: the old name is no longer published, or the new one is.
pub(in crate::sink) async fn keep_losses(
    displaced: &mut Vec<Displaced>,
    publication: &Publication,
) -> Result<(), SinkError> {
    let published = publication.table_names().await.map_err(source_error)?;
    displaced.retain(|old| {
        published.iter().any(|(schema, name)| (schema, name) == (&old.schema, &old.name))
            && old.renamed_to.as_ref().is_none_or(|new| !published.contains(new))
    });
    Ok(())
}
