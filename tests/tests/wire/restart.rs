//! Tests that the coordinator's state survives a restart, after SIGKILL and after SIGTERM.
//!
//! `populate` creates a transaction in every state, and `read_all` reads all of them back.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, clippy::panic, reason = "a failure here is a failed test")]

use ratified_tests::{
    compare::summary,
    config::Config,
    process::Ratifyd,
    sample::{populate, read_all, without_countdowns},
    session::{Session, id, incarnation},
};
use serde_json::json;

#[tokio::test]
async fn responses_are_unchanged_after_sigkill() {
    let mut ratifyd = Ratifyd::start(Config::new()).await;
    let c = populate(&ratifyd).await;
    let before = read_all(&c).await;
    for _ in 0..3 {
        ratifyd.crash().await;
        assert_eq!(read_all(&c).await, before);
    }
}

#[tokio::test]
async fn responses_are_unchanged_after_sigterm() {
    let mut ratifyd = Ratifyd::start(Config::new()).await;
    let c = populate(&ratifyd).await;
    let before = read_all(&c).await;
    for _ in 0..2 {
        assert_eq!(ratifyd.terminate().await.code(), Some(0));
        ratifyd.start_again().await;
        assert_eq!(read_all(&c).await, before);
    }
}

#[tokio::test]
async fn retried_open_gets_the_same_response_after_a_restart() {
    let mut ratifyd = Ratifyd::start(Config::new()).await;
    let c = populate(&ratifyd).await;
    let open = || c.raw.post("/v1/clients/c/open", json!({"incarnation": incarnation(2)}));
    let before = without_countdowns(open().await.ok(200).json);
    assert_eq!((&before["epoch"], before["unfinished"].as_array().unwrap().len()), (&json!(2), 7));
    ratifyd.crash().await;
    assert_eq!(without_countdowns(open().await.ok(200).json), before);
    c.raw.post("/v1/clients/c/open", json!({"incarnation": incarnation(1)})).await.rejected("FENCED");
    assert_eq!(Session::open(&c.raw, "c", 4).await.epoch, 3);
}

#[tokio::test]
async fn every_start_increments_the_load_count_in_the_store_header() {
    let mut ratifyd = Ratifyd::start(Config::new()).await;
    let c = Session::open(&ratifyd.raw(), "c", 1).await;
    let store = c.raw.get("/v1").await.header("ratified-store").unwrap();
    let cluster = store.split('.').next().unwrap();
    assert_eq!(store, format!("{cluster}.1"));
    for loads in 2..=4 {
        if loads % 2 == 0 {
            ratifyd.kill();
        } else {
            ratifyd.terminate().await;
        }
        ratifyd.start_again().await;
        let store = c.raw.get("/v1").await.header("ratified-store").unwrap();
        assert_eq!(store, format!("{cluster}.{loads}"));
    }
}

#[tokio::test]
async fn restart_renews_the_timeouts_of_open_and_prepared_transactions() {
    let mut ratifyd = Ratifyd::start(Config::new()).await;
    let c = Session::open(&ratifyd.raw(), "c", 1).await;
    c.begin(1, json!({"timeoutMs": 600_000})).await.ok(201);
    c.begin(2, json!({})).await.ok(201);
    c.prepare(2, json!({"preparedTimeoutMs": 600_000})).await.ok(200);
    let remaining = async |n: u64| c.get(n).await.ok(200)["deadlineInMs"].as_u64().unwrap();
    ratified_tests::poll::until("some time to pass", || async { (remaining(1).await < 599_000).then_some(()) }).await;
    let before = (remaining(1).await, remaining(2).await);
    ratifyd.crash().await;
    let after = (remaining(1).await, remaining(2).await);
    assert!(after.0 > before.0 && after.1 > before.1, "{after:?} > {before:?}");
}

#[tokio::test]
async fn transactions_continue_after_a_crash_between_any_two_steps() {
    let mut ratifyd = Ratifyd::start(Config::new()).await;
    let c = populate(&ratifyd).await;
    ratifyd.crash().await;
    assert_eq!(summary(&c.ack(3, "p", "COMMITTED").await), "200 COMMITTED");
    assert_eq!(summary(&c.prepare(2, json!({"checkpointId": 2, "payload": "dHdv"})).await), "200 PREPARED replayed");
    ratifyd.crash().await;
    assert_eq!(summary(&c.commit(3, json!({})).await), "200 COMMITTED replayed");
    assert_eq!(summary(&c.commit(2, json!({})).await), "202 COMMITTING");
    ratifyd.crash().await;
    assert_eq!(summary(&c.commit(2, json!({})).await), "202 COMMITTING replayed");
    assert_eq!(summary(&c.abort(2).await), "OUTCOME_COMMITTED (COMMITTING)");
    for participant in ["p", "q"] {
        c.ack(2, participant, "COMMITTED").await.ok(200);
    }
    ratifyd.crash().await;
    assert_eq!(summary(&c.get(2).await), "200 COMMITTED");
}

#[tokio::test]
async fn eviction_follows_a_changed_configuration_and_survives_a_restart() {
    let mut ratifyd = Ratifyd::start(Config::new()).await;
    let c = Session::open(&ratifyd.raw(), "c", 1).await;
    for n in 1..=10 {
        c.begin(n, json!({})).await.ok(201);
        if n % 2 == 0 {
            c.commit(n, json!({})).await.ok(200);
        } else {
            c.abort(n).await.ok(200);
        }
    }
    ratifyd.configure(&Config::evicting(2));
    ratifyd.crash().await;
    let kept = ratified_tests::poll::until("the eviction of the older outcomes", || async {
        let kept = c.preserver().await.ok(200);
        (kept["outcomes"].as_array().unwrap().len() == 4).then_some(kept)
    })
    .await;
    let ids: Vec<_> = kept["outcomes"].as_array().unwrap().iter().map(|outcome| &outcome["txnId"]).collect();
    assert_eq!(ids, [&json!(id(10)), &json!(id(9)), &json!(id(8)), &json!(id(7))]);
    assert_eq!(kept["evictedThrough"], id(6));
    ratifyd.crash().await;
    assert_eq!(summary(&c.get(6).await), "OUTCOME_EXPIRED");
    assert_eq!(summary(&c.get(7).await), "200 ABORTED");
}
