//! The retry loop for all requests to the coordinator. A retry is safe because every request is idempotent: the
//! coordinator returns the existing outcome of a decided transaction. The loop has three levels:
//!
//! 1. `send_with_retries` runs rounds of attempts, and backs off between them.
//! 2. `try_each_endpoint` is one round. It tries the coordinator's URLs in turn, without a delay.
//! 3. `attempt` sends the request to one URL and classifies the response.
//!
//! `attempt` also checks that the coordinator's database, the *store*, has not been replaced or rolled back. The
//! request carries the store's identity as this process last saw it (the `Ratified-Known` header), and the response
//! carries the current one. `store_tracker.rs` compares the two.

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
    /// Only erases the response type, so that the retry loop is not compiled again for each `T`.
    pub(super) async fn send<T>(&self, request: Request<'_, T>) -> Result<T, ApiError>
    where
        T: DeserializeOwned + Send + 'static,
    {
        let is_matching = |response: &AnyResponse| response.downcast_ref().is_some_and(request.is_matching_response);
        let erased = Request {
            call: request.call,
            method: request.method,
            path: request.path,
            client: request.client,
            query: request.query,
            body: request.body,
            wait: request.wait,
            retry_limit: request.retry_limit,
            must_complete: request.must_complete,
            requires_store_header: request.requires_store_header,
            batch_operation: request.batch_operation,
            is_matching_response: &is_matching,
            is_matching_txn: request.is_matching_txn,
        };
        let response = self.send_boxed(erased, |body| Ok(Box::new(body.decode::<T>()?))).await?;
        response.downcast().map(|typed| *typed).map_err(|_| ApiError::Setup(Cause::new("unexpected type of answer")))
    }

    /// Boxes the retry loop's future, which keeps the future of each public method small.
    fn send_boxed<'a>(
        &'a self,
        request: Request<'a, AnyResponse>,
        decode: DecodeResponse,
    ) -> BoxFuture<'a, Result<AnyResponse, ApiError>> {
        Box::pin(self.send_with_retries(request, decode))
    }

    async fn send_with_retries(
        &self,
        request: Request<'_, AnyResponse>,
        decode: DecodeResponse,
    ) -> Result<AnyResponse, ApiError> {
        let mut retrier = Retrier::new(request.call, self.options.delays, request.retry_limit);
        // When the current unbroken series of `RejectedBeforeProcessing` outcomes began.
        let mut first_rejected_at = None;
        loop {
            let sent_token = self.authorization.as_ref().map(Authorization::header);
            let round = self.try_each_endpoint(&request, decode, &mut retrier).await;
            let (retry_after, cause) = match round.map_err(|error| into_api_error(request.call, error))? {
                AttemptOutcome::Final(result) => {
                    retrier.log_recovery();
                    if let Some(authorization) = &self.authorization {
                        authorization.record_success();
                    }
                    return result;
                }
                AttemptOutcome::NoValidResponse { retry_after, cause }
                | AttemptOutcome::Throttled { retry_after, cause } => {
                    first_rejected_at = None;
                    (retry_after, cause)
                }
                AttemptOutcome::RejectedBeforeProcessing(error) => {
                    if self.has_token_changed(&error, sent_token.as_ref()) {
                        continue;
                    }
                    let rejected_since = *first_rejected_at.get_or_insert_with(Instant::now);
                    // If a token has worked before, its rejection counts as an outage: it is probably being rotated.
                    let is_token_rotating = error.code() == Some(Code::Unauthenticated)
                        && self.authorization.as_ref().is_some_and(Authorization::has_been_accepted);
                    if !request.must_complete && !is_token_rotating {
                        return Err(error);
                    }
                    // Only a commit, abort or acknowledgement (`must_complete`) or a rotating token gets here.
                    // A missing permission is retried up to the retry limit, because a decision must still be carried
                    // out once an operator has granted it. Other rejections are retried only for the call deadline.
                    let lacks_permission = matches!(error.code(), Some(Code::Unauthenticated | Code::Forbidden));
                    if lacks_permission {
                        metrics::counter!("ratified_sdk_unauthorized_total", "call" => request.call).increment(1);
                    } else if rejected_since.elapsed() >= self.options.call_deadline {
                        return Err(error);
                    }
                    (None, Cause::new(error))
                }
            };
            retrier.back_off(retry_after, cause).await.map_err(|error| into_api_error(request.call, error))?;
        }
    }

    /// Returns the first outcome that is not a failure of the URL itself, or else one of those failures.
    async fn try_each_endpoint(
        &self,
        request: &Request<'_, AnyResponse>,
        decode: DecodeResponse,
        retrier: &mut Retrier,
    ) -> Result<AttemptOutcome<AnyResponse>, RetryError<ApiError>> {
        let candidates = self.endpoints.candidates(request.client);
        let mut failure = None;
        for endpoint in &candidates.endpoints {
            if let Some(failure) = &failure {
                retrier.retry_immediately(AttemptOutcome::cause(failure))?;
            }
            let outcome = self.attempt(request, decode, endpoint, &candidates).await;
            if !outcome.is_endpoint_failure() {
                return Ok(outcome);
            }
            // Keep the latest failure, with one exception. Suppose that URL A is down, and URL B leads to a server that
            // is not the coordinator and rejects the request. A may come back, so its retryable failure is kept.
            let is_rejection = matches!(outcome, AttemptOutcome::RejectedBeforeProcessing(_));
            let has_retryable_failure = matches!(failure, Some(AttemptOutcome::NoValidResponse { .. }));
            if !(is_rejection && has_retryable_failure) {
                failure = Some(outcome);
            }
        }
        Ok(failure.unwrap_or_else(|| AttemptOutcome::NoValidResponse {
            retry_after: None,
            cause: Cause::new("no coordinator URL is configured"),
        }))
    }

    fn has_token_changed(&self, error: &ApiError, sent_token: Option<&HeaderValue>) -> bool {
        let (Some(authorization), Some(sent_token)) = (&self.authorization, sent_token) else { return false };
        error.code() == Some(Code::Unauthenticated) && authorization.has_changed_from(sent_token)
    }

    async fn attempt(
        &self,
        request: &Request<'_, AnyResponse>,
        decode: DecodeResponse,
        endpoint: &Arc<Endpoint>,
        candidates: &Candidates,
    ) -> AttemptOutcome<AnyResponse> {
        let partition = candidates.partition;
        let expectation = match self.store_tracker.expectation_for(partition) {
            Ok(expectation) => expectation,
            Err(store_changed) => return AttemptOutcome::Final(Err(store_changed)),
        };
        // An endpoint that fails a health probe is abandoned before the timeout, provided that there is another to try.
        let unresponsive = endpoint.wait_until_unresponsive(self.endpoints.transport(), self.options.request_timeout);
        let fetched = tokio::select! {
            biased;
            fetched = self.send_to_endpoint(request, endpoint, &expectation) => fetched,
            () = unresponsive, if candidates.endpoints.len() > 1 => Err(timeout_error()),
        };
        let mut response = match fetched {
            Ok(response) => response,
            Err(cause) => {
                self.endpoints.record_failure(endpoint, partition, classify_transport_error(&cause));
                return AttemptOutcome::NoValidResponse {
                    retry_after: None,
                    cause: add_url_to_timeout(cause, endpoint),
                };
            }
        };

        // If the fault may lie with this URL, later requests try another one first.
        let outcome = classify_response(request, decode, &mut response);
        if outcome.is_endpoint_failure() {
            let is_other_server = matches!(outcome, AttemptOutcome::RejectedBeforeProcessing(_));
            let failure = if is_other_server { EndpointFailure::Unreachable } else { EndpointFailure::Unavailable };
            self.endpoints.record_failure(endpoint, partition, failure);
        }
        let AttemptOutcome::Final(result) = outcome else { return outcome };

        // The remaining steps check the store. Only a final result must identify it, since a proxy's 503 cannot.
        let Some(store) = &response.store else { return classify_without_store_header(request, &response, result) };
        let error_code = result.as_ref().err().and_then(ApiError::code);
        // The coordinator has found that its store is not the one in the request's `Ratified-Known` header.
        if error_code == Some(Code::StoreChanged) {
            return AttemptOutcome::Final(Err(self.store_tracker.record_store_changed(&expectation, store)));
        }
        // The store was restored from a backup, and the request had no effect. The new identity is not recorded,
        // because an operator has yet to accept the restore.
        if error_code == Some(Code::StoreRestored) {
            return AttemptOutcome::Final(result);
        }
        // An outdated identity need not mean a rollback: it may come from a node that has lost the partition and not
        // noticed yet. Retry to find out.
        if request.client.is_some() && self.store_tracker.may_be_from_fenced_owner(&expectation, store) {
            // This records the client's partition, so the retry can send the partition's `Ratified-Known` header.
            self.endpoints.record_response(endpoint, request.client, &response);
            return invalid_response(&response, "it came from a previous owner of the partition");
        }
        // Record the store. This fails if it is an older copy, or another store that is no accepted restore of ours.
        let restored_from =
            if result.is_ok() { accepted_from(request.call, response.body.bytes()) } else { Vec::new() };
        if let Err(store_changed) = self.store_tracker.observe(&expectation, store, &restored_from) {
            return AttemptOutcome::Final(Err(store_changed));
        }
        self.endpoints.record_response(endpoint, request.client, &response);
        AttemptOutcome::Final(result)
    }

    async fn send_to_endpoint<T>(
        &self,
        request: &Request<'_, T>,
        endpoint: &Endpoint,
        expectation: &StoreExpectation,
    ) -> Result<RawResponse, Cause> {
        let deadline = request.retry_limit.attempt_deadline(self.options.request_timeout + request.wait);
        let authorization = self.authorization.as_ref().map(Authorization::header);
        let known_store = expectation.header().cloned();
        let headers = Arc::new(CallerHeaders { known_store, authorization, trace: self.current_trace() });
        // This future is created lazily and boxed, because most calls of a busy process are batched and never need it.
        let send_alone = || {
            Box::pin(async {
                let path = match &request.path {
                    RequestPath::Ready(path) => path,
                    RequestPath::Lazy(format_path) => &format_path(),
                };
                let url = endpoint.url(path, &request.query);
                let http_request = build_request(request.method.clone(), url, &headers, request.body.clone());
                fetch(self.endpoints.transport(), http_request, deadline).await
            })
        };
        match (&endpoint.batcher, request.batch_operation) {
            (Some(batcher), Some(operation)) => {
                let encode = || EncodedOperation::new(operation, request.body.as_deref(), deadline);
                batcher.send(operation.client, &headers, deadline, encode, send_alone).await
            }
            _ => send_alone().await,
        }
    }
}

