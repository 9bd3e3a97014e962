//! Ordinary trouble, such as a rejected record, an outage or a lost state, costs no valid record and repeats none.

use std::{collections::BTreeMap, time::Duration};

use ratified::{
    RuntimeError, TwoPhaseSink,
    job::{Command, CommandOptions, Delivery, JobBuilder, JobSource, Page, SeekTarget, Tick, channel},
    prelude::*,
};
use ratified_postgres::{Database, PostgresSink};
use ratified_servers::Postgres;
use serde::{Deserialize, Serialize};
use tempfile::TempDir;

const TABLES: &str = "DROP SCHEMA IF EXISTS ratified CASCADE; DROP TABLE IF EXISTS totals, rejects; \
    CREATE TABLE totals (customer bigint, cents bigint CHECK (cents > 0)); \
    CREATE TABLE rejects (content text)";
/// This customer's total is negative.
const REFUNDED: i64 = 7;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Total {
    customer: i64,
    cents: i64,
}

#[derive(Serialize)]
struct Letter {
    content: String,
}

fn total(customer: i64) -> Total {
    Total { customer, cents: if customer == REFUNDED { -1 } else { 1 } }
}

struct Site {
    server: Postgres,
    /// `None` for a job without a disk.
    dir: Option<TempDir>,
}

impl Site {
    fn new() -> Self {
        Self { server: Postgres::start(), dir: None }
    }

    fn clear(&mut self, has_disk: bool) {
        self.server.sql(TABLES);
        self.dir = has_disk.then(|| tempfile::tempdir().unwrap());
    }

    fn table<R: Serialize + Send + Sync + 'static>(
        &self,
        name: &str,
    ) -> impl ratified::job::IntoSink<Sink = PostgresSink<R>> + use<R> {
        PostgresSink::table(&Database::new(&self.server.url()).unwrap(), name)
    }

    fn finish<J: JobSource, S: TwoPhaseSink>(&self, job: JobBuilder<J, S>, has_letters: bool) -> JobBuilder<J, S> {
        let row = |letter: &DeadLetter| Letter { content: letter.content.clone() };
        let job = if has_letters { job.dead_letters_with(self.table("rejects"), row) } else { job };
        let job = job.stop_on_signals(false).with_commands();
        match &self.dir {
            Some(dir) => job.state_dir(dir.path()),
            None => job.state_in_destination(),
        }
    }

    async fn open(&self) -> Result<JobSink<PostgresSink<Total>>, RuntimeError> {
        let sink = JobSink::named("totals", self.table("totals"));
        match &self.dir {
            Some(dir) => sink.state_dir(dir.path()).open().await,
            None => sink.state_in_destination().open().await,
        }
    }

    #[track_caller]
    fn assert_rows(&self, end: i64) {
        let expected = (0..end).filter(|customer| *customer != REFUNDED).map(|customer| format!("{customer}|1"));
        let rows = self.server.sql("SELECT * FROM totals ORDER BY 1");
        assert_eq!(Vec::from_iter(rows.lines()), Vec::from_iter(expected));
    }

    fn letters(&self) -> Vec<Total> {
        self.server.sql("SELECT content FROM rejects").lines().map(|text| serde_json::from_str(text).unwrap()).collect()
    }
}

/// What makes a stateful step emit its totals.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Trigger {
    /// The first order of the next period, which must itself reach the state.
    Input,
    EndOfInput,
}

fn totals_job(site: &Site, trigger: Trigger, has_letters: bool) -> JobBuilder<MemorySource<i64>, PostgresSink<Total>> {
    type Totals = BTreeMap<i64, i64>;
    let drain =
        |totals: &mut Totals| std::mem::take(totals).into_iter().map(|(customer, cents)| Total { customer, cents });
    let add = move |totals: &mut Totals, customer: i64, emit: &mut Vec<Total>| {
        if trigger == Trigger::Input && customer == 50 {
            emit.extend(drain(totals));
        }
        *totals.entry(customer).or_default() += total(customer).cents;
        Ok(())
    };
    let flush = move |totals: &mut Totals, _: Tick, emit: &mut Vec<Total>| {
        emit.extend(drain(totals));
        Ok(())
    };
    let orders = Job::named("totals").source(MemorySource::new(0..60));
    site.finish(
        orders.stateful_with_timer(State::version(1), add, Duration::MAX, flush).sink(site.table("totals")),
        has_letters,
    )
}

#[tokio::test]
async fn only_the_rejected_output_of_a_stateful_step_is_a_dead_letter() {
    let mut site = Site::new();
    for (trigger, has_disk) in [Trigger::Input, Trigger::EndOfInput].into_iter().flat_map(|t| [(t, true), (t, false)]) {
        site.clear(has_disk);
        for dead_letters in [1, 0] {
            assert_eq!(totals_job(&site, trigger, true).run().await.unwrap().dead_letters, dead_letters);
            site.assert_rows(60);
            assert_eq!(site.letters(), [total(REFUNDED)], "{trigger:?}");
        }
    }
}

