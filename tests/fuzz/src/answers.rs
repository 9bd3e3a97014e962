//! Fuzzes how the SDK reads HTTP responses, which may come from a newer coordinator, a proxy or an unrelated server.
//!
//! A coordinator identifies its store in two headers of each response. The SDK accepts no success without them.

use std::{cell::RefCell, fmt::Debug, sync::Arc, time::Duration};

use async_trait::async_trait;
use ratified_protocol::{
    ClientItem, Code, DecisionsResponse, LOAD_HEADER, List, ManyResponse, OpenResponse, ParticipantResponse,
    PreservedOutcome, PreserverResponse, Problem, STORE_HEADER, Txn,
};
use ratified_runtime::{ApiError, ApiOptions, Cause, ClientName, CoordinatorApi, TxnId, spi::transport::HttpTransport};
use serde::{Serialize, de::DeserializeOwned};
use tokio::runtime::{Builder, Runtime};

const CLIENT: &str = "job.0";
const ID: &str = "0190f2c4-7a61-7c3e-9d0a-0d0f6b1c2e3f";
const STATUSES: [u16; 16] = [200, 201, 202, 301, 400, 401, 403, 404, 408, 409, 410, 422, 429, 499, 500, 503];

thread_local! {
    // The clock is paused, so that the SDK's retries take no real time.
    static RUNTIME: RefCell<Runtime> = RefCell::new(
        Builder::new_current_thread().enable_time().start_paused(true).build().expect("a runtime"),
    );
}

/// A transport that returns the same response to every request.
struct FixedResponse {
    status: u16,
    has_store_headers: bool,
    body: Vec<u8>,
}

#[async_trait]
impl HttpTransport for FixedResponse {
    async fn execute(&self, _request: reqwest::Request) -> Result<reqwest::Response, Cause> {
        let mut response = http::Response::builder().status(self.status);
        if self.has_store_headers {
            response = response.header(STORE_HEADER, "09090909-0909-0909-0909-090909090909.3");
            response = response.header(LOAD_HEADER, "6ba7b8109dad41d180b400c04fd430c8");
        }
        Ok(response.body(self.body.clone()).map_err(Cause::new)?.into())
    }
}

/// Passes a response to the SDK's client, and its body to each response type's decoder.
///
/// The input is one byte of options and then the body. Bits 0 to 3 select the status. Bit 4 omits the store headers.
pub fn answers(data: &[u8]) {
    let Some((options, body)) = data.split_first() else { return };
    let status = STATUSES[usize::from(options & 15)];
    let has_store_headers = options & 16 == 0;
    RUNTIME.with_borrow(|runtime| runtime.block_on(check_get(status, has_store_headers, body)));
    check_round_trip::<Txn>(body);
    check_round_trip::<Problem>(body);
    check_round_trip::<OpenResponse>(body);
    check_round_trip::<ManyResponse>(body);
    check_round_trip::<DecisionsResponse>(body);
    check_round_trip::<ParticipantResponse>(body);
    check_round_trip::<PreservedOutcome>(body);
    check_round_trip::<PreserverResponse>(body);
    check_round_trip::<List<ClientItem>>(body);
}

/// Checks that a decoded value survives encoding and decoding, including any enum values that this version lacks.
fn check_round_trip<T: DeserializeOwned + Serialize + PartialEq + Debug>(body: &[u8]) {
    let Ok(decoded) = serde_json::from_slice::<T>(body) else { return };
    let encoded = serde_json::to_vec(&decoded).expect("a decoded value encodes");
    assert_eq!(serde_json::from_slice::<T>(&encoded).expect("an encoded value decodes"), decoded);
}

