//! The life of a copy that stays up between its turns at the job. It does no I/O, and reads no clock.
//!
//! [`Lifecycle::next`] takes what the copy has observed, changes its [`State`] and returns its next [`Action`].
//! `standby.rs` performs the actions.
//!
//! ```text
//! A turn:                   Starting -> Waiting -> Claiming -> Candidate -> Preparing -> Active -> Ended
//! A command or a takeover:  Active -> Waiting
//! A pause:                  Waiting -> Paused -> Waiting
//! An error or a stall:      Active -> Parking -> Parked -> Waiting
//! ```
//!
//! Any step before `Active` can return to `Waiting`. A single copy that parks follows the same steps. It takes its
//! first turn from any other copy, and fencing ends it. A *single* copy has no standby. The *flags* are the job's
//! stored records of its last command, its pause and its last stop. `messages.rs` lists the observation that each
//! action gives.

mod messages;
mod retry;
#[cfg(test)]
mod tests;

use std::{mem, time::Duration};

use ratified_protocol::TxnId;

pub(super) use self::{
    messages::{Action, Facts, Notice, Observation, ParkingCause, Peers, Scan, Step},
    retry::{FIRST_RETRY, Retry},
};
use crate::{
    commit::{Flags, Nonce, RuntimeError, Timing},
    job::{JobError, JobState},
};

#[derive(Debug, Clone)]
pub(super) struct Rules {
    /// This process, as claims and heartbeats name it.
    pub(super) owner: String,
    pub(super) is_standby: bool,
    pub(super) parks: bool,
    /// A channel cannot return to the last commit, so it has only one turn.
    pub(super) can_repeat_input: bool,
    pub(super) timing: Timing,
}

#[derive(Debug)]
pub(super) enum State {
    /// Runs the start checks. A copy that could not take over must fail now, while the others still run.
    Starting,
    /// Polls until the job is free.
    Waiting(Obstacle),
    /// Polls until an operator resumes the job.
    Paused,
    /// Polls until there is a reason to try again.
    Parked(Retry),
    /// The job looks free. The copy checks for a pause before it announces itself.
    Claiming(Obstacle),
    /// The copy has a heartbeat, and checks for other candidates and for a reset.
    Candidate(Obstacle),
    /// The copy has the job, and runs the checks that precede its `open`.
    Preparing(Obstacle),
    Active,
    /// A single copy was fenced. It survives only if a command did that.
    Fenced(JobError),
    /// A new copy has failed before it was ready. Beside a working copy it must exit, which halts the rollout.
    StartFailed {
        error: JobError,
        /// It has given the holder of a claim the time to commit.
        has_waited: bool,
    },
    /// Stores the cause of a stop. It keeps its heartbeat meanwhile, so the next copy finds that cause.
    Parking {
        is_stalled: bool,
    },
    Ended,
}

/// What has last kept a copy from taking the job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Obstacle {
    /// It has not had to wait.
    None,
    /// Another copy is working.
    Owner,
    /// Only a new start or `resume` may load the input again.
    Reset,
    /// A command, a pause, an outage or the remains of a dead copy.
    Other,
}

impl State {
    /// The copy's own health. `None` leaves it as it is while a failure is handled. The job's flags can override it.
    pub(super) const fn health(&self) -> Option<JobState> {
        match self {
            Self::Starting | Self::Waiting(_) | Self::Paused | Self::Parked(_) => Some(JobState::Waiting),
            Self::Claiming(_) | Self::Candidate(_) => Some(JobState::Waiting),
            Self::Preparing(_) | Self::Active => Some(JobState::Active),
            Self::Fenced(_) | Self::StartFailed { .. } | Self::Parking { .. } | Self::Ended => None,
        }
    }

    /// Whether the copy may keep its heartbeat.
    pub(super) const fn keeps_heartbeat(&self) -> bool {
        match self {
            Self::Starting | Self::Waiting(_) | Self::Paused | Self::Parked(_) | Self::Claiming(_) | Self::Ended => {
                false
            }
            Self::Candidate(_) | Self::Preparing(_) | Self::Active => true,
            Self::Fenced(_) | Self::StartFailed { .. } | Self::Parking { .. } => true,
        }
    }

