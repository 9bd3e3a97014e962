//! The etcd store, which several coordinators share.
//!
//! Coordinators compare etcd's `cluster_id` and skip endpoints of other clusters. They log in again whenever etcd rejects a
//! token, and reread the password file each time.
//!
//! A coordinator that reads an older revision pauses its requests and checks through etcd's Raft log. A stale read is discarded.
//! A confirmed loss halts the cluster until an operator runs `ratifyd accept-restore`.

mod gateway;
mod health;
mod member;
mod request_error;
mod store;
mod transport;
mod version;
mod wire;

pub(crate) use gateway::MemberStatus;
pub use gateway::{DbSize, Gateway, GatewayError, GatewayOptions, Login};
pub(crate) use health::{Condition, EtcdHealth};
pub use store::{ClaimRequest, EtcdOptions, EtcdStore};
pub use version::EtcdVersion;

pub use crate::{
    config::{Endpoint, EndpointError},
    tls::{TlsError, TlsFiles},
};

// Names of earlier releases.
#[cfg_attr(not(released_paths), doc(hidden))]
pub use self::ClaimRequest as Seat;
