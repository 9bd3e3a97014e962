//! Tests of retries, response validation and failover, against local HTTP servers that return scripted responses.
//!
//! A coordinator identifies its store (its database) in the `Ratified-Store` header, as `<uuid>.<loads>`, or as
//! `<uuid>.<partition>:<loads>` in a cluster. The *load count* is the number of times that the store was started, and
//! `Ratified-Load` has a random *nonce* of the latest start. The client sends both back in `Ratified-Known`. A lower
//! count, or another nonce for the same count, reveals a rollback.
//!
//! In `coordinator_response(200, 1, body)`, 200 is the HTTP status and 1 is the load count.

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex},
    time::Duration,
};

use ratified_protocol::{BeginRequest, Code, CommitRequest, Epoch, OpenRequest, Problem, TxnId};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpListener,
};

use super::{connection::response::MAX_RESPONSE_BYTES, *};
use crate::{ClientName, Outcome, TxnState, backoff::RetryDelays};

const STORE: &str = "0190f2c4-7a61-4c3e-9d0a-0d0f6b1c2e3f";
const ID: &str = "0190f2c4-7a61-7c3e-9d0a-0d0f6b1c2e3f";

/// Writes the next scripted response on each connection, and records the requests.
struct ScriptedServer {
    url: String,
    /// The request line and the body of each request.
    requests: Arc<Mutex<Vec<String>>>,
    /// The `Ratified-Known` header of each request.
    known_headers: Arc<Mutex<Vec<Option<String>>>>,
    /// The `traceparent` header of each request.
    traces: Arc<Mutex<Vec<Option<String>>>>,
}

impl ScriptedServer {
    async fn start(script: Vec<String>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        // `/below` is a path prefix, as behind a reverse proxy. Every request must keep it.
        let url = format!("http://{}/below", listener.local_addr().unwrap());
        let requests = Arc::new(Mutex::new(Vec::new()));
        let known_headers = Arc::new(Mutex::new(Vec::new()));
        let traces = Arc::new(Mutex::new(Vec::new()));
        let server =
            Self { url, requests: requests.clone(), known_headers: known_headers.clone(), traces: traces.clone() };
        tokio::spawn(async move {
            let mut script = VecDeque::from(script);
            loop {
                let (mut socket, _) = listener.accept().await.unwrap();
                let (request, [known, trace]) = read_request(&mut socket).await;
                requests.lock().unwrap().push(request);
                known_headers.lock().unwrap().push(known);
                traces.lock().unwrap().push(trace);
                let Some(response) = script.pop_front() else { return };
                socket.write_all(response.as_bytes()).await.unwrap();
            }
        });
        server
    }

    fn api(&self) -> CoordinatorApi {
        let delays = RetryDelays { first: Duration::from_millis(1), longest: Duration::from_millis(2) };
        let options = ApiOptions::default().delays(delays);
        CoordinatorApi::with_options(&self.url, options).unwrap()
    }

    fn requests(&self) -> Vec<String> {
        self.requests.lock().unwrap().clone()
    }
}

/// Reads one request. Returns its request line and body, and its `Ratified-Known` and `traceparent` headers.
async fn read_request(socket: &mut tokio::net::TcpStream) -> (String, [Option<String>; 2]) {
    let mut bytes = Vec::new();
    loop {
        let text = String::from_utf8_lossy(&bytes).into_owned();
        if let Some((head, body)) = text.split_once("\r\n\r\n") {
            let length =
                head.lines().find_map(|l| l.strip_prefix("content-length: ")).map_or(0, |n| n.parse().unwrap());
            if body.len() >= length {
                let header = |name| head.lines().find_map(|l| l.strip_prefix(name)).map(ToOwned::to_owned);
                let headers = ["ratified-known: ", "traceparent: "].map(header);
                return (format!("{} {body}", head.lines().next().unwrap()), headers);
            }
        }
        let mut chunk = [0; 4096];
        let read = socket.read(&mut chunk).await.unwrap();
        assert!(read > 0, "the caller hung up");
        bytes.extend_from_slice(&chunk[..read]);
    }
}

/// Formats a response with only the given extra headers, as a proxy might send it.
fn http(status: u16, headers: &str, body: &str) -> String {
    format!("HTTP/1.1 {status} X\r\nconnection: close\r\ncontent-length: {}\r\n{headers}\r\n{body}", body.len())
}

