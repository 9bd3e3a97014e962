//! What a running stream costs the server: WAL, pages, and the time for which it blocks maintenance.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex},
    thread,
    time::{Duration, Instant},
};

use async_trait::async_trait;
use ratified::{
    BoxError, Cause,
    job::{DeadLetter, Job, MemorySource, State, StateStore, channel},
};
use ratified_postgres::{Database, PostgresSink, PostgresStateStore, spi::PostgresStep};
use ratified_servers::Postgres;

use crate::site::{Number, Place, number, until};

pub(crate) type Totals = HashMap<String, u64>;

/// Keeps 20,000 totals, which take about 400 kB. Input 0 changes none of them.
pub(crate) fn add(totals: &mut Totals, n: u64, emit: &mut Vec<Number>) -> Result<(), BoxError> {
    if totals.is_empty() {
        totals.extend((0..20_000).map(|key| (format!("customer-{key}"), 0)));
    }
    let total = totals.get_mut("customer-0").unwrap();
    *total += n;
    emit.push(number(*total));
    Ok(())
}

pub(crate) fn low(place: &Place, url: &str) -> ratified_postgres::PostgresSinkBuilder<Number> {
    PostgresSink::builder(Database::new(url).unwrap(), [place.table("low")])
}

fn wal(server: &Postgres) -> u64 {
    server.sql("SELECT pg_current_wal_insert_lsn() - '0/0'").parse().unwrap()
}

