//! The ordinary connection that reads the source's catalog.

use std::{collections::HashMap, sync::Arc};

use ratified_runtime::Cause;
use serde::de::DeserializeOwned;
use tokio_postgres::{
    Statement,
    types::{ToSql, Type},
};

use super::{
    APPLICATION, Column, SESSION_SETTINGS, TableSchema,
    catalog::{Catalog, Relation},
    checks::Server,
    types::{Encoding, TypeId},
};
use crate::{
    Database,
    database::{Failure, Session, identifier},
};

const DOING: &str = "read the source's catalog";
/// Stands in for a catalog that PostgreSQL 14 lacks.
const NO_SCHEMAS: &str = "(SELECT 0::oid AS oid, 0::oid AS pnpubid, 0::oid AS pnnspid)";
/// Follows domains and at most one array level down to the base type.
const TYPE: &str = "WITH RECURSIVE chain AS (SELECT $1 AS oid, NULL::text AS delimiter, 0 AS depth UNION ALL \
       SELECT CASE typtype WHEN 'd' THEN typbasetype ELSE typelem END, \
         CASE typtype WHEN 'd' THEN delimiter ELSE typdelim::text END, depth + 1 \
       FROM chain JOIN pg_type USING (oid) WHERE typtype = 'd' OR (typoutput = 'array_out'::regproc AND delimiter IS NULL)) \
     SELECT json_build_array(format_type($1, $2), oid::int8, delimiter)::text FROM chain ORDER BY depth DESC LIMIT 1";
const DATABASE: &str = "SELECT concat(extract(epoch FROM pg_postmaster_start_time()), ' ', current_database())";

/// A publication in a source database.
#[derive(Debug, Clone)]
pub struct Publication {
    pub(super) database: Database,
    pub(super) name: String,
}

impl Publication {
    /// The current definitions of the published tables.
    ///
    /// # Errors
    /// The database is unreachable or not set up for logical replication, or the publication does not exist.
    pub async fn tables(&self) -> Result<Vec<Arc<TableSchema>>, Cause> {
        let mut control = Control::open(self).await?;
        let catalog = control.catalog().await?;
        let mut tables = Vec::new();
        for table in catalog.published() {
            tables.push(Arc::new(control.describe(&table.relation(), &catalog).await?));
        }
        Ok(tables)
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// The schema and name of each published table.
    pub(crate) async fn table_names(&self) -> Result<Vec<(String, String)>, Cause> {
        let catalog = Control::open(self).await?.catalog().await?;
        Ok(catalog.published().map(|table| (table.schema.clone(), table.name.clone())).collect())
    }

    /// Whether `other` is connected to the publication's own database.
    pub(crate) async fn is_in(&self, other: &Session) -> Result<bool, Cause> {
        let compared = async {
            let own = Session::connect(&self.database, APPLICATION).await?;
            Ok(own.first_value(DOING, DATABASE).await? == other.first_value(DOING, DATABASE).await?)
        };
        compared.await.map_err(Failure::into_cause)
    }
}

/// Runs a query that returns at most one JSON text.
pub(super) async fn query_json<T: DeserializeOwned>(
    session: &Session,
    sql: &str,
    values: &[(&(dyn ToSql + Sync), Type)],
) -> Result<Option<T>, Cause> {
    session.query_typed(DOING, sql, values).await.map_err(Failure::into_cause)?.first().map(from_json).transpose()
}

fn from_json<T: DeserializeOwned>(row: &tokio_postgres::Row) -> Result<T, Cause> {
    serde_json::from_str(row.try_get(0).map_err(Cause::new)?).map_err(|error| Cause::new(format!("{DOING}: {error}")))
}

pub(super) struct Control {
    pub(super) session: Session,
    pub(super) server: Server,
    publication: String,
    catalog: Statement,
    types: HashMap<TypeId, (String, Encoding)>,
}

impl Control {
    pub(super) async fn open(publication: &Publication) -> Result<Self, Cause> {
        let session = Session::connect(&publication.database, APPLICATION).await.map_err(Failure::into_cause)?;
        session.require_dedicated(&publication.database).await.map_err(Failure::into_cause)?;
        session.run(DOING, SESSION_SETTINGS).await.map_err(Failure::into_cause)?;
        let server: Server = query_json(&session, Server::QUERY, &[]).await?.unwrap_or_default();
        server.check().map_err(Cause::new)?;
        let mut sql = include_str!("catalog.sql").to_owned();
        if server.version < 15 {
            sql = sql.replace("pg_publication_namespace", NO_SCHEMAS);
        }
        let catalog = session.within(DOING, session.client().prepare(&sql)).await.map_err(Failure::into_cause)?;
        Ok(Self { session, server, publication: publication.name.clone(), catalog, types: HashMap::new() })
    }

    pub(super) async fn catalog(&self) -> Result<Catalog, Cause> {
        let row =
            self.session.within(DOING, self.session.client().query_opt(&self.catalog, &[&self.publication])).await;
        from_json(&row.map_err(Failure::into_cause)?.ok_or_else(|| {
            let name = identifier(&self.publication);
            Cause::new(format!(
                "publication {name} does not exist in the source database; correct the name, or run CREATE PUBLICATION \
                 {name} FOR TABLE ... Tables that are updated or deleted from need a primary key or REPLICA IDENTITY FULL"
            ))
        })?)
    }

    pub(super) async fn is_true(&self, condition: &str) -> Result<bool, Cause> {
        let sql = format!("SELECT (({condition}) IS TRUE)::text");
        Ok(query_json(&self.session, &sql, &[]).await? == Some(true))
    }

    pub(super) async fn describe(&mut self, relation: &Relation, catalog: &Catalog) -> Result<TableSchema, Cause> {
        let current = catalog.table(relation.oid).map(|table| table.columns.as_slice()).unwrap_or_default();
        let is_sent = |name: &str| relation.columns.iter().any(|column| column.name == name);
        let has_whole_key = current.iter().all(|column| !column.is_key || is_sent(&column.name));
        let mut columns = Vec::new();
        for column in &relation.columns {
            let current = current.iter().find(|current| current.name == column.name);
            let is_current_key = has_whole_key && current.is_some_and(|current| current.is_key);
            let (type_name, encoding) = self.find_type(column.type_id).await?;
            columns.push(Column {
                name: column.name.clone(),
                type_name,
                is_identity: column.is_identity,
                is_key: if relation.has_full_identity { is_current_key } else { column.is_identity },
                was_null: current.is_some_and(|current| current.starts_null),
                encoding,
                ..Column::default()
            });
        }
        Ok(TableSchema {
            database: catalog.database.clone(),
            schema: relation.schema.clone(),
            name: relation.name.clone(),
            columns,
            has_full_identity: relation.has_full_identity,
            renamed_from: None,
        })
    }

    async fn find_type(&mut self, id: TypeId) -> Result<(String, Encoding), Cause> {
        if let Some(found) = self.types.get(&id) {
            return Ok(found.clone());
        }
        let found = query_json(&self.session, TYPE, &[(&id.0, Type::OID), (&id.1, Type::INT4)]).await?;
        let (name, base, delimiter) = found.unwrap_or_default();
        Ok(self.types.entry(id).or_insert((name, Encoding::new(base, delimiter))).clone())
    }
}
