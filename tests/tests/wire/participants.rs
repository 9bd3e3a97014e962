//! Tests the endpoints for participants, the parties that must apply and acknowledge a transaction's outcome.
//!
//! A participant joins an open transaction, polls for decisions and acknowledges each one. An operator can retire a
//! participant that is lost, so that transactions stop waiting for it.
#![allow(clippy::unwrap_used, clippy::indexing_slicing, clippy::panic, reason = "a failure here is a failed test")]

use ratified_tests::{
    compare::{normalize, summary},
    config::Config,
    process::Ratifyd,
    session::{Session, id},
};
use serde_json::{Value, json};

async fn decisions(c: &Session, participant: &str, query: &str) -> Value {
    c.raw.get(&format!("/v1/participants/{participant}/decisions{query}")).await.ok(200).json
}

fn ids(response: &Value) -> Vec<&Value> {
    response["decisions"].as_array().unwrap().iter().map(|decision| &decision["txnId"]).collect()
}

#[tokio::test]
async fn a_participant_joins_while_the_transaction_is_open() {
    let ratifyd = Ratifyd::start(Config::new()).await;
    let c = Session::open(&ratifyd.raw(), "c", 1).await;
    c.begin(1, json!({"participants": ["a"]})).await.ok(201);
    let joined = c.register(1, "b").await.ok(201);
    assert_eq!(joined["participants"], json!([{"name": "a", "acked": false}, {"name": "b", "acked": false}]));
    assert_eq!(summary(&c.register(1, "b").await), "200 OPEN replayed");
    c.prepare(1, json!({})).await.ok(200);
    assert_eq!(summary(&c.register(1, "b").await), "200 PREPARED replayed");
    assert_eq!(summary(&c.register(1, "late").await), "INVALID_TXN_STATE (PREPARED)");
    c.commit(1, json!({})).await.ok(202);
    assert_eq!(summary(&c.register(1, "b").await), "200 COMMITTING replayed");
    assert_eq!(summary(&c.register(1, "late").await), "INVALID_TXN_STATE (COMMITTING)");
}

#[tokio::test]
async fn commit_returns_202_until_all_participants_have_acknowledged() {
    let ratifyd = Ratifyd::start(Config::new()).await;
    let c = Session::open(&ratifyd.raw(), "c", 1).await;
    c.begin(1, json!({"participants": ["a", "b"]})).await.ok(201);
    assert_eq!(summary(&c.commit(1, json!({})).await), "202 COMMITTING");
    let first = c.ack(1, "a", "COMMITTED").await.ok(200);
    assert_eq!(first["state"], "COMMITTING");
    assert_eq!(first["participants"], json!([{"name": "a", "acked": true}, {"name": "b", "acked": false}]));
    assert_eq!(summary(&c.ack(1, "a", "COMMITTED").await), "200 COMMITTING replayed");
    assert_eq!(summary(&c.commit(1, json!({})).await), "202 COMMITTING replayed");
    assert_eq!(summary(&c.ack(1, "b", "COMMITTED").await), "200 COMMITTED");
    assert_eq!(summary(&c.commit(1, json!({})).await), "200 COMMITTED replayed");
    assert_eq!(summary(&c.ack(1, "b", "COMMITTED").await), "200 COMMITTED replayed");
}

#[tokio::test]
async fn ack_from_a_non_participant_or_of_the_wrong_outcome_is_rejected() {
    let ratifyd = Ratifyd::start(Config::new()).await;
    let c = Session::open(&ratifyd.raw(), "c", 1).await;
    c.begin(1, json!({"participants": ["a"]})).await.ok(201);
    c.commit(1, json!({})).await.ok(202);
    assert_eq!(summary(&c.ack(1, "stranger", "COMMITTED").await), "INVALID_TXN_STATE (COMMITTING)");
    assert_eq!(summary(&c.ack(1, "a", "ABORTED").await), "INVALID_TXN_STATE (COMMITTING)");
    assert_eq!(c.get(1).await.ok(200)["participants"], json!([{"name": "a", "acked": false}]));
}

#[tokio::test]
async fn a_malformed_ack_names_the_field() {
    let ratifyd = Ratifyd::start(Config::new()).await;
    let c = Session::open(&ratifyd.raw(), "c", 1).await;
    let path = format!("{}/participants/p/ack", c.path(1));
    for body in [json!({}), json!({"outcome": "COMMITTING"}), json!({"outcome": "COMMIT"}), json!({"outcome": null})] {
        let rejection = c.raw.post(&path, body.clone()).await.rejected("INVALID_ARGUMENT");
        assert!(rejection.detail().contains("outcome"), "{body}: {}", rejection.text);
    }
    let with_epoch = json!({"outcome": "COMMITTED", "epoch": 1});
    assert!(c.raw.post(&path, with_epoch).await.rejected("INVALID_ARGUMENT").detail().contains("epoch"));
}