#[tokio::test]
async fn skip_passes_only_the_rejected_output_of_a_stateful_step() {
    let mut site = Site::new();
    for (trigger, has_disk) in [Trigger::Input, Trigger::EndOfInput].into_iter().flat_map(|t| [(t, true), (t, false)]) {
        site.clear(has_disk);
        let error = totals_job(&site, trigger, false).run().await.unwrap_err().to_string();
        assert!(error.contains("`skip`"), "{error}");
        let report = totals_job(&site, trigger, false).execute(Command::Skip, CommandOptions::default()).await.unwrap();
        assert!(report.is_applied && report.to_string().contains("-1"), "{trigger:?}: {report}");
        totals_job(&site, trigger, false).run().await.unwrap();
        site.assert_rows(60);
    }
}

#[tokio::test]
async fn never_reject_covers_the_outputs_of_a_stateful_step() {
    let mut site = Site::new();
    for (has_disk, has_letters) in [(true, true), (false, true), (false, false)] {
        site.clear(has_disk);
        let job = || {
            let feed = StreamSource::new(async |_: Option<u64>| {
                Ok(futures_util::stream::iter([Ok(Page::new(vec![1, REFUNDED], 1)), Err(Cause::new("the end"))]))
            });
            let add = |count: &mut i64, customer: i64, emit: &mut Vec<Total>| {
                *count += 1;
                emit.extend([total(100 + *count), total(customer)]);
                Ok(())
            };
            let job = Job::named("totals").source(feed.never_reject(|customer| *customer == REFUNDED));
            site.finish(job.stateful(State::version(1), add).sink(site.table("totals")), has_letters)
        };
        let stop = job().run().await.unwrap_err().to_string();
        let skip_error = job().execute(Command::Skip, CommandOptions::default()).await.unwrap_err().to_string();
        assert!(stop.contains("never_reject") && skip_error.contains("never_reject"), "{stop}\n{skip_error}");
        site.assert_rows(0);
        assert_eq!(site.letters(), []);
    }
}