/// Formats a coordinator's response, whose store has been started `loads` times.
fn coordinator_response(status: u16, loads: u64, body: &str) -> String {
    http(status, &format!("ratified-store: {STORE}.{loads}\r\n"), body)
}

fn problem(code: Code) -> String {
    serde_json::to_string(&Problem::new(code, "scripted")).unwrap()
}

fn txn(state: &str) -> String {
    format!(r#"{{"clientName":"job.0","txnId":"{ID}","state":"{state}"}}"#)
}

fn client_and_id() -> (ClientName, TxnId) {
    ("job.0".parse().unwrap(), ID.parse().unwrap())
}

async fn commit(api: &CoordinatorApi) -> Result<ratified_protocol::Txn, ApiError> {
    let (name, id) = client_and_id();
    api.commit(&name, id, &CommitRequest::default(), Some(Duration::from_millis(1500))).await
}

#[tokio::test]
async fn commit_is_retried_after_every_kind_of_invalid_response() {
    let html = "<html><body>Welcome to our hotel</body></html>";
    // Changing the last digits of `ID` makes this a response for another transaction.
    let other_id = txn("COMMITTED").replace("2e3f", "2e40");
    let script = vec![
        // The connection is closed without a response.
        String::new(),
        // Bodies that are no transaction.
        coordinator_response(200, 1, html),
        coordinator_response(200, 1, ""),
        coordinator_response(200, 1, "{}"),
        // Another transaction, another client, and two states that cannot follow a commit.
        coordinator_response(200, 1, &other_id),
        coordinator_response(200, 1, &txn("COMMITTED").replace("job.0", "job.1")),
        coordinator_response(200, 1, &txn("OPEN")),
        coordinator_response(200, 1, &txn("ABORTED")),
        // A truncated body: the extra digit announces more bytes than are sent.
        coordinator_response(200, 1, &txn("COMMITTED")).replace("content-length: ", "content-length: 9"),
        // A success without the `Ratified-Store` header.
        http(200, "", &txn("COMMITTED")),
        // Rejections by a proxy, and a missing permission.
        http(404, "", html),
        http(302, "location: /elsewhere\r\n", ""),
        http(401, "", html),
        coordinator_response(403, 1, &problem(Code::Forbidden)),
        // Retryable statuses.
        http(408, "", html),
        http(500, "", html),
        http(502, "retry-after: 0\r\n", html),
        coordinator_response(500, 1, &problem(Code::TxnNotFound)),
        coordinator_response(503, 1, &problem(Code::CoordinatorLoading)),
        coordinator_response(429, 1, &problem(Code::Overloaded)),
        // The only valid response.
        coordinator_response(202, 1, &txn("COMMITTING")),
    ];
    let script_length = script.len();
    let server = ScriptedServer::start(script).await;
    let done = commit(&server.api()).await.unwrap();
    assert_eq!(done.state, TxnState::Committing);
    let requests = server.requests();
    assert_eq!(requests.len(), script_length);
    let line = format!("POST /below/v1/clients/job.0/txns/{ID}/commit?waitMs=1500 HTTP/1.1 {{}}");
    assert!(requests.iter().all(|request| *request == line), "{requests:?}");
}

#[tokio::test]
async fn oversized_response_is_discarded_and_retried() {
    let oversized = coordinator_response(200, 1, &" ".repeat(MAX_RESPONSE_BYTES + 1));
    let largest_allowed =
        coordinator_response(200, 1, &format!("{}{}", " ".repeat(MAX_RESPONSE_BYTES - 200), txn("COMMITTED")));
    let server = ScriptedServer::start(vec![oversized, largest_allowed]).await;
    assert_eq!(commit(&server.api()).await.unwrap().state, TxnState::Committed);
    assert_eq!(server.requests().len(), 2);
}

/// A proxy's error page, even a 404, reveals nothing about the transaction.
#[tokio::test]
async fn proxy_rejection_fails_a_get_at_once_and_a_commit_at_the_deadline() {
    // The page contains a terminal control code, which the error message must escape.
    let html = "<html>\u{1b}[2J";
    for status in [302, 400, 401, 403, 404, 405, 409, 410, 413, 421] {
        let server = ScriptedServer::start(vec![http(status, "", html); 60]).await;
        let mut api = server.api();
        let (name, id) = client_and_id();
        let error = api.get(&name, id, None).await.unwrap_err();
        assert_eq!(error.code(), None);
        let text = format!(
            "get was answered by something that is not the coordinator: status {status}, \"<html>\\\\x1b[2J\". Nothing"
        );
        assert!(error.to_string().starts_with(&text), "{error}");
        assert_eq!(server.requests().len(), 1);
        api.options.call_deadline = Duration::from_millis(20);
        let error = commit(&api).await.unwrap_err();
        assert!(matches!(error, ApiError::NotTheCoordinator { call: "commit", .. }), "{error}");
        assert!(server.requests().len() > 2);
    }
}

#[tokio::test]
async fn missing_permission_fails_a_get_at_once_and_a_commit_retries_until_it_is_granted() {
    // The script has 60 rejections, and then a success. Only a missing permission is retried past the call deadline, so
    // only then does the commit reach the 61st response.
    for (code, commit_succeeds) in [(Code::Unauthenticated, true), (Code::Forbidden, true), (Code::CrossOrigin, false)]
    {
        let mut script = vec![http(code.status(), "", &problem(code)); 60];
        script.push(coordinator_response(200, 1, &txn("COMMITTED")));
        let server = ScriptedServer::start(script).await;
        let mut api = server.api();
        let (name, id) = client_and_id();
        assert_eq!(api.get(&name, id, None).await.unwrap_err().code(), Some(code));
        assert_eq!(server.requests().len(), 1);
        api.options.call_deadline = Duration::from_millis(5);
        assert_eq!(commit(&api).await.is_ok(), commit_succeeds, "{code:?}");
        assert_eq!(server.requests().len() == 61, commit_succeeds);
    }
}

#[tokio::test]
async fn unknown_codes_and_states_are_handled_by_http_status() {
    let unknown_problem = |status: u16| {
        format!(r#"{{"status":{status},"code":"MOON_IS_FULL","retryable":false,"final":true,"detail":"d","more":1}}"#)
    };
    let script = vec![
        coordinator_response(503, 1, &unknown_problem(503)),
        coordinator_response(429, 1, &unknown_problem(429)),
        coordinator_response(409, 1, &unknown_problem(409)),
    ];
    let server = ScriptedServer::start(script).await;
    let error = commit(&server.api()).await.unwrap_err();
    assert_eq!(error.to_string(), "the coordinator rejected the request: MOON_IS_FULL: d");
    assert_eq!((error.code(), server.requests().len()), (None, 3));

    // `SEALED` is a state that this release does not know.
    let server = ScriptedServer::start(vec![coordinator_response(202, 1, &txn("SEALED"))]).await;
    assert_eq!(commit(&server.api()).await.unwrap().state.to_string(), "SEALED");
}

#[tokio::test]
async fn request_carries_the_current_trace_context() {
    let server = ScriptedServer::start(vec![coordinator_response(200, 1, &txn("COMMITTED")); 2]).await;
    let span = Arc::new(Mutex::new(None));
    let current = span.clone();
    let options = ApiOptions::default().tracer(Tracer::new(move || *current.lock().unwrap()));
    let api = CoordinatorApi::with_options(&server.url, options).unwrap();
    commit(&api).await.unwrap();
    let text = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
    *span.lock().unwrap() = text.parse().ok();
    commit(&api).await.unwrap();
    assert_eq!(*server.traces.lock().unwrap(), [None, Some(text.to_owned())]);
}

#[tokio::test]
async fn request_carries_the_known_store() {
    const NONCE: &str = "6ba7b8109dad41d180b400c04fd430c8";
    let headers = format!("ratified-store: {STORE}.7\r\nratified-load: {NONCE}\r\n");
    // The same load count with another nonce: the store was rolled back and started again.
    let changed = format!("ratified-store: {STORE}.7\r\nratified-load: 7ba7b8109dad41d180b400c04fd430c8\r\n");
    let script = vec![http(200, &headers, &txn("COMMITTED")), http(409, &changed, &problem(Code::StoreChanged))];
    let server = ScriptedServer::start(script).await;
    let api = server.api();
    commit(&api).await.unwrap();
    let error = commit(&api).await.unwrap_err().to_string();
    let text = format!(
        "the coordinator's store was {STORE}.7.{NONCE} and now is {STORE}.7.7ba7b8109dad41d180b400c04fd430c8: an older \
         copy"
    );
    assert!(error.starts_with(&text), "{error}");
    assert!(matches!(commit(&api).await, Err(ApiError::StoreChanged { .. })));
    let known: Vec<_> = server.known_headers.lock().unwrap().clone();
    assert_eq!(known, [None, Some(format!("{STORE}.7.{NONCE}"))]);
}

#[tokio::test]
async fn coordinator_rejection_is_returned_without_a_retry() {
    for code in [Code::OutcomeAborted, Code::OutcomeExpired, Code::TxnNotFound, Code::Fenced, Code::EpochUnknown] {
        let server = ScriptedServer::start(vec![coordinator_response(code.status(), 1, &problem(code))]).await;
        assert_eq!(commit(&server.api()).await.unwrap_err().code(), Some(code));
        assert_eq!(server.requests().len(), 1);
    }
}

#[tokio::test]
async fn rejection_for_another_transaction_is_retried() {
    let other_txn: ratified_protocol::Txn = serde_json::from_str(&txn("ABORTED").replace("2e3f", "2e40")).unwrap();
    let problem = Problem::new(Code::OutcomeAborted, "scripted").with_txn(other_txn);
    let mismatched = coordinator_response(409, 1, &serde_json::to_string(&problem).unwrap());
    let server = ScriptedServer::start(vec![mismatched, coordinator_response(200, 1, &txn("COMMITTED"))]).await;
    assert_eq!(commit(&server.api()).await.unwrap().state, TxnState::Committed);
}

#[tokio::test]
async fn begin_gives_up_at_its_deadline_and_commit_does_not() {
    let (name, id) = client_and_id();
    let server = ScriptedServer::start(vec![http(500, "", ""); 50]).await;
    let mut api = server.api();
    api.options.call_deadline = Duration::from_millis(20);
    let error = api.begin(&name, id, &BeginRequest::default()).await.unwrap_err();
    assert!(matches!(error, ApiError::Unavailable { call: "begin", attempts: 1.., .. }), "{error}");

    let mut script = vec![http(500, "", ""); 50];
    script.push(coordinator_response(200, 1, &txn("COMMITTED")));
    let server = ScriptedServer::start(script).await;
    let mut api = server.api();
    api.options.call_deadline = Duration::from_millis(20);
    assert!(commit(&api).await.is_ok());
    assert_eq!(server.requests().len(), 51);
}

fn loads(store: &StoreIdentity) -> u64 {
    store.max_load_count()
}

#[tokio::test]
async fn rolled_back_store_fails_all_later_calls() {
    let script = vec![coordinator_response(200, 7, &txn("COMMITTED")), coordinator_response(200, 6, &txn("COMMITTED"))];
    let server = ScriptedServer::start(script).await;
    let api = server.api();
    assert!(commit(&api).await.is_ok());
    assert_eq!(api.known_store().map(|s| loads(&s)), Some(7));
    assert!(matches!(commit(&api).await, Err(ApiError::StoreChanged { known, met })
            if loads(&known) == 7 && loads(&met) == 6));
    assert!(matches!(commit(&api.clone()).await, Err(ApiError::StoreChanged { .. })));
    assert_eq!(server.requests().len(), 2);
}

#[tokio::test]
async fn a_rejected_credential_does_not_show_a_replaced_store() {
    let server = ScriptedServer::start(vec![coordinator_response(403, 7, &problem(Code::Forbidden))]).await;
    let (name, id) = client_and_id();
    let error = server.api().get(&name, id, None).await.unwrap_err();
    assert!(error.code() == Some(Code::Forbidden) && !error.is_store_replaced(), "{error}");
}

#[tokio::test]
async fn store_other_than_the_expected_one_fails_the_call() {
    let server = ScriptedServer::start(vec![coordinator_response(200, 7, &txn("COMMITTED"))]).await;
    let api = server.api();
    api.expect_store(&"1190f2c4-7a61-4c3e-9d0a-0d0f6b1c2e3f.1".parse().unwrap()).unwrap();
    assert!(matches!(commit(&api).await, Err(ApiError::StoreChanged { .. })));
}

#[tokio::test]
async fn open_response_for_another_client_is_retried() {
    let open_response = |client: &str| {
        let unfinished = txn("PREPARED").replace("job.0", client);
        let body = format!(
            "{{\"epoch\":2,\"previousEpoch\":1,\"previousOwner\":null,\"unfinished\":[{unfinished}],\
             \"lastCommitted\":null,\"newestTxnId\":null,\"evictedThrough\":null}}"
        );
        coordinator_response(200, 1, &body)
    };
    let server = ScriptedServer::start(vec![open_response("job.1"), open_response("job.0")]).await;
    let incarnation = ratified_protocol::Incarnation::new(uuid::Uuid::from_u128(5));
    let request = OpenRequest { incarnation, owner: None, create: false, generation: None, if_epoch: None };
    let (name, _) = client_and_id();
    assert_eq!(server.api().open(&name, &request).await.unwrap().epoch, Epoch::new(2));
    let line = "POST /below/v1/clients/job.0/open HTTP/1.1 {\"incarnation\":\"00000000-0000-0000-0000-000000000005\",\
         \"create\":false}";
    assert_eq!(server.requests(), [line, line]);
}

#[tokio::test]
async fn an_ack_names_participant_and_outcome() {
    let server = ScriptedServer::start(vec![coordinator_response(200, 1, &txn("COMMITTING"))]).await;
    let (name, id) = client_and_id();
    server.api().ack(&name, id, &(&name).into(), Outcome::Committed).await.unwrap();
    let line =
        format!(r#"POST /below/v1/clients/job.0/txns/{ID}/participants/job.0/ack HTTP/1.1 {{"outcome":"COMMITTED"}}"#);
    assert_eq!(server.requests(), [line]);
}

#[tokio::test]
async fn listings_carry_their_query() {
    let body = format!(r#"{{"items":[{}],"nextPageToken":"x"}}"#, txn("PREPARED"));
    let server = ScriptedServer::start(vec![coordinator_response(200, 1, &body)]).await;
    let query = TxnQuery {
        state: Some(TxnState::Prepared),
        client: Some(client_and_id().0),
        older_than: Some(Duration::from_secs(2)),
        page_token: Some("a=b&c".to_owned()),
        ..TxnQuery::default()
    };
    let list = server.api().txns(&query).await.unwrap();
    assert_eq!((list.items.len(), list.next_page_token.as_deref()), (1, Some("x")));
    let line = "GET /below/v1/txns?state=PREPARED&client=job.0&olderThanMs=2000&pageToken=a%3Db%26c HTTP/1.1 ";
    assert_eq!(server.requests(), [line]);
}

/// The first call goes to the configured URL, which reports the owner of partition 3. The second call goes to that
/// owner, which reports an unreachable URL as the new owner. The third call therefore falls back to the configured URL.
/// It must do so without a backoff, which is set to an hour.
#[tokio::test]
async fn requests_go_to_the_partition_owner_until_it_fails() {
    let response_with_owner = |loads: u64, owner: &str| {
        http(200, &format!("ratified-store: {STORE}.3:{loads}\r\nratified-owner: {owner}\r\n"), &txn("COMMITTED"))
    };
    let owner = ScriptedServer::start(vec![response_with_owner(5, "http://127.0.0.1:1")]).await;
    let configured =
        ScriptedServer::start(vec![response_with_owner(5, &owner.url), response_with_owner(6, &owner.url)]).await;
    let mut api = configured.api();
    api.options.delays.first = Duration::from_secs(3600);
    for (requests_to_configured, requests_to_owner) in [(1, 0), (1, 1), (2, 1)] {
        assert_eq!(commit(&api).await.unwrap().state, TxnState::Committed);
        assert_eq!((configured.requests().len(), owner.requests().len()), (requests_to_configured, requests_to_owner));
    }
    assert_eq!(api.known_store(), Some(format!("{STORE}.3:6").parse().unwrap()));
}

/// A fenced owner of a partition can still return an outcome, with its older load count. That is no rollback.
#[tokio::test]
async fn response_from_an_older_load_is_retried_with_the_known_store_header() {
    let response_from_load =
        |loads: u64| http(200, &format!("ratified-store: {STORE}.3:{loads}\r\n"), &txn("COMMITTED"));
    let server = ScriptedServer::start(vec![response_from_load(4), response_from_load(5)]).await;
    let api = server.api();
    let newest = format!("{STORE}.3:5.6ba7b8109dad41d180b400c04fd430c8");
    // Record partition 3 at load count 5, and partition 4 at load count 9. The client's own partition is not known yet,
    // so the first request has no `Ratified-Known` header.
    let observed = format!("{newest},4:9").parse().unwrap();
    api.store_tracker.observe(&api.store_tracker.expectation_for(None).unwrap(), &observed, &[]).unwrap();
    assert_eq!(commit(&api).await.unwrap().state, TxnState::Committed);
    assert_eq!(*server.known_headers.lock().unwrap(), [None, Some(newest)]);
}

/// Every node would reject the same token, whereas another server's 404 proves nothing about the next URL.
#[tokio::test]
async fn failover_skips_a_non_coordinator_but_stops_at_a_rejected_token() {
    let other_server = ScriptedServer::start(vec![http(404, "", "<html>"); 2]).await;
    let rejecting = ScriptedServer::start(vec![http(401, "", &problem(Code::Unauthenticated))]).await;
    let unused = ScriptedServer::start(vec![]).await;
    let urls = [&other_server, &rejecting, &unused].map(|server| server.url.as_str()).join(",");
    let (name, id) = client_and_id();
    let error = CoordinatorApi::new(&urls).unwrap().get(&name, id, None).await.unwrap_err();
    assert_eq!(error.code(), Some(Code::Unauthenticated));
    assert_eq!((other_server.requests().len(), unused.requests().len()), (1, 0));
    let error = other_server.api().get(&name, id, None).await.unwrap_err();
    assert!(matches!(error, ApiError::NotTheCoordinator { status: 404, .. }), "{error}");
}

/// The first server accepts connections but never responds, like a process that hangs.
#[tokio::test]
async fn failed_health_probe_fails_over_before_the_timeout() {
    let hanging = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let next = ScriptedServer::start(vec![coordinator_response(200, 1, &txn("COMMITTED"))]).await;
    let urls = format!("http://{},{}", hanging.local_addr().unwrap(), next.url);
    // Waiting for the request timeout would use up the whole deadline.
    let timeout = Duration::from_secs(5);
    let options = ApiOptions::default().request_timeout(timeout).call_deadline(timeout);
    let (name, id) = client_and_id();
    let found = CoordinatorApi::with_options(&urls, options).unwrap().get(&name, id, None).await.unwrap();
    assert_eq!(found.state, TxnState::Committed);
}

#[tokio::test]
async fn long_call_to_a_healthy_coordinator_does_not_fail_over() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let unused = ScriptedServer::start(vec![]).await;
    let urls = format!("http://{},{}", listener.local_addr().unwrap(), unused.url);
    // This coordinator holds the call until it has responded to one health probe.
    let slow = tokio::spawn(async move {
        let (mut call, _) = listener.accept().await.unwrap();
        read_request(&mut call).await;
        let (mut probe, _) = listener.accept().await.unwrap();
        let (probe_request, _) = read_request(&mut probe).await;
        probe.write_all(http(200, "", "{}").as_bytes()).await.unwrap();
        call.write_all(coordinator_response(200, 1, &txn("COMMITTED")).as_bytes()).await.unwrap();
        probe_request
    });
    let options = ApiOptions::default().request_timeout(Duration::from_secs(5));
    let (name, id) = client_and_id();
    let found = CoordinatorApi::with_options(&urls, options).unwrap().get(&name, id, None).await.unwrap();
    assert_eq!(found.state, TxnState::Committed);
    assert_eq!(unused.requests().len(), 0);
    assert_eq!(slow.await.unwrap(), "GET /healthz HTTP/1.1 ");
}

#[tokio::test]
async fn throttled_request_does_not_fail_over() {
    let busy = ScriptedServer::start(vec![coordinator_response(429, 1, &problem(Code::Overloaded)); 2]).await;
    let unused = ScriptedServer::start(vec![]).await;
    let mut api = CoordinatorApi::new(&format!("{},{}", busy.url, unused.url)).unwrap();
    api.options.call_deadline = Duration::from_millis(20);
    let (name, id) = client_and_id();
    assert!(matches!(api.get(&name, id, None).await, Err(ApiError::Unavailable { attempts: 1, .. })));
    assert_eq!((busy.requests().len(), unused.requests().len()), (1, 0));
}

#[test]
fn only_http_urls_with_a_host_are_accepted() {
    for url in ["", "coordinator:7070", "ftp://host/", "/v1", "http://", "http://a,", "http://a,b", "http://a;http://b"]
    {
        assert!(matches!(CoordinatorApi::new(url), Err(ApiError::Setup(_))), "{url}");
    }
    assert!(CoordinatorApi::new("https://coordinator.example:7070/ratified, http://b").is_ok());
}
