//! The list of rare code paths that the simulation must reach. A *probe* counts how often one of them was taken. A path
//! that no random seed reaches is untested, so `tests/seeded_simulation.rs` then fails.
//!
//! The probes are in groups, and a comment introduces the terms of each group.

use std::collections::BTreeMap;

macro_rules! probes {
    ($($(#[$doc:meta])* $name:ident),* $(,)?) => {
        /// A rare path.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Probe { $($(#[$doc])* $name),* }
        impl Probe {
            /// Every probe.
            pub const ALL: &'static [Self] = &[$(Self::$name),*];
        }
    };
}

probes! {
    // Crashes and disk failures. The coordinator decides a transaction in memory, writes and syncs that decision, and
    // responds. Each *participant*, a system that applies the decision, then acknowledges it. C0 to C18 label the
    // points in this sequence at which the coordinator can fail, as in the repository's `tests/failure-cases.md`.
    /// C0: the coordinator crashed with a decision in memory that was not written.
    C00DecisionNotWritten,
    /// C1: it crashed with a decision written but not synced, and the decision was lost.
    C01DecisionLost,
    /// C1: it crashed with a decision written but not synced, and the decision survived.
    C01DecisionSurvived,
    /// C2: it crashed after syncing a decision, but before sending the response.
    C02SyncedNotReleased,
    /// C3, C4: it crashed with a decision that no participant had acknowledged.
    C03NoneAcked,
    /// C5, C6: it crashed with a decision that only some participants had acknowledged.
    C05SomeAcked,
    // After the last acknowledgement, the transaction ends. A small *preserved outcome* replaces its record, so that a
    // retried commit gets the same result. The coordinator removes that outcome later.
    /// C7 to C9: it crashed with preserved outcomes in an unsynced batch.
    C07OutcomesNotFlushed,
    /// C10 to C12: it crashed with the end of a transaction written but not synced.
    C10TerminalUnsynced,
    /// C13: it crashed between two responses of one batch.
    C13RepliesLost,
    /// C14, C15: it crashed before the removal of a preserved outcome was synced.
    C14EvictionUnsynced,
    // At startup, a *load* reads the store, and rewrites it to make any unsynced batches durable. It then writes a
    // *load record*, which counts the starts.
    /// C17: it crashed while loading, after reading the store.
    C17LoadRead,
    /// C17: it crashed while loading, after rewriting the store but before writing the load record.
    C17LoadRewritten,
    /// C17: it crashed while loading, with the load record written but not synced.
    C17LoadWritten,
    /// C17: it crashed while loading, with the load record synced.
    C17LoadSynced,
    /// C18: a write failed.
    C18WriteFailed,
    /// C18: a sync failed.
    C18SyncFailed,
    /// C18: the store was still failing at the next load.
    C18LoadFailed,
    /// The store failed, but a caller's decision was already durable. The error `TRANSACTION_PRESERVER_CLOSED` reported
    /// that.
    PreserverClosedReported,
    /// A load found a batch that was never synced.
    LoadedUnsyncedTail,
    /// A batch that was never synced survived one crash, but was lost in a second crash during the load.
    UnsyncedTailVanished,

    // Group commit. A *step* applies one request or one *sweep*, which is periodic work such as timeouts.
    /// Several steps of the state machine shared one write batch.
    BatchShared,
    /// A step ran while a batch was being synced, and joined the next batch.
    SteppedWhileSyncing,
    /// A response was sent while a batch was being synced.
    RepliedWhileSyncing,
    /// A write batch was full, so requests stayed in the queue.
    BatchFull,
    /// A batch completed a compaction, so the store could drop the older log.
    CompactionFinished,
    /// A sweep used the arrival time of a queued request instead of the current time, so that it could not time out a
    /// transaction whose commit had arrived in time.
    SweepAtArrivalTime,

    // Retention of preserved outcomes. They are kept per *client*, which is like a Kafka transactional id. Old outcomes
    // are *evicted* by count, or *expire* by age.
    /// An outcome was evicted because it was old enough and its client had `persist_count` newer ones.
    EvictedByCount,
    /// An outcome was evicted, whatever its age, to enforce the hard limit `max_outcomes_per_client`.
    EvictedByLimit,
    /// An outcome expired by age.
    Expired,
    /// An outcome was removed before it was ever written.
    DroppedUnflushed,
    /// One batch wrote several outcomes of one client.
    FlushCoalesced,

    // Fencing and timeouts. A process becomes a client's owner with an `open` request. That raises the client's epoch,
    // which fences the previous owner.
    /// A call on a transaction was rejected because its epoch was superseded.
    FencedCall,
    /// A delayed `open` arrived after a newer owner's, and was rejected.
    FencedOpen,
    /// `open` aborted an `OPEN` transaction of the previous epoch.
    OpenAborted,
    /// `open` left a `PREPARED` transaction unchanged.
    OpenKeptPrepared,
    /// A process retried its `open`.
    OpenRepeated,
    /// The timeout sweep aborted a timed-out transaction.
    SweepAborted,
    /// A call found a timed-out transaction, and aborted it before the sweep did.
    CallAborted,
    /// A `PREPARED` transaction timed out.
    PreparedTimeout,
    /// A request arrived before its transaction's deadline, but was applied after it.
    ArrivedBeforeDeadline,
    /// A load restarted a transaction's timeout.
    DeadlineRenewed,

    // Commits and retries. `lastCommitted` is a client's greatest committed transaction, which the client's record
    // keeps even after that outcome is removed.
    /// A commit was rejected because the transaction had aborted.
    CommitFoundAborted,
    /// An abort was rejected because the transaction had committed.
    AbortFoundCommitted,
    /// A `PREPARED` transaction got a commit without an epoch.
    CommitWithoutEpoch,
    /// A newer epoch committed a `PREPARED` transaction of an older one.
    LateCommit,
    /// An `OPEN` transaction got a commit without a prepare.
    CommitFromOpen,
    /// A retried commit got the earlier decision.
    CommitReplayed,
    /// A begin was rejected because its id was at or below the greatest evicted id, and so may have been used before.
    TooOldRejected,
    /// A begin of a decided transaction returned its outcome.
    BeginReturnedOutcome,
    /// A call was rejected because the outcome was no longer kept.
    OutcomeExpired,
    /// A call addressed a transaction that never began.
    NotFound,
    /// An older id committed after a newer one, so `lastCommitted` did not change.
    CommitOutOfOrder,
    /// A commit was known only from `lastCommitted`, because its preserved outcome was gone.
    LastCommittedAlone,

    // Operator actions and participants. To *forget* a client deletes it, and leaves a tombstone that prevents the
    // reuse of its epochs and ids. To *retire* a participant makes transactions stop waiting for its acknowledgement.
    /// An operator's `forget` reduced a client to a tombstone.
    Forgotten,
    /// The sweep for idle clients reduced a client to a tombstone.
    IdleClientForgotten,
    /// A forgotten client was opened again.
    TombstoneOpened,
    /// An operator retired a participant that had acknowledgements outstanding.
    RetiredPending,
    /// An operator reinstated a retired participant.
    Reinstated,
    /// A participant joined an `OPEN` transaction.
    Registered,
    /// A participant was rejected because the transaction was no longer `OPEN`.
    RegisterRejected,
    /// An acknowledgement arrived before the decision.
    AckTooEarly,
    /// An acknowledgement arrived twice.
    AckRepeated,
    /// An operator forced a transaction's outcome.
    Resolved,

    // Check-backs, long polls, limits and other paths of the coordinator.
    /// The coordinator sent a check-back: a request to a producer group for a prepared transaction's outcome.
    CheckBackSent,
    /// The response to a check-back decided a transaction.
    CheckDecided,
    /// An `UNKNOWN` response to a check-back arrived twice.
    CheckRepeated,
    /// A transaction aborted after the maximum number of `UNKNOWN` responses.
    ChecksExhausted,
    /// A long poll returned a terminal transaction.
    WaitedTerminal,
    /// A participant's long poll returned a decision.
    WaitedDecision,
    /// A long poll returned before its transaction had ended.
    WaitTimedOut,
    /// A batch request stopped at a failed item.
    BatchStopped,
    /// A keep-alive extended a deadline.
    KeptAlive,
    /// A call reused a transaction id with different parameters.
    IdReused,
    /// A begin was rejected because the client had too many `OPEN` transactions.
    TooManyOpen,
    /// A call carried an epoch that this store never issued.
    EpochUnknown,
    /// The coordinator shut down gracefully.
    GracefulStop,
    /// The coordinator's clocks jumped.
    ClockJumped,

    // Jobs under a Flink-like engine. Each restart is a new *attempt*, whose workers restore a checkpoint. `COMMITTING`
    // and `ABORTING` mean that a transaction is decided, but that a participant has not acknowledged it yet.
    /// A job was restarted.
    JobRestarted,
    /// A job was restored with a different number of workers.
    JobRescaled,
    /// Two attempts of a job ran at once.
    ZombieAttempt,
    /// A worker was fenced by another attempt.
    WorkerFenced,
    /// A worker finished a transaction that its predecessor had left `COMMITTING`.
    FinishedCommitting,
    /// A worker rolled back a transaction that its predecessor had left `ABORTING`.
    FinishedAborting,
    /// A worker aborted a transaction that was prepared for a checkpoint that never completed.
    AbortedUncheckpointed,
    /// A worker left a prepared transaction alone, because another worker may have restored it from a snapshot.
    LeftPrepared,
    /// A worker committed another client's transaction, which it had restored from a snapshot.
    CommittedForOther,
    /// The sink got a commit for a transaction that it had already published.
    SinkAlreadyCommitted,
    /// One checkpoint notification committed the transactions of several checkpoints.
    CommittedSeveral,
    /// A restore from an older checkpoint was rejected, because the job would have written committed output again.
    RewindRejected,
    /// A restore from an older checkpoint succeeded.
    RewindAccepted,
    /// A job stopped with a permanent error, such as a checkpointed transaction that it could not commit.
    JobHalted,
    /// A job without an engine resumed from the source position that is stored with `lastCommitted`.
    ResumedFromLastCommitted,
    /// A *direct commit* returned an error but had committed. In a direct commit, the job's destination database
    /// decides the outcome with its own transaction, and the coordinator only records it.
    DirectErrorCommitted,
    /// A direct commit returned an error and had aborted.
    DirectErrorAborted,
    /// A starting job recorded its predecessor's direct commit at the coordinator.
    DirectRecordedAtOpen,
    /// A starting job found that the destination had not committed its predecessor's prepared direct commit.
    DirectAbortedAtOpen,
    /// A job stopped because an operator forced a commit that the destination does not have.
    DirectMissing,
    /// A job stopped because an operator aborted a transaction that the destination has committed.
    DirectUnrecorded,
    /// A starting worker removed the unpublished rows of an aborted transaction from the sink.
    StagedCleaned,
    /// A restored backup of the coordinator lacked a decision that a response had reported.
    DecisionLostInRestore,
}

/// The number of times that each rare path was taken.
#[derive(Debug, Clone, Default)]
pub struct Probes(BTreeMap<Probe, u64>);

impl Probes {
    /// Counts a path once.
    pub fn hit(&mut self, probe: Probe) {
        *self.0.entry(probe).or_default() += 1;
    }

    /// Counts a path `times` times, which may be zero.
    pub fn add(&mut self, probe: Probe, times: u64) {
        if times > 0 {
            *self.0.entry(probe).or_default() += times;
        }
    }

    /// Returns how often a path was taken.
    pub fn count(&self, probe: Probe) -> u64 {
        self.0.get(&probe).copied().unwrap_or_default()
    }

    /// Adds the counts of another run.
    pub fn merge(&mut self, other: &Self) {
        for (probe, times) in &other.0 {
            self.add(*probe, *times);
        }
    }

    /// Returns the paths that were never taken.
    pub fn never_hit(&self) -> Vec<Probe> {
        Probe::ALL.iter().copied().filter(|probe| self.count(*probe) == 0).collect()
    }
}
