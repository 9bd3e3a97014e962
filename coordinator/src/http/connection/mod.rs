//! Bookkeeping for accepted connections, which the listener and the request handling share.

mod address_limit;
mod info;
mod state;

pub(super) use address_limit::{AddressLimit, AddressPermit, RemoteAddress};
pub(super) use info::ConnectionInfo;
pub(super) use state::{ConnectionState, StreamedBody};
