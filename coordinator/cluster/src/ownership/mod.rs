//! Which coordinator process, or *node*, owns each partition, and how an earlier owner is fenced.
//!
//! A partition's *claim* is the etcd value that names its owner. No two claims are equal. The operations here do no
//! I/O: `command` returns the next etcd transaction to send, and `handle_response` takes the response.
//!
//! 1. Assign. From its snapshot of the cluster, each node computes which partitions to claim or release
//!    (`assignment.rs`).
//! 2. Claim. A compare-and-swap succeeds only if the partition is free or its owner's lease has expired (`claim.rs`).
//! 3. Fence. Every write is conditional on the claim, so etcd rejects the writes of an earlier owner (`fencing.rs`).
//! 4. Confirm. Reads are served from memory, which is stale if another node has taken over. Before it responds, the
//!    owner therefore checks that its claim is still in etcd (`confirm.rs`). A response with a transaction's final
//!    outcome needs no check, because no owner can change that outcome.
//! 5. Release. The owner marks the claim as free, so that others need not wait for its lease to expire (`release.rs`).

mod assignment;
mod claim;
mod confirm;
mod fencing;
mod release;

pub use self::{
    assignment::{LocalNode, OwnershipChange, assign, owner_of},
    claim::{ClaimPartition, ClaimResult},
    confirm::ConfirmOwnership,
    fencing::FencingToken,
    release::ReleasePartition,
};
