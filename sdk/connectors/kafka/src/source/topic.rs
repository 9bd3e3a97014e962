//! Reads the partitions of one topic, on a consumer of its own. It resolves the job's position at a seek, polls
//! records, discovers new partitions, and stops if records were lost.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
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
    offsets::{Committed, GroupOffset, foreign_ahead, other_split, other_start, report_reset, seek_command},
    position::{Resolved, summarize_losses},
    probe,
    progress::Progress,
    tombstones::OldOffsets,
};
use crate::{
    failure::{FailureKind, error_text, kind_of, shown},
    ffi,
};

/// The timeout of a metadata check while reading. It is short because a job that ends waits for it.
const METADATA_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause after a failed check of the group's offsets, which delays reading.
const OFFSETS_PAUSE: Duration = Duration::from_secs(5 * 60);
/// Unchanged offsets are committed again after this many discovery intervals, or after `MAX_RECOMMIT_INTERVAL`.
const RECOMMIT_DISCOVERIES: u32 = 10;
const MAX_RECOMMIT_INTERVAL: Duration = Duration::from_secs(5 * 60);
const LAG_INTERVAL: Duration = Duration::from_millis(100);

pub(super) struct TopicReader {
    pub(super) topic: Arc<str>,
    settings: Settings,
    progress: Progress,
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
    ends_at: Instant,
    arena: Arena,
    /// Whether the job has written the group's offsets before. Until then they may be those of a consumer it replaces.
    owns_offsets: bool,
    /// The group's offsets when the job resumed, until they are checked.
    first_offsets: Option<Committed>,
    checks_offsets_at: Instant,
    old_offsets: OldOffsets,
    /// The position that was last committed to the group, and when.
    committed: Option<(KafkaPosition, Instant)>,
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
            topic,
            settings,
            progress: Progress::default(),
            open: None,
            pinned: None,
            commits_start: false,
            bytes_read: 0,
            has_several_partitions: false,
            ends: BTreeMap::new(),
            ends_at: Instant::now(),
            arena: Arena::default(),
            owns_offsets: false,
            first_offsets: None,
            checks_offsets_at: Instant::now(),
            old_offsets: OldOffsets::default(),
            committed: None,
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
        if stored.is_none() {
            self.committed = None;
        }
        let (cluster, info, resolved) = resolve(settings, &self.topic, stored.or(self.pinned.as_ref())).await?;
        settings.check_known(&info)?;
        let is_adopting = stored.is_none() && settings.adopts_group && info.ends.values().any(|ends| ends.high > 0);
        if is_adopting && cluster.committed(info.ends.keys().copied()).await?.is_empty() {
            return Err(Cause::new(format!(
                "consumer group {} has no offsets for {}; correct its name, or use continue_group to read that topic \
                 from its beginning",
                settings.group, self.topic
            )));
        }
        let offsets = self.offsets_to_check(&cluster, &info, stored).await?;
        if stored.is_none() && rejects_group {
            reject_group(settings, &self.topic, &offsets)?;
        }
        self.old_offsets = OldOffsets::find(settings, &cluster, &info, &resolved.position).await;
        let has_losses = !resolved.losses.is_empty();
        let mut position = accept(settings, resolved)?;
        if !self.old_offsets.is_empty() && settings.accepts_loss {
            self.old_offsets = OldOffsets::default();
            position.caught_up = CaughtUp::ACCEPTED;
        }
        CaughtUp::start(&mut position);
        // A resumed job objects only to offsets that others have moved beyond it, and a new job to any other start.
        let ahead = foreign_ahead(&offsets, &position);
        let contradicting = if stored.is_some() { ahead.clone() } else { other_start(&offsets, &position) };
        // The caller either stops now or may ignore these offsets, so they must not stop the job later.
        position.overridden.extend(ahead);
        if stored.is_some() && !self.owns_offsets {
            self.owns_offsets = true;
            self.first_offsets = Some(offsets);
        }
        // These starts move with time, so a later seek without a position must not resolve them again.
        if stored.is_none() && matches!(settings.start, Start::Latest | Start::Timestamp(_)) {
            self.pinned = Some(position.clone());
        }
        self.commits_start =
            has_losses || stored.is_none_or(|stored| stored.partitions.len() < position.partitions.len());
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

