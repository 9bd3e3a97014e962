//! The protocol by which several coordinators share one etcd. This crate is internal to `ratified-coordinator`.
//!
//! It has no clock, randomness or I/O. etcd requests are data ([`kv`]), produced by state machines ([`Machine`]) that
//! an [`Exchange`] drives. [`keys`] and [`records`] define the stored format.
//!
//! Leases decide who may attempt a claim. Safety rests on etcd's compares, never on a clock.
//!
//! # Keys
//!
//! All keys are under `etcd_prefix`.
//!
//! | Key | Value |
//! |---|---|
//! | `meta` | Cluster id, partition count, whether the store may be served |
//! | `members/<node>` | A live coordinator, attached to its lease |
//! | `claims/<partition>` | Owner, load number and a unique nonce |
//! | `log/<partition>/<seq>` | Batches. A split batch counts only if all parts exist |
//! | `map/<partition>/<key>` | Compacted records. A client and its outcomes share a key |
//! | `fold/<partition>` | Compaction count and start of the log |
//!
//! # Rules
//!
//! - **Claim, then read.** A claim succeeds only if the partition is free or its owner is gone. A read at the claim's revision
//!   then returns everything that was acknowledged.
//! - **Append** requires an unchanged claim, a free position and the previous entry. After a timeout, the same bytes go to
//!   another member and are applied once.
//! - **Compaction** copies each record's latest value to the map, then truncates the log. Its writes compare the claim and the
//!   compaction count. An interruption leaves the whole log, which is replayed over the map.
//! - **Reads** of mutable state wait for a later append or a linearizable read of the claim. Final outcomes return at once.

pub mod announce;
pub mod append;
pub mod assign;
pub mod bounds;
pub mod claim;
pub mod confirm;
pub mod exchange;
pub mod fault;
pub mod fold;
pub mod found;
pub mod hold;
pub mod identity;
pub mod keys;
pub mod kv;
pub mod load;
pub mod log;
mod mapped;
pub mod moving;
mod page_size;
pub mod partition;
pub mod records;
pub mod release;
mod replay;
pub mod route;
pub mod view;

pub use exchange::{Exchange, Landed, Machine, Next, Progress, Stop};
pub use fault::Fault;
pub use hold::Hold;
pub use keys::{Keys, NodeId, Seq};
pub use log::{FoldLimits, Log};
pub use partition::{Partition, Partitions, PartitionsError};
pub use view::View;
