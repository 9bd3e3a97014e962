//! Identifies the original caller of a request that another coordinator may have forwarded.

use std::{net::IpAddr, sync::Arc};

use axum::http::{HeaderName, request::Parts};
use ratified_protocol::{CALLER_HEADER, HOPS_HEADER};

use crate::{
    http::{
        connection::{OtherEnd, Peer},
        frontend::Frontend,
    },
    tls::Presented,
};

pub(crate) static HOPS: HeaderName = HeaderName::from_static(HOPS_HEADER);

/// What the address of a caller begins with, where one coordinator tells it another.
pub(crate) const ADDRESS: &str = "addr:";
/// Whether another coordinator has sent a call on. Where these show their certificates, nobody else's word counts.
pub(crate) fn was_sent_on(frontend: &Frontend, parts: &Parts) -> bool {
    let shown = OtherEnd::of(parts).and_then(|end| end.shown.as_ref());
    let is_peer = |peers: &[String]| shown.is_some_and(|shown| shown.is_among(peers));
    frontend.relay().is_some() && parts.headers.contains_key(&HOPS) && frontend.peers().is_none_or(is_peer)
}

/// The names of the certificate that the caller has shown, to us or to the coordinator that has sent the call on: that one has no
/// rights of its own.
pub(crate) fn shown_by_caller(frontend: &Frontend, parts: &Parts) -> Option<Arc<Presented>> {
    if frontend.peers().is_none() || !was_sent_on(frontend, parts) {
        return OtherEnd::of(parts).and_then(|end| end.shown.clone());
    }
    let told = parts.headers.get_all(CALLER_HEADER).iter().filter_map(|name| name.to_str().ok());
    Some(Presented::heard(told)).filter(|heard| !heard.is_empty()).map(Arc::new)
}

/// Where a call comes from, be it by way of another coordinator.
pub(crate) fn address_of_caller(frontend: &Frontend, parts: &Parts) -> Option<Peer> {
    let told = || {
        let mut told = parts.headers.get_all(CALLER_HEADER).iter().filter_map(|known| known.to_str().ok());
        told.find_map(|known| known.strip_prefix(ADDRESS)?.parse::<IpAddr>().ok()).map(Peer::from)
    };
    let is_of_peer = frontend.peers().is_some() && was_sent_on(frontend, parts);
    is_of_peer.then(told).flatten().or_else(|| OtherEnd::of(parts).map(|end| end.peer))
}

/// Whether a request says that it was forwarded, but its sender may not vouch for the caller.
pub(crate) fn is_from_unlisted_peer(frontend: &Frontend, parts: &Parts) -> bool {
    let is_listed = frontend.peers().is_some() && was_sent_on(frontend, parts);
    frontend.relay().is_some() && parts.headers.contains_key(&HOPS) && !is_listed
}
