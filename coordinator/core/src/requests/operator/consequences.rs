//! The sentences that explain to an operator how an action affects a job.
//!
//! Dry runs and the list of stuck transactions return them, so the CLI and the dashboard show the same wording.
//! Two kinds of transaction need their own sentences:
//!
//! - In a *direct commit*, the job commits in the destination itself, and writes a *marker* there that names the
//!   transaction. That commit decides the outcome, and the coordinator only records it.
//! - A *half message* stays invisible until its producer's local transaction commits. The coordinator can request that
//!   outcome from any producer in the same group, which is called a check-back.

use ratified_protocol::{CheckpointId, Outcome, ParticipantName, TxnState};

/// The maximum number of participants that a sentence names.
const MAX_LISTED: usize = 3;

/// Describes forcing the outcome of an ordinary transaction, which its `participants` must then apply.
pub(super) fn resolve(
    outcome: Outcome,
    state: TxnState,
    checkpoint: Option<CheckpointId>,
    participants: &[ParticipantName],
) -> String {
    match (outcome, state) {
        (Outcome::Committed, _) => {
            let who = if participants.is_empty() { "the job".to_owned() } else { join_names(participants) };
            format!("its data becomes visible once the commit is applied by {who}, which must be running")
        }
        (Outcome::Aborted, TxnState::Open) => {
            "its unflushed data is discarded; a job still writing to it fails with an error".to_owned()
        }
        (Outcome::Aborted, _) => {
            let which =
                checkpoint.map_or_else(|| "a checkpoint that lists it".to_owned(), |n| format!("checkpoint {n}"));
            format!(
                "its staged data is discarded when its sink next runs; a job restored from {which} fails \
                 because it needs that data"
            )
        }
    }
}

pub(super) fn force_direct_commit(outcome: Outcome, sink: &str) -> String {
    let contradiction = if outcome == Outcome::Committed { "has not committed" } else { "has committed" };
    format!(
        "the destination decides, not the coordinator: this changes nothing in {sink}. If the marker there shows that \
         it {contradiction} the transaction, the job stops at once and at every later start"
    )
}

/// Describes starting a job that has not yet read the outcome of its direct commit from the sink.
pub(super) fn start_job_for_direct_commit(state: TxnState, sink: &str) -> String {
    match state {
        TxnState::Prepared => format!(
            "the job will settle the transaction when it starts and reaches {sink}; nothing is lost or duplicated"
        ),
        _ => format!(
            "the job compares the forced outcome with the marker in {sink}; it continues if they agree, and stops \
             otherwise"
        ),
    }
}

pub(super) fn retire_from_direct_commit(names: &[ParticipantName], sink: &str) -> String {
    format!(
        "the transaction stops waiting for {}. This neither commits nor undoes it in {sink}. Possible data loss: data \
         staged in the job's other sinks is never published or cleaned up. New transactions cannot use a retired \
         participant",
        join_names(names)
    )
}

pub(super) fn discard_half_message(group: &ParticipantName) -> String {
    format!("the message is discarded even if the local transaction of {group} committed; check that transaction first")
}

pub(super) fn start_check_back_group(group: &ParticipantName) -> String {
    format!("start any instance of {group}: it checks the local transaction and reports the outcome")
}

/// Describes starting the job of an undecided transaction, or the participants that a decided one waits for.
pub(super) fn start_job(state: TxnState, missing_acks: &[ParticipantName]) -> String {
    match state {
        TxnState::Open => "on restart the job aborts the transaction and rewrites its records".to_owned(),
        TxnState::Prepared => "on restart the job finishes the transaction; nothing is lost or duplicated".to_owned(),
        _ => format!("start {} to apply and acknowledge the outcome", join_names(missing_acks)),
    }
}

/// Describes retiring participants. `transactions` is the number affected, or `None` for one specific transaction.
pub(super) fn retire(names: &[ParticipantName], transactions: Option<u64>) -> String {
    let participants = join_names(names);
    let waits = match transactions {
        None => "the transaction stops waiting".to_owned(),
        Some(1) => "1 unfinished transaction stops waiting".to_owned(),
        Some(count) => format!("{count} unfinished transactions stop waiting"),
    };
    format!(
        "{waits} for {participants}. Possible data loss: data staged there is never published or cleaned up. New \
         transactions cannot use a retired participant"
    )
}

pub(super) const REINSTATE: &str = "new transactions can use the participant again; it does not rejoin earlier ones";

/// Describes deleting the history of a client that has this many retained outcomes.
pub(super) fn forget(outcomes: u64) -> String {
    format!(
        "{outcomes} retained outcomes and the client's last position are permanently deleted; a job that reuses \
         this name is rejected unless it declares a first start"
    )
}

pub(super) const ACCEPT: &str = "the job resumes from its position in the backup, so output written since the \
     backup may be duplicated; check the sink's contents first";

pub(super) const NO_CHANGE: &str = "no change: already in that state";

/// Formats names as "a, b, c and 2 more".
fn join_names(names: &[ParticipantName]) -> String {
    let shown: Vec<_> = names.iter().take(MAX_LISTED).map(ParticipantName::as_str).collect();
    let rest = names.len().saturating_sub(MAX_LISTED);
    match rest {
        0 => shown.join(", "),
        rest => format!("{} and {rest} more", shown.join(", ")),
    }
}
