//! Tests of batching, with a paused clock and a transport that holds each request until the test responds to it.
//!
//! A *call* is one operation, such as a commit. A *request* is one HTTP exchange, with a single call or a batch, and
//! occupies one of four *slots* while it is in flight. Calls are batched only if they queue behind such a request.
//!
//! In `respond(200, 1, body)` and `commit_all(1)`, 1 is the *load count*: the number of times that the coordinator's
//! store (its database) was started. A count that decreases means that the store was rolled back.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use ratified_protocol::{
    BeginRequest, ClientName, Code, CommitRequest, MAX_BATCH_BYTES, Payload, PrepareRequest, Problem, Txn, TxnId,
};
use serde_json::{Value, json};
use tokio::{
    sync::{mpsc, oneshot},
    task::JoinHandle,
};

use crate::{
    api::{ApiOptions, CoordinatorApi, StoreTracker, connection::transport::HttpTransport},
    backoff::{RetryDelays, RetryLimit},
    error::{ApiError, Cause},
};

const STORE: &str = "0190f2c4-7a61-4c3e-9d0a-0d0f6b1c2e3f";

/// A request in flight. Dropping it fails the request.
struct HeldRequest {
    path: String,
    /// The `Ratified-Known` header: the identity of the store as the client last saw it.
    known: Option<String>,
    body: Vec<u8>,
    response_sender: oneshot::Sender<Result<reqwest::Response, Cause>>,
}

impl HeldRequest {
    fn operations(&self) -> Vec<Value> {
        let body: Value = serde_json::from_slice(&self.body).unwrap();
        body["operations"].as_array().unwrap().clone()
    }

    /// Returns the client of each operation in a batch, in order.
    fn clients(&self) -> Vec<String> {
        self.operations().iter().map(|operation| operation["clientName"].as_str().unwrap().to_owned()).collect()
    }

    /// Responds as a coordinator whose store has been started `loads` times.
    fn respond(self, status: u16, loads: u64, body: &Value) {
        let response = http::Response::builder()
            .status(status)
            .header("ratified-store", format!("{STORE}.{loads}"))
            .body(serde_json::to_vec(body).unwrap())
            .unwrap();
        drop(self.response_sender.send(Ok(response.into())));
    }

    fn fail(self) {
        drop(self.response_sender.send(Err(Cause::new("cut"))));
    }

    /// Responds with COMMITTED to a single call, or to each call of a batch.
    fn commit_all(self, loads: u64) {
        if let Some(name) = self.path.strip_prefix("/v1/clients/").and_then(|rest| rest.split('/').next()) {
            let committed = txn(name, "COMMITTED");
            return self.respond(200, loads, &committed);
        }
        let result = |name: &String| json!({"status": 200, "txn": txn(name, "COMMITTED")});
        let results: Vec<_> = self.clients().iter().map(result).collect();
        self.respond(200, loads, &json!({ "results": results }));
    }
}

struct HoldingTransport(mpsc::UnboundedSender<HeldRequest>);

#[async_trait]
impl HttpTransport for HoldingTransport {
    async fn execute(&self, request: reqwest::Request) -> Result<reqwest::Response, Cause> {
        let (response_sender, response_receiver) = oneshot::channel();
        let path = request.url().path().to_owned();
        let known = request.headers().get("ratified-known").map(|value| value.to_str().unwrap().to_owned());
        let body = request.body().and_then(reqwest::Body::as_bytes).unwrap_or_default().to_vec();
        self.0
            .send(HeldRequest { path, known, body, response_sender })
            .map_err(|_| Cause::new("the test has ended"))?;
        response_receiver.await.map_err(|_| Cause::new("the test has dropped it"))?
    }
}

/// The HTTP client under test, and the requests that it sends.
struct Fixture {
    api: CoordinatorApi,
    sent: mpsc::UnboundedReceiver<HeldRequest>,
}

