//! The adapter and its handle.

use std::{fmt, sync::Arc};

use async_trait::async_trait;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use uuid::Uuid;

use super::{
    DirectCommitter, DirectSink, DirectWriter,
    markers::Markers,
    state::{Commit, DIRECT_TAG, State},
    write_ahead::{Spooled, WriteAhead},
    writer::WriterKind,
};
use crate::{
    connector::{
        Capabilities, CapabilitiesExt as _, CommitOrder, Decider, Place, TwoPhaseSink, TxnContext,
        author::{Spool, Version},
    },
    error::SinkError,
};

const MIN_KEPT: usize = 64;
const DEFAULT_KEPT: usize = 128;
/// The direct commits that a marker lists if it has the job's position: the new one, and the one that it follows.
const KEPT_WITH_POSITION: usize = 2;
/// Twice the half messages that can be in flight.
const MIN_KEPT_CONCURRENT: usize = 2000;
/// With the claims, this keeps a marker under 1 MiB.
const MAX_KEPT: usize = 20_000;

/// Turns a [`DirectSink`] into a [`TwoPhaseSink`].
///
/// It keeps one marker per client. Every write replaces the marker by compare-and-set, with a new random revision. A
/// transaction commits only against the revision that it began with. A job's checkpoint is one transaction.
///
/// * If `commit` fails or the job is killed, and the revision is unchanged, `Direct` calls `evict` and replaces the
///   marker. The marker then gives the final outcome.
/// * If another process takes the claim, that changes the marker, so the old owner's commit conflicts.
/// * A claim record that the job writes while its transaction is open commits with that transaction.
/// * If `target_id` has changed since the last commit, the output is reported as `lost`.
/// * If the marker is missing or has another id, `settle` fails. It never presumes an abort.
/// * For a commit that is older than the marker's list, `settle` and `commit` fail.
/// * `reset` removes the commits and claims from the marker. Delete its row yourself when you retire the job.
///
/// Sinks of one client that share a marker table also share its list of commits.
///
/// # The list of commits
///
/// Each commit rewrites the marker, so the list adds to the destination's log. It has 128 commits or more, unless the
/// job keeps its state in the destination. The marker then holds the position too, and lists only the last two direct
/// commits:
///
/// | Who could ask about an older commit | Why it need not be listed |
/// |---|---|
/// | The next owner | It starts at the marker's position, so nothing earlier is unsettled |
/// | A frozen copy that wakes | Its commit counts as expired, never as aborted. The copy then finds that it is fenced |
/// | A spool, as of dead letters | Spooled commits stay in the list as long as in any other marker |
/// | A coordinator or a checkpoint that was restored | Such a job has neither |
///
/// `SqlSink` lists only its last direct commit, wherever the job keeps its state. A restored coordinator then finds that
/// its commit has expired, and the job stops until `seek --to destination`.
pub struct Direct<S: DirectSink> {
    pub(super) markers: Arc<Markers<S>>,
    pub(super) write_ahead: Option<WriteAhead<S::Record>>,
    pub(super) has_trial: bool,
    pub(super) is_spool_inside: bool,
    kept: Option<usize>,
}

impl<S: DirectSink> Direct<S> {
    /// A sink for the output of a job.
    pub fn new(sink: S) -> Self {
        Self {
            markers: Arc::new(Markers::new(sink)),
            write_ahead: None,
            has_trial: false,
            is_spool_inside: false,
            kept: None,
        }
    }

    /// Lets the sink stage records, as engines, half messages, dead letters and later members of a `Composite` require.
    /// Records are spooled as JSON and applied after the decision, so only their serialized fields reach the sink.
    ///
    /// A job's first sink still commits directly.
    ///
    /// A skipped field, such as `DeadLetter::line`, has its default when it reaches the sink, and `Some(None)` becomes
    /// `None`. To keep such a field, copy it into a record of your own with `dead_letters_with`. A record that JSON
    /// cannot hold fails before the decision.
    ///
    /// The spool must survive a crash, and every process that may finish a commit must see it. For several hosts, use a
    /// shared volume or `Spool::store(ObjectStateStore::new(store, "spool"))`. Give all sinks of one database the same
    /// spool. Without a spool, `writer` fails.
    ///
    /// * If two processes apply a commit at once, one replaces the marker. The other commits nothing and returns
    ///   `Already`.
    /// * If the spool is missing or corrupt, the result is `Already` if the marker lists the commit, and `lost`
    ///   otherwise.
    /// * A record that is rejected after the decision stops the job. The spool is kept, and the next start applies it
    ///   again. [`trial`](Self::trial) makes that rare.
    /// * If the sink now reaches another destination, the result is `lost`, and the spool is kept. A destination with
    ///   the same marker counts as the same, so finish pending commits before you change the table.
    /// * Before a commit leaves the marker's list, its spool is removed, so it cannot be applied twice.
    #[must_use]
    pub fn write_ahead(mut self, spool: Spool) -> Self
    where
        S::Record: Serialize + DeserializeOwned,
    {
        self.write_ahead = Some(WriteAhead::new(spool));
        self
    }

