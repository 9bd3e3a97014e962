//! TODO

pub(crate) mod credential;
pub(crate) mod response;
pub(crate) mod tls;
pub(crate) mod trace;
#[cfg_attr(not(feature = "simulation"), allow(unreachable_pub, reason = "public only under the `simulation` feature"))]
pub mod transport;