impl Fixture {
    fn new(options: ApiOptions) -> Self {
        let (sender, sent) = mpsc::unbounded_channel();
        let transport: Arc<dyn HttpTransport> = Arc::new(HoldingTransport(sender));
        Self { api: CoordinatorApi::with_transport("http://coordinator", options, transport).unwrap(), sent }
    }

    fn commit(&self, name: &str) -> JoinHandle<Result<Txn, ApiError>> {
        let api = self.api.clone();
        let name = name.parse::<ClientName>().unwrap();
        tokio::spawn(async move { api.commit(&name, id(), &CommitRequest::default(), None).await })
    }

    /// Runs all tasks until they block, and returns the requests that were sent since the last call.
    async fn all_sent(&mut self) -> Vec<HeldRequest> {
        for _ in 0..100 {
            tokio::task::yield_now().await;
        }
        std::iter::from_fn(|| self.sent.try_recv().ok()).collect()
    }

    async fn one_sent(&mut self) -> HeldRequest {
        let mut sent = self.all_sent().await;
        assert_eq!(sent.len(), 1, "{:?}", sent.iter().map(|held| &held.path).collect::<Vec<_>>());
        sent.remove(0)
    }

    /// Sends a commit of the client `first`, and queues a commit for each of `names` behind it. Returns the request in
    /// flight and the queued calls.
    async fn queue_behind_first(&mut self, names: &[&str]) -> (HeldRequest, Vec<JoinHandle<Result<Txn, ApiError>>>) {
        drop(self.commit("first"));
        let held = self.one_sent().await;
        assert_eq!(held.path, single_commit_path("first"));
        let calls: Vec<_> = names.iter().map(|name| self.commit(name)).collect();
        assert!(self.all_sent().await.is_empty(), "the other calls are queued");
        (held, calls)
    }
}

fn id() -> TxnId {
    "0190f2c4-7a61-7c3e-9d0a-0d0f6b1c2e3f".parse().unwrap()
}

/// Returns the client name `c{n}` for each number.
fn names(numbers: std::ops::Range<u32>) -> Vec<&'static str> {
    numbers.map(|n| &*format!("c{n}").leak()).collect()
}

/// Returns the path of a commit that is sent alone.
fn single_commit_path(name: &str) -> String {
    format!("/v1/clients/{name}/txns/{}/commit", id())
}

fn txn(name: &str, state: &str) -> Value {
    json!({"clientName": name, "txnId": id(), "state": state})
}

fn options() -> ApiOptions {
    let delays = RetryDelays { first: Duration::from_millis(1), longest: Duration::from_millis(2) };
    ApiOptions::default().delays(delays)
}

fn problem(code: Code) -> Value {
    serde_json::to_value(Problem::new(code, "scripted")).unwrap()
}

