//! Keeps a command without `--job` from changing more than one job.

use std::{
    collections::BTreeSet,
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use ratified_protocol::ClientName;

/// The jobs of a process start at about the same time. If one starts later, the first has the command to itself.
const START_WINDOW: Duration = Duration::from_millis(200);

#[derive(Debug, Default)]
pub(in crate::job) struct Recipients(Mutex<BTreeSet<ClientName>>);

impl Recipients {
    pub(in crate::job) const fn new() -> Self {
        Self(Mutex::new(BTreeSet::new()))
    }

    pub(in crate::job) fn add(&self, job: &ClientName) {
        self.names().insert(job.clone());
    }

    pub(in crate::job) fn are_several(&self) -> bool {
        self.names().len() > 1
    }

    /// Succeeds if no other job has received the command.
    pub(in crate::job) async fn claim(&self, job: &ClientName) -> Result<(), String> {
        self.add(job);
        tokio::time::sleep(START_WINDOW).await;
        if !self.are_several() {
            return Ok(());
        }
        let names = Vec::from_iter(self.names().iter().map(ToString::to_string)).join(", ");
        Err(format!("{job} was not changed, because the program has several jobs ({names}); add --job NAME"))
    }

    fn names(&self) -> MutexGuard<'_, BTreeSet<ClientName>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
