//! What a source keeps from one replication connection to the next.

use std::{collections::HashSet, convert::Infallible, sync::Arc, time::Duration};

use ratified_runtime::Cause;
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};
use uuid::Uuid;

use super::{catalog::Catalog, migration::Migration, repair::Doubts, snapshot::Snapshot, task::Task};
use crate::sink::mirror::{Notes, Request};

const POLL: Duration = Duration::from_secs(1);
/// How long after its commit a mirror waits for a verification to import the snapshot.
const HOLD: Duration = Duration::from_secs(15);

#[derive(Default)]
pub(super) struct Memory {
    /// A mirror's definitions at the source's position.
    pub(super) history: Option<Arc<Catalog>>,
    pub(super) doubts: Doubts,
    inbox: Option<(watch::Receiver<Vec<Request>>, Task<Infallible>)>,
    handled: HashSet<Uuid>,
    hold: Option<Hold>,
}

/// An exported snapshot. The mirror stays at that state for as long as it can be imported.
struct Hold {
    snapshot: Box<Snapshot>,
    requests: Vec<Uuid>,
    committed_at: Option<Instant>,
}

impl Memory {
    /// Returns to the state of the last commit. Doubts remain, because they may be the reason for the restart.
    pub(super) async fn restart(&mut self, notes: Option<Notes>) -> Result<(), Cause> {
        *self = Self { doubts: std::mem::take(&mut self.doubts), ..Self::default() };
        let Some(notes) = notes else { return Ok(()) };
        let (history, requests) = notes.load().await?;
        let (sender, receiver) = watch::channel(requests);
        self.history = history.map(Arc::new);
        let poll = async move {
            let mut connection = None;
            loop {
                sleep(POLL).await;
                match notes.poll(&mut connection).await {
                    Ok(requests) => drop(sender.send_replace(requests)),
                    Err(error) => tracing::debug!(%error, "cannot read the mirror's requests"),
                }
            }
        };
        self.inbox = Some((receiver, Task::spawn(poll)));
        Ok(())
    }

    pub(super) fn requests(&self) -> Vec<Request> {
        let Some((inbox, _)) = &self.inbox else { return Vec::new() };
        inbox
            .borrow()
            .iter()
            .filter(|request| !request.is_answered && !self.handled.contains(&request.id))
            .cloned()
            .collect()
    }

    /// Notes that a span has been read.
    pub(super) fn finish(&mut self, migration: Option<&Migration>, exported: Option<Box<Snapshot>>) {
        self.doubts.clear();
        let Some(migration) = migration else { return };
        self.history = Some(migration.current.clone());
        self.handled.extend(&migration.requests);
        self.hold =
            exported.map(|snapshot| Hold { snapshot, requests: migration.requests.clone(), committed_at: None });
    }

    /// Whether the source must deliver nothing for now. `is_committed`: the job has committed all that it has read.
    pub(super) async fn is_holding(&mut self, is_committed: bool) -> Result<bool, Cause> {
        let (Some(hold), Some((inbox, _))) = (&mut self.hold, &self.inbox) else { return Ok(false) };
        let is_awaited =
            inbox.borrow().iter().any(|request| request.is_verification() && hold.requests.contains(&request.id));
        let is_late = is_committed && hold.committed_at.get_or_insert_with(Instant::now).elapsed() >= HOLD;
        if let Some(hold) = self.hold.take_if(|_| is_late || !is_awaited) {
            hold.snapshot.release().await?;
        }
        Ok(self.hold.is_some())
    }
}