#[tokio::test]
async fn decisions_are_listed_oldest_first_with_their_payload_until_acknowledged() {
    let ratifyd = Ratifyd::start(Config::new()).await;
    let c = Session::open(&ratifyd.raw(), "c", 1).await;
    let d = Session::open(&ratifyd.raw(), "d", 2).await;
    for (session, n) in [(&c, 1), (&c, 2), (&d, 1)] {
        session.begin(n, json!({"participants": ["p", "q"]})).await.ok(201);
    }
    assert_eq!(decisions(&c, "p", "").await["decisions"], json!([]));
    c.commit(2, json!({"payload": "dHdv"})).await.ok(202);
    d.abort(1).await.ok(202);
    c.abort(1).await.ok(202);
    let response = decisions(&c, "p", "").await;
    assert_eq!(
        response["decisions"],
        json!([
            {"clientName": "c", "txnId": id(2), "outcome": "COMMITTED", "payload": "dHdv"},
            {"clientName": "d", "txnId": id(1), "outcome": "ABORTED", "payload": null},
            {"clientName": "c", "txnId": id(1), "outcome": "ABORTED", "payload": null},
        ])
    );
    d.ack(1, "p", "ABORTED").await.ok(200);
    assert_eq!(ids(&decisions(&c, "p", "").await), [&json!(id(2)), &json!(id(1))]);
    assert_eq!(decisions(&c, "q", "").await["decisions"].as_array().unwrap().len(), 3);
}

#[tokio::test]
async fn cursor_returns_newer_decisions_and_all_of_them_after_a_restart() {
    let mut ratifyd = Ratifyd::start(Config::new()).await;
    let c = Session::open(&ratifyd.raw(), "c", 1).await;
    for n in 1..=2 {
        c.begin(n, json!({"participants": ["p"]})).await.ok(201);
    }
    c.commit(1, json!({})).await.ok(202);
    let cursor = decisions(&c, "p", "").await["cursor"].as_str().unwrap().to_owned();
    let after = format!("?after={cursor}");
    assert_eq!(ids(&decisions(&c, "p", &after).await), Vec::<&Value>::new());
    c.commit(2, json!({})).await.ok(202);
    assert_eq!(ids(&decisions(&c, "p", &after).await), [&json!(id(2))]);
    ratifyd.crash().await;
    assert_eq!(ids(&decisions(&c, "p", &after).await), [&json!(id(1)), &json!(id(2))]);
    c.raw.get("/v1/participants/p/decisions?after=nonsense").await.rejected("INVALID_ARGUMENT");
}

#[tokio::test]
async fn retired_participant_blocks_no_transaction_and_cannot_join() {
    let ratifyd = Ratifyd::start(Config::new()).await;
    let c = Session::open(&ratifyd.raw(), "c", 1).await;
    for n in 1..=3 {
        c.begin(n, json!({"participants": if n == 3 { vec!["gone"] } else { vec!["gone", "p"] }})).await.ok(201);
    }
    c.commit(1, json!({})).await.ok(202);
    c.commit(3, json!({})).await.ok(202);
    let retired = c.raw.post("/v1/participants/gone/retire", json!({"reason": "host lost"})).await.ok(200);
    assert_eq!(retired.json, json!({"name": "gone", "retired": true, "reason": "host lost"}));
    assert_eq!(c.get(3).await.ok(200)["state"], "COMMITTED");
    assert_eq!(c.get(1).await.ok(200)["participants"], json!([{"name": "p", "acked": false}]));
    assert_eq!(c.get(2).await.ok(200)["participants"], json!([{"name": "p", "acked": false}]));
    assert_eq!(decisions(&c, "gone", "").await["decisions"], json!([]));
    c.begin(4, json!({"participants": ["gone"]})).await.rejected("PARTICIPANT_RETIRED");
    c.register(2, "gone").await.rejected("PARTICIPANT_RETIRED");
    assert_eq!(summary(&c.ack(1, "gone", "COMMITTED").await), "200 COMMITTING replayed");
}

#[tokio::test]
async fn a_reinstated_participant_may_join_again() {
    let mut ratifyd = Ratifyd::start(Config::new()).await;
    let c = Session::open(&ratifyd.raw(), "c", 1).await;
    c.raw.post("/v1/participants/p/retire", json!({"reason": "gone"})).await.ok(200);
    ratifyd.crash().await;
    c.begin(1, json!({"participants": ["p"]})).await.rejected("PARTICIPANT_RETIRED");
    let reinstated = c.raw.post("/v1/participants/p/reinstate", json!({"reason": "found"})).await.ok(200);
    assert_eq!(reinstated["retired"], false);
    ratifyd.crash().await;
    c.begin(1, json!({"participants": ["p"]})).await.ok(201);
    c.raw.post("/v1/participants/q/reinstate", json!({})).await.ok(200);
}

#[tokio::test]
async fn retire_needs_a_reason_and_may_be_repeated() {
    let ratifyd = Ratifyd::start(Config::new()).await;
    let raw = ratifyd.raw();
    let rejection = raw.post("/v1/participants/p/retire", json!({})).await.rejected("INVALID_ARGUMENT");
    assert!(rejection.detail().contains("reason"), "{}", rejection.text);
    for _ in 0..2 {
        let retired = raw.post("/v1/participants/p/retire", json!({"reason": "gone"})).await.ok(200);
        assert_eq!(retired.json, json!({"name": "p", "retired": true, "reason": "gone"}));
    }
    ratifyd.until_logged("gone").await;
}

#[tokio::test]
async fn abort_waits_for_its_participants_like_a_commit() {
    let ratifyd = Ratifyd::start(Config::new()).await;
    let c = Session::open(&ratifyd.raw(), "c", 1).await;
    c.begin(1, json!({"participants": ["p"]})).await.ok(201);
    assert_eq!(summary(&c.abort(1).await), "202 ABORTING");
    assert_eq!(summary(&c.ack(1, "p", "ABORTED").await), "200 ABORTED");
    let kept = c.preserved(1).await.ok(200);
    assert_eq!(
        normalize(&kept.json),
        json!({"txnId": id(1), "outcome": "ABORTED", "endReason": "CLIENT", "checkpointId": null, "endTime": "T",
            "keptForMs": "MS"})
    );
}
