//! The PostgreSQL sink and the mirror.

use std::time::Duration;

use ratified::{BoxError, Cause, job::Job};
use ratified_crash::job::{LETTERS, OUT, PostgresMode, Row, Workload};
use ratified_postgres::{
    CopyRow, Database, MirrorSink, PgRecord, PostgresSink, PostgresSinkBuilder, Staging, Table,
    cdc::{CdcSource, Change, Value},
    spi::PostgresTuning as _,
};

/// More keys than a transaction has rows, so that each upsert reaches the table.
const KEYS: u64 = 20;

pub(super) struct TableRow(Row);

impl From<Row> for TableRow {
    fn from(row: Row) -> Self {
        Self(row)
    }
}

impl PgRecord for TableRow {
    fn table(&self) -> usize {
        usize::from(!self.0.n.is_multiple_of(2))
    }

    fn fill(&self, row: &mut CopyRow<'_>) -> Result<(), Cause> {
        row.value(self.0.n % KEYS).value(self.0.n).value(self.0.value);
        Ok(())
    }
}

pub(super) async fn run(job: &Workload, url: &str, mode: PostgresMode) -> Result<(), BoxError> {
    if !job.spec.joins_letters {
        return job.run(async |job, part| sink(job, part, url, mode)).await;
    }
    // Only a builder learns that it takes dead letters, and lets them join.
    let shared = database(url)?;
    job.run_with(builder(job, OUT, shared.clone(), mode)?.build()?, builder(job, LETTERS, shared, mode)?).await
}

fn database(url: &str) -> Result<Database, BoxError> {
    Ok(Database::new(url)?.timeout(Duration::from_secs(20))?)
}

/// A sink with connections of its own.
pub(super) fn sink(
    job: &Workload,
    part: &'static str,
    url: &str,
    mode: PostgresMode,
) -> Result<PostgresSink<TableRow>, BoxError> {
    Ok(builder(job, part, database(url)?, mode)?.build()?)
}

fn builder(
    job: &Workload,
    part: &'static str,
    database: Database,
    mode: PostgresMode,
) -> Result<PostgresSinkBuilder<TableRow>, BoxError> {
    let schema = job.spec.alias.as_ref().unwrap_or(&job.spec.name);
    let table = |name| Table::new(format!("{part}_{name}"), ["key", "n", "value"])?.in_schema(schema);
    let pass = job.steps(part);
    let sink = PostgresSink::builder(database, [table("even")?, table("odd")?]).name(part).buffer_bytes(16);
    let sink = match mode {
        PostgresMode::Keyed if part == OUT => sink.upsert(["key"]).staging(Staging::Prepared),
        PostgresMode::DirectKeyed if part == OUT => sink.upsert(["key"]),
        PostgresMode::Direct | PostgresMode::DirectKeyed => sink,
        PostgresMode::Ledger => sink.staging(Staging::Ledger),
        _ => sink.staging(Staging::Prepared),
    };
    Ok(sink.on_step(move |step| pass(&step)))
}

/// Mirrors the publication that has the job's name, until it has caught up. A replica keeps following it.
pub(super) async fn mirror(job: &Workload, source: &str, target: &str) -> Result<(), BoxError> {
    let spec = job.spec.clone();
    let source =
        CdcSource::new(&Database::new(source)?, &spec.name, &spec.name)?.until_caught_up(spec.replica.is_none());
    let sink = job.instrument(OUT, MirrorSink::new(&Database::new(target)?, &source));
    let changes = Job::named(&job.spec.name).source(source).parse(move |change: &Change| {
        if let Some(Value::Text(n)) = change.after().and_then(|row| row.get("n")) {
            spec.parse(n.parse()?)?;
        }
        Ok(change.clone())
    });
    job.finish_named(changes.sink(sink), self::sink(job, LETTERS, target, PostgresMode::Direct)?).await
}
