//! [`KafkaCommitter`] publishes or discards a transaction's staged rows after the decision. A commit has these steps:
//!
//! 1. Fence the client's other committers, unless this one's producer is still usable, and read the client's partition
//!    of the marker topic.
//! 2. If the commit marker already covers the transaction, return [`Committed::Already`].
//! 3. Otherwise write the rows and a new marker in one Kafka transaction. If its outcome is unknown, return to step 1.
//! 4. Remove the staged rows.
//!
//! A [`Link`] holds the producer and the markers of one client. Direct commits are finished in
//! [`settle`](super::settle). The client's producer is *lent* while it is with a direct writer, or kept for the next.

use std::{
    collections::BTreeMap,
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use async_trait::async_trait;
use ratified_runtime::{
    ClientName, Committed, Epoch, Outcome, SinkCommitter, SinkError, TxnContext, TxnId,
    author::{Claims, blocking, lost},
    spi::RecordChange,
};
use tokio::sync::Mutex as AsyncMutex;

use super::{
    admin::RETRY_INTERVAL,
    claims::MarkerClaims,
    cluster::{self, InternalTopics},
    config::{KafkaStep, Settings},
    handle::{DirectMarker, KafkaHandle, Staged},
    limits::ProducerLimits,
    link::{Link, LockedLink},
    marker_log::{Reached, Until},
    markers::{Owner, StagedState},
    outputs::Outputs,
    owners::Owners,
    plain::SharedPlain,
    proof::Marker,
    publish::{ORIGINAL_TIMESTAMP_HEADER, Timestamps},
    read_back,
    reader::Stop,
    routing::Layout,
    spool::{self, SpoolFile},
    sweep::Sweeper,
};
use crate::{failure::indeterminate, mutex::Mutex};

/// How often a commit with an unknown outcome is attempted before it returns a temporary error.
const ATTEMPTS: u32 = 6;
/// The shortest base of the backoff after another process has committed for the same client.
const MIN_BACKOFF: Duration = Duration::from_millis(20);
/// How long a read of the markers waits for an unfinished Kafka transaction, before it fences its own client or fails.
pub(super) const SHORT_WAIT: Duration = Duration::from_secs(2);
/// The number of clients at which the links that are not in use are closed.
const MAX_LINKS: usize = 32;

type Links = BTreeMap<ClientName, Arc<AsyncMutex<Link>>>;

/// Publishes or discards staged rows, and settles direct commits. Only calls for different clients run concurrently.
#[derive(Clone)]
pub struct KafkaCommitter {
    pub(super) settings: Arc<Settings>,
    pub(super) layout: Arc<Layout>,
    pub(super) plain: Arc<SharedPlain>,
    links: Arc<Mutex<Links>>,
    sweeper: Arc<Sweeper>,
    pub(super) owners: Arc<Owners>,
    /// Whether markers record the end offsets of the output topics. Set only for a runtime that keeps claims, because
    /// only that verifies each commit and has commands that resolve a loss.
    records_outputs: Arc<AtomicBool>,
}

impl fmt::Debug for KafkaCommitter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KafkaCommitter").field("brokers", &self.settings.brokers).finish_non_exhaustive()
    }
}

#[async_trait]
impl SinkCommitter for KafkaCommitter {
    type Handle = KafkaHandle;

    /// Returns [`Committed::Already`] only if the marker topic proves the commit.
    ///
    /// # Errors
    /// [`SinkError::Rejected`] if the staged rows are lost or a topic rejects them. A deleted topic is a temporary
    /// error.
    async fn commit(&self, txn: &TxnContext, handle: &KafkaHandle) -> Result<Committed, SinkError> {
        self.check_name(txn, handle)?;
        // A direct commit has already published its rows. `txn.record` is set if this process has just committed it,
        // and the rest of that record remains to be stored. Otherwise the marker must prove the commit.
        match (&handle.direct, &txn.record) {
            (Some(marker), Some(record)) => self.complete(txn, marker, record).await,
            (Some(marker), None) => self.confirm(txn, marker).await,
            (None, _) => self.commit_staged(txn, handle).await,
        }
    }

