//! The etcd store, which several coordinators share, and the etcd client.
//!
//! Each coordinator owns some of the store's partitions. [`EtcdStore`] is one owned partition. All of them share one
//! [`Gateway`], the client for etcd's HTTP/JSON gateway. The cluster protocol itself is in `ratified-cluster`.
//!
//! The client compares etcd's `cluster_id`, and skips endpoints of other clusters. It logs in again whenever etcd
//! rejects a token, and rereads the password file each time.
//!
//! If a read returns an older revision than one seen before, the client pauses its requests and checks through etcd's
//! Raft log. A stale read is discarded. A confirmed loss of data halts the cluster until an operator runs
//! `ratifyd accept-restore`.

// A write passes through `store.rs`, `gateway/` (retries and failover), `wire.rs` (JSON), `member.rs` (login) and
// `transport.rs` (HTTP and TLS).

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
