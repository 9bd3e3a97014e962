//! Sends random concurrent requests to a coordinator that a test may kill at any moment.
//!
//! Each client name has one or two owner tasks, which run transactions, and one participant task, which acknowledges
//! their outcomes. The [`oracle`](crate::oracle) checks every response. After a restart, [`Load::verify`] reads the
//! transactions back to detect lost writes.

mod classify;
mod worker;

use std::sync::{
    Arc, Mutex,
    atomic::{AtomicBool, AtomicU64, Ordering},
};

use serde_json::json;
use tokio::task::JoinSet;

pub use classify::{begin_body, payload_of, prepare_body};

use self::classify::classify;
use crate::{
    oracle::{Counts, Oracle, Request, Response, State},
    poll,
    raw::{NoResponse, Raw, Reply},
    session::id,
};

/// How many transactions of each client [`Load::verify_newest`] reads. One kill affects fewer than this.
const NEWEST_PER_CLIENT: usize = 100;

/// The parameters of a load.
#[derive(Debug, Clone, Copy)]
pub struct Mix {
    /// The seed of the random choices.
    pub seed: u64,
    /// The number of clients with one owner.
    pub clients: u64,
    /// The number of clients with two owners, which keep fencing each other.
    pub contested: u64,
    /// How many commits and how many aborts the coordinator retains for each client, or `None` if it retains all.
    pub keep: Option<usize>,
}

/// The state that all tasks of a load share.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) raw: Raw,
    pub(crate) oracle: Mutex<Oracle>,
    pub(crate) violations: Mutex<Vec<String>>,
    pub(crate) responses: AtomicU64,
    pub(crate) next_incarnation: AtomicU64,
    pub(crate) stop: AtomicBool,
}

/// A running load.
#[derive(Debug)]
pub struct Load {
    shared: Arc<Shared>,
    tasks: JoinSet<()>,
}

impl Load {
    /// Starts the load.
    pub fn start(raw: Raw, mix: Mix) -> Self {
        let shared = Arc::new(Shared {
            raw,
            oracle: Mutex::new(Oracle::new(mix.keep)),
            violations: Mutex::default(),
            responses: AtomicU64::new(0),
            next_incarnation: AtomicU64::new(1),
            stop: AtomicBool::new(false),
        });
        let mut tasks = JoinSet::new();
        for index in 0..mix.clients + mix.contested {
            let client = format!("load.{index}");
            let next_number = Arc::new(AtomicU64::new(1));
            let owners = if index < mix.clients { 1 } else { 2 };
            for owner in 0..owners {
                let seed = mix.seed.wrapping_mul(1_000_003).wrapping_add(index * 10 + owner);
                tasks.spawn(worker::run_owner(shared.clone(), client.clone(), next_number.clone(), seed));
            }
            tasks.spawn(worker::run_participant(shared.clone(), client, mix.seed ^ index));
        }
        Self { shared, tasks }
    }

    /// Returns the number of responses so far.
    pub fn responses(&self) -> u64 {
        self.shared.responses.load(Ordering::Relaxed)
    }

    /// Returns the oracle's counts.
    ///
    /// # Panics
    /// If a task has panicked.
    pub fn counts(&self) -> Counts {
        self.shared.oracle.lock().unwrap().counts()
    }

    /// Waits for `count` more responses.
    ///
    /// # Panics
    /// If a response contradicts the oracle, or the wait times out.
    pub async fn until_responses(&self, count: u64) {
        let goal = self.responses() + count;
        poll::until_some("more responses", || {
            self.assert_no_violation();
            (self.responses() >= goal).then_some(())
        })
        .await;
    }

    /// Reads back every transaction that is not known to have expired, and checks the responses.
    ///
    /// # Panics
    /// If any response so far contradicts the oracle.
    pub async fn verify(&self) {
        self.read_back(usize::MAX).await;
        self.assert_no_violation();
    }

    /// Like [`verify`](Self::verify), but reads only the unfinished and the newest transactions of each client.
    ///
    /// These include all that changed since the last kill. Without eviction that is enough: an older transaction that
    /// was lost stays lost, so a final `verify` finds it.
    ///
    /// # Panics
    /// If any response so far contradicts the oracle.
    pub async fn verify_newest(&self) {
        self.read_back(NEWEST_PER_CLIENT).await;
        self.assert_no_violation();
    }

    /// Like [`verify`](Self::verify), but returns the violations so far instead of panicking.
    ///
    /// # Panics
    /// If a task has panicked.
    pub async fn violations(&self) -> Vec<String> {
        self.read_back(usize::MAX).await;
        self.shared.violations.lock().unwrap().clone()
    }

