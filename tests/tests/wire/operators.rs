//! Tests two operator actions and the cleanup of idle clients.
//!
//! `resolve` decides a transaction without an epoch. `forget` reduces a client to a tombstone, which keeps its epoch
//! and the greatest id that it used, so that old requests are still rejected.

use ratified_tests::{
    compare::summary,
    config::Config,
    poll,
    process::Ratifyd,
    session::{Session, id, incarnation},
};
use serde_json::json;

#[tokio::test]
async fn resolve_needs_no_epoch_and_records_the_reason_operator() {
    let ratifyd = Ratifyd::start(Config::new()).await;
    let c = Session::open(&ratifyd.raw(), "c", 1).await;
    for n in 1..=3 {
        c.begin(n, json!({})).await.ok(201);
    }
    c.prepare(1, json!({})).await.ok(200);
    c.prepare(2, json!({})).await.ok(200);
    let committed = c.resolve(1, "COMMIT").await.ok(200);
    assert_eq!((&committed["state"], &committed["endReason"]), (&json!("COMMITTED"), &json!("OPERATOR")));
    assert_eq!(c.resolve(2, "ABORT").await.ok(200)["endReason"], "OPERATOR");
    assert_eq!(summary(&c.resolve(3, "COMMIT").await), "TXN_NOT_PREPARED (OPEN)");
    assert_eq!(summary(&c.resolve(3, "ABORT").await), "200 ABORTED");
    let rejection = c.commit(2, json!({})).await.rejected("OUTCOME_ABORTED");
    assert_eq!(rejection["txn"]["endReason"], "OPERATOR");
    ratifyd.until_logged(r#"actor="operator""#).await;
}

#[tokio::test]
async fn a_malformed_resolve_names_the_field() {
    let ratifyd = Ratifyd::start(Config::new()).await;
    let c = Session::open(&ratifyd.raw(), "c", 1).await;
    let path = format!("{}/resolve", c.path(1));
    for (body, field) in [
        (json!({"reason": "x"}), "outcome"),
        (json!({"outcome": "COMMITTED", "reason": "x"}), "outcome"),
        (json!({"outcome": "COMMIT"}), "reason"),
        (json!({"outcome": "COMMIT", "reason": "x".repeat(257)}), "reason"),
        (json!({"outcome": "COMMIT", "reason": "x", "actor": "x".repeat(257)}), "actor"),
        (json!({"outcome": "COMMIT", "reason": "x", "epoch": 1}), "epoch"),
    ] {
        let rejection = c.raw.post(&path, body.clone()).await.rejected("INVALID_ARGUMENT");
        assert!(rejection.detail().contains(field), "{body}: {}", rejection.text);
    }
}

#[tokio::test]
async fn a_client_with_unfinished_transactions_is_not_forgotten() {
    let ratifyd = Ratifyd::start(Config::new()).await;
    let c = Session::open(&ratifyd.raw(), "c", 1).await;
    let forget = || c.raw.post("/v1/clients/c/forget", json!({"reason": "moved"}));
    c.begin(1, json!({"participants": ["p"]})).await.ok(201);
    forget().await.rejected("CLIENT_BUSY");
    c.prepare(1, json!({})).await.ok(200);
    forget().await.rejected("CLIENT_BUSY");
    c.commit(1, json!({})).await.ok(202);
    forget().await.rejected("CLIENT_BUSY");
    c.ack(1, "p", "COMMITTED").await.ok(200);
    assert_eq!(forget().await.ok(200)["forgotten"], true);
    assert_eq!(forget().await.ok(200)["forgotten"], true);
    let rejection = c.raw.post("/v1/clients/c/forget", json!({})).await.rejected("INVALID_ARGUMENT");
    assert!(rejection.detail().contains("reason"), "{}", rejection.text);
}

#[tokio::test]
async fn forgotten_client_reports_its_old_ids_as_expired_across_restarts() {
    let mut ratifyd = Ratifyd::start(Config::new()).await;
    let c = Session::open(&ratifyd.raw(), "c", 1).await;
    for n in [3, 5] {
        c.begin(n, json!({})).await.ok(201);
        c.commit(n, json!({})).await.ok(200);
    }
    c.raw.post("/v1/clients/c/forget", json!({"reason": "moved"})).await.ok(200);
    for restarted in [false, true] {
        if restarted {
            ratifyd.crash().await;
        }
        for n in [1, 3, 5] {
            assert_eq!(summary(&c.get(n).await), "OUTCOME_EXPIRED");
            assert_eq!(summary(&c.commit(n, json!({})).await), "OUTCOME_EXPIRED");
        }
        assert_eq!(summary(&c.get(6).await), "TXN_NOT_FOUND");
        assert_eq!(summary(&c.begin(6, json!({})).await), "CLIENT_NOT_FOUND");
    }
    let recreated = Session::open(&c.raw, "c", 2).await;
    assert_eq!(recreated.epoch, 2);
    assert_eq!(summary(&recreated.begin(5, json!({})).await), "TXN_ID_TOO_OLD");
    assert_eq!(summary(&recreated.begin(6, json!({})).await), "201 OPEN");
    c.raw.post("/v1/clients/c/open", json!({"incarnation": incarnation(1), "create": true})).await.rejected("FENCED");
}

#[tokio::test]
async fn idle_client_without_transactions_or_outcomes_becomes_a_tombstone() {
    let config = Config::evicting(0).with("client_retention_hours", 0.000_000_3);
    let ratifyd = Ratifyd::start(config).await;
    let idle = Session::open(&ratifyd.raw(), "idle", 1).await;
    let busy = Session::open(&ratifyd.raw(), "busy", 2).await;
    let with_commit = Session::open(&ratifyd.raw(), "kept", 3).await;
    busy.begin(1, json!({"timeoutMs": 600_000})).await.ok(201);
    with_commit.begin(1, json!({})).await.ok(201);
    with_commit.commit(1, json!({})).await.ok(200);
    let items = poll::until("the idle client to be forgotten", || async {
        let items = idle.raw.get("/v1/clients").await.ok(200)["items"].clone();
        (items[1]["forgotten"] == true).then_some(items)
    })
    .await;
    let clients: Vec<_> = (0..3).map(|index| (&items[index]["clientName"], &items[index]["forgotten"])).collect();
    assert_eq!(
        clients,
        [(&json!("busy"), &json!(false)), (&json!("idle"), &json!(true)), (&json!("kept"), &json!(false))]
    );
    idle.raw.post("/v1/clients/idle/open", json!({"incarnation": incarnation(4)})).await.rejected("CLIENT_NOT_FOUND");
    assert_eq!(Session::open(&idle.raw, "idle", 4).await.epoch, 2);
    assert_eq!(busy.get(1).await.ok(200)["txnId"], id(1));
}
