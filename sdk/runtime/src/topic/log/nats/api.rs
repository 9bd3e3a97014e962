//! The calls of JetStream that a topic needs, as JSON over plain requests.

use std::{fmt, time::Duration};

use async_nats::{
    Client, HeaderMap, Message,
    client::{RequestError, RequestErrorKind},
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use futures_util::StreamExt as _;
use ratified_topic::Position;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::{sync::watch, time::timeout};

use crate::error::SinkError;

/// Longest time that an answer takes.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Most messages of one read.
const MAX_MESSAGES: usize = 1000;
const EXPECTED_SEQUENCE: &str = "Nats-Expected-Last-Subject-Sequence";
/// Too many consumers, JetStream is off for the account or server, an oversize message, a sealed stream, a denied purge.
const PERMANENT: [u64; 6] = [10_026, 10_039, 10_076, 10_054, 10_109, 10_110];
const NOT_FOUND: u16 = 404;
const END_OF_BATCH: u16 = 204;

/// A definite answer of the server that is no success.
#[derive(Debug, Clone, Deserialize)]
// `expecting` keeps the text of a decoding error independent of the name of this type.
#[serde(expecting = "struct Refused")]
pub(super) struct ErrorResponse {
    #[serde(default, rename = "err_code")]
    pub(super) code: u64,
    #[serde(default)]
    description: String,
}

impl fmt::Display for ErrorResponse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.description, self.code)
    }
}

#[derive(Debug)]
pub(super) enum RequestFailure {
    Rejected(ErrorResponse),
    /// Nobody knows whether it was done.
    NoResponse(String),
    /// The server's report of a missing permission.
    Denied(String),
}

impl RequestFailure {
    pub(super) fn has_code(&self, code: u64) -> bool {
        matches!(self, Self::Rejected(refused) if refused.code == code)
    }
}

impl From<RequestFailure> for SinkError {
    fn from(failure: RequestFailure) -> Self {
        match failure {
            RequestFailure::Rejected(refused) if PERMANENT.contains(&refused.code) => {
                Self::rejected(format!("NATS rejected the request: {refused}; check the stream and account settings"))
            }
            RequestFailure::Rejected(refused) => Self::indeterminate(format!("NATS request failed: {refused}")),
            RequestFailure::Denied(why) => {
                Self::rejected(format!("NATS denied access: {why}; grant the user this permission"))
            }
            RequestFailure::NoResponse(why) => Self::indeterminate(why),
        }
    }
}

/// A message of the stream.
pub(super) struct StoredMessage {
    pub(super) at: Position,
    pub(super) subject: String,
    pub(super) payload: Bytes,
    /// It has the header that every release of the SDK sets.
    pub(super) was_conditional: bool,
}

#[derive(Clone)]
pub(super) struct JetStreamApi {
    pub(super) client: Client,
    pub(super) stream: String,
    /// Changes whenever the connection is lost: what was asked before will not be answered.
    pub(super) disconnects: watch::Receiver<()>,
    /// The last error that the server sent outside a response.
    pub(super) server_error: watch::Receiver<String>,
}

impl JetStreamApi {
    /// Waits for a response, unless the connection is lost or the server denies the subject.
    async fn answer<T>(
        &self,
        subject: &str,
        response: impl Future<Output = Result<T, RequestError>>,
    ) -> Result<T, RequestFailure> {
        let (mut lost, mut server_error) = (self.disconnects.clone(), self.server_error.clone());
        lost.mark_unchanged();
        server_error.mark_unchanged();
        let denied = async {
            loop {
                server_error.changed().await.ok()?;
                let text = server_error.borrow_and_update().clone();
                if is_denial(&text, subject) {
                    return Some(text);
                }
            }
        };
        tokio::select! {
            response = response => response.map_err(|error| RequestFailure::NoResponse(unanswered(&error))),
            Ok(()) = lost.changed() => Err(RequestFailure::NoResponse("the connection to NATS was lost".to_owned())),
            Some(text) = denied => Err(RequestFailure::Denied(text)),
        }
    }

    async fn request(&self, call: &str, body: &Value) -> Result<Message, RequestFailure> {
        let subject = format!("$JS.API.{call}");
        let body = if body.is_null() { Bytes::new() } else { body.to_string().into() };
        self.answer(&subject, self.client.request(subject.clone(), body)).await
    }

    pub(super) async fn call(&self, call: &str, body: &Value) -> Result<Value, RequestFailure> {
        read(self.request(call, body).await?)
    }

    /// Asks for something about the stream.
    pub(super) async fn call_stream(&self, call: &str, body: &Value) -> Result<Value, RequestFailure> {
        self.call(&format!("STREAM.{call}.{}", self.stream), body).await
    }