    /// Reads back each client's unfinished transactions and its `newest` latest ones.
    async fn read_back(&self, newest: usize) {
        let all = self.shared.oracle.lock().unwrap().all();
        for (client, txns) in all {
            let to_read: Vec<_> = {
                let oracle = self.shared.oracle.lock().unwrap();
                let first_new = txns.len().saturating_sub(newest);
                let needs_read = |index: usize, txn: u64| match oracle.furthest_state(&client, txn) {
                    State::Expired => false,
                    State::Ended(_) => index >= first_new,
                    _ => true,
                };
                txns.into_iter()
                    .enumerate()
                    .filter(|(index, txn)| needs_read(*index, *txn))
                    .map(|(_, txn)| txn)
                    .collect()
            };
            for chunk in to_read.chunks(1000) {
                self.shared.read_batch(&client, chunk).await;
            }
        }
    }

    /// Stops the load, and waits for its last responses.
    ///
    /// # Panics
    /// If any response so far contradicts the oracle.
    pub async fn stop(&mut self) {
        self.shared.stop.store(true, Ordering::Relaxed);
        while let Some(result) = self.tasks.join_next().await {
            result.unwrap();
        }
        self.assert_no_violation();
    }

    fn assert_no_violation(&self) {
        let violations = self.shared.violations.lock().unwrap();
        assert!(violations.is_empty(), "{} violations; the first is:\n{}", violations.len(), violations[0]);
    }
}

impl Shared {
    pub(crate) fn is_stopped(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    /// Sends a request about one transaction, and checks the response with the oracle. After a violation, it records
    /// the violation and returns `Unknown`.
    pub(crate) async fn call(
        &self,
        client: &str,
        txn: u64,
        request: Request,
        send: impl AsyncFnOnce(&Raw) -> Result<Reply, NoResponse>,
    ) -> Response {
        let call = self.oracle.lock().unwrap().on_request(client, txn, request);
        let reply = send(&self.raw).await;
        let response = match &reply {
            Ok(reply) => {
                self.responses.fetch_add(1, Ordering::Relaxed);
                classify(request, txn, reply.status, &reply.json)
            }
            Err(_) => Ok(Response::Unknown),
        };
        let checked = response.and_then(|response| {
            let checked = self.oracle.lock().unwrap().on_response(&call, response);
            checked.map(|()| response).map_err(|violation| violation.to_string())
        });
        checked.unwrap_or_else(|violation| {
            let reply =
                reply.map_or_else(|error| error.to_string(), |reply| format!("{} {}", reply.status, reply.text));
            self.report(format!("{violation}\n{client}/{txn} {request:?}: {reply}"));
            Response::Unknown
        })
    }

    /// Reads transactions in one batch request, and checks each result with the oracle.
    async fn read_batch(&self, client: &str, txns: &[u64]) {
        let calls: Vec<_> = {
            let mut oracle = self.oracle.lock().unwrap();
            txns.iter().map(|txn| oracle.on_request(client, *txn, Request::Read)).collect()
        };
        let operations: Vec<_> = txns.iter().map(|txn| json!({"op": "get", "txnId": id(*txn)})).collect();
        let body = json!({"operations": operations, "ordered": false});
        let path = format!("/v1/clients/{client}/batch");
        let Ok(reply) = self.raw.try_call("POST", &path, Some(&body)).await else { return };
        if reply.code() == "CLIENT_NOT_FOUND" && calls.is_empty() {
            return;
        }
        let items = reply.json["results"].as_array().cloned().unwrap_or_default();
        if items.len() != txns.len() {
            self.report(format!("{client}: a batch of {} reads got the response {}", txns.len(), reply.text));
        }
        for ((call, txn), item) in calls.iter().zip(txns).zip(&items) {
            let body = if item["problem"].is_object() { &item["problem"] } else { &item["txn"] };
            let status = item["status"].as_u64().and_then(|s| u16::try_from(s).ok()).unwrap_or_default();
            let checked = classify(Request::Read, *txn, status, body).and_then(|response| {
                self.oracle.lock().unwrap().on_response(call, response).map_err(|violation| violation.to_string())
            });
            if let Err(violation) = checked {
                self.report(format!("{violation}\n{client}/{txn}: {item}"));
            }
        }
    }

    /// Records a violation. The test fails when it next checks the load.
    pub(crate) fn report(&self, violation: String) {
        self.violations.lock().unwrap().push(violation);
    }
}
