//! A coordinator on PostgreSQL through kills, takeovers, database outages and failovers.

use ratified_coordinator::{
    Coordinator,
    spi::{
        listen_with,
        store::postgres::{PostgresOptions, PostgresStore},
    },
};
use ratified_servers::{Cutter, cutter::Side, launcher::Signal, postgres::JOB_ROLE};
use serde_json::json;

use super::{FILLED, Process, config, fill, ratifyd, run, start_postgres, states, url};
use crate::{
    backup::{call, txn},
    support::{Http, T2, T3},
};

fn txn_id(number: u32) -> String {
    format!("0190f2c4-7a61-7c3e-9d0a-{number:012x}")
}

/// Commits transactions until one fails, and returns the IDs of those that were acknowledged.
async fn commit_until_failure(http: Http, first: u32, progress: tokio::sync::mpsc::UnboundedSender<()>) -> Vec<String> {
    let mut committed = Vec::new();
    for id in (first..).map(txn_id) {
        for (method, path) in [("PUT", txn(&id, "")), ("POST", txn(&id, "/commit"))] {
            let sent = http.request(method, &path).json(&json!({"epoch": 1})).send().await;
            if !sent.is_ok_and(|response| response.status().is_success()) {
                return committed;
            }
        }
        committed.push(id);
        let _ = progress.send(());
    }
    committed
}

#[tokio::test(flavor = "multi_thread")]
async fn kills_and_overlapping_starts_behind_a_pooler_lose_no_commit() {
    let postgres = start_postgres();
    let pooler =
        postgres.pooler("pool_mode = transaction\nserver_reset_query = DISCARD ALL\nserver_reset_query_always = 1");
    let url = pooler.url_as(JOB_ROLE);
    let mut active = Process::start(ratifyd(&url, &["serve"]).env("RATIFIED_TRANSACTION_META_PERSIST_COUNT", "10000"));
    active.http.open("c").await;
    for round in 1..=6 {
        let (progress, mut commits) = tokio::sync::mpsc::unbounded_channel();
        let committing = tokio::spawn(commit_until_failure(active.http.clone(), round * 100_000, progress));
        commits.recv().await.unwrap();
        // Even rounds kill the active coordinator. Odd rounds leave it running, so that its successor fences it.
        if round % 2 == 0 {
            active.launcher.kill().unwrap();
        }
        let next = Process::start(ratifyd(&url, &["serve"]).env("RATIFIED_TRANSACTION_META_PERSIST_COUNT", "10000"));
        let previous = std::mem::replace(&mut active, next);
        for id in committing.await.unwrap() {
            assert_eq!(active.http.get(&txn(&id, "")).await.body["state"], "COMMITTED");
        }
        if round % 2 == 1 {
            assert!(previous.wait_for_failure().contains("another coordinator has taken over the store"));
        }
    }
    let _newest = Process::serve(&url);
    assert!(active.wait_for_failure().contains("load 8 supersedes load 7"), "an idle coordinator must exit too");
}

