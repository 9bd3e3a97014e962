//! Answers as the SDK reads them: of a later version, of a proxy, or of anybody.

use std::{cell::RefCell, fmt::Debug, sync::Arc, time::Duration};

use async_trait::async_trait;
use ratified_protocol::{
    ClientItem, Code, DecisionsAnswer, LOAD_HEADER, List, ManyAnswer, OpenAnswer, ParticipantAnswer, PreservedOutcome,
    PreserverAnswer, Problem, STORE_HEADER, Txn,
};
use ratified_runtime::{ApiError, ApiOptions, Cause, ClientName, CoordinatorApi, TxnId, transport::HttpTransport};
use serde::{Serialize, de::DeserializeOwned};
use tokio::runtime::{Builder, Runtime};

const CLIENT: &str = "job.0";
const ID: &str = "0190f2c4-7a61-7c3e-9d0a-0d0f6b1c2e3f";
const STATUSES: [u16; 16] = [200, 201, 202, 301, 400, 401, 403, 404, 408, 409, 410, 422, 429, 499, 500, 503];

thread_local! {
    // Its clock stands still, so that what is asked again costs no time.
    static RUNTIME: RefCell<Runtime> = RefCell::new(
        Builder::new_current_thread().enable_time().start_paused(true).build().expect("a runtime"),
    );
}

/// Says the same to everybody.
struct Says {
    status: u16,
    is_signed: bool,
    body: Vec<u8>,
}

#[async_trait]
impl HttpTransport for Says {
    async fn execute(&self, _request: reqwest::Request) -> Result<reqwest::Response, Cause> {
        let mut response = http::Response::builder().status(self.status);
        if self.is_signed {
            response = response.header(STORE_HEADER, "09090909-0909-0909-0909-090909090909.3");
            response = response.header(LOAD_HEADER, "6ba7b8109dad41d180b400c04fd430c8");
        }
        Ok(response.body(self.body.clone()).map_err(Cause::new)?.into())
    }
}

/// A byte for the status and whether the answer names its store, and its body.
pub fn answers(data: &[u8]) {
    let Some((plan, body)) = data.split_first() else { return };
    let (status, is_signed) = (STATUSES[usize::from(plan & 15)], plan & 16 == 0);
    RUNTIME.with_borrow(|runtime| runtime.block_on(asked(status, is_signed, body)));
    read::<Txn>(body);
    read::<Problem>(body);
    read::<OpenAnswer>(body);
    read::<ManyAnswer>(body);
    read::<DecisionsAnswer>(body);
    read::<ParticipantAnswer>(body);
    read::<PreservedOutcome>(body);
    read::<PreserverAnswer>(body);
    read::<List<ClientItem>>(body);
}

/// What is read, unknown words included, is the same when it is written again.
fn read<T: DeserializeOwned + Serialize + PartialEq + Debug>(body: &[u8]) {
    let Ok(answer) = serde_json::from_slice::<T>(body) else { return };
    let again = serde_json::to_vec(&answer).expect("what was read can be written");
    assert_eq!(serde_json::from_slice::<T>(&again).expect("what was written is read"), answer);
}

async fn asked(status: u16, is_signed: bool, body: &[u8]) {
    let (client, id): (ClientName, TxnId) = (CLIENT.parse().expect("a name"), ID.parse().expect("an id"));
    let options = ApiOptions::default().call_deadline(Duration::from_secs(1)).gather(false);
    let transport = Arc::new(Says { status, is_signed, body: body.to_vec() });
    let coordinator = CoordinatorApi::with_transport("http://localhost", options, transport).expect("a URL");
    let comes_again = status >= 500 || matches!(status, 408 | 429);
    match coordinator.get(&client, id, None).await {
        Ok(txn) => {
            assert!(is_signed && (200..300).contains(&status), "{status} is a success");
            assert_eq!((&txn.client_name, txn.txn_id), (&client, id), "an answer about something else");
            let is_known = ["COMMITTING", "COMMITTED", "ABORTING", "ABORTED"].contains(&txn.state.as_str());
            assert_eq!(txn.state.outcome().is_some(), is_known, "{}", txn.state.as_str());
        }
        Err(ApiError::Refused(problem)) => {
            assert!(status >= 300 && !comes_again, "{status} is final: {problem}");
            assert_eq!(problem.code.known().map_or(problem.status, Code::status), status);
            assert!(problem.txn.is_none_or(|txn| (&txn.client_name, txn.txn_id) == (&client, id)));
        }
        Err(ApiError::NotTheCoordinator { status: told, .. }) => {
            assert_eq!(told, status);
            assert!(status >= 300 && !comes_again, "{status} is final");
        }
        Err(ApiError::StoreChanged { .. }) => assert!(is_signed && status == 409),
        Err(ApiError::Unanswered { .. }) => {}
        Err(error) => panic!("{error}"),
    }
}

/// Answers of this version, of a later one, and of a proxy.
pub fn answer_seeds() -> Vec<Vec<u8>> {
    let txn = |state: &str, reason: &str| {
        format!(
            r#"{{"clientName":"{CLIENT}","txnId":"{ID}","state":"{state}","replayed":false,"preserved":true,"epoch":7,"checkpointId":42,"endReason":"{reason}","participants":[{{"name":"job.0","acked":true}}],"labels":{{"job":"orders"}},"payload":"aGk=","later":1}}"#
        )
    };
    let problem = |status: u16, code: &str| {
        format!(
            r#"{{"type":"about:blank","title":"t","status":{status},"detail":"d","code":"{code}","retryable":false,"final":true,"currentEpoch":8,"owner":"host:1","txn":{}}}"#,
            txn("ABORTED", "FENCED")
        )
    };
    let of = |plan: u8, text: String| [vec![plan], text.into_bytes()].concat();
    vec![
        of(0, txn("COMMITTED", "CLIENT")),
        of(16, txn("OPEN", "CLIENT")),
        of(0, txn("ARCHIVED", "CHECK_BACK")),
        of(9, problem(409, "OUTCOME_ABORTED")),
        of(9, problem(409, "STORE_CHANGED")),
        of(13, problem(499, "NOT_YET_INVENTED")),
        of(5, problem(401, "UNAUTHENTICATED")),
        of(23, "<html>no such page</html>".to_owned()),
        of(15, problem(503, "COORDINATOR_LOADING")),
        of(
            0,
            format!(
                r#"{{"epoch":8,"previousEpoch":7,"previousOwner":"o","unfinished":[{}],"lastCommitted":null,"newestTxnId":"{ID}","evictedThrough":null,"acceptedFrom":["09090909-0909-0909-0909-090909090909.3"]}}"#,
                txn("PREPARED", "CLIENT")
            ),
        ),
        of(
            0,
            format!(
                r#"{{"results":[{{"status":200,"txn":{}}},{{"status":404,"problem":{}}}]}}"#,
                txn("OPEN", "X"),
                problem(404, "TXN_NOT_FOUND")
            ),
        ),
        of(
            0,
            format!(
                r#"{{"decisions":[{{"clientName":"{CLIENT}","txnId":"{ID}","outcome":"POSTPONED","payload":"aGk="}}],"cursor":"1"}}"#
            ),
        ),
    ]
}
