//! A validated request in both of its forms: parsed for a local partition, and as bytes for another coordinator.

use std::sync::Arc;

use axum::http::{HeaderMap, HeaderName, HeaderValue, header, request::Parts};
use bytes::Bytes;
use ratified_protocol::{
    CALLER_HEADER, Code, KNOWN_HEADER, KnownStore, PARTITION_HEADER, Problem, StoreId, TRACE_HEADER,
};

use crate::{
    cluster::ForwardedRequest,
    http::{
        connection::ConnectionInfo,
        frontend::Frontend,
        handlers::submit::PartitionRequest,
        middleware::{
            body::BufferedBody,
            forwarded::{ADDRESS_PREFIX, is_forwarded},
        },
        request::UNCOUNTED_BODY_BYTES,
    },
    writer::Sender,
};

/// What of a head concerns who carries the call out.
const SENT_ON: [HeaderName; 4] = [
    header::CONTENT_TYPE,
    header::AUTHORIZATION,
    HeaderName::from_static(KNOWN_HEADER),
    HeaderName::from_static(TRACE_HEADER),
];

/// A call that was read and understood.
#[derive(Clone)]
pub(crate) struct RoutedRequest {
    pub(super) request: PartitionRequest,
    pub(super) sender: Sender,
    pub(super) known_store: Option<KnownStore>,
    pub(super) forwarded: ForwardedRequest,
    /// The store and partition that whoever has sent it on takes this coordinator for the owner of.
    pub(super) forwarded_for: Option<StoreId>,
    /// What its body has of the budget.
    pub(super) buffered_body: Arc<BufferedBody>,
}

impl RoutedRequest {
    /// Notes how the call is sent on.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT`: it was sent on, and does not say for which partition.
    pub(crate) fn new(
        frontend: &Frontend,
        parts: &Parts,
        received: BufferedBody,
        known: Option<KnownStore>,
        (sender, ask): (Sender, PartitionRequest),
    ) -> Result<Self, Problem> {
        let mut headers = HeaderMap::new();
        for name in SENT_ON {
            if let Some(value) = parts.headers.get(&name) {
                headers.insert(name, value.clone());
            }
        }
        if frontend.peer_names().is_some() {
            let end = ConnectionInfo::of(parts);
            let address = end.map(|end| format!("{ADDRESS_PREFIX}{}", end.remote.address()));
            // Who shows a token is known by that alone.
            let is_shown = !headers.contains_key(header::AUTHORIZATION);
            let shown = end.and_then(|end| end.certificate_names.as_ref()).filter(|_| is_shown);
            let known = address.into_iter().chain(shown.iter().flat_map(|shown| shown.to_header_values()));
            for known in known.filter_map(|known| HeaderValue::try_from(known).ok()) {
                headers.append(CALLER_HEADER, known);
            }
        }
        let sent_for = if is_forwarded(frontend, parts) { Some(sent_for(&parts.headers)?) } else { None };
        let target = parts.uri.path_and_query().map_or_else(|| parts.uri.path().to_owned(), ToString::to_string);
        let errand = ForwardedRequest {
            method: parts.method.clone(),
            path_and_query: target,
            headers,
            body: received.bytes.clone(),
        };
        let received = Arc::new(received);
        Ok(Self {
            request: ask,
            sender,
            known_store: known,
            forwarded: errand,
            forwarded_for: sent_for,
            buffered_body: received,
        })
    }

    /// The store id for a response that this coordinator builds alone, which older SDKs require. Ownership is not confirmed
    /// here and a stale load would look like a rollback, so it is withheld in an outage and from callers that know a load.
    pub(super) fn local_store_id(&self, frontend: &Frontend) -> Option<StoreId> {
        frontend.store_id().filter(|_| self.known_store.is_none() && frontend.partition_table().outage().is_none())
    }

    /// Path and query.
    pub(super) fn path_and_query(&self) -> &str {
        &self.forwarded.path_and_query
    }

    pub(super) fn body(&self) -> &Bytes {
        &self.forwarded.body
    }

    /// The same caller asks this: here as it is given, elsewhere by this target and body.
    pub(super) fn with_request(&self, ask: PartitionRequest, target: String, body: Bytes) -> Self {
        let errand = ForwardedRequest { path_and_query: target, body, ..self.forwarded.clone() };
        Self { request: ask, forwarded: errand, ..self.clone() }
    }

    /// The same call once more, if that takes no memory that is not counted.
    pub(super) fn clone_for_retry(&self) -> Option<Self> {
        (self.forwarded.body.len() <= UNCOUNTED_BODY_BYTES)
            .then(|| Self { buffered_body: Arc::default(), ..self.clone() })
    }
}

/// The partition that a call was sent on for.
///
/// # Errors
/// `INVALID_ARGUMENT`: it does not say for which.
fn sent_for(headers: &HeaderMap) -> Result<StoreId, Problem> {
    let named = headers.get(PARTITION_HEADER).and_then(|value| value.to_str().ok()?.parse().ok());
    let missing = || Problem::new(Code::InvalidArgument, "Ratified-Partition: must be <clusterId>.<partition>:<loads>");
    named.ok_or_else(missing)
}
