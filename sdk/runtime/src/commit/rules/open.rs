//! The recovery rules of `open`. They run once the process has raised its clients' epochs to fence earlier owners.
//!
//! 1. [`check_restore`] rejects a restored checkpoint that is older than the sink's commits.
//! 2. [`check_sink`] rejects a sink that has data which the coordinator does not account for.
//! 3. [`plan`] lists the unfinished transactions to commit, to abort and to leave alone.
//!
//! As in Flink's two-phase commit sink, each worker of a stream engine stores its prepared transactions in its snapshot
//! of a checkpoint. A transaction is *named* if a snapshot that this worker restored lists it. It is *unnamed* if it is
//! prepared and not newer than the restored checkpoint, but none of those snapshots lists it.

use std::collections::{BTreeMap, BTreeSet};

use ratified_protocol::{CheckpointId, ClientName, Outcome, TxnId, TxnState};

use crate::commit::{
    error::RuntimeError,
    policy::{Lost, LostPolicy, SinkName, UnnamedPolicy},
};

/// The limit on recovery attempts in one `open`. Recovery starts again if a transaction that it was about to abort
/// turns out to be committed.
pub const MAX_RECOVERY_ATTEMPTS: u32 = 10;

/// Identifies a transaction. The id comes first, so that keys sort in commit order across all clients.
pub type TxnRef = (TxnId, ClientName);

/// How many of the restored checkpoint's snapshots this worker has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SnapshotShare {
    /// All of them, because it is the only worker.
    Whole,
    /// Only some. Another worker's snapshot may list a transaction that this worker finds.
    Part,
}

/// The point from which the caller resumes, and its recovery settings.
#[derive(Debug, Clone)]
pub enum RecoveryRules {
    /// A stream engine restores a checkpoint.
    Engine {
        /// The restored checkpoint, or `None` if the engine starts without one.
        restored: Option<CheckpointId>,
        /// The transactions that this worker's restored snapshots list.
        named: BTreeSet<TxnRef>,
        /// Whether other workers have snapshots too.
        share: SnapshotShare,
        /// The policy for a prepared transaction of the restored checkpoint that no snapshot lists.
        unnamed: UnnamedPolicy,
        /// Identifies one submission of the engine's job across its restarts.
        run: Option<String>,
        /// Whether the restored checkpoint may be older than the last committed one.
        accept_rewind: bool,
    },
    /// A job that takes its own checkpoints resumes after its last commit. It has no snapshots, so its prepared
    /// transactions are aborted.
    LastCommit,
}

impl RecoveryRules {
    fn is_named(&self, key: &TxnRef) -> bool {
        matches!(self, Self::Engine { named, .. } if named.contains(key))
    }

    fn newest_named(&self, client: &ClientName) -> Option<TxnId> {
        match self {
            Self::Engine { named, .. } => named.iter().filter(|(_, owner)| owner == client).map(|(id, _)| *id).max(),
            Self::LastCommit => None,
        }
    }
}

/// The last commit of one of the sink's clients, which may belong to any worker.
#[derive(Debug, Clone)]
pub struct ClientProgress {
    /// The client's name.
    pub client: ClientName,
    /// The id of its last committed transaction.
    pub last_committed: Option<TxnId>,
    /// The checkpoint of that transaction. `None` if there is no commit, and `Some(None)` if it has no checkpoint.
    pub committed: Option<Option<CheckpointId>>,
}

/// A prepared transaction of any client of the sink.
#[derive(Debug, Clone)]
pub struct PreparedTxnOrigin {
    /// The client that began it.
    pub client: ClientName,
    /// The submission of the engine's job that began it, from the transaction's `run` label.
    pub run: Option<String>,
}

/// A client whose epoch this worker has just raised, with its state at the coordinator and in the sink.
#[derive(Debug, Clone)]
pub struct OwnedClient {
    /// The client's name.
    pub client: ClientName,
    /// The id, state and checkpoint of each unfinished transaction at the coordinator, oldest first.
    pub unfinished: Vec<(TxnId, TxnState, Option<CheckpointId>)>,
    /// The newest id that the coordinator knows. It cannot have decided a transaction with a greater id.
    pub newest: Option<TxnId>,
    /// The transactions that the sink has published, or `None` if the sink cannot list them.
    pub visible: Option<Vec<TxnId>>,
    /// The transactions that have staged data in the sink.
    pub staged: Vec<TxnId>,
}

/// The state that `open` has read from the coordinator and the sink.
#[derive(Debug, Clone, Default)]
pub struct RecoveryInput {
    /// Every client of the sink.
    pub clients: Vec<ClientProgress>,
    /// The prepared transactions of those clients. They are read only if an engine starts without a checkpoint.
    pub prepared: Vec<PreparedTxnOrigin>,
    /// The clients that this worker has taken over, its own first.
    pub owned: Vec<OwnedClient>,
}

