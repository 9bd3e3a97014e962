//! Bookkeeping for accepted connections, which the listener and the request handling share.
//!
//! For each connection:
//!
//! - `info.rs`: the caller's address and certificate, attached to each request.
//! - `state.rs`: whether a request is running, which decides how the connection may be closed.
//!
//! Across all connections from one remote address:
//!
//! - `address_limit.rs`: a limit on their number, or on the memory that their request bodies use.

mod address_limit;
mod info;
mod state;

pub(super) use address_limit::{AddressLimit, AddressPermit, RemoteAddress};
pub(super) use info::ConnectionInfo;
pub(super) use state::{ConnectionState, StreamedBody};
