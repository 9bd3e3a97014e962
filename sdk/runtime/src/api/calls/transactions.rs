//! Calls about one transaction.

use std::time::Duration;

use http::Method;
use ratified_protocol::{
    AbortRequest, AckRequest, BatchAnswer, BatchRequest, BeginRequest, CheckRequest, ClientName, Code, CommitRequest,
    Epoch, EpochRequest, Outcome, ParticipantName, PrepareRequest, Txn, TxnId, TxnState, Verdict,
};

use crate::{
    api::{
        CoordinatorApi,
        batching::Operation,
        request::{Request, RequestPath, encode_body, wait_query},
    },
    backoff::RetryLimit,
    error::ApiError,
};

struct TxnCall<'a> {
    call: &'static str,
    method: Method,
    body: Option<Vec<u8>>,
    wait: Option<Duration>,
    retry_limit: RetryLimit,
    is_expected_state: &'a (dyn Fn(TxnState) -> bool + Send + Sync),
    participant: Option<&'a ParticipantName>,
}

impl<'a> TxnCall<'a> {
    /// What the call is among many. One that waits would hold up the others; one that is not among them goes alone.
    fn batch_operation(&self, client: &'a ClientName, id: TxnId) -> Option<Operation<'a>> {
        let is_one = matches!(self.call, "begin" | "prepare" | "commit" | "abort" | "ack" | "get");
        let participant = self.participant;
        (is_one && self.wait.is_none()).then_some(Operation { client, id, op: self.call, participant })
    }
}

/// What the path of a call has below that of its transaction.
fn path_suffix(call: &str, participant: Option<&ParticipantName>) -> String {
    match (call, participant) {
        ("begin" | "get", _) => String::new(),
        ("register", Some(participant)) => format!("/participants/{participant}"),
        (call, Some(participant)) => format!("/participants/{participant}/{call}"),
        (call, None) => format!("/{call}"),
    }
}

impl CoordinatorApi {
    /// Begins a transaction. The call is idempotent; persist `id` before making it.
    ///
    /// # Errors
    /// See [`ApiError`].
    pub async fn begin(&self, client: &ClientName, id: TxnId, request: &BeginRequest) -> Result<Txn, ApiError> {
        let call = TxnCall {
            call: "begin",
            method: Method::PUT,
            body: Some(encode_body(request)?),
            wait: None,
            retry_limit: self.call_limit(),
            is_expected_state: &|_| true,
            participant: None,
        };
        self.send_txn_call(client, id, call).await
    }

    /// Records that the staged data is durable. The transaction no longer times out, unless the request sets a prepared
    /// timeout.
    ///
    /// # Errors
    /// See [`ApiError`].
    pub async fn prepare(&self, client: &ClientName, id: TxnId, request: &PrepareRequest) -> Result<Txn, ApiError> {
        let is_state = |state| matches!(state, TxnState::Prepared | TxnState::Committing | TxnState::Committed);
        let call = self.post("prepare", encode_body(request)?, self.call_limit(), &is_state);
        self.send_txn_call(client, id, call).await
    }

    /// Commits a transaction, retrying indefinitely. Returns COMMITTING or COMMITTED, also for a repeat. With `wait`,
    /// the coordinator waits up to that long for acknowledgements.
    ///
    /// # Errors
    /// See [`ApiError`]. OUTCOME_ABORTED is final: the transaction was aborted.
    pub async fn commit(
        &self,
        client: &ClientName,
        id: TxnId,
        request: &CommitRequest,
        wait: Option<Duration>,
    ) -> Result<Txn, ApiError> {
        let is_state = |state: TxnState| state.outcome() == Some(Outcome::Committed);
        let call = TxnCall { wait, ..self.post("commit", encode_body(request)?, self.retry_limit, &is_state) };
        self.send_txn_call(client, id, call).await
    }

    /// Aborts a transaction, retrying indefinitely. Returns ABORTING or ABORTED, also for a repeat.
    ///
    /// # Errors
    /// See [`ApiError`]. OUTCOME_COMMITTED is final: the transaction was committed.
    pub async fn abort(
        &self,
        client: &ClientName,
        id: TxnId,
        request: &AbortRequest,
        wait: Option<Duration>,
    ) -> Result<Txn, ApiError> {
        let is_state = |state: TxnState| state.outcome() == Some(Outcome::Aborted);
        let call = TxnCall { wait, ..self.post("abort", encode_body(request)?, self.retry_limit, &is_state) };
        self.send_txn_call(client, id, call).await
    }

    /// Resets the timeout of an OPEN transaction.
    ///
    /// # Errors
    /// See [`ApiError`].
    pub async fn keep_alive(&self, client: &ClientName, id: TxnId, epoch: Epoch) -> Result<Txn, ApiError> {
        let is_state = |state: TxnState| state.outcome() != Some(Outcome::Aborted);
        let body = encode_body(&EpochRequest { epoch: Some(epoch) })?;
        let call = self.post("keep-alive", body, self.call_limit(), &is_state);
        self.send_txn_call(client, id, call).await
    }

