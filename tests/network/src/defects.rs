//! Deliberate bugs that a run can switch on. `tests/canaries.rs` checks that the simulation detects them, because a
//! simulation that misses these would also miss real ones.

/// The deliberate bug of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SeededDefect {
    /// No bug.
    None,
    /// The sink publishes records that are staged but not committed.
    PublishesStaged,
    /// The coordinator responds before its write is synced.
    RepliesBeforeSync,
    /// The coordinator serves the state that it loaded without making it durable first (KAFKA-21349).
    LoadNotRewritten,
    /// A participant acknowledges a decision before applying it.
    AcksBeforeApplied,
    /// The sink does not recognise a retried commit, and publishes its records again.
    CommitsTwice,
    /// The engine starts an attempt while an older one is still opening.
    ///
    /// It is not in [`Self::ALL`], because the SDK guards against the loss: `open` fails with `RuntimeError::Unnamed`
    /// if no snapshot names a transaction that was prepared for the restored checkpoint. An engine that numbers its
    /// attempts also fences the older one.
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