    /// Whether a stop request may cancel the present action. A turn commits first, and an error must not be dropped.
    pub(super) const fn is_cancellable(&self) -> bool {
        !matches!(self, Self::Active | Self::Fenced(_) | Self::StartFailed { .. } | Self::Parking { .. } | Self::Ended)
    }
}

#[derive(Debug, Default)]
struct Start {
    /// Set once the start checks have passed, with the job's last commit at that time.
    last_commit: Option<Option<TxnId>>,
    /// The owner of the claim that a single copy has found, and may therefore replace.
    predecessor: Option<String>,
    /// The copy has had a turn or has parked, so a deploy may have started a newer one.
    is_over: bool,
}

#[derive(Debug)]
pub(super) struct Lifecycle {
    rules: Rules,
    state: State,
    start: Start,
    /// The last command before the copy's latest attempt. A later one revokes its turn, or ends its parking.
    command: Nonce,
}

type Transition = (State, Step);

impl Lifecycle {
    /// Its first observation must be [`Observation::Woke`].
    pub(super) fn new(rules: Rules, command: Nonce) -> Self {
        Self { rules, state: State::Starting, start: Start::default(), command }
    }

    pub(super) const fn state(&self) -> &State {
        &self.state
    }

    /// Whether the state makes the copy ready. A successful `open` does that too, and no state undoes it.
    pub(super) const fn is_ready(&self) -> bool {
        match self.state {
            State::Waiting(Obstacle::Owner | Obstacle::Reset | Obstacle::Other) => true,
            State::Paused | State::Parked(_) | State::Parking { .. } => true,
            // The service around a job that parks must not wait for the source.
            _ => self.rules.parks && self.start.last_commit.is_some(),
        }
    }

    pub(super) fn next(&mut self, observation: Observation, facts: &Facts) -> Step {
        let state = mem::replace(&mut self.state, State::Ended);
        let (state, step) = self.transition(state, observation, facts);
        self.state = state;
        step
    }

    fn transition(&mut self, state: State, observation: Observation, facts: &Facts) -> Transition {
        use Observation as Seen;
        match (state, observation) {
            (_, Seen::Finished(report)) => (State::Ended, Action::Return(Ok(report)).into()),
            (state, Seen::Failed(error)) => self.failed(state, error, facts),

            (State::Starting, Seen::Woke) if !self.rules.is_standby => (State::Starting, Action::ReadHolder.into()),
            (State::Starting, Seen::Woke) => (State::Starting, Action::RunStartChecks.into()),
            (State::Starting, Seen::Holder(holder)) => {
                self.start.predecessor = holder;
                (State::Starting, Action::RunStartChecks.into())
            }
            (State::Starting, Seen::Started { last_commit }) => {
                self.start.last_commit = Some(last_commit);
                let obstacle = if self.start.is_over { Obstacle::Other } else { Obstacle::None };
                (State::Waiting(obstacle), Action::ReadFlags.into())
            }

            // While another copy works, `Control::watch` reads the flags often enough.
            (state @ State::Waiting(Obstacle::Owner), Seen::Woke) if is_undisturbed(&facts.flags) => {
                (state, self.read_peers())
            }
            (state @ (State::Waiting(_) | State::Paused | State::Parked(_)), Seen::Woke) => {
                (state, Action::ReadFlags.into())
            }
            (State::Fenced(error), Seen::FlagsRead) => self.fenced_single_copy(error, &facts.flags),
            (state, Seen::FlagsRead) => self.flags_read(state, facts),
            (State::Waiting(obstacle), Seen::Peers(peers)) if self.is_free(&peers) => {
                (State::Claiming(obstacle), Action::ReadFlags.into())
            }
            (State::Candidate(obstacle), Seen::Peers(peers)) if self.is_free(&peers) => {
                (State::Candidate(obstacle), Action::BeginTerm.into())
            }
            (State::Waiting(_) | State::Candidate(_), Seen::Peers(peers)) => wait_for(peers),
            (state, Seen::LastCommit { txn, is_reset }) => self.last_commit_read(&state, txn, is_reset, &facts.flags),

            (State::Preparing(obstacle), Seen::Prepared) => self.begin_turn(obstacle),
            (State::Active, Seen::Revoked) => stand_down(Notice::GivesWay),
            (State::Active, Seen::Stalled(limit)) => self.park(ParkingCause::Stall(limit)),

            (State::StartFailed { error, has_waited }, Seen::Peers(peers)) => {
                self.check_deploy(error, has_waited, &peers, &facts.flags)
            }
            (state @ State::StartFailed { .. }, Seen::Woke) => (state, Action::ReadPeers(Scan::All).into()),
            (State::Parking { is_stalled }, Seen::StopStored { earlier_stops }) => {
                let delay = if is_stalled { self.handover_time() } else { Retry::delay(earlier_stops) };
                (State::Parked(Retry::new(facts.now + delay, self.command.clone())), Action::StandDown.into())
            }

            // No action leads to the other pairs. Giving the job up is always safe.
            (_, _) => (State::Waiting(Obstacle::Other), Action::StandDown.into()),
        }
    }

