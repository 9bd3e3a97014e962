//! The stored format: the keys in etcd, and the encoding of their values.
//!
//! All keys are under `etcd_prefix`. `keys.rs` builds and parses them, and `codec.rs` has the encoding that all values
//! share.
//!
//! | Key | Value | File |
//! |---|---|---|
//! | `meta` | Cluster id, partition count, whether the store may be served | `meta.rs` |
//! | `members/<node>` | A live coordinator, attached to its lease | `member.rs` |
//! | `claims/<partition>` | Owner, load number and a unique nonce | `claim.rs` |
//! | `log/<partition>/<seq>` | Batches. A split batch counts only if all parts exist | `entry.rs` |
//! | `map/<partition>/<key>` | Compacted records. A client and its outcomes share one key, its *cell* | `cell.rs` |
//! | `fold/<partition>` | Compaction count and start of the log | `compaction_state.rs` |
//!
//! A *record* is one key and value of the coordinator's state, such as a transaction. This crate treats it as bytes.
//!
//! A *load* is one owner's start on a partition. Its number grows with each claim, like a leader epoch in Kafka.

mod cell;
mod claim;
mod codec;
mod compaction_state;
mod entry;
mod keys;
mod member;
mod meta;
#[cfg(test)]
mod tests;

pub use self::{
    cell::{Cell, Layout, Placement, map_key},
    claim::{Claim, ClaimState},
    codec::{CorruptRecord, Record, Stored},
    compaction_state::CompactionState,
    entry::{Batch, Change, Entry, EntryError, Part, encode_batch},
    keys::{Keys, MAX_PREFIX_CHARS, NodeId, PrefixError, Seq},
    member::Member,
    meta::{ClusterState, Meta},
};
