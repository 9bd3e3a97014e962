//! Tests the lifecycle of a transaction: the full responses of each endpoint, retries, timeouts and per-client limits.
//!
//! A participant is a party that must acknowledge the outcome. Until all have, the transaction stays `COMMITTING` or
//! `ABORTING`. `replayed` in a response marks a retry that changed nothing.

use ratified_tests::{
    compare::{normalize, summary},
    config::Config,
    poll,
    process::Ratifyd,
    session::{Session, id},
};
use serde_json::json;

#[tokio::test]
async fn begin_and_get_return_all_fields_of_an_open_transaction() {
    let ratifyd = Ratifyd::start(Config::new()).await;
    let c = Session::open(&ratifyd.raw(), "c", 1).await;
    let body = json!({"timeoutMs": 5_000, "requirePrepare": true, "participants": ["b", "a", "b"],
        "labels": {"job": "orders"}});
    let expected = json!({"clientName": "c", "txnId": id(1), "state": "OPEN", "replayed": false, "preserved": false,
        "epoch": 1, "beginTime": "T", "deadlineInMs": "MS", "labels": {"job": "orders"},
        "participants": [{"name": "a", "acked": false}, {"name": "b", "acked": false}]});
    assert_eq!(normalize(&c.begin(1, body).await.ok(201).json), expected);
    assert_eq!(normalize(&c.get(1).await.ok(200).json), expected);
}

#[tokio::test]
async fn prepare_commit_and_ack_return_all_fields_of_each_state() {
    let ratifyd = Ratifyd::start(Config::new()).await;
    let c = Session::open(&ratifyd.raw(), "c", 1).await;
    c.begin(1, json!({"participants": ["p"]})).await.ok(201);
    let prepared = c.prepare(1, json!({"checkpointId": 42, "payload": "aGFuZGxl"})).await.ok(200);
    let mut expected = json!({"clientName": "c", "txnId": id(1), "state": "PREPARED", "replayed": false,
        "preserved": false, "epoch": 1, "checkpointId": 42, "beginTime": "T", "prepareTime": "T", "deadlineInMs": null,
        "participants": [{"name": "p", "acked": false}], "labels": {}, "payload": "aGFuZGxl"});
    assert_eq!(normalize(&prepared.json), expected);
    expected["state"] = json!("COMMITTING");
    expected["endReason"] = json!("CLIENT");
    assert_eq!(normalize(&c.commit(1, json!({})).await.ok(202).json), expected);
    assert_eq!(normalize(&c.get(1).await.ok(200).json), expected);
    let ended = json!({"clientName": "c", "txnId": id(1), "state": "COMMITTED", "replayed": false, "preserved": true,
        "checkpointId": 42, "endTime": "T", "deadlineInMs": null, "endReason": "CLIENT", "payload": "aGFuZGxl"});
    assert_eq!(normalize(&c.ack(1, "p", "COMMITTED").await.ok(200).json), ended);
    assert_eq!(normalize(&c.get(1).await.ok(200).json), ended);
}

#[tokio::test]
async fn aborted_transaction_has_an_end_reason_and_no_payload() {
    let ratifyd = Ratifyd::start(Config::new()).await;
    let c = Session::open(&ratifyd.raw(), "c", 1).await;
    c.begin(1, json!({})).await.ok(201);
    c.prepare(1, json!({"payload": "aGFuZGxl"})).await.ok(200);
    let expected = json!({"clientName": "c", "txnId": id(1), "state": "ABORTED", "replayed": false, "preserved": true,
        "endTime": "T", "deadlineInMs": null, "endReason": "CLIENT"});
    assert_eq!(normalize(&c.abort(1).await.ok(200).json), expected);
    let rejection = c.commit(1, json!({})).await.rejected("OUTCOME_ABORTED");
    assert_eq!(normalize(&rejection["txn"]), expected);
}

#[tokio::test]
async fn retried_begin_with_different_parameters_is_rejected() {
    let ratifyd = Ratifyd::start(Config::new()).await;
    let c = Session::open(&ratifyd.raw(), "c", 1).await;
    let body = json!({"timeoutMs": 5_000, "requirePrepare": true, "participants": ["a", "b"], "labels": {"k": "v"}});
    c.begin(1, body.clone()).await.ok(201);
    let mut reordered = body.clone();
    reordered["participants"] = json!(["b", "a", "a"]);
    assert_eq!(summary(&c.begin(1, reordered).await), "200 OPEN replayed");
    for (field, other) in [
        ("timeoutMs", json!(5_001)),
        ("timeoutMs", json!(null)),
        ("requirePrepare", json!(false)),
        ("participants", json!(["a"])),
        ("participants", json!(["a", "b", "c"])),
        ("labels", json!({"k": "w"})),
        ("labels", json!({})),
    ] {
        let mut changed = body.clone();
        changed[field] = other;
        assert_eq!(summary(&c.begin(1, changed.clone()).await), "TXN_ID_REUSED (OPEN)", "{changed}");
    }
    c.register(1, "later").await.ok(201);
    assert_eq!(summary(&c.begin(1, body).await), "200 OPEN replayed");
}

