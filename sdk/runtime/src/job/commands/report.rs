//! What a command has found and done.

use std::{fmt, time::Duration};

use ratified_protocol::{ClientName, Epoch, Escaped, TxnId, WallTime};

use crate::{
    commit::{Action, Interruption},
    job::SourceProgress,
};

/// The result of a command, or its preview. `Display` prints it for an operator.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct CommandReport {
    /// For `status`: the job, or each of its partitions.
    pub clients: Vec<ClientStatus>,
    /// What the command changes, one sentence each. Empty if there is nothing to do.
    pub changes: Vec<String>,
    /// Anything else that the operator should know.
    pub notes: Vec<String>,
    /// Whether the changes were made.
    pub is_applied: bool,
    /// The dead letters that `redrive` could not deliver. The notes give the reasons.
    pub undelivered: u64,
}

/// The state of a job, or of one partition.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct ClientStatus {
    /// The client's name at the coordinator.
    pub client: ClientName,
    /// The committed position, as the source describes it. `None` before the first commit, and after a reset.
    pub position: Option<String>,
    /// The input after that position, as far as the source can measure it.
    pub lag: SourceProgress,
    /// The id and time of the last commit.
    pub last_commit: Option<(TxnId, WallTime)>,
    /// Commits that are decided and not yet published.
    pub pending: usize,
    /// The process that opened the client last, and its epoch.
    pub owner: Option<(String, Epoch)>,
    /// The process that holds the claim on the destination, unless it is known to have ended.
    pub claimed_by: Option<String>,
    /// For a job with a standby or parking: the owners whose last heartbeat is within the timeout, by this host's
    /// clock.
    pub active: Option<Vec<String>>,
    /// The owners and commands that have a heartbeat, with its age. An old stored heartbeat may have none.
    pub heartbeats: Vec<(String, Option<Duration>)>,
    /// For a job with a standby or parking: the command that keeps the copies from running it, with its process.
    pub held_by: Option<String>,
    /// Set while the job is paused.
    pub pause: Option<Interruption>,
    /// Whether the last stop has parked the job, and no copy has made progress since.
    pub is_parked: bool,
    /// For a job with a standby or parking: the last error that stopped it, even if it has continued since.
    pub last_stop: Option<Interruption>,
    /// The destination of the last commit.
    pub destination: Option<String>,
    /// Why the job cannot continue, with the commands that resolve it.
    pub problem: Option<String>,
    /// The last few commands, the newest first.
    pub actions: Vec<Action>,
    pub(super) claim: Claim,
    /// The cause of the last stop without its remedies.
    pub(super) stop_summary: Option<String>,
}

/// What the claims in the destination say about a running copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Claim {
    /// Its process runs on this host.
    Live,
    /// Its process is on another host, and may have crashed.
    Unconfirmed,
    Absent,
    /// There is no claim, but a process has the state directory. A job releases its claim between two attempts.
    DirectoryOnly,
    /// The destination is unreachable, or stores no claims.
    Unknown,
}

impl CommandReport {
    pub(super) fn merge(&mut self, other: Self) {
        self.clients.extend(other.clients);
        self.changes.extend(other.changes);
        self.notes.extend(other.notes);
        self.is_applied |= other.is_applied;
        self.undelivered += other.undelivered;
    }
}

impl fmt::Display for CommandReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.clients.iter().try_for_each(|client| client.fmt(f))?;
        self.changes.iter().chain(&self.notes).try_for_each(|line| writeln!(f, "{}", Escaped(line)))
    }
}

impl ClientStatus {
    #[cfg(feature = "cli")]
    pub(in crate::job) fn needs_operator(&self) -> bool {
        self.problem.is_some() || self.pause.is_some() || self.held_by.is_some()
    }

    fn state(&self) -> String {
        if let Some(Interruption { time, owner, cause }) = &self.pause {
            return format!("paused since {time} by {owner}: {cause}");
        }
        if let Some(command) = &self.held_by {
            return format!("held by {command}");
        }
        let has_problem = self.problem.is_some();
        let is_beating = self.active.as_ref().is_some_and(|owners| !owners.is_empty());
        let state = match self.claim {
            _ if self.is_parked && has_problem => "parked; after a fix, `resume` retries at once",
            _ if self.is_parked => "parked until a copy makes progress",
            claim if (is_beating || claim == Claim::Live) && has_problem => "retrying",
            claim if is_beating || claim == Claim::Live => "running",
            // A claim with an expired heartbeat is that of a dead copy.
            Claim::Unconfirmed if self.heartbeats.is_empty() => "running, unless its process has crashed",
            Claim::DirectoryOnly => "starting or retrying, or held by another command",
            _ if has_problem => "stopped",
            Claim::Unknown => "unknown",
            _ => "not running",
        };
        state.to_owned()
    }

    /// The remedies of a current stop are shown as the problem, and those of an earlier one no longer apply.
    fn describe_stop(&self, Interruption { time, owner, cause }: &Interruption) -> String {
        if self.problem.as_ref() == Some(cause) {
            format!("{time} {owner}")
        } else {
            format!("{time} {owner}: {}", self.stop_summary.as_ref().unwrap_or(cause))
        }
    }
}

impl fmt::Display for ClientStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let SourceProgress { lag_records, lag_bytes, lag_time, .. } = self.lag;
        let lags = [(lag_records, "records"), (lag_bytes, "bytes"), (lag_time.map(|time| time.as_secs()), "s")];
        let lags: Vec<_> = lags.iter().filter_map(|(value, unit)| Some(format!("{} {unit}", (*value)?))).collect();
        let heartbeats = self.heartbeats.iter().map(|(owner, age)| match age {
            Some(age) => format!("{} s ago from {owner}", age.as_secs()),
            None => format!("of unknown age from {owner}"),
        });
        let heartbeats = Vec::from_iter(heartbeats).join(", ");
        let fields = [
            ("state", Some(self.state())),
            ("position", Some(self.position.clone().unwrap_or_else(|| "the start".to_owned()))),
            ("lag", Some(if lags.is_empty() { "unknown".to_owned() } else { lags.join(", ") })),
            (
                "last commit",
                Some(self.last_commit.map_or_else(|| "none".to_owned(), |(txn, at)| format!("{at} ({txn})"))),
            ),
            ("pending", (self.pending > 0).then(|| self.pending.to_string())),
            ("owner", self.owner.as_ref().map(|(owner, epoch)| format!("{owner}, epoch {epoch}"))),
            ("claimed by", self.claimed_by.clone()),
            ("active", self.active.as_ref().map(|all| if all.is_empty() { "none".to_owned() } else { all.join(", ") })),
            ("heartbeat", (!heartbeats.is_empty()).then_some(heartbeats)),
            ("destination", self.destination.clone()),
            ("last stop", self.last_stop.as_ref().map(|stop| self.describe_stop(stop))),
            ("problem", self.problem.clone()),
        ];
        let actions = self.actions.iter().map(|Action { time, owner, effect, reason }| {
            let reason = if reason.is_empty() { String::new() } else { format!(" (reason: {reason})") };
            ("history", Some(format!("{time} {owner}: {effect}{reason}")))
        });
        writeln!(f, "{}", self.client)?;
        let mut lines = fields.into_iter().chain(actions).filter_map(|(name, value)| Some((name, value?)));
        lines.try_for_each(|(name, value)| writeln!(f, "  {name:<12} {}", Escaped(&value)))
    }
}
