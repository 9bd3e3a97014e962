//! Whole jobs: every input is in the sink, or is a dead letter because of its own content.

mod by_name;
mod commit_record;
mod commit_row;
mod constraints;
mod continuity;
mod deletes;
mod direct;
mod duplicates;
mod invariant;
mod keyed;
mod letters;
mod operations;
mod outages;
mod placeholder;
mod providers;
mod read_only;
mod remedies;
mod routed;
mod small;
mod spelling;
mod unknown_fields;

use std::{fmt::Debug, path::PathBuf, time::Duration};

use ratified::{
    Cause, CoordinatorApi, JobSinkBuilder, TwoPhaseSink,
    job::{DeadLetter, IntoSink, Job, JobBuilder, MemorySource, RetryPolicy},
};
use ratified_coordinator::{Config, Coordinator, Handle};
use ratified_postgres::{
    CopyRow, Database, PgRecord, PostgresSink, PostgresSinkBuilder, Staging, Table, spi::PostgresStep,
};
use ratified_servers::Postgres;
use serde::{Deserialize, Serialize};
use tempfile::TempDir;

/// The child is listed before its parent on purpose.
const TABLES: [&str; 3] = ["items", "orders", "rejects"];
const FOREIGN_KEY: &str = "ALTER TABLE items ADD FOREIGN KEY (parent) REFERENCES orders";
const NO_KEYS: &str = "ALTER TABLE items DROP CONSTRAINT items_pkey; ALTER TABLE orders DROP CONSTRAINT orders_pkey; \
     ALTER TABLE rejects DROP CONSTRAINT rejects_pkey";

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Row {
    table: usize,
    id: i64,
    parent: Option<i64>,
    /// PostgreSQL rejects a negative amount, and JSON an infinite one.
    amount: f64,
}

impl PgRecord for Row {
    fn table(&self) -> usize {
        self.table
    }

    fn fill(&self, row: &mut CopyRow<'_>) -> Result<(), Cause> {
        row.value(self.id).optional(self.parent).value(self.amount);
        Ok(())
    }
}

fn item(id: i64, parent: i64) -> Row {
    Row { table: 0, parent: Some(parent), ..order(id) }
}

fn order(id: i64) -> Row {
    Row { table: 1, id, parent: None, amount: 1.0 }
}

fn negative(row: Row) -> Row {
    Row { amount: -1.0, ..row }
}

fn dead_letter(input: i64) -> Row {
    Row { table: 2, ..order(input) }
}

/// The row of an input in `rejects`. The content of a letter starts with the input's number, except in a sample.
fn rejected_row(letter: &DeadLetter) -> serde_json::Value {
    let number = letter.content.strip_prefix('(').and_then(|rest| rest.split_once(','));
    let row = dead_letter(number.map_or(0, |(number, _)| number.parse().unwrap()));
    serde_json::json!({"id": row.id, "amount": row.amount})
}

fn trigger(table: &str, body: &str) -> String {
    format!(
        "CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN {body}; RETURN NEW; END $$; \
         CREATE TRIGGER t BEFORE INSERT ON {table} FOR EACH ROW EXECUTE FUNCTION f()"
    )
}

#[track_caller]
fn assert_fails<T: Debug>(result: Result<T, impl ToString>, cause: &str) {
    let result = result.map_err(|error| error.to_string());
    assert!(result.as_ref().is_err_and(|error| error.contains(cause)), "expected {cause:?}, got {result:?}");
}

/// One input per row.
fn singly(rows: impl IntoIterator<Item = Row>) -> Vec<Vec<Row>> {
    rows.into_iter().map(|row| vec![row]).collect()
}

/// An input's number, and the rows that the transform emits for it.
type Input = (i64, Vec<Row>);

struct Shop {
    server: Postgres,
    coordinator: Handle,
    dir: TempDir,
    round: u32,
}

impl Shop {
    async fn start() -> Self {
        Self::start_with(&[("fsync", "off")]).await
    }

    async fn start_with(settings: &[(&str, &str)]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let coordinator = Coordinator::start(Config::local(dir.path().join("coordinator"))).await.unwrap();
        Self { server: Postgres::start_with(settings), coordinator, dir, round: 0 }
    }

    /// Starts over with empty tables, changed by `statements`, and a new client.
    fn reset(&mut self, statements: &str) {
        self.round += 1;
        let columns = "(id bigint PRIMARY KEY, parent bigint, amount float8 CHECK (amount >= 0))";
        let tables = TABLES.map(|table| format!("CREATE TABLE {table} {columns};")).concat();
        self.server.sql(&format!("DROP SCHEMA public CASCADE; CREATE SCHEMA public; {tables} {statements}"));
    }

