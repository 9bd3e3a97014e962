//! Compares the target database as a whole with the publication.

use std::sync::Arc;

use async_trait::async_trait;
use ratified_runtime::SinkError;

use super::{
    Notes,
    migrate::Migrator,
    settings::{Mirrored, connect_separately, source_error},
};
use crate::{
    cdc::Publication,
    database::{Failure, Session, value_at},
    sink::{
        config::{MirrorHooks, Settings},
        replaced::ReplacedTable,
    },
};

pub(super) async fn check_not_source(session: &Session, publication: &Publication) -> Result<(), SinkError> {
    if publication.is_same_database(session).await.map_err(source_error)? {
        return Err(SinkError::unusable("the target is the source database itself; correct the target URL"));
    }
    Ok(())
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
    let found = connect_separately(settings).await?.query_opt(doing, query, &[&names]).await;
    let Some(row) = found.map_err(Failure::into_determinate)? else { return Ok(()) };
    let grant: String = value_at(&row, 0, doing)?;
    Err(SinkError::unusable(format!("the role cannot write to the mirror's target; run {grant}")))
}

#[async_trait]
impl MirrorHooks for Mirrored {
    fn notes_key(&self, settings: &Settings) -> String {
        format!("mirror:{}:{}", settings.sink.as_str(), self.slot)
    }

    /// The database must be another one than the source, and have every published table or be allowed to get it.
    async fn check_target(&self, settings: &Settings) -> Result<(), SinkError> {
        let session = connect_separately(settings).await?;
        check_not_source(&session, &self.publication).await?;
        let catalog = Arc::new(self.catalog().await?);
        Migrator::new(Arc::new(settings.clone()), self).check_start(&session, catalog).await.map(drop)
    }

    /// A table has lost nothing if it will be copied again, or if the source has made the same change.
    async fn retain_lost(&self, replaced: &mut Vec<ReplacedTable>, settings: &Settings) -> Result<(), SinkError> {
        let catalog = self.catalog().await?;
        let (history, requests) = Notes::new(Arc::new(settings.clone()), self).load().await.map_err(source_error)?;
        let find = |schema: &str, name: &str| catalog.published().find(|table| table.key() == (schema, name));
        replaced.retain(|old| {
            let Some(table) = find(&old.schema, &old.name) else { return false };
            let is_new =
                history.as_ref().is_some_and(|history| history.table(table.oid).is_none_or(|was| !was.is_published()));
            let is_requested = requests.iter().any(|request| request.table == table.oid);
            let is_renamed_in_source =
                old.renamed_to.as_ref().is_some_and(|(schema, name)| find(schema, name).is_some());
            !(is_new || is_requested || is_renamed_in_source)
        });
        Ok(())
    }
}
