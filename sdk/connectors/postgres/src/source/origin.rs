//! The tables that a query reads, according to its plan and the catalog.

use serde_json::Value;
use tokio_postgres::types::Type;

use super::{error::ReadError, position::digest, query::Query};
use crate::database::Session;

const DOING: &str = "inspect the tables of the source query";
/// The text of `files` is part of the stored format.
const CATALOG: &str = "WITH RECURSIVE scanned AS (SELECT DISTINCT c.oid FROM unnest($1, $2) AS r (schema, name) JOIN \
    pg_namespace AS n ON n.nspname = r.schema JOIN pg_class AS c ON c.relnamespace = n.oid AND c.relname = r.name), \
    family AS (SELECT oid FROM scanned UNION SELECT inhparent FROM pg_inherits JOIN family ON inhrelid = family.oid) \
    SELECT ARRAY(SELECT oid FROM family) AS oids, array_to_string(ARRAY(SELECT concat(oid, ':', \
    pg_relation_filenode(oid)) FROM scanned ORDER BY oid), ',') AS files, ARRAY(SELECT oid FROM family WHERE NOT \
    EXISTS (SELECT FROM pg_inherits WHERE inhrelid = family.oid) ORDER BY oid)::text AS roots, \
    txid_snapshot_xmin(txid_current_snapshot()) % 4294967296 AS horizon, pg_is_in_recovery() AS is_standby, \
    current_setting('TimeZone') AS time_zone, current_setting('DateStyle') AS date_style";
/// INSERT and `nextval` take this lock before a position is drawn, and keep it until the commit is visible. A prepared
/// transaction keeps it too. The sequences are those that the tables own or name in a default.
const WRITERS: &str = "SELECT DISTINCT virtualtransaction, pid FROM pg_locks WHERE mode = 'RowExclusiveLock' \
     AND database = (SELECT oid FROM pg_database WHERE datname = current_database()) AND relation = ANY ($1 || ARRAY( \
       SELECT objid FROM pg_depend JOIN pg_sequence ON seqrelid = objid \
         WHERE refclassid = 'pg_class'::regclass AND refobjid = ANY ($1) \
       UNION SELECT refobjid FROM pg_attrdef AS a JOIN pg_depend ON classid = 'pg_attrdef'::regclass AND objid = a.oid \
         WHERE adrelid = ANY ($1)))";
/// Each transaction locks its own virtual id from its start. Autovacuum has no user.
const OTHER_TRANSACTIONS: &str = "SELECT virtualtransaction, pid FROM pg_locks JOIN pg_stat_activity USING (pid) \
     WHERE locktype = 'virtualxid' AND mode = 'ExclusiveLock' AND datname = current_database() \
       AND usesysid IS NOT NULL AND pid <> pg_backend_pid()";
const CLOCKS: [&str; 4] = ["now()", "_timestamp()", "CURRENT_TIMESTAMP", "LOCALTIMESTAMP"];

pub(super) struct Tables {
    /// The scanned tables and their ancestors.
    pub(super) oids: Vec<u32>,
    /// Changes with TRUNCATE or a swap, but also with VACUUM FULL or a new partition.
    pub(super) files: u64,
    pub(super) roots: u64, // A digest of the OIDs of the topmost ancestors, which identifies the tables.
    /// Every transaction with an older 32-bit id has ended.
    pub(super) horizon: i64,
    pub(super) is_standby: bool,
    pub(super) filters_by_clock: bool,
    pub(super) time_zone: String,
    pub(super) date_style: String,
}

impl Tables {
    /// Planning locks the tables, so the result holds until the transaction ends.
    pub(super) async fn of(session: &Session, query: &Query) -> Result<Self, ReadError> {
        let json = session.first_value(DOING, &query.explain()).await?.unwrap_or_default();
        let mut plan = Plan::default();
        plan.visit(&serde_json::from_str(&json).map_err(|error| ReadError::Refused(format!("{DOING}: {error}")))?);
        let row = session
            .query_typed_one(DOING, CATALOG, &[(&plan.schemas, Type::NAME_ARRAY), (&plan.names, Type::NAME_ARRAY)])
            .await?;
        Ok(Self {
            oids: row.try_get("oids")?,
            files: digest(&[row.try_get("files")?]),
            roots: digest(&[row.try_get("roots")?]),
            horizon: row.try_get("horizon")?,
            is_standby: row.try_get("is_standby")?,
            filters_by_clock: plan.filters_by_clock,
            time_zone: row.try_get("time_zone")?,
            date_style: row.try_get("date_style")?,
        })
    }

    /// The open transactions that write to the tables, each with its process unless it is prepared.
    ///
    /// `includes_future` adds those that have not written yet.
    pub(super) async fn writers(
        &self,
        session: &Session,
        includes_future: bool,
    ) -> Result<Vec<(String, Option<i32>)>, ReadError> {
        let query = if includes_future { format!("{WRITERS} UNION {OTHER_TRANSACTIONS}") } else { WRITERS.to_owned() };
        let rows = session.query_typed("list the source's writers", &query, &[(&self.oids, Type::OID_ARRAY)]).await?;
        rows.iter().map(|row| Ok((row.try_get(0)?, row.try_get(1)?))).collect()
    }

    /// Whether no table was truncated and refilled since `horizon`. VACUUM FULL and CLUSTER preserve each row's `xmin`.
    pub(super) async fn kept_rows_since(&self, session: &Session, horizon: i64) -> Result<bool, ReadError> {
        // The age of a very old frozen row can wrap around.
        let is_old = format!("age(xmin) > age('{horizon}'::xid) OR age(xmin) < -1000000");
        let rewritten = format!(
            "SELECT oid::regclass::text, has_table_privilege(oid, 'SELECT') AND has_schema_privilege(relnamespace, \
             'USAGE') FROM pg_class WHERE oid = ANY ($1) AND relfilenode NOT IN (0, oid) AND NOT ({is_old})"
        );
        for row in session.query_typed(DOING, &rewritten, &[(&self.oids, Type::OID_ARRAY)]).await? {
            let table: &str = row.try_get(0)?;
            let is_readable: bool = row.try_get(1)?;
            let kept = format!(
                "SELECT EXISTS (SELECT FROM ONLY {table} WHERE {is_old}) OR NOT EXISTS (SELECT FROM ONLY {table})"
            );
            if !is_readable || !session.query_typed_one(DOING, &kept, &[]).await?.try_get::<_, bool>(0)? {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

#[derive(Default)]
struct Plan {
    schemas: Vec<String>,
    names: Vec<String>,
    filters_by_clock: bool,
}

impl Plan {
    fn visit(&mut self, plan: &Value) {
        match plan {
            Value::Array(plans) => plans.iter().for_each(|plan| self.visit(plan)),
            Value::Object(node) => {
                let text = |key| node.get(key).and_then(Value::as_str);
                if let Some((schema, name)) = text("Schema").zip(text("Relation Name")) {
                    self.schemas.push(schema.to_owned());
                    self.names.push(name.to_owned());
                }
                let mut conditions = ["Filter", "Index Cond"].into_iter().filter_map(text);
                self.filters_by_clock |= conditions.any(|text| CLOCKS.iter().any(|clock| text.contains(clock)));
                node.values().for_each(|inner| self.visit(inner));
            }
            _ => {}
        }
    }
}
