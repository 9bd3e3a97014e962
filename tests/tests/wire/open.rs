//! Tests `open`, which makes a process the owner of a client, like Kafka's `InitProducerId`.
//!
//! Each process identifies itself with a UUID, its incarnation. A new incarnation gets the next epoch, which fences the
//! previous owner. The response lists what recovery needs: the unfinished transactions and the last commit.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "a failure here is a failed test")]

use ratified_tests::{
    compare::normalize,
    config::Config,
    process::Ratifyd,
    session::{Session, id, incarnation},
};
use serde_json::{Value, json};

const OPEN: &str = "/v1/clients/c/open";

/// Returns the request of incarnation `n`, without `create`.
fn open_body(n: u64) -> Value {
    json!({"incarnation": incarnation(n), "owner": format!("owner {n}")})
}

#[tokio::test]
async fn unknown_client_is_created_only_with_the_create_flag() {
    let ratifyd = Ratifyd::start(Config::new()).await;
    let raw = ratifyd.raw();
    raw.post(OPEN, open_body(1)).await.rejected("CLIENT_NOT_FOUND");
    raw.post(OPEN, json!({"incarnation": incarnation(1), "create": null})).await.rejected("CLIENT_NOT_FOUND");
    assert_eq!(raw.get("/v1/clients").await.ok(200).json, json!({"items": []}));
    let first = raw.post(OPEN, json!({"incarnation": incarnation(1), "create": true})).await.ok(200);
    assert_eq!(
        first.json,
        json!({"epoch": 1, "previousEpoch": null, "previousOwner": null, "unfinished": [], "lastCommitted": null,
            "newestTxnId": null, "evictedThrough": null, "acceptedFrom": []})
    );
}

#[tokio::test]
async fn new_incarnation_gets_the_next_epoch_and_the_previous_owner() {
    let ratifyd = Ratifyd::start(Config::new()).await;
    let raw = ratifyd.raw();
    Session::open(&raw, "c", 1).await;
    let second = raw.post(OPEN, open_body(2)).await.ok(200);
    assert_eq!((&second["epoch"], &second["previousEpoch"]), (&json!(2), &json!(1)));
    assert_eq!(second["previousOwner"], "owner 1");
}

#[tokio::test]
async fn retried_open_returns_the_same_epoch_and_the_current_transactions() {
    let ratifyd = Ratifyd::start(Config::new()).await;
    let raw = ratifyd.raw();
    Session::open(&raw, "c", 1).await;
    let owner = Session::open(&raw, "c", 2).await;
    owner.begin(1, json!({})).await.ok(201);
    let retried = raw.post(OPEN, open_body(2)).await.ok(200);
    assert_eq!((&retried["epoch"], &retried["previousOwner"]), (&json!(2), &json!("owner 1")));
    assert_eq!(retried["unfinished"][0]["txnId"], id(1));
    assert_eq!(retried["unfinished"][0]["state"], "OPEN");
    assert_eq!(retried["newestTxnId"], id(1));
}

#[tokio::test]
async fn late_duplicate_of_an_old_open_is_fenced_and_changes_nothing() {
    let ratifyd = Ratifyd::start(Config::new()).await;
    let raw = ratifyd.raw();
    Session::open(&raw, "c", 1).await;
    let owner = Session::open(&raw, "c", 2).await;
    owner.begin(1, json!({})).await.ok(201);
    let late = raw.post(OPEN, open_body(1)).await.rejected("FENCED");
    assert_eq!((&late["currentEpoch"], &late["owner"]), (&json!(2), &json!("owner 2")));
    assert!(late.detail().contains("owner 2"), "{}", late.text);
    assert_eq!(owner.commit(1, json!({})).await.ok(200)["state"], "COMMITTED");
}

#[tokio::test]
async fn the_last_sixteen_incarnations_are_remembered() {
    let ratifyd = Ratifyd::start(Config::new()).await;
    let raw = ratifyd.raw();
    for n in 1..=16 {
        assert_eq!(Session::open(&raw, "c", n).await.epoch, n);
    }
    raw.post(OPEN, open_body(1)).await.rejected("FENCED");
    assert_eq!(Session::open(&raw, "c", 17).await.epoch, 17);
    raw.post(OPEN, open_body(2)).await.rejected("FENCED");
    // Incarnation 1 has left the history, so it counts as new.
    assert_eq!(raw.post(OPEN, open_body(1)).await.ok(200)["epoch"], 18);
}

