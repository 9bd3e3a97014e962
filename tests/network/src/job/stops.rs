//! Predicts the errors with which a job may stop. Any other stop fails the seed.

use ratified_runtime::{
    RuntimeError,
    job::{Command, JobError, SeekTarget},
};

use super::{choices::Choice, fleet::Process, link::Link, program::open_deadline, simulation::Checked};

/// A call gives up when its next retry would come after the deadline.
const LONGEST_RETRY_DELAY_MS: u64 = 7500;
pub(super) const LOST_SNAPSHOT: &str = "is not in the state store";

/// What the operator does about a stop.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Remedy {
    Restart,
    RepairSink,
    Follow(Advice),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Advice {
    Skip,
    /// The only remedy that the error names. The output must be exact all the same.
    Accept,
    /// `seek --to destination`, or `open_from_destination`
    Return,
    /// Starts over in an empty destination.
    Reload {
        command: Command,
        /// The message that gives this advice.
        message: String,
    },
}

pub(super) fn is_fenced(error: &JobError) -> bool {
    matches!(error, JobError::Runtime(RuntimeError::Fenced { .. } | RuntimeError::Contended { .. }))
}

/// Whether the job and its destination disagree about the last commit.
pub(super) fn is_loss(message: &str) -> bool {
    let signs = ["the destination has lost output", "the sink has unknown transactions", "with open_from_destination"];
    signs.iter().any(|sign| message.contains(sign))
}

pub(super) fn predict(copy: &Process, error: &JobError, text: &str) -> Checked<Remedy> {
    let link = &copy.link;
    let sim = &link.sim;
    let life = link.life().clone();
    let state = sim.state();
    let saw_failover = state.lost_writes_at >= Some(link.started_ms);

    // Guarantee 5. A standby waits again instead, unless its source cannot return to another position.
    let has_rival = state.last_writes.iter().any(|(name, at)| *name != link.name && *at >= link.started_ms);
    // A `JobSink` that is closed may notice its successor only then.
    let is_closing = sim.has(Choice::OwnLoop) && copy.stop().is_stopped();
    let may_exit = !sim.has(Choice::Standbys) || sim.has(Choice::Channel) || is_closing;
    if is_fenced(error) && may_exit && (has_rival || saw_failover) {
        return Ok(Remedy::Restart);
    }

    // A stop request ends the retries, and the next run finishes the work.
    let is_unfinished = error.is_temporary()
        || matches!(error, JobError::StopIncomplete { .. } | JobError::Runtime(RuntimeError::CloseIncomplete { .. }));
    // On a slow network, a search for rejected records or for a size that fits can outlast a short `close_deadline`.
    let is_slow = matches!(error, JobError::StopIncomplete { .. })
        && sim.has(Choice::ShortDeadlines)
        && sim.max_latency_ms > 4
        && (life.met_bad_record || sim.has(Choice::CapacityLimit));
    if copy.stop().is_stopped()
        && is_unfinished
        && (life.met_fault || has_rival || is_slow || state.database.failovers > 0)
    {
        return Ok(Remedy::Restart);
    }

    // "Outages" in the deploy guide: a new copy exits if a server is unreachable until its deadline.
    if error.is_temporary() && life.met_fault && has_passed_deadline(link) && !copy.is_ready() {
        return Ok(Remedy::Restart);
    }

    // A step consumes its input, which a channel without copies cannot repeat.
    let is_flaky = sim.has(Choice::Flaky) || sim.has(Choice::StatefulThenFlaky);
    // A job that is stopping at a bad record has given up its outputs, and a timeout of its transaction can hide that
    // error.
    let was_stopping = life.met_bad_record && sim.has(Choice::NoDeadLetters);
    if (is_flaky || was_stopping)
        && life.met_fault
        && sim.has(Choice::NoRecordCopies)
        && text.contains("call keep_copies()")
    {
        return Ok(Remedy::Restart);
    }
    drop(state);
    predict_permanent(link, text)
}

