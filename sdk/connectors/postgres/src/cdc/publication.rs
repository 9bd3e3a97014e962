//! A publication, and the ordinary SQL connection that reads its catalog beside the replication connection.

use std::{collections::HashMap, sync::Arc};

use ratified_runtime::Cause;
use serde::de::DeserializeOwned;
use tokio_postgres::{Statement, types::Type};

use super::{
    APPLICATION_NAME, Column, TableSchema,
    catalog::{Catalog, Relation, Table},
    control_tables,
    lsn::Lsn,
    mark::Reading,
    server::Server,
    session_settings,
    types::{Encoding, TypeId},
};
use crate::{
    Database,
    database::{Session, TypedValues, identifier, literal},
};

const DOING: &str = "read the source's catalog";
/// Stands in for a catalog that PostgreSQL 14 lacks.
const NO_SCHEMAS: &str = "(SELECT 0::oid AS oid, 0::oid AS pnpubid, 0::oid AS pnnspid, NULL::xid AS xmin)";
/// Follows domains and at most one array level down to the base type.
const TYPE: &str = "WITH RECURSIVE chain AS (SELECT $1 AS oid, NULL::text AS delimiter, 0 AS depth UNION ALL SELECT \
    CASE typtype WHEN 'd' THEN typbasetype ELSE typelem END, CASE typtype WHEN 'd' THEN delimiter ELSE typdelim::text \
    END, depth + 1 FROM chain JOIN pg_type USING (oid) WHERE typtype = 'd' OR (typoutput = 'array_out'::regproc AND \
    delimiter IS NULL)) SELECT json_build_array(format_type($1, $2), oid::int8, delimiter)::text FROM chain ORDER BY \
    depth DESC LIMIT 1";
/// The WAL that a stream can read.
pub(super) const WAL_END: &str =
    "CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() ELSE pg_current_wal_flush_lsn() END";
const DROPPED_TYPE_NAME: &str = "???";
const READING: &str = "SELECT reading::text FROM reading";
const DATABASE: &str = "SELECT concat(extract(epoch FROM pg_postmaster_start_time()), ' ', current_database())";

/// A publication in a source database.
#[derive(Debug, Clone)]
pub struct Publication {
    pub(crate) database: Database,
    pub(crate) name: String,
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

    pub(crate) async fn catalog(&self) -> Result<Catalog, Cause> {
        Control::open(self).await?.for_mirror(true).catalog().await
    }

    pub(crate) async fn is_same_database(&self, other: &Session) -> Result<bool, Cause> {
        let own = Session::connect(&self.database, APPLICATION_NAME).await?;
        Ok(own.first_value(DOING, DATABASE).await? == other.first_value(DOING, DATABASE).await?)
    }
}

/// Runs a query that returns at most one JSON text.
pub(super) async fn query_json<T: DeserializeOwned>(
    session: &Session,
    sql: &str,
    values: TypedValues<'_>,
) -> Result<Option<T>, Cause> {
    session.query_typed(DOING, sql, values).await?.first().map(from_json).transpose()
}

fn from_json<T: DeserializeOwned>(row: &tokio_postgres::Row) -> Result<T, Cause> {
    serde_json::from_str(row.try_get(0).map_err(Cause::new)?).map_err(|error| Cause::new(format!("{DOING}: {error}")))
}

/// Selects the OID and the row filter of these tables. Returns `None` if none has a filter.
pub(super) fn filters_query<'a>(publication: &Publication, tables: impl Iterator<Item = &'a Table>) -> Option<String> {
    let oids: Vec<_> = tables.filter(|table| table.has_filter).map(|table| table.oid).collect();
    if oids.is_empty() {
        return None;
    }
    Some(format!(
        "SELECT prrelid::int8, pg_get_expr(prqual, prrelid) FROM pg_publication_rel JOIN pg_publication AS p ON p.oid \
         = prpubid WHERE pubname = {} AND prrelid = ANY (ARRAY{oids:?}::oid[])",
        literal(&publication.name)
    ))
}

pub(super) struct Control {
    pub(super) session: Session,
    pub(super) server: Server,
    pub(super) publication: Publication,
    is_for_mirror: bool,
    members: String, // The SQL `WITH` clause that starts the queries for a reading and for the catalog.
    reading: Statement,
    types: HashMap<TypeId, (String, Encoding)>,
    /// The names that the stream has given to types. The catalog may no longer have them.
    pub(super) streamed_types: HashMap<u32, String>,
}

impl Control {
    pub(super) async fn open(publication: &Publication) -> Result<Self, Cause> {
        let session = Session::connect(&publication.database, APPLICATION_NAME).await?;
        session.require_dedicated(&publication.database).await?;
        session.run(DOING, &session_settings()).await?;
        let server: Server = query_json(&session, Server::QUERY, &[]).await?.unwrap_or_default();
        server.check().map_err(Cause::new)?;
        let mut members = include_str!("members.sql").replace("$signatures", &control_tables::values());
        if server.version < 15 {
            members = members.replace("pg_publication_namespace", NO_SCHEMAS);
        }
        let sql = format!("{members}{READING}");
        let reading = session.within(DOING, session.client().prepare(&sql)).await?;
        let publication = publication.clone();
        let types = HashMap::new();
        let streamed_types = HashMap::new();
        Ok(Self { session, server, publication, is_for_mirror: false, members, reading, types, streamed_types })
    }

