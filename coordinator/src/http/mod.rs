//! The HTTP API.
//!
//! Most requests concern one *client*, a named producer of transactions, like a Kafka transactional id. Clients are
//! divided into *partitions*; without a cluster, there is only one. Each partition has a *writer*, the thread that runs
//! its state machine and writes to the durable *store*. All handlers share one `Frontend`, through which they reach the
//! writers.
//!
//! # The path of a request
//!
//! 1. `listener/` accepts the connection, completes the TLS handshake and reads the request's head.
//! 2. `dispatch.rs` drives the remaining steps. It first finds the route (`route_match.rs`, `routes.rs`).
//! 3. `middleware/` checks the origin, authenticates the caller, checks its permissions and reads the body.
//! 4. `handlers/` parses the parameters and the body into a request for the state machine.
//! 5. In a cluster, `forwarding/` sends the request to the owner of its partition, or to all owners.
//! 6. `handlers/submit.rs` queues it for the partition's writer, and turns the result into a response.
//!
//! The steps above give the order at run time. Imports follow a separate order, in which a module may import only from
//! the modules to its right: `listener`, `dispatch`, `forwarding`, `route_match`, `routes`, `handlers`, `middleware`,
//! `frontend`, `response`, `request`, `connection`.
//!
//! # Validation order
//!
//! The first check that fails determines the error:
//!
//! 1. The route, then `Origin` and `Host`, then the credential and its rate limit.
//! 2. The names in the path, query and headers, then the caller's permissions on them.
//! 3. The body's size, media type and fields, then the caller's permissions on the names in it.
//! 4. Whether the store is loaded, then whether it is the store that the caller last used (`Ratified-Known` header).
//! 5. In the state machine, in this order: whether the client exists, whether the outcome is already decided, whether
//!    the client is blocked after a restore from a backup, whether the transaction exists, whether the caller's epoch
//!    is current, the transaction's state, and the limits.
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
use ratified_cluster::partition::Partitions;

pub use self::frontend::Frontend;
#[cfg(feature = "postgres")]
pub(crate) use self::frontend::ownership_check;
pub(crate) use self::{
    forwarding::Forwarder,
    frontend::overview_sampler::sample_overview,
    listener::{ConnectionLimits, serve as serve_connections},
    route_match::route_labels,
};
use crate::{
    access::Authenticator,
    config::{Config, ConfigError},
    partitions::PartitionTable,
    reload::Credentials,
    telemetry::metrics::Metrics,
};

impl Frontend {
    /// Creates the frontend of a single-partition store that is still loading. It does not reload `token_file`, and
    /// leaves TLS to the caller's listener.
    ///
    /// # Errors
    /// `token_file` is unreadable or invalid.
    pub fn new(config: &Config) -> Result<Self, ConfigError> {
        let credentials =
            Credentials { authenticator: Arc::new(Authenticator::load(config)?), tls: None, etcd: Arc::default() };
        let metrics = Arc::new(Metrics::with_routes(route_labels()));
        Ok(Self::with_partitions(config, PartitionTable::new(Partitions::ONE), credentials, metrics))
    }

    /// Returns a router that serves the API and the dashboard on any listener.
    // `#[inline]` is here to shorten builds. An inline function is compiled in the crates that call it, so a program
    // that uses the coordinator's own listener, such as `ratifyd`, does not compile this router.
    #[inline]
    pub fn router(&self) -> Router {
        let frontend = self.clone();
        Router::new().fallback(async move |request: Request| dispatch::handle_request(&frontend, None, request).await)
    }
}

#[cfg(test)]
#[path = "http_tests.rs"]
mod tests;
