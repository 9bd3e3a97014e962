//! The remote end of a connection.

use std::sync::Arc;

use axum::http::request::Parts;

use super::{address_limit::RemoteAddress, state::ConnectionState};
use crate::tls::CertificateNames;

/// Who is at the other end of the connection that a request came over.
#[derive(Debug)]
pub(crate) struct ConnectionInfo {
    pub(crate) remote: RemoteAddress,
    /// The names of its certificate.
    pub(crate) certificate_names: Option<Arc<CertificateNames>>,
    /// Whether the connection is one to `operator_listen`.
    pub(crate) is_operator_listener: bool,
    pub(crate) state: Arc<ConnectionState>,
}

impl ConnectionInfo {
    /// The one of this request; nothing if it came over no connection of ours.
    pub(crate) fn of(parts: &Parts) -> Option<&Self> {
        parts.extensions.get::<Arc<Self>>().map(AsRef::as_ref)
    }
}
