//! The protocol by which several coordinators share one etcd. This crate is internal to `ratified-coordinator`.
//!
//! A *client* is a named writer of transactions, like a `transactional.id` in Kafka. Clients are hashed to partitions.
//! Each partition has a log in etcd, and is owned by one coordinator process, or *node*. The crate has no clock,
//! randomness or I/O: each step below is a state machine that returns etcd transactions for the coordinator to send.
//!
//! # The protocol
//!
//! 1. Join. A node registers under an etcd lease, and polls etcd for the live nodes and the owner of each partition
//!    (`membership/register.rs`, `membership/view.rs`).
//! 2. Claim. It picks its share of the free partitions (`ownership/assignment.rs`), and writes a unique value, the
//!    *claim*, for each (`ownership/claim.rs`). Every later write is conditional on the claim, which fences earlier
//!    owners.
//! 3. Load. It then reads the partition's compacted state, a set of keys and values called *records*, and replays the
//!    log over it (`log/load.rs`).
//! 4. Route. Any node accepts a request, and forwards it to the owner (`routing/forwarding.rs`).
//! 5. Append. The owner writes each batch of changes to the log before it responds (`log/append.rs`). Before it returns
//!    state that a newer owner could have changed, it confirms that it is still the owner (`ownership/confirm.rs`).
//! 6. Compact. It copies each record's latest value out of the log, then truncates the log (`compaction/compact.rs`).
//! 7. Release. It gives a partition up to rebalance or to stop (`ownership/release.rs`). After a crash, its lease
//!    expires. Either way, another node continues at step 2.
//!
//! Leases decide who may attempt a claim. Safety rests on the conditions of etcd transactions (*compares*), never on a
//! clock.
//!
//! # Modules
//!
//! A module imports only from the rows below its own.
//!
//! | Module | Subject |
//! |---|---|
//! | [`routing`] | Forwarding requests, and merging the responses of several partitions |
//! | [`migration`] | Importing a store into etcd, or exporting it |
//! | [`log`] | Loading and appending to a partition's log |
//! | [`compaction`] | Keeping the log short |
//! | [`ownership`] | Assignment, claims and fencing |
//! | [`membership`] | Bootstrap, live nodes and the view of the cluster |
//! | [`machine`] | The interface of the state machines, and their retries |
//! | [`schema`] | The keys and values in etcd |
//! | [`etcd`] | etcd's requests, responses and errors as data |
//! | [`partition`] | Which partition a client belongs to |
//! | [`limits`] | Sizes that keep requests within etcd's limits |

pub mod compaction;
pub mod etcd;
pub mod limits;
pub mod log;
pub mod machine;
pub mod membership;
pub mod migration;
pub mod ownership;
pub mod partition;
pub mod routing;
pub mod schema;