#[tokio::test(start_paused = true)]
async fn lone_call_is_sent_at_once_without_a_batch() {
    let mut fixture = Fixture::new(options());
    for _ in 0..2 {
        let call = fixture.commit("a");
        let held = fixture.one_sent().await;
        assert_eq!(held.path, single_commit_path("a"));
        held.respond(200, 1, &txn("a", "COMMITTED"));
        call.await.unwrap().unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn queued_calls_share_a_batch_and_get_their_own_results() {
    let mut fixture = Fixture::new(options());
    let (held, mut calls) = fixture.queue_behind_first(&["a", "b", "c"]).await;
    held.respond(200, 1, &txn("first", "COMMITTED"));
    let held = fixture.one_sent().await;
    assert_eq!(held.path, "/v1/batch");
    assert_eq!(held.operations()[0], json!({"clientName": "a", "op": "commit", "txnId": id()}));
    assert_eq!(held.clients(), ["a", "b", "c"]);
    held.respond(
        200,
        1,
        &json!({"results": [
            {"status": 200, "txn": txn("a", "COMMITTED")},
            {"status": 409, "problem": problem(Code::Fenced)},
            {"status": 503, "problem": problem(Code::StorageUnavailable)},
        ]}),
    );
    assert_eq!(calls.remove(0).await.unwrap().unwrap().client_name.as_str(), "a");
    assert_eq!(calls.remove(0).await.unwrap().unwrap_err().code(), Some(Code::Fenced));
    tokio::time::sleep(Duration::from_millis(5)).await;
    let held = fixture.one_sent().await;
    assert_eq!(held.path, single_commit_path("c"), "only the call that got a 503 is retried");
    held.respond(200, 1, &txn("c", "COMMITTED"));
    calls.remove(0).await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn single_queued_call_is_sent_alone_and_holds_the_slot() {
    let mut fixture = Fixture::new(options());
    let (held, mut calls) = fixture.queue_behind_first(&["a"]).await;
    held.fail();
    let held = fixture.one_sent().await;
    assert_eq!(held.path, single_commit_path("a"));
    calls.push(fixture.commit("b"));
    calls.push(fixture.commit("c"));
    // The call of `first` has failed, and its retry joins the queue too.
    tokio::time::sleep(Duration::from_millis(5)).await;
    assert!(fixture.all_sent().await.is_empty());
    held.respond(200, 1, &txn("a", "COMMITTED"));
    let held = fixture.one_sent().await;
    assert_eq!(held.clients(), ["b", "c", "first"]);
    held.commit_all(1);
    for call in calls {
        call.await.unwrap().unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn cancelled_call_is_not_sent() {
    let mut fixture = Fixture::new(options());
    let (held, mut calls) = fixture.queue_behind_first(&["a", "b", "c"]).await;
    calls.remove(1).abort();
    drop(held);
    let held = fixture.one_sent().await;
    // The call of `b` was cancelled. Dropping the held request has failed the call of `first`, which is retried last.
    assert_eq!(held.clients(), ["a", "c"]);
    // The batch releases its slot even though all its callers are cancelled.
    for call in calls {
        call.abort();
    }
    drop(held);
    tokio::time::sleep(Duration::from_millis(5)).await;
    let held = fixture.one_sent().await;
    assert_eq!(held.path, single_commit_path("first"));
}

#[tokio::test(start_paused = true)]
async fn batch_status_and_store_header_apply_to_every_call() {
    let mut fixture = Fixture::new(options());
    let (held, calls) = fixture.queue_behind_first(&["a", "b"]).await;
    // The client sees the load count 7. The batch then fails, and its retries get the lower count 6.
    held.respond(200, 7, &txn("first", "COMMITTED"));
    fixture.one_sent().await.respond(503, 7, &problem(Code::CoordinatorLoading));
    let mut store_changed_errors = 0;
    for mut call in calls {
        let result = loop {
            tokio::select! {
                result = &mut call => break result.unwrap(),
                held = fixture.sent.recv() => held.unwrap().commit_all(6),
            }
        };
        store_changed_errors += u32::from(matches!(result, Err(ApiError::StoreChanged { .. })));
    }
    assert_eq!(store_changed_errors, 2, "both retries detect the rolled-back store");
}

#[tokio::test(start_paused = true)]
async fn missing_batch_route_disables_batching() {
    let mut fixture = Fixture::new(options());
    let (held, calls) = fixture.queue_behind_first(&["a", "b"]).await;
    held.respond(200, 1, &txn("first", "COMMITTED"));
    fixture.one_sent().await.respond(404, 1, &problem(Code::RouteNotFound));
    for held in fixture.all_sent().await {
        let name = if held.path == single_commit_path("a") { "a" } else { "b" };
        assert_eq!(held.path, single_commit_path(name));
        held.respond(200, 1, &txn(name, "COMMITTED"));
    }
    for call in calls {
        call.await.unwrap().unwrap();
    }
    let calls = ["a", "b", "c"].map(|name| fixture.commit(name));
    let sent = fixture.all_sent().await;
    assert_eq!(sent.iter().map(|held| held.path.clone()).collect::<Vec<_>>(), ["a", "b", "c"].map(single_commit_path));
    drop((sent, calls));
}

#[tokio::test(start_paused = true)]
async fn rejected_batch_is_resent_as_single_calls_and_batching_continues() {
    // The last response has the status 200, but lacks the results of the two calls.
    for (status, body) in [(401, json!({})), (413, problem(Code::TooLarge)), (200, json!({"results": []}))] {
        let mut fixture = Fixture::new(options());
        let (held, calls) = fixture.queue_behind_first(&["a", "b"]).await;
        held.respond(200, 1, &txn("first", "COMMITTED"));
        fixture.one_sent().await.respond(status, 1, &body);
        let sent = fixture.all_sent().await;
        assert_eq!(
            sent.iter().map(|held| held.path.clone()).collect::<Vec<_>>(),
            ["a", "b"].map(single_commit_path),
            "{status}"
        );
        for (held, name) in sent.into_iter().zip(["a", "b"]) {
            held.respond(200, 1, &txn(name, "COMMITTED"));
        }
        for call in calls {
            call.await.unwrap().unwrap();
        }
        let (held, _calls) = fixture.queue_behind_first(&["a", "b"]).await;
        held.respond(200, 1, &txn("first", "COMMITTED"));
        assert_eq!(fixture.one_sent().await.path, "/v1/batch", "{status}");
    }
}

#[tokio::test(start_paused = true)]
async fn queued_calls_bypass_a_stalled_request() {
    let mut fixture = Fixture::new(options());
    let (stalled, calls) = fixture.queue_behind_first(&["a", "b"]).await;
    // A request counts as stalled after 250 ms without a response.
    tokio::time::sleep(Duration::from_millis(249)).await;
    assert!(fixture.all_sent().await.is_empty());
    tokio::time::sleep(Duration::from_millis(2)).await;
    let held = fixture.one_sent().await;
    assert_eq!(held.clients(), ["a", "b"]);
    held.commit_all(1);
    for call in calls {
        call.await.unwrap().unwrap();
    }
    drop(stalled);
}

#[tokio::test(start_paused = true)]
async fn four_requests_are_in_flight_at_most() {
    let mut fixture = Fixture::new(options());
    let mut stalled = Vec::new();
    // No request gets a response. Each stalls after 250 ms, which lets the next one start if a slot is free.
    for n in 0..8 {
        drop(fixture.commit(&format!("a{n}")));
        drop(fixture.commit(&format!("b{n}")));
        tokio::time::sleep(Duration::from_millis(300)).await;
        stalled.extend(fixture.all_sent().await);
    }
    assert_eq!(stalled.len(), 4);
}

#[tokio::test(start_paused = true)]
async fn sixteen_queued_calls_start_a_second_request_but_not_a_third() {
    let mut fixture = Fixture::new(options());
    let names = names(0..15);
    let (first, mut calls) = fixture.queue_behind_first(&names).await;
    calls.push(fixture.commit("c15"));
    let second = fixture.one_sent().await;
    assert_eq!(second.clients().len(), 16);
    // Two requests are now active, so these 64 calls wait.
    calls.extend((16..80).map(|n| fixture.commit(&format!("c{n}"))));
    assert!(fixture.all_sent().await.is_empty());
    first.respond(200, 1, &txn("first", "COMMITTED"));
    // A batch takes half of all outstanding calls: here 16 in flight and 64 waiting. The next one takes the other 24.
    let third = fixture.one_sent().await;
    assert_eq!(third.clients().len(), 40, "half of the 80 outstanding calls");
    second.commit_all(1);
    let fourth = fixture.one_sent().await;
    assert_eq!(fourth.clients().len(), 24);
    third.commit_all(1);
    fourth.commit_all(1);
    for call in calls {
        call.await.unwrap().unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn fifteen_queued_calls_wait_until_no_request_is_active() {
    let mut fixture = Fixture::new(options());
    let (first, mut calls) = fixture.queue_behind_first(&names(0..15)).await;
    calls.push(fixture.commit("c15"));
    let second = fixture.one_sent().await;
    calls.extend((16..31).map(|n| fixture.commit(&format!("c{n}"))));
    assert!(fixture.all_sent().await.is_empty());
    second.commit_all(1);
    assert!(fixture.all_sent().await.is_empty(), "15 calls are too few for a second request");
    first.respond(200, 1, &txn("first", "COMMITTED"));
    let third = fixture.one_sent().await;
    assert_eq!(third.clients().len(), 15);
    third.commit_all(1);
    for call in calls {
        call.await.unwrap().unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn calls_of_one_client_stay_in_order() {
    let mut fixture = Fixture::new(options());
    // Queue 15 calls, one of them for `first`, which already has a call in flight. The 16th starts a second request,
    // which must leave out the call of `first`.
    let (first, _calls) = fixture.queue_behind_first(&[vec!["first", "a"], names(0..13)].concat()).await;
    drop(fixture.commit("a"));
    let second = fixture.one_sent().await;
    assert_eq!(second.clients(), [vec!["a"], names(0..13), vec!["a"]].concat(), "`first` is in flight");
    // Queue another call for `a`, which is now in flight, and 15 for new clients.
    for name in [vec!["a"], names(20..35)].concat() {
        drop(fixture.commit(name));
    }
    assert!(fixture.all_sent().await.is_empty());
    first.respond(200, 1, &txn("first", "COMMITTED"));
    let third = fixture.one_sent().await;
    assert_eq!(third.clients(), [vec!["first"], names(20..35)].concat(), "`a` is in flight");
    second.commit_all(1);
    assert!(fixture.all_sent().await.is_empty());
    third.commit_all(1);
    // The remaining call of `a` had to wait until no request was active.
    assert_eq!(fixture.one_sent().await.path, single_commit_path("a"));
}

#[tokio::test(start_paused = true)]
async fn batch_is_limited_to_a_thousand_calls_and_eight_mebibytes() {
    let mut fixture = Fixture::new(options());
    let (first, _calls) = fixture.queue_behind_first(&[]).await;
    // The limit on calls. Of these 2017, the first 16 start a second request. The others wait, and then form two full
    // batches and one single call.
    for name in names(0..2017) {
        drop(fixture.commit(name));
    }
    let second = fixture.one_sent().await;
    assert_eq!(second.operations().len(), 16);
    first.respond(200, 1, &txn("first", "COMMITTED"));
    let third = fixture.one_sent().await;
    assert_eq!(third.operations().len(), 1000);
    second.commit_all(1);
    let fourth = fixture.one_sent().await;
    assert_eq!(fourth.operations().len(), 1000);
    third.commit_all(1);
    fourth.commit_all(1);
    assert_eq!(fixture.one_sent().await.path, single_commit_path("c2016"));

    // The limit on bytes. After the second request has taken 16 calls, 200 prepares of 64 KiB each are waiting.
    let mut fixture = Fixture::new(options());
    let (first, _calls) = fixture.queue_behind_first(&[]).await;
    let request = PrepareRequest { payload: Some(Payload::new(vec![7; 65_536])), ..PrepareRequest::default() };
    for name in names(0..216) {
        let api = fixture.api.clone();
        let request = request.clone();
        let name: ClientName = name.parse().unwrap();
        tokio::spawn(async move { api.prepare(&name, id(), &request).await });
    }
    let _second = fixture.one_sent().await;
    first.respond(200, 1, &txn("first", "COMMITTED"));
    let held = fixture.one_sent().await;
    // Each operation has 87,384 bytes of base64 and a few other fields, so 95 of them fit into 8 MiB.
    assert_eq!(held.operations().len(), 95);
    assert!(held.body.len() <= MAX_BATCH_BYTES && held.body.len() > MAX_BATCH_BYTES - 90_000, "{}", held.body.len());
}

#[tokio::test(start_paused = true)]
async fn result_with_an_omitted_payload_is_fetched_again_alone() {
    let mut fixture = Fixture::new(options());
    let (held, mut calls) = fixture.queue_behind_first(&["a", "b"]).await;
    held.respond(200, 1, &txn("first", "COMMITTED"));
    let mut without_payload = txn("b", "COMMITTED");
    without_payload["payloadOmitted"] = true.into();
    let results = json!([{"status": 200, "txn": txn("a", "COMMITTED")}, {"status": 200, "txn": without_payload}]);
    fixture.one_sent().await.respond(200, 1, &json!({ "results": results }));
    let held = fixture.one_sent().await;
    assert_eq!(held.path, single_commit_path("b"));
    let mut with_payload = txn("b", "COMMITTED");
    // The single byte 7 in base64.
    with_payload["payload"] = "Bw==".into();
    held.respond(200, 1, &with_payload);
    assert_eq!(calls.remove(1).await.unwrap().unwrap().payload, Some(Payload::new(vec![7])));
}

#[tokio::test(start_paused = true)]
async fn calls_with_different_known_stores_are_not_batched() {
    let mut fixture = Fixture::new(options());
    let nonce = "0190f2c47a614c3e9d0a000000000001";
    let (held, _calls) = fixture.queue_behind_first(&["a"]).await;
    // `other` shares the fixture's queues, but sends a `Ratified-Known` header: the store's id, load count and random
    // nonce. A request has only one set of headers, so its call does not wait for the held request.
    let other = CoordinatorApi { store_tracker: StoreTracker::default(), ..fixture.api.clone() };
    other.expect_store(&format!("{STORE}.1.{nonce}").parse().unwrap()).unwrap();
    let name: ClientName = "b".parse().unwrap();
    tokio::spawn(async move { other.commit(&name, id(), &CommitRequest::default(), None).await });
    let other_held = fixture.one_sent().await;
    assert_eq!((other_held.path.as_str(), held.known.as_deref()), (single_commit_path("b").as_str(), None));
    assert_eq!(other_held.known.as_deref(), Some(format!("{STORE}.1.{nonce}").as_str()));
}

#[tokio::test(start_paused = true)]
async fn calls_are_sent_alone_if_batching_is_disabled_or_they_long_poll() {
    let mut fixture = Fixture::new(options().batching(false));
    let calls = ["a", "b", "c"].map(|name| fixture.commit(name));
    assert_eq!(fixture.all_sent().await.len(), 3);
    drop(calls);
    let mut fixture = Fixture::new(options());
    let (_held, _calls) = fixture.queue_behind_first(&[]).await;
    let api = fixture.api.clone();
    let name = "a".parse::<ClientName>().unwrap();
    tokio::spawn(async move { api.get(&name, id(), Some(Duration::from_secs(5))).await });
    assert_eq!(fixture.all_sent().await.len(), 1, "a long poll goes alone");
}

#[tokio::test(start_paused = true)]
async fn queued_call_fails_at_its_deadline() {
    let mut fixture = Fixture::new(options());
    let (_held, _calls) = fixture.queue_behind_first(&[]).await;
    let deadline = tokio::time::Instant::now() + Duration::from_millis(100);
    let api = CoordinatorApi { retry_limit: RetryLimit::Until(deadline), ..fixture.api.clone() };
    let name: ClientName = "a".parse().unwrap();
    let result = api.begin(&name, id(), &BeginRequest::default()).await;
    assert!(matches!(result, Err(ApiError::Unavailable { .. })), "{result:?}");
    assert!(fixture.all_sent().await.is_empty());
}
