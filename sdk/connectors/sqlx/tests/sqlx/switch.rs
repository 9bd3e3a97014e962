//! A job changes between `PostgresSink` and `SqlSink` in one database, and writes no row twice.

use std::{collections::BTreeSet, fs::File, io::Write as _};

use ratified::{
    job::{Command, CommandOptions, IntoSink, JobBuilder},
    postgres::PostgresSinkBuilder,
    prelude::*,
};

use crate::bank::{Bank, Db as _, Payment, booking, payments, until};
use crate::drivers::Postgres;

type Site = Bank<Postgres>;

fn site() -> Site {
    Bank::new(&Postgres::start(), "shop")
}

fn table(bank: &Site) -> PostgresSinkBuilder<Payment> {
    PostgresSink::table(&Database::new(&bank.url()).unwrap(), "ledger")
}

fn job<S>(count: i64, sink: S) -> JobBuilder<MemorySource<Payment>, S::Sink>
where
    S: IntoSink<Sink: ratified::TwoPhaseSink<Record = Payment>>,
{
    // With several commits, the position is in a commit row.
    Job::named("payments").source(MemorySource::new(payments(0..count))).sink(sink).checkpoint_records(2)
}

fn assert_rows(bank: &Site, count: i64) {
    assert_eq!(bank.totals()[1..], [count; 2]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_with_a_state_directory_continues_in_both_directions() {
    let bank = site();
    for count in [10, 30] {
        job(count, table(&bank)).state_dir(bank.dir.path()).run().await.unwrap();
        job(count + 10, booking(&bank.pool)).state_dir(bank.dir.path()).run().await.unwrap();
        assert_rows(&bank, count + 10);
    }
}

async fn stop_and_accept<S>(count: i64, sink: impl Fn() -> S)
where
    S: IntoSink<Sink: ratified::TwoPhaseSink<Record = Payment>>,
{
    let job = || job(count, sink()).state_in_destination().with_commands();
    let error = job().run().await.unwrap_err().to_string();
    assert!(error.contains("another kind of sink") && error.contains("`accept`") && !error.contains("seek"), "{error}");
    let status = job().execute(Command::Status, CommandOptions::default()).await.unwrap().to_string();
    assert!(status.contains("another kind of sink"), "{status}");
    job().execute(Command::Accept, CommandOptions::default()).await.unwrap();
    job().run().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_without_a_disk_stops_and_continues_with_accept() {
    let bank = site();
    job(10, table(&bank)).state_in_destination().run().await.unwrap();
    stop_and_accept(20, || booking(&bank.pool)).await;
    assert_rows(&bank, 20);
    stop_and_accept(30, || table(&bank)).await;
    assert_rows(&bank, 30);
    stop_and_accept(40, || booking(&bank.pool)).await;
    assert_rows(&bank, 40);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn previous_sink_fences_a_running_copy_that_accept_leaves_alone() {
    let bank = site();
    let input = bank.dir.path().join("in.jsonl");
    let append = |ids| {
        let mut file = File::options().create(true).append(true).open(&input).unwrap();
        for payment in payments(ids) {
            file.write_all(format!("{}\n", serde_json::json!(payment)).as_bytes()).unwrap();
        }
    };
    let reading = |follow| Job::named("payments").source(JsonLinesSource::<Payment>::new(&input).follow(follow));
    append(0..10);
    let old = tokio::spawn(reading(true).sink(table(&bank)).state_in_destination().run());
    until(|| bank.totals()[1] == 10).await;

    let new = || reading(false).sink(booking(&bank.pool)).state_in_destination();
    let error = new().execute(Command::Accept, CommandOptions::default()).await.unwrap_err();
    assert!(error.to_string().contains("stop it first"), "{error}");
    for _ in 0..2 {
        new().previous_sink(table(&bank)).run().await.unwrap();
    }
    append(10..20);
    assert!(old.await.unwrap().unwrap_err().is_fenced());
    new().run().await.unwrap();
    assert_rows(&bank, 20);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_state_moves_with_previous_sink() {
    let bank = site();
    let deduplicate = |seen: &mut BTreeSet<String>, payment: Payment, emit: &mut Vec<Payment>| {
        if seen.insert(payment.id.to_string().repeat(5000)) {
            emit.push(payment);
        }
        Ok(())
    };
    let steps =
        |input| Job::named("payments").source(MemorySource::new(input)).stateful(State::version(1), deduplicate);
    steps(payments(0..10)).sink(table(&bank)).state_in_destination().run().await.unwrap();
    let new = || steps([payments(0..10), payments(0..11)].concat()).sink(booking(&bank.pool)).state_in_destination();
    let error = new().execute(Command::Accept, CommandOptions::default()).await.unwrap_err();
    assert!(error.to_string().contains("previous_sink"), "{error}");
    new().previous_sink(table(&bank)).run().await.unwrap();
    assert_rows(&bank, 11);
}
