//! Reads one topic for a `KafkaSource`, on a consumer of its own, and stops if records were lost.
//!
//! `seek` opens the consumer at the job's position. Each `read` then looks for new partitions and polls records.
//! `acknowledge` passes a committed position to the `OffsetCommitter`, which handles the consumer group's offsets.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

use ratified_runtime::{Cause, author::traced};
use rdkafka::{Message as _, error::KafkaError as DriverError};
use tokio::task::JoinHandle;

use super::{
    Cluster, KafkaMessage, KafkaPosition, Settings, Start, TopicInfo,
    batch::Batch,
    caught_up::CaughtUp,
    consumer::{LogLimiter, cannot, missing},
    message::Arena,
    offset_committer::{OffsetCommitter, reject_group_job},
    offsets::other_split,
    position::{Resolved, summarize_losses},
    probe,
    progress::Progress,
    tombstones::OldOffsets,
};
use crate::{
    failure::{FailureKind, error_text, kind_of},
    ffi,
};

/// The timeout of a metadata check while reading. It is short because a job that ends waits for it.
const METADATA_TIMEOUT: Duration = Duration::from_secs(5);
const LAG_INTERVAL: Duration = Duration::from_millis(100);

pub(super) struct TopicReader {
    pub(super) topic: Arc<str>,
    settings: Settings,
    progress: Progress, // With `repeats_order`, it *replays* records after a seek back in their first order.
    open: Option<Open>,
    /// The start of a partition without a stored position: a group's plan, or the start setting once it is resolved.
    pub(super) pinned: Option<KafkaPosition>,
    /// Whether the job must commit before it reads, because a later seek might not choose the same position.
    pub(super) commits_start: bool,
    pub(super) bytes_read: u64,
    /// Whether the topic had several partitions at the last seek.
    pub(super) has_several_partitions: bool,
    /// The end offsets, for the lag.
    ends: BTreeMap<i32, i64>,
    ends_updated_at: Instant,
    arena: Arena,
    /// The unread offsets of a compacted topic whose tombstones may have expired. A gap in them is a loss.
    old_offsets: OldOffsets,
    committer: OffsetCommitter,
}

struct Open {
    cluster: Cluster,
    discovery: Discovery,
    warnings: LogLimiter,
    /// Partitions that have delivered a record since they were assigned. librdkafka checks only those for truncation.
    started: BTreeSet<i32>,
    /// Partitions whose broker has reported an end before the expected offset, with that offset and the time.
    lagging: BTreeMap<i32, (i64, Instant)>,
}

struct Discovery {
    next: Instant,
    running: Option<JoinHandle<Result<TopicInfo, Cause>>>,
    /// Whether the last check found no topic. A broker that has just started may not know the topic yet, so only two
    /// such checks in a row count.
    was_missing: bool,
}

impl TopicReader {
    pub(super) fn new(topic: Arc<str>, settings: Settings) -> Self {
        Self {
            committer: OffsetCommitter::new(topic.clone(), settings.clone()),
            topic,
            settings,
            progress: Progress::default(),
            open: None,
            pinned: None,
            commits_start: false,
            bytes_read: 0,
            has_several_partitions: false,
            ends: BTreeMap::new(),
            ends_updated_at: Instant::now(),
            arena: Arena::default(),
            old_offsets: OldOffsets::default(),
        }
    }

