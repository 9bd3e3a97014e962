//! Copies the control tables of the jobs that write to a mirror's source, so that they can continue in the target.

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
const ROWS_AT_ONCE: usize = 1000;
/// A row of state has up to 6 MB.
const STATE_ROWS_AT_ONCE: usize = 8;

/// A client of one sink.
struct Writer {
    sink: String,
    client: String,
    /// The newest commit.
    last: Option<String>,
}

impl Writer {
    fn of(row: &Row) -> Result<Self, Failure> {
        Ok(Self { sink: get(row, 0)?, client: get(row, 1)?, last: get(row, 2)? })
    }

    /// Selects its rows in `marker` and `owner`.
    fn rows(&self) -> String {
        format!("sink = {} AND client = {}", literal(&self.sink), literal(&self.client))
    }

    /// Selects its rows in `staged`. The claim of a process stays behind.
    fn notes(&self) -> String {
        let kinds = Kind::ALL.map(|kind| literal(&kind.named(&self.sink, &self.client)));
        // A partition's client is named `<job>.<partition>`, and the job's choice is stored under `<job>`.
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

pub(super) async fn carry_jobs(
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
            schemas.entry(schema).or_default().push(table);
        }
    }
    target.begin("SET LOCAL application_name = 'ratified-cutover'").await?;
    for (name, mut tables) in schemas {
        let schema = Schema { source, target, name: &name };
        let has_jobs =
            tables.extract_if(.., |table| ["marker", "owner", "staged"].contains(&table.as_str())).count() == 3;
        let has_moved = has_jobs && schema.carry_writers(catalog, cutover).await?;
        for table in tables {
            schema.carry_table(&table, has_moved, cutover).await?;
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

    fn writers(&self) -> String {
        format!(
            "SELECT sink, client, (SELECT txn_id::text FROM {} m WHERE (m.sink, m.client) = (o.sink, o.client) \
             ORDER BY m.txn_id DESC LIMIT 1) FROM {} o ORDER BY client, sink",
            self.table("marker"),
            self.table("owner")
        )
    }

    /// Returns whether one of the writers has already committed in the target.
    async fn carry_writers(&self, catalog: &Catalog, cutover: &mut Cutover) -> Result<bool, Failure> {
        let writers: Vec<_> = self.read(&self.writers()).await?.iter().map(Writer::of).collect::<Result<_, _>>()?;
        if !self.is_in_target(&self.table("staged")).await? {
            self.target.run(DOING, &control_tables(self.name)).await?;
        }
        let present = self.target.query(DOING, &self.writers(), &[]).await?;
        let present: Vec<_> = present.iter().map(Writer::of).collect::<Result<_, _>>()?;
        let mut has_moved = false;
        for writer in writers {
            let is_ahead = |other: &Writer| other.rows() == writer.rows() && other.last > writer.last;
            // The job already runs in the target. Its older state from the source would make it repeat commits.
            if present.iter().any(is_ahead) {
                has_moved = true;
            } else if let Some(table) = self.unpublished_table(&writer, catalog).await? {
                cutover.left_jobs.push(format!("{}, which writes to the unpublished table {table}", writer.client));
            } else {
                self.check_finished(&writer).await?;
                for (table, rows) in [("marker", writer.rows()), ("owner", writer.rows()), ("staged", writer.notes())] {
                    self.replace(&self.table(table), &rows).await?;
                }
                cutover.jobs.push(writer.client);
            }
        }
        cutover.jobs.dedup();
        // A name identifies the content of these rows.
        self.copy(&self.table("staged"), "sink IN ('state:', 'deleted:')", STATE_ROWS_AT_ONCE).await?;
        Ok(has_moved)
    }

    /// A table whose rows the target lacks. The job's position would claim that it has them.
    async fn unpublished_table(&self, writer: &Writer, catalog: &Catalog) -> Result<Option<String>, Failure> {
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
    async fn check_finished(&self, writer: &Writer) -> Result<(), Failure> {
        let staged = self.table("staged");
        let rows = writer.rows();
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

    /// Copies a table of deleted keys or of decisions. With `has_moved`, a job writes to the target, whose rows stay.
    async fn carry_table(&self, name: &str, has_moved: bool, cutover: &mut Cutover) -> Result<(), Failure> {
        let table = self.table(name);
        if !self.is_in_target(&table).await? && !self.create(name).await? {
            cutover.missing.push(Definition { name: format!("table {}.{name}", self.name), statement: None });
            Ok(())
        } else if has_moved || !name.starts_with("deleted_") {
            self.copy(&table, "true", ROWS_AT_ONCE).await
        } else {
            self.replace(&table, "true").await
        }
    }

    /// Returns `false` if the target lacks the schema or the type of a column.
    async fn create(&self, name: &str) -> Result<bool, Failure> {
        const IS_POSSIBLE: &str = "SELECT bool_and(to_regtype(name) IS NOT NULL) AND to_regnamespace($2) IS NOT NULL \
             FROM unnest($1::text[]) AS name";
        let found = self.source.query_one(DOING, include_str!("control_table.sql"), &[&self.table(name)]).await?;
        let statements: String = get(&found, 0)?;
        let types: Vec<String> = get(&found, 1)?;
        let is_possible = get(&self.target.query_one(DOING, IS_POSSIBLE, &[&types, &identifier(self.name)]).await?, 0)?;
        if is_possible {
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