/// One step of the recovery plan.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RecoveryStep {
    /// Commit the transaction at the coordinator, and then continue as for [`Self::Apply`].
    Commit(TxnRef),
    /// The transaction is already committed at the coordinator. Publish it in the sink, and acknowledge.
    Apply(TxnRef),
    /// The transaction is already aborted at the coordinator. Remove its staged data, and acknowledge.
    Remove(TxnRef),
    /// Abort the transaction at the coordinator, and then continue as for [`Self::Remove`]. If it turns out to be
    /// committed, recovery starts again.
    Abort(TxnRef),
    /// Leave the transaction prepared. The worker that restored its snapshot commits it.
    LeaveAlone(TxnRef),
}

/// Rejects a restored checkpoint that is older than the sink's output, which the engine would write again. This must
/// run before any prepared transaction is aborted for being newer than that checkpoint.
///
/// # Errors
/// [`RuntimeError::Rewound`] names the first client that is ahead of the checkpoint.
pub fn check_restore(rules: &RecoveryRules, findings: &RecoveryInput) -> Result<(), RuntimeError> {
    let RecoveryRules::Engine { restored, run, accept_rewind: false, .. } = rules else { return Ok(()) };
    let reject = |client: &ClientName, committed| {
        Err(RuntimeError::Rewound { restored: *restored, client: client.clone(), committed })
    };
    for ClientProgress { client, committed, .. } in &findings.clients {
        match (restored, committed) {
            (Some(restored), Some(Some(committed))) if committed > restored => {
                return reject(client, Some(*committed));
            }
            // Without a checkpoint, the engine would repeat the output of any commit.
            (None, Some(committed)) => return reject(client, *committed),
            _ => {}
        }
    }
    // A job that fails before its first completed checkpoint restarts without one, and finds its own prepared
    // transactions. That is safe. Those of another run may belong to a completed checkpoint.
    let is_of_another_run = |txn: &&PreparedTxnOrigin| run.is_none() || txn.run != *run;
    match findings.prepared.iter().find(is_of_another_run) {
        Some(txn) if restored.is_none() => reject(&txn.client, None),
        _ => Ok(()),
    }
}

/// Rejects a sink that has published a transaction which neither the coordinator nor a restored snapshot knows, or
/// which recovery would abort. Resuming would write that output twice.
///
/// With `is_first_start`, a client that has no known transaction must not have staged data either.
///
/// # Errors
/// [`RuntimeError::SinkAhead`] lists the transactions.
pub fn check_sink(rules: &RecoveryRules, findings: &RecoveryInput, is_first_start: bool) -> Result<(), RuntimeError> {
    for owned in &findings.owned {
        let newest_known = owned.newest.max(rules.newest_named(&owned.client));
        let will_be_aborted: BTreeSet<_> = owned
            .unfinished
            .iter()
            .filter(|(id, state, checkpoint)| match state {
                TxnState::Prepared => {
                    resolve_prepared(rules, &(*id, owned.client.clone()), *checkpoint) == Resolution::Abort
                }
                state => state.outcome() == Some(Outcome::Aborted),
            })
            .map(|(id, ..)| *id)
            .collect();
        let is_unexpected = |id: &TxnId| Some(*id) > newest_known || will_be_aborted.contains(id);
        let visible: Vec<_> = owned.visible.iter().flatten().copied().filter(is_unexpected).collect();
        let staged = if is_first_start && newest_known.is_none() { owned.staged.clone() } else { Vec::new() };
        if !visible.is_empty() || !staged.is_empty() {
            // `place` and `this` describe the destination and this process, which are not known here.
            let client = owned.client.clone();
            return Err(RuntimeError::SinkAhead { client, place: String::new(), this: String::new(), visible, staged });
        }
    }
    Ok(())
}

