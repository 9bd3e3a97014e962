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
    batching::Parcel,
    classify::{Verdict, judge, not_an_answer, unsigned},
    connection::{
        credential::Authorization,
        response::Reply,
        send::{Late, Says, fetch, late, request},
    },
    endpoints::{Endpoint, Failure, Round},
    request::{Answer, Path, Question, ReadAnswer},
    store_tracker::Sent,
};
use crate::{
    backoff::{Ended, Retrier},
    error::{ApiError, Cause},
};

impl CoordinatorApi {
    /// Asks until there is an answer or the question's limit is reached.
    pub(super) async fn ask<T>(&self, question: Question<'_, T>) -> Result<T, ApiError>
    where
        T: DeserializeOwned + Send + 'static,
    {
        let is_answer = |answer: &Answer| answer.downcast_ref().is_some_and(question.is_answer);
        let erased = Question {
            call: question.call,
            method: question.method,
            path: question.path,
            client: question.client,
            query: question.query,
            body: question.body,
            wait: question.wait,
            limit: question.limit,
            must_end: question.must_end,
            names_store: question.names_store,
            operation: question.operation,
            is_answer: &is_answer,
            is_subject: question.is_subject,
        };
        let answer = self.ask_erased(erased, |body| Ok(Box::new(body.take::<T>()?))).await?;
        answer.downcast().map(|answer| *answer).map_err(|_| ApiError::Setup(Cause::new("unexpected type of answer")))
    }

    fn ask_erased<'a>(
        &'a self,
        question: Question<'a, Answer>,
        read: ReadAnswer,
    ) -> BoxFuture<'a, Result<Answer, ApiError>> {
        Box::pin(self.ask_repeatedly(question, read))
    }

    async fn ask_repeatedly(&self, question: Question<'_, Answer>, read: ReadAnswer) -> Result<Answer, ApiError> {
        let mut retrier = Retrier::new(question.call, self.options.delays, question.limit);
        let mut refused_since = None;
        loop {
            let authorization = self.authorization.as_ref().map(Authorization::header);
            let asked = self.ask_each(&question, read, &mut retrier).await;
            let (after, cause) = match asked.map_err(|ended| gave_up(question.call, ended))? {
                Verdict::Answered(answer) => {
                    retrier.recovered();
                    self.authorization.iter().for_each(Authorization::note_success);
                    return answer;
                }
                Verdict::Unanswered { after, cause } | Verdict::Busy { after, cause } => {
                    refused_since = None;
                    (after, cause)
                }
                Verdict::InFront(error) => {
                    if self.has_another_token(&error, authorization.as_ref()) {
                        continue;
                    }
                    let since = *refused_since.get_or_insert_with(Instant::now);
                    // Somebody will mend a right, and the decision is still to be carried out then.
                    let lacks_right = matches!(error.code(), Some(Code::Unauthenticated | Code::Forbidden));
                    let is_rotating = error.code() == Some(Code::Unauthenticated)
                        && self.authorization.as_ref().is_some_and(Authorization::has_worked);
                    let may_end = !question.must_end && !is_rotating;
                    if may_end || (!lacks_right && since.elapsed() >= self.options.call_deadline) {
                        return Err(error);
                    }
                    if lacks_right {
                        metrics::counter!("ratified_sdk_unauthorized_total", "call" => question.call).increment(1);
                    }
                    (None, Cause::new(error))
                }
            };
            retrier.pause(after, cause).await.map_err(|ended| gave_up(question.call, ended))?;
        }
    }

    /// Asks one URL after the other, without a delay, until one of them says more than that it cannot be asked now.
    async fn ask_each(
        &self,
        question: &Question<'_, Answer>,
        read: ReadAnswer,
        retrier: &mut Retrier,
    ) -> Result<Verdict<Answer>, Ended<ApiError>> {
        let round = self.endpoints.round(question.client);
        let mut last = None;
        for endpoint in &round.endpoints {
            if let Some(before) = &last {
                retrier.at_once(Verdict::cause(before))?;
            }
            let verdict = self.attempt(question, read, endpoint, &round).await;
            if !verdict.is_of_this_url() {
                return Ok(verdict);
            }
            // A stranger at one of the URLs hides nobody who is only away.
            let is_stranger = matches!(verdict, Verdict::InFront(_));
            last = Some(
                last.filter(|before| is_stranger && matches!(before, Verdict::Unanswered { .. })).unwrap_or(verdict),
            );
        }
        Ok(last.unwrap_or_else(|| Verdict::Unanswered {
            after: None,
            cause: Cause::new("no coordinator URL is configured"),
        }))
    }

    /// Whether the token that was refused has been exchanged since.
    fn has_another_token(&self, error: &ApiError, refused: Option<&HeaderValue>) -> bool {
        let (Some(authorization), Some(refused)) = (&self.authorization, refused) else { return false };
        error.code() == Some(Code::Unauthenticated) && authorization.is_other_than(refused)
    }

    async fn attempt(
        &self,
        question: &Question<'_, Answer>,
        read: ReadAnswer,
        endpoint: &Arc<Endpoint>,
        round: &Round,
    ) -> Verdict<Answer> {
        let partition = round.partition;
        let sent = match self.store.send(partition) {
            Ok(sent) => sent,
            Err(stopped) => return Verdict::Answered(Err(stopped)),
        };
        let falls_silent = endpoint.falls_silent(self.endpoints.transport(), self.options.request_timeout);
        let fetched = tokio::select! {
            biased;
            fetched = self.fetch_from(question, endpoint, &sent) => fetched,
            () = falls_silent, if round.endpoints.len() > 1 => Err(late()),
        };
        let mut reply = match fetched {
            Ok(reply) => reply,
            Err(cause) => {
                self.endpoints.failed(endpoint, partition, failure(&cause));
                // The transport's errors name the URL themselves.
                let timeout = |Late: &Late| Cause::new(format!("the request to {} timed out", endpoint.origin()));
                return Verdict::Unanswered { after: None, cause: cause.attached().map(timeout).unwrap_or(cause) };
            }
        };
        let verdict = judge(question, read, &mut reply);
        if verdict.is_of_this_url() {
            let is_stranger = matches!(verdict, Verdict::InFront(_));
            let failure = if is_stranger { Failure::Silent } else { Failure::Refused };
            self.endpoints.failed(endpoint, partition, failure);
        }
        let Verdict::Answered(answer) = verdict else { return verdict };
        // Only what would be acted on has to name its store: a proxy's 503 does not.
        let Some(met) = &reply.store else { return unsigned(question, &reply, answer) };
        if matches!(&answer, Err(error) if error.code() == Some(Code::StoreChanged)) {
            return Verdict::Answered(Err(self.store.refused(&sent, met)));
        }
        // Nothing was done, and whether this store may be gone on with is up to an operator: it is not known by it.
        if matches!(&answer, Err(error) if error.code() == Some(Code::StoreRestored)) {
            return Verdict::Answered(answer);
        }
        if question.client.is_some() && self.store.may_be_overtaken(&sent, met) {
            self.endpoints.answered(endpoint, question.client, &reply);
            return not_an_answer(&reply, "it came from a previous owner of the partition");
        }
        let accepted = if answer.is_ok() { accepted_from(question.call, reply.body.text()) } else { Vec::new() };
        if let Err(stopped) = self.store.observe(&sent, met, &accepted) {
            return Verdict::Answered(Err(stopped));
        }
        self.endpoints.answered(endpoint, question.client, &reply);
        Verdict::Answered(answer)
    }

    /// One request, alone or with others.
    async fn fetch_from<T>(
        &self,
        question: &Question<'_, T>,
        endpoint: &Endpoint,
        sent: &Sent,
    ) -> Result<Reply, Cause> {
        let end = question.limit.attempt_end(self.options.request_timeout + question.wait);
        let authorization = self.authorization.as_ref().map(Authorization::header);
        let says = Arc::new(Says { known: sent.header().cloned(), authorization, trace: self.trace() });
        // Made, and in a place of its own, only once it is known to be needed: most calls of a busy process share a request.
        let alone = || {
            Box::pin(async {
                let path = match &question.path {
                    Path::At(path) => path,
                    Path::Later(path) => &path(),
                };
                let url = endpoint.url(path, &question.query);
                let request = request(question.method.clone(), url, &says, question.body.clone());
                fetch(self.endpoints.transport(), request, end).await
            })
        };
        match (&endpoint.gathering, question.operation) {
            (Some(gathering), Some(operation)) => {
                let parcel = || Parcel::new(operation, question.body.as_deref(), end);
                gathering.ask(operation.client, &says, end, parcel, alone).await
            }
            _ => alone().await,
        }
    }
}

/// What it says of an endpoint that no whole answer came. A connection that was cut cost no time.
fn failure(cause: &Cause) -> Failure {
    let is_cut = cause.as_error().downcast_ref::<reqwest::Error>().is_some_and(|error| !error.is_connect());
    if is_cut { Failure::Refused } else { Failure::Silent }
}

fn gave_up(call: &'static str, ended: Ended<ApiError>) -> ApiError {
    match ended {
        Ended::Failed(error) => error,
        Ended::GaveUp { attempts, cause } => ApiError::Unanswered { call, attempts, cause },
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
