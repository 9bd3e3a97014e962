//! Planted defects: deliberate bugs that a run of the simulation can switch on. `tests/canaries.rs` checks that the
//! simulation detects them, because a simulation that misses these would also miss real ones.

/// The planted defect of a run. "Seeded" means planted, and does not refer to the run's random seed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SeededDefect {
    /// No bug.
    None,
    /// The sink publishes records that are staged but not committed.
    PublishesStaged,
    /// The coordinator responds before its write is synced.
    RepliesBeforeSync,
    /// A restarted coordinator serves data that it read from its store, but that was never synced. A second crash can
    /// then lose that data (KAFKA-21349).
    LoadNotRewritten,
    /// A participant acknowledges a decision before applying it.
    AcksBeforeApplied,
    /// The sink does not recognise a retried commit, and publishes its records again.
    CommitsTwice,
    /// A stream engine starts a new attempt of a job while an older attempt is still opening its sinks. The older one
    /// can then abort transactions that a completed checkpoint needs.
    ///
    /// This defect is not in [`Self::ALL`], because the SDK has two guards against the loss. `open` fails with
    /// `RuntimeError::Unnamed` if a transaction was prepared for the restored checkpoint but is missing from its
    /// snapshots. An engine that numbers its attempts also fences the older one.
    SupersededAttemptOpens,
}

impl SeededDefect {
    /// The bugs that the simulation must detect.
    pub const ALL: [Self; 5] = [
        Self::PublishesStaged,
        Self::RepliesBeforeSync,
        Self::LoadNotRewritten,
        Self::AcksBeforeApplied,
        Self::CommitsTwice,
    ];
}
