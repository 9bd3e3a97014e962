//! Tests the preserver, which retains the outcomes of ended transactions so that a retried request gets its outcome.
//!
//! The preserver limits outcomes by count and by age, but always keeps a client's last commit. `evictedThrough` is the
//! greatest evicted id. A request for an unknown id up to it gets `OUTCOME_EXPIRED`.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, clippy::panic, reason = "a failure here is a failed test")]

use ratified_tests::{
    compare::{normalize, summary},
    config::Config,
    poll,
    process::Ratifyd,
    raw::Reply,
    session::{Session, id},
};
use serde_json::{Value, json};

/// Begins transaction `n`, and commits or aborts it.
async fn run_transaction(c: &Session, n: u64, outcome: &str) {
    c.begin(n, json!({})).await.ok(201);
    match outcome {
        "COMMITTED" => c.commit(n, json!({"checkpointId": n})).await.ok(200),
        _ => c.abort(n).await.ok(200),
    };
}

fn kept_ids(response: &Reply) -> Vec<&Value> {
    response["outcomes"].as_array().unwrap().iter().map(|outcome| &outcome["txnId"]).collect()
}

/// Waits until the preserver lists exactly these transactions, newest first.
async fn until_kept(c: &Session, numbers: &[u64]) -> Reply {
    let expected: Vec<_> = numbers.iter().map(|n| json!(id(*n))).collect();
    poll::until(&format!("exactly {numbers:?} to be kept"), || async {
        let response = c.preserver().await.ok(200);
        (kept_ids(&response) == expected.iter().collect::<Vec<_>>()).then_some(response)
    })
    .await
}

#[tokio::test]
async fn outcomes_are_listed_newest_first_with_all_fields() {
    let ratifyd = Ratifyd::start(Config::new()).await;
    let c = Session::open(&ratifyd.raw(), "c", 1).await;
    run_transaction(&c, 2, "COMMITTED").await;
    run_transaction(&c, 1, "ABORTED").await;
    c.begin(3, json!({"participants": ["p"]})).await.ok(201);
    c.commit(3, json!({"payload": "dGhyZWU="})).await.ok(202);
    c.begin(4, json!({})).await.ok(201);
    let response = c.preserver().await.ok(200);
    let entry = |n: u64, outcome: &str, checkpoint: Value| {
        json!({"txnId": id(n), "outcome": outcome, "endReason": "CLIENT", "checkpointId": checkpoint, "endTime": "T",
            "keptForMs": "MS"})
    };
    let mut unacknowledged = entry(3, "COMMITTED", json!(null));
    unacknowledged.as_object_mut().unwrap().remove("endTime");
    assert_eq!(
        normalize(&response.json),
        json!({"clientName": "c", "persistCount": 64, "evictedThrough": null,
            "outcomes": [unacknowledged, entry(1, "ABORTED", json!(null)), entry(2, "COMMITTED", json!(2))],
            "lastCommitted": {"txnId": id(3), "checkpointId": null, "payload": "dGhyZWU=", "endTime": "T",
                "endReason": "CLIENT"}})
    );
}

#[tokio::test]
async fn the_newest_n_of_each_outcome_are_kept() {
    let ratifyd = Ratifyd::start(Config::evicting(2)).await;
    let c = Session::open(&ratifyd.raw(), "c", 1).await;
    for n in 1..=4 {
        run_transaction(&c, n, "COMMITTED").await;
    }
    for n in 5..=8 {
        run_transaction(&c, n, "ABORTED").await;
    }
    let response = until_kept(&c, &[8, 7, 4, 3]).await;
    assert_eq!((&response["persistCount"], &response["evictedThrough"]), (&json!(2), &json!(id(6))));
    assert_eq!(response["lastCommitted"]["txnId"], id(4));
    assert_eq!(summary(&c.commit(4, json!({})).await), "200 COMMITTED replayed");
    assert_eq!(summary(&c.abort(8).await), "200 ABORTED replayed");
}

