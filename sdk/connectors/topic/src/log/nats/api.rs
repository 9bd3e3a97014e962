//! A minimal JetStream client for the NATS log: API calls, conditional publishes and reads of stored messages.
//!
//! It sends JSON in plain NATS requests. A request fails early if the connection is lost, or if the server reports a
//! missing permission, because no response will follow in either case.
//!
//! A `Position` is a stream sequence. A *direct get* is a read that any replica may serve. `SinkError::rejected` is
//! permanent, whereas `SinkError::indeterminate` is a temporary failure that may have taken effect.

use std::time::Duration;

use async_nats::{
    Client, HeaderMap, Message,
    client::{RequestError, RequestErrorKind},
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use futures_util::StreamExt as _;
use ratified_runtime::SinkError;
use ratified_topic_core::Position;
use serde_json::{Value, json};
use tokio::{sync::watch, time::timeout};

use super::failure::RequestFailure;

pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_MESSAGES: usize = 1000;
/// The header that makes a publish conditional.
const EXPECTED_SEQUENCE: &str = "Nats-Expected-Last-Subject-Sequence";
const STATUS_NOT_FOUND: u16 = 404;
const STATUS_END_OF_BATCH: u16 = 204;

pub(super) struct StoredMessage {
    pub(super) at: Position,
    pub(super) subject: String,
    pub(super) payload: Bytes,
    /// Whether it has the [`EXPECTED_SEQUENCE`] header. Every release of the SDK sets that header, so it distinguishes
    /// the SDK's messages from those of other publishers.
    pub(super) was_conditional: bool,
}

#[derive(Clone)]
pub(super) struct JetStreamApi {
    pub(super) client: Client,
    pub(super) stream: String,
    /// Changes whenever the connection is lost. Requests that were sent before then will get no response.
    pub(super) disconnects: watch::Receiver<()>,
    /// The last error that the server sent outside a response.
    pub(super) server_error: watch::Receiver<String>,
}

impl JetStreamApi {
    async fn await_response<T>(
        &self,
        subject: &str,
        response: impl Future<Output = Result<T, RequestError>>,
    ) -> Result<T, RequestFailure> {
        let mut disconnects = self.disconnects.clone();
        let mut server_error = self.server_error.clone();
        // Earlier events do not concern this request.
        disconnects.mark_unchanged();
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
            response = response => response.map_err(|error| self.to_failure(&error)),
            Ok(()) = disconnects.changed() => {
                Err(RequestFailure::NoResponse("the connection to NATS was lost".to_owned()))
            }
            Some(text) = denied => Err(RequestFailure::Denied(text)),
        }
    }

    fn to_failure(&self, error: &RequestError) -> RequestFailure {
        match error.kind() {
            RequestErrorKind::MaxPayloadExceeded => RequestFailure::TooLarge(self.client.server_info().max_payload),
            RequestErrorKind::NoResponders => RequestFailure::NoResponse(
                "JetStream does not respond: it is disabled (use `nats-server -js`), is starting, or lacks the stream"
                    .to_owned(),
            ),
            _ => RequestFailure::NoResponse(format!("no response from NATS: {error}")),
        }
    }

    async fn request(&self, call: &str, body: &Value) -> Result<Message, RequestFailure> {
        let subject = format!("$JS.API.{call}");
        let body = if body.is_null() { Bytes::new() } else { body.to_string().into() };
        self.await_response(&subject, self.client.request(subject.clone(), body)).await
    }

    pub(super) async fn call(&self, call: &str, body: &Value) -> Result<Value, RequestFailure> {
        parse_json_response(self.request(call, body).await?)
    }

    pub(super) async fn call_stream(&self, call: &str, body: &Value) -> Result<Value, RequestFailure> {
        self.call(&format!("STREAM.{call}.{}", self.stream), body).await
    }

    /// Publishes a message on condition that the subject's last sequence is `after`, or 0 for an empty subject.
    pub(super) async fn publish(
        &self,
        subject: String,
        after: u64,
        payload: Bytes,
    ) -> Result<Position, RequestFailure> {
        let mut headers = HeaderMap::new();
        headers.insert(EXPECTED_SEQUENCE, after.to_string().as_str());
        headers.insert("Nats-Expected-Stream", self.stream.as_str());
        let request = self.client.request_with_headers(subject.clone(), headers, payload);
        let response = parse_json_response(self.await_response(&subject, request).await?)?;
        match response.get("seq").and_then(Value::as_u64) {
            Some(sequence) if sequence > 0 => Ok(Position::new(sequence)),
            _ => Err(RequestFailure::NoResponse(format!("the NATS response has no sequence: {response}"))),
        }
    }

    /// Fetches the message that matches the query from any replica, so the result may be stale.
    pub(super) async fn get(&self, query: &Value) -> Result<Option<StoredMessage>, SinkError> {
        parse_direct_get(self.request(&format!("DIRECT.GET.{}", self.stream), query).await?)
    }

    /// Fetches the message that matches the query from the leader. Unlike a replica's response, this is never stale.
    pub(super) async fn get_from_leader(&self, query: &Value) -> Result<StoredMessage, RequestFailure> {
        let response = self.call_stream("MSG.GET", query).await?;
        let field = |name: &str| response.get("message")?.get(name);
        let decoded = |name| STANDARD.decode(field(name).and_then(Value::as_str).unwrap_or_default()).ok();
        let parse_message = || {
            Some(StoredMessage {
                at: Position::new(field("seq")?.as_u64()?),
                subject: field("subject")?.as_str()?.to_owned(),
                payload: decoded("data")?.into(),
                was_conditional: String::from_utf8_lossy(&decoded("hdrs")?).contains(EXPECTED_SEQUENCE),
            })
        };
        parse_message().ok_or_else(|| RequestFailure::NoResponse("the NATS response has no valid message".to_owned()))
    }

    /// Reads a batch of the subject's messages from any replica, starting at `from`. A lagging replica may return fewer
    /// than the stream has, but skips none.
    pub(super) async fn read(
        &self,
        from: Position,
        subject: &str,
        max_bytes: usize,
    ) -> Result<Vec<StoredMessage>, SinkError> {
        // One request gets many responses: one for each message, and then a status that ends the batch.
        let inbox = self.client.new_inbox();
        let mut responses = self.client.subscribe(inbox.clone()).await.map_err(SinkError::indeterminate)?;
        let call = format!("$JS.API.DIRECT.GET.{}", self.stream);
        let seq = from.as_u64().max(1);
        let body = json!({"seq": seq, "next_by_subj": subject, "batch": MAX_MESSAGES, "max_bytes": max_bytes});
        let receive = async {
            let sent = self.client.publish_with_reply(call.clone(), inbox, body.to_string().into()).await;
            sent.map_err(SinkError::indeterminate)?;
            let mut messages = Vec::new();
            loop {
                let Ok(Some(response)) = timeout(REQUEST_TIMEOUT, responses.next()).await else {
                    return Err(SinkError::indeterminate("the NATS read timed out"));
                };
                match parse_direct_get(response)? {
                    Some(message) => messages.push(message),
                    None => return Ok(messages),
                }
            }
        };
        // `receive` has its own error type, so its whole result passes through as the response.
        self.await_response(&call, async { Ok(receive.await) }).await?
    }
}

