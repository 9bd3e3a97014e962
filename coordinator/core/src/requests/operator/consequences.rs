//! What acts and choices do to a job, worded once for every tool.

use ratified_protocol::{CheckpointId, Outcome, ParticipantName, TxnState};

/// Names that a sentence lists before it only counts the rest.
const MAX_LISTED: usize = 3;

/// What resolving a transaction does. `members`: who has to apply the outcome.
pub(super) fn resolve(
    outcome: Outcome,
    state: TxnState,
    checkpoint: Option<CheckpointId>,
    members: &[ParticipantName],
) -> String {
    match (outcome, state) {
        (Outcome::Committed, _) => {
            let who = if members.is_empty() { "the job".to_owned() } else { list(members) };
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

/// What forcing the outcome of a direct commit does.
pub(super) fn force_direct_commit(outcome: Outcome, sink: &str) -> String {
    let contradiction = if outcome == Outcome::Committed { "has not committed" } else { "has committed" };
    format!(
        "the destination decides, not the coordinator: this changes nothing in {sink}. If the marker there shows that it \
         {contradiction} the transaction, the job stops at once and at every later start"
    )
}

/// What starting the job does to a direct commit that it has not settled.
pub(super) fn start_job_for_direct_commit(state: TxnState, sink: &str) -> String {
    match state {
        TxnState::Prepared => format!(
            "the job will settle the transaction when it starts and reaches {sink}; nothing is lost or duplicated"
        ),
        _ => format!(
            "the job compares the forced outcome with the marker in {sink}; it continues if they agree, and stops otherwise"
        ),
    }
}

/// What retiring participants does to a direct commit.
pub(super) fn retire_from_direct_commit(names: &[ParticipantName], sink: &str) -> String {
    format!(
        "the transaction stops waiting for {}. This neither commits nor undoes it in {sink}. Possible data loss: data \
         staged in the job's other sinks is never published or cleaned up. New transactions cannot use a retired participant",
        list(names)
    )
}

/// What aborting does to what a group is asked for.
pub(super) fn discard_half_message(group: &ParticipantName) -> String {
    format!("the message is discarded even if the local transaction of {group} committed; check that transaction first")
}

/// What starting an instance of the group does that is asked for the outcome.
pub(super) fn start_check_back_group(group: &ParticipantName) -> String {
    format!("start any instance of {group}: it checks the local transaction and reports the outcome")
}

/// What starting the job, or a participant, does.
pub(super) fn start_job(state: TxnState, missing: &[ParticipantName]) -> String {
    match state {
        TxnState::Open => "on restart the job aborts the transaction and rewrites its records".to_owned(),
        TxnState::Prepared => "on restart the job finishes the transaction; nothing is lost or duplicated".to_owned(),
        _ => format!("start {} to apply and acknowledge the outcome", list(missing)),
    }
}

/// What retiring participants does; to how many transactions, if it is not about one.
pub(super) fn retire(names: &[ParticipantName], transactions: Option<u64>) -> String {
    let whose = list(names);
    let waits = match transactions {
        None => "the transaction stops waiting".to_owned(),
        Some(1) => "1 unfinished transaction stops waiting".to_owned(),
        Some(count) => format!("{count} unfinished transactions stop waiting"),
    };
    format!(
        "{waits} for {whose}. Possible data loss: data staged there is never published or cleaned up. New \
         transactions cannot use a retired participant"
    )
}

/// What taking a participant back does.
pub(super) const REINSTATE: &str = "new transactions can use the participant again; it does not rejoin earlier ones";

/// What forgetting a client does.
pub(super) fn forget(outcomes: u64) -> String {
    format!(
        "{outcomes} retained outcomes and the client's last position are permanently deleted; a job that reuses \
         this name is rejected unless it declares a first start"
    )
}

/// What accepting a client of a backup does.
pub(super) const ACCEPT: &str = "the job resumes from its position in the backup, so output written since the \
     backup may be duplicated; check the sink's contents first";
/// What there is to say when there is nothing left to do.
pub(super) const NO_CHANGE: &str = "no change: already in that state";

fn list(names: &[ParticipantName]) -> String {
    let shown: Vec<_> = names.iter().take(MAX_LISTED).map(ParticipantName::as_str).collect();
    let rest = names.len().saturating_sub(MAX_LISTED);
    match rest {
        0 => shown.join(", "),
        rest => format!("{} and {rest} more", shown.join(", ")),
    }
}
