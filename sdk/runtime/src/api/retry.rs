//! Sends one request to the coordinator, and repeats it until there is a valid response or its deadline has passed.

use std::{any::Any, sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use http::{
    Method,
    header::{ACCEPT, AUTHORIZATION, CACHE_CONTROL, CONTENT_TYPE, HeaderValue},
};
use ratified_protocol::{ClientName, Code, KNOWN_HEADER, StoreId, TRACE_HEADER, TraceParent, Txn};
use serde::{Deserialize, de::DeserializeOwned};
use tokio::time::Instant;

use super::{
    CoordinatorApi,
    batching::{Operation, Parcel},
    connection::{
        credential::Authorization,
        response as reply,
        response::{Body, Reply},
        transport::HttpTransport,
    },
    endpoints::{Endpoint, Failure, Round},
    store_tracker::Sent,
};
use crate::{
    backoff::{Ended, Limit, Retrier},
    error::{ApiError, Cause},
};

/// Where a call goes.
pub(super) enum Path<'a> {
    At(String),
    /// Made once it is needed: most calls of a busy process share a request.
    Later(&'a (dyn Fn() -> String + Send + Sync)),
}

impl From<String> for Path<'_> {
    fn from(path: String) -> Self {
        Self::At(path)
    }
}

/// A question, and how to tell its answer from anything else.
pub(super) struct Question<'a, T> {
    pub(super) call: &'static str,
    pub(super) method: Method,
    pub(super) path: Path<'a>,
    /// Whose transactions it is about, if one client's.
    pub(super) client: Option<&'a ClientName>,
    pub(super) query: Vec<(&'static str, String)>,
    pub(super) body: Option<Vec<u8>>,
    /// How long the coordinator was asked to wait before it answers.
    pub(super) wait: Duration,
    pub(super) limit: Limit,
    /// Whether what the call asks for must be carried out in the end: it is not given up at the first refusal in front.
    pub(super) must_end: bool,
    /// Whether only a coordinator that has loaded its store can answer, and so must name it.
    pub(super) names_store: bool,
    /// What it is as one operation of many, if it may be asked together with others.
    pub(super) operation: Option<Operation<'a>>,
    /// Whether a body that parses really is about what was asked.
    pub(super) is_answer: &'a (dyn Fn(&T) -> bool + Send + Sync),
    /// Whether a transaction named in a refusal is the one that was asked for.
    pub(super) is_subject: &'a (dyn Fn(&Txn) -> bool + Send + Sync),
}

/// An answer of any type, so that the exchange is compiled once for all calls.
type Answer = Box<dyn Any + Send>;
type ReadAnswer = fn(&mut Body) -> Result<Answer, Cause>;

/// What one attempt came to.
enum Verdict<T> {
    /// The coordinator's answer.
    Answered(Result<T, ApiError>),
    /// No answer: it must be asked again, not before `after` if given.
    Unanswered { after: Option<Duration>, cause: Cause },
    /// As much was asked already as is taken: the next one would say no other.
    Busy { after: Option<Duration>, cause: Cause },
    /// A definite refusal, but not a word about the transaction: it may be gone as soon as somebody mends what is in front.
    InFront(ApiError),
}

impl<T> Verdict<T> {
    /// Whether another URL of the coordinator may say more.
    const fn is_of_this_url(&self) -> bool {
        matches!(self, Self::Unanswered { .. } | Self::InFront(ApiError::NotTheCoordinator { .. }))
    }

    fn cause(&self) -> Cause {
        match self {
            Self::Unanswered { cause, .. } | Self::Busy { cause, .. } => cause.clone(),
            Self::InFront(error) | Self::Answered(Err(error)) => Cause::new(error.clone()),
            Self::Answered(Ok(_)) => Cause::new("answered"),
        }
    }
}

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

/// Sends a request and reads its answer, within bounds.
pub(super) async fn fetch(
    transport: &dyn HttpTransport,
    request: reqwest::Request,
    end: Instant,
) -> Result<Reply, Cause> {
    let fetched = async { reply::read(transport.execute(request).await?).await };
    tokio::time::timeout_at(end, fetched).await.unwrap_or_else(|_| Err(late()))
}

/// Why there is no answer when it did not come by the end.
pub(super) fn late() -> Cause {
    Cause::new("the request timed out").attach(Late)
}

struct Late;

fn gave_up(call: &'static str, ended: Ended<ApiError>) -> ApiError {
    match ended {
        Ended::Failed(error) => error,
        Ended::GaveUp { attempts, cause } => ApiError::Unanswered { call, attempts, cause },
    }
}

