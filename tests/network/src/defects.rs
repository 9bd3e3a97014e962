//! Planted defects: deliberate bugs that a run of the simulation can switch on. `tests/canaries.rs` checks that the
//! simulation detects them, because a simulation that misses these would also miss real ones.

/// The planted defect of a run. "Seeded" means planted, and does not refer to the run's random seed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SeededDefect {
    /// No bug.
    None,
    /// The sink publishes records as soon as they are staged, before their transaction commits. If it aborts instead,
    /// the job writes them again, so they appear twice.
    PublishesStaged,
    /// The coordinator responds before its write is synced. A crash can then lose an outcome that it has reported.
    RepliesBeforeSync,
    /// A restarted coordinator does not make the data that it loads durable. That data can include a write that
    /// survived the crash only in the page cache. The coordinator reports it to clients, and a second crash can still
    /// lose it (as in KAFKA-21349).
    LoadNotRewritten,
    /// A participant acknowledges a commit or abort before applying it. If it crashes in between, it never applies the
    /// decision, because the coordinator does not repeat an acknowledged one.
    AcksBeforeApplied,
    /// The sink does not recognise a retried commit, and publishes its records again.
    CommitsTwice,
    /// A stream engine starts a new attempt (execution) of a job while an older attempt is still opening its sinks.
    /// Opening aborts the transactions that the attempt's restored checkpoint does not list. If the newer attempt has
    /// completed a checkpoint meanwhile, the older one can abort that checkpoint's transactions, and lose their
    /// records.
    ///
    /// The SDK guards against that loss, so the simulation is not required to detect this defect, and [`Self::ALL`]
    /// omits it. There are two guards. A sink fails to open (`RuntimeError::Unnamed`) if it finds a transaction that
    /// was prepared for the restored checkpoint but is not listed in it. And if the engine numbers its attempts, the
    /// older attempt is fenced.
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
