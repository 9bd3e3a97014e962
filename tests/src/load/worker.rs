//! The tasks of a load. An owner opens a client and runs transactions at random. A participant polls for the client's
//! decisions and acknowledges them.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use rand::{RngExt, SeedableRng, rngs::StdRng};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::{
    Shared,
    classify::{begin_body, classify, payload_of, prepare_body},
};
use crate::{
    oracle::{OpenResponse, Outcome, Request, Response, State},
    poll,
    session::{id, incarnation},
};

/// The maximum number of undecided transactions of one owner.
const MAX_UNDECIDED: usize = 8;
/// How often a task checks whether the coordinator has restarted.
const READY_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Simulates the successive processes of one job.
struct Owner {
    shared: Arc<Shared>,
    client: String,
    /// The number of the client's next transaction. The owners of a client share this counter.
    next_number: Arc<AtomicU64>,
    rng: StdRng,
    epoch: u64,
    /// The transactions that this owner began, and whose outcome it has not seen yet.
    undecided: BTreeSet<u64>,
    /// The number of this owner's latest transaction.
    newest: u64,
}

/// Opens the client and runs transactions until the load stops. Reopens the client after it is fenced, and at random.
pub(super) async fn run_owner(shared: Arc<Shared>, client: String, next_number: Arc<AtomicU64>, seed: u64) {
    let rng = StdRng::seed_from_u64(seed);
    let mut owner = Owner { shared, client, next_number, rng, epoch: 0, undecided: BTreeSet::new(), newest: 0 };
    while !owner.shared.is_stopped() {
        if owner.open().await {
            owner.run_transactions().await;
        }
    }
}

impl Owner {
    /// Opens the client as a new incarnation, and retries with the same incarnation until the result is known. Returns
    /// `false` if the `open` was fenced or the load stopped.
    async fn open(&mut self) -> bool {
        let incarnation_number = self.shared.next_incarnation.fetch_add(1, Ordering::Relaxed);
        let sent = self.shared.oracle.lock().unwrap().on_open_request(&self.client, incarnation_number);
        let body = json!({"incarnation": incarnation(incarnation_number), "create": true});
        let path = format!("/v1/clients/{}/open", self.client);
        while !self.shared.is_stopped() {
            let Ok(reply) = self.shared.raw.try_call("POST", &path, Some(&body)).await else {
                wait_for_coordinator(&self.shared).await;
                continue;
            };
            self.shared.responses.fetch_add(1, Ordering::Relaxed);
            if reply.code() == "FENCED" {
                self.shared.oracle.lock().unwrap().on_open_fenced(&sent);
                return false;
            }
            if reply.status != 200 {
                if !matches!(reply.status, 429 | 503) {
                    self.shared.report(format!("unexpected response to open: {}", reply.text));
                }
                wait_for_coordinator(&self.shared).await;
                continue;
            }
            self.epoch = reply["epoch"].as_u64().unwrap_or_default();
            let response = OpenResponse {
                epoch: self.epoch,
                newest: number_of(&reply["newestTxnId"]),
                last_committed: number_of(&reply["lastCommitted"]["txnId"]),
            };
            let checked = self.shared.oracle.lock().unwrap().on_open_response(&sent, &response);
            if let Err(violation) = checked {
                self.shared.report(format!("{violation}\n{}", reply.text));
            }
            self.check_unfinished(&reply["unfinished"]);
            return true;
        }
        false
    }

    /// Validates the unfinished transactions in a response to `open`.
    fn check_unfinished(&self, unfinished: &Value) {
        for txn in unfinished.as_array().into_iter().flatten() {
            let n = number_of(&txn["txnId"]).unwrap_or_default();
            // Newer responses may have arrived before this list, so each entry is validated without the oracle.
            if let Err(violation) = classify(Request::Read, n, 200, txn) {
                self.shared.report(format!("open lists {txn}: {violation}"));
            }
        }
    }

    /// Sends random requests. Returns when the owner is fenced or the load stops, and at random to simulate a restart
    /// of the job.
    async fn run_transactions(&mut self) {
        while !self.shared.is_stopped() {
            let response = match self.rng.random_range(0..100) {
                0 => return,
                1..30 if self.undecided.len() < MAX_UNDECIDED => self.begin().await,
                1..75 => self.advance().await,
                75..85 => self.batch().await,
                _ => self.repeat_request().await,
            };
            match response {
                Response::Fenced => return,
                Response::Unknown => wait_for_coordinator(&self.shared).await,
                Response::Acknowledged(_) | Response::Rejected(_) => {}
            }
        }
    }

    fn new_number(&mut self) -> u64 {
        self.newest = self.next_number.fetch_add(1, Ordering::Relaxed);
        self.newest
    }

    async fn begin(&mut self) -> Response {
        let n = self.new_number();
        self.undecided.insert(n);
        self.send(n, Request::Begin).await
    }

    /// Prepares, commits or aborts a random undecided transaction. Begins one if there is none.
    async fn advance(&mut self) -> Response {
        let index = self.rng.random_range(0..self.undecided.len().max(1));
        let Some(n) = self.undecided.iter().nth(index).copied() else { return self.begin().await };
        let request = match self.rng.random_range(0..10) {
            0..4 => Request::Prepare,
            4..9 => Request::Commit,
            _ => Request::Abort,
        };
        let response = self.send(n, request).await;
        match response {
            Response::Acknowledged(state) | Response::Rejected(state)
                if state.outcome().is_some() || state == State::Absent =>
            {
                self.undecided.remove(&n);
            }
            _ => {}
        }
        response
    }

