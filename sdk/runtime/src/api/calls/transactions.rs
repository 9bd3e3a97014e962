//! The calls in the life of a transaction, such as begin, prepare, commit, abort and ack.
//!
//! After a commit or abort, a transaction stays COMMITTING or ABORTING until each participant has acknowledged it.
//!
//! A call that passes `self.call_limit()` is retried until the call deadline. One that passes `self.retry_limit`
//! (commit, abort and ack) is retried indefinitely, unless the caller has set a limit.

use std::time::Duration;

use http::Method;
use ratified_protocol::{
    AbortRequest, AckRequest, BatchRequest, BatchResponse, BeginRequest, CheckRequest, ClientName, Code, CommitRequest,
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
    /// The call's name, which also determines its path and its `op` in a batch.
    name: &'static str,
    method: Method,
    body: Option<Vec<u8>>,
    /// How long the coordinator may hold the request as a long poll.
    wait: Option<Duration>,
    retry_limit: RetryLimit,
    /// Whether the transaction can be in a given state after this call has succeeded.
    is_expected_state: &'a (dyn Fn(TxnState) -> bool + Send + Sync),
    participant: Option<&'a ParticipantName>,
}

impl<'a> TxnCall<'a> {
    fn new(name: &'static str, method: Method, body: Option<Vec<u8>>, retry_limit: RetryLimit) -> Self {
        Self { name, method, body, wait: None, retry_limit, is_expected_state: &|_| true, participant: None }
    }

    fn post(
        name: &'static str,
        body: Vec<u8>,
        retry_limit: RetryLimit,
        is_expected_state: &'a (dyn Fn(TxnState) -> bool + Send + Sync),
    ) -> Self {
        Self { is_expected_state, ..Self::new(name, Method::POST, Some(body), retry_limit) }
    }

