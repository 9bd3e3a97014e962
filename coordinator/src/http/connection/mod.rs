//! The values that describe one accepted connection. The listener creates these values, and middleware reads them.
//!
//! - `info.rs`: the caller's address and certificate, attached to each request.
//! - `state.rs`: whether a request is running, which decides how the connection may be closed.
//! - `address_limit.rs`: limits per remote address, for connections and for body memory.

mod address_limit;
mod info;
mod state;

pub(super) use address_limit::{AddressLimit, AddressPermit, RemoteAddress};
pub(super) use info::ConnectionInfo;
pub(super) use state::{ConnectionState, StreamedBody};
