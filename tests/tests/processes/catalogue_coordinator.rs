//! Regression tests for bugs that other transaction coordinators have had. tests/failure-cases.md lists the cases.
//!
//! Each test cites the report, and checks that this coordinator behaves correctly in the same situation.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, clippy::panic, reason = "a failure here is a failed test")]

use ratified_tests::{
    compare::summary,
    config::Config,
    poll,
    process::{Address, Ratifyd},
    proxy::{Fault, FaultProxy},
    raw::Raw,
    sample::without_countdowns,
    session::{Session, id},
};
use serde_json::{Value, json};

/// Pulsar #19629, #19744; pulsar-flink #417: a commit was applied, but its response was lost.
#[tokio::test]
async fn retried_commit_returns_its_outcome_after_a_lost_response_and_restarts() {
    let mut ratifyd = Ratifyd::start(Config::new()).await;
    let c = Session::open(&ratifyd.raw(), "c", 1).await;
    c.begin(1, json!({})).await.ok(201);
    c.prepare(1, json!({"checkpointId": 1})).await.ok(200);
    let proxy = FaultProxy::start(ratifyd.address(), Box::new(|_| Fault::DropResponse));
    let lossy = Session { raw: Raw::new(Address::fixed(proxy.address())), ..c.clone() };
    let path = format!("{}/commit", lossy.path(1));
    assert!(lossy.raw.try_call("POST", &path, Some(&json!({}))).await.is_err());
    for _ in 0..3 {
        assert_eq!(summary(&c.commit(1, json!({})).await), "200 COMMITTED replayed");
        assert_eq!(summary(&c.abort(1).await), "OUTCOME_COMMITTED (COMMITTED)");
        ratifyd.crash().await;
    }
}

/// Pulsar PR 20356: a transaction is begun under one client name, and ended under another.
#[tokio::test]
async fn the_client_name_is_part_of_the_key() {
    let ratifyd = Ratifyd::start(Config::new()).await;
    let c = Session::open(&ratifyd.raw(), "c", 1).await;
    let d = Session::open(&ratifyd.raw(), "d", 2).await;
    c.begin(1, json!({})).await.ok(201);
    d.commit(1, json!({})).await.rejected("TXN_NOT_FOUND");
    d.begin(1, json!({})).await.ok(201);
    d.abort(1).await.ok(200);
    assert_eq!(summary(&c.commit(1, json!({})).await), "200 COMMITTED");
    assert_eq!(summary(&d.get(1).await), "200 ABORTED");
}

/// Pulsar PR 20356: more transactions are ending at once than the number of outcomes that are retained.
#[tokio::test]
async fn unacknowledged_commits_beyond_the_outcome_limit_are_not_evicted() {
    let mut ratifyd = Ratifyd::start(Config::evicting(2).with("max_outcomes_per_client", 2)).await;
    let c = Session::open(&ratifyd.raw(), "c", 1).await;
    for n in 1..=10 {
        c.begin(n, json!({"participants": ["p"]})).await.ok(201);
        c.commit(n, json!({})).await.ok(202);
    }
    ratifyd.crash().await;
    for n in 1..=10 {
        assert_eq!(summary(&c.commit(n, json!({})).await), "202 COMMITTING replayed");
        assert_eq!(summary(&c.preserved(n).await), "200 COMMITTED");
    }
    for n in 1..=10 {
        assert_eq!(summary(&c.ack(n, "p", "COMMITTED").await), "200 COMMITTED");
    }
    let kept = c.preserver().await.ok(200);
    let ids: Vec<_> = kept["outcomes"].as_array().unwrap().iter().map(|outcome| &outcome["txnId"]).collect();
    assert_eq!(ids, [&json!(id(10)), &json!(id(9))]);
}

/// Pulsar #18923, #19200: recovery tries to finish decided transactions before it serves requests, and hangs.
#[tokio::test]
async fn decided_transactions_finish_after_a_crash_without_their_client() {
    let mut ratifyd = Ratifyd::start(Config::new()).await;
    let c = Session::open(&ratifyd.raw(), "c", 1).await;
    for n in 1..=2 {
        c.begin(n, json!({"participants": ["p", "gone"]})).await.ok(201);
    }
    c.commit(1, json!({"payload": "eA=="})).await.ok(202);
    c.abort(2).await.ok(202);
    ratifyd.crash().await;
    let response = c.raw.get("/v1/participants/p/decisions").await.ok(200);
    let outcomes: Vec<_> = response["decisions"]
        .as_array()
        .unwrap()
        .iter()
        .map(|item| (&item["txnId"], &item["outcome"], &item["payload"]))
        .collect();
    assert_eq!(
        outcomes,
        [(&json!(id(1)), &json!("COMMITTED"), &json!("eA==")), (&json!(id(2)), &json!("ABORTED"), &Value::Null)]
    );
    c.ack(1, "p", "COMMITTED").await.ok(200);
    c.ack(2, "p", "ABORTED").await.ok(200);
    ratifyd.crash().await;
    c.raw.post("/v1/participants/gone/retire", json!({"reason": "host lost"})).await.ok(200);
    assert_eq!(summary(&c.get(1).await), "200 COMMITTED");
    assert_eq!(summary(&c.get(2).await), "200 ABORTED");
}

