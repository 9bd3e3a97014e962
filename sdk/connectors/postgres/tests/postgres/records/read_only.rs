//! Providers stop writes with `default_transaction_read_only`, when the disk is full and during a switchover.

use std::{fs, io::Write as _};

use futures_util::future::join;
use ratified::{
    Committed, SinkCommitter as _, SinkError,
    job::{Command, CommandOptions, JobBuilder, JsonLinesSource, SeekTarget, StateStore as _},
    prelude::JobExt as _,
};
use ratified_postgres::PostgresStateStore;

use super::*;
use crate::site::{Place, open, stage, txn, until};

/// The test's own role stays writable.
const ROLES: &str = "CREATE ROLE job LOGIN SUPERUSER; ALTER ROLE tester SET default_transaction_read_only = off";
/// The rows and the number of dead letters.
const WRITTEN: &str = "SELECT ARRAY(SELECT id FROM t ORDER BY id), (SELECT count(*) FROM letters)";

#[derive(Debug, Serialize, Deserialize)]
struct Id {
    id: i32,
}

fn job(shop: &Shop, mode: &str) -> JobBuilder<JsonLinesSource<Id>, PostgresSink<Id>> {
    let database = Database::new(&shop.server.url().replace("tester@", "job@")).unwrap();
    let sink = PostgresSink::table(&database, "t");
    let sink = match mode {
        "prepared" => sink.staging(Staging::Prepared),
        "ledger" => sink.staging(Staging::Ledger),
        "upsert" => sink.upsert(["id"]),
        _ => sink,
    };
    let source = JsonLinesSource::new(shop.files()).follow(true);
    let job = Job::named(format!("shop-{}", shop.round)).source(source).sink(sink);
    let job = match mode {
        "disk" => job.state_dir(shop.files().with_extension("state")),
        "no disk" => job.state_in_destination(),
        _ => job.coordinator(shop.coordinator.base_url()),
    };
    let job = job.dead_letters(PostgresSink::table(&database, "letters"));
    job.checkpoint_interval(Duration::from_millis(100)).stop_on_signals(false).with_commands()
}

/// Adds a row and a dead letter to the input.
fn send(shop: &Shop, id: i32) {
    let mut input = fs::OpenOptions::new().create(true).append(true).open(shop.files()).unwrap();
    input.write_all(format!("{{\"id\":{id}}}\nbad {id}\n").as_bytes()).unwrap();
}

async fn until_written(server: &Postgres, last: i32) {
    let ids: Vec<_> = (1..=last).map(|id| id.to_string()).collect();
    until(server, WRITTEN, &format!("{{{}}}|{last}", ids.join(","))).await;
}

/// Waits until the server has rejected a write and its retry. Meanwhile `query` must keep its result.
async fn until_rejected_twice(server: &Postgres, query: &str) {
    let rejections = || server.log().matches("in a read-only transaction").count();
    let before = server.sql(query);
    let mut seen = rejections();
    let mut attempts = 0;
    while attempts < 2 {
        tokio::time::sleep(Duration::from_millis(40)).await;
        assert_eq!(server.sql(query), before);
        attempts += usize::from(rejections() > seen);
        seen = rejections();
    }
}

/// Changes the setting for new connections, and ends the old ones as a provider does.
fn fence(server: &Postgres, scope: &str) {
    server.sql(&format!(
        "ALTER {scope} SET default_transaction_read_only = on; \
         SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE usename = 'job'"
    ));
}

fn lift(server: &Postgres, scope: &str) {
    server.sql(&format!("ALTER {scope} RESET default_transaction_read_only"));
}

async fn set_for_server(server: &Postgres, value: &str) {
    server.sql(&format!("ALTER SYSTEM SET default_transaction_read_only = {value}; SELECT pg_reload_conf()"));
    let url = server.url().replace("tester@", "job@");
    let check = format!("SELECT 1 / (current_setting('transaction_read_only') = '{value}')::int");
    while Database::new(&url).unwrap().run(&check).await.is_err() {
        tokio::time::sleep(Duration::from_millis(40)).await;
    }
}

macro_rules! modes {
    ($($name:ident: $mode:literal, $scope:literal;)*) => {$(
        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn $name() {
            Box::pin(waits_and_continues($mode, $scope)).await;
        }
    )*};
}