    fn flags_read(&mut self, state: State, facts: &Facts) -> Transition {
        let flags = &facts.flags;
        self.command.clone_from(&flags.command);
        if let Some(pause) = flags.paused() {
            return (State::Paused, Step::with(Notice::Paused(pause.cause.clone()), Action::Sleep));
        }
        match state {
            // Once another copy has made progress, this one must be able to take over from it.
            State::Parked(retry) if flags.parked().is_some() && !retry.is_due(flags, facts.now) => {
                (State::Parked(retry), Action::Sleep.into())
            }
            _ if self.start.last_commit.is_none() => (State::Starting, Action::RunStartChecks.into()),
            // A candidate's heartbeat would delay a copy that an operator starts after the reset.
            State::Claiming(Obstacle::Reset) => (State::Claiming(Obstacle::Reset), Action::ReadLastCommit.into()),
            State::Claiming(obstacle) => self.announce(obstacle),
            State::Waiting(obstacle) => (State::Waiting(obstacle), self.read_peers()),
            _ => (State::Waiting(Obstacle::Other), self.read_peers()),
        }
    }

    const fn scan(&self) -> Scan {
        match (self.rules.is_standby, self.start.is_over) {
            (true, _) => Scan::Least,
            (false, false) => Scan::All,
            (false, true) => Scan::WithHolder,
        }
    }

    fn read_peers(&self) -> Step {
        Action::ReadPeers(self.scan()).into()
    }

    fn announce(&self, obstacle: Obstacle) -> Transition {
        (State::Candidate(obstacle), Action::Announce(self.scan()).into())
    }

    /// Whether the copy may take the job. A single copy takes its first turn from any owner, but not from a command.
    fn is_free(&self, peers: &Peers) -> bool {
        if self.rules.is_standby {
            return peers.is_free;
        }
        if !self.start.is_over {
            return !peers.has_command;
        }
        // A retry must not fence the copy that a deploy has started since, even if that has no heartbeat.
        let is_gone = |holder: &String| {
            *holder == self.rules.owner
                || self.start.predecessor.as_ref() == Some(holder)
                || peers.with_heartbeat.contains(holder)
        };
        peers.active.is_empty() && peers.holder.as_ref().is_none_or(is_gone)
    }

    fn last_commit_read(&self, state: &State, txn: Option<TxnId>, is_reset: bool, flags: &Flags) -> Transition {
        // A `reset` since this copy's start: taking over would load all input again, which needs `resume`.
        if is_reset && self.start.last_commit != Some(txn) && !flags.was_resumed_after(txn) {
            return (State::Waiting(Obstacle::Reset), Step::with(Notice::Reset, Action::Sleep));
        }
        match state {
            State::Candidate(obstacle) => (State::Preparing(*obstacle), Action::Prepare.into()),
            _ => self.announce(Obstacle::Other),
        }
    }

