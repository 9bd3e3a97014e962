//! Lets a partitioned source move positions between the clients of its splits, so that one split can read for several.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use futures_util::future::BoxFuture;
use ratified_protocol::{ClientName, Epoch, ShortText, TxnId, TxnState};
use serde::{Serialize, de::DeserializeOwned};
use tokio::sync::OnceCell;

use super::splits::Splits;
use crate::{
    boxed::boxed,
    commit::{
        Action, DynSinkBuilder, Inspection, Inspector, LastPublished, Ownership, Revision, RuntimeError, reposition,
    },
    connector::{
        Rows,
        position::{Checkpoint, RecentRejections},
    },
    job::{JobError, StopHandle, decode_position, definition::split::Split, encode_position},
};

/// A client's committed position, as it was read or written at one moment.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct StoredPosition<P> {
    /// The client.
    pub client: ClientName,
    /// `None` before the first commit, and after a reset.
    pub position: Option<P>,
    /// Whether the client has no unfinished transaction.
    pub is_settled: bool,
    /// Its last commit with output.
    pub last_write: Option<TxnId>,
    pub(super) revision: Revision,
    /// Whether it had a position before this process replaced it.
    pub(super) has_resumed: bool,
    recent: RecentRejections,
    state: Vec<u8>,
}

/// Where a client's output ends, according to the commit records in the destination.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct PublishedPosition<P> {
    /// The position of its last commit with output. `None` if it has none, its record is unreadable, or this is another
    /// destination that is still empty.
    pub position: Option<P>,
    /// A process that has not released its claim. It may have crashed, or may commit again.
    pub claimed_by: Option<String>,
    /// Why the output may not end exactly at the position.
    pub problem: Option<String>,
}

/// Reads and replaces the positions of a job's splits. It connects to the sink when needed, until it is dropped.
///
/// A change is conditional on the [`StoredPosition`] that it is given. If the client has been opened since, it fails
/// with [`RuntimeError::Fenced`] or [`RuntimeError::Contended`].
pub struct SplitPositions(pub(in crate::job) JobStore);

impl std::fmt::Debug for SplitPositions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("SplitPositions")
    }
}

impl SplitPositions {
    /// Reads a position without fencing its owner.
    ///
    /// # Errors
    /// The coordinator failed, or the position is not a `P`.
    pub async fn read<P: DeserializeOwned>(&self, client: &ClientName) -> Result<StoredPosition<P>, JobError> {
        let found = self.0.read(client).await?;
        let stored = Checkpoint::of_commit(found.position.as_deref())?;
        Ok(StoredPosition {
            client: client.clone(),
            position: stored.as_ref().map(|stored| decode_position(stored.position)).transpose()?,
            is_settled: is_settled(&found),
            last_write: found.lineage.previous.as_ref().map(|write| write.txn),
            revision: revision(&found),
            has_resumed: stored.is_some(),
            recent: stored.as_ref().map(|stored| stored.recent).unwrap_or_default(),
            state: stored.map(|stored| stored.state.to_vec()).unwrap_or_default(),
        })
    }

    /// Reads a position from the destination alone, so the client may have used another coordinator or none. It fences
    /// nothing. A client without records costs one listing of its claims.
    ///
    /// # Errors
    /// The sink failed, or the position is not a `P`.
    pub async fn published<P: DeserializeOwned>(&self, client: &ClientName) -> Result<PublishedPosition<P>, JobError> {
        let PublishedPosition { position, claimed_by, problem } = self.0.published(client).await?;
        let stored = Checkpoint::of_commit(position.as_deref())?;
        let position = stored.map(|stored| decode_position(stored.position)).transpose()?;
        Ok(PublishedPosition { position, claimed_by, problem })
    }

    /// Whether the job's state has any commit of this client, even that of a `reset`. It also works without a
    /// coordinator.
    ///
    /// # Errors
    /// The coordinator or the sink failed.
    pub async fn has_committed(&self, client: &ClientName) -> Result<bool, JobError> {
        self.0.has_committed(client).await
    }

