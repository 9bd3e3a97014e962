//! Responses about the coordinator itself: its status and statistics, its configuration, and its version.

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
    /// Whether the value is the default.
    pub is_default: bool,
    /// The key's help text.
    #[serde(rename = "about")]
    pub description: String,
}

impl ConfigItem {
    /// Creates an item.
    pub const fn new(name: String, value: serde_json::Value, is_default: bool, description: String) -> Self {
        Self { name, value, is_default, description }
    }
}

/// The effective configuration.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct ConfigResponse {
    /// Every key.
    pub keys: Vec<ConfigItem>,
}

impl ConfigResponse {
    /// Creates the response.
    pub const fn new(keys: Vec<ConfigItem>) -> Self {
        Self { keys }
    }
}

/// The coordinator's current counts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
#[non_exhaustive]
pub struct Totals {
    /// Clients (named writers, like Kafka's transactional ids), excluding those in `tombstones`.
    pub clients: u64,
    /// Clients that an operator has deleted (*forgotten*). Each leaves a tombstone, which prevents the reuse of its ids
    /// and epochs.
    pub tombstones: u64,
    /// Unfinished transactions by state.
    pub transactions: BTreeMap<MaybeKnown<TxnState>, u64>,
    /// Retained outcomes of finished transactions.
    pub outcomes: BTreeMap<MaybeKnown<Outcome>, u64>,
    /// The acknowledgements of outcomes that participants, such as sinks, have yet to send.
    pub pending_acks: u64,
    /// Requests that wait for the coordinator's state machine.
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
    /// The oldest COMMITTING or ABORTING transaction, counted from the coordinator's start at the earliest.
    pub ending_ms: u64,
}

/// One sample (a data point) of the time series in `OverviewResponse::points`.
///
/// `begun`, `committed` and `aborted` count the events during one sampling interval. The other numbers are gauges, read
/// at the end of that interval.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
#[non_exhaustive]
pub struct Point {
    /// The end of the interval.
    pub time: WallTime,
    /// The number of transactions that began during the interval.
    pub begun: u64,
    /// The number of decisions to commit during the interval.
    pub committed: u64,
    /// The number of decisions to abort during the interval.
    pub aborted: u64,
    /// OPEN transactions at the end of the interval.
    pub open: u64,
    /// PREPARED transactions at the end of the interval.
    pub prepared: u64,
    /// COMMITTING and ABORTING transactions at the end of the interval.
    pub ending: u64,
    /// The age of the oldest PREPARED transaction at the end of the interval, in milliseconds.
    pub oldest_prepared_ms: u64,
}

/// The coordinator's status and one hour of history.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct OverviewResponse {
    /// Whether the coordinator can serve requests.
    pub ready: bool,
    /// Human-readable problems, such as a stalled state machine, a full store or an etcd outage.
    pub warnings: Vec<String>,
    /// The coordinator's version.
    pub version: String,
    /// Uptime in milliseconds.
    pub serving_for_ms: u64,
    /// Current counts.
    pub totals: Totals,
    /// Ages of the oldest unfinished transactions.
    pub oldest: Oldest,
    /// The sampling interval in milliseconds: the time that each of `points` covers.
    pub point_ms: u64,
    /// The time series of the last hour, oldest sample first. There are at most 360.
    pub points: Vec<Point>,
}

impl OverviewResponse {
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
pub struct VersionResponse {
    /// The program's name, `ratifyd`.
    pub name: String,
    /// The coordinator's version.
    pub version: String,
    /// The version of the protocol.
    pub protocol: String,
    /// The optional protocol features that the coordinator supports.
    pub features: Vec<String>,
}

impl VersionResponse {
    /// Creates the response.
    pub const fn new(name: String, version: String, protocol: String, features: Vec<String>) -> Self {
        Self { name, version, protocol, features }
    }
}