#[tokio::test]
async fn aborts_of_a_crash_looping_job_never_evict_its_commit() {
    let ratifyd = Ratifyd::start(Config::evicting(1)).await;
    let c = Session::open(&ratifyd.raw(), "c", 1).await;
    run_transaction(&c, 1, "COMMITTED").await;
    run_transaction(&c, 2, "COMMITTED").await;
    for n in 3..=10 {
        run_transaction(&c, n, "ABORTED").await;
    }
    until_kept(&c, &[10, 2]).await;
    assert_eq!(summary(&c.commit(2, json!({})).await), "200 COMMITTED replayed");
}

#[tokio::test]
async fn every_request_for_an_evicted_id_is_rejected_as_too_old_or_expired() {
    let ratifyd = Ratifyd::start(Config::evicting(1)).await;
    let c = Session::open(&ratifyd.raw(), "c", 1).await;
    for n in 2..=4 {
        run_transaction(&c, n, "COMMITTED").await;
    }
    let response = until_kept(&c, &[4]).await;
    assert_eq!(response["evictedThrough"], id(3));
    for n in [1, 2, 3] {
        assert_eq!(summary(&c.get(n).await), "OUTCOME_EXPIRED");
        assert_eq!(summary(&c.commit(n, json!({})).await), "OUTCOME_EXPIRED");
        assert_eq!(summary(&c.abort(n).await), "OUTCOME_EXPIRED");
        assert_eq!(summary(&c.prepare(n, json!({})).await), "OUTCOME_EXPIRED");
        assert_eq!(summary(&c.keep_alive(n).await), "OUTCOME_EXPIRED");
        assert_eq!(summary(&c.register(n, "p").await), "OUTCOME_EXPIRED");
        assert_eq!(summary(&c.ack(n, "p", "COMMITTED").await), "OUTCOME_EXPIRED");
        assert_eq!(summary(&c.resolve(n, "ABORT").await), "OUTCOME_EXPIRED");
        assert_eq!(summary(&c.preserved(n).await), "OUTCOME_EXPIRED");
        assert_eq!(summary(&c.begin(n, json!({})).await), "TXN_ID_TOO_OLD");
    }
    assert_eq!(summary(&c.get(5).await), "TXN_NOT_FOUND");
    let opened = Session::open(&c.raw, "c", 2).await;
    assert_eq!(summary(&opened.begin(5, json!({})).await), "201 OPEN");
}

#[tokio::test]
async fn open_transaction_survives_the_eviction_of_greater_ids() {
    let ratifyd = Ratifyd::start(Config::evicting(1)).await;
    let c = Session::open(&ratifyd.raw(), "c", 1).await;
    c.begin(1, json!({"timeoutMs": 600_000})).await.ok(201);
    for n in 2..=4 {
        run_transaction(&c, n, "ABORTED").await;
    }
    until_kept(&c, &[4]).await;
    assert_eq!(summary(&c.get(1).await), "200 OPEN");
    assert_eq!(summary(&c.commit(1, json!({})).await), "200 COMMITTED");
    assert_eq!(summary(&c.commit(1, json!({})).await), "200 COMMITTED replayed");
}

#[tokio::test]
async fn a_count_of_zero_keeps_nothing_but_the_last_commit() {
    let ratifyd = Ratifyd::start(Config::evicting(0)).await;
    let c = Session::open(&ratifyd.raw(), "c", 1).await;
    run_transaction(&c, 1, "COMMITTED").await;
    run_transaction(&c, 2, "COMMITTED").await;
    let response = until_kept(&c, &[]).await;
    assert_eq!((&response["persistCount"], &response["evictedThrough"]), (&json!(0), &json!(id(1))));
    assert_eq!(response["lastCommitted"]["txnId"], id(2));
    let txn = c.commit(2, json!({})).await.ok(200);
    assert_eq!((&txn["state"], &txn["preserved"]), (&json!("COMMITTED"), &json!(false)));
    assert_eq!(summary(&c.abort(2).await), "OUTCOME_COMMITTED (COMMITTED)");
    assert_eq!(c.preserved(2).await.ok(200)["keptForMs"], Value::Null);
    assert_eq!(summary(&c.get(1).await), "OUTCOME_EXPIRED");
}

