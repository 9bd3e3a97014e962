//! The size limits and retention periods of the state machine, which come from the coordinator's configuration.
//!
//! A *client* is a named writer, like Kafka's transactional id. An *outcome* is the record of how a finished
//! transaction ended, which is kept for retried requests. A *tombstone* is what remains of a removed client, so that
//! its epochs and ids are not reused.

/// Size limits and retention periods. Each field's comment starts with its configuration key, whose default it shares.
///
/// The limits on outcomes apply to each client's commits, and separately to its aborts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// `transaction_meta_persist_count` (PIP-255): how many of the newest outcomes are safe from eviction by count.
    pub persist_count: usize,
    /// `transaction_meta_persist_time_in_hour` (PIP-255), in milliseconds: the age at which an outcome expires.
    pub persist_time_ms: u64,
    /// `min_committed_per_client`: how many of a client's newest commits never expire by age. A job's checkpoint may
    /// list several transactions, and the job needs all their outcomes when it restarts.
    pub min_committed_per_client: usize,
    /// `gc_retention_seconds`, in milliseconds: the minimum age at which an outcome is evicted by count.
    pub gc_retention_ms: u64,
    /// `max_outcomes_per_client`: the hard limit on outcomes, whatever their age. It is raised to `persist_count` if it
    /// is lower.
    pub max_outcomes_per_client: usize,
    /// `client_retention_hours`, in milliseconds: how long a client may be idle before it is reduced to a tombstone.
    /// `None` means forever.
    pub client_retention_ms: Option<u64>,
    /// `max_clients`: the maximum number of clients, excluding tombstones.
    pub max_clients: usize,
    /// `max_open_per_client`: the maximum number of OPEN transactions of one client.
    pub max_open_per_client: usize,
    /// `max_unfinished_per_client`: the maximum number of one client's transactions that are OPEN, PREPARED or waiting
    /// for acknowledgements. It is raised to `max_open_per_client` if it is lower.
    pub max_unfinished_per_client: usize,
    /// `max_waiting`: the maximum number of waiting long polls (`waitMs`) and requests that take several steps. Beyond
    /// it, a long poll returns the current state at once, and a request that needs another step gets a 429.
    pub max_waiting: usize,
    /// `max_audit_records`: the capacity of the audit log, at least 1. If the log is full and its oldest record is less
    /// than a day old, the coordinator rejects further operator actions.
    pub max_audit_records: usize,
    /// `audit_retention_hours`, in milliseconds: the age at which an audit record expires. The newest never expires.
    pub audit_retention_ms: u64,
    /// The maximum number of entries that one step of compaction or of a large request processes, at least 1.
    pub page: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            persist_count: 64,
            persist_time_ms: 72 * 3_600_000,
            min_committed_per_client: 8,
            gc_retention_ms: 900_000,
            max_outcomes_per_client: 10_000,
            client_retention_ms: None,
            max_clients: 1_000_000,
            max_open_per_client: 1000,
            max_unfinished_per_client: 10_000,
            max_waiting: 10_000,
            max_audit_records: 10_000,
            audit_retention_ms: 2160 * 3_600_000,
            page: 256,
        }
    }
}
