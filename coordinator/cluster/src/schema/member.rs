//! The value of `members/<node>`, which announces a live coordinator process, or *node*, to the other nodes.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::codec::PostcardRecord;
use crate::partition::Partition;

/// A node's registration. etcd deletes it when the node's lease expires.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Member {
    /// The URL at which other nodes reach this one, without a trailing slash.
    pub url: String,
    /// The node's software version.
    pub version: String,
    /// Whether the node is shutting down. It then releases its partitions and claims no others.
    pub is_leaving: bool,
    /// The partitions that the node will not claim for a while, because it recently failed to serve them.
    pub declined: BTreeSet<Partition>,
}

impl PostcardRecord for Member {}