    /// Declares that the spool is stored in the destination itself. A process that finds a commit in its spool has then
    /// reached the right destination, whatever its address. Otherwise only a marker proves that, and a client has none
    /// before its first commit. Default: `false`.
    #[must_use]
    pub const fn spool_in_destination(mut self, is_inside: bool) -> Self {
        self.is_spool_inside = is_inside;
        self
    }

    /// Writes spooled records to the destination and rolls them back before the decision. A rejected record then fails
    /// the checkpoint, instead of blocking a commit that is already decided. This doubles the writes. Default: `false`.
    ///
    /// A trial calls `write` and `flush`, so it finds nothing that only `commit` rejects.
    ///
    /// It waits for any lock that the job's own transaction holds. Do not enable it for a second sink in the same
    /// SQLite file, or for one whose `begin` takes the same named lock.
    #[must_use]
    pub const fn trial(mut self, is_enabled: bool) -> Self {
        self.has_trial = is_enabled;
        self
    }

    /// The number of recent commits that a marker proves, from 64 to 20,000. An engine cannot restore a checkpoint that
    /// is older. Default: 128, or [fewer](Self#the-list-of-commits) for a job that keeps its state in the destination.
    /// Half messages keep at least 2,000.
    #[must_use]
    pub fn keep_commits(mut self, count: usize) -> Self {
        self.kept = Some(count.clamp(MIN_KEPT, MAX_KEPT));
        self
    }

    /// Not `Clone`, because two jobs must not share what one process knows about a client.
    pub(super) fn share(&self) -> Self {
        Self { markers: self.markers.clone(), write_ahead: self.write_ahead.clone(), ..*self }
    }

    pub(super) fn sink(&self) -> &S {
        &self.markers.sink
    }

    pub(super) fn place(&self) -> Place {
        Place::named(self.sink().destination())
    }

    pub(super) fn spool(&self) -> Result<&WriteAhead<S::Record>, SinkError> {
        self.write_ahead.as_ref().ok_or_else(|| {
            SinkError::unusable(format!(
                "cannot stage records for {} without a spool; add .write_ahead(Spool::directory(path)) to the sink, or \
                 Spool::store(store) if the job has no disk. Only a job's first sink commits directly, and a \
                 JobSinkBuilder needs direct_commit(true) for that",
                self.sink().destination()
            ))
        })
    }

    pub(super) fn handle(&self, marker: Option<Uuid>, target: Option<String>, mode: Mode) -> DirectHandle {
        DirectHandle { version: Version, place: self.checksum(), marker, target, mode }
    }

    fn checksum(&self) -> u32 {
        crc32fast::hash(self.sink().destination().as_bytes())
    }

    /// Whether a handle belongs to another destination. A replica or a moved file has a new name, but the same marker.
    pub(super) fn is_elsewhere(&self, handle: &DirectHandle, marker: Option<&State>) -> bool {
        handle.place != self.checksum() && marker.is_none_or(|state| handle.marker != Some(state.id))
    }

    /// Whether the target was recreated between these ids. A sink may start or stop reporting ids.
    pub(super) async fn is_recreated(&self, earlier: Option<&str>, present: Option<&str>) -> Result<bool, SinkError> {
        match earlier.zip(present) {
            Some((earlier, present)) if earlier != present => match self.sink().hooks() {
                Some(hooks) => Ok(!hooks.is_other_target(earlier).await?),
                None => Ok(true), // Only a hook can tell that the program has chosen another table.
            },
            _ => Ok(false),
        }
    }

