//! Facts about a connection, which the listener attaches to each of its requests.

use std::sync::Arc;

use axum::http::request::Parts;

use super::{address_limit::RemoteAddress, state::ConnectionState};
use crate::tls::CertificateNames;

#[derive(Debug)]
pub(crate) struct ConnectionInfo {
    pub(crate) remote: RemoteAddress,
    /// The names in the client certificate; `None` if there is no certificate, or it has no names.
    pub(crate) certificate_names: Option<Arc<CertificateNames>>,
    /// Whether the connection was accepted on `operator_listen`, the address that is reserved for operators.
    pub(crate) is_operator_listener: bool,
    pub(crate) state: Arc<ConnectionState>,
}

impl ConnectionInfo {
    /// Returns the request's connection; `None` if an embedding program serves the router on its own listener.
    pub(crate) fn of(parts: &Parts) -> Option<&Self> {
        parts.extensions.get::<Arc<Self>>().map(AsRef::as_ref)
    }
}
