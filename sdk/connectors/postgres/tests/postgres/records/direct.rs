//! Jobs that commit directly.

use std::sync::{
    Arc, Barrier, Mutex,
    atomic::{AtomicU32, Ordering},
    mpsc,
};

use futures_util::future::join;
use ratified::{
    job::{DeadLetterBudget, JobBuilder},
    spi::Point,
};
use ratified_postgres::PostgresSource;
use ratified_servers::postgres::JOB_ROLE;
use tokio::task::block_in_place;

use super::*;
use crate::{connections::client, site::until};

const DEFAULT_SERVER: [(&str, &str); 3] =
    [("fsync", "off"), ("max_prepared_transactions", "0"), ("deadlock_timeout", "50")];
const TABLE: &str = "CREATE TABLE t (id int PRIMARY KEY, amount int CHECK (amount >= 0))";

#[derive(Debug, Clone, Serialize)]
struct Sale {
    id: i32,
    amount: i32,
}

fn job(
    shop: &Shop,
    name: &str,
    sink: PostgresSinkBuilder<Sale>,
    sales: &[(i32, i32)],
) -> JobBuilder<MemorySource<Sale>, PostgresSink<Sale>> {
    let source = MemorySource::new(sales.iter().map(|&(id, amount)| Sale { id, amount }));
    Job::named(name).source(source).sink(sink).coordinator(shop.coordinator.base_url()).stop_on_signals(false)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_ordinary_role_appends_upserts_and_deletes_on_a_default_server_with_and_without_a_pooler() {
    let mut shop = Shop::start_with(&DEFAULT_SERVER).await;
    shop.server.sql(&format!("CREATE ROLE {JOB_ROLE} LOGIN; CREATE SCHEMA ratified AUTHORIZATION {JOB_ROLE}"));
    let pooler = shop.server.pooler("pool_mode = transaction");
    for url in [shop.server.url().replace("tester@", &format!("{JOB_ROLE}@")), pooler.url_as(JOB_ROLE)] {
        shop.create(&format!(
            "{TABLE}; ALTER TABLE t ADD UNIQUE (amount) INITIALLY DEFERRED; GRANT USAGE ON SCHEMA public TO \
             {JOB_ROLE}; GRANT SELECT, INSERT, UPDATE, DELETE ON t, letters TO {JOB_ROLE}; GRANT USAGE ON \
             letters_n_seq TO {JOB_ROLE}"
        ));
        let database = Database::new(&url).unwrap();
        let load = async |name: &str, sink, sales: &[(i32, i32)]| {
            let job = job(&shop, &format!("{name}-{}", shop.round), sink, sales).checkpoint_records(3).batch_records(3);
            Box::pin(job.dead_letters(PostgresSink::table(&database, "letters")).run()).await.unwrap().dead_letters
        };
        let sink = || PostgresSink::table(&database, "t");
        assert_eq!(load("append", sink(), &[(1, 10), (2, 20), (3, 10), (1, 11), (4, -1), (5, 50)]).await, 3);
        assert_eq!(shop.rows(), "(1,10) (2,20) (5,50)");
        let keyed = sink().upsert(["id"]).delete_when(|sale: &Sale| sale.amount == 0);
        assert_eq!(load("upsert", keyed, &[(1, 1), (1, 2), (2, 0), (6, 60), (5, -1)]).await, 1);
        assert_eq!(shop.rows(), "(1,2) (5,50) (6,60)");
        assert_eq!(shop.server.sql("SELECT count(*) FROM letters"), "4");

        // Enough rows for the sink to look up the column types.
        shop.create(&format!(
            "CREATE TYPE mood AS ENUM ('calm'); CREATE TABLE t (id int, mood mood); \
             GRANT USAGE ON SCHEMA public TO {JOB_ROLE}; GRANT INSERT ON t TO {JOB_ROLE}"
        ));
        let moods: Vec<_> = (0..200).map(|id| serde_json::json!({"id": id, "mood": "calm"})).collect();
        assert_eq!(shop.load(PostgresSink::table(&database, "t"), &moods, 200).await, Ok(0));
        assert_eq!(shop.server.sql("SELECT count(DISTINCT id) FROM t WHERE mood = 'calm'"), "200");
    }

    // Open transactions make the pooler lend each of its server sessions.
    let mut borrowers = Vec::new();
    let mut state = Vec::new();
    for _ in 0..8 {
        let borrower = client(&pooler.url_as(JOB_ROLE)).await;
        borrower.batch_execute("BEGIN").await.unwrap();
        let query = "SELECT name FROM pg_prepared_statements \
             UNION SELECT name FROM pg_settings WHERE source = 'session' AND name <> 'application_name'";
        state.extend(borrower.query_typed(query, &[]).await.unwrap().iter().map(|row| row.get::<_, String>(0)));
        borrowers.push(borrower);
    }
    assert_eq!(state, [""; 0]);
}

/// Two clients each write one key, then the other's, and then one of its own.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_that_share_keys_retry_a_deadlock_and_store_each_key_once() {
    let mut shop = Shop::start_with(&DEFAULT_SERVER).await;
    for is_upsert in [false, true] {
        // The trigger makes each client wait at its second row until both have inserted their first.
        shop.create(&format!(
            "{TABLE}; CREATE SEQUENCE arrived; {}",
            trigger(
                "t",
                "IF NEW.amount = 2 THEN PERFORM nextval('arrived'); \
                 WHILE pg_sequence_last_value('arrived') < 2 LOOP PERFORM pg_sleep(0.01); END LOOP; END IF"
            )
        ));
        let run = |name: &str, sales: &[(i32, i32)]| {
            let sink = if is_upsert { shop.table().upsert(["id"]) } else { shop.table() };
            let job = job(&shop, &format!("{name}-{}", shop.round), sink, sales);
            let job =
                job.checkpoint_interval(Duration::from_secs(600)).dead_letter_budget(DeadLetterBudget::unlimited());
            Box::pin(job.dead_letters(PostgresSink::table(&shop.database(), "letters")).run())
        };
        let (left, right) = join(run("left", &[(1, 1), (2, 2), (3, 0)]), run("right", &[(2, 1), (1, 2), (4, 0)])).await;
        let left = left.unwrap();
        let right = right.unwrap();
        assert!(left.restarts + right.restarts > 0, "there was no deadlock");
        assert!(
            ["(1,1) (2,2) (3,0) (4,0)", "(1,2) (2,1) (3,0) (4,0)"].contains(&shop.rows().as_str()),
            "{}",
            shop.rows()
        );
        assert_eq!(shop.server.sql("SELECT count(*) FROM letters"), if is_upsert { "0" } else { "2" });
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_switches_its_method_with_a_commit_pending() {
    let mut shop = Shop::start().await;
    for (from, point, to) in [
        (Some(Staging::Prepared), Point::Decided, None),
        (Some(Staging::Ledger), Point::Decided, None),
        (None, Point::Prepared, Some(Staging::Prepared)),
        (None, Point::LocallyCommitted, Some(Staging::Ledger)),
    ] {
        shop.create("CREATE TABLE t (id int, amount int)");
        let name = format!("switch-{}", shop.round);
        let sink = |staging: Option<Staging>| staging.into_iter().fold(shop.table(), PostgresSinkBuilder::staging);
        let frozen = Arc::new(Barrier::new(2));
        let (wake, woken) = mpsc::channel::<()>();
        let passes = AtomicU32::new(0);
        let freezes = frozen.clone();
        let woken = Mutex::new(woken);
        let hook = move |passed| {
            if passed == point && passes.fetch_add(1, Ordering::SeqCst) == 0 {
                block_in_place(|| (freezes.wait(), woken.lock().unwrap().recv())).1.unwrap_err();
            }
        };
        let old = job(&shop, &name, sink(from), &[(1, 1)]).sink_options(|options| options.on_point(hook));
        let old = tokio::spawn(Box::pin(old.run()));
        block_in_place(|| frozen.wait());
        Box::pin(job(&shop, &name, sink(to), &[(1, 1), (2, 2)]).run()).await.unwrap();
        drop(wake);
        // It is fenced, unless it had nothing left to decide.
        let _ = old.await.unwrap();
        assert_eq!(shop.rows(), "(1,1) (2,2)", "{from:?} {point:?} {to:?}");
    }
    assert_eq!(shop.server.sql("SELECT gid FROM pg_prepared_xacts; SELECT id FROM ratified.staged WHERE id > 0"), "");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_stream_commits_at_its_interval_and_leaves_no_transaction_open() {
    let mut shop = Shop::start_with(&DEFAULT_SERVER).await;
    shop.create(&format!("{TABLE}; CREATE TABLE input AS SELECT 1 AS id"));
    let source =
        PostgresSource::new(shop.database(), "TABLE input", "id", |row| Ok(Sale { id: row.get(0), amount: 0 }));
    let job = Job::named("slow").source(source.unwrap().follow(true)).sink(shop.table());
    let job = job.coordinator(shop.coordinator.base_url()).stop_on_signals(false);
    let state =
        "SELECT count(*), EXISTS (SELECT FROM pg_stat_activity WHERE application_name LIKE 'ratified:%') FROM t";
    tokio::select! {
        ended = Box::pin(job.checkpoint_interval(Duration::from_millis(100)).run()) => panic!("{ended:?}"),
        () = until(&shop.server, state, "1|f") => {}
    }
}
