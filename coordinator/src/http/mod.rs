//! The protocol over HTTP. Imports point one way:
//!
//! `connections -> dispatch -> forwarding, routes -> handlers, middleware -> shared`
//!
//! # Validation order
//!
//! The first failing check determines the error: route, origin and host, credential, names, permission, body size, media type,
//! fields, permissions on body names, readiness, store identity, client, decided outcome, unaccepted restore, absence, epoch,
//! state, limits.
//!
//! # Hostile requests
//!
//! - A foreign `Origin` or `Sec-Fetch-Site` gets 403 `CROSS_ORIGIN`, even on loopback. No CORS headers are sent.
//! - Duplicate `Host` or `Authorization` headers get 400.
//! - A request with both `Transfer-Encoding` and `Content-Length` closes its connection.
//! - A 403 never reveals whether a name exists. Its `WWW-Authenticate` header names the missing permission.
//! - Batch items are authorized individually.

mod connection;
mod dispatch;
mod forwarding;
mod frontend;
mod handlers;
mod listener;
mod middleware;
mod request;
mod response;
mod route_match;
mod routes;

use std::sync::Arc;

use axum::{Router, extract::Request};
use ratified_cluster::Partitions;

#[cfg(feature = "postgres")]
pub(crate) use self::frontend::ownership_check;
pub(crate) use self::{
    forwarding::Forwarder,
    frontend::overview_sampler::follow as follow_overview,
    listener::{Bounds, serve as serve_connections},
    route_match::labels as route_labels,
};
pub use self::{frontend::Frontend, handlers::server_info::OPENAPI};
use crate::{
    access::Access,
    config::{Config, ConfigError},
    partitions::Doors,
    reload::Kept,
    telemetry::metrics::Metrics,
};

impl Frontend {
    /// Creates the frontend of a single-partition store that is still loading. It does not reload `token_file`, and
    /// leaves TLS to the caller's listener.
    ///
    /// # Errors
    /// `token_file` is unreadable or invalid.
    pub fn new(config: &Config) -> Result<Self, ConfigError> {
        let kept = Kept { access: Arc::new(Access::load(config)?), tls: None, etcd: Arc::default() };
        let metrics = Arc::new(Metrics::with_routes(route_labels()));
        Ok(Self::with_doors(config, Doors::new(Partitions::ONE), kept, metrics))
    }

    /// A router that serves the API and the dashboard on any listener.
    #[inline] // Compiled only by the programs that call it.
    pub fn router(&self) -> Router {
        let frontend = self.clone();
        Router::new().fallback(async move |request: Request| dispatch::answer(&frontend, None, request).await)
    }
}

#[cfg(test)]
#[path = "http_tests.rs"]
mod tests;