    fn begin_turn(&mut self, obstacle: Obstacle) -> Transition {
        self.start.is_over = true;
        let revocable_after = self.rules.can_repeat_input.then(|| self.command.clone());
        let action = Action::RunTurn { revocable_after };
        (State::Active, Step { notice: (obstacle != Obstacle::None).then_some(Notice::TakesOver), action })
    }

    fn failed(&mut self, state: State, error: JobError, facts: &Facts) -> Transition {
        let retry_read =
            |state, error: JobError| (state, Step::with(Notice::Unreachable(error.to_string()), Action::Sleep));
        match state {
            // A read that was to judge an earlier error has failed too, so that earlier error counts.
            State::Fenced(first) | State::StartFailed { error: first, has_waited: false } => exit(first),
            State::StartFailed { error: first, has_waited: true } => self.park(ParkingCause::Error(first)),
            State::Active if !self.rules.can_repeat_input => exit(error),
            State::Parked(_) => retry_read(state, error),
            // The addresses have worked at the start, so the copy waits out any later outage.
            State::Waiting(_) | State::Paused if error.is_temporary() => retry_read(state, error),
            State::Claiming(obstacle) | State::Candidate(obstacle) | State::Preparing(obstacle)
                if error.is_temporary() =>
            {
                retry_read(State::Waiting(obstacle), error)
            }
            _ if is_fencing(&error) && self.rules.is_standby => stand_down(Notice::Replaced),
            _ if is_fencing(&error) => (State::Fenced(error), Action::ReadFlags.into()),
            _ if !self.rules.parks || (facts.is_stopping && leaves_work(&error)) => exit(error),
            _ if facts.is_ready => self.park(ParkingCause::Error(error)),
            _ => (State::StartFailed { error, has_waited: false }, Action::ReadPeers(Scan::All).into()),
        }
    }

    fn fenced_single_copy(&self, error: JobError, flags: &Flags) -> Transition {
        let is_by_command = flags.command != self.command || flags.paused().is_some();
        if is_by_command { stand_down(Notice::Replaced) } else { exit(error) }
    }

    /// Exits if another copy works, which halts the rollout. Otherwise this copy has nobody to protect, and parks.
    fn check_deploy(&mut self, error: JobError, has_waited: bool, peers: &Peers, flags: &Flags) -> Transition {
        // A copy that has ended can leave its claim, so only a commit shows that its holder is alive.
        if peers.has_only_claim() && !has_waited {
            return (State::StartFailed { error, has_waited: true }, Action::Wait(self.rules.timing.timeout).into());
        }
        let is_working = peers.has_owner() && is_undisturbed(flags) && !(has_waited && peers.is_free);
        if is_working { exit(error) } else { self.park(ParkingCause::Error(error)) }
    }

    fn park(&mut self, cause: ParkingCause) -> Transition {
        self.start.is_over = true;
        (State::Parking { is_stalled: matches!(cause, ParkingCause::Stall(_)) }, Action::StoreStop(cause).into())
    }

    /// The others may first have to wait out a claim that a stalled copy could not release.
    fn handover_time(&self) -> Duration {
        self.rules.timing.timeout + self.rules.timing.period()
    }
}

fn wait_for(peers: Peers) -> Transition {
    let obstacle = if peers.has_owner() { Obstacle::Owner } else { Obstacle::Other };
    (State::Waiting(obstacle), Step::with(Notice::Waiting(peers.active), Action::Sleep))
}

fn stand_down(notice: Notice) -> Transition {
    (State::Waiting(Obstacle::Other), Step::with(notice, Action::StandDown))
}

fn exit(error: JobError) -> Transition {
    (State::Ended, Action::Return(Err(error)).into())
}

fn is_undisturbed(flags: &Flags) -> bool {
    flags.paused().is_none() && flags.parked().is_none()
}

const fn is_fencing(error: &JobError) -> bool {
    matches!(error, JobError::Runtime(RuntimeError::Fenced { .. } | RuntimeError::Contended { .. }))
}

/// A stop during an outage leaves work unfinished, which the exit code must show.
fn leaves_work(error: &JobError) -> bool {
    error.is_temporary() || matches!(error, JobError::StopIncomplete { .. })
}