    /// # Errors
    /// [`SinkError::Rejected`] if the marker shows that the rows are published.
    async fn abort(&self, txn: &TxnContext, handle: Option<&KafkaHandle>) -> Result<(), SinkError> {
        self.settings.step(KafkaStep::Abort);
        let direct = handle.and_then(|handle| handle.direct.as_ref());
        let mut link = self.end_open_txn(&txn.client, direct).await?;
        // The transaction may have rows in the staging topic.
        let needs_sweep = link.log.state.open_ids().contains(&txn.txn_id)
            || self.settings.begun_here.contains(&link.owner, txn.txn_id)
            || (direct.is_none() && self.settings.has_staging_topic.load(Ordering::Relaxed));
        if link.log.state.is_committed(txn.txn_id) {
            return Err(SinkError::unusable(format!(
                "cannot abort {} of {}: its marker in {} shows that it is already published. Continuing would \
                 duplicate its rows; check whether the coordinator was restored from a backup",
                txn.txn_id,
                txn.client,
                self.settings.markers()
            )));
        }

        // Write the abort record first: a transaction with neither a begin note nor an abort record can pass for
        // committed.
        self.write_record(&link.owner, &link.owner.abort_record(txn.txn_id), Some(b"1")).await?;
        self.write_record(&link.owner, &link.owner.note_key(txn.txn_id), None).await?;
        self.settings.begun_here.ended(&link.owner, txn.txn_id);
        link.log.state.aborted(txn.txn_id);
        match (handle, self.settings.directory()) {
            (Some(handle), _) if handle.staged.is_some() => self.remove_staged_rows(handle).await?,
            (_, Some(root)) => {
                let path = spool::path(root, &link.owner, txn.txn_id);
                blocking(move || SpoolFile::remove(&path)).await?;
            }
            _ if needs_sweep => self.sweeper.rows_are_done(link.owner.partition()).await,
            _ => {}
        }
        self.settings.step(KafkaStep::Aborted);
        Ok(())
    }

    /// Initializes the client's transactional id if the transaction may still be open, and then reads the marker.
    ///
    /// # Errors
    /// [`SinkError::Rejected`] if the handle belongs to another cluster, prefix or sink name.
    async fn settle(&self, txn: &TxnContext, handle: &KafkaHandle) -> Result<Option<Outcome>, SinkError> {
        let Some(marker) = &handle.direct else { return Ok(None) };
        self.check_name(txn, handle)?;
        self.settle_direct(txn, marker).await.map(Some)
    }

    /// Lists the staged transactions that were begun and neither committed nor aborted.
    async fn list_staged(&self, client: &ClientName) -> Result<Vec<TxnId>, SinkError> {
        Ok(self.catch_up(client).await?.log.state.open_ids())
    }

    /// Lists the newest commits, up to [`KEPT_COMMITS`](crate::KEPT_COMMITS).
    async fn list_visible(&self, client: &ClientName) -> Result<Option<Vec<TxnId>>, SinkError> {
        Ok(Some(self.catch_up(client).await?.log.state.committed_ids()))
    }

    /// Checks that the marker topic still proves the commit, and that no output topic has lost its rows.
    async fn verify_committed(&self, txn: &TxnContext, handle: Option<&KafkaHandle>) -> Result<(), SinkError> {
        // The trait requires success if the program names another destination than the handle.
        if handle.is_some_and(|handle| handle.sink != *self.settings.name) {
            return Ok(());
        }
        let (mut link, is_proved) = match handle {
            Some(KafkaHandle { direct: Some(marker), .. }) => self.recall_commit(txn, marker).await?,
            _ => {
                let link = self.catch_up(&txn.client).await?;
                let state = &link.log.state;
                let is_proved = match handle {
                    Some(handle) => state.staged_state(txn.txn_id, handle.noted_at, false) == StagedState::Committed,
                    None => state.is_committed(txn.txn_id),
                };
                (link, is_proved)
            }
        };
        link.verified = Outputs::default(); // The next marker carries over only the output offsets that pass below.
        if !is_proved {
            // A commit without rows has nothing to lose.
            let has_rows = handle.is_some_and(|handle| handle.rows > 0);
            return if has_rows { Err(self.no_marker(txn)) } else { Ok(()) };
        }
        let settings = self.settings.clone();
        blocking(move || {
            let reader = settings.readers.uncommitted.for_queries()?;
            let verified = link.log.state.marker.outputs.clone().verify(&reader, &settings.topics)?;
            read_back::check_once(&settings, &link.owner, &verified)?; // Finds rows that Kafka has aborted afterwards.
            link.verified = verified;
            Ok(())
        })
        .await
    }