/// Returns whether a server error denies a publish to this subject, or a subscription, which every response needs.
fn is_denial(server_error: &str, subject: &str) -> bool {
    let text = server_error.to_lowercase();
    text.contains("permissions violation")
        && (text.contains("subscription") || text.contains(&format!("\"{}\"", subject.to_lowercase())))
}

/// Parses one response to a direct get. Returns `None` if no message matches, or if the batch has ended.
fn parse_direct_get(message: Message) -> Result<Option<StoredMessage>, SinkError> {
    match message.status.map(|status| status.as_u16()) {
        None | Some(200) => {}
        Some(STATUS_NOT_FOUND | STATUS_END_OF_BATCH) => return Ok(None),
        Some(status) => {
            let reason = message.description.unwrap_or_default();
            return Err(SinkError::indeterminate(format!("NATS read failed: {status} {reason}")));
        }
    }
    let header = |name: &str| Some(message.headers.as_ref()?.get(name)?.to_string());
    let at = header("Nats-Sequence").and_then(|at| at.parse().ok()).map(Position::new);
    let was_conditional = header(EXPECTED_SEQUENCE).is_some();
    match (at, header("Nats-Subject")) {
        (Some(at), Some(subject)) => Ok(Some(StoredMessage { at, subject, payload: message.payload, was_conditional })),
        _ => Err(SinkError::indeterminate("NATS sent a message without its position")),
    }
}

fn parse_json_response(message: Message) -> Result<Value, RequestFailure> {
    let mut response: Value = serde_json::from_slice(&message.payload)
        .map_err(|error| RequestFailure::NoResponse(format!("the NATS response is not JSON: {error}")))?;
    match response.get_mut("error").map(Value::take) {
        None | Some(Value::Null) => Ok(response),
        Some(error) => Err(match serde_json::from_value(error) {
            Ok(rejection) => RequestFailure::Rejected(rejection),
            Err(error) => RequestFailure::NoResponse(error.to_string()),
        }),
    }
}
