//! Which coordinator process, or *node*, owns each partition, and how an earlier owner is fenced.
//!
//! A partition's *claim* is the etcd value that names its owner. No two claims are equal.
//!
//! 1. Assign. From its snapshot of the cluster, each node computes which partitions to claim or release
//!    (`assignment.rs`).
//! 2. Claim. A compare-and-swap succeeds only if the partition is free or its owner's lease has expired (`claim.rs`).
//! 3. Fence. Every write is conditional on the claim, so etcd rejects the writes of an earlier owner (`fencing.rs`).
//! 4. Confirm. Before the owner returns state that a newer owner could have changed, it checks that it still owns the
//!    partition (`confirm.rs`). A later append or a linearizable read of the claim proves that. A transaction's final
//!    outcome cannot change, so it needs no check.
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