    /// Appends, if the last message of the subject is at `after`.
    pub(super) async fn publish(
        &self,
        subject: String,
        after: u64,
        payload: Bytes,
    ) -> Result<Position, RequestFailure> {
        let mut headers = HeaderMap::new();
        headers.insert(EXPECTED_SEQUENCE, after.to_string().as_str());
        headers.insert("Nats-Expected-Stream", self.stream.as_str());
        let answer =
            read(self.answer(&subject, self.client.request_with_headers(subject.clone(), headers, payload)).await?)?;
        let at = answer.get("seq").and_then(Value::as_u64).filter(|at| *at > 0);
        at.map(Position::new)
            .ok_or_else(|| RequestFailure::NoResponse(format!("the NATS response has no sequence: {answer}")))
    }

    /// One message, by any replica.
    pub(super) async fn get(&self, what: &Value) -> Result<Option<StoredMessage>, SinkError> {
        match stored(self.request(&format!("DIRECT.GET.{}", self.stream), what).await?)? {
            Got::Message(message) => Ok(Some(message)),
            Got::End => Ok(None),
        }
    }

    /// One message, from the leader. Unlike a replica's response, this is never stale.
    pub(super) async fn get_from_leader(&self, what: &Value) -> Result<StoredMessage, RequestFailure> {
        let response = self.call_stream("MSG.GET", what).await?;
        let field = |name: &str| response.get("message")?.get(name);
        let decoded = |name| STANDARD.decode(field(name).and_then(Value::as_str).unwrap_or_default()).ok();
        let stored = || {
            Some(StoredMessage {
                at: Position::new(field("seq")?.as_u64()?),
                subject: field("subject")?.as_str()?.to_owned(),
                payload: decoded("data")?.into(),
                was_conditional: String::from_utf8_lossy(&decoded("hdrs")?).contains(EXPECTED_SEQUENCE),
            })
        };
        stored().ok_or_else(|| RequestFailure::NoResponse("the NATS response has no valid message".to_owned()))
    }

    /// Messages from a position on, by any replica: as far as it has them, and without leaving one out.
    pub(super) async fn read(
        &self,
        from: Position,
        subject: &str,
        max_bytes: usize,
    ) -> Result<Vec<StoredMessage>, SinkError> {
        let inbox = self.client.new_inbox();
        let mut answers = self.client.subscribe(inbox.clone()).await.map_err(SinkError::indeterminate)?;
        let (call, seq) = (format!("$JS.API.DIRECT.GET.{}", self.stream), from.as_u64().max(1));
        let body = json!({"seq": seq, "next_by_subj": subject, "batch": MAX_MESSAGES, "max_bytes": max_bytes});
        let receive = async {
            let sent = self.client.publish_with_reply(call.clone(), inbox, body.to_string().into()).await;
            sent.map_err(SinkError::indeterminate)?;
            let mut messages = Vec::new();
            loop {
                let Ok(Some(answer)) = timeout(REQUEST_TIMEOUT, answers.next()).await else {
                    return Err(SinkError::indeterminate("the NATS read timed out"));
                };
                match stored(answer)? {
                    Got::Message(message) => messages.push(message),
                    Got::End => return Ok(messages),
                }
            }
        };
        self.answer(&call, async { Ok(receive.await) }).await?
    }
}

fn is_denial(server_error: &str, subject: &str) -> bool {
    let text = server_error.to_lowercase();
    text.contains("permissions violation")
        && (text.contains("subscription") || text.contains(&format!("\"{}\"", subject.to_lowercase())))
}

fn unanswered(error: &RequestError) -> String {
    if error.kind() == RequestErrorKind::NoResponders {
        let why =
            "JetStream does not respond: it is disabled (use `nats-server -js`), is starting, or lacks the stream";
        return why.to_owned();
    }
    format!("no response from NATS: {error}")
}

enum Got {
    Message(StoredMessage),
    End,
}

fn stored(message: Message) -> Result<Got, SinkError> {
    match message.status.map(|status| status.as_u16()) {
        None | Some(200) => {}
        Some(NOT_FOUND | END_OF_BATCH) => return Ok(Got::End),
        Some(status) => {
            let why = message.description.unwrap_or_default();
            return Err(SinkError::indeterminate(format!("NATS read failed: {status} {why}")));
        }
    }
    let header = |name: &str| Some(message.headers.as_ref()?.get(name)?.to_string());
    let at = header("Nats-Sequence").and_then(|at| at.parse().ok()).map(Position::new);
    let was_conditional = header(EXPECTED_SEQUENCE).is_some();
    match (at, header("Nats-Subject")) {
        (Some(at), Some(subject)) => {
            Ok(Got::Message(StoredMessage { at, subject, payload: message.payload, was_conditional }))
        }
        _ => Err(SinkError::indeterminate("NATS sent a message without its position")),
    }
}

fn read(message: Message) -> Result<Value, RequestFailure> {
    let mut answer: Value = serde_json::from_slice(&message.payload)
        .map_err(|error| RequestFailure::NoResponse(format!("the NATS response is not JSON: {error}")))?;
    match answer.get_mut("error").map(Value::take) {
        None | Some(Value::Null) => Ok(answer),
        Some(error) => Err(match serde_json::from_value(error) {
            Ok(refused) => RequestFailure::Rejected(refused),
            Err(error) => RequestFailure::NoResponse(error.to_string()),
        }),
    }
}
