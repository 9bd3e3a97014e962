//! The defects that can be planted in the simulation's own components: deliberate bugs that its checks must detect.
//!
//! Each is a branch in this crate, guarded by [`SeededDefect::is`]. In that name, "seeded" means planted. The file
//! `faults.txt` records, for each defect, a random seed whose run detects it.

use super::{core_defect, core_defect::CoreDefect};

macro_rules! model_defects {
    ($($(#[$doc:meta])* $name:ident),* $(,)?) => {
        /// A deliberate bug in the simulated disk, writer or jobs.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum ModelDefect { $($(#[$doc])* $name),* }
        impl ModelDefect {
            /// Every such defect, in the order of `faults.txt`.
            pub const ALL: &'static [Self] = &[$(Self::$name),*];
        }
    };
}

model_defects! {
    /// The disk reports a successful sync without syncing anything, so a crash loses changes that callers have seen.
    SyncSkipped,
    /// A starting coordinator reads batches that were never synced, and does not make them durable. It reports their
    /// changes to callers, and a second crash can then lose them.
    LoadNotRewritten,
    /// The writer, which is the coordinator's group commit loop, sends a batch's responses before the batch is synced.
    ReleasedBeforeSync,
    /// The writer continues after a failed sync as if it had succeeded.
    FailedSyncIgnored,
    /// The writer skips a batch number, which the store's contract forbids.
    BatchNumberSkipped,
    /// A job acknowledges a commit before its sink has committed. The coordinator ends the transaction, so after a
    /// crash it no longer reports that the rows must be published.
    AckBeforeSinkCommit,
    /// A completed checkpoint also commits the transactions of later checkpoints, which may never complete.
    CommitAboveCheckpoint,
    /// Recovery skips a checkpointed transaction that has aborted, so its records are lost.
    SkipOnAborted,
    /// Recovery skips a checkpointed transaction whose outcome is no longer kept, although it may have aborted.
    SkipOnExpired,
    /// A closing worker aborts its prepared transactions, although a completed checkpoint may list them.
    CloseAbortsPrepared,
    /// A job does not make its transactions wait for its sink's acknowledgement, so they end before the sink commits.
    NotAParticipant,
    /// A worker continues after it has failed to flush or prepare a transaction, so those records are lost.
    PreCommitErrorNotSticky,
    /// A worker aborts the transactions that it prepared for a failed checkpoint, although it does not read their
    /// records again.
    CheckpointAbortedAborts,
    /// A worker aborts prepared transactions that its own snapshots do not list, although another worker's may.
    AbortsUnnamed,
    /// Recovery accepts a checkpoint that is older than the committed output, so the job writes that output again.
    RewindNotRejected,
    /// Every restart of a worker identifies itself with the same process id (incarnation). The coordinator takes the
    /// new process for the old one, and does not raise the epoch. The old process is therefore not fenced.
    IncarnationPerHost,
    /// A worker's snapshot omits the transactions that it is still committing, so a restore may never commit them.
    SnapshotWithoutDecided,
    /// A worker's snapshot lists only the newest transaction, so a restore may never commit the older ones.
    SnapshotNewestOnly,
    /// A job sends its commit once, and continues reading even if no response arrives.
    CommitNotAwaited,
    /// A job treats a rejected commit as successful.
    RejectionIsSuccess,
    /// A worker commits in the sink before the coordinator has decided, while the transaction can still abort.
    SinkCommitBeforeDecision,
    /// A restarted worker numbers its transactions from 1 again, so it reuses ids.
    IdsRestart,
    /// Recovery does not publish the transactions that the coordinator has committed and the sink has not.
    OpenSkipsCommitting,
    /// After a scale-down, no worker finishes the transactions that the removed workers have left.
    NoTakeOver,
    /// A worker commits with the first epoch instead of its current one, so the coordinator rejects it as fenced.
    CommitWithOldEpoch,
    /// A job does not prepare a *direct commit*, in which its database decides the outcome and the coordinator only
    /// records it. The coordinator can then abort the transaction after the database has committed it.
    DecidesUnprepared,
    /// A direct commit proceeds although the coordinator rejected its prepare. A fenced job and its successor then
    /// write the same records.
    FailedPrepareIgnored,
    /// A job looks for the marker row that proves a direct commit while the database can still commit. It finds none
    /// and assumes an abort, and the commit then arrives.
    MarkerReadEarly,
    /// A job assumes that a direct commit with an unknown outcome has aborted, which can duplicate records.
    AbortPresumed,
    /// A job assumes that a direct commit with an unknown outcome has committed, which can lose records.
    CommitPresumed,
    /// A restarted job records its predecessor's direct commit, but resumes from the source position before that
    /// commit. It therefore writes the same records again.
    PositionFromOpen,
}

/// The defect that is active in a run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum SeededDefect {
    /// The run has no defect.
    #[default]
    None,
    /// A defect in this crate's simulated components.
    Model(ModelDefect),
    /// A defect in the real state machine.
    Core(CoreDefect),
}

impl SeededDefect {
    /// Returns whether `defect` is the active one.
    pub fn is(self, defect: ModelDefect) -> bool {
        self == Self::Model(defect)
    }

    /// Returns every defect that this build can activate.
    pub fn all() -> impl Iterator<Item = Self> {
        let model = ModelDefect::ALL.iter().copied().map(Self::Model);
        model.chain(CoreDefect::all().map(Self::Core))
    }

    /// Returns the name that `faults.txt` or `defects.toml` uses.
    pub fn name(self) -> String {
        match self {
            Self::None => "none".to_owned(),
            Self::Model(defect) => format!("{defect:?}"),
            Self::Core(defect) => defect.name(),
        }
    }

    /// Activates a defect of the state machine on this thread. Any other value deactivates the previous one.
    pub fn activate(self) {
        core_defect::activate(match self {
            Self::Core(defect) => Some(defect),
            _ => None,
        });
    }
}
