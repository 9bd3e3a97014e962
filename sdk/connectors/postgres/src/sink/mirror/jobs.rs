//! The part of a cutover that moves other Ratified jobs, which write to the mirror's source, to its target.
//!
//! Their markers, owners and notes are in control tables, which no publication includes, so this copies them.

use std::collections::BTreeMap;

use tokio_postgres::Row;

use super::cutover::{Cutover, Definition, get, texts, with_grant};
use crate::{
    cdc::catalog::Catalog,
    database::{Failure, Session, identifier, literal, qualified},
    sink::{
        control::{control_tables, hand_over},
        notes::Kind,
    },
};

const DOING: &str = "copy the state of the source's jobs";
/// The schema and name of each of the control tables `$1`, and whether it is a coordinator's store, which has `nonce`.
const TABLES: &str = "SELECT nspname::text, relname::text, \
     EXISTS (SELECT FROM pg_attribute WHERE attrelid = c.oid AND attname = 'nonce') \
     FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace WHERE c.oid = ANY ($1::oid[]) ORDER BY 1, 2";
const JOB_TABLES: [&str; 3] = ["marker", "owner", "staged"];
const ROWS_AT_ONCE: usize = 1000;
/// A row of state has up to 6 MB.
const STATE_ROWS_AT_ONCE: usize = 8;

struct SinkClient {
    sink: String,
    client: String,
    last_commit: Option<String>,
}

impl SinkClient {
    fn of(row: &Row) -> Result<Self, Failure> {
        Ok(Self { sink: get(row, 0)?, client: get(row, 1)?, last_commit: get(row, 2)? })
    }

    /// Selects its rows in `marker` and `owner`.
    fn row_filter(&self) -> String {
        format!("sink = {} AND client = {}", literal(&self.sink), literal(&self.client))
    }

    /// Selects its rows in `staged`. The claim of a process stays behind.
    fn note_filter(&self) -> String {
        let kinds = Kind::ALL.map(|kind| literal(&kind.named(&self.sink, &self.client)));
        // A partition's client is named `<job>.<partition>`. The job's choice whether to remember deletes is stored
        // under `<job>`.
        let choice = literal(&Kind::Deletes.named(&self.sink, &self.client));
        format!(
            "(sink IN ({}) OR starts_with({choice}, sink || '.')) AND NOT starts_with(client, 'claim_')",
            kinds.join(", ")
        )
    }
}

/// One control schema in both databases. The source's session is in its snapshot.
struct Schema<'a> {
    source: &'a Session,
    target: &'a Session,
    name: &'a str,
}

pub(super) async fn move_jobs(
    source: &Session,
    target: &Session,
    catalog: &Catalog,
    cutover: &mut Cutover,
) -> Result<(), Failure> {
    let mut schemas = BTreeMap::<String, Vec<String>>::new();
    for row in source.query(DOING, TABLES, &[&catalog.control_tables]).await? {
        let schema: String = get(&row, 0)?;
        let table: String = get(&row, 1)?;
        // A coordinator's store moves with its own backup, while it is stopped.
        if get(&row, 2)? {
            cutover.unpublished.push(format!("{schema}.{table}"));
        } else if !table.starts_with("staged_") {
            schemas.entry(schema).or_default().push(table); // `staged_*` only serve unfinished commits.
        }
    }
    target.begin("SET LOCAL application_name = 'ratified-cutover'").await?;
    for (name, mut tables) in schemas {
        let schema = Schema { source, target, name: &name };
        let has_jobs = tables.extract_if(.., |table| JOB_TABLES.contains(&table.as_str())).count() == JOB_TABLES.len();
        let is_target_ahead = has_jobs && schema.copy_clients(catalog, cutover).await?;
        for table in tables {
            schema.copy_table(&table, is_target_ahead, cutover).await?;
        }
    }
    target.end(DOING, "COMMIT").await
}

