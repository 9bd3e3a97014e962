//! The remote end of a connection.

use std::sync::Arc;

use axum::http::request::Parts;

use super::{address_limit::Peer, state::Conversation};
use crate::tls::Presented;

/// Who is at the other end of the connection that a request came over.
#[derive(Debug)]
pub(crate) struct OtherEnd {
    pub(crate) peer: Peer,
    /// The names of its certificate.
    pub(crate) shown: Option<Arc<Presented>>,
    /// Whether the connection is one to `operator_listen`.
    pub(crate) is_for_operators: bool,
    pub(crate) conversation: Arc<Conversation>,
}

impl OtherEnd {
    /// The one of this request; nothing if it came over no connection of ours.
    pub(crate) fn of(parts: &Parts) -> Option<&Self> {
        parts.extensions.get::<Arc<Self>>().map(AsRef::as_ref)
    }
}
