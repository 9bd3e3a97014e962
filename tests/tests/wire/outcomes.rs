//! The outcome table: the response to each request in each state of a transaction.
//!
//! Each `*_in_every_state` test is one row, and lists its expected responses in the order of `STATES`. `replayed` marks
//! a retry that changed nothing. An error code is followed by the state that the response reports, if any.

use ratified_tests::{compare::summary, config::Config, process::Ratifyd, raw::Reply, session::Session};
use serde_json::{Value, json};

/// The columns of the table. An `absent` id was never begun. An `evicted` id is too old for its outcome to be known.
const STATES: [&str; 9] =
    ["OPEN", "OPEN requirePrepare", "PREPARED", "COMMITTING", "COMMITTED", "ABORTING", "ABORTED", "absent", "evicted"];
/// The client's `evictedThrough`: the coordinator reports all ids up to this one as expired.
const EVICTED: u64 = 100;

/// A coordinator with one client, and counters that give each cell of the table its own transaction id.
struct Table {
    _ratifyd: Ratifyd,
    c: Session,
    last_id: u64,
    last_evicted_id: u64,
}

impl Table {
    async fn new() -> Self {
        let ratifyd = Ratifyd::start(Config::new()).await;
        let c = Session::open(&ratifyd.raw(), "c", 1).await;
        // Forgetting the client evicts every id up to its newest one.
        c.begin(EVICTED, json!({})).await.ok(201);
        c.abort(EVICTED).await.ok(200);
        c.raw.post("/v1/clients/c/forget", json!({"reason": "test"})).await.ok(200);
        let c = Session::open(&c.raw, "c", 2).await;
        Self { _ratifyd: ratifyd, c, last_id: EVICTED, last_evicted_id: 0 }
    }

    /// Returns the number of a new transaction in this state. Decided transactions have the participant `p`.
    async fn create_in_state(&mut self, state: &str) -> u64 {
        if state == "evicted" {
            self.last_evicted_id += 1;
            return self.last_evicted_id;
        }
        self.last_id += 1;
        let c = &self.c;
        let n = self.last_id;
        if state == "absent" {
            return n;
        }
        let needs_participant = matches!(state, "COMMITTING" | "COMMITTED" | "ABORTING" | "ABORTED");
        let participants = if needs_participant { vec!["p"] } else { vec![] };
        let body = json!({"participants": participants, "requirePrepare": state.ends_with("requirePrepare")});
        c.begin(n, body).await.ok(201);
        match state {
            "PREPARED" => drop(c.prepare(n, prepare_body()).await.ok(200)),
            "COMMITTING" | "COMMITTED" => drop(c.commit(n, json!({})).await.ok(202)),
            "ABORTING" | "ABORTED" => drop(c.abort(n).await.ok(202)),
            _ => {}
        }
        if matches!(state, "COMMITTED" | "ABORTED") {
            c.ack(n, "p", state).await.ok(200);
        }
        n
    }

    /// Sends a request for a transaction in each of the `STATES`, and returns the summaries of the responses.
    async fn row(&mut self, send: impl AsyncFn(&Session, u64) -> Reply) -> Vec<String> {
        let mut summaries = Vec::new();
        for state in STATES {
            let n = self.create_in_state(state).await;
            let reply = send(&self.c, n).await;
            summaries.push(summary(&reply));
        }
        summaries
    }
}

fn prepare_body() -> Value {
    json!({"checkpointId": 7, "payload": "aGFuZGxl"})
}

#[tokio::test]
async fn commit_in_every_state() {
    let mut table = Table::new().await;
    assert_eq!(
        table.row(async |c, n| c.commit(n, json!({})).await).await,
        [
            "200 COMMITTED",
            "TXN_NOT_PREPARED (OPEN)",
            "200 COMMITTED",
            "202 COMMITTING replayed",
            "200 COMMITTED replayed",
            "OUTCOME_ABORTED (ABORTING)",
            "OUTCOME_ABORTED (ABORTED)",
            "TXN_NOT_FOUND",
            "OUTCOME_EXPIRED",
        ]
    );
}

