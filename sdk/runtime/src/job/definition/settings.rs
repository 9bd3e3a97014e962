//! A job's settings.

use std::{
    path::PathBuf,
    sync::{Arc, Mutex},
    time::Duration,
};

use ratified_protocol::ClientName;

use crate::{
    commit::Timing,
    job::{Progress, RetryPolicy, StateStore, driver::config::JobConfig},
};

type ProgressObserver = Arc<Mutex<dyn FnMut(&Progress) + Send>>;

pub(in crate::job) struct Settings {
    pub(in crate::job) config: JobConfig,
    pub(in crate::job) retry: RetryPolicy,
    pub(in crate::job) on_progress: Option<ProgressObserver>,
    /// Shows progress on a terminal, unless the program observes it itself.
    pub(in crate::job) shows_progress: bool,
    /// The snapshots in the state directory of a job that now keeps them in its destination.
    pub(in crate::job) earlier_store: Option<Arc<dyn StateStore>>,
    pub(in crate::job) usage: Usage,
    /// `None` requires one if the table has rows.
    pub(in crate::job) requires_position: Option<bool>,
    pub(in crate::job) is_standby: bool,
    pub(in crate::job) standby_timing: Timing,
    pub(in crate::job) parks: bool,
    pub(in crate::job) hand_over_after: Option<Duration>,
}

impl Settings {
    /// Whether a copy stays up while it does not run the job. It then has a heartbeat, and follows commands.
    pub(in crate::job) const fn can_wait(&self) -> bool {
        self.is_standby || self.parks
    }
}

/// What the user of a program can do.
#[derive(Debug, Clone, Default)]
pub(in crate::job) struct Usage {
    pub(in crate::job) has_commands: bool,
    /// The job's name, if its commands need it.
    pub(in crate::job) job: Option<ClientName>,
    /// The directory that holds all the job's state, if there is one.
    pub(in crate::job) state_dir: Option<PathBuf>,
}

impl Usage {
    /// A command as a message shows it: in backticks, and with `--job` if it needs that.
    pub(in crate::job) fn quote(&self, command: &str) -> String {
        match &self.job {
            Some(job) => format!("`{command} --job {job}`"),
            None => format!("`{command}`"),
        }
    }
}
