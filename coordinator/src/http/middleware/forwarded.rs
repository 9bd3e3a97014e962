//! Identifies the original caller of a request that another coordinator may have forwarded.
//!
//! A forwarding coordinator marks the request with `Ratified-Hops`, the *hops header*. The `peers` setting can list the
//! names in the coordinators' certificates. If it does, the forwarding coordinator also passes on the caller's address
//! and certificate names in `Ratified-Caller`, the *caller header*. Any client could send that header, so it is trusted
//! only from a *listed peer*: a connection whose certificate has a name in `peers`.

use std::{net::IpAddr, sync::Arc};

use axum::http::{HeaderName, request::Parts};
use ratified_protocol::{CALLER_HEADER, HOPS_HEADER};

use crate::{
    cluster::{NODE_KEY, NodeKey},
    http::{
        connection::{ConnectionInfo, RemoteAddress},
        frontend::Frontend,
    },
    tls::CertificateNames,
};

pub(crate) static HOPS: HeaderName = HeaderName::from_static(HOPS_HEADER);

/// Marks the value of the caller header that holds the caller's IP address.
pub(crate) const ADDRESS_PREFIX: &str = "addr:";

/// Returns whether the request is routed as a forwarded one. If `peers` is set, the sender must be listed in it.
pub(crate) fn is_forwarded(frontend: &Frontend, parts: &Parts) -> bool {
    let sender_names = ConnectionInfo::of(parts).and_then(|connection| connection.certificate_names.as_ref());
    let is_listed = |peers: &[String]| sender_names.is_some_and(|names| names.has_any_of(peers));
    claims_to_be_forwarded(frontend, parts) && frontend.peer_names().is_none_or(is_listed)
}

/// Returns whether the sender has proved that it is a coordinator of this cluster, by its certificate or its node key.
pub(crate) fn is_from_member(frontend: &Frontend, parts: &Parts) -> bool {
    if frontend.peer_names().is_some() {
        return is_from_listed_peer(frontend, parts);
    }
    let Some(key) = parts.headers.get(&NODE_KEY) else { return false };
    let sender = NodeKey::sender_of(key);
    frontend.partition_table().observation().is_some_and(|observation| observation.view.members.contains_key(&sender))
}

/// Returns the names in the original caller's certificate; `None` if it presented none.
///
/// If a listed peer forwarded the request, the names come from the caller header and never from the connection.
/// Otherwise a caller without a certificate would get the permissions of the peer's certificate.
pub(crate) fn caller_certificate_names(frontend: &Frontend, parts: &Parts) -> Option<Arc<CertificateNames>> {
    if !is_from_listed_peer(frontend, parts) {
        return ConnectionInfo::of(parts).and_then(|connection| connection.certificate_names.clone());
    }
    let names = CertificateNames::from_header_values(caller_header_values(parts));
    if names.is_empty() { None } else { Some(Arc::new(names)) }
}

/// Returns the caller's address as a listed peer reports it, or else the connection's remote address.
pub(crate) fn caller_address(frontend: &Frontend, parts: &Parts) -> Option<RemoteAddress> {
    let parse_address = |value: &str| value.strip_prefix(ADDRESS_PREFIX)?.parse::<IpAddr>().ok();
    if is_from_listed_peer(frontend, parts)
        && let Some(address) = caller_header_values(parts).find_map(parse_address)
    {
        return Some(RemoteAddress::from(address));
    }
    ConnectionInfo::of(parts).map(|connection| connection.remote)
}

/// Returns whether the request is marked as forwarded, but its sender may not vouch for the caller.
pub(crate) fn is_from_unlisted_peer(frontend: &Frontend, parts: &Parts) -> bool {
    claims_to_be_forwarded(frontend, parts) && !is_from_listed_peer(frontend, parts)
}

fn claims_to_be_forwarded(frontend: &Frontend, parts: &Parts) -> bool {
    frontend.peer_client().is_some() && parts.headers.contains_key(&HOPS)
}

fn is_from_listed_peer(frontend: &Frontend, parts: &Parts) -> bool {
    frontend.peer_names().is_some() && is_forwarded(frontend, parts)
}

fn caller_header_values(parts: &Parts) -> impl Iterator<Item = &str> {
    parts.headers.get_all(CALLER_HEADER).iter().filter_map(|value| value.to_str().ok())
}