/// Reads a transaction from a server that gives this response, and checks how the SDK classifies the response.
async fn check_get(status: u16, has_store_headers: bool, body: &[u8]) {
    let client: ClientName = CLIENT.parse().expect("a name");
    let id: TxnId = ID.parse().expect("an id");
    let options = ApiOptions::default().call_deadline(Duration::from_secs(1)).batching(false);
    let transport = Arc::new(FixedResponse { status, has_store_headers, body: body.to_vec() });
    let coordinator = CoordinatorApi::with_transport("http://localhost", options, transport).expect("a URL");
    let is_retryable = status >= 500 || matches!(status, 408 | 429);
    match coordinator.get(&client, id, None).await {
        Ok(txn) => {
            assert!(has_store_headers && (200..300).contains(&status), "{status} was treated as a success");
            assert_eq!((&txn.client_name, txn.txn_id), (&client, id), "the response describes another transaction");
            let is_decided = ["COMMITTING", "COMMITTED", "ABORTING", "ABORTED"].contains(&txn.state.as_str());
            assert_eq!(txn.state.outcome().is_some(), is_decided, "{}", txn.state.as_str());
        }
        Err(ApiError::Rejected(problem)) => {
            assert!(status >= 300 && !is_retryable, "{status} was treated as a final error: {problem}");
            assert_eq!(problem.code.known().map_or(problem.status, Code::status), status);
            assert!(problem.txn.is_none_or(|txn| (&txn.client_name, txn.txn_id) == (&client, id)));
        }
        Err(ApiError::NotTheCoordinator { status: reported_status, .. }) => {
            assert_eq!(reported_status, status);
            assert!(status >= 300 && !is_retryable, "{status} was treated as a final error");
        }
        Err(ApiError::StoreChanged { .. }) => assert!(has_store_headers && status == 409),
        Err(ApiError::Unavailable { .. }) => {}
        Err(error) => panic!("{error}"),
    }
}

/// Returns responses from this version of the coordinator, from a newer one, and from a proxy.
pub fn answer_seeds() -> Vec<Vec<u8>> {
    let txn = |state: &str, reason: &str| {
        format!(
            "{{\"clientName\":\"{CLIENT}\",\"txnId\":\"{ID}\",\"state\":\"{state}\",\"replayed\":false,\
             \"preserved\":true,\"epoch\":7,\"checkpointId\":42,\"endReason\":\"{reason}\",\
             \"participants\":[{{\"name\":\"job.0\",\"acked\":true}}],\"labels\":{{\"job\":\"orders\"}},\
             \"payload\":\"aGk=\",\"later\":1}}"
        )
    };
    let problem = |status: u16, code: &str| {
        format!(
            "{{\"type\":\"about:blank\",\"title\":\"t\",\"status\":{status},\"detail\":\"d\",\"code\":\"{code}\",\
             \"retryable\":false,\"final\":true,\"currentEpoch\":8,\"owner\":\"host:1\",\"txn\":{}}}",
            txn("ABORTED", "FENCED")
        )
    };
    let with_options = |options: u8, text: String| [vec![options], text.into_bytes()].concat();
    vec![
        with_options(0, txn("COMMITTED", "CLIENT")),
        with_options(16, txn("OPEN", "CLIENT")),
        with_options(0, txn("ARCHIVED", "CHECK_BACK")),
        with_options(9, problem(409, "OUTCOME_ABORTED")),
        with_options(9, problem(409, "STORE_CHANGED")),
        with_options(13, problem(499, "NOT_YET_INVENTED")),
        with_options(5, problem(401, "UNAUTHENTICATED")),
        with_options(23, "<html>no such page</html>".to_owned()),
        with_options(15, problem(503, "COORDINATOR_LOADING")),
        with_options(
            0,
            format!(
                "{{\"epoch\":8,\"previousEpoch\":7,\"previousOwner\":\"o\",\"unfinished\":[{}],\
                 \"lastCommitted\":null,\"newestTxnId\":\"{ID}\",\"evictedThrough\":null,\
                 \"acceptedFrom\":[\"09090909-0909-0909-0909-090909090909.3\"]}}",
                txn("PREPARED", "CLIENT")
            ),
        ),
        with_options(
            0,
            format!(
                r#"{{"results":[{{"status":200,"txn":{}}},{{"status":404,"problem":{}}}]}}"#,
                txn("OPEN", "X"),
                problem(404, "TXN_NOT_FOUND")
            ),
        ),
        with_options(
            0,
            format!(
                "{{\"decisions\":[{{\"clientName\":\"{CLIENT}\",\"txnId\":\"{ID}\",\"outcome\":\"POSTPONED\",\
                 \"payload\":\"aGk=\"}}],\"cursor\":\"1\"}}"
            ),
        ),
    ]
}