    /// Fences the client's owner in the coordinator and the sink, and finishes its transactions. Returns the final
    /// position.
    ///
    /// # Errors
    /// The client has changed, or a job could not open it.
    pub async fn recover<P: DeserializeOwned>(&self, seen: &StoredPosition<P>) -> Result<StoredPosition<P>, JobError> {
        let epoch = self.0.recover(&seen.client, seen.revision.epoch).await?;
        let stored = self.read(&seen.client).await?;
        // Another process has opened the client since, so the position may not be final.
        if stored.revision.epoch != Some(epoch) {
            return Err(RuntimeError::Contended { client: stored.client }.into());
        }
        Ok(stored)
    }

    /// Fences the owner of a settled client, and commits a position for it.
    ///
    /// # Errors
    /// The client has changed, or has state that the job's transform cannot restore.
    pub async fn replace<P>(
        &self,
        seen: &StoredPosition<P>,
        position: P,
        description: &str,
    ) -> Result<StoredPosition<P>, JobError>
    where
        P: Serialize + DeserializeOwned + PartialEq + std::fmt::Debug,
    {
        let StoredPosition { client, recent, state, .. } = seen;
        let checkpoint = Checkpoint { position: &encode_position(&position)?, recent: *recent, state };
        let revision = self.0.replace(client, seen.revision, checkpoint.encode(description), state).await?;
        let client = client.clone();
        let state = state.clone();
        let position = Some(position);
        Ok(StoredPosition { client, position, revision, state, is_settled: true, ..*seen })
    }

    /// Checks that the destination has exactly the client's commits. A client that is running is left to its owner.
    ///
    /// # Errors
    /// The error with which the client's own job would stop.
    pub async fn verify(&self, client: &ClientName) -> Result<(), JobError> {
        let is_suspect = |found: &Inspection| found.problem.is_some() || found.has_other_store;
        let first = self.0.inspect(client).await?;
        if !is_suspect(&first) {
            return Ok(());
        }
        // The commits of a running client move between the reads of an inspection.
        let second = self.0.inspect(client).await?;
        let is_running = revision(&first) != revision(&second) || second.is_held_by_owner();
        // Opening the client either resolves the difference or fails with the job's own error.
        if is_suspect(&second) && (second.has_other_store || !is_running) {
            self.0.recover(client, revision(&second).epoch).await?;
        }
        Ok(())
    }
}

fn revision(found: &Inspection) -> Revision {
    Revision { epoch: found.item.as_ref().map(|item| item.epoch), last: found.last.as_ref().map(|last| last.txn_id) }
}

fn is_settled(found: &Inspection) -> bool {
    let unfinished = [TxnState::Open, TxnState::Prepared, TxnState::Committing, TxnState::Aborting];
    found.item.as_ref().is_none_or(|item| unfinished.into_iter().all(|state| item.count(state) == 0))
}

pub(in crate::job) struct JobStore {
    splits: Arc<Splits>,
    builder: DynSinkBuilder,
    inspector: OnceCell<Inspector>,
}

impl JobStore {
    pub(in crate::job) fn new(splits: Arc<Splits>, owner: ShortText) -> Self {
        let builder =
            splits.job.sink_builder(Some(&Split::new(splits.job.name.clone(), StopHandle::default()).owner(owner)));
        Self { splits, builder, inspector: OnceCell::new() }
    }

    fn read<'a>(&'a self, client: &'a ClientName) -> BoxFuture<'a, Result<Inspection, JobError>> {
        boxed(async move { Ok(Inspection::of(self.builder.authority.require_coordinator()?, client).await?) })
    }

    async fn inspector(&self) -> Result<&Inspector, RuntimeError> {
        self.inspector.get_or_try_init(|| Inspector::new(&self.builder)).await
    }