impl Schema<'_> {
    fn table(&self, name: &str) -> String {
        qualified(Some(self.name), name)
    }

    async fn is_in_target(&self, table: &str) -> Result<bool, Failure> {
        Ok(self.target.query_opt(DOING, "SELECT WHERE to_regclass($1) IS NOT NULL", &[&table]).await?.is_some())
    }

    async fn read(&self, sql: &str) -> Result<Vec<Row>, Failure> {
        let schema = identifier(self.name);
        let role: String = get(&self.source.query_one(DOING, "SELECT quote_ident(current_user)", &[]).await?, 0)?;
        let privileges = format!("USAGE ON SCHEMA {schema} TO {role}; GRANT SELECT ON ALL TABLES IN SCHEMA {schema}");
        with_grant(self.source, sql, "read the control tables of the source", &privileges).await
    }

    fn clients_query(&self) -> String {
        format!(
            "SELECT sink, client, (SELECT txn_id::text FROM {} m WHERE (m.sink, m.client) = (o.sink, o.client) \
             ORDER BY m.txn_id DESC LIMIT 1) FROM {} o ORDER BY client, sink",
            self.table("marker"),
            self.table("owner")
        )
    }

    /// Returns whether one of the clients has already committed in the target.
    async fn copy_clients(&self, catalog: &Catalog, cutover: &mut Cutover) -> Result<bool, Failure> {
        let writers: Vec<_> =
            self.read(&self.clients_query()).await?.iter().map(SinkClient::of).collect::<Result<_, _>>()?;
        if !self.is_in_target(&self.table("staged")).await? {
            self.target.run(DOING, &control_tables(self.name)).await?;
        }
        let present = self.target.query(DOING, &self.clients_query(), &[]).await?;
        let present: Vec<_> = present.iter().map(SinkClient::of).collect::<Result<_, _>>()?;
        let mut is_target_ahead = false;
        for writer in writers {
            let is_same = |other: &&SinkClient| other.row_filter() == writer.row_filter();
            // The job already runs in the target. Its older state from the source would make it repeat commits.
            if present.iter().filter(is_same).any(|other| other.last_commit > writer.last_commit) {
                is_target_ahead = true;
            } else if let Some(table) = self.unpublished_table(&writer, catalog).await? {
                cutover.left_jobs.push(format!("{}, which writes to the unpublished table {table}", writer.client));
            } else {
                self.check_finished(&writer).await?;
                self.replace(&self.table("marker"), &writer.row_filter()).await?;
                self.replace(&self.table("owner"), &writer.row_filter()).await?;
                self.replace(&self.table("staged"), &writer.note_filter()).await?;
                cutover.jobs.push(writer.client);
            }
        }
        cutover.jobs.dedup();
        // These rows hold job state, and links to tables of deleted keys. The name of such a row identifies its
        // content, so one that the target has is equal.
        self.copy(&self.table("staged"), "sink IN ('state:', 'deleted:')", STATE_ROWS_AT_ONCE).await?;
        Ok(is_target_ahead)
    }

    /// A table whose rows the target lacks. The job's position would claim that it has them.
    async fn unpublished_table(&self, writer: &SinkClient, catalog: &Catalog) -> Result<Option<String>, Failure> {
        let sql = format!(
            "SELECT c.oid, c.oid::regclass::text, ARRAY(SELECT relid::oid FROM pg_partition_ancestors(c.oid) \
                 UNION SELECT relid::oid FROM pg_partition_tree(c.oid)) \
             FROM (SELECT parts::jsonb AS note FROM {} WHERE sink = {} ORDER BY txn_id DESC LIMIT 1) AS newest, \
             jsonb_to_recordset(note -> 'tables') AS t (schema text, name text) \
             JOIN pg_namespace n ON nspname = t.schema JOIN pg_class c ON relnamespace = n.oid AND relname = t.name",
            self.table("staged"),
            literal(&Kind::Tables.named(&writer.sink, &writer.client))
        );
        for row in self.read(&sql).await? {
            let oid: u32 = get(&row, 0)?;
            let family: Vec<u32> = get(&row, 2)?;
            if !catalog.published().any(|table| table.oid == oid || family.contains(&table.oid)) {
                return get(&row, 1).map(Some);
            }
        }
        Ok(None)
    }

    /// Staged rows, whose `id` is positive, are not mirrored. They may belong to a commit that is decided.
    async fn check_finished(&self, writer: &SinkClient) -> Result<(), Failure> {
        let staged = self.table("staged");
        let rows = writer.row_filter();
        let sql = format!(
            "SELECT FROM {staged} WHERE {rows} AND id > 0 UNION ALL SELECT FROM pg_prepared_xacts \
             WHERE database = current_database() AND starts_with(gid, {}) AND starts_with(reverse(gid), reverse({}))",
            literal(&format!("ratified:{}:", writer.sink)),
            literal(&format!(":{}", writer.client))
        );
        if self.read(&sql).await?.is_empty() {
            return Ok(());
        }
        let why = format!("{} has an unfinished commit; run that job, stop it, and repeat the cutover", writer.client);
        Err(Failure::permanent(DOING, why))
    }

    /// Copies a table of deleted keys or of decisions. If a job already writes to the target, its rows stay.
    async fn copy_table(&self, name: &str, is_target_ahead: bool, cutover: &mut Cutover) -> Result<(), Failure> {
        let table = self.table(name);
        if !self.is_in_target(&table).await? && !self.try_create(name).await? {
            cutover.missing.push(Definition { name: format!("table {}.{name}", self.name), statement: None });
            Ok(())
        } else if is_target_ahead || !name.starts_with("deleted_") {
            self.copy(&table, "true", ROWS_AT_ONCE).await
        } else {
            self.replace(&table, "true").await
        }
    }

    /// Returns `false` if the target lacks the schema or the type of a column.
    async fn try_create(&self, name: &str) -> Result<bool, Failure> {
        const IS_POSSIBLE: &str = "SELECT bool_and(to_regtype(name) IS NOT NULL) AND to_regnamespace($2) IS NOT NULL \
             FROM unnest($1::text[]) AS name";
        let found = self.source.query_one(DOING, include_str!("control_table.sql"), &[&self.table(name)]).await?;
        let statements: String = get(&found, 0)?;
        let types: Vec<String> = get(&found, 1)?;
        let is_possible = get(&self.target.query_one(DOING, IS_POSSIBLE, &[&types, &identifier(self.name)]).await?, 0)?;
        if is_possible {
            // `hand_over` gives the new table to the owner of its schema.
            let block = format!("BEGIN {statements}; {}; END", hand_over(self.name, &[name]));
            self.target.run(DOING, &format!("DO {}", literal(&block))).await?;
        }
        Ok(is_possible)
    }

    async fn replace(&self, table: &str, condition: &str) -> Result<(), Failure> {
        let delete = format!("DELETE FROM {table} WHERE {condition}");
        with_grant(self.target, &delete, DOING, &format!("SELECT, INSERT, DELETE ON {table}")).await?;
        self.copy(table, condition, ROWS_AT_ONCE).await
    }

    /// Adds the rows whose keys the target lacks.
    async fn copy(&self, table: &str, condition: &str, rows_at_once: usize) -> Result<(), Failure> {
        let insert = format!(
            "INSERT INTO {table} SELECT * FROM json_populate_recordset(NULL::{table}, $1::text::json) ON CONFLICT DO \
             NOTHING"
        );
        self.read(&format!("DECLARE carried CURSOR FOR SELECT to_json(t)::text FROM {table} t WHERE {condition}"))
            .await?;
        loop {
            let rows = self.source.query(DOING, &format!("FETCH {rows_at_once} FROM carried"), &[]).await?;
            if rows.is_empty() {
                return self.source.run(DOING, "CLOSE carried").await;
            }
            self.target.execute(DOING, &insert, &[&format!("[{}]", texts(&rows)?.join(","))]).await?;
        }
    }
}
