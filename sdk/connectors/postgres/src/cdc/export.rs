//! Reads the source for a mirror's verification and cutover.

use std::collections::HashMap;

use ratified_runtime::Cause;
use tokio_postgres::types::Type;

use super::{
    Publication,
    catalog::Catalog,
    monitor,
    publication::{Control, filters_query, query_json},
};
use crate::database::{Session, identifier, literal};

const DOING: &str = "read a snapshot of the source";
/// The messages that are examined for a stopped job's backlog.
const PEEKED: u32 = 1000;

/// The definitions of the tables, and their row filters by OID.
pub(crate) type SourceTables = (Catalog, HashMap<u32, String>);

/// A connection that reads the published tables as of one moment.
pub(crate) struct Inspection {
    control: Control,
    slot: String,
}

impl Inspection {
    pub(crate) async fn open(publication: &Publication, slot: &str) -> Result<Self, Cause> {
        Ok(Self { control: Control::open(publication).await?, slot: slot.to_owned() })
    }

    pub(crate) fn session(&self) -> &Session {
        &self.control.session
    }

    pub(crate) async fn pid(&self) -> Result<Option<i32>, Cause> {
        query_json(self.session(), "SELECT pg_backend_pid()::text", &[]).await
    }

    pub(crate) async fn newer_rows_condition(&self) -> Result<String, Cause> {
        let reading = self.control.reading().await?;
        let running: Vec<_> = reading.running.iter().map(u32::to_string).collect();
        let running = running.join(",");
        Ok(format!("age(xmin) BETWEEN 0 AND age('{}'::xid) OR xmin = ANY ('{{{running}}}'::xid[])", reading.next))
    }

    pub(crate) async fn is_job_running(&self) -> Result<bool, Cause> {
        let name = literal(&monitor::application(&self.slot));
        let sessions =
            format!("SELECT FROM pg_stat_activity WHERE application_name = {name} AND datname = current_database()");
        self.control.is_true(&format!("EXISTS ({sessions})")).await
    }

    /// Whether the slot of a stopped job may hold an insert, update, delete or truncation.
    pub(crate) async fn has_backlog(&self) -> Result<bool, Cause> {
        let sql = format!(
            "SELECT (count(*) >= {PEEKED} OR bool_or(chr(get_byte(data, 0)) IN ('I', 'U', 'D', 'T')) IS TRUE)::text \
             FROM pg_logical_slot_peek_binary_changes($1, NULL, {PEEKED}, 'proto_version', '1', 'publication_names', \
             $2)"
        );
        let publication = identifier(&self.control.publication.name);
        let found = query_json(self.session(), &sql, &[(&self.slot, Type::NAME), (&publication, Type::TEXT)]).await?;
        Ok(found == Some(true))
    }

    /// Begins the transaction, with an exported snapshot or a new one.
    pub(crate) async fn begin(&self, exported: Option<&str>) -> Result<SourceTables, Cause> {
        let import = exported.map(|name| format!("SET TRANSACTION SNAPSHOT {}", literal(name))).unwrap_or_default();
        let begin = format!("BEGIN READ ONLY ISOLATION LEVEL REPEATABLE READ; {import}");
        self.session().run(DOING, &begin).await?;
        let catalog = self.control.catalog().await?;
        let Some(query) = filters_query(&self.control.publication, catalog.published()) else {
            return Ok((catalog, HashMap::new()));
        };
        let sql = format!("SELECT json_object_agg(id, filter)::text FROM ({query}) AS filters (id, filter)");
        Ok((catalog, query_json(self.session(), &sql, &[]).await?.unwrap_or_default()))
    }
}