    /// Fences the client's other committers and ends their open Kafka transaction.
    async fn fence(&self, client: &ClientName, _: Epoch) -> Result<(), SinkError> {
        // Only staged dead letters can have an open Kafka transaction, and their commit fences by itself.
        if self.settings.is_dead_letters && self.catch_up(client).await?.log.state.open_ids().is_empty() {
            return Ok(());
        }
        let link = self.link(client).await;
        let limits = self.fencing_limits(&link.owner);
        let mut link = self.renew(link, limits).await?;
        if self.settings.is_dead_letters {
            // Most jobs have no dead letters, and a producer costs four threads.
            link.take_producer();
        }
        Ok(())
    }

    fn claims(&self, client: &ClientName) -> Vec<Claims> {
        self.records_outputs.store(!self.settings.is_dead_letters, Ordering::Relaxed);
        vec![Claims::new(self.settings.place(), MarkerClaims::new(self.clone(), client))]
    }
}

impl KafkaCommitter {
    pub(super) fn new(
        settings: Arc<Settings>,
        layout: Arc<Layout>,
        plain: Arc<SharedPlain>,
        sweeper: Arc<Sweeper>,
        owners: Arc<Owners>,
    ) -> Self {
        Self { settings, layout, plain, links: Arc::default(), sweeper, owners, records_outputs: Arc::default() }
    }

    async fn commit_staged(&self, txn: &TxnContext, handle: &KafkaHandle) -> Result<Committed, SinkError> {
        let settings = &self.settings;
        let limits =
            ProducerLimits::of(handle, &settings.throughput, settings.transaction_timeout, self.layout.max_timeout);
        let began = Instant::now();
        let mut link = self.link(&txn.client).await;
        let mut last_failure = String::new();
        let mut were_rows_missing = false;
        let mut timestamps = Timestamps::Original;
        for attempt in 0..ATTEMPTS {
            // The committer that has fenced this one needs about as long as this one has taken so far.
            if attempt > 1 {
                tokio::time::sleep(backoff(began.elapsed().max(MIN_BACKOFF), attempt)).await;
            }
            if !link.is_ready(&limits) || self.state_of(&link, txn, handle) == StagedState::Unread {
                link = self.renew(link, limits).await?;
            }
            let state = self.state_of(&link, txn, handle);
            if state != StagedState::Open {
                // `Unread` here means that the marker topic ends before the begin note: it was recreated or truncated.
                if state != StagedState::Committed {
                    self.require_old_marker(link, txn).await?;
                }
                self.remove_staged_rows(handle).await?;
                return Ok(Committed::Already);
            }
            let published;
            (link, published) = self.publish(link, txn, handle, timestamps).await?;
            last_failure = match published {
                Ok(()) => {
                    drop(link);
                    self.remove_staged_rows(handle).await?;
                    return Ok(Committed::Now);
                }
                Err(Stop::Uncertain(reason)) => reason,
                // Another committer may have published and then removed the rows. They are lost only if the markers,
                // read again, still show an open transaction.
                Err(Stop::Gone(reason)) if !were_rows_missing => {
                    were_rows_missing = true;
                    reason
                }
                Err(Stop::Gone(reason)) => return Err(SinkError::lost(format!("staged rows are lost: {reason}"))),
                Err(Stop::Expired(error)) => {
                    warn_expired(txn, &error);
                    timestamps = Timestamps::ReplaceExpired;
                    error.to_string()
                }
                Err(stop) => return Err(stop.into_error()),
            };
        }
        let client = &txn.client;
        Err(SinkError::indeterminate(format!(
            "another process is committing for {client}, or the Kafka brokers are not responding: {last_failure}"
        )))
    }

    /// Returns the client's link, after a fence if nothing else would end the aborted Kafka transaction. A link that
    /// `is_ready` has a producer, and so has fenced. Reading passes a marker only once its Kafka transaction has ended.
    async fn end_open_txn(&self, client: &ClientName, direct: Option<&DirectMarker>) -> Result<LockedLink, SinkError> {
        let link = self.link(client).await;
        if link.is_lent() {
            // A direct writer has fenced all others, and rolls its own transactions back.
            drop(link);
            return self.catch_up(client).await;
        }
        let has_ended = direct.is_some_and(|marker| link.has_passed(marker));
        let has_fenced = link.is_ready(&ProducerLimits::minimal(self.settings.transaction_timeout));
        if has_ended || has_fenced {
            return Ok(link);
        }
        let limits = self.fencing_limits(&link.owner);
        self.renew(link, limits).await
    }

    fn check_name(&self, txn: &TxnContext, handle: &KafkaHandle) -> Result<(), SinkError> {
        let theirs = handle.sink.as_str();
        let ours = &*self.settings.name;
        if theirs == ours {
            return Ok(());
        }
        Err(SinkError::unusable(format!(
            "{} was staged by the Kafka sink named {theirs}, but this sink is named {ours}; restore the name",
            txn.txn_id
        )))
    }

