//! One HTTP exchange with a coordinator, and the token, TLS settings and trace context that it uses.
//!
//! `send.rs` builds a request and passes it to a transport (`transport.rs`). `response.rs` reads the response. Retries
//! and failover are in the parent module.

pub(crate) mod credential;
pub(super) mod response;
pub(super) mod send;
pub(crate) mod tls;
pub(super) mod trace;
#[cfg_attr(not(feature = "simulation"), allow(unreachable_pub, reason = "public only under the `simulation` feature"))]
pub mod transport;