    /// Fetches a transaction. With `wait`, the coordinator waits up to that long for a terminal state.
    ///
    /// # Errors
    /// See [`ApiError`].
    pub async fn get(&self, client: &ClientName, id: TxnId, wait: Option<Duration>) -> Result<Txn, ApiError> {
        let call = TxnCall {
            call: "get",
            method: Method::GET,
            body: None,
            wait,
            retry_limit: self.call_limit(),
            is_expected_state: &|_| true,
            participant: None,
        };
        self.send_txn_call(client, id, call).await
    }

    /// Adds a participant to an OPEN transaction. The participant must acknowledge the outcome.
    ///
    /// # Errors
    /// See [`ApiError`].
    pub async fn register(
        &self,
        client: &ClientName,
        id: TxnId,
        participant: &ParticipantName,
        epoch: Epoch,
    ) -> Result<Txn, ApiError> {
        let call = TxnCall {
            call: "register",
            method: Method::PUT,
            body: Some(encode_body(&EpochRequest { epoch: Some(epoch) })?),
            wait: None,
            retry_limit: self.call_limit(),
            is_expected_state: &|_| true,
            participant: Some(participant),
        };
        self.send_txn_call(client, id, call).await
    }

    /// Acknowledges that a participant has applied the outcome, retrying indefinitely.
    ///
    /// # Errors
    /// See [`ApiError`].
    pub async fn ack(
        &self,
        client: &ClientName,
        id: TxnId,
        participant: &ParticipantName,
        outcome: Outcome,
    ) -> Result<Txn, ApiError> {
        let is_state = move |state: TxnState| state.outcome() == Some(outcome);
        let call = self.post("ack", encode_body(&AckRequest { outcome })?, self.retry_limit, &is_state);
        let call = TxnCall { participant: Some(participant), ..call };
        self.send_txn_call(client, id, call).await
    }

    /// Reports a local transaction's outcome in response to a check. If this call fails, the check is redelivered.
    ///
    /// # Errors
    /// See [`ApiError`]. OUTCOME_COMMITTED and OUTCOME_ABORTED mean that the opposite decision was already made.
    pub async fn check(&self, client: &ClientName, id: TxnId, request: &CheckRequest) -> Result<Txn, ApiError> {
        let answer = request.answer;
        let is_state = move |state: TxnState| match answer {
            Verdict::Commit => state.outcome() == Some(Outcome::Committed),
            Verdict::Abort => state.outcome() == Some(Outcome::Aborted),
            Verdict::Unknown => state != TxnState::Open,
        };
        let call = self.post("check", encode_body(request)?, self.call_limit(), &is_state);
        self.send_txn_call(client, id, call).await
    }

    /// Runs several operations of one client in one durable write. Items can fail individually, so check every result.
    ///
    /// # Errors
    /// See [`ApiError`].
    pub async fn batch(&self, client: &ClientName, request: &BatchRequest) -> Result<BatchAnswer, ApiError> {
        let count = request.operations.len();
        let is_answer = |answer: &BatchAnswer| {
            let all = answer.results.len() == count || (answer.stopped_at.is_some() && answer.results.len() < count);
            let is_ours = |txn: &Txn| txn.client_name == *client;
            all && answer.results.iter().all(|r| match (&r.txn, &r.problem) {
                (Some(txn), None) => (200..300).contains(&r.status) && is_ours(txn),
                (None, Some(problem)) => problem.code.known().map_or(problem.status, Code::status) == r.status,
                _ => false,
            })
        };
        let question = Request {
            call: "batch",
            method: Method::POST,
            path: format!("/v1/clients/{client}/batch").into(),
            client: Some(client),
            query: Vec::new(),
            body: Some(encode_body(request)?),
            wait: Duration::ZERO,
            retry_limit: self.call_limit(),
            must_complete: false,
            requires_store_header: true,
            batch_operation: None,
            is_matching_response: &is_answer,
            is_matching_txn: &|txn| txn.client_name == *client,
        };
        self.send(question).await
    }

    fn post<'a>(
        &self,
        call: &'static str,
        body: Vec<u8>,
        limit: RetryLimit,
        is_state: &'a (dyn Fn(TxnState) -> bool + Send + Sync),
    ) -> TxnCall<'a> {
        TxnCall {
            call,
            method: Method::POST,
            body: Some(body),
            wait: None,
            retry_limit: limit,
            is_expected_state: is_state,
            participant: None,
        }
    }

    async fn send_txn_call(&self, client: &ClientName, id: TxnId, call: TxnCall<'_>) -> Result<Txn, ApiError> {
        let is_subject = |txn: &Txn| txn.client_name == *client && txn.txn_id == id;
        let operation = call.batch_operation(client, id);
        let path = || format!("/v1/clients/{client}/txns/{id}{}", path_suffix(call.call, call.participant));
        let question = Request {
            call: call.call,
            method: call.method,
            path: RequestPath::Lazy(&path),
            client: Some(client),
            query: wait_query(call.wait),
            body: call.body,
            wait: call.wait.unwrap_or_default(),
            retry_limit: call.retry_limit,
            must_complete: matches!(call.call, "commit" | "abort" | "ack"),
            requires_store_header: true,
            batch_operation: operation,
            // A state of a later version is judged by the status that came with it.
            is_matching_response: &|txn: &Txn| is_subject(txn) && txn.state.known().is_none_or(call.is_expected_state),
            is_matching_txn: &is_subject,
        };
        self.send(question).await
    }
}