    pub(super) fn no_marker(&self, txn: &TxnContext) -> SinkError {
        let markers = self.settings.markers();
        SinkError::lost(format!("Kafka topic {markers} has no marker for commit {} of {}", txn.txn_id, txn.client))
    }

    pub(super) fn current_layout(&self) -> Arc<Layout> {
        self.settings.layout().unwrap_or_else(|| self.layout.clone())
    }

    pub(super) fn direct_limits(&self, owner: &Owner) -> ProducerLimits {
        let timeout = self.owners.expiries(owner, |expiries| expiries.timeout(self.settings.transaction_timeout));
        ProducerLimits::for_targets(&self.current_layout().targets, timeout)
    }

    /// Returns the limits of a producer that only fences. In a job that commits directly, they are those of the direct
    /// writer, which then takes the producer and need not fence again.
    pub(super) fn fencing_limits(&self, owner: &Owner) -> ProducerLimits {
        if self.settings.staging.is_none() && self.records_outputs.load(Ordering::Relaxed) {
            return self.direct_limits(owner);
        }
        ProducerLimits::minimal(self.settings.transaction_timeout)
    }

    pub(super) async fn create_topics(&self) -> Result<(), SinkError> {
        if !self.settings.has_marker_topic.load(Ordering::Relaxed) {
            let layout = cluster::open(&self.settings, self.plain.get()?, InternalTopics::CreateMarkers).await?;
            self.settings.keep_layout(layout);
        }
        Ok(())
    }

    /// Writes a record to the owner's marker partition, and returns its offset.
    pub(super) async fn write_record(&self, owner: &Owner, key: &str, value: Option<&[u8]>) -> Result<i64, SinkError> {
        self.plain.get()?.write_record((&self.settings.markers(), owner.partition()), key, value).await
    }

    /// Like [`write_record`](Self::write_record) for several records. Returns the last known offset.
    pub(super) async fn write_records(&self, owner: &Owner, notes: &[RecordChange]) -> Result<Option<i64>, SinkError> {
        self.plain.get()?.write_records((&self.settings.markers(), owner.partition()), notes).await
    }

    /// Replaces the client's marker with an empty one, because earlier releases reject a tombstone there.
    pub(super) async fn forget_commits(&self, client: &ClientName) -> Result<(), SinkError> {
        let link = self.catch_up(client).await?;
        if link.log.state.committed_ids().is_empty() && link.log.state.aborted_ids().is_empty() {
            return Ok(());
        }
        let link = self.renew(link, ProducerLimits::minimal(self.settings.transaction_timeout)).await?;
        let owner = &link.owner;
        let empty = serde_json::to_vec(&Marker::default()).map_err(SinkError::unusable)?;
        let offset = self.write_record(owner, owner.as_str(), Some(&empty)).await?;
        for txn_id in link.log.state.aborted_ids() {
            self.write_record(owner, &owner.abort_record(txn_id), None).await?;
        }
        self.write_receipt(link, offset).await.map(drop)
    }

    fn state_of(&self, link: &Link, txn: &TxnContext, handle: &KafkaHandle) -> StagedState {
        let is_begun_here = self.settings.begun_here.contains(&link.owner, txn.txn_id);
        link.log.state.staged_state(txn.txn_id, handle.noted_at, is_begun_here)
    }

    /// Makes one attempt to publish the rows. Returns the link with the result, so that the caller can retry.
    async fn publish(
        &self,
        mut link: LockedLink,
        txn: &TxnContext,
        handle: &KafkaHandle,
        timestamps: Timestamps,
    ) -> Result<(LockedLink, Result<(), Stop>), SinkError> {
        let settings = self.settings.clone();
        let context = txn.clone();
        let handle = handle.clone();
        let records_outputs = self.records_outputs.load(Ordering::Relaxed);
        let (published, mut link) =
            blocking(move || Ok((link.publish(&settings, &context, &handle, timestamps, records_outputs), link)))
                .await?;
        // The commit has succeeded, but another owner's open Kafka transaction hides its marker from readers.
        if let Ok(Reached::HiddenMarker(offset)) = published {
            link = self.write_receipt(link, offset).await.map_err(indeterminate)?;
        }
        // `begun_here` marks a first attempt. Any later one checks the output for rows that this one has left open.
        self.settings.begun_here.ended(&link.owner, txn.txn_id);
        if published.is_ok() {
            self.settings.step(KafkaStep::Shown);
        }
        Ok((link, published.map(drop)))
    }

