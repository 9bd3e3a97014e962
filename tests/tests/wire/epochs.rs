//! Tests fencing: which requests check the epoch, and which responses a stale owner gets.
//!
//! As with Kafka's producer epoch, each new owner of a client gets the next epoch.

use ratified_tests::{
    compare::summary,
    config::Config,
    process::Ratifyd,
    raw::Reply,
    session::{Session, id},
};
use serde_json::{Value, json};

/// Starts a coordinator, and returns it with the sessions of epoch 1 and epoch 2 of one client.
///
/// Epoch 1 began the transactions 1 to 6. The second `open` aborts 1. The others are `PREPARED` (2), `COMMITTING` (3),
/// `ABORTING` (4), `COMMITTED` (5) and `ABORTED` (6). Transaction 7 is `OPEN` in epoch 2.
async fn start_with_two_epochs() -> (Ratifyd, Session, Session) {
    let ratifyd = Ratifyd::start(Config::new()).await;
    let old = Session::open(&ratifyd.raw(), "c", 1).await;
    for n in 1..=6 {
        old.begin(n, json!({"participants": if n <= 4 { vec!["p"] } else { vec![] }})).await.ok(201);
    }
    old.prepare(2, json!({})).await.ok(200);
    old.commit(3, json!({})).await.ok(202);
    old.abort(4).await.ok(202);
    old.commit(5, json!({})).await.ok(200);
    old.abort(6).await.ok(200);
    let new = Session::open(&ratifyd.raw(), "c", 2).await;
    new.begin(7, json!({})).await.ok(201);
    (ratifyd, old, new)
}

/// Sends each request that checks the epoch. Returns the endpoints' names with their responses.
async fn send_all_with_epoch(c: &Session, n: u64, epoch: Value) -> Vec<(&'static str, Reply)> {
    let body = json!({"epoch": epoch});
    let path = format!("{}/participants/q", c.path(n));
    vec![
        ("begin", c.raw.put(&c.path(n), body.clone()).await),
        ("prepare", c.post(n, "prepare", body.clone()).await),
        ("keep-alive", c.post(n, "keep-alive", body.clone()).await),
        ("abort", c.post(n, "abort", body.clone()).await),
        ("commit", c.post(n, "commit", body.clone()).await),
        ("register", c.raw.put(&path, body).await),
    ]
}

#[tokio::test]
async fn older_epoch_is_fenced_and_the_error_names_the_current_owner() {
    let (_ratifyd, _, new) = start_with_two_epochs().await;
    for (endpoint, reply) in send_all_with_epoch(&new, 7, json!(1)).await {
        let rejection = reply.rejected("FENCED");
        assert_eq!((&rejection["currentEpoch"], &rejection["owner"]), (&json!(2), &json!("owner 2")), "{endpoint}");
    }
    assert_eq!(new.get(7).await.ok(200)["state"], "OPEN");
    new.begin(8, json!({"epoch": 0})).await.rejected("FENCED");
}

/// Only a coordinator that has lost data can see an epoch that it has not issued.
#[tokio::test]
async fn newer_epoch_is_rejected_as_unknown() {
    let (_ratifyd, _, new) = start_with_two_epochs().await;
    for (_, reply) in send_all_with_epoch(&new, 7, json!(3)).await {
        reply.rejected("EPOCH_UNKNOWN");
    }
    assert_eq!(new.get(7).await.ok(200)["state"], "OPEN");
}

#[tokio::test]
async fn missing_epoch_is_an_invalid_argument_where_one_is_required() {
    let (_ratifyd, _, new) = start_with_two_epochs().await;
    for (endpoint, reply) in send_all_with_epoch(&new, 7, json!(null)).await {
        let rejection = reply.rejected("INVALID_ARGUMENT");
        assert!(rejection.detail().contains("epoch"), "{endpoint}: {}", rejection.text);
    }
    assert_eq!(new.get(7).await.ok(200)["state"], "OPEN");
}

