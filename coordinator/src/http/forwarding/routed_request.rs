//! A validated request on its way to the coordinator that owns its partition of the cluster's data.
//!
//! That owner may be this coordinator or another one, and can change while the request waits. The request is therefore
//! kept in two forms: parsed, to execute it here, and as HTTP, to forward it.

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

/// The request headers that are passed on to the partition's owner.
const FORWARDED_HEADERS: [HeaderName; 4] = [
    header::CONTENT_TYPE,
    header::AUTHORIZATION,
    HeaderName::from_static(KNOWN_HEADER),
    HeaderName::from_static(TRACE_HEADER),
];

#[derive(Clone)]
pub(crate) struct RoutedRequest {
    /// The parsed form, for a local partition.
    pub(super) request: PartitionRequest,
    /// The caller, as the partition's queue identifies it for its limits.
    pub(super) sender: Sender,
    /// The store that the caller last used, from its `Ratified-Known` header. The partition's owner rejects the request
    /// if the store was replaced or rolled back since.
    pub(super) known_store: Option<KnownStore>,
    /// The HTTP form, for another coordinator.
    pub(super) forwarded: ForwardedRequest,
    /// Set if another coordinator forwarded the request: the cluster and partition that it expects this one to own. The
    /// `StoreId` type is reused for this, with exactly one partition.
    pub(super) forwarded_for: Option<StoreId>,
    /// Keeps the body counted against the memory budget while the request is routed.
    pub(super) buffered_body: Arc<BufferedBody>,
}

impl RoutedRequest {
    /// Fails with `INVALID_ARGUMENT` if another coordinator forwarded the request without naming a partition.
    pub(crate) fn new(
        frontend: &Frontend,
        parts: &Parts,
        body: BufferedBody,
        known_store: Option<KnownStore>,
        sender: Sender,
        request: PartitionRequest,
    ) -> Result<Self, Problem> {
        let mut headers = HeaderMap::new();
        for name in FORWARDED_HEADERS {
            if let Some(value) = parts.headers.get(&name) {
                headers.insert(name, value.clone());
            }
        }
        // The owner trusts the caller header only if coordinators authenticate each other (`middleware/forwarded.rs`).
        if frontend.peer_names().is_some()
            && let Some(connection) = ConnectionInfo::of(parts)
        {
            add_caller_headers(&mut headers, connection);
        }
        let forwarded_for =
            if is_forwarded(frontend, parts) { Some(parse_partition_header(&parts.headers)?) } else { None };
        let path_and_query =
            parts.uri.path_and_query().map_or_else(|| parts.uri.path().to_owned(), ToString::to_string);
        let forwarded =
            ForwardedRequest { method: parts.method.clone(), path_and_query, headers, body: body.bytes.clone() };
        Ok(Self { request, sender, known_store, forwarded, forwarded_for, buffered_body: Arc::new(body) })
    }

    /// Returns the store id for a response that this coordinator builds without consulting a partition's owner. Older
    /// SDKs require one in every response.
    ///
    /// A store id holds each partition's *load count*, which grows with each new owner, like a leader epoch. A caller
    /// that sees a count decrease concludes that the store was rolled back. The counts here are those of the local
    /// partitions, and are too low if another coordinator has taken one over unnoticed. The id is therefore withheld
    /// during an outage of etcd, and from callers that already know a store id.
    pub(super) fn local_store_id(&self, frontend: &Frontend) -> Option<StoreId> {
        frontend.store_id().filter(|_| self.known_store.is_none() && frontend.partition_table().outage().is_none())
    }

    pub(super) fn path_and_query(&self) -> &str {
        &self.forwarded.path_and_query
    }

    pub(super) fn body(&self) -> &Bytes {
        &self.forwarded.body
    }

    /// Derives another request from the same caller. `path_and_query` and `body` must be the HTTP form of `request`.
    pub(super) fn with_request(&self, request: PartitionRequest, path_and_query: String, body: Bytes) -> Self {
        let forwarded = ForwardedRequest { path_and_query, body, ..self.forwarded.clone() };
        Self { request, forwarded, ..self.clone() }
    }

    /// Returns a copy to keep for a retry; `None` if the body is large, because no memory limit would count the copy.
    pub(super) fn clone_for_retry(&self) -> Option<Self> {
        let is_small = self.forwarded.body.len() <= UNCOUNTED_BODY_BYTES;
        is_small.then(|| Self { buffered_body: Arc::default(), ..self.clone() })
    }
}

/// Adds the original caller's address and certificate names to the headers of a forwarded request.
fn add_caller_headers(headers: &mut HeaderMap, connection: &ConnectionInfo) {
    let has_token = headers.contains_key(header::AUTHORIZATION);
    let mut append = |value: String| {
        if let Ok(value) = HeaderValue::try_from(value) {
            headers.append(CALLER_HEADER, value);
        }
    };
    append(format!("{ADDRESS_PREFIX}{}", connection.remote.address()));
    // A caller that sends a token is identified by the token alone.
    if !has_token && let Some(names) = &connection.certificate_names {
        names.to_header_values().for_each(append);
    }
}

/// Returns the cluster and partition that a forwarded request is meant for.
fn parse_partition_header(headers: &HeaderMap) -> Result<StoreId, Problem> {
    let target = headers.get(PARTITION_HEADER).and_then(|value| value.to_str().ok()?.parse().ok());
    let invalid = || Problem::new(Code::InvalidArgument, "Ratified-Partition: must be <clusterId>.<partition>:<loads>");
    target.ok_or_else(invalid)
}
