//! The etcd store, which several coordinators share.
//!
//! Coordinators compare etcd's `cluster_id` and skip endpoints of other clusters. They log in again whenever etcd rejects a
//! token, and reread the password file each time.
//!
//! A coordinator that reads an older revision pauses its requests and checks through etcd's Raft log. A stale read is discarded.
//! A confirmed loss halts the cluster until an operator runs `ratifyd accept-restore`.

mod diagnosis;
mod endpoint;
mod gateway;
mod member;
mod store;
mod tls;
mod transport;
mod wire;

pub(crate) use diagnosis::{TlsFailure, causes};
pub use endpoint::{Endpoint, EndpointError, EtcdVersion};
pub(crate) use gateway::MemberStatus;
pub use gateway::{DbSize, Gateway, GatewayError, GatewayOptions, Login};
pub use store::{EtcdOptions, EtcdStore, Seat};
pub(crate) use tls::client_config;
pub use tls::{TlsError, TlsFiles};