#[tokio::test]
async fn decided_outcome_is_returned_for_any_epoch_and_any_request() {
    let (_ratifyd, _, new) = start_with_two_epochs().await;
    for epoch in [json!(1), json!(2), json!(99), json!(null)] {
        let body = || json!({"epoch": epoch.clone()});
        let mut summaries = Vec::new();
        for n in [3, 4, 5, 6] {
            summaries.push(summary(&new.commit(n, body()).await));
            summaries.push(summary(&new.post(n, "abort", body()).await));
            summaries.push(summary(&new.prepare(n, body()).await));
            summaries.push(summary(&new.begin(n, body()).await));
        }
        assert_eq!(
            summaries,
            [
                "202 COMMITTING replayed",
                "OUTCOME_COMMITTED (COMMITTING)",
                "200 COMMITTING replayed",
                "200 COMMITTING replayed",
                "OUTCOME_ABORTED (ABORTING)",
                "202 ABORTING replayed",
                "OUTCOME_ABORTED (ABORTING)",
                "200 ABORTING replayed",
                "200 COMMITTED replayed",
                "OUTCOME_COMMITTED (COMMITTED)",
                "200 COMMITTED replayed",
                "200 COMMITTED replayed",
                "OUTCOME_ABORTED (ABORTED)",
                "200 ABORTED replayed",
                "OUTCOME_ABORTED (ABORTED)",
                "200 ABORTED replayed",
            ],
            "epoch {epoch}"
        );
    }
}

#[tokio::test]
async fn commit_of_a_prepared_transaction_needs_no_epoch_but_rejects_a_wrong_one() {
    let (_ratifyd, old, new) = start_with_two_epochs().await;
    old.commit(2, json!({})).await.rejected("FENCED");
    new.commit(2, json!({"epoch": 3})).await.rejected("EPOCH_UNKNOWN");
    assert_eq!(summary(&new.commit(2, json!({"epoch": null})).await), "202 COMMITTING");
}

#[tokio::test]
async fn the_new_owner_commits_what_the_old_one_prepared() {
    let (_ratifyd, _, new) = start_with_two_epochs().await;
    assert_eq!(summary(&new.commit(2, json!({})).await), "202 COMMITTING");
    assert_eq!(new.get(2).await.ok(200)["epoch"], 1);
}

#[tokio::test]
async fn abort_of_a_prepared_transaction_needs_the_current_epoch() {
    let (_ratifyd, old, new) = start_with_two_epochs().await;
    old.abort(2).await.rejected("FENCED");
    new.post(2, "abort", json!({"epoch": null})).await.rejected("INVALID_ARGUMENT");
    assert_eq!(new.get(2).await.ok(200)["state"], "PREPARED");
    assert_eq!(summary(&new.abort(2).await), "202 ABORTING");
}

#[tokio::test]
async fn a_slow_prepare_of_the_old_owner_leaves_no_orphan() {
    let (_ratifyd, old, _) = start_with_two_epochs().await;
    let rejection = old.prepare(1, json!({})).await.rejected("OUTCOME_ABORTED");
    assert_eq!(rejection["txn"]["endReason"], "FENCED");
    old.begin(9, json!({})).await.rejected("FENCED");
    old.get(9).await.rejected("TXN_NOT_FOUND");
}

#[tokio::test]
async fn acks_need_no_epoch() {
    let (_ratifyd, old, _) = start_with_two_epochs().await;
    assert_eq!(summary(&old.ack(3, "p", "COMMITTED").await), "200 COMMITTED");
    assert_eq!(summary(&old.ack(4, "p", "ABORTED").await), "200 ABORTED");
}

#[tokio::test]
async fn unknown_id_is_not_found_with_any_epoch() {
    let (_ratifyd, _, new) = start_with_two_epochs().await;
    for epoch in [json!(1), json!(99), json!(null)] {
        new.commit(9, json!({"epoch": epoch})).await.rejected("TXN_NOT_FOUND");
        new.post(9, "abort", json!({"epoch": epoch})).await.rejected("TXN_NOT_FOUND");
        new.prepare(9, json!({"epoch": epoch})).await.rejected("TXN_NOT_FOUND");
    }
}

#[tokio::test]
async fn concurrent_opens_leave_exactly_one_owner() {
    let ratifyd = Ratifyd::start(Config::new()).await;
    let raw = ratifyd.raw();
    let opens = (1..=8).map(|n| {
        let raw = raw.clone();
        tokio::spawn(async move { Session::open(&raw, "c", n).await })
    });
    let mut sessions = Vec::new();
    for open in opens.collect::<Vec<_>>() {
        sessions.push(open.await.unwrap());
    }
    let mut epochs: Vec<_> = sessions.iter().map(|session| session.epoch).collect();
    epochs.sort_unstable();
    assert_eq!(epochs, (1..=8).collect::<Vec<_>>());
    for session in &sessions {
        let begun = session.begin(session.epoch, json!({})).await;
        assert_eq!(summary(&begun), if session.epoch == 8 { "201 OPEN" } else { "FENCED" });
    }
    assert_eq!(raw.get("/v1/txns").await.ok(200)["items"].as_array().unwrap().len(), 1);
    assert_eq!(raw.get("/v1/txns").await.ok(200)["items"][0]["txnId"], id(8));
}