async fn rows(place: &Place, count: u64) {
    until(&place.server, &format!("SELECT count(*) FROM {}.low", place.name), &count.to_string()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_large_state_is_written_only_when_it_has_changed_and_at_a_bounded_rate() {
    const STATE_BYTES: u64 = 450_000;
    let place = Place::new();
    let (mut sender, source) = channel::<u64, u64>(16);
    let job =
        Job::named("totals").source(source).stateful(State::version(1), add).sink(low(&place, &place.server.url()));
    let running = tokio::spawn(job.state_in_destination().stop_on_signals(false).run());
    sender.send(0, 0).await.unwrap();
    rows(&place, 1).await;

    let before = wal(&place.server);
    for position in 1..6 {
        sender.send(position, 0).await.unwrap();
        rows(&place, position + 1).await;
    }
    let unchanged = wal(&place.server) - before;
    assert!(unchanged < 50_000, "five commits without a change wrote {unchanged} bytes");

    let before = wal(&place.server);
    let start = Instant::now();
    for position in 6..66 {
        sender.send(position, 1).await.unwrap();
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    rows(&place, 66).await;
    // A slower machine only raises this limit.
    let snapshots = start.elapsed().as_millis() as u64 / 1500 + 1;
    let changed = wal(&place.server) - before;
    assert!(changed < snapshots * STATE_BYTES, "{changed} bytes in {:?}", start.elapsed());
    drop(sender);
    running.await.unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_commit_reads_no_more_pages_while_a_snapshot_is_held() {
    let settings = [("fsync", "off"), ("shared_preload_libraries", "pg_stat_statements")];
    let place = Place::in_server(Arc::new(Postgres::start_with(&settings)));
    place.server.sql("CREATE EXTENSION pg_stat_statements");
    let (mut sender, source) = channel::<u64, u64>(2000);
    let job = Job::named("stream").source(source).map(number).sink(low(&place, &place.server.url()));
    let _running = tokio::spawn(job.checkpoint_records(1).state_in_destination().stop_on_signals(false).run());
    let mut sent = 0;
    let mut pages_per_commit = async |commits: u64| {
        place.server.sql("ANALYZE; SELECT pg_stat_statements_reset()");
        for _ in 0..commits {
            sender.send(sent, sent).await.unwrap();
            sent += 1;
        }
        rows(&place, sent).await;
        let pages = "SELECT sum(shared_blks_hit + shared_blks_read) FROM pg_stat_statements WHERE query NOT LIKE \
            'SELECT count%'";
        place.server.sql(pages).parse::<u64>().unwrap() / commits
    };
    pages_per_commit(128).await;
    let dump = crate::connections::client(&place.server.url()).await;
    dump.batch_execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1").await.unwrap();
    let first = pages_per_commit(128).await;
    pages_per_commit(1000).await;
    let last = pages_per_commit(128).await;
    assert!(last < first * 3 / 2, "{first} pages at first, and then {last}");
}

/// Notes the open transactions whenever it stores a snapshot.
struct Watchful(PostgresStateStore, Arc<Postgres>, Arc<Mutex<Vec<String>>>);

#[async_trait]
impl StateStore for Watchful {
    async fn put(&self, name: &str, bytes: Vec<u8>) -> Result<(), Cause> {
        let open = self.1.sql("SELECT count(*) FROM pg_stat_activity WHERE state LIKE 'idle in%'");
        self.2.lock().unwrap().push(open);
        self.0.put(name, bytes).await
    }

    async fn get(&self, name: &str) -> Result<Option<Vec<u8>>, Cause> {
        self.0.get(name).await
    }

    async fn list(&self) -> Result<Vec<String>, Cause> {
        self.0.list().await
    }

    async fn delete(&self, name: &str) -> Result<(), Cause> {
        self.0.delete(name).await
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn state_is_stored_while_no_transaction_is_open() {
    let place = Place::new();
    let open = Arc::new(Mutex::new(Vec::new()));
    let url = place.server.url();
    let store = Watchful(PostgresStateStore::new(&Database::new(&url).unwrap()), place.server.clone(), open.clone());
    let job =
        Job::named("totals").source(MemorySource::new(1..4)).stateful(State::version(1), add).sink(low(&place, &url));
    job.checkpoint_records(1).state_in_destination().state_store(store).run().await.unwrap();
    assert_eq!((place.visible(), open.lock().unwrap().concat()), (vec![1, 3, 6], "000".to_owned()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pause_of_the_pooler_between_the_rows_and_their_dead_letters_completes() {
    let place = Place::new();
    place.server.sql("CREATE TABLE letters (position text, content text, reason text)");
    let pooler = place.server.pooler("pool_mode = transaction\nadmin_users = tester\nquery_wait_timeout = 0");
    let database = Database::new(&pooler.url()).unwrap().timeout(Duration::from_secs(3600)).unwrap();
    let console = pooler.url().replace("/postgres?", "/pgbouncer?");
    let pause = Arc::new(Mutex::new(None));
    let started = pause.clone();
    // With a `Database` of their own, the letters need a second connection.
    let of_letters = Database::new(&pooler.url()).unwrap().timeout(Duration::from_secs(3600)).unwrap();
    let letters = PostgresSink::<DeadLetter>::table(&of_letters, "letters").on_step(move |step| {
        let mut started = started.lock().unwrap();
        if step == PostgresStep::Begin && started.is_none() {
            *started = Some(Postgres::program("psql").args([&console, "-c", "PAUSE", "-c", "RESUME"]).spawn().unwrap());
            thread::sleep(Duration::from_millis(500));
        }
    });
    let readable = |n: &u64| if *n == 1 { Err("unreadable".into()) } else { Ok(number(*n)) };
    let job = Job::named("paused").source(MemorySource::new(0..3)).parse(readable);
    let job = job.sink(PostgresSink::builder(database, [place.table("low")])).dead_letters(letters);
    Box::pin(job.state_in_destination().run()).await.unwrap();
    assert!(pause.lock().unwrap().as_mut().unwrap().wait().unwrap().success());
    assert_eq!((place.visible(), place.server.sql("SELECT content FROM letters")), (vec![0, 2], "1".to_owned()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_dead_letters_commit_although_the_pool_has_one_connection() {
    let place = Place::new();
    place.server.sql("CREATE TABLE letters (position text, content text, reason text)");
    let pooler = place.server.pooler("pool_mode = transaction\ndefault_pool_size = 1");
    let direct = Database::new(&place.server.url()).unwrap();
    let letters = PostgresSink::<DeadLetter>::table(&direct, "letters").on_step(|step| {
        if step == PostgresStep::Begin {
            tokio::task::block_in_place(|| thread::sleep(Duration::from_secs(6)));
        }
    });
    let readable = |n: &u64| if *n == 1 { Err("unreadable".into()) } else { Ok(number(*n)) };
    let job = Job::named("slow").source(MemorySource::new(0..3)).parse(readable).sink(low(&place, &pooler.url()));
    let job =
        job.dead_letters(letters).retry_policy(ratified::job::RetryPolicy::default().max_restarts_without_progress(2));
    assert!(Box::pin(job.state_in_destination().run()).await.unwrap().restarts > 0);
    assert_eq!((place.visible(), place.server.sql("SELECT content FROM letters")), (vec![0, 2], "1".to_owned()));
}
