//! What a command has found and done.

use std::fmt;

use ratified_protocol::{ClientName, Epoch, Escaped, TxnId, WallTime};

use crate::{commit::Action, job::SourceProgress};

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
    /// For a job with a standby: the copies that have a heartbeat. That of a dead copy remains until another takes over.
    pub active: Option<Vec<String>>,
    /// The destination of the last commit.
    pub destination: Option<String>,
    /// Why the job cannot continue, with the commands that resolve it.
    pub problem: Option<String>,
    /// The last few commands, the newest first.
    pub actions: Vec<Action>,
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

impl fmt::Display for ClientStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let SourceProgress { lag_records, lag_bytes, lag_time, .. } = self.lag;
        let lags = [(lag_records, "records"), (lag_bytes, "bytes"), (lag_time.map(|time| time.as_secs()), "s")];
        let lags: Vec<_> = lags.iter().filter_map(|(value, unit)| Some(format!("{} {unit}", (*value)?))).collect();
        let fields = [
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
            ("destination", self.destination.clone()),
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
