//! The sinks under test, and a database with an input file for one case.

use std::{fs, io::Write as _, marker::PhantomData, ops::Range, path::PathBuf, sync::PoisonError};

use ratified::{
    TwoPhaseSink,
    author::json_content,
    job::{Command, CommandOptions, CommandReport, IntoSink, JobBuilder, JobSource, Summary},
    prelude::*,
};
use rusqlite::{fallible_iterator::FallibleIterator as _, types::Value};
use sqlite_sink::SqliteSink;

use crate::bank::{Db, Payment, Server};
use crate::drivers::Pool;

pub(super) const LEDGER: &str = "CREATE TABLE ledger (id bigint, cents bigint CHECK (cents > 0))";

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Kind {
    Table,
    PostgresHandler,
    MySqlHandler,
    OneTrait,
}

pub(super) trait Target: Sized {
    const KIND: Kind;
    const CONTROL_TABLES: &[&str];
    type Sink: TwoPhaseSink<Record = Payment>;

    fn start() -> Option<Server>;
    fn connect(site: &Site<Self>) -> Self;
    fn sink(&self, table: &'static str) -> impl IntoSink<Sink = Self::Sink>;
    fn letters(&self) -> impl IntoSink<Sink: TwoPhaseSink<Record = DeadLetter>>;
}

pub(super) struct Table(Database);

impl Target for Table {
    const KIND: Kind = Kind::Table;
    const CONTROL_TABLES: &[&str] = &["ratified.marker", "ratified.owner", "ratified.staged"];
    type Sink = PostgresSink<Payment>;

    fn start() -> Option<Server> {
        Some(crate::drivers::Postgres::start())
    }

    fn connect(site: &Site<Self>) -> Self {
        Self(Database::new(&site.url()).unwrap())
    }

    fn sink(&self, table: &'static str) -> impl IntoSink<Sink = Self::Sink> {
        PostgresSink::<Payment>::table(&self.0, table)
    }

    fn letters(&self) -> impl IntoSink<Sink: TwoPhaseSink<Record = DeadLetter>> {
        PostgresSink::<DeadLetter>::table(&self.0, "rejects")
    }
}

pub(super) struct Handler<DB: Db>(Pool<DB>);

impl<DB: Db> Target for Handler<DB> {
    const KIND: Kind = if DB::IS_POSTGRES { Kind::PostgresHandler } else { Kind::MySqlHandler };
    const CONTROL_TABLES: &[&str] = &["ratified_sqlx_markers", "ratified_sqlx_state"];
    type Sink = Direct<SqlSink<Pool<DB>, Payment>>;

    fn start() -> Option<Server> {
        Some(DB::start())
    }

    fn connect(site: &Site<Self>) -> Self {
        Self(Pool::new(&site.url()))
    }

    fn sink(&self, table: &'static str) -> impl IntoSink<Sink = Self::Sink> {
        let sink = SqlSink::each(&self.0, table, move |db, payment: &Payment| {
            let insert = format!("INSERT INTO {table} (id, cents)");
            Box::pin(async move { DB::insert(db, insert, vec![vec![payment.id, payment.cents]]).await })
        });
        // The other sinks know these facts without a call.
        sink.transaction_per_input(false).only_writer(true).overwrites(false).record_content(json_content)
    }

    fn letters(&self) -> impl IntoSink<Sink: TwoPhaseSink<Record = DeadLetter>> {
        SqlSink::dead_letters(&self.0, "rejects")
    }
}

pub(super) struct OneTrait(PathBuf);

impl Target for OneTrait {
    const KIND: Kind = Kind::OneTrait;
    const CONTROL_TABLES: &[&str] = &["ledger_markers", "rejects_markers"];
    type Sink = Direct<SqliteSink<Payment>>;

    fn start() -> Option<Server> {
        None
    }

    fn connect(site: &Site<Self>) -> Self {
        Self(site.path("shop.db"))
    }

    fn sink(&self, table: &'static str) -> impl IntoSink<Sink = Self::Sink> {
        let row = |payment: &Payment| vec![payment.id.into(), payment.cents.into()];
        Direct::new(SqliteSink::open(&self.0, table, row).unwrap())
    }

    fn letters(&self) -> impl IntoSink<Sink: TwoPhaseSink<Record = DeadLetter>> {
        let row = |letter: &DeadLetter| {
            [&letter.position, &letter.content, &letter.reason].map(|text| text.clone().into()).into()
        };
        let spool = Spool::directory(self.0.with_extension("spool"));
        Direct::new(SqliteSink::open(&self.0, "rejects", row).unwrap()).write_ahead(spool)
    }
}

pub(super) type FileJob<T> = JobBuilder<JsonLinesSource<Payment>, <T as Target>::Sink>;

pub(super) struct Site<T> {
    pub(super) server: Option<Server>,
    pub(super) has_disk: bool,
    dir: tempfile::TempDir,
    target: PhantomData<T>,
}

impl<T: Target> Site<T> {
    pub(super) fn new(server: Option<Server>, has_disk: bool) -> Self {
        let site = Self { server, has_disk, dir: tempfile::tempdir().unwrap(), target: PhantomData };
        if let Some(server) = &site.server {
            let drop = site.pick("DROP SCHEMA IF EXISTS shop, ratified CASCADE", "DROP SCHEMA IF EXISTS shop", "");
            server.clear_poison();
            server.lock().unwrap().sql("information_schema", &format!("{drop}; CREATE SCHEMA shop"));
        }
        let text = site.pick("text", "longtext", "text");
        site.sql(&format!("{LEDGER}; CREATE TABLE rejects (position text, content {text}, reason {text})"));
        site.append_line("");
        site
    }