#[tokio::test]
async fn open_aborts_open_transactions_of_older_epochs_and_keeps_prepared_ones() {
    let ratifyd = Ratifyd::start(Config::new()).await;
    let raw = ratifyd.raw();
    let old = Session::open(&raw, "c", 1).await;
    for n in 1..=3 {
        old.begin(n, json!({"participants": if n == 3 { vec!["p"] } else { vec![] }})).await.ok(201);
    }
    old.prepare(2, json!({"checkpointId": 5, "payload": "aGFuZGxl"})).await.ok(200);
    let opened = raw.post(OPEN, open_body(2)).await.ok(200);
    let states: Vec<_> =
        opened["unfinished"].as_array().unwrap().iter().map(|txn| (&txn["txnId"], &txn["state"])).collect();
    assert_eq!(states, [(&json!(id(2)), &json!("PREPARED")), (&json!(id(3)), &json!("ABORTING"))]);
    assert_eq!(opened["unfinished"][0]["payload"], "aGFuZGxl");
    let fenced = old.get(1).await.ok(200);
    assert_eq!((&fenced["state"], &fenced["endReason"]), (&json!("ABORTED"), &json!("FENCED")));
    assert_eq!(opened["unfinished"][1]["endReason"], "FENCED");
    let rejection = old.commit(1, json!({})).await.rejected("OUTCOME_ABORTED");
    assert_eq!(rejection["txn"]["endReason"], "FENCED");
}

#[tokio::test]
async fn last_committed_is_the_committed_transaction_with_the_greatest_id() {
    let ratifyd = Ratifyd::start(Config::new()).await;
    let raw = ratifyd.raw();
    let c = Session::open(&raw, "c", 1).await;
    for n in 1..=4 {
        c.begin(n, json!({"participants": if n == 3 { vec!["p"] } else { vec![] }})).await.ok(201);
    }
    c.commit(3, json!({"checkpointId": 3, "payload": "dGhyZWU="})).await.ok(202);
    c.commit(2, json!({"checkpointId": 2, "payload": "dHdv"})).await.ok(200);
    c.abort(4).await.ok(200);
    let opened = raw.post(OPEN, open_body(2)).await.ok(200);
    assert_eq!(
        normalize(&opened["lastCommitted"]),
        json!({"txnId": id(3), "checkpointId": 3, "payload": "dGhyZWU=", "endTime": "T", "endReason": "CLIENT"})
    );
    assert_eq!(opened["newestTxnId"], id(4));
}

#[tokio::test]
async fn payloads_beyond_one_mebibyte_are_omitted_and_the_last_commit_has_priority() {
    let ratifyd = Ratifyd::start(Config::new()).await;
    let raw = ratifyd.raw();
    let c = Session::open(&raw, "c", 1).await;
    // The payload is 64 KiB in base64, so 16 payloads fit in a response.
    let payload = "A".repeat(87_382) + "==";
    for n in 1..=17 {
        c.begin(n, json!({})).await.ok(201);
        c.prepare(n, json!({"payload": payload})).await.ok(200);
    }
    c.commit(17, json!({})).await.ok(200);
    let opened = raw.post(OPEN, open_body(2)).await.ok(200);
    assert_eq!(opened["lastCommitted"]["payload"], payload);
    let unfinished = opened["unfinished"].as_array().unwrap();
    let with_payload = unfinished.iter().filter(|txn| txn["payload"] == payload.as_str()).count();
    let omitted: Vec<_> =
        unfinished.iter().filter(|txn| txn["payloadOmitted"] == true).map(|txn| &txn["txnId"]).collect();
    assert_eq!((unfinished.len(), with_payload, omitted), (16, 15, vec![&json!(id(16))]));
    assert_eq!(c.get(16).await.ok(200)["payload"], payload);
}

#[tokio::test]
async fn open_returns_the_first_thousand_unfinished_transactions_and_the_listing_has_the_rest() {
    let ratifyd = Ratifyd::start(Config::new()).await;
    let raw = ratifyd.raw();
    let c = Session::open(&raw, "c", 1).await;
    for from in [1, 501, 1001] {
        let operations = (from..(from + 500).min(1002)).flat_map(|n| {
            [json!({"op": "begin", "txnId": id(n), "epoch": 1}), json!({"op": "prepare", "txnId": id(n), "epoch": 1})]
        });
        c.batch(operations.collect(), true).await.ok(200);
    }
    let opened = raw.post(OPEN, open_body(2)).await.ok(200);
    let unfinished = opened["unfinished"].as_array().unwrap();
    assert_eq!((unfinished.len(), &unfinished[999]["txnId"]), (1000, &json!(id(1000))));
    let listed = raw.get("/v1/txns?client=c&pageSize=1000").await.ok(200);
    let token = listed["nextPageToken"].as_str().unwrap();
    let rest = raw.get(&format!("/v1/txns?client=c&pageToken={token}")).await.ok(200);
    assert_eq!(rest["items"].as_array().unwrap().len(), 1);
    assert_eq!(rest["items"][0]["txnId"], id(1001));
}