    fn has_committed<'a>(&'a self, client: &'a ClientName) -> BoxFuture<'a, Result<bool, JobError>> {
        boxed(async move { Ok(self.inspector().await?.glance(client).await?.last.is_some()) })
    }

    fn published<'a>(&'a self, client: &'a ClientName) -> BoxFuture<'a, Result<PublishedPosition<Vec<u8>>, JobError>> {
        boxed(async move {
            let inspector = self.inspector().await?;
            let (newest, claimed_by) = inspector.traces(client).await?; // `newest` is the last commit record.
            let mut found = PublishedPosition { position: None, claimed_by, problem: None };
            if newest.is_none() {
                return Ok(found);
            }
            let last = match inspector.of_main_sink().published(client).await? {
                LastPublished::Commit(last) => Some(last),
                LastPublished::NoCommit => None,
                LastPublished::Unknown(why) => return Ok(PublishedPosition { problem: Some(why), ..found }),
            };
            let is_finished = last.as_ref().is_some_and(|last| last.is_done && Some(last.write.txn) >= newest);
            if let Some(last) = last {
                // Records outlive a recreated table, and the tables or topics of one system share them.
                let may_be_elsewhere = last.loss.is_some() || inspector.is_of_other_destination(&last);
                if may_be_elsewhere && self.builder.rows().await == Some(Rows::None) {
                    return Ok(found);
                }
                found.position = Some(last.position);
                found.problem = last.loss;
            }
            if !is_finished || inspector.has_staged(client).await? {
                found.problem = Some("it has an unfinished transaction".to_owned());
            }
            Ok(found)
        })
    }

    /// Compares the client's state with the destination, unless the client has never had output.
    fn inspect<'a>(&'a self, client: &'a ClientName) -> BoxFuture<'a, Result<Inspection, JobError>> {
        boxed(async move {
            let inspector = self.inspector().await?;
            let mut found = self.read(client).await?;
            if found.lineage.previous.is_some() || !inspector.lacks_records(client).await? {
                found = inspector.inspect(client).await?;
            }
            self.splits.has_opened.store(true, Relaxed); // From here on, the job retries temporary errors.
            Ok(found)
        })
    }

    fn recover<'a>(&'a self, client: &'a ClientName, epoch: Option<Epoch>) -> BoxFuture<'a, Result<Epoch, JobError>> {
        boxed(async move {
            let mut builder = self.builder.clone();
            let has_opened = self.splits.has_opened.clone();
            // An action keeps `open` from creating a writer. Without a commit, it is not recorded.
            builder.settings.action = Some(Action::now(builder.settings.owner.to_string(), "", ""));
            builder.settings.opener = Some(Arc::new(Ownership::new(has_opened, epoch)));
            let opened = builder.open(client.clone()).await?;
            let epoch = Epoch::new(opened.next_sequence().0);
            opened.close().await?;
            Ok(epoch)
        })
    }

    fn replace<'a>(
        &'a self,
        client: &'a ClientName,
        expected: Revision,
        checkpoint: Vec<u8>,
        state: &'a [u8],
    ) -> BoxFuture<'a, Result<Revision, JobError>> {
        boxed(async move {
            if !state.is_empty() {
                let mut state = self.splits.job.load_state(client, Some(state)).await?;
                state.restore(self.splits.job.transformation().step.chain.states()).await.map_err(JobError::State)?;
            }
            Ok(reposition(&self.builder, client, expected, checkpoint).await?)
        })
    }
}

impl Split {
    /// A partition that runs only if its client has not been opened since this position was read or written.
    pub fn continuing<P>(stored: &StoredPosition<P>, stop: StopHandle) -> Self {
        let epoch = stored.revision.epoch;
        let has_resumed = Some(stored.has_resumed);
        Self { epoch, has_resumed, ..Self::new(stored.client.clone(), stop) }
    }
}