    /// A job runs without access to its group. Only a first start waits out an outage of the group's coordinator.
    async fn offsets_to_check(
        &self,
        cluster: &Cluster,
        info: &TopicInfo,
        stored: Option<&KafkaPosition>,
    ) -> Result<Committed, Cause> {
        let is_checked = match stored {
            Some(stored) => self.may_be_reset(stored),
            // A `KafkaGroup` checks its offsets when it chooses its start.
            None => self.settings.group_offsets.is_none() && self.settings.start != Start::GroupOffsets,
        };
        if !is_checked || !self.settings.checks_group {
            return Ok(BTreeMap::new());
        }
        match cluster.committed(info.ends.keys().copied()).await {
            Err(_) if cluster.is_group_denied() => Ok(BTreeMap::new()),
            Err(error) if stored.is_some() => {
                warn_unchecked(&self.settings.group, &error);
                Ok(BTreeMap::new())
            }
            found => found,
        }
    }

    pub(super) async fn read(&mut self, max_records: usize) -> Result<Vec<KafkaMessage>, Cause> {
        if self.is_over() {
            return Ok(Vec::new());
        }
        self.recommit_offsets().await?;
        if !self.settings.is_bounded {
            self.discover().await?;
        }
        // librdkafka would continue after a corrupt batch, and so skip it.
        let records = self.take(max_records).await.inspect_err(|_| self.open = None)?;
        let Some(Open { cluster, .. }) = &self.open else { return Err(not_open()) };
        // Before any record of a recreated topic is returned.
        cluster.check_not_recreated()?;
        if records.len() < max_records {
            self.progress.pass(cluster.positions()?);
        }
        if !self.settings.is_bounded && self.ends_at.elapsed() >= LAG_INTERVAL {
            let partitions = self.progress.position().offsets();
            self.ends.extend(partitions.filter_map(|(partition, _)| Some((partition, cluster.cached_end(partition)?))));
            self.ends_at = Instant::now();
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
        if self.committed.is_some() && matches!(self.settings.start, Start::Latest | Start::Timestamp(_)) {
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
        // A new job's first commit overwrites the group's offsets unchecked, because `seek` has dealt with those.
        if mem::replace(&mut self.owns_offsets, true) {
            self.check_offsets(position).await?;
        }
        self.progress.forget(position);
        if let Some(offsets) = &self.settings.group_offsets {
            position.offsets().for_each(|(partition, next)| offsets.set(&self.topic, partition, next));
        } else if let Some(open) = &self.open {
            open.cluster.commit_offsets(position);
            self.committed = Some((position.clone(), Instant::now()));
        }
        Ok(())
    }

    /// The group has no members, so the brokers delete an offset `offsets.retention.minutes` after its last commit.
    async fn recommit_offsets(&mut self) -> Result<(), Cause> {
        let interval = (self.settings.discovery * RECOMMIT_DISCOVERIES).min(MAX_RECOMMIT_INTERVAL);
        let Some((position, committed_at)) = &mut self.committed else { return Ok(()) };
        if committed_at.elapsed() < interval {
            return Ok(());
        }
        // Before the request, so that a read that is cancelled does not repeat it at once.
        *committed_at = Instant::now();
        let position = position.clone();
        self.check_offsets(&position).await?;
        if let Some(open) = self.open.as_ref().filter(|open| !open.cluster.is_group_denied()) {
            open.cluster.commit_offsets(&position);
        }
        Ok(())
    }

    /// Kafka's tool cannot reset a group that has members, so such a job checks only the offsets found at its start.
    fn may_be_reset(&self, position: &KafkaPosition) -> bool {
        let Some(found) = &self.settings.group_offsets else { return true };
        position.offsets().any(|(partition, next)| found.was_reset(&self.topic, partition, next))
    }

    /// Checks the offsets that `position` will overwrite. Fails if someone has moved them ahead, and warns if back.
    async fn check_offsets(&mut self, position: &KafkaPosition) -> Result<(), Cause> {
        let Some(Open { cluster, .. }) = &self.open else { return Ok(()) };
        let topic = &self.topic;
        let group = &self.settings.group;
        let mut offsets = match self.first_offsets.take() {
            Some(offsets) => offsets,
            None if !self.may_be_reset(position) || cluster.is_group_denied() => return Ok(()),
            None if Instant::now() < self.checks_offsets_at => return Ok(()),
            None => cluster.committed_now(position.partitions.keys().copied()).await.unwrap_or_else(|error| {
                warn_unchecked(group, &error);
                self.checks_offsets_at = Instant::now() + OFFSETS_PAUSE;
                BTreeMap::new()
            }),
        };
        if !foreign_ahead(&offsets, position).is_empty() {
            // The next seek knows the job's final position, and so the exact command.
            return Err(Cause::temporary(format!(
                "another consumer has moved group {group} beyond the job's position"
            )));
        }
        offsets.retain(|partition, offset| offset.is_foreign() && !position.is_before(*partition, offset.next));
        if offsets.iter().any(|(partition, offset)| position.offset(*partition) != Some(offset.next)) {
            match &self.settings.group_offsets {
                Some(found) => found.report_reset(group),
                None => report_reset(group, offsets.iter().map(|(number, at)| (&**topic, *number, at.next))),
            }
        }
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
                self.grow(&info)
            }
            Ok(_) if discovery.was_missing => Err(missing(&self.topic)),
            Ok(_) => {
                discovery.was_missing = true;
                discovery.next = Instant::now();
                Ok(())
            }
        }
    }