    async fn write_receipt(&self, link: LockedLink, offset: i64) -> Result<LockedLink, SinkError> {
        self.write_records(&link.owner, &[link.owner.receipt_for(offset)]).await?;
        self.read_markers(link).await
    }

    /// The last resort for a transaction that is neither staged nor covered by the current marker. Fails with a loss
    /// unless an older marker lists it.
    async fn require_old_marker(&self, link: LockedLink, txn: &TxnContext) -> Result<(), SinkError> {
        let settings = self.settings.clone();
        let txn_id = txn.txn_id;
        let was_listed =
            blocking(move || link.log.was_ever_listed(&settings, txn_id).map_err(Stop::into_error)).await?;
        if was_listed { Ok(()) } else { Err(lost(&format!("{txn_id} of {}", txn.client))) }
    }

    /// Locks the client's link. The lock excludes other calls of this committer; only fencing excludes other processes.
    pub(super) async fn link(&self, client: &ClientName) -> LockedLink {
        let link = {
            let mut links = self.links.lock();
            if links.len() >= MAX_LINKS && !links.contains_key(client) {
                links.retain(|_, link| Arc::strong_count(link) > 1);
            }
            let new = || Arc::new(AsyncMutex::new(Link::new(&self.settings, self.settings.owner(client))));
            links.entry(client.clone()).or_insert_with(new).clone()
        };
        link.lock_owned().await
    }

    /// Fences the client's other committers with a new producer, and then reads the markers that they have written.
    pub(super) async fn renew(&self, mut link: LockedLink, limits: ProducerLimits) -> Result<LockedLink, SinkError> {
        self.create_topics().await?;
        self.owners.has_fenced(&link); // Remembers this link as the one that has fenced last.
        let settings = self.settings.clone();
        let link = blocking(move || link.fence(&settings, limits).map(|()| link)).await?;
        self.read_markers(link).await
    }

    async fn read_markers(&self, mut link: LockedLink) -> Result<LockedLink, SinkError> {
        let barrier = self.write_record(&link.owner, &link.owner.barrier(), None).await?;
        let settings = self.settings.clone();
        blocking(move || link.read_markers(&settings, Until::Barrier(barrier)).map(|_| link)).await
    }

    /// Returns the client's link after reading its markers to the present end. Changes nothing in the cluster, unless a
    /// staged commit of the client stays unfinished.
    pub(super) async fn catch_up(&self, client: &ClientName) -> Result<LockedLink, SinkError> {
        let mut link = self.link(client).await;
        let mut blocked_at = None;
        loop {
            let settings = self.settings.clone();
            let read;
            (read, link) = blocking(move || Ok((link.catch_up(&settings), link))).await?;
            match read? {
                // `Undecided` stops before the marker of a direct commit that may be open. `settle` finds its outcome.
                Reached::End | Reached::Undecided => return Ok(link),
                _ if blocked_at.get_or_insert_with(Instant::now).elapsed() < SHORT_WAIT => {
                    tokio::time::sleep(RETRY_INTERVAL).await;
                }
                // The unfinished commit's process has probably died, and fencing ends its Kafka transaction.
                _ => return self.renew(link, ProducerLimits::minimal(self.settings.transaction_timeout)).await,
            }
        }
    }

    /// Removes a file at once, and records of the staging topic in a later sweep.
    async fn remove_staged_rows(&self, handle: &KafkaHandle) -> Result<(), SinkError> {
        match &handle.staged {
            Some(Staged::File { path }) => {
                let path = path.clone();
                blocking(move || SpoolFile::remove(path.as_ref())).await
            }
            Some(Staged::Topic { topic, partition, .. }) if *topic == self.settings.staging_topic() => {
                self.sweeper.rows_are_done(*partition).await;
                Ok(())
            }
            _ => Ok(()),
        }
    }
}

/// Returns a backoff that grows with each attempt. It is random, so that competing committers do not retry in step.
fn backoff(took: Duration, attempt: u32) -> Duration {
    let random = uuid::Uuid::new_v4().as_fields().0;
    took.saturating_mul(attempt).mul_f64(f64::from(random) / f64::from(u32::MAX))
}

fn warn_expired(txn: &TxnContext, error: &SinkError) {
    tracing::warn!(
        client = %txn.client, txn_id = %txn.txn_id, %error,
        "replacing timestamps that expired while staged; the header {ORIGINAL_TIMESTAMP_HEADER} keeps the originals"
    );
}
