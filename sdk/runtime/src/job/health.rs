//! The state of one copy of a job, for the program around it.

use std::{fmt, sync::Arc};

use ratified_protocol::Escaped;
use tokio::sync::watch;

use crate::commit::Interruption;

/// What one copy of a job is doing.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum JobState {
    /// It has not read the job's state yet.
    #[default]
    Starting,
    /// It runs the job, or waits out an outage.
    Active,
    /// Another copy or a command has the job.
    Waiting,
    /// An operator has paused the job.
    Paused(Interruption),
    /// An error has [parked](super::JobBuilder::park_on_error) the job. This lasts through retries, until a copy makes
    /// progress.
    Parked(Interruption),
    /// `run` has returned, or its future was dropped.
    Ended,
}

impl fmt::Display for JobState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Starting => f.write_str("starting"),
            Self::Active => f.write_str("active"),
            Self::Waiting => f.write_str("waiting"),
            Self::Paused(pause) => write!(f, "paused: {}", Escaped(&pause.cause)),
            Self::Parked(error) => write!(f, "parked: {}", Escaped(&error.cause)),
            Self::Ended => f.write_str("ended"),
        }
    }
}

/// Observes a job's state. See [`JobBuilder::health`](super::JobBuilder::health).
#[derive(Debug, Clone, Default)]
pub struct Health(Arc<watch::Sender<JobState>>);

impl Health {
    /// The present state.
    pub fn state(&self) -> JobState {
        self.0.borrow().clone()
    }

    /// Waits until the state satisfies a condition or is [`JobState::Ended`], and returns it.
    pub async fn wait_for(&self, mut condition: impl FnMut(&JobState) -> bool) -> JobState {
        let mut changes = self.0.subscribe();
        let reached = changes.wait_for(|state| condition(state) || *state == JobState::Ended).await;
        reached.map_or(JobState::Ended, |state| state.clone())
    }

    pub(super) fn set(&self, state: JobState) {
        self.0.send_replace(state);
    }

    pub(super) fn end_on_drop(&self) -> impl Sized + use<> {
        EndOnDrop(self.clone())
    }
}

struct EndOnDrop(Health);

impl Drop for EndOnDrop {
    fn drop(&mut self) {
        self.0.set(JobState::Ended);
    }
}
