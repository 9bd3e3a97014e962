//! Planted defects: deliberate bugs that a run of the simulation can switch on. `tests/canaries.rs` checks that the
//! simulation detects them, because a simulation that misses these would also miss real ones.

/// The planted defect of a run. "Seeded" means planted, and does not refer to the run's random seed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SeededDefect {
    /// No bug.
    None,
    /// The sink publishes records that are staged but not committed. After an abort, the job writes them again, so they
    /// appear twice.
    PublishesStaged,
    /// The coordinator responds before its write is synced. A crash can then lose an outcome that it has reported.
    RepliesBeforeSync,
    /// A restarted coordinator serves data that it read from its store, but that was never synced. A second crash can
    /// then lose that data (KAFKA-21349).
    LoadNotRewritten,
    /// A participant acknowledges a commit or abort before applying it. If it crashes in between, it never applies the
    /// decision, because the coordinator does not repeat an acknowledged one.
    AcksBeforeApplied,
    /// The sink does not recognise a retried commit, and publishes its records again.
    CommitsTwice,
    /// A stream engine starts a new attempt of a job while an older attempt is still opening its sinks. The older one
    /// can then abort transactions that a completed checkpoint needs.
    ///
    /// This defect is not in [`Self::ALL`], because the SDK has two guards against the loss. First, a sink fails to
    /// open if the restored checkpoint does not list a transaction that was prepared for it (`RuntimeError::Unnamed`).
    /// Second, if the engine numbers its attempts, the older attempt is fenced.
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
