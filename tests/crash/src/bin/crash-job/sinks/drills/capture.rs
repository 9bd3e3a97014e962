//! Change capture of pgbench's tables, into a mirror and a change log under one decision.

use ratified::{BoxError, Cause, job::Job, sinks::composite::Composite};
use ratified_crash::job::{LETTERS, OUT, PostgresMode, Workload};
use ratified_postgres::{
    CopyRow, Database, MirrorSink, PgRecord, PostgresSink, Table,
    cdc::{CdcSource, Change, Operation, Value},
    spi::PostgresStep,
};
use tokio::sync::watch;

use crate::sinks::postgres;

const ROWS_PER_POINT: u64 = 5000;
/// A job that follows the source stops after this many commits.
const COMMITS: u32 = 12;

struct Entry(Change);

impl PgRecord for Entry {
    fn fill(&self, row: &mut CopyRow<'_>) -> Result<(), Cause> {
        let change = &self.0;
        let table = &self.0.table().name;
        let history = change.after().filter(|_| table == "pgbench_history").map(|row| {
            let texts = row.values().filter_map(|value| if let Value::Text(text) = value { Some(text) } else { None });
            texts.collect::<Vec<_>>().join(" ")
        });
        row.value(change.commit_lsn().as_u64()).value(change.index());
        row.value(format_args!("{:?}", change.operation())).text(table).optional(history);
        Ok(())
    }
}

/// Copies changes, and passes a kill point regularly during the snapshot.
fn passing(job: &Workload, point: &'static str) -> impl Fn(&Change) -> Change + use<> {
    let control = job.control.clone();
    move |change| {
        if change.operation() == Operation::Snapshot && (change.index() + 1).is_multiple_of(ROWS_PER_POINT) {
            control.pass_named(point);
        }
        change.clone()
    }
}

pub(super) async fn run(job: &Workload, source: &str, target: &str, follows: bool) -> Result<(), BoxError> {
    let source = CdcSource::new(&Database::new(source)?, "bench", &job.spec.name)?.until_caught_up(!follows);
    let (count, mut commits) = watch::channel(0);
    let log = Table::new("change_log", ["lsn", "index", "operation", "name", "new_row"])?;
    let log = PostgresSink::builder(Database::new(target)?, [log]).name("log").on_step(move |step| {
        count.send_modify(|count| *count += u32::from(matches!(step, PostgresStep::Committed)));
    });
    let [read, mirrored, logged] = ["read", "mirrored", "logged"].map(|point| passing(job, point));
    let mirror = MirrorSink::new(&Database::new(target)?, &source);
    let both = Composite::builder().member("mirror", mirror, move |change, out| out.push(mirrored(change))).member(
        "log",
        log.build()?,
        move |change, out| out.push(Entry(logged(change))),
    );
    let changes = Job::named(&job.spec.name).source(source).map(move |change| read(&change));
    let changes = changes.sink(job.instrument(OUT, both.build()?));
    let stop = changes.stop_handle();
    tokio::spawn(async move {
        if follows && commits.wait_for(|count| *count >= COMMITS).await.is_ok() {
            stop.stop();
        }
    });
    job.finish_named(changes, postgres::sink(job, LETTERS, target, PostgresMode::Direct)?).await
}
