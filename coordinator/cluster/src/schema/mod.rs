//! The stored format: the keys in etcd, and the encoding of their values.
//!
//! The coordinator's state consists of *records*: keys with values, such as one for each transaction. This crate treats
//! them as bytes. Changes to records are appended to a partition's log in atomic *batches*. Log compaction later copies
//! the latest value of each record to a separate key range, the partition's *map*.
//!
//! All keys are under the setting `etcd_prefix`. `keys.rs` builds and parses them, and `codec.rs` has the encoding that
//! all values share.
//!
//! | Key | Value | File |
//! |---|---|---|
//! | `meta` | Cluster id, partition count, whether the cluster may serve requests | `meta.rs` |
//! | `members/<node>` | A live coordinator. etcd deletes the key when its lease expires | `member.rs` |
//! | `claims/<partition>` | The partition's owner, its epoch, and a unique random value | `claim.rs` |
//! | `log/<partition>/<seq>` | A batch, or one part of a large batch | `entry.rs` |
//! | `map/<partition>/<key>` | A compacted record, or several small ones packed into a *cell* | `cell.rs` |
//! | `fold/<partition>` | Log compaction's count of writes, and the log's first position | `compaction_state.rs` |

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

pub(crate) use self::cell::map_key;
pub use self::{
    cell::{Cell, Layout, Placement},
    claim::{Claim, ClaimState},
    codec::{CorruptRecord, Record, Stored},
    compaction_state::CompactionState,
    entry::{Batch, Change, Entry, EntryError, Part, encode_batch},
    keys::{Keys, NodeId, PrefixError, Seq},
    member::Member,
    meta::{ClusterState, Meta},
};