    /// Opens a consumer at the `stored` position, or at the source's start if there is none. Returns the consumer
    /// group's offsets that contradict that point. With `rejects_group`, offsets of a `KafkaGroup` stop a new job.
    pub(super) async fn seek(
        &mut self,
        settings: &Settings,
        stored: Option<&KafkaPosition>,
        rejects_group: bool,
    ) -> Result<BTreeMap<i32, i64>, Cause> {
        // A new consumer has nothing that was read ahead.
        self.open = None;
        self.settings = settings.clone();
        self.committer.settings = settings.clone();
        if stored.is_none() {
            self.committer.last_commit = None;
        }
        let (cluster, info, resolved) = resolve(settings, &self.topic, stored.or(self.pinned.as_ref())).await?;
        settings.check_known(&info)?; // Fails temporarily if a broker does not know an assigned partition yet.
        let offsets = match stored {
            Some(stored) => self.committer.fetch_to_resume(&cluster, &info, stored).await,
            None => self.committer.fetch_to_start(&cluster, &info).await?,
        };
        if stored.is_none() && rejects_group {
            reject_group_job(settings, &self.topic, &offsets)?;
        }
        self.old_offsets = OldOffsets::find(settings, &cluster, &info, &resolved.position).await;
        let has_losses = !resolved.losses.is_empty();
        let mut position = check_losses(settings, resolved)?;
        if !self.old_offsets.is_empty() && settings.accepts_loss {
            self.old_offsets = OldOffsets::default();
            position.caught_up = CaughtUp::ACCEPTED;
        }
        // `caught_up` is when the job last had nothing to read. A new or accepted position gets the present time.
        CaughtUp::start(&mut position);
        let contradicting = self.committer.compare(offsets, &mut position, stored);
        // These starts move with time, so a later seek without a position must not resolve them again.
        if stored.is_none() && matches!(settings.start, Start::Latest | Start::Timestamp(_)) {
            self.pinned = Some(position.clone());
        }
        let has_new_partitions = stored.is_none_or(|stored| stored.partitions.len() < position.partitions.len());
        self.commits_start = has_losses || has_new_partitions;
        self.has_several_partitions = info.count.is_some_and(|count| count > 1);
        self.ends = info.end_offsets().collect();
        if !settings.repeats_order {
            self.progress = Progress::default();
        }
        self.progress.seek(position, settings.is_bounded.then_some(&info));
        cluster.assign(&self.progress.wanted())?;
        let discovery = Discovery { next: Instant::now() + settings.discovery, running: None, was_missing: false };
        let warnings = LogLimiter::default();
        self.open = Some(Open { cluster, discovery, warnings, started: BTreeSet::new(), lagging: BTreeMap::new() });
        Ok(contradicting)
    }

    pub(super) async fn read(&mut self, max_records: usize) -> Result<Vec<KafkaMessage>, Cause> {
        if self.is_over() {
            return Ok(Vec::new());
        }
        self.committer.recommit(self.open.as_ref().map(|open| &open.cluster)).await?;
        if !self.settings.is_bounded {
            self.discover().await?;
        }
        // Any error closes the consumer, because librdkafka would continue after a corrupt batch, and so skip it.
        let records = self.poll_batch(max_records).await.inspect_err(|_| self.open = None)?;
        let Some(Open { cluster, .. }) = &self.open else { return Err(not_open()) };
        // Before any record of a recreated topic is returned.
        cluster.check_not_recreated()?;
        if records.len() < max_records {
            self.progress.pass_markers(cluster.positions()?);
        }
        if !self.settings.is_bounded && self.ends_updated_at.elapsed() >= LAG_INTERVAL {
            let partitions = self.progress.position().offsets();
            self.ends.extend(partitions.filter_map(|(partition, _)| Some((partition, cluster.cached_end(partition)?))));
            self.ends_updated_at = Instant::now();
        }
        if records.is_empty() {
            self.check_lagging()?;
        } else if !self.settings.is_bounded && self.lag() == 0 {
            self.progress.note_caught_up();
        }
        Ok(records)
    }

    /// A follower may be stuck, or the leader may have lost its tail. Either needs a new seek.
    fn check_lagging(&mut self) -> Result<(), Cause> {
        let timeout = self.settings.brokers.call_timeout();
        let mut lagging = self.open.iter().flat_map(|open| &open.lagging);
        let Some((&partition, &(expected, _))) = lagging.find(|(_, (_, since))| since.elapsed() > timeout) else {
            return Ok(());
        };
        self.open = None;
        Err(Cause::temporary(format!(
            "the broker that serves {} [{partition}] has not reached offset {expected} within {timeout:?}; check that \
             its replicas are in sync",
            self.topic
        )))
    }

    pub(super) fn is_over(&self) -> bool {
        self.open.is_some() && self.progress.is_over()
    }

    /// Makes a job that is reset resolve its start again, as a new process does.
    pub(super) fn forget_start(&mut self) {
        if self.committer.last_commit.is_some() && matches!(self.settings.start, Start::Latest | Start::Timestamp(_)) {
            self.pinned = None;
        }
    }

    pub(super) fn position(&self) -> &KafkaPosition {
        self.progress.position()
    }

    /// The unread offsets, which include aborted records and transaction markers.
    pub(super) fn lag(&self) -> u64 {
        let lag = |(partition, next)| u64::try_from(self.ends.get(&partition)? - next).ok();
        self.position().offsets().filter_map(lag).sum()
    }