#[tokio::test]
async fn forgotten_client_is_recreated_with_the_next_epoch() {
    let ratifyd = Ratifyd::start(Config::new()).await;
    let raw = ratifyd.raw();
    let c = Session::open(&raw, "c", 1).await;
    c.begin(1, json!({})).await.ok(201);
    c.commit(1, json!({})).await.ok(200);
    raw.post("/v1/clients/c/forget", json!({"reason": "moved"})).await.ok(200);
    raw.post(OPEN, open_body(2)).await.rejected("CLIENT_NOT_FOUND");
    let mut body = open_body(2);
    body["create"] = json!(true);
    let opened = raw.post(OPEN, body).await.ok(200);
    assert_eq!((&opened["epoch"], &opened["previousEpoch"]), (&json!(2), &json!(1)));
    assert_eq!((&opened["lastCommitted"], &opened["evictedThrough"]), (&Value::Null, &json!(id(1))));
    assert_eq!(opened["newestTxnId"], id(1));
}

#[tokio::test]
async fn a_malformed_open_names_the_field() {
    let ratifyd = Ratifyd::start(Config::new()).await;
    let raw = ratifyd.raw();
    for (body, field) in [
        (json!({}), "incarnation"),
        (json!({"incarnation": "x"}), "incarnation"),
        (json!({"incarnation": incarnation(1), "create": "yes"}), "create"),
        (json!({"incarnation": incarnation(1), "owner": "x".repeat(257)}), "owner"),
        (json!({"incarnation": incarnation(1), "epoch": 1}), "epoch"),
    ] {
        let rejection = raw.post(OPEN, body.clone()).await.rejected("INVALID_ARGUMENT");
        assert!(rejection.detail().contains(field), "{body}: {}", rejection.text);
    }
    let longest = json!({"incarnation": incarnation(1), "owner": "x".repeat(256), "create": true});
    raw.post(OPEN, longest).await.ok(200);
}

#[tokio::test]
async fn max_clients_rejects_new_clients_and_does_not_count_forgotten_ones() {
    let ratifyd = Ratifyd::start(Config::new().with("max_clients", 2)).await;
    let raw = ratifyd.raw();
    Session::open(&raw, "a", 1).await;
    Session::open(&raw, "b", 2).await;
    let body = json!({"incarnation": incarnation(3), "create": true});
    raw.post(OPEN, body.clone()).await.rejected("TOO_MANY_CLIENTS");
    Session::open(&raw, "a", 4).await;
    raw.post("/v1/clients/b/forget", json!({"reason": "room"})).await.ok(200);
    raw.post(OPEN, body).await.ok(200);
    raw.post("/v1/clients/b/open", json!({"incarnation": incarnation(5), "create": true}))
        .await
        .rejected("TOO_MANY_CLIENTS");
}

/// A generation is an optional number with which the caller orders its attempts. The coordinator remembers the greatest
/// one, so that a delayed older attempt cannot fence a newer one.
#[tokio::test]
async fn open_with_an_older_generation_is_fenced_and_changes_nothing() {
    let ratifyd = Ratifyd::start(Config::new()).await;
    let raw = ratifyd.raw();
    let open = async |n: u64, generation: Value| {
        let body = json!({"incarnation": incarnation(n), "owner": format!("owner {n}"), "create": true,
            "generation": generation});
        raw.post(OPEN, body).await
    };
    assert_eq!(open(1, json!(7)).await.ok(200)["epoch"], 1);
    let c = Session { raw: raw.clone(), client: "c".to_owned(), epoch: 1 };
    c.begin(1, json!({})).await.ok(201);
    let late = open(2, json!(6)).await.rejected("FENCED");
    assert_eq!((&late["currentEpoch"], &late["owner"]), (&json!(1), &json!("owner 1")));
    assert_eq!(c.get(1).await["state"], "OPEN");
    assert_eq!(open(3, json!(7)).await.ok(200)["epoch"], 2);
    assert_eq!(open(4, Value::Null).await.ok(200)["epoch"], 3);
    open(5, json!(-1)).await.rejected("INVALID_ARGUMENT");
    raw.post("/v1/clients/c/forget", json!({"reason": "test"})).await.ok(200);
    open(6, json!(6)).await.rejected("FENCED");
    assert_eq!(open(7, json!(u64::MAX)).await.ok(200)["epoch"], 4);
}