/// Returns the steps of recovery in the order in which they must run.
///
/// 1. The commits of all clients, oldest first.
/// 2. For each client, the transactions that are already aborted, and then the prepared ones, newest first. If one of
///    those turns out to be committed, no older transaction has been aborted yet.
///
/// # Errors
/// [`RuntimeError::Unnamed`] if the only worker finds unnamed transactions and the policy is to fail.
pub fn plan(rules: &RecoveryRules, findings: &RecoveryInput) -> Result<Vec<RecoveryStep>, RuntimeError> {
    let mut commits = BTreeMap::new();
    let mut after_commits = Vec::new();
    let mut unnamed = Vec::new();
    for owned in &findings.owned {
        let mut prepared = Vec::new();
        for (id, state, checkpoint) in &owned.unfinished {
            let key = (*id, owned.client.clone());
            match state {
                TxnState::Committing => {
                    commits.insert(key.clone(), RecoveryStep::Apply(key));
                }
                TxnState::Aborting => after_commits.push(RecoveryStep::Remove(key)),
                TxnState::Prepared => match resolve_prepared(rules, &key, *checkpoint) {
                    Resolution::Commit => {
                        commits.insert(key.clone(), RecoveryStep::Commit(key));
                    }
                    Resolution::Abort => prepared.push(RecoveryStep::Abort(key)),
                    Resolution::LeaveAlone => prepared.push(RecoveryStep::LeaveAlone(key)),
                    Resolution::Fail => unnamed.push((owned.client.clone(), *id)),
                },
                _ => {}
            }
        }
        after_commits.extend(prepared.into_iter().rev());
    }
    if let RecoveryRules::Engine { restored, named, .. } = rules {
        if !unnamed.is_empty() {
            return Err(RuntimeError::Unnamed { restored: *restored, txns: unnamed });
        }
        // Every named transaction gets a commit request, even if it belongs to another worker's client or is already
        // finished. The response confirms its outcome.
        commits.extend(named.iter().map(|key| (key.clone(), RecoveryStep::Commit(key.clone()))));
    }
    Ok(commits.into_values().chain(after_commits).collect())
}

#[derive(PartialEq, Eq)]
enum Resolution {
    Commit,
    Abort,
    LeaveAlone,
    /// `open` fails, because the transaction is unnamed.
    Fail,
}

fn resolve_prepared(rules: &RecoveryRules, key: &TxnRef, checkpoint: Option<CheckpointId>) -> Resolution {
    // Without a restored checkpoint, the transaction's input is read again.
    let RecoveryRules::Engine { restored: Some(restored), share, unnamed, .. } = rules else {
        return Resolution::Abort;
    };
    if rules.is_named(key) {
        return Resolution::Commit;
    }
    // The engine also replays all input after the restored checkpoint.
    if checkpoint.is_some_and(|checkpoint| checkpoint > *restored) {
        return Resolution::Abort;
    }
    match (unnamed, share) {
        // With several workers, the one that has its snapshot may be opening at this moment.
        (_, SnapshotShare::Part) | (UnnamedPolicy::LeaveAlone, _) => Resolution::LeaveAlone,
        (UnnamedPolicy::Fail, SnapshotShare::Whole) => Resolution::Fail,
        (UnnamedPolicy::Commit, SnapshotShare::Whole) => Resolution::Commit,
    }
}

/// Decides whether recovery may skip the transaction `id`, whose commit failed with `error`. Returns the kind of loss
/// if it may, and `None` if the error must stop the job. `last_committed` is the last commit of the same client.
pub fn skippable_loss(
    rules: &RecoveryRules,
    policies: &BTreeMap<Lost, LostPolicy>,
    error: &RuntimeError,
    id: TxnId,
    last_committed: Option<TxnId>,
) -> Option<Lost> {
    let lost = Lost::from_error(error)?;
    let policy = policies.get(&lost).copied().unwrap_or_default();
    may_skip(rules, policy, lost, id, last_committed).then_some(lost)
}

fn may_skip(rules: &RecoveryRules, policy: LostPolicy, lost: Lost, id: TxnId, last_committed: Option<TxnId>) -> bool {
    // An accepted rewind restores an old snapshot, whose outcomes may have expired since later commits were made.
    let is_superseded = last_committed.is_some_and(|last| id < last);
    let accepts_rewind = matches!(rules, RecoveryRules::Engine { accept_rewind: true, .. });
    policy == LostPolicy::Skip || (accepts_rewind && lost == Lost::Expired && is_superseded)
}

/// Rejects a checkpoint of another sink, or one from before a rewind, which has started a new history from an old
/// checkpoint. Its number may be the highest, but the destination may lack its output.
///
/// `named` has each transaction in the restored snapshots, with its checkpoint.
pub(crate) fn check_history(
    rules: &RecoveryRules,
    name: &SinkName,
    named: &[(TxnRef, CheckpointId)],
    findings: &RecoveryInput,
) -> Result<(), RuntimeError> {
    let RecoveryRules::Engine { restored: Some(restored), accept_rewind: false, .. } = *rules else { return Ok(()) };
    for ((id, client), checkpoint) in named {
        // Within one history, a client's later transaction has a later checkpoint. Only a rewind breaks that order.
        let is_rewound = findings.clients.iter().filter(|listed| listed.client == *client).any(|listed| {
            let has_later_commit = listed.last_committed > Some(*id);
            let last_checkpoint = listed.committed.flatten();
            has_later_commit && last_checkpoint.is_some_and(|last| last <= *checkpoint)
        });
        let reason = match name.slot_of(client) {
            None => "the snapshot was taken under another sink name",
            Some(_) if is_rewound => "the job has since been rewound to an earlier checkpoint",
            Some(_) => continue,
        };
        return Err(RuntimeError::OtherHistory { restored, client: client.clone(), reason });
    }
    Ok(())
}

#[cfg(test)]
mod tests;
