//! Retries a request, such as a commit, until the coordinator responds or the request's deadline passes.
//!
//! The outer loop backs off between rounds. Each round tries the coordinator's URLs in turn, without a delay. A retry
//! is safe because every request is idempotent: the coordinator returns the existing outcome of a decided transaction.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use http::header::HeaderValue;
use ratified_protocol::{Code, StoreId};
use serde::{Deserialize, de::DeserializeOwned};
use tokio::time::Instant;

use super::{
    CoordinatorApi,
    batching::EncodedOperation,
    classify::{AttemptOutcome, classify_response, classify_without_store_header, invalid_response},
    connection::{
        credential::Authorization,
        response::RawResponse,
        send::{CallerHeaders, TimedOut, build_request, fetch, timeout_error},
    },
    endpoints::{Candidates, Endpoint, EndpointFailure},
    request::{AnyResponse, DecodeResponse, Request, RequestPath},
    store_tracker::StoreExpectation,
};
use crate::{
    backoff::{Retrier, RetryError},
    error::{ApiError, Cause},
};

impl CoordinatorApi {
    /// Asks until there is an answer or the question's limit is reached.
    pub(super) async fn send<T>(&self, question: Request<'_, T>) -> Result<T, ApiError>
    where
        T: DeserializeOwned + Send + 'static,
    {
        let is_answer = |answer: &AnyResponse| answer.downcast_ref().is_some_and(question.is_matching_response);
        let erased = Request {
            call: question.call,
            method: question.method,
            path: question.path,
            client: question.client,
            query: question.query,
            body: question.body,
            wait: question.wait,
            retry_limit: question.retry_limit,
            must_complete: question.must_complete,
            requires_store_header: question.requires_store_header,
            batch_operation: question.batch_operation,
            is_matching_response: &is_answer,
            is_matching_txn: question.is_matching_txn,
        };
        let answer = self.send_boxed(erased, |body| Ok(Box::new(body.decode::<T>()?))).await?;
        answer.downcast().map(|answer| *answer).map_err(|_| ApiError::Setup(Cause::new("unexpected type of answer")))
    }

    fn send_boxed<'a>(
        &'a self,
        question: Request<'a, AnyResponse>,
        read: DecodeResponse,
    ) -> BoxFuture<'a, Result<AnyResponse, ApiError>> {
        Box::pin(self.send_with_retries(question, read))
    }

    async fn send_with_retries(
        &self,
        question: Request<'_, AnyResponse>,
        read: DecodeResponse,
    ) -> Result<AnyResponse, ApiError> {
        let mut retrier = Retrier::new(question.call, self.options.delays, question.retry_limit);
        let mut refused_since = None;
        loop {
            let authorization = self.authorization.as_ref().map(Authorization::header);
            let asked = self.try_each_endpoint(&question, read, &mut retrier).await;
            let (after, cause) = match asked.map_err(|ended| into_api_error(question.call, ended))? {
                AttemptOutcome::Final(answer) => {
                    retrier.log_recovery();
                    self.authorization.iter().for_each(Authorization::record_success);
                    return answer;
                }
                AttemptOutcome::NoValidResponse { after, cause } | AttemptOutcome::Throttled { after, cause } => {
                    refused_since = None;
                    (after, cause)
                }
                AttemptOutcome::RejectedBeforeProcessing(error) => {
                    if self.has_token_changed(&error, authorization.as_ref()) {
                        continue;
                    }
                    let since = *refused_since.get_or_insert_with(Instant::now);
                    // Somebody will mend a right, and the decision is still to be carried out then.
                    let lacks_right = matches!(error.code(), Some(Code::Unauthenticated | Code::Forbidden));
                    let is_rotating = error.code() == Some(Code::Unauthenticated)
                        && self.authorization.as_ref().is_some_and(Authorization::has_been_accepted);
                    let may_end = !question.must_complete && !is_rotating;
                    if may_end || (!lacks_right && since.elapsed() >= self.options.call_deadline) {
                        return Err(error);
                    }
                    if lacks_right {
                        metrics::counter!("ratified_sdk_unauthorized_total", "call" => question.call).increment(1);
                    }
                    (None, Cause::new(error))
                }
            };
            retrier.back_off(after, cause).await.map_err(|ended| into_api_error(question.call, ended))?;
        }
    }

    /// Asks one URL after the other, without a delay, until one of them says more than that it cannot be asked now.
    async fn try_each_endpoint(
        &self,
        question: &Request<'_, AnyResponse>,
        read: DecodeResponse,
        retrier: &mut Retrier,
    ) -> Result<AttemptOutcome<AnyResponse>, RetryError<ApiError>> {
        let round = self.endpoints.candidates(question.client);
        let mut last = None;
        for endpoint in &round.endpoints {
            if let Some(before) = &last {
                retrier.retry_immediately(AttemptOutcome::cause(before))?;
            }
            let verdict = self.attempt(question, read, endpoint, &round).await;
            if !verdict.is_endpoint_failure() {
                return Ok(verdict);
            }
            // A stranger at one of the URLs hides nobody who is only away.
            let is_stranger = matches!(verdict, AttemptOutcome::RejectedBeforeProcessing(_));
            last = Some(
                last.filter(|before| is_stranger && matches!(before, AttemptOutcome::NoValidResponse { .. }))
                    .unwrap_or(verdict),
            );
        }
        Ok(last.unwrap_or_else(|| AttemptOutcome::NoValidResponse {
            after: None,
            cause: Cause::new("no coordinator URL is configured"),
        }))
    }

    /// Whether the token that was refused has been exchanged since.
    fn has_token_changed(&self, error: &ApiError, refused: Option<&HeaderValue>) -> bool {
        let (Some(authorization), Some(refused)) = (&self.authorization, refused) else { return false };
        error.code() == Some(Code::Unauthenticated) && authorization.has_changed_from(refused)
    }

    async fn attempt(
        &self,
        question: &Request<'_, AnyResponse>,
        read: DecodeResponse,
        endpoint: &Arc<Endpoint>,
        round: &Candidates,
    ) -> AttemptOutcome<AnyResponse> {
        let partition = round.partition;
        let sent = match self.store_tracker.expectation_for(partition) {
            Ok(sent) => sent,
            Err(stopped) => return AttemptOutcome::Final(Err(stopped)),
        };
        let falls_silent = endpoint.wait_until_unresponsive(self.endpoints.transport(), self.options.request_timeout);
        let fetched = tokio::select! {
            biased;
            fetched = self.send_to_endpoint(question, endpoint, &sent) => fetched,
            () = falls_silent, if round.endpoints.len() > 1 => Err(timeout_error()),
        };
        let mut reply = match fetched {
            Ok(reply) => reply,
            Err(cause) => {
                self.endpoints.record_failure(endpoint, partition, classify_transport_error(&cause));
                // The transport's errors name the URL themselves.
                let timeout =
                    |TimedOut: &TimedOut| Cause::new(format!("the request to {} timed out", endpoint.origin()));
                return AttemptOutcome::NoValidResponse {
                    after: None,
                    cause: cause.attached().map(timeout).unwrap_or(cause),
                };
            }
        };
        let verdict = classify_response(question, read, &mut reply);
        if verdict.is_endpoint_failure() {
            let is_stranger = matches!(verdict, AttemptOutcome::RejectedBeforeProcessing(_));
            let failure = if is_stranger { EndpointFailure::Unreachable } else { EndpointFailure::Unavailable };
            self.endpoints.record_failure(endpoint, partition, failure);
        }
        let AttemptOutcome::Final(answer) = verdict else { return verdict };
        // Only what would be acted on has to name its store: a proxy's 503 does not.
        let Some(met) = &reply.store else { return classify_without_store_header(question, &reply, answer) };
        if matches!(&answer, Err(error) if error.code() == Some(Code::StoreChanged)) {
            return AttemptOutcome::Final(Err(self.store_tracker.record_store_changed(&sent, met)));
        }
        // Nothing was done, and whether this store may be gone on with is up to an operator: it is not known by it.
        if matches!(&answer, Err(error) if error.code() == Some(Code::StoreRestored)) {
            return AttemptOutcome::Final(answer);
        }
        if question.client.is_some() && self.store_tracker.may_be_from_fenced_owner(&sent, met) {
            self.endpoints.record_response(endpoint, question.client, &reply);
            return invalid_response(&reply, "it came from a previous owner of the partition");
        }
        let accepted = if answer.is_ok() { accepted_from(question.call, reply.body.bytes()) } else { Vec::new() };
        if let Err(stopped) = self.store_tracker.observe(&sent, met, &accepted) {
            return AttemptOutcome::Final(Err(stopped));
        }
        self.endpoints.record_response(endpoint, question.client, &reply);
        AttemptOutcome::Final(answer)
    }

    /// One request, alone or with others.
    async fn send_to_endpoint<T>(
        &self,
        question: &Request<'_, T>,
        endpoint: &Endpoint,
        sent: &StoreExpectation,
    ) -> Result<RawResponse, Cause> {
        let end = question.retry_limit.attempt_deadline(self.options.request_timeout + question.wait);
        let authorization = self.authorization.as_ref().map(Authorization::header);
        let says =
            Arc::new(CallerHeaders { known_store: sent.header().cloned(), authorization, trace: self.current_trace() });
        // Made, and in a place of its own, only once it is known to be needed: most calls of a busy process share a request.
        let alone = || {
            Box::pin(async {
                let path = match &question.path {
                    RequestPath::Ready(path) => path,
                    RequestPath::Lazy(path) => &path(),
                };
                let url = endpoint.url(path, &question.query);
                let request = build_request(question.method.clone(), url, &says, question.body.clone());
                fetch(self.endpoints.transport(), request, end).await
            })
        };
        match (&endpoint.batcher, question.batch_operation) {
            (Some(gathering), Some(operation)) => {
                let parcel = || EncodedOperation::new(operation, question.body.as_deref(), end);
                gathering.send(operation.client, &says, end, parcel, alone).await
            }
            _ => alone().await,
        }
    }
}

/// What it says of an endpoint that no whole answer came. A connection that was cut cost no time.
fn classify_transport_error(cause: &Cause) -> EndpointFailure {
    let is_cut = cause.as_error().downcast_ref::<reqwest::Error>().is_some_and(|error| !error.is_connect());
    if is_cut { EndpointFailure::Unavailable } else { EndpointFailure::Unreachable }
}

fn into_api_error(call: &'static str, ended: RetryError<ApiError>) -> ApiError {
    match ended {
        RetryError::Failed(error) => error,
        RetryError::DeadlineExceeded { attempts, cause } => ApiError::Unanswered { call, attempts, cause },
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Accepted {
    #[serde(default)]
    accepted_from: Vec<StoreId>,
}

/// The stores that an answer to `open` says this one may be taken for.
fn accepted_from(call: &str, body: &[u8]) -> Vec<StoreId> {
    if call != "open" {
        return Vec::new();
    }
    serde_json::from_slice::<Accepted>(body).map(|accepted| accepted.accepted_from).unwrap_or_default()
}