modes! {
    a_job_with_prepared_transactions_waits_and_continues: "prepared", "ROLE job";
    a_job_with_staging_tables_waits_and_continues: "ledger", "DATABASE postgres";
    a_job_that_upserts_waits_and_continues: "upsert", "ROLE job";
    a_job_with_a_disk_waits_and_continues: "disk", "DATABASE postgres";
    a_job_without_a_disk_waits_and_continues: "no disk", "ROLE job";
}

/// The server is read-only when the job starts, then for its open connections, and then for its new ones.
async fn waits_and_continues(mode: &str, scope: &str) {
    let mut shop = Shop::start().await;
    shop.server.sql(ROLES);
    shop.create("CREATE TABLE t (id int PRIMARY KEY)");
    let server = &shop.server;
    send(&shop, 1);
    fence(server, scope);
    let running = job(&shop, mode);
    let stop = running.stop_handle();
    // The test's queries block their thread.
    let task = tokio::spawn(Box::pin(running.run()));
    let run = async { task.await.unwrap().unwrap() };
    let provider = async {
        until_rejected_twice(server, "TABLE t").await;
        lift(server, scope);
        until_written(server, 1).await;

        set_for_server(server, "on").await;
        send(&shop, 2);
        until_rejected_twice(server, WRITTEN).await;
        set_for_server(server, "off").await;
        until_written(server, 2).await;

        fence(server, scope);
        send(&shop, 3);
        until_rejected_twice(server, WRITTEN).await;
        lift(server, scope);
        until_written(server, 3).await;
        stop.stop();
    };
    join(run, provider).await;
    until_written(server, 3).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_works_while_transactions_are_read_only_and_a_seek_waits() {
    let mut shop = Shop::start().await;
    shop.server.sql(ROLES);
    for mode in ["disk", "no disk"] {
        shop.create("CREATE TABLE t (id int)");
        send(&shop, 1);
        let running = job(&shop, mode);
        let stop = running.stop_handle();
        let until_done = async {
            until_written(&shop.server, 1).await;
            stop.stop();
        };
        join(Box::pin(running.run()), until_done).await.0.unwrap();

        let execute = |command| Box::pin(job(&shop, mode).execute(command, CommandOptions::default()));
        fence(&shop.server, "ROLE job");
        execute(Command::Status).await.unwrap();
        let provider = async {
            until_rejected_twice(&shop.server, "TABLE ratified.marker; TABLE ratified.staged; TABLE ratified.owner")
                .await;
            lift(&shop.server, "ROLE job");
        };
        assert!(join(execute(Command::Seek(SeekTarget::Start)), provider).await.0.unwrap().is_applied);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_prepared_transaction_is_not_committed_while_transactions_are_read_only() {
    let place = Place::new();
    place.server.sql(ROLES);
    let url = place.server.url().replace("tester@", "job@");
    let (committer, mut writer) = open(&place.builder_at(&url, Staging::Prepared).build().unwrap()).await;
    let handle = stage(&mut writer, &txn(1), &[1]).await;
    set_for_server(&place.server, "on").await;
    let error = committer.commit(&txn(1), &handle).await.unwrap_err();
    assert!(matches!(error, SinkError::Retry { .. }), "{error}");
    assert!(error.to_string().contains("default_transaction_read_only"), "{error}");
    assert!(place.visible().is_empty());
    set_for_server(&place.server, "off").await;
    assert_eq!(committer.commit(&txn(1), &handle).await.unwrap(), Committed::Now);
    assert_eq!(place.visible(), [1]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_state_store_continues_although_a_pooler_has_connected_while_transactions_were_read_only() {
    let server = Postgres::start_with(&[("fsync", "off")]);
    server.sql(ROLES);
    let pooler = server.pooler("pool_mode = transaction");
    let store = PostgresStateStore::new(&Database::new(&pooler.url_as("job")).unwrap());
    fence(&server, "ROLE job");
    assert!(store.put("a", vec![1]).await.unwrap_err().is_temporary());
    lift(&server, "ROLE job");
    store.put("a", vec![2]).await.unwrap();
    assert_eq!(store.get("a").await.unwrap(), Some(vec![2]));
}