    /// The state after a commit. The spool of a pruned commit is removed first, so that nothing can apply it again.
    /// `tag` is `DIRECT_TAG` for a direct commit, and otherwise the random tag of its spool.
    pub(super) async fn with_commit(&self, txn: &TxnContext, mut state: State, tag: u32) -> Result<State, SinkError> {
        let least = if txn.commit_order == CommitOrder::Concurrent { MIN_KEPT_CONCURRENT } else { MIN_KEPT };
        let pruned = state.add(Commit { txn: txn.txn_id, tag }, self.kept.unwrap_or(DEFAULT_KEPT).max(least));
        let prunes_spooled = pruned.iter().any(|commit| commit.tag != DIRECT_TAG);
        if prunes_spooled && let Some(ahead) = &self.write_ahead {
            ahead.spool.remove_all(&txn.client, |txn, tag| pruned.contains(&Commit { txn, tag })).await?;
        }
        // A marker with the job's position needs only a short list; see "The list of commits" above. Head records
        // (`commit/rules/heads.rs`) need not keep an older position either.
        let Some(record) = txn.record.as_ref().filter(|_| tag == DIRECT_TAG) else { return Ok(state) };
        if record.holds_position() {
            state.shorten_heads(|head| record.supersedes(head));
            if self.kept.is_none() {
                state.prune_direct(KEPT_WITH_POSITION);
            }
        }
        if self.sink().hooks().is_some_and(|hooks| hooks.has_commit_row()) {
            state.use_commit_row(txn.txn_id);
        }
        Ok(state)
    }
}

impl<S: DirectSink> fmt::Debug for Direct<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Direct").field("destination", &self.sink().destination()).finish_non_exhaustive()
    }
}

/// The handle of a [`Direct`] sink's transaction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DirectHandle {
    version: Version<1>,
    /// The checksum of the destination's name.
    place: u32,
    /// The id of the marker, if it existed at `begin`.
    pub(super) marker: Option<Uuid>,
    /// See [`DirectSink::target_id`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) target: Option<String>,
    pub(super) mode: Mode,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Mode {
    /// The transaction can commit only while the marker has this revision.
    Direct {
        revision: Uuid,
    },
    Spooled(Spooled),
}

#[async_trait]
impl<S: DirectSink> TwoPhaseSink for Direct<S> {
    type Record = S::Record;
    type Handle = DirectHandle;
    type Writer = DirectWriter<S>;
    type Committer = DirectCommitter<S>;

    async fn writer(&self) -> Result<Self::Writer, SinkError> {
        if self.sink().capabilities().services.tracks_position {
            let why = "a sink that stores the position must commit directly; make it the first sink of Job::named or \
                JobSink::named";
            return Err(SinkError::unusable(why));
        }
        self.spool()?;
        Ok(DirectWriter::new(self.share(), WriterKind::Spooling))
    }

    async fn direct_writer(&self) -> Result<Option<Decider<Self::Writer>>, SinkError> {
        let writer = DirectWriter::new(self.share(), WriterKind::Deciding);
        Ok(Some(Decider::new(writer, self.sink().destination()).with_record(self.place())))
    }

    async fn committer(&self) -> Result<Self::Committer, SinkError> {
        if let Some(hooks) = self.sink().hooks() {
            hooks.resolve_targets().await?;
        }
        Ok(DirectCommitter(Arc::new(self.share())))
    }

    fn capabilities(&self) -> Capabilities {
        let mut capabilities = self.sink().capabilities().place(self.place()).holds_transaction(true);
        // Unless the sink sets an interval, a job commits whenever its source has no more input.
        capabilities.checkpoint_hint.is_prompt |= capabilities.checkpoint_hint.interval.is_none();
        if capabilities.targets.is_empty() {
            capabilities.targets.push(self.sink().destination());
        }
        let spool = self.write_ahead.as_ref().and_then(|ahead| ahead.spool.local_directory());
        capabilities.local_dirs.extend(spool.map(ToOwned::to_owned));
        capabilities.services.need_position_for_output(); // By default, existing output stops a first start.
        let markers = self.markers.clone();
        let after_reset = &mut capabilities.services.after_reset;
        after_reset.push(Arc::new(move |client| Box::pin(markers.clone().remove_if_empty(client))));
        capabilities
    }
}
