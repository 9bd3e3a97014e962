//! What a source keeps from one replication connection to the next.
//!
//! A mirror's source, sink and commands talk through `Notes`, rows in the target. A `Request` there is for a new copy
//! of a table, or for a *verification*: a command that compares the target with a snapshot which the source exports for
//! it.

use std::{collections::HashSet, convert::Infallible, sync::Arc, time::Duration};

use ratified_runtime::{Cause, author::escaped};
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};
use uuid::Uuid;

use super::{
    Lsn,
    catalog::Catalog,
    migration::Migration,
    review::NO_TABLE,
    snapshot::Snapshot,
    span::{ForcedCopies, Span},
    task::Task,
};
use crate::sink::mirror::{Notes, Request};

const POLL: Duration = Duration::from_secs(1);
/// How long after its commit a mirror waits for a verification to import the snapshot.
const HOLD: Duration = Duration::from_secs(15);

#[derive(Default)]
pub(super) struct Memory {
    /// A mirror's definitions at the source's position.
    pub(super) history: Option<Arc<Catalog>>,
    /// The job committed a migration's position and ended before it applied the migration, so the history is older.
    pub(super) is_history_behind: bool,
    pub(super) forced_copies: ForcedCopies, // The tables to copy again although the catalog shows no reason.
    /// The open transaction that a verification waits for.
    pub(super) awaited_xid: Option<u32>,
    /// How often that verification was postponed.
    pub(super) postponements: u32,
    /// The last migration with its end, until it is certain that the target has it.
    pub(super) unsettled: Option<(Arc<Migration>, Lsn)>,
    /// The requests in the mirror's target, and the task that polls them.
    inbox: Option<(watch::Receiver<Vec<Request>>, Task<Infallible>)>,
    handled: HashSet<Uuid>, // The requests that a finished span has covered.
    hold: Option<Hold>,
}

/// An exported snapshot. The mirror stays at that state for as long as it can be imported.
struct Hold {
    snapshot: Box<Snapshot>,
    requests: Vec<Uuid>,
    committed_at: Option<Instant>,
}

impl Memory {
    /// Also closes its connections. Forced copies remain, because they may be the reason for a restart.
    pub(super) fn clear(&mut self) {
        *self = Self { forced_copies: std::mem::take(&mut self.forced_copies), ..Self::default() };
    }

    pub(super) async fn reset_to_last_commit(&mut self, notes: Option<Notes>, position: Lsn) -> Result<(), Cause> {
        self.clear();
        let Some(notes) = notes else { return Ok(()) };
        if let Some(tables) = notes.missed_copies(position).await? {
            let reason = "the job ended before it had applied a migration";
            // `NO_TABLE` forces a span, even if the migration replaced no rows.
            self.forced_copies.extend(tables.into_iter().chain([NO_TABLE]).map(|oid| (oid, reason.to_owned())));
            self.is_history_behind = true;
        }
        let (history, requests) = notes.load().await?;
        let (sender, receiver) = watch::channel(requests);
        self.history = history.map(Arc::new);
        let poll = async move {
            let mut connection = None;
            loop {
                sleep(POLL).await;
                match notes.poll(&mut connection).await {
                    Ok(requests) => drop(sender.send_replace(requests)),
                    Err(error) => tracing::debug!(error = %escaped(&error), "cannot read the mirror's requests"),
                }
            }
        };
        self.inbox = Some((receiver, Task::spawn(poll)));
        Ok(())
    }

    pub(super) fn requests(&self) -> Vec<Request> {
        let Some((inbox, _)) = &self.inbox else { return Vec::new() };
        let is_open = |request: &&Request| !request.has_response && !self.handled.contains(&request.id);
        inbox.borrow().iter().filter(is_open).cloned().collect()
    }

    pub(super) fn finish(&mut self, span: &Span, exported: Option<Box<Snapshot>>) {
        self.forced_copies.clear();
        self.is_history_behind = false;
        self.awaited_xid = None;
        self.postponements = 0;
        let Some(migration) = &span.migration else { return };
        // An announced migration must reach the mirror even if its span has no rows.
        self.unsettled = span.is_announced.then(|| (migration.clone(), span.end()));
        self.history = Some(migration.current.clone());
        self.handled.extend(&migration.requests);
        self.hold =
            exported.map(|snapshot| Hold { snapshot, requests: migration.requests.clone(), committed_at: None });
    }

    /// Applies a committed migration if none of its records has reached the sink, as behind a filter.
    pub(super) async fn settle(&mut self, notes: Option<Notes>, committed: Lsn) -> Result<(), Cause> {
        let Some(notes) = notes else { return Ok(()) };
        let Some((migration, end)) = &self.unsettled else { return Ok(()) };
        if committed >= *end {
            notes.apply_if_still_pending(migration).await?;
            self.unsettled = None;
        }
        Ok(())
    }

    /// Whether later changes could overtake a migration that the sink has not adopted yet.
    pub(super) fn awaits_migration(&self) -> bool {
        self.unsettled.as_ref().is_some_and(|(migration, _)| migration.adopted.get().is_none())
    }

    /// Whether the source must deliver nothing for now. `is_committed`: the job has committed all that it has read.
    pub(super) async fn is_holding(&mut self, is_committed: bool) -> Result<bool, Cause> {
        let Some(hold) = &mut self.hold else { return Ok(false) };
        let Some((inbox, _)) = &self.inbox else { return Ok(false) };
        let is_awaited =
            inbox.borrow().iter().any(|request| request.is_verification && hold.requests.contains(&request.id));
        let is_late = is_committed && hold.committed_at.get_or_insert_with(Instant::now).elapsed() >= HOLD;
        // A verification removes its request once it has imported the snapshot.
        if let Some(hold) = self.hold.take_if(|_| is_late || !is_awaited) {
            hold.snapshot.release().await?;
        }
        Ok(self.hold.is_some())
    }
}