#[tokio::test]
async fn abort_in_every_state() {
    let mut table = Table::new().await;
    assert_eq!(
        table.row(async |c, n| c.abort(n).await).await,
        [
            "200 ABORTED",
            "200 ABORTED",
            "200 ABORTED",
            "OUTCOME_COMMITTED (COMMITTING)",
            "OUTCOME_COMMITTED (COMMITTED)",
            "202 ABORTING replayed",
            "200 ABORTED replayed",
            "TXN_NOT_FOUND",
            "OUTCOME_EXPIRED",
        ]
    );
}

#[tokio::test]
async fn an_abort_of_an_absent_id_stores_nothing() {
    let mut table = Table::new().await;
    let n = table.create_in_state("absent").await;
    table.c.abort(n).await.rejected("TXN_NOT_FOUND");
    table.c.begin(n, json!({})).await.ok(201);
    assert_eq!(table.c.commit(n, json!({})).await.ok(200)["state"], "COMMITTED");
}

#[tokio::test]
async fn get_in_every_state() {
    let mut table = Table::new().await;
    assert_eq!(
        table.row(async |c, n| c.get(n).await).await,
        [
            "200 OPEN",
            "200 OPEN",
            "200 PREPARED",
            "200 COMMITTING",
            "200 COMMITTED",
            "200 ABORTING",
            "200 ABORTED",
            "TXN_NOT_FOUND",
            "OUTCOME_EXPIRED",
        ]
    );
}

#[tokio::test]
async fn begin_with_other_parameters_in_every_state() {
    let mut table = Table::new().await;
    assert_eq!(
        table.row(async |c, n| c.begin(n, json!({"timeoutMs": 59_999})).await).await,
        [
            "TXN_ID_REUSED (OPEN)",
            "TXN_ID_REUSED (OPEN)",
            "TXN_ID_REUSED (PREPARED)",
            "200 COMMITTING replayed",
            "200 COMMITTED replayed",
            "200 ABORTING replayed",
            "200 ABORTED replayed",
            "201 OPEN",
            "TXN_ID_TOO_OLD",
        ]
    );
}

#[tokio::test]
async fn begin_with_the_default_parameters_in_every_state() {
    let mut table = Table::new().await;
    let body = json!({"timeoutMs": 60_000, "requirePrepare": false, "participants": [], "labels": {}});
    assert_eq!(
        table.row(async |c, n| c.begin(n, body.clone()).await).await,
        [
            "200 OPEN replayed",
            "TXN_ID_REUSED (OPEN)",
            "200 PREPARED replayed",
            "200 COMMITTING replayed",
            "200 COMMITTED replayed",
            "200 ABORTING replayed",
            "200 ABORTED replayed",
            "201 OPEN",
            "TXN_ID_TOO_OLD",
        ]
    );
}

#[tokio::test]
async fn prepare_in_every_state() {
    let mut table = Table::new().await;
    assert_eq!(
        table.row(async |c, n| c.prepare(n, prepare_body()).await).await,
        [
            "200 PREPARED",
            "200 PREPARED",
            "200 PREPARED replayed",
            "200 COMMITTING replayed",
            "200 COMMITTED replayed",
            "OUTCOME_ABORTED (ABORTING)",
            "OUTCOME_ABORTED (ABORTED)",
            "TXN_NOT_FOUND",
            "OUTCOME_EXPIRED",
        ]
    );
}

#[tokio::test]
async fn keep_alive_in_every_state() {
    let mut table = Table::new().await;
    assert_eq!(
        table.row(async |c, n| c.keep_alive(n).await).await,
        [
            "200 OPEN",
            "200 OPEN",
            "200 PREPARED",
            "200 COMMITTING replayed",
            "200 COMMITTED replayed",
            "OUTCOME_ABORTED (ABORTING)",
            "OUTCOME_ABORTED (ABORTED)",
            "TXN_NOT_FOUND",
            "OUTCOME_EXPIRED",
        ]
    );
}

#[tokio::test]
async fn registration_of_a_new_name_in_every_state() {
    let mut table = Table::new().await;
    assert_eq!(
        table.row(async |c, n| c.register(n, "q").await).await,
        [
            "201 OPEN",
            "201 OPEN",
            "INVALID_TXN_STATE (PREPARED)",
            "INVALID_TXN_STATE (COMMITTING)",
            "INVALID_TXN_STATE (COMMITTED)",
            "INVALID_TXN_STATE (ABORTING)",
            "INVALID_TXN_STATE (ABORTED)",
            "TXN_NOT_FOUND",
            "OUTCOME_EXPIRED",
        ]
    );
}