/// Kafka PR 23204: a commit races the transaction's timeout.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commit_that_races_its_timeout_returns_the_actual_outcome() {
    let ratifyd = Ratifyd::start(Config::new()).await;
    let c = Session::open(&ratifyd.raw(), "c", 1).await;
    let mut committed = 0;
    let mut aborted = 0;
    let mut n = 0;
    // Vary the timeout until the commit and the timeout have each won three times.
    while committed < 3 || aborted < 3 {
        n += 1;
        assert!(n < 1_000, "{committed} commits and {aborted} timeouts won");
        c.begin(n, json!({"timeoutMs": 1 + n % 30})).await.ok(201);
        if n % 3 == 0 {
            c.get(n).await.ok(200);
        }
        let response = c.commit(n, json!({})).await;
        match summary(&response).as_str() {
            "200 COMMITTED" => {
                committed += 1;
                assert_eq!(summary(&c.get(n).await), "200 COMMITTED");
            }
            "OUTCOME_ABORTED (ABORTED)" => {
                aborted += 1;
                assert_eq!(response["txn"]["endReason"], "TIMEOUT");
                assert_eq!(summary(&c.get(n).await), "200 ABORTED");
            }
            other => panic!("{n}: {other}"),
        }
    }
}

/// KAFKA-6119, Jepsen on Bufstream: a timeout was reported as "a newer producer must exist".
#[tokio::test]
async fn timed_out_transaction_keeps_its_end_reason_after_a_new_owner_opens() {
    let ratifyd = Ratifyd::start(Config::new()).await;
    let c = Session::open(&ratifyd.raw(), "c", 1).await;
    c.begin(1, json!({"timeoutMs": 1})).await.ok(201);
    c.begin(2, json!({"timeoutMs": 600_000})).await.ok(201);
    poll::until("the deadline", || async { (c.get(1).await.ok(200)["state"] == "ABORTED").then_some(()) }).await;
    Session::open(&c.raw, "c", 2).await;
    assert_eq!(c.get(1).await.ok(200)["endReason"], "TIMEOUT");
    assert_eq!(c.get(2).await.ok(200)["endReason"], "FENCED");
}

/// Flink 2.3: every restore sends the commits of its checkpoint again, from any worker, before or after `open`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repeated_commits_from_restored_workers_decide_each_transaction_once() {
    let ratifyd = Ratifyd::start(Config::new()).await;
    let c = Session::open(&ratifyd.raw(), "c", 1).await;
    for n in 1..=5 {
        c.begin(n, json!({"requirePrepare": true})).await.ok(201);
        c.prepare(n, json!({"checkpointId": 1})).await.ok(200);
    }
    let mut restores = Vec::new();
    for restore in 0..11 {
        if restore % 4 == 3 {
            Session::open(&c.raw, "c", 10 + restore).await;
        }
        for n in [3, 1, 5, 2, 4] {
            let c = c.clone();
            restores.push(tokio::spawn(async move { c.commit(n, json!({"epoch": null})).await }));
        }
    }
    let mut decided = 0;
    for commit in restores {
        match summary(&commit.await.unwrap()).as_str() {
            "200 COMMITTED" => decided += 1,
            response => assert_eq!(response, "200 COMMITTED replayed"),
        }
    }
    assert_eq!(decided, 5, "each transaction must be decided once");
}

/// KAFKA-14055, Pulsar PR 25884: the decision was deleted while a participant could still need it.
#[tokio::test]
async fn decision_and_payload_are_kept_until_all_participants_acknowledge() {
    let config = Config::evicting(0)
        .with("transaction_meta_persist_time_in_hour", 0.000_000_3)
        .with("transaction_meta_expire_check_interval_in_second", 1);
    let mut ratifyd = Ratifyd::start(config).await;
    let c = Session::open(&ratifyd.raw(), "c", 1).await;
    c.begin(1, json!({"participants": ["p"]})).await.ok(201);
    c.commit(1, json!({"payload": "eA=="})).await.ok(202);
    c.begin(2, json!({})).await.ok(201);
    c.abort(2).await.ok(200);
    poll::until("the eviction of the acknowledged outcome", || async {
        (c.get(2).await.code() == "OUTCOME_EXPIRED").then_some(())
    })
    .await;
    ratifyd.crash().await;
    let response = c.raw.get("/v1/participants/p/decisions").await.ok(200);
    assert_eq!(
        response["decisions"],
        json!([{"clientName": "c", "txnId": id(1), "outcome": "COMMITTED", "payload": "eA=="}])
    );
}

/// A late duplicate gets the recorded outcome, and never revives a transaction.
#[tokio::test]
async fn late_duplicates_of_every_request_change_nothing() {
    let ratifyd = Ratifyd::start(Config::new()).await;
    let c = Session::open(&ratifyd.raw(), "c", 1).await;
    for n in 1..=2 {
        c.begin(n, json!({})).await.ok(201);
        c.prepare(n, json!({"checkpointId": n})).await.ok(200);
    }
    c.commit(1, json!({})).await.ok(200);
    c.abort(2).await.ok(200);
    let kept = c.preserver().await.ok(200).json;
    for (n, state) in [(1, "COMMITTED"), (2, "ABORTED")] {
        assert_eq!(summary(&c.begin(n, json!({})).await), format!("200 {state} replayed"));
        let prepared = summary(&c.prepare(n, json!({"checkpointId": n})).await);
        let keep_alive = summary(&c.keep_alive(n).await);
        for response in [prepared, keep_alive] {
            assert!(response == "200 COMMITTED replayed" || response == "OUTCOME_ABORTED (ABORTED)", "{response}");
        }
    }
    assert_eq!(c.raw.get("/v1/txns").await.ok(200)["items"], json!([]));
    let after = without_countdowns(c.preserver().await.ok(200).json);
    assert_eq!(after, without_countdowns(kept));
}
