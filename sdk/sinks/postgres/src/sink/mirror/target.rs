//! Compares the target database as a whole with the publication.

use std::sync::Arc;

use ratified_runtime::SinkError;

use super::{Mirrored, Notes, connect_aside, migrate::Migrator, source_error};
use crate::{
    cdc::Publication,
    database::Session,
    sink::{config::Settings, identity::Displaced},
};

pub(super) async fn check_not_source(session: &Session, publication: &Publication) -> Result<(), SinkError> {
    if publication.is_in(session).await.map_err(source_error)? {
        return Err(SinkError::unusable("the target is the source database itself; correct the target URL"));
    }
    Ok(())
}

/// Checks that the database is another one than the source, and has every published table or may get it.
pub(in crate::sink) async fn check_target(settings: &Settings, mirrored: &Mirrored) -> Result<(), SinkError> {
    let session = connect_aside(settings).await?;
    check_not_source(&session, &mirrored.publication).await?;
    let catalog = Arc::new(mirrored.publication.catalog().await.map_err(source_error)?);
    Migrator::new(Arc::new(settings.clone()), mirrored).check_start(&session, catalog).await.map(drop)
}

/// Drops the tables that will be copied again, and those whose change repeats one in the source: the old name is no
/// longer published, or the new one is.
pub(in crate::sink) async fn keep_losses(
    displaced: &mut Vec<Displaced>,
    settings: &Settings,
    mirrored: &Mirrored,
) -> Result<(), SinkError> {
    let catalog = mirrored.publication.catalog().await.map_err(source_error)?;
    let (history, requests) = Notes::new(Arc::new(settings.clone()), mirrored).load().await.map_err(source_error)?;
    let find = |schema: &str, name: &str| catalog.published().find(|table| table.key() == (schema, name));
    displaced.retain(|old| {
        let Some(table) = find(&old.schema, &old.name) else { return false };
        let is_new =
            history.as_ref().is_some_and(|history| history.table(table.oid).is_none_or(|was| !was.is_published()));
        !is_new
            && requests.iter().all(|request| request.table != table.oid)
            && old.renamed_to.as_ref().is_none_or(|(schema, name)| find(schema, name).is_none())
    });
    Ok(())
}