    pub(super) async fn acknowledge(&mut self, position: &KafkaPosition) -> Result<(), Cause> {
        let cluster = self.open.as_ref().map(|open| &open.cluster);
        self.committer.check(cluster, position).await?;
        self.progress.forget(position); // Drops the replay order of the committed records.
        self.committer.commit(cluster, position);
        Ok(())
    }

    /// Applies the result of the last check for new partitions, and starts the next check when it is due.
    async fn discover(&mut self) -> Result<(), Cause> {
        let Some(Open { cluster, discovery, warnings, .. }) = &mut self.open else { return Ok(()) };
        let Some(running) = &mut discovery.running else {
            if Instant::now() >= discovery.next {
                discovery.running =
                    Some(tokio::spawn(traced(cluster.fetch_info(self.progress.position(), METADATA_TIMEOUT))));
            }
            return Ok(());
        };
        if !running.is_finished() {
            return Ok(());
        }
        let found = running.await.map_err(Cause::new)?;
        discovery.running = None;
        discovery.next = Instant::now() + self.settings.discovery;
        match found {
            Err(error) => {
                let what = format!("cannot check for new partitions at {}", self.settings.brokers.sorted_servers());
                warnings.warn(&self.topic, &what, &error.to_string());
                Ok(())
            }
            Ok(info) if info.count.is_some() => {
                discovery.was_missing = false;
                self.add_partitions(&info)
            }
            Ok(_) if discovery.was_missing => Err(missing(&self.topic)),
            Ok(_) => {
                discovery.was_missing = true;
                discovery.next = Instant::now();
                Ok(())
            }
        }
    }

    fn add_partitions(&mut self, info: &TopicInfo) -> Result<(), Cause> {
        let grown = check_losses(&self.settings, self.progress.position().grown(info).map_err(Cause::new)?)?;
        if self.progress.grow(grown)
            && let Some(Open { cluster, started, .. }) = &mut self.open
        {
            started.clear();
            cluster.assign(&self.progress.wanted())?;
        }
        Ok(())
    }

    /// Handles an error of the consumer. Unreachable brokers are only logged, because librdkafka retries.
    async fn handle_error(&mut self, error: DriverError) -> Result<(), Cause> {
        let Some(Open { cluster, discovery, warnings, .. }) = &mut self.open else { return Ok(()) };
        let topic = &self.topic;
        let why = error_text(&error);
        let unreadable = cannot(&format!("read Kafka topic {topic}"), &error);
        match kind_of(&error) {
            _ if matches!(error, DriverError::MessageConsumptionFatal(_)) => Err(unreadable),
            FailureKind::Permanent(_) => {
                // The error names neither partition nor offset, so a second read looks for them.
                let located = probe::locate(&self.settings, &self.topic, self.progress.wanted()).await;
                Err(probe::confirm(&error, unreadable, located.err()))
            }
            FailureKind::OutOfRange => {
                cluster.refresh_unlogged_id().await?;
                cluster.check_not_recreated()?;
                // The error does not name the partition, so compare all offsets with the position.
                let info = cluster.fetch_info(&KafkaPosition::default(), METADATA_TIMEOUT).await?;
                let resolved = KafkaPosition::begin(Some(self.progress.position()), &info).map_err(Cause::new)?;
                check_losses(&self.settings, resolved)?;
                if self.settings.brokers.may_read_followers() {
                    // A reassigned replica starts empty. The next seek checks the leader for a truncation.
                    return Err(Cause::temporary(format!(
                        "a replica of Kafka topic {topic} lacks an offset that its leader has: {why}"
                    )));
                }
                Err(Cause::lost(format!("Kafka topic {topic} was truncated while the job read it: {why}")))
            }
            FailureKind::Missing => {
                discovery.next = Instant::now();
                Ok(())
            }
            _ => {
                warnings.warn(topic, "cannot read the Kafka topic; retrying", &why);
                Ok(())
            }
        }
    }