/// Classifies a failure to get a complete response. A connection that was established and then broke has cost no
/// timeout, so its endpoint need not be avoided.
fn classify_transport_error(cause: &Cause) -> EndpointFailure {
    let was_connected = cause.as_error().downcast_ref::<reqwest::Error>().is_some_and(|error| !error.is_connect());
    if was_connected { EndpointFailure::Unavailable } else { EndpointFailure::Unreachable }
}

/// Adds the endpoint's URL to a timeout. The transport's own errors already contain it.
fn add_url_to_timeout(cause: Cause, endpoint: &Endpoint) -> Cause {
    if cause.attached::<TimedOut>().is_some() {
        Cause::new(format!("the request to {} timed out", endpoint.origin()))
    } else {
        cause
    }
}

fn into_api_error(call: &'static str, error: RetryError<ApiError>) -> ApiError {
    match error {
        RetryError::Failed(error) => error,
        RetryError::DeadlineExceeded { attempts, cause } => ApiError::Unavailable { call, attempts, cause },
    }
}

/// The one field of an `open` response that the retry loop reads itself.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct AcceptedFromField {
    #[serde(default)]
    accepted_from: Vec<StoreId>,
}

/// Returns the stores that this one was restored from, with an operator's acceptance. Only `open` lists them.
fn accepted_from(call: &str, body: &[u8]) -> Vec<StoreId> {
    if call != "open" {
        return Vec::new();
    }
    serde_json::from_slice::<AcceptedFromField>(body).map(|field| field.accepted_from).unwrap_or_default()
}
