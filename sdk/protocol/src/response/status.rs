//! The coordinator's status, statistics, configuration and version.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{
    json::MaybeKnown,
    txn_state::{Outcome, TxnState},
    value::WallTime,
};

/// A configuration key and its effective value.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct ConfigItem {
    /// The key.
    pub name: String,
    /// The value, in the form used in the configuration file.
    pub value: serde_json::Value,
    /// Whether that is the default.
    pub is_default: bool,
    /// The key's help text.
    pub about: String,
}

impl ConfigItem {
    /// A key with this value.
    pub const fn new(name: String, value: serde_json::Value, is_default: bool, about: String) -> Self {
        Self { name, value, is_default, about }
    }
}

/// The effective configuration.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct ConfigAnswer {
    /// Every key.
    pub keys: Vec<ConfigItem>,
}

impl ConfigAnswer {
    /// Creates the response.
    pub const fn new(keys: Vec<ConfigItem>) -> Self {
        Self { keys }
    }
}

/// Current counts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
#[non_exhaustive]
pub struct Totals {
    /// Clients, without tombstones.
    pub clients: u64,
    /// Tombstones of forgotten clients.
    pub tombstones: u64,
    /// Unfinished transactions by state.
    pub transactions: BTreeMap<MaybeKnown<TxnState>, u64>,
    /// Preserved outcomes.
    pub outcomes: BTreeMap<MaybeKnown<Outcome>, u64>,
    /// Pending participant acknowledgements.
    pub pending_acks: u64,
    /// Requests waiting for the writer.
    pub queued: u64,
    /// Long-polling (`waitMs`) requests in progress.
    pub waiting: u64,
}

/// Ages of the oldest unfinished transactions in milliseconds; 0 if there are none.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
#[non_exhaustive]
pub struct Oldest {
    /// The oldest OPEN transaction.
    pub open_ms: u64,
    /// The oldest PREPARED transaction.
    pub prepared_ms: u64,
    /// The oldest decision that waits for acknowledgements, at most since the coordinator started.
    pub ending_ms: u64,
}

/// Activity during one sampling interval, and the counts at its end.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
#[non_exhaustive]
pub struct Point {
    /// The end of the interval.
    pub time: WallTime,
    /// Transactions begun.
    pub begun: u64,
    /// Transactions decided for commit.
    pub committed: u64,
    /// Transactions decided for abort.
    pub aborted: u64,
    /// Transactions that were OPEN at its end.
    pub open: u64,
    /// Transactions that were PREPARED at its end.
    pub prepared: u64,
    /// Decisions that waited for acknowledgements at its end.
    pub ending: u64,
    /// Age of the oldest PREPARED transaction at its end, in milliseconds.
    pub oldest_prepared_ms: u64,
}

/// The coordinator's status and one hour of history.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct OverviewAnswer {
    /// Whether the coordinator can serve requests.
    pub ready: bool,
    /// Human-readable problems, such as a stalled writer, a full store or an etcd outage.
    pub warnings: Vec<String>,
    /// The version of the program.
    pub version: String,
    /// Uptime in milliseconds.
    pub serving_for_ms: u64,
    /// Current counts.
    pub totals: Totals,
    /// Ages of the oldest unfinished transactions.
    pub oldest: Oldest,
    /// The sampling interval in milliseconds.
    pub point_ms: u64,
    /// At most 360, oldest first.
    pub points: Vec<Point>,
}

impl OverviewAnswer {
    /// Creates the status of a ready coordinator, with zero counts.
    pub fn new(version: String, point_ms: u64) -> Self {
        Self {
            ready: true,
            warnings: Vec::new(),
            version,
            serving_for_ms: 0,
            totals: Totals::default(),
            oldest: Oldest::default(),
            point_ms,
            points: Vec::new(),
        }
    }
}

/// The coordinator's version and capabilities.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct VersionAnswer {
    /// `ratifyd`.
    pub name: String,
    /// The version of the program.
    pub version: String,
    /// The version of the protocol.
    pub protocol: String,
    /// The optional protocol features that it supports.
    pub features: Vec<String>,
}

impl VersionAnswer {
    /// Creates the response.
    pub const fn new(name: String, version: String, protocol: String, features: Vec<String>) -> Self {
        Self { name, version, protocol, features }
    }
}
