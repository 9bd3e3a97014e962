//! Identifies the original caller of a request that another coordinator may have forwarded.

use std::{net::IpAddr, sync::Arc};

use axum::http::{HeaderName, request::Parts};
use ratified_protocol::{CALLER_HEADER, HOPS_HEADER};

use crate::{
    http::{
        connection::{ConnectionInfo, RemoteAddress},
        frontend::Frontend,
    },
    tls::CertificateNames,
};

pub(crate) static HOPS: HeaderName = HeaderName::from_static(HOPS_HEADER);

/// What the address of a caller begins with, where one coordinator tells it another.
pub(crate) const ADDRESS_PREFIX: &str = "addr:";
/// Whether another coordinator has sent a call on. Where these show their certificates, nobody else's word counts.
pub(crate) fn is_forwarded(frontend: &Frontend, parts: &Parts) -> bool {
    let shown = ConnectionInfo::of(parts).and_then(|end| end.certificate_names.as_ref());
    let is_peer = |peers: &[String]| shown.is_some_and(|shown| shown.has_any_of(peers));
    frontend.peer_client().is_some() && parts.headers.contains_key(&HOPS) && frontend.peer_names().is_none_or(is_peer)
}

/// The names of the certificate that the caller has shown, to us or to the coordinator that has sent the call on: that one has no
/// rights of its own.
pub(crate) fn caller_certificate_names(frontend: &Frontend, parts: &Parts) -> Option<Arc<CertificateNames>> {
    if frontend.peer_names().is_none() || !is_forwarded(frontend, parts) {
        return ConnectionInfo::of(parts).and_then(|end| end.certificate_names.clone());
    }
    let told = parts.headers.get_all(CALLER_HEADER).iter().filter_map(|name| name.to_str().ok());
    Some(CertificateNames::from_header_values(told)).filter(|heard| !heard.is_empty()).map(Arc::new)
}

/// Where a call comes from, be it by way of another coordinator.
pub(crate) fn caller_address(frontend: &Frontend, parts: &Parts) -> Option<RemoteAddress> {
    let told = || {
        let mut told = parts.headers.get_all(CALLER_HEADER).iter().filter_map(|known| known.to_str().ok());
        told.find_map(|known| known.strip_prefix(ADDRESS_PREFIX)?.parse::<IpAddr>().ok()).map(RemoteAddress::from)
    };
    let is_of_peer = frontend.peer_names().is_some() && is_forwarded(frontend, parts);
    is_of_peer.then(told).flatten().or_else(|| ConnectionInfo::of(parts).map(|end| end.remote))
}

/// Whether a request says that it was forwarded, but its sender may not vouch for the caller.
pub(crate) fn is_from_unlisted_peer(frontend: &Frontend, parts: &Parts) -> bool {
    let is_listed = frontend.peer_names().is_some() && is_forwarded(frontend, parts);
    frontend.peer_client().is_some() && parts.headers.contains_key(&HOPS) && !is_listed
}
