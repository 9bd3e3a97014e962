//! Compares the target database as a whole with the publication.

use std::sync::Arc;

use ratified_runtime::SinkError;

use super::{
    Notes,
    migrate::Migrator,
    settings::{Mirrored, connect_aside, source_error},
};
use crate::{
    cdc::Publication,
    database::{Failure, Session},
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
    let catalog = Arc::new(mirrored.catalog().await?);
    Migrator::new(Arc::new(settings.clone()), mirrored).check_start(&session, catalog).await.map(drop)
}

/// Checks the published tables that the target has. A backlog may still create or change the others.
pub(super) async fn check_permissions(settings: &Settings, mirrored: &Mirrored) -> Result<(), SinkError> {
    let catalog = mirrored.catalog().await?;
    let names: Vec<_> = catalog.published().map(|table| table.quoted()).collect();
    let doing = "check the permissions on the target tables";
    let query = "SELECT format('GRANT INSERT, UPDATE, DELETE ON %s TO %I', string_agg(name, ', '), current_user) \
         FROM unnest($1::text[]) AS name WHERE NOT (has_table_privilege(to_regclass(name), 'INSERT') \
         AND has_table_privilege(to_regclass(name), 'UPDATE') AND has_table_privilege(to_regclass(name), 'DELETE')) \
         HAVING count(*) > 0";
    let found = connect_aside(settings).await?.query_opt(doing, query, &[&names]).await;
    let Some(row) = found.map_err(Failure::into_determinate)? else { return Ok(()) };
    let grant: String = row.try_get(0).map_err(|error| Failure::new(doing, error))?;
    Err(SinkError::unusable(format!("the role cannot write to the mirror's target; run {grant}")))
}

/// `displaced` has the target tables that were dropped or renamed since they got rows. This keeps those that lost data.
/// A table is exempt if it will be copied again, or if the source has made the same change.
pub(in crate::sink) async fn keep_losses(
    displaced: &mut Vec<Displaced>,
    settings: &Settings,
    mirrored: &Mirrored,
) -> Result<(), SinkError> {
    let catalog = mirrored.catalog().await?;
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