    /// Sends a random request about a recent transaction in any state, like a retry or a late duplicate.
    async fn repeat_request(&mut self) -> Response {
        let oldest = self.newest.saturating_sub(40).max(1);
        let n = self.rng.random_range(oldest..=self.newest.max(oldest));
        let request = match self.rng.random_range(0..8) {
            0 => Request::Begin,
            1 => Request::Prepare,
            2..5 => Request::Commit,
            5 => Request::Abort,
            _ => Request::Read,
        };
        // The transaction may belong to the client's other owner, in which case a commit or an abort can decide it.
        self.send(n, request).await
    }

    /// Begins, prepares and commits a transaction in one batch, which is one durable write. Returns the last result.
    async fn batch(&mut self) -> Response {
        let n = self.new_number();
        let client = self.client.clone();
        let epoch = self.epoch;
        let steps = [Request::Begin, Request::Prepare, Request::Commit];
        let bodies = [begin_body(&client, n, epoch), prepare_body(n, Some(epoch)), prepare_body(n, Some(epoch))];
        let operations: Vec<_> = ["begin", "prepare", "commit"]
            .iter()
            .zip(bodies)
            .map(|(op, mut body)| {
                body["op"] = json!(op);
                body["txnId"] = json!(id(n));
                body
            })
            .collect();
        let calls: Vec<_> = {
            let mut oracle = self.shared.oracle.lock().unwrap();
            steps.iter().map(|request| oracle.on_request(&client, n, *request)).collect()
        };
        let path = format!("/v1/clients/{client}/batch");
        let body = json!({"operations": operations});
        let reply = self.shared.raw.try_call("POST", &path, Some(&body)).await;
        let items =
            reply.map(|reply| reply.json["results"].as_array().cloned().unwrap_or_default()).unwrap_or_default();
        let mut last = Response::Unknown;
        for (index, (call, request)) in calls.iter().zip(steps).enumerate() {
            let response = items.get(index).map_or(Ok(Response::Unknown), |item| {
                let body = if item["problem"].is_object() { &item["problem"] } else { &item["txn"] };
                let status = item["status"].as_u64().and_then(|s| u16::try_from(s).ok()).unwrap_or_default();
                classify(request, n, status, body)
            });
            let checked = response.and_then(|response| {
                last = response;
                self.shared
                    .oracle
                    .lock()
                    .unwrap()
                    .on_response(call, response)
                    .map_err(|violation| violation.to_string())
            });
            if let Err(violation) = checked {
                self.shared.report(format!("{violation}\n{client}/{n}: {items:?}"));
            }
        }
        if !items.is_empty() {
            self.shared.responses.fetch_add(1, Ordering::Relaxed);
        }
        last
    }

    async fn send(&self, n: u64, request: Request) -> Response {
        let path = format!("/v1/clients/{}/txns/{}", self.client, id(n));
        let epoch = self.epoch;
        let (method, path, body) = match request {
            Request::Begin => ("PUT", path, Some(begin_body(&self.client, n, epoch))),
            Request::Prepare => ("POST", format!("{path}/prepare"), Some(prepare_body(n, Some(epoch)))),
            Request::Commit => ("POST", format!("{path}/commit"), Some(prepare_body(n, Some(epoch)))),
            Request::Abort => ("POST", format!("{path}/abort"), Some(json!({"epoch": epoch}))),
            Request::Ack(_) | Request::Read => ("GET", path, None),
        };
        self.shared.call(&self.client, n, request, async |raw| raw.try_call(method, &path, body.as_ref()).await).await
    }
}

/// Polls for a client's decisions and acknowledges them. It skips some at random, so that they stay unfinished for a
/// while. The participant has the same name as the client.
pub(super) async fn run_participant(shared: Arc<Shared>, client: String, seed: u64) {
    let mut rng = StdRng::seed_from_u64(seed);
    let path = format!("/v1/participants/{client}/decisions?waitMs=50");
    while !shared.is_stopped() {
        let Ok(reply) = shared.raw.try_call("GET", &path, None).await else {
            wait_for_coordinator(&shared).await;
            continue;
        };
        let decisions = reply.json["decisions"].as_array().cloned().unwrap_or_default();
        for decision in decisions.iter().filter(|_| rng.random_bool(0.7)).take(16) {
            if shared.is_stopped() || acknowledge(&shared, &client, decision).await == Response::Unknown {
                break;
            }
        }
    }
}

async fn acknowledge(shared: &Shared, client: &str, decision: &Value) -> Response {
    let n = number_of(&decision["txnId"]).unwrap_or_default();
    let name = decision["outcome"].as_str().unwrap_or_default();
    let outcome = if name == "COMMITTED" { Outcome::Committed } else { Outcome::Aborted };
    if outcome == Outcome::Committed && decision["payload"] != payload_of(n) {
        shared.report(format!("a decision without its payload: {decision}"));
    }
    let path = format!("/v1/clients/{client}/txns/{}/participants/{client}/ack", id(n));
    let body = json!({"outcome": name});
    shared.call(client, n, Request::Ack(outcome), async |raw| raw.try_call("POST", &path, Some(&body)).await).await
}

/// Returns the number in a transaction id. This is the inverse of [`id`].
fn number_of(id: &Value) -> Option<u64> {
    u64::from_str_radix(id.as_str()?.get(24..)?, 16).ok()
}

/// Waits until the coordinator is ready or the load stops. All tasks wait at the same time, so polling without the
/// extra sleep would double the coordinator's startup time.
async fn wait_for_coordinator(shared: &Shared) {
    poll::until("the coordinator to restart", || async {
        if shared.is_stopped() {
            return Some(());
        }
        let reply = shared.raw.try_call("GET", "/readyz", None).await;
        if reply.is_ok_and(|reply| reply.status == 200) {
            return Some(());
        }
        sleep(READY_POLL_INTERVAL).await;
        None
    })
    .await;
}