    /// Starts over with only the tables of `statements` and one for dead letters, and a new client.
    fn create(&mut self, statements: &str) {
        self.round += 1;
        let letters = "CREATE TABLE letters (n serial, position text, content text, reason text)";
        self.server.sql(&format!("DROP SCHEMA public CASCADE; CREATE SCHEMA public; {letters}; {statements}"));
    }

    fn database(&self) -> Database {
        Database::new(&self.server.url()).unwrap()
    }

    /// A sink of the table `t`.
    fn table<R: Serialize>(&self) -> PostgresSinkBuilder<R> {
        PostgresSink::table(&self.database(), "public.t")
    }

    /// Runs a job with checkpoints of this size, and returns the number of dead letters or the error.
    async fn load<R: Clone + Debug + Send + Sync + 'static>(
        &self,
        sink: impl IntoSink<Sink: TwoPhaseSink<Record = R>>,
        records: &[R],
        size: usize,
    ) -> Result<u64, String> {
        let job = Job::named(format!("shop-{}", self.round))
            .source(MemorySource::new(records.to_vec()))
            .sink(sink)
            .dead_letters(PostgresSink::table(&self.database(), "letters"))
            .coordinator(self.coordinator.base_url())
            .require_position(false)
            .stop_on_signals(false)
            .batch_records(size)
            .checkpoint_records(size as u64);
        job.run().await.map(|summary| summary.dead_letters).map_err(|error| error.to_string())
    }

    /// The rows of the table `t`, sorted.
    fn rows(&self) -> String {
        self.server.sql("SELECT string_agg(t::text, ' ' ORDER BY t) FROM t")
    }

    fn files(&self) -> PathBuf {
        self.dir.path().join(format!("out-{}", self.round))
    }

    /// A sink whose commits take this long.
    fn sink(&self, staging: Staging, latency_ms: u64) -> PostgresSinkBuilder<Row> {
        let tables = TABLES.map(|table| Table::new(table, ["id", "parent", "amount"]).unwrap());
        let sink = PostgresSink::builder(Database::new(&self.server.url()).unwrap(), tables).staging(staging);
        sink.on_step(move |step| {
            if step == PostgresStep::Commit {
                tokio::task::block_in_place(|| std::thread::sleep(Duration::from_millis(latency_ms)));
            }
        })
    }

    fn runtime<S: TwoPhaseSink>(&self, sink: S) -> JobSinkBuilder<S> {
        JobSinkBuilder::new(sink, CoordinatorApi::new(&self.coordinator.base_url()).unwrap()).first_start(true)
    }

    /// A job that stages its output, writes dead letters to `rejects` and does not restart.
    fn job_on<S: TwoPhaseSink<Record = Row>>(
        &self,
        sink: S,
        inputs: &[Vec<Row>],
    ) -> JobBuilder<MemorySource<Input>, S> {
        self.job_with_letters_in(&self.database(), sink, inputs)
    }

    fn job_with_letters_in<S: TwoPhaseSink<Record = Row>>(
        &self,
        database: &Database,
        sink: S,
        inputs: &[Vec<Row>],
    ) -> JobBuilder<MemorySource<Input>, S> {
        Job::named(format!("shop-{}", self.round))
            .source(MemorySource::new((0..).zip(inputs.to_vec())))
            .flat_map(|(_, rows): Input| rows)
            .sink(sink)
            .dead_letters_with(PostgresSink::table(database, "rejects"), rejected_row)
            .coordinator_api(CoordinatorApi::new(&self.coordinator.base_url()).unwrap())
            .sink_options(|options| options.first_start(true).direct_commit(false))
            .retry_policy(RetryPolicy::default().max_restarts_without_progress(0))
            .stop_on_signals(false)
            .batch_records(512)
            .checkpoint_records(10_000)
            .checkpoint_interval(Duration::from_secs(10))
    }

    fn job(&self, staging: Staging, inputs: &[Vec<Row>]) -> JobBuilder<MemorySource<Input>, PostgresSink<Row>> {
        self.job_on(self.sink(staging, 20).build().unwrap(), inputs)
    }

    /// The ids of items, orders and dead letters.
    fn ids(&self) -> String {
        self.each_table("string_agg(id::text, ' ' ORDER BY id)")
    }

    fn each_table(&self, aggregate: &str) -> String {
        self.server
            .sql(&format!("SELECT {}", TABLES.map(|table| format!("(SELECT {aggregate} FROM {table})")).join(",")))
    }
}
