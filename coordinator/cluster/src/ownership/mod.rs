//! Which node owns each partition, and how an earlier owner is fenced.
//!
//! A partition's *claim* is the etcd key that names its owner. No two claims have the same value.
//!
//! 1. Assign. Each node computes from its view which partitions to claim or release (`assignment.rs`).
//! 2. Claim. A compare-and-swap succeeds only if the partition is free or its owner is no longer a member (`claim.rs`).
//! 3. Fence. Every write compares the claim, so etcd rejects the writes of an earlier owner (`fencing.rs`).
//! 4. Confirm. A response with mutable state waits for a later append or a linearizable read of the claim
//!    (`confirm.rs`). Final outcomes return at once.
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