#[tokio::test(flavor = "multi_thread")]
async fn coordinator_outlasts_a_database_outage_longer_than_the_storage_timeout() {
    let mut postgres = start_postgres();
    let url = url(postgres.address());
    let arguments = ["serve", "--set", "storage_timeout_ms=200", "--set", "shutdown_timeout_ms=1"];
    let process = Process::start(&mut ratifyd(&url, &arguments));
    fill(&process.http).await;
    postgres.kill();
    let http = process.http.clone();
    let commit = tokio::spawn(async move { http.post(&txn(T2, "/commit"), json!({"epoch": 1})).await });
    process.until_logged("is unavailable");
    assert_eq!(process.http.get("/readyz").await.rejection(), (503, "STORAGE_UNAVAILABLE"));
    assert_eq!(process.http.get("/healthz").await.status, 200);
    let warning = process.http.get("/v1/overview").await.body["warnings"][0].to_string();
    assert!(warning.contains(&postgres.address().to_string()), "{warning}");
    // A second coordinator gives up after the storage timeout, so the commit has waited at least that long.
    assert!(run(&mut ratifyd(&url, &arguments), 3).contains("is unavailable"));
    postgres.start_again();
    assert_eq!(commit.await.unwrap().body["state"], "COMMITTED");
    assert_eq!(process.http.get("/readyz").await.status, 200);

    postgres.shut_down();
    process.launcher.signal(Signal::TERM);
    assert!(process.wait_for_failure().contains("is unavailable"), "an outage must not prevent a shutdown");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idle_coordinator_reports_a_silent_database_in_its_metrics() {
    let postgres = start_postgres();
    let network = Cutter::start(postgres.address());
    let arguments = ["serve", "--set", "postgres_request_timeout_ms=1000"];
    let process = Process::start(&mut ratifyd(&url(network.address()), &arguments));
    let until_exported = async |sample: &str| {
        for _ in 0..1200 {
            let metrics = process.http.request("GET", "/metrics").send().await.unwrap().text().await.unwrap();
            if metrics.lines().any(|line| line == sample) {
                return;
            }
            tokio::time::sleep(std::time::Duration::from_millis(100)).await;
        }
        panic!("{sample} was never exported");
    };
    until_exported("ratified_store_up 1").await;
    network.hold(&[Side::Server], "");
    until_exported("ratified_store_up 0").await;
    network.deliver();
    until_exported("ratified_store_up 1").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failover_that_loses_nothing_needs_no_operator() {
    let mut primary = start_postgres();
    let standby = primary.standby();
    let on_standby = run(&mut ratifyd(&url(standby.address()), &["serve", "--set", "storage_timeout_ms=100"]), 3);
    assert!(on_standby.contains("set postgres_url to the primary"), "{on_standby}");
    let process =
        Process::serve(&format!("postgresql://{JOB_ROLE}@{},{}/postgres", primary.address(), standby.address()));
    fill(&process.http).await;
    // The standby catches up and then stops replicating. No write follows before the failover.
    standby.fall_behind(&primary);
    primary.fail_over_to(&standby);
    call(&process.http, "POST", &txn(T2, "/commit"), json!({"epoch": 1}), 200).await;
    assert_eq!(states(&process.http).await, ["COMMITTED", "COMMITTED", "OPEN"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_lost_in_a_failover_stop_the_coordinator_until_the_restore_is_accepted() {
    let mut primary = start_postgres();
    let standby = primary.standby();
    let url = format!("postgresql://{JOB_ROLE}@{},{}/postgres", primary.address(), standby.address());
    let process = Process::serve(&url);
    fill(&process.http).await;
    // The standby stops replicating here, so the failover loses the commit of T3.
    standby.fall_behind(&primary);
    assert_eq!(states(&process.http).await, FILLED);
    call(&process.http, "POST", &txn(T3, "/commit"), json!({"epoch": 1}), 200).await;
    primary.fail_over_to(&standby);
    assert!(process.wait_for_failure().contains("has lost acknowledged writes"));
    assert!(run(&mut ratifyd(&url, &["serve"]), 1).contains("run `ratifyd accept-restore`"));

    let accepted = run(&mut ratifyd(&url, &["accept-restore", "--yes"]), 0);
    assert!(accepted.contains("1 clients are blocked") && accepted.contains("1 OPEN transactions"), "{accepted}");
    // Simulate a command that was killed before its last step.
    standby.sql("UPDATE ratifyd.ratifyd_owner SET state = 'accepting'");
    assert!(run(&mut ratifyd(&url, &["serve"]), 1).contains("rerun `ratifyd accept-restore --yes`"));
    run(&mut ratifyd(&url, &["accept-restore", "--yes"]), 0);

    let process = Process::serve(&url);
    assert_eq!(states(&process.http).await, ["COMMITTED", "PREPARED", "unknown"]);
    assert_eq!(process.http.open("c").await.rejection(), (409, "STORE_RESTORED"));
    call(&process.http, "POST", "/v1/clients/c/accept", json!({"reason": "compared"}), 200).await;
    let incarnation = json!({"incarnation": uuid::Uuid::new_v4()});
    assert_eq!(process.http.post("/v1/clients/c/open", incarnation).await.body["epoch"], (1_u64 << 32) + 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_log_stays_bounded_and_keeps_every_record() {
    let postgres = start_postgres();
    let config = config(&url(postgres.address()));
    let mut options = PostgresOptions::new(&config).unwrap();
    options.slack_bytes = 16 << 10;
    let store = Box::new(PostgresStore::new(options).unwrap());
    let mut first = listen_with(config.clone(), store).await.unwrap();
    first.loaded().await.unwrap();
    let http = Http::to(&first);
    fill(&http).await;
    for _ in 0..300 {
        let body = json!({"incarnation": uuid::Uuid::new_v4(), "create": true});
        call(&http, "POST", "/v1/clients/busy/open", body, 200).await;
    }
    assert_eq!(postgres.sql("SELECT max(batch) > 300 AND count(*) < 150 FROM ratifyd.ratifyd_log"), "t");
    first.shutdown().await.unwrap();
    let second = Coordinator::start(config).await.unwrap();
    assert_eq!(states(&Http::to(&second)).await, FILLED);
}