#[tokio::test]
async fn ack_of_a_commit_in_every_state() {
    let mut table = Table::new().await;
    assert_eq!(
        table.row(async |c, n| c.ack(n, "p", "COMMITTED").await).await,
        [
            "INVALID_TXN_STATE (OPEN)",
            "INVALID_TXN_STATE (OPEN)",
            "INVALID_TXN_STATE (PREPARED)",
            "200 COMMITTED",
            "200 COMMITTED replayed",
            "INVALID_TXN_STATE (ABORTING)",
            "INVALID_TXN_STATE (ABORTED)",
            "TXN_NOT_FOUND",
            "OUTCOME_EXPIRED",
        ]
    );
}

#[tokio::test]
async fn ack_of_an_abort_in_every_state() {
    let mut table = Table::new().await;
    assert_eq!(
        table.row(async |c, n| c.ack(n, "p", "ABORTED").await).await,
        [
            "INVALID_TXN_STATE (OPEN)",
            "INVALID_TXN_STATE (OPEN)",
            "INVALID_TXN_STATE (PREPARED)",
            "INVALID_TXN_STATE (COMMITTING)",
            "INVALID_TXN_STATE (COMMITTED)",
            "200 ABORTED",
            "200 ABORTED replayed",
            "TXN_NOT_FOUND",
            "OUTCOME_EXPIRED",
        ]
    );
}

#[tokio::test]
async fn resolve_to_commit_in_every_state() {
    let mut table = Table::new().await;
    assert_eq!(
        table.row(async |c, n| c.resolve(n, "COMMIT").await).await,
        [
            "TXN_NOT_PREPARED (OPEN)",
            "TXN_NOT_PREPARED (OPEN)",
            "200 COMMITTED",
            "202 COMMITTING replayed",
            "200 COMMITTED replayed",
            "OUTCOME_ABORTED (ABORTING)",
            "OUTCOME_ABORTED (ABORTED)",
            "TXN_NOT_FOUND",
            "OUTCOME_EXPIRED",
        ]
    );
}

#[tokio::test]
async fn resolve_to_abort_in_every_state() {
    let mut table = Table::new().await;
    assert_eq!(
        table.row(async |c, n| c.resolve(n, "ABORT").await).await,
        [
            "200 ABORTED",
            "200 ABORTED",
            "200 ABORTED",
            "OUTCOME_COMMITTED (COMMITTING)",
            "OUTCOME_COMMITTED (COMMITTED)",
            "202 ABORTING replayed",
            "200 ABORTED replayed",
            "TXN_NOT_FOUND",
            "OUTCOME_EXPIRED",
        ]
    );
}

#[tokio::test]
async fn preserver_lookup_in_every_state() {
    let mut table = Table::new().await;
    assert_eq!(
        table.row(async |c, n| c.preserved(n).await).await,
        [
            "INVALID_TXN_STATE (OPEN)",
            "INVALID_TXN_STATE (OPEN)",
            "INVALID_TXN_STATE (PREPARED)",
            "200 COMMITTED",
            "200 COMMITTED",
            "200 ABORTED",
            "200 ABORTED",
            "TXN_NOT_FOUND",
            "OUTCOME_EXPIRED",
        ]
    );
}

#[tokio::test]
async fn every_request_for_an_unknown_client_gets_client_not_found() {
    let ratifyd = Ratifyd::start(Config::new()).await;
    let c = Session { raw: ratifyd.raw(), client: "stranger".to_owned(), epoch: 1 };
    for reply in [
        c.begin(1, json!({})).await,
        c.prepare(1, json!({})).await,
        c.commit(1, json!({})).await,
        c.abort(1).await,
        c.keep_alive(1).await,
        c.get(1).await,
        c.register(1, "p").await,
        c.ack(1, "p", "COMMITTED").await,
        c.resolve(1, "ABORT").await,
        c.batch(json!([]), true).await,
        c.preserver().await,
        c.preserved(1).await,
        c.raw.post("/v1/clients/stranger/forget", json!({"reason": "test"})).await,
    ] {
        let _ = reply.rejected("CLIENT_NOT_FOUND");
    }
}