    /// Polls the records that librdkafka has already fetched, without waiting.
    async fn poll_batch(&mut self, max_records: usize) -> Result<Vec<KafkaMessage>, Cause> {
        let mut batch = Batch::default();
        // The partitions whose leader has changed since their last record was read. They may have been truncated.
        let mut unchecked = KafkaPosition::default();
        while !batch.is_over(max_records) {
            let Some(Open { cluster, started, lagging, .. }) = &mut self.open else { return Err(not_open()) };
            let failure = match cluster.poll() {
                Some(Ok(message)) => {
                    let partition = message.partition();
                    let epoch = ffi::leader_epoch(&message);
                    lagging.remove(&partition);
                    let next = self.progress.position().offset(partition).unwrap_or_default();
                    if self.old_offsets.has_gap(partition, next, message.offset()) {
                        return Err(Cause::lost(self.old_offsets.describe(&self.topic)));
                    }
                    let is_wanted = self.progress.take(partition, message.offset());
                    let is_first_in_batch =
                        is_wanted && batch.push(KafkaMessage::read(&message, &self.topic, &mut self.arena), epoch);
                    // librdkafka notices a truncation only after a partition's first record. If that record's leader
                    // epoch is not the anchor's, `probe::truncated` below compares the anchor with the log.
                    if is_first_in_batch
                        && started.insert(partition)
                        && let Some(anchor) = self.progress.position().anchors.get(&partition)
                        && anchor.leader_epoch != epoch
                    {
                        unchecked.partitions.insert(partition, next);
                        unchecked.anchors.insert(partition, *anchor);
                    }
                    None
                }
                Some(Err(DriverError::PartitionEOF(partition))) => {
                    match self.progress.at_end(partition, cluster.eof_offset(partition)) {
                        Some(expected) => lagging.insert(partition, (expected, Instant::now())),
                        None => lagging.remove(&partition),
                    };
                    None
                }
                Some(Err(error)) => Some(error),
                None => {
                    batch.empty_polls += 1;
                    continue;
                }
            };
            // A replay assigns one partition at a time.
            let needs_other_partitions = self.progress.advance_replay();
            if needs_other_partitions {
                lagging.clear();
                started.clear();
                cluster.assign(&self.progress.wanted())?;
            }
            if let Some(error) = failure {
                batch.empty_polls += 1;
                self.handle_error(error).await?;
            }
        }
        // `read` checks that the topic was not recreated before it returns records or the end.
        if let Some(Open { cluster, .. }) = &self.open
            && (!batch.records.is_empty() || self.progress.is_over())
        {
            cluster.refresh_unlogged_id().await?;
        }
        if let Some(partition) = probe::truncated(&self.settings, &self.topic, &unchecked).await?.first() {
            unchecked.origin.clone_from(&self.progress.position().origin);
            return Err(Cause::lost(unchecked.truncation(*partition)));
        }
        batch.anchors().for_each(|(partition, anchor)| self.progress.anchor(partition, anchor));
        self.bytes_read += batch.bytes as u64;
        Ok(batch.records)
    }
}

/// Returns the position, unless records are lost and the settings do not accept that.
pub(super) fn check_losses(settings: &Settings, resolved: Resolved) -> Result<KafkaPosition, Cause> {
    if resolved.losses.is_empty() {
        return Ok(resolved.position);
    }
    let summary = summarize_losses(&resolved.losses);
    if !settings.accepts_loss {
        return Err(Cause::lost(summary));
    }
    tracing::warn!("continuing because the loss was accepted: {summary}");
    Ok(resolved.position)
}

/// Connects, and finds where reading from a position continues and which records are lost.
pub(super) async fn resolve(
    settings: &Settings,
    topic: &Arc<str>,
    from: Option<&KafkaPosition>,
) -> Result<(Cluster, TopicInfo, Resolved), Cause> {
    let (cluster, mut info) = Cluster::open(settings, topic).await?;
    if from.is_none() {
        info.first = settings.start.offsets(&cluster, &info).await?;
    }
    if let Some(stored) = from.filter(|stored| stored.origin.is_other_fixed_split(&info.origin)) {
        let offsets = cluster.committed(info.ends.keys().copied()).await.unwrap_or_default();
        return Err(Cause::new(other_split(stored, &info, &offsets)));
    }
    let mut resolved = KafkaPosition::begin(from, &info).map_err(Cause::new)?;
    for partition in probe::truncated(settings, topic, &resolved.position).await? {
        resolved.losses.push(resolved.position.truncation(partition));
        resolved.position.restart(partition, info.ends.get(&partition).map_or(0, |ends| ends.low));
    }
    Ok((cluster, info, resolved))
}

fn not_open() -> Cause {
    Cause::new("the source is not open; call seek first")
}