#[tokio::test]
async fn expiry_removes_all_old_outcomes_except_the_last_commit() {
    let config = Config::new()
        .with("min_committed_per_client", 0)
        .with("transaction_meta_persist_time_in_hour", 0.000_05)
        .with("transaction_meta_expire_check_interval_in_second", 1);
    let ratifyd = Ratifyd::start(config).await;
    let c = Session::open(&ratifyd.raw(), "c", 1).await;
    run_transaction(&c, 1, "COMMITTED").await;
    run_transaction(&c, 2, "COMMITTED").await;
    run_transaction(&c, 3, "ABORTED").await;
    let response = until_kept(&c, &[]).await;
    assert_eq!(response["evictedThrough"], id(3));
    assert_eq!(summary(&c.get(2).await), "200 COMMITTED");
    assert_eq!(summary(&c.get(1).await), "OUTCOME_EXPIRED");
    assert_eq!(summary(&c.get(3).await), "OUTCOME_EXPIRED");
    run_transaction(&c, 4, "COMMITTED").await;
    assert_eq!(summary(&c.get(2).await), "OUTCOME_EXPIRED");
}

#[tokio::test]
async fn expired_outcome_stays_deleted_after_a_restart() {
    let config = Config::new()
        .with("transaction_meta_persist_time_in_hour", 0.000_05)
        .with("transaction_meta_expire_check_interval_in_second", 1);
    let mut ratifyd = Ratifyd::start(config).await;
    let c = Session::open(&ratifyd.raw(), "c", 1).await;
    run_transaction(&c, 1, "ABORTED").await;
    until_kept(&c, &[]).await;
    ratifyd.configure(&Config::new());
    ratifyd.crash().await;
    assert_eq!(kept_ids(&c.preserver().await.ok(200)), Vec::<&Value>::new());
    assert_eq!(summary(&c.get(1).await), "OUTCOME_EXPIRED");
}

#[tokio::test]
async fn max_outcomes_per_client_evicts_the_oldest_outcome_regardless_of_age() {
    let config = Config::new().with("transaction_meta_persist_count", 1).with("max_outcomes_per_client", 3);
    let ratifyd = Ratifyd::start(config).await;
    let c = Session::open(&ratifyd.raw(), "c", 1).await;
    for n in 1..=5 {
        run_transaction(&c, n, "ABORTED").await;
    }
    let response = c.preserver().await.ok(200);
    assert_eq!(kept_ids(&response), [&json!(id(5)), &json!(id(4)), &json!(id(3))]);
    assert_eq!(response["evictedThrough"], id(2));
}

#[tokio::test]
async fn unacknowledged_outcome_is_never_evicted() {
    let ratifyd = Ratifyd::start(Config::evicting(1)).await;
    let c = Session::open(&ratifyd.raw(), "c", 1).await;
    c.begin(1, json!({"participants": ["p"]})).await.ok(201);
    c.abort(1).await.ok(202);
    for n in 2..=5 {
        run_transaction(&c, n, "ABORTED").await;
    }
    let response = until_kept(&c, &[1, 5]).await;
    assert_eq!(response["evictedThrough"], id(4));
    assert_eq!(summary(&c.get(1).await), "200 ABORTING");
    c.ack(1, "p", "ABORTED").await.ok(200);
    until_kept(&c, &[1]).await;
}

#[tokio::test]
async fn only_the_last_commit_keeps_its_payload() {
    let ratifyd = Ratifyd::start(Config::new()).await;
    let c = Session::open(&ratifyd.raw(), "c", 1).await;
    for n in 1..=2 {
        c.begin(n, json!({})).await.ok(201);
        c.commit(n, json!({"payload": "aGFuZGxl"})).await.ok(200);
    }
    assert_eq!(c.get(2).await.ok(200)["payload"], "aGFuZGxl");
    assert_eq!(c.get(1).await.ok(200).json.get("payload"), None);
}