fn has_passed_deadline(link: &Link) -> bool {
    let next_retry_ms = link.sim.world.now_ms() + LONGEST_RETRY_DELAY_MS;
    u128::from(next_retry_ms - link.started_ms) >= open_deadline(&link.sim).as_millis()
}

/// `None` if the job needs no operator.
pub(super) fn predict_parking(link: &Link, cause: &str) -> Checked<Option<Remedy>> {
    let has_stalled = link.sim.has(Choice::HandsOver) && cause.starts_with("no progress for");
    // A new copy parks instead of exiting if a server is unreachable until its deadline.
    let is_outage = cause.starts_with("the coordinator is unavailable") || cause.starts_with("cannot write to");
    let has_missed_start = is_outage && link.life().met_fault && has_passed_deadline(link);
    if has_stalled || has_missed_start || cause.starts_with("cannot read the job's state") {
        return Ok(None);
    }
    predict_permanent(link, cause).map(Some)
}

fn predict_permanent(link: &Link, text: &str) -> Checked<Remedy> {
    let sim = &link.sim;
    let life = link.life().clone();
    let mut state = sim.state();
    let unexpected = || format!("unexpected stop of {}: {text}", link.name);
    let saw_failover = state.lost_writes_at >= Some(link.started_ms);

    // Guarantee 10. With its state in the destination, the job resumes without a command. The exception is a failover
    // that loses a part of a commit which is still being written.
    if is_loss(text) {
        // An operator gives up no output before a restart has failed too.
        if saw_failover && (sim.has(Choice::StateInDestination) || advice_in(text).is_none()) {
            return Ok(Remedy::Restart);
        }
        // A copy can find the loss before the operator repairs it, and report it afterwards.
        if state.repaired_at >= Some(link.started_ms) {
            return Ok(Remedy::Restart);
        }
        if state.may_have_diverged {
            let accept = text.contains("use `accept`").then_some(Advice::Accept);
            return advice_in(text).or(accept).map(Remedy::Follow).ok_or_else(unexpected);
        }
    }

    if text.contains(LOST_SNAPSHOT) && state.lost_writes_at.is_some() {
        return if saw_failover {
            Ok(Remedy::Restart)
        } else {
            advice_in(text).map(Remedy::Follow).ok_or_else(unexpected)
        };
    }

    if life.met_broken_sink && text.contains("the table is broken") {
        return Ok(Remedy::RepairSink);
    }

    if life.met_bad_record && sim.has(Choice::ExceededBudget) && text.contains("records were rejected") {
        state.covered.insert(Choice::ExceededBudget);
        return advice_in(text).map(Remedy::Follow).ok_or_else(unexpected);
    }

    // A job never splits a transaction of its source to divert a record.
    let cannot_divert =
        sim.has(Choice::NoDeadLetters) || (sim.has(Choice::Boundaries) && text.contains("bad record at"));
    if life.met_bad_record && cannot_divert && text.contains("bad record") {
        return advice_in(text).map(Remedy::Follow).ok_or_else(unexpected);
    }

    Err(unexpected())
}

/// The first remedy in a message that gives up no output. The simulated source keeps all input, so its condition holds.
pub(super) fn advice_in(message: &str) -> Option<Advice> {
    let reload = |command| Some(Advice::Reload { command, message: message.to_owned() });
    // The guarantees assume that staged data is kept. Without it, only the runbook's reload is exact.
    if message.contains("a part of the last commit, such as its dead letters, is lost") {
        return reload(Command::Seek(SeekTarget::Start));
    }
    if message.contains("with open_from_destination") {
        return Some(Advice::Return);
    }
    message.split("use `").skip(1).find_map(|rest| match rest.split('`').next()? {
        "skip" => Some(Advice::Skip),
        "seek --to destination" => Some(Advice::Return),
        "seek --to start" => reload(Command::Seek(SeekTarget::Start)),
        "reset" => reload(Command::Reset),
        _ => None,
    })
}