#[tokio::test]
async fn retried_prepare_with_different_parameters_is_rejected() {
    let ratifyd = Ratifyd::start(Config::new()).await;
    let c = Session::open(&ratifyd.raw(), "c", 1).await;
    c.begin(1, json!({})).await.ok(201);
    let body = json!({"checkpointId": 7, "payload": "aGFuZGxl", "preparedTimeoutMs": 60_000});
    c.prepare(1, body.clone()).await.ok(200);
    assert_eq!(summary(&c.prepare(1, body.clone()).await), "200 PREPARED replayed");
    for (field, other) in [
        ("checkpointId", json!(8)),
        ("checkpointId", json!(null)),
        ("payload", json!("b3RoZXI=")),
        ("payload", json!(null)),
        ("preparedTimeoutMs", json!(60_001)),
        ("preparedTimeoutMs", json!(null)),
    ] {
        let mut changed = body.clone();
        changed[field] = other;
        assert_eq!(summary(&c.prepare(1, changed.clone()).await), "TXN_ID_REUSED (PREPARED)", "{changed}");
    }
}

#[tokio::test]
async fn commit_must_match_the_prepared_checkpoint_and_payload() {
    let ratifyd = Ratifyd::start(Config::new()).await;
    let c = Session::open(&ratifyd.raw(), "c", 1).await;
    for n in 1..=2 {
        c.begin(n, json!({})).await.ok(201);
        c.prepare(n, json!({"checkpointId": 7, "payload": "aGFuZGxl"})).await.ok(200);
    }
    for other in [json!({"checkpointId": 8}), json!({"payload": "b3RoZXI="}), json!({"payload": ""})] {
        assert_eq!(summary(&c.commit(1, other.clone()).await), "TXN_ID_REUSED (PREPARED)", "{other}");
    }
    assert_eq!(summary(&c.commit(1, json!({"checkpointId": 7, "payload": "aGFuZGxl"})).await), "200 COMMITTED");
    assert_eq!(summary(&c.commit(1, json!({"checkpointId": 8})).await), "200 COMMITTED replayed");
    assert_eq!(summary(&c.commit(2, json!({})).await), "200 COMMITTED");
}

#[tokio::test]
async fn commit_from_open_stores_checkpoint_and_payload_with_the_decision() {
    let ratifyd = Ratifyd::start(Config::new()).await;
    let c = Session::open(&ratifyd.raw(), "c", 1).await;
    c.begin(1, json!({})).await.ok(201);
    c.commit(1, json!({"checkpointId": 9, "payload": "cG9zaXRpb24="})).await.ok(200);
    let txn = c.get(1).await.ok(200);
    assert_eq!((&txn["checkpointId"], &txn["payload"]), (&json!(9), &json!("cG9zaXRpb24=")));
    let last = c.preserver().await.ok(200);
    assert_eq!(last["lastCommitted"]["payload"], "cG9zaXRpb24=");
}

#[tokio::test]
async fn an_empty_transaction_behaves_like_any_other() {
    let ratifyd = Ratifyd::start(Config::new()).await;
    let c = Session::open(&ratifyd.raw(), "c", 1).await;
    c.begin(1, json!({})).await.ok(201);
    assert_eq!(summary(&c.prepare(1, json!({})).await), "200 PREPARED");
    assert_eq!(summary(&c.commit(1, json!({})).await), "200 COMMITTED");
    c.begin(2, json!({})).await.ok(201);
    c.prepare(2, json!({"payload": ""})).await.ok(200);
    assert_eq!(c.commit(2, json!({"payload": ""})).await.ok(200)["payload"], "");
}

#[tokio::test]
async fn open_transaction_past_its_deadline_is_aborted_with_reason_timeout() {
    let ratifyd = Ratifyd::start(Config::new()).await;
    let c = Session::open(&ratifyd.raw(), "c", 1).await;
    c.begin(1, json!({"timeoutMs": 1})).await.ok(201);
    let txn = poll::until("the deadline of a transaction", || async {
        let txn = c.get(1).await.ok(200);
        (txn["state"] != "OPEN").then_some(txn)
    })
    .await;
    assert_eq!((&txn["state"], &txn["endReason"]), (&json!("ABORTED"), &json!("TIMEOUT")));
    let rejection = c.commit(1, json!({})).await.rejected("OUTCOME_ABORTED");
    assert_eq!(rejection["txn"]["endReason"], "TIMEOUT");
    let rejection = c.prepare(1, json!({})).await.rejected("OUTCOME_ABORTED");
    assert_eq!(rejection["txn"]["endReason"], "TIMEOUT");
    assert_eq!(summary(&c.abort(1).await), "200 ABORTED replayed");
}

