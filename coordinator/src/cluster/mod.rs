//! Membership in a cluster of coordinators that share a store in etcd. A single coordinator does not use this module.
//!
//! Clients (named writers of transactions) are hashed to partitions. Each partition has a *claim*: a value in etcd that
//! names the node that owns it. Every write is conditional on the claim being unchanged, so the claim is a fencing
//! token. The protocol's rules are in the crate `ratified-cluster`. This module runs them against etcd:
//!
//! 1. Join. The node finds or bootstraps the store in etcd (`node.rs`).
//! 2. Announce. It publishes a member key under a lease, and renews the lease (`membership.rs`).
//! 3. Poll. It reads the members and claims, and computes which partitions to claim or release (`node.rs`).
//! 4. Own. Each claimed partition gets a thread, which runs it as a single coordinator would (`owned_partition.rs`,
//!    then `partitions/run.rs`). The claim fences earlier owners. The lease only signals when others may take over.
//! 5. Forward. A request for another node's partition goes to that node (`http/forwarding/`, `peer_client.rs`).
//!    It carries a secret that proves that a member sent it (`node_key.rs`).
//! 6. Release. A node that stops or rebalances releases its claims, so that others need not wait for its lease.
//!
//! `etcd_maintenance.rs` compacts etcd's history and watches its quota. `context.rs` has what these steps share.

mod context;
mod etcd_maintenance;
mod membership;
mod node;
mod node_key;
mod owned_partition;
mod peer_client;

pub(crate) use node::Node;
pub(crate) use node_key::{NODE_KEY, NodeKey};
pub(crate) use peer_client::{ForwardedRequest, PeerClient, PeerResponse};