/// What a request says of its caller.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Says {
    /// The store that it knows.
    pub(super) known: Option<Arc<str>>,
    /// Who it is.
    pub(super) authorization: Option<HeaderValue>,
    /// In which span it calls.
    pub(super) trace: Option<TraceParent>,
}

/// A request with this body that says so.
pub(super) fn post(url: reqwest::Url, says: &Says, body: Vec<u8>) -> reqwest::Request {
    request(Method::POST, url, says, Some(body))
}

fn request(method: Method, url: reqwest::Url, says: &Says, body: Option<Vec<u8>>) -> reqwest::Request {
    let mut request = reqwest::Request::new(method, url);
    let headers = request.headers_mut();
    headers.insert(ACCEPT, HeaderValue::from_static("application/json, application/problem+json"));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    if let Some(known) = says.known.as_ref().and_then(|known| HeaderValue::from_str(known).ok()) {
        headers.insert(KNOWN_HEADER, known);
    }
    if let Some(authorization) = &says.authorization {
        headers.insert(AUTHORIZATION, authorization.clone());
    }
    if let Some(trace) = says.trace.and_then(|trace| HeaderValue::try_from(trace.to_string()).ok()) {
        headers.insert(TRACE_HEADER, trace);
    }
    if let Some(body) = body {
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        *request.body_mut() = Some(body.into());
    }
    request
}

fn judge(question: &Question<'_, Answer>, read: ReadAnswer, reply: &mut Reply) -> Verdict<Answer> {
    if (200..300).contains(&reply.status) {
        return match read(&mut reply.body) {
            Ok(answer) if (question.is_answer)(&answer) => Verdict::Answered(Ok(answer)),
            Ok(_) => not_an_answer(reply, "the body does not match the request"),
            Err(error) => not_an_answer(reply, &error.to_string()),
        };
    }
    let problem = reply.body.problem();
    // The class of the status decides what kind of answer it is, whoever gave it.
    if passes(reply.status) {
        let cause = problem.map_or_else(|| Cause::new(format!("status {}", reply.status)), Cause::new);
        let after = reply.retry_after;
        return if reply.status == 429 { Verdict::Busy { after, cause } } else { Verdict::Unanswered { after, cause } };
    }
    let problem = match problem {
        Some(problem) if problem.code.known().map_or(problem.status, Code::status) == reply.status => problem,
        None if reply.store.is_some() && is_truncated(reply.body.text()) => {
            return not_an_answer(reply, "the body is truncated");
        }
        _ => return Verdict::InFront(not_the_coordinator(question.call, reply)),
    };
    if problem.txn.as_ref().is_some_and(|txn| !(question.is_subject)(txn)) {
        return not_an_answer(reply, "the error does not match the request");
    }
    let refused = ApiError::Refused(Box::new(problem));
    if matches!(reply.status, 401 | 403) { Verdict::InFront(refused) } else { Verdict::Answered(Err(refused)) }
}

fn is_truncated(body: &[u8]) -> bool {
    body.starts_with(b"{") && serde_json::from_slice::<serde::de::IgnoredAny>(body).is_err_and(|error| error.is_eof())
}

/// Statuses after which the same request may succeed: 5xx, and those by which a proxy says that it came at a bad time.
const fn passes(status: u16) -> bool {
    status >= 500 || matches!(status, 408 | 425 | 429)
}

/// An answer that does not name its store. A coordinator that is loading may refuse so what no store has to be asked
/// about; all else is not the coordinator's, or not to be acted on.
fn unsigned<T>(question: &Question<'_, T>, reply: &Reply, answer: Result<T, ApiError>) -> Verdict<T> {
    match answer {
        Ok(answer) if !question.names_store => Verdict::Answered(Ok(answer)),
        Ok(_) => not_an_answer(reply, "the Ratified-Store header is missing"),
        Err(error) => match error.code() {
            Some(
                Code::InvalidArgument
                | Code::RouteNotFound
                | Code::MethodNotAllowed
                | Code::UnsupportedMediaType
                | Code::TooLarge,
            ) => Verdict::InFront(error),
            _ => Verdict::InFront(not_the_coordinator(question.call, reply)),
        },
    }
}

fn not_an_answer<T>(reply: &Reply, why: &str) -> Verdict<T> {
    let cause = Cause::new(format!("invalid response with status {}: {why}", reply.status));
    Verdict::Unanswered { after: reply.retry_after, cause }
}

pub(super) fn not_the_coordinator(call: &'static str, reply: &Reply) -> ApiError {
    ApiError::NotTheCoordinator { call, status: reply.status, begins: reply.body.begins() }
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
