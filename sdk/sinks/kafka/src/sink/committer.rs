//! Makes staged rows visible, or gives them up.

use std::{
    collections::BTreeMap,
    fmt,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use async_trait::async_trait;
use ratified_runtime::{
    Claims, ClientName, Committed, Epoch, Outcome, RecordChange, SinkCommitter, SinkError, TxnContext, TxnId,
    author::{blocking, lost},
};
use tokio::sync::{Mutex as AsyncMutex, OwnedMutexGuard};

use super::{
    claims::MarkerClaims,
    cluster::{self, LOOK_AGAIN, Layout, OwnTopics},
    config::{KafkaStep, Settings},
    handle::{KafkaHandle, Staged},
    limits::Shape,
    link::{Link, patience},
    marker_log::{Reached, Until},
    markers::{Owner, Verdict},
    outputs::Outputs,
    plain::SharedPlain,
    proof::Marker,
    publish::{ORIGINAL_TIMESTAMP_HEADER, Timestamps},
    reader::Stop,
    spool::{self, SpoolFile},
    sweep::Sweeper,
};
use crate::failure::indeterminate;

/// How often a commit that met another committer is tried before the caller is told to wait.
const ATTEMPTS: u32 = 6;
/// The shortest wait after somebody else has committed for the same owner.
const LEAST_WAIT: Duration = Duration::from_millis(20);
/// How long a list waits for unfinished Kafka transactions before it ends those of its own client.
pub(super) const GLANCE: Duration = Duration::from_secs(2);
/// Owners for which connections are kept. Those of others are closed when they are not in use.
const MAX_LINKS: usize = 32;

type Links = BTreeMap<ClientName, Arc<AsyncMutex<Link>>>;

/// Publishes or discards staged rows, and settles direct commits: sequentially for one client, concurrently for different clients.
#[derive(Clone)]
pub struct KafkaCommitter {
    pub(super) settings: Arc<Settings>,
    pub(super) layout: Arc<Layout>,
    pub(super) plain: Arc<SharedPlain>,
    links: Arc<Mutex<Links>>,
    sweeper: Arc<Sweeper>,
    /// Set for a runtime that keeps claims. Only that one verifies each commit, and has commands that resolve a loss.
    guards_outputs: Arc<AtomicBool>,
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
        match (&handle.direct, &txn.record) {
            (Some(marker), Some(record)) => return self.complete(txn, marker, record).await,
            (Some(marker), None) => return self.confirm(txn, marker).await,
            (None, _) => {}
        }
        let settings = &self.settings;
        let shape = Shape::of(handle, &settings.pace, settings.transaction_timeout, self.layout.longest);
        let began = Instant::now();
        let mut link = self.link(&txn.client).await;
        let (mut why, mut were_gone, mut timestamps) = (String::new(), false, Timestamps::Original);
        for attempt in 0..ATTEMPTS {
            // Whoever has fenced this committer needs about as long as it has taken so far.
            if attempt > 1 {
                tokio::time::sleep(wait(began.elapsed().max(LEAST_WAIT), attempt)).await;
            }
            let (judged, verdict) = self.judge(link, shape, txn, handle).await?;
            let committed = match verdict {
                Verdict::Committed => Committed::Already,
                // Unread: the markers end before its note, so they are not those that it was noted in.
                Verdict::Ended | Verdict::Unread => self.search_old_markers(judged, txn).await?,
                Verdict::Open => {
                    let (back, shown) = self.show(judged, txn, handle, timestamps).await?;
                    match shown {
                        Ok(()) => Committed::Now,
                        Err(Stop::Perhaps(because)) => {
                            (link, why) = (back, because);
                            continue;
                        }
                        // Whoever commits them removes them: only the markers tell that they are lost.
                        Err(Stop::Gone(because)) if !were_gone => {
                            (link, why, were_gone) = (back, because, true);
                            continue;
                        }
                        Err(Stop::Gone(why)) => {
                            return Err(rows_lost(&why));
                        }
                        Err(Stop::Expired(error)) => {
                            warn_expired(txn, &error);
                            (link, why, timestamps) = (back, error.to_string(), Timestamps::ReplaceExpired);
                            continue;
                        }
                        Err(stop) => return Err(stop.into_error()),
                    }
                }
            };
            self.forget(handle).await?;
            return Ok(committed);
        }
        let client = &txn.client;
        Err(SinkError::indeterminate(format!(
            "another process is committing for {client}, or the Kafka brokers are not responding: {why}"
        )))
    }

    /// # Errors
    /// [`SinkError::Rejected`] if the marker says that the rows are visible.
    async fn abort(&self, txn: &TxnContext, handle: Option<&KafkaHandle>) -> Result<(), SinkError> {
        self.settings.step(KafkaStep::Abort);
        let direct = handle.and_then(|handle| handle.direct.as_ref());
        let mut link = self.link(&txn.client).await;
        if link.is_lent() {
            // A direct writer has fenced all others, and rolls its own transactions back.
            drop(link);
            link = self.look(&txn.client).await?;
        } else if !direct.is_some_and(|marker| link.has_passed(marker))
            && !link.is_ready(&Shape::least(self.settings.transaction_timeout))
        {
            let shape = self.idle_shape(&link.owner);
            link = self.renew(link, shape).await?;
        }
        let may_have_rows = link.log.known.open_ids().contains(&txn.txn_id)
            || self.settings.noted.contains(&link.owner, txn.txn_id)
            || (direct.is_none() && self.settings.has_staging_topic.load(Ordering::Relaxed));
        if link.log.known.is_committed(txn.txn_id) {
            return Err(SinkError::unusable(format!(
                "cannot abort {} of {}: its marker in {} shows that it is already published. Continuing would duplicate \
                 its rows; check whether the coordinator was restored from a backup",
                txn.txn_id,
                txn.client,
                self.settings.markers()
            )));
        }
        let (markers, note) = (self.settings.markers(), link.owner.note(txn.txn_id));
        let (plain, to) = (self.plain.get()?, (markers.as_str(), link.owner.partition()));
        // In this order: a transaction with neither a note nor an abort record can pass for committed.
        plain.note(to, &link.owner.abort_record(txn.txn_id), Some(b"1")).await?;
        plain.note(to, &note, None).await?;
        self.settings.noted.ended(&link.owner, txn.txn_id);
        link.log.known.aborted(txn.txn_id);
        match (handle, self.settings.directory()) {
            (Some(handle), _) if handle.staged.is_some() => self.forget(handle).await?,
            (_, Some(root)) => {
                let path = spool::path(root, &link.owner, txn.txn_id);
                blocking(move || SpoolFile::remove(&path)).await?;
            }
            _ if may_have_rows => self.sweeper.rows_are_done(link.owner.partition()).await,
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
        Ok(self.look(client).await?.log.known.open_ids())
    }

    /// Lists the newest commits, up to [`KEPT_COMMITS`](crate::KEPT_COMMITS).
    async fn list_visible(&self, client: &ClientName) -> Result<Option<Vec<TxnId>>, SinkError> {
        Ok(Some(self.look(client).await?.log.known.committed_ids()))
    }

    /// Checks that the marker topic still proves the commit, and that no output topic was recreated or truncated.
    async fn verify_committed(&self, txn: &TxnContext, handle: Option<&KafkaHandle>) -> Result<(), SinkError> {
        if handle.is_some_and(|handle| handle.sink != *self.settings.name) {
            return Ok(());
        }
        let (mut link, is_proved) = match handle {
            Some(KafkaHandle { direct: Some(marker), .. }) => self.recall_commit(txn, marker).await?,
            _ => {
                let link = self.look(&txn.client).await?;
                let known = &link.log.known;
                let is_proved = match handle {
                    Some(handle) => known.verdict(txn.txn_id, handle.noted_at, false) == Verdict::Committed,
                    None => known.is_committed(txn.txn_id),
                };
                (link, is_proved)
            }
        };
        link.verified = Outputs::default();
        if !is_proved && handle.is_none_or(|handle| handle.rows == 0) {
            return Ok(());
        } else if !is_proved {
            return Err(self.no_marker(txn));
        }
        let settings = self.settings.clone();
        blocking(move || {
            let reader = settings.readers.uncommitted.for_queries()?;
            link.verified = link.log.known.outputs().clone().verify(&reader, &settings.topics)?;
            Ok(())
        })
        .await
    }

    /// Fences the client's other committers and ends their open Kafka transaction.
    async fn fence(&self, client: &ClientName, _: Epoch) -> Result<(), SinkError> {
        // Only staged dead letters can have an open Kafka transaction, and their commit fences by itself.
        if self.settings.is_dead_letters && self.look(client).await?.log.known.open_ids().is_empty() {
            return Ok(());
        }
        let link = self.link(client).await;
        let shape = self.idle_shape(&link.owner);
        let mut link = self.renew(link, shape).await?;
        if self.settings.is_dead_letters {
            // Most jobs have no dead letters, and a producer costs four threads.
            link.take_producer();
        }
        Ok(())
    }

    fn claims(&self, client: &ClientName) -> Vec<Claims> {
        self.guards_outputs.store(!self.settings.is_dead_letters, Ordering::Relaxed);
        vec![Claims::new(self.settings.place(), MarkerClaims::new(self.clone(), client))]
    }
}

impl KafkaCommitter {
    pub(super) fn new(
        settings: Arc<Settings>,
        layout: Arc<Layout>,
        plain: Arc<SharedPlain>,
        sweeper: Arc<Sweeper>,
    ) -> Self {
        Self { settings, layout, plain, links: Arc::default(), sweeper, guards_outputs: Arc::default() }
    }

    fn check_name(&self, txn: &TxnContext, handle: &KafkaHandle) -> Result<(), SinkError> {
        let (theirs, ours) = (handle.sink.as_str(), &*self.settings.name);
        if theirs == ours {
            return Ok(());
        }
        Err(SinkError::unusable(format!(
            "{} was staged by the Kafka sink named {theirs}, but this sink is named {ours}; restore the name",
            txn.txn_id
        )))
    }

    pub(super) fn no_marker(&self, txn: &TxnContext) -> SinkError {
        let (markers, txn_id, client) = (self.settings.markers(), txn.txn_id, &txn.client);
        SinkError::lost(format!("Kafka topic {markers} has no marker for commit {txn_id} of {client}"))
    }

    pub(super) fn current_layout(&self) -> Arc<Layout> {
        self.settings.layout().unwrap_or_else(|| self.layout.clone())
    }

    /// The producer that a direct writer needs.
    pub(super) fn direct_shape(&self, owner: &Owner) -> Shape {
        let settings = &self.settings;
        let timeout = settings.owners.expiries(owner, |expiries| expiries.timeout(settings.transaction_timeout));
        Shape::for_targets(&self.current_layout().targets, timeout)
    }

    /// The producer to fence with. A job's direct writer then takes it, and need not fence again.
    pub(super) fn idle_shape(&self, owner: &Owner) -> Shape {
        if self.settings.staging.is_none() && self.guards_outputs.load(Ordering::Relaxed) {
            return self.direct_shape(owner);
        }
        Shape::least(self.settings.transaction_timeout)
    }

    pub(super) async fn create_topics(&self) -> Result<(), SinkError> {
        if !self.settings.has_marker_topic.load(Ordering::Relaxed) {
            self.settings
                .keep_layout(cluster::open(&self.settings, self.plain.get()?, OwnTopics::CreateMarkers).await?);
        }
        Ok(())
    }

    /// Writes a record to the owner's marker partition, and returns its offset.
    pub(super) async fn note(&self, owner: &Owner, key: &str, value: Option<&[u8]>) -> Result<i64, SinkError> {
        self.plain.get()?.note((&self.settings.markers(), owner.partition()), key, value).await
    }

    /// Like [`note`](Self::note) for several records, which usually share one request. Returns the last known offset.
    pub(super) async fn note_all(&self, owner: &Owner, notes: &[RecordChange]) -> Result<Option<i64>, SinkError> {
        self.plain.get()?.note_all((&self.settings.markers(), owner.partition()), notes).await
    }

    /// Replaces the client's marker with an empty one, because earlier releases reject a tombstone there.
    pub(super) async fn forget_commits(&self, client: &ClientName) -> Result<(), SinkError> {
        let link = self.look(client).await?;
        if link.log.known.committed_ids().is_empty() && link.log.known.aborted_ids().is_empty() {
            return Ok(());
        }
        let link = self.renew(link, Shape::least(self.settings.transaction_timeout)).await?;
        let (owner, empty) = (&link.owner, serde_json::to_vec(&Marker::default()).map_err(SinkError::unusable)?);
        let offset = self.note(owner, owner.as_str(), Some(&empty)).await?;
        for txn_id in link.log.known.aborted_ids() {
            self.note(owner, &owner.abort_record(txn_id), None).await?;
        }
        self.write_receipt(link, offset).await.map(drop)
    }

    /// What to do about a commit, once nobody else can do it at the same time.
    async fn judge(
        &self,
        mut link: OwnedMutexGuard<Link>,
        shape: Shape,
        txn: &TxnContext,
        handle: &KafkaHandle,
    ) -> Result<(OwnedMutexGuard<Link>, Verdict), SinkError> {
        let verdict = |link: &Link| {
            let is_noted_here = self.settings.noted.contains(&link.owner, txn.txn_id);
            link.log.known.verdict(txn.txn_id, handle.noted_at, is_noted_here)
        };
        if !link.is_ready(&shape) || verdict(&link) == Verdict::Unread {
            link = self.renew(link, shape).await?;
        }
        let verdict = verdict(&link);
        Ok((link, verdict))
    }

    async fn show(
        &self,
        mut link: OwnedMutexGuard<Link>,
        txn: &TxnContext,
        handle: &KafkaHandle,
        timestamps: Timestamps,
    ) -> Result<(OwnedMutexGuard<Link>, Result<(), Stop>), SinkError> {
        let (settings, context, handle) = (self.settings.clone(), txn.clone(), handle.clone());
        let guards = self.guards_outputs.load(Ordering::Relaxed);
        let (shown, mut link) =
            blocking(move || Ok((link.show(&settings, &context, &handle, timestamps, guards), link))).await?;
        match shown {
            Ok(Reached::End | Reached::Unfinished | Reached::Undecided) => {}
            Ok(Reached::HiddenMarker(offset)) => {
                link = self.write_receipt(link, offset).await.map_err(indeterminate)?
            }
            Err(stop) => {
                // From now on, it counts as a transaction whose rows may be open in the output.
                self.settings.noted.ended(&link.owner, txn.txn_id);
                return Ok((link, Err(stop)));
            }
        }
        self.settings.noted.ended(&link.owner, txn.txn_id);
        self.settings.step(KafkaStep::Shown);
        Ok((link, Ok(())))
    }

    async fn write_receipt(
        &self,
        link: OwnedMutexGuard<Link>,
        offset: i64,
    ) -> Result<OwnedMutexGuard<Link>, SinkError> {
        self.note_all(&link.owner, &[link.owner.receipt_for(offset)]).await?;
        self.read_markers(link, patience(&self.settings)).await
    }

    /// The last resort for a transaction that is neither staged nor covered by the current marker.
    async fn search_old_markers(&self, link: OwnedMutexGuard<Link>, txn: &TxnContext) -> Result<Committed, SinkError> {
        let (settings, txn) = (self.settings.clone(), txn.clone());
        blocking(move || {
            let found =
                link.log.was_ever_listed(&settings, txn.txn_id, patience(&settings)).map_err(Stop::into_error)?;
            found.then_some(Committed::Already).ok_or_else(|| lost(&format!("{} of {}", txn.txn_id, txn.client)))
        })
        .await
    }

    pub(super) async fn link(&self, client: &ClientName) -> OwnedMutexGuard<Link> {
        let link = {
            let mut links = self.links.lock().unwrap_or_else(PoisonError::into_inner);
            if links.len() >= MAX_LINKS && !links.contains_key(client) {
                links.retain(|_, link| Arc::strong_count(link) > 1);
            }
            let new = || Arc::new(AsyncMutex::new(Link::new(&self.settings, self.settings.owner(client))));
            links.entry(client.clone()).or_insert_with(new).clone()
        };
        link.lock_owned().await
    }

    /// Fences others, and reads what they have done.
    pub(super) async fn renew(
        &self,
        mut link: OwnedMutexGuard<Link>,
        shape: Shape,
    ) -> Result<OwnedMutexGuard<Link>, SinkError> {
        self.create_topics().await?;
        self.settings.owners.has_fenced(&link);
        let settings = self.settings.clone();
        let link = blocking(move || link.fence(&settings, shape).map(|()| link)).await?;
        self.read_markers(link, patience(&self.settings)).await
    }

    async fn read_markers(
        &self,
        mut link: OwnedMutexGuard<Link>,
        patience: Duration,
    ) -> Result<OwnedMutexGuard<Link>, SinkError> {
        let barrier = self.note(&link.owner, &link.owner.barrier(), None).await?;
        let settings = self.settings.clone();
        blocking(move || link.read_markers(&settings, Until::Barrier(barrier), patience).map(|_| link)).await
    }

    /// What is known of a client now. Changes nothing in the cluster, unless a staged commit of the client stays unfinished.
    pub(super) async fn look(&self, client: &ClientName) -> Result<OwnedMutexGuard<Link>, SinkError> {
        let (mut link, mut blocked_at) = (self.link(client).await, None);
        loop {
            let settings = self.settings.clone();
            let read;
            (read, link) = blocking(move || Ok((link.catch_up(&settings), link))).await?;
            match read? {
                Reached::End | Reached::Undecided => return Ok(link),
                _ if blocked_at.get_or_insert_with(Instant::now).elapsed() < GLANCE => {
                    tokio::time::sleep(LOOK_AGAIN).await;
                }
                // Its committer has probably died.
                _ => return self.renew(link, Shape::least(self.settings.transaction_timeout)).await,
            }
        }
    }

    /// Removes the staged rows of a finished transaction: a file at once, records sooner or later.
    async fn forget(&self, handle: &KafkaHandle) -> Result<(), SinkError> {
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

/// Longer with each attempt, and different for different committers.
fn wait(took: Duration, attempt: u32) -> Duration {
    let random = uuid::Uuid::new_v4().as_fields().0;
    took.saturating_mul(attempt).mul_f64(f64::from(random) / f64::from(u32::MAX))
}

fn rows_lost(why: &str) -> SinkError {
    SinkError::lost(format!("staged rows are lost: {why}"))
}

fn warn_expired(txn: &TxnContext, error: &SinkError) {
    tracing::warn!(
        client = %txn.client, txn_id = %txn.txn_id, %error,
        "replacing timestamps that expired while staged; the header {ORIGINAL_TIMESTAMP_HEADER} keeps the originals"
    );
}