    /// Returns the call as an item of a batch, or `None` if it must be sent alone. A long poll is never batched,
    /// because it would delay the other items.
    fn batch_operation(&self, client: &'a ClientName, id: TxnId) -> Option<Operation<'a>> {
        let is_batchable = matches!(self.name, "begin" | "prepare" | "commit" | "abort" | "ack" | "get");
        if !is_batchable || self.wait.is_some() {
            return None;
        }
        Some(Operation { client, id, op: self.name, participant: self.participant })
    }
}

/// Returns the part of a call's path that follows `/v1/clients/{client}/txns/{id}`.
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
        let call = TxnCall::new("begin", Method::PUT, Some(encode_body(request)?), self.call_limit());
        self.send_txn_call(client, id, call).await
    }

    /// Records that the staged data is durable. The transaction no longer times out, unless the request sets a prepared
    /// timeout.
    ///
    /// # Errors
    /// See [`ApiError`].
    pub async fn prepare(&self, client: &ClientName, id: TxnId, request: &PrepareRequest) -> Result<Txn, ApiError> {
        let is_expected = |state| matches!(state, TxnState::Prepared | TxnState::Committing | TxnState::Committed);
        let call = TxnCall::post("prepare", encode_body(request)?, self.call_limit(), &is_expected);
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
        let is_expected = |state: TxnState| state.outcome() == Some(Outcome::Committed);
        let call = TxnCall { wait, ..TxnCall::post("commit", encode_body(request)?, self.retry_limit, &is_expected) };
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
        let is_expected = |state: TxnState| state.outcome() == Some(Outcome::Aborted);
        let call = TxnCall { wait, ..TxnCall::post("abort", encode_body(request)?, self.retry_limit, &is_expected) };
        self.send_txn_call(client, id, call).await
    }

    /// Resets the timeout of an OPEN transaction.
    ///
    /// # Errors
    /// See [`ApiError`].
    pub async fn keep_alive(&self, client: &ClientName, id: TxnId, epoch: Epoch) -> Result<Txn, ApiError> {
        let is_expected = |state: TxnState| state.outcome() != Some(Outcome::Aborted);
        let body = encode_body(&EpochRequest { epoch: Some(epoch) })?;
        let call = TxnCall::post("keep-alive", body, self.call_limit(), &is_expected);
        self.send_txn_call(client, id, call).await
    }

    /// Fetches a transaction. With `wait`, the coordinator waits up to that long for a terminal state.
    ///
    /// # Errors
    /// See [`ApiError`].
    pub async fn get(&self, client: &ClientName, id: TxnId, wait: Option<Duration>) -> Result<Txn, ApiError> {
        let call = TxnCall { wait, ..TxnCall::new("get", Method::GET, None, self.call_limit()) };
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
        let body = encode_body(&EpochRequest { epoch: Some(epoch) })?;
        let call = TxnCall::new("register", Method::PUT, Some(body), self.call_limit());
        let call = TxnCall { participant: Some(participant), ..call };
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
        let is_expected = move |state: TxnState| state.outcome() == Some(outcome);
        let call = TxnCall::post("ack", encode_body(&AckRequest { outcome })?, self.retry_limit, &is_expected);
        let call = TxnCall { participant: Some(participant), ..call };
        self.send_txn_call(client, id, call).await
    }

    /// Responds to a check-back, in which the coordinator requests the outcome of the local database transaction behind
    /// a half message (one that stays invisible until that transaction has committed). If this call fails, the check is
    /// redelivered.
    ///
    /// # Errors
    /// See [`ApiError`]. OUTCOME_COMMITTED and OUTCOME_ABORTED mean that the opposite decision was already made.
    pub async fn check(&self, client: &ClientName, id: TxnId, request: &CheckRequest) -> Result<Txn, ApiError> {
        let local_outcome = request.verdict;
        let is_expected = move |state: TxnState| match local_outcome {
            Verdict::Commit => state.outcome() == Some(Outcome::Committed),
            Verdict::Abort => state.outcome() == Some(Outcome::Aborted),
            Verdict::Unknown => state != TxnState::Open,
        };
        let call = TxnCall::post("check", encode_body(request)?, self.call_limit(), &is_expected);
        self.send_txn_call(client, id, call).await
    }

    /// Runs several operations of one client in one durable write. Items can fail individually, so check every result.
    ///
    /// # Errors
    /// See [`ApiError`].
    pub async fn batch(&self, client: &ClientName, request: &BatchRequest) -> Result<BatchResponse, ApiError> {
        let operation_count = request.operations.len();
        let is_matching = |response: &BatchResponse| {
            // There is one result for each operation, unless the batch has stopped early.
            let has_stopped_early = response.stopped_at.is_some() && response.results.len() < operation_count;
            if response.results.len() != operation_count && !has_stopped_early {
                return false;
            }
            // Each result has either a transaction or an error, and a status that agrees with it.
            response.results.iter().all(|result| match (&result.txn, &result.problem) {
                (Some(txn), None) => (200..300).contains(&result.status) && txn.client_name == *client,
                (None, Some(problem)) => problem.code.known().map_or(problem.status, Code::status) == result.status,
                _ => false,
            })
        };
        let is_own_txn = |txn: &Txn| txn.client_name == *client;
        let path = format!("/v1/clients/{client}/batch");
        let post = self.post_request("batch", path, encode_body(request)?, &is_matching);
        self.send(Request { client: Some(client), is_matching_txn: &is_own_txn, ..post }).await
    }

    async fn send_txn_call(&self, client: &ClientName, id: TxnId, call: TxnCall<'_>) -> Result<Txn, ApiError> {
        let is_same_txn = |txn: &Txn| txn.client_name == *client && txn.txn_id == id;
        let operation = call.batch_operation(client, id);
        let path = || format!("/v1/clients/{client}/txns/{id}{}", path_suffix(call.name, call.participant));
        let request = Request {
            call: call.name,
            method: call.method,
            path: RequestPath::Lazy(&path),
            client: Some(client),
            query: wait_query(call.wait),
            body: call.body,
            wait: call.wait.unwrap_or_default(),
            retry_limit: call.retry_limit,
            must_complete: matches!(call.name, "commit" | "abort" | "ack"), // Retried even after a proxy's 4xx.
            requires_store_header: true,
            batch_operation: operation,
            // A state that only a newer coordinator knows is accepted, since it came with a 2xx status.
            is_matching_response: &|txn: &Txn| is_same_txn(txn) && txn.state.known().is_none_or(call.is_expected_state),
            is_matching_txn: &is_same_txn,
        };
        self.send(request).await
    }
}