#[tokio::test]
async fn a_periodic_timer_loses_only_its_rejected_output() {
    let mut site = Site::new();
    site.clear(true);
    let (mut sender, source) = channel::<i64, u64>(1);
    let add = |pending: &mut Vec<i64>, count: i64, _: &mut Vec<Total>| {
        pending.extend(0..count);
        Ok(())
    };
    let flush = |pending: &mut Vec<i64>, _: Tick, emit: &mut Vec<Total>| {
        emit.extend(pending.drain(..).map(total));
        Ok(())
    };
    let job = Job::named("totals").source(source).stateful_with_timer(
        State::version(1),
        add,
        Duration::from_millis(20),
        flush,
    );
    let running = tokio::spawn(site.finish(job.sink(site.table("totals")), true).run());
    sender.send(1, 30).await.unwrap();
    while site.letters().is_empty() && !running.is_finished() {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    drop(sender);
    running.await.unwrap().unwrap();
    site.assert_rows(30);
    assert_eq!(site.letters(), [total(REFUNDED)]);
}

#[tokio::test]
async fn an_own_loop_learns_which_record_a_constraint_rejected() {
    let mut site = Site::new();
    // The larger transaction takes several writes.
    for (has_disk, count) in [(true, 20), (false, 20), (true, 30_000)] {
        site.clear(has_disk);
        let mut sink = site.open().await.unwrap();
        let mut batch = Vec::from_iter((0..count).rev().map(total));
        let mut rejected = Vec::new();
        loop {
            let commit = async {
                for record in &batch {
                    sink.write(record.clone()).await?;
                }
                sink.commit_position(&1).await?;
                sink.flush_commits().await
            };
            match commit.await {
                Ok(()) => break,
                Err(RuntimeError::Sink { error, .. }) => rejected.push(batch.remove(error.record_index().unwrap())),
                Err(error) => panic!("{error}"),
            }
            sink.reopen().await.unwrap();
        }
        sink.close().await.unwrap();
        assert_eq!(rejected, [total(REFUNDED)]);
        site.assert_rows(count);
    }
}

#[tokio::test]
async fn an_own_loop_without_state_starts_over_in_a_new_table_but_not_in_an_emptied_one() {
    let mut site = Site::new();
    site.clear(true);
    for (change, starts_over) in [
        ("SELECT", true),
        ("SELECT", false),
        ("TRUNCATE totals", false),
        ("DROP TABLE totals; CREATE TABLE totals (customer bigint, cents bigint)", true),
    ] {
        site.server.sql(change);
        site.dir = Some(tempfile::tempdir().unwrap());
        let opened = site.open().await;
        assert_eq!(opened.is_ok(), starts_over, "{change}: {:?}", opened.err());
        let Ok(mut sink) = opened else { continue };
        assert_eq!(sink.committed_position::<u64>().unwrap(), None);
        sink.write(total(0)).await.unwrap();
        sink.commit_position(&1).await.unwrap();
        sink.close().await.unwrap();
        site.assert_rows(1);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_channel_waits_out_an_outage_and_reports_its_dead_letters() {
    let mut site = Site::new();
    for has_disk in [true, false] {
        site.clear(has_disk);
        // The first write of customer 12 also loses its connection, and with it the open transaction.
        site.server.sql(
            "CREATE SEQUENCE tries OWNED BY totals.cents; ALTER TABLE totals ADD CHECK (CASE WHEN customer <> 12 THEN \
             true WHEN nextval('tries') > 1 THEN true ELSE pg_terminate_backend(pg_backend_pid()) END)",
        );
        let (mut sender, source) = channel::<i64, i64>(4);
        let job = Job::named("totals").source(source).map(total).sink(site.table("totals"));
        let running = tokio::spawn(site.finish(job, true).run());
        assert_eq!(sender.send_tracked(0, 0).await.unwrap().delivery().await, Ok(Delivery::Written));
        site.server.kill();
        let mut receipts = Vec::new();
        // The channel is full once a send waits.
        loop {
            let customer = receipts.len() as i64 + 1;
            let sent = tokio::time::timeout(Duration::from_millis(500), sender.send_tracked(customer, customer));
            let Ok(receipt) = sent.await else { break };
            receipts.push(receipt.unwrap());
            assert!(receipts.len() < 200_000, "no back pressure");
        }
        site.server.start_again();
        let end = receipts.len() as i64 + 20;
        for customer in receipts.len() as i64 + 1..end {
            receipts.push(sender.send_tracked(customer, customer).await.unwrap());
        }
        for (customer, receipt) in (1..).zip(receipts) {
            let delivery = receipt.delivery().await.unwrap();
            let is_letter = matches!(&delivery, Delivery::DeadLetter(reason) if reason.contains("totals_cents_check"));
            assert_eq!(is_letter, customer == REFUNDED, "{customer}: {delivery:?}");
        }
        drop(sender);
        assert!(running.await.unwrap().unwrap().restarts > 0);
        site.assert_rows(end);
    }
}

#[tokio::test]
async fn a_renamed_job_without_a_disk_stops_and_cannot_return_to_the_other_names_commits() {
    let mut site = Site::new();
    site.clear(false);
    let job = |name| {
        site.finish(Job::named(name).source(MemorySource::new(0..3)).map(total).sink(site.table("totals")), true)
    };
    job("old").run().await.unwrap();
    assert!(job("new").run().await.unwrap_err().to_string().contains("restore its name"));
    job("new").execute(Command::Seek(SeekTarget::Destination), CommandOptions::default()).await.unwrap_err();
    site.assert_rows(3);
}

/// Loads the customers below `end`.
fn load_job(site: &Site, end: i64) -> JobBuilder<MemorySource<i64>, PostgresSink<Total>> {
    let customers = Job::named("totals").source(MemorySource::new(0..end));
    site.finish(customers.map(total).sink(site.table("totals")), true)
}

#[tokio::test]
async fn a_recreated_dead_letter_table_does_not_stop_a_job() {
    let mut site = Site::new();
    for has_disk in [true, false] {
        site.clear(has_disk);
        load_job(&site, 10).run().await.unwrap();
        assert_eq!(site.server.sql("SELECT content FROM rejects"), REFUNDED.to_string());

        site.server.sql("DROP TABLE rejects; CREATE TABLE rejects (content text)");
        load_job(&site, 20).run().await.unwrap();
        site.assert_rows(20);
        assert_eq!(site.letters(), []);
    }
}

#[tokio::test]
async fn a_job_stops_whose_state_directory_and_control_tables_were_deleted() {
    let mut site = Site::new();
    site.clear(true);
    load_job(&site, 3).run().await.unwrap();
    site.server.sql("DROP SCHEMA ratified CASCADE");
    site.dir = Some(tempfile::tempdir().unwrap());

    for job in [load_job(&site, 3), load_job(&site, 3).require_position(true)] {
        let error = job.run().await.unwrap_err().to_string();
        assert!(error.contains("has no stored position"), "{error}");
    }
    site.assert_rows(3);

    load_job(&site, 3).require_position(false).run().await.unwrap();
    assert_eq!(site.server.sql("SELECT count(*) FROM totals"), "6");
}