#[tokio::test]
async fn timeout_aborts_a_transaction_without_any_request_for_it() {
    let ratifyd = Ratifyd::start(Config::new()).await;
    let c = Session::open(&ratifyd.raw(), "c", 1).await;
    c.begin(1, json!({"timeoutMs": 1, "participants": ["p"]})).await.ok(201);
    let decisions = c.raw.get("/v1/participants/p/decisions?waitMs=30000").await.ok(200);
    assert_eq!(
        decisions["decisions"],
        json!([{"clientName": "c", "txnId": id(1), "outcome": "ABORTED", "payload": null}])
    );
    assert_eq!(c.get(1).await.ok(200)["state"], "ABORTING");
}

#[tokio::test]
async fn prepared_transaction_times_out_only_with_a_prepared_timeout() {
    let ratifyd = Ratifyd::start(Config::new()).await;
    let c = Session::open(&ratifyd.raw(), "c", 1).await;
    for n in 1..=2 {
        c.begin(n, json!({"timeoutMs": 1_000})).await.ok(201);
    }
    assert_eq!(c.prepare(1, json!({})).await.ok(200)["deadlineInMs"], json!(null));
    assert_eq!(normalize(&c.prepare(2, json!({"preparedTimeoutMs": 1})).await.ok(200).json)["deadlineInMs"], "MS");
    let txn = poll::until("the deadline of a prepared transaction", || async {
        let txn = c.get(2).await.ok(200);
        (txn["state"] != "PREPARED").then_some(txn)
    })
    .await;
    assert_eq!((&txn["state"], &txn["endReason"]), (&json!("ABORTED"), &json!("PREPARED_TIMEOUT")));
    // Transaction 3 has the same timeout as transaction 1 and begins later. Once it is aborted, the original deadline
    // of transaction 1 has passed too.
    c.begin(3, json!({"timeoutMs": 1_000})).await.ok(201);
    poll::until("the deadline of a later transaction", || async {
        (c.get(3).await.ok(200)["state"] == "ABORTED").then_some(())
    })
    .await;
    assert_eq!(c.get(1).await.ok(200)["state"], "PREPARED");
}

#[tokio::test]
async fn keep_alive_renews_the_whole_timeout() {
    let ratifyd = Ratifyd::start(Config::new()).await;
    let c = Session::open(&ratifyd.raw(), "c", 1).await;
    c.begin(1, json!({"timeoutMs": 600_000})).await.ok(201);
    let remaining = poll::until("some of the timeout to pass", || async {
        let remaining = c.get(1).await.ok(200)["deadlineInMs"].as_u64().unwrap();
        (remaining < 599_900).then_some(remaining)
    })
    .await;
    let renewed = c.keep_alive(1).await.ok(200)["deadlineInMs"].as_u64().unwrap();
    assert!(renewed > remaining, "{renewed} > {remaining}");
}

#[tokio::test]
async fn one_client_can_have_transactions_in_all_unfinished_states() {
    let ratifyd = Ratifyd::start(Config::new()).await;
    let c = Session::open(&ratifyd.raw(), "c", 1).await;
    for n in 1..=4 {
        c.begin(n, json!({"participants": ["p"]})).await.ok(201);
    }
    c.prepare(2, json!({})).await.ok(200);
    c.commit(3, json!({})).await.ok(202);
    c.abort(4).await.ok(202);
    let mut states = Vec::new();
    for n in 1..=4 {
        states.push(c.get(n).await.ok(200)["state"].clone());
    }
    assert_eq!(states, ["OPEN", "PREPARED", "COMMITTING", "ABORTING"]);
}

#[tokio::test]
async fn max_open_per_client_rejects_begin_until_a_transaction_leaves_the_open_state() {
    let ratifyd = Ratifyd::start(Config::new().with("max_open_per_client", 2)).await;
    let c = Session::open(&ratifyd.raw(), "c", 1).await;
    let other = Session::open(&c.raw, "other", 2).await;
    for n in 1..=2 {
        c.begin(n, json!({})).await.ok(201);
    }
    c.begin(3, json!({})).await.rejected("TOO_MANY_OPEN");
    c.begin(2, json!({})).await.ok(200);
    other.begin(3, json!({})).await.ok(201);
    c.prepare(1, json!({})).await.ok(200);
    c.begin(3, json!({})).await.ok(201);
}

#[tokio::test]
async fn max_unfinished_per_client_rejects_begin_until_a_transaction_is_acknowledged() {
    let config = Config::new().with("max_open_per_client", 1).with("max_unfinished_per_client", 2);
    let ratifyd = Ratifyd::start(config).await;
    let c = Session::open(&ratifyd.raw(), "c", 1).await;
    c.begin(1, json!({"participants": ["p"]})).await.ok(201);
    c.commit(1, json!({})).await.ok(202);
    c.begin(2, json!({})).await.ok(201);
    c.prepare(2, json!({})).await.ok(200);
    let rejection = c.begin(3, json!({})).await;
    assert!(rejection.text.contains("max_unfinished_per_client"), "{}", rejection.text);
    rejection.rejected("TOO_MANY_OPEN");
    c.ack(1, "p", "COMMITTED").await.ok(200);
    c.begin(3, json!({})).await.ok(201);
}