    pub(super) fn pick<V>(&self, postgres: V, mysql: V, sqlite: V) -> V {
        match T::KIND {
            Kind::Table | Kind::PostgresHandler => postgres,
            Kind::MySqlHandler => mysql,
            Kind::OneTrait => sqlite,
        }
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn url(&self) -> String {
        self.server.as_ref().unwrap().lock().unwrap().url("shop")
    }

    /// Queries have one column.
    pub(super) fn sql(&self, statements: &str) -> Vec<String> {
        if let Some(server) = &self.server {
            let rows = server.lock().unwrap_or_else(PoisonError::into_inner).sql("shop", statements);
            // MySQL's client escapes backslashes.
            return rows.lines().map(|row| row.replace("\\\\", self.pick("\\\\", "\\", ""))).collect();
        }
        let db = rusqlite::Connection::open(self.path("shop.db")).unwrap();
        let mut batch = rusqlite::Batch::new(&db, statements);
        let mut values = Vec::new();
        while let Some(mut statement) = batch.next().unwrap() {
            values.extend(statement.query_map([], |row| row.get(0)).unwrap().map(|value| match value.unwrap() {
                Value::Integer(number) => number.to_string(),
                Value::Text(text) => text,
                other => panic!("{other:?}"),
            }));
        }
        values
    }

    pub(super) fn ids_in(&self, table: &str) -> Vec<i64> {
        self.sql(&format!("SELECT id FROM {table} ORDER BY id")).iter().map(|id| id.parse().unwrap()).collect()
    }

    pub(super) fn ids(&self) -> Vec<i64> {
        self.ids_in("ledger")
    }

    /// One column of the dead letters.
    pub(super) fn letters(&self, column: &str) -> Vec<String> {
        self.sql(&format!("SELECT {column} FROM rejects ORDER BY position"))
    }

    pub(super) fn append_line(&self, line: &str) {
        let mut file = fs::File::options().create(true).append(true).open(self.path("in.jsonl")).unwrap();
        file.write_all(line.as_bytes()).unwrap();
    }

    pub(super) fn append(&self, ids: Range<i64>, cents: i64) {
        self.append_line(&String::from_iter(ids.map(|id| format!("{{\"id\":{id},\"cents\":{cents}}}\n"))));
    }

    pub(super) fn source(&self) -> JsonLinesSource<Payment> {
        JsonLinesSource::new(self.path("in.jsonl"))
    }

    pub(super) fn with_state<J: JobSource, S: TwoPhaseSink>(
        &self,
        job: JobBuilder<J, S>,
        dir: &str,
    ) -> JobBuilder<J, S> {
        let job = job.with_commands().stop_on_signals(false).durable_dir(self.dir.path());
        if self.has_disk { job.state_dir(self.path(dir)) } else { job.state_in_destination() }
    }

    /// Adds dead letters and state to the job that `build` makes.
    pub(super) fn job_with<J: JobSource, S: TwoPhaseSink>(
        &self,
        build: impl FnOnce(&T) -> JobBuilder<J, S>,
    ) -> JobBuilder<J, S> {
        let target = T::connect(self);
        self.with_state(build(&target).dead_letters(target.letters()), "state")
    }

    pub(super) fn named(&self, name: &str, table: &'static str) -> FileJob<T> {
        self.job_with(|target| Job::named(name).source(self.source()).sink(target.sink(table)))
    }

    pub(super) fn job(&self) -> FileJob<T> {
        self.named("payments", "ledger")
    }

    pub(super) fn stream(&self) -> FileJob<T> {
        self.job_with(|target| Job::named("payments").source(self.source().follow(true)).sink(target.sink("ledger")))
    }

    /// Adds valid payments, and runs the job.
    pub(super) async fn load(&self, ids: Range<i64>) -> Summary {
        self.append(ids, 1);
        self.job().run().await.unwrap()
    }
}

pub(super) async fn execute<J: JobSource, S: TwoPhaseSink>(job: JobBuilder<J, S>, command: Command) -> CommandReport {
    job.execute(command, CommandOptions::default()).await.unwrap()
}

pub(super) async fn assert_stops<J: JobSource, S: TwoPhaseSink>(job: JobBuilder<J, S>, parts: &[&str]) {
    let error = job.run().await.unwrap_err().to_string();
    assert!(parts.iter().all(|part| error.contains(part)), "{parts:?} in {error}");
}