    /// Also reads what is needed to create the tables elsewhere.
    pub(super) fn for_mirror(self, is_for_mirror: bool) -> Self {
        Self { is_for_mirror, ..self }
    }

    /// A query for a [`Reading`] without its `flushed`, as JSON.
    pub(super) fn reading_query(&self) -> String {
        format!("{}{READING}", self.members.replace("= $1", &format!("= {}", literal(&self.publication.name))))
    }

    /// The end of the flushed WAL. Read it before the catalog, so that the horizon never exceeds what was checked.
    async fn flushed(&self) -> Result<Lsn, Cause> {
        Ok(query_json(&self.session, &format!("SELECT ({WAL_END} - '0/0')::text"), &[]).await?.unwrap_or_default())
    }

    /// Costs a few hundred bytes, however large the publication is.
    pub(super) async fn reading(&self) -> Result<Reading, Cause> {
        let flushed = self.flushed().await?;
        let client = self.session.client();
        let row = self.session.within(DOING, client.query_one(&self.reading, &[&self.publication.name])).await?;
        Ok(Reading { flushed, ..from_json(&row)? })
    }

    pub(super) async fn catalog(&self) -> Result<Catalog, Cause> {
        let flushed = self.flushed().await?;
        let sql = format!("{}{}", self.members, include_str!("catalog.sql"));
        let values: TypedValues<'_> = &[(&self.publication.name, Type::NAME), (&self.is_for_mirror, Type::BOOL)];
        let Some(mut catalog) = query_json::<Catalog>(&self.session, &sql, values).await? else {
            let name = identifier(&self.publication.name);
            return Err(Cause::new(format!(
                "publication {name} does not exist in the source database; correct the name, or run CREATE PUBLICATION \
                 {name} FOR TABLE ... Tables that are updated or deleted from need a primary key or REPLICA IDENTITY \
                 FULL"
            )));
        };
        if catalog.types.iter().any(|kind| kind.name == DROPPED_TYPE_NAME) {
            return Err(Cause::temporary("a type was dropped while the source's catalog was being read"));
        }
        catalog.reading.flushed = flushed;
        Ok(catalog)
    }

    pub(super) async fn require_slots(&self, count: i64) -> Result<(), Cause> {
        let server: Server = query_json(&self.session, Server::QUERY, &[]).await?.unwrap_or_default();
        if count <= server.free_slots {
            return Ok(());
        }
        Err(Cause::new(format!(
            "the source has too few free replication slots: the job needs one, and a second to start a snapshot; drop \
             unused slots, or run ALTER SYSTEM SET max_replication_slots = {} and restart the server",
            server.max_slots + count - server.free_slots
        )))
    }

    pub(super) fn forget_types(&mut self) {
        self.types.clear();
    }

    pub(super) async fn is_true(&self, condition: &str) -> Result<bool, Cause> {
        let sql = format!("SELECT (({condition}) IS TRUE)::text");
        Ok(query_json(&self.session, &sql, &[]).await? == Some(true))
    }

    pub(super) async fn describe(&mut self, relation: &Relation, catalog: &Catalog) -> Result<TableSchema, Cause> {
        let current = catalog.table(relation.oid).map(|table| table.columns.as_slice()).unwrap_or_default();
        let is_sent = |name: &str| relation.columns.iter().any(|column| column.name == name);
        // Under REPLICA IDENTITY FULL the stream does not show the primary key, so it is taken from the catalog.
        let has_whole_key = current.iter().all(|column| !column.is_key() || is_sent(&column.name));
        let mut columns = Vec::new();
        for column in &relation.columns {
            let current = current.iter().find(|current| current.name == column.name);
            let is_current_key = has_whole_key && current.is_some_and(|current| current.is_key());
            let (type_name, encoding) = self.find_type(column.type_id).await?;
            columns.push(Column {
                name: column.name.clone(),
                type_name,
                is_identity: column.is_identity,
                is_key: if relation.has_full_identity { is_current_key } else { column.is_identity },
                encoding,
            });
        }
        Ok(TableSchema {
            database: catalog.database.clone(),
            schema: relation.schema.clone(),
            name: relation.name.clone(),
            columns,
            has_full_identity: relation.has_full_identity,
            oid: relation.oid,
            migration: None,
        })
    }

    async fn find_type(&mut self, id: TypeId) -> Result<(String, Encoding), Cause> {
        if let Some(found) = self.types.get(&id) {
            return Ok(found.clone());
        }
        let found = query_json(&self.session, TYPE, &[(&id.0, Type::OID), (&id.1, Type::INT4)]).await?;
        let (mut name, base, delimiter): (String, _, _) = found.unwrap_or_default();
        if let Some(streamed) = self.streamed_types.get(&id.0).filter(|_| name == DROPPED_TYPE_NAME) {
            name.clone_from(streamed);
        }
        Ok(self.types.entry(id).or_insert((name, Encoding::new(base, delimiter))).clone())
    }
}
