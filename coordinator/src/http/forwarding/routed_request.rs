//! A validated request in both of its forms: parsed for a local partition, and as bytes for another coordinator.

use std::sync::Arc;

use axum::http::{HeaderMap, HeaderName, HeaderValue, header, request::Parts};
use bytes::Bytes;
use ratified_protocol::{
    CALLER_HEADER, Code, KNOWN_HEADER, KnownStore, PARTITION_HEADER, Problem, StoreId, TRACE_HEADER,
};

use crate::{
    cluster::Errand,
    http::{
        connection::OtherEnd,
        frontend::Frontend,
        handlers::submit::Ask,
        middleware::{
            body::Received,
            forwarded::{ADDRESS, was_sent_on},
        },
        request::UNCOUNTED,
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
pub(crate) struct Call {
    pub(super) ask: Ask,
    pub(super) sender: Sender,
    pub(super) known: Option<KnownStore>,
    pub(super) errand: Errand,
    /// The store and partition that whoever has sent it on takes this coordinator for the owner of.
    pub(super) sent_for: Option<StoreId>,
    /// What its body has of the budget.
    pub(super) received: Arc<Received>,
}

impl Call {
    /// Notes how the call is sent on.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT`: it was sent on, and does not say for which partition.
    pub(crate) fn new(
        frontend: &Frontend,
        parts: &Parts,
        received: Received,
        known: Option<KnownStore>,
        (sender, ask): (Sender, Ask),
    ) -> Result<Self, Problem> {
        let mut headers = HeaderMap::new();
        for name in SENT_ON {
            if let Some(value) = parts.headers.get(&name) {
                headers.insert(name, value.clone());
            }
        }
        if frontend.peers().is_some() {
            let end = OtherEnd::of(parts);
            let address = end.map(|end| format!("{ADDRESS}{}", end.peer.address()));
            // Who shows a token is known by that alone.
            let is_shown = !headers.contains_key(header::AUTHORIZATION);
            let shown = end.and_then(|end| end.shown.as_ref()).filter(|_| is_shown);
            let known = address.into_iter().chain(shown.iter().flat_map(|shown| shown.told()));
            for known in known.filter_map(|known| HeaderValue::try_from(known).ok()) {
                headers.append(CALLER_HEADER, known);
            }
        }
        let sent_for = if was_sent_on(frontend, parts) { Some(sent_for(&parts.headers)?) } else { None };
        let target = parts.uri.path_and_query().map_or_else(|| parts.uri.path().to_owned(), ToString::to_string);
        let errand = Errand { method: parts.method.clone(), target, headers, body: received.bytes.clone() };
        let received = Arc::new(received);
        Ok(Self { ask, sender, known, errand, sent_for, received })
    }

    /// The store id for a response that this coordinator builds alone, which older SDKs require. Ownership is not confirmed
    /// here and a stale load would look like a rollback, so it is withheld in an outage and from callers that know a load.
    pub(super) fn local_store(&self, frontend: &Frontend) -> Option<StoreId> {
        frontend.store_id().filter(|_| self.known.is_none() && frontend.doors().unavailable().is_none())
    }

    /// Path and query.
    pub(super) fn target(&self) -> &str {
        &self.errand.target
    }

    pub(super) fn body(&self) -> &Bytes {
        &self.errand.body
    }

    /// The same caller asks this: here as it is given, elsewhere by this target and body.
    pub(super) fn asking(&self, ask: Ask, target: String, body: Bytes) -> Self {
        let errand = Errand { target, body, ..self.errand.clone() };
        Self { ask, errand, ..self.clone() }
    }

    /// The same call once more, if that takes no memory that is not counted.
    pub(super) fn spare(&self) -> Option<Self> {
        (self.errand.body.len() <= UNCOUNTED).then(|| Self { received: Arc::default(), ..self.clone() })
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