    fn grow(&mut self, info: &TopicInfo) -> Result<(), Cause> {
        let grown = accept(&self.settings, self.progress.position().grown(info).map_err(Cause::new)?)?;
        if self.progress.grow(grown)
            && let Some(Open { cluster, started, .. }) = &mut self.open
        {
            started.clear();
            cluster.assign(&self.progress.wanted())?;
        }
        Ok(())
    }

    /// Handles an error of the consumer. Unreachable brokers are only logged, because librdkafka retries.
    async fn failed(&mut self, error: DriverError) -> Result<(), Cause> {
        let Some(Open { cluster, discovery, warnings, .. }) = &mut self.open else { return Ok(()) };
        let topic = &self.topic;
        let why = error_text(&error);
        let unreadable = cannot(&format!("read Kafka topic {topic}"), &error);
        match kind_of(&error) {
            _ if matches!(error, DriverError::MessageConsumptionFatal(_)) => Err(unreadable),
            FailureKind::Permanent(_) => {
                let located = probe::locate(&self.settings, &self.topic, self.progress.wanted()).await;
                Err(probe::confirm(&error, unreadable, located.err()))
            }
            FailureKind::OutOfRange => {
                cluster.refresh_unlogged_id().await?;
                cluster.check_not_recreated()?;
                // The error does not name the partition, so compare all offsets with the position.
                let info = cluster.fetch_info(&KafkaPosition::default(), METADATA_TIMEOUT).await?;
                let resolved = KafkaPosition::begin(Some(self.progress.position()), &info).map_err(Cause::new)?;
                accept(&self.settings, resolved)?;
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
    async fn take(&mut self, max_records: usize) -> Result<Vec<KafkaMessage>, Cause> {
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
                    let is_first = self.progress.take(partition, message.offset())
                        && batch.push(KafkaMessage::read(&message, &self.topic, &mut self.arena), epoch);
                    // librdkafka notices a truncation only after a partition's first record. If that record's leader
                    // epoch is not the anchor's, `probe::truncated` below compares the anchor with the log.
                    if is_first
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
            if self.progress.advance_replay() {
                lagging.clear();
                started.clear();
                cluster.assign(&self.progress.wanted())?;
            }
            if let Some(error) = failure {
                batch.empty_polls += 1;
                self.failed(error).await?;
            }
        }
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

/// The position, unless records are lost.
pub(super) fn accept(settings: &Settings, resolved: Resolved) -> Result<KafkaPosition, Cause> {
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

fn warn_unchecked(group: &str, error: &Cause) {
    tracing::warn!(%error, "cannot check whether the offsets of consumer group {group} were changed");
}

/// Stops a new job whose group has the offsets of a `KafkaGroup` that this coordinator does not know.
fn reject_group(settings: &Settings, topic: &str, offsets: &Committed) -> Result<(), Cause> {
    let Some((store, destination)) = offsets.values().find_map(GroupOffset::writer) else { return Ok(()) };
    Err(Cause::new(format!(
        "{} has run as a KafkaGroup with coordinator store {store} and destination {destination}, and this job has no \
         position. If that is another job, give this one another name. If it was stopped gracefully, continue after it \
         with {}. To read everything, use `seek --to start`",
        settings.group,
        seek_command(offsets.iter().map(|(partition, offset)| (topic, *partition, offset.next))),
        store = shown(store),
        destination = shown(destination)
    )))
}
