//! Commits a `TopicReader`'s position to the consumer group, and first checks the offsets that it would overwrite.
//!
//! The job never resumes from these offsets. But offsets that someone else has moved *ahead* of the job show that
//! another consumer has processed those records, so they stop the job. Offsets that were moved *back* cause a warning.
//! A job that is denied access to its group runs without these checks. An offset is *foreign* if its metadata lacks
//! Ratified's stamp.

use std::{
    collections::BTreeMap,
    mem,
    sync::Arc,
    time::{Duration, Instant},
};

use ratified_runtime::Cause;

use super::{
    Cluster, KafkaPosition, Settings, Start, TopicInfo,
    offsets::{Committed, GroupOffset, foreign_ahead, other_start, report_reset, seek_command},
};
use crate::failure::shown;

/// The pause after a failed check, because such a check delays reading.
const CHECK_PAUSE: Duration = Duration::from_secs(5 * 60);
/// Unchanged offsets are committed again after this many discovery intervals, or after `MAX_RECOMMIT_INTERVAL`.
const RECOMMIT_DISCOVERIES: u32 = 10;
const MAX_RECOMMIT_INTERVAL: Duration = Duration::from_secs(5 * 60);

pub(super) struct OffsetCommitter {
    topic: Arc<str>,
    pub(super) settings: Settings, // `checks_group` is off only while sampling records, which starts no job.
    next_check: NextCheck,
    paused_until: Instant,
    /// The position that was last committed to the group, and when.
    pub(super) last_commit: Option<(KafkaPosition, Instant)>,
}

/// How the next commit checks the offsets that it overwrites.
enum NextCheck {
    /// A new job's offsets may be those of a consumer that it replaces. Its seek has already dealt with them.
    Skip,
    /// The job has resumed, and its seek has fetched these offsets.
    Use(Committed),
    Fetch,
}

impl OffsetCommitter {
    pub(super) fn new(topic: Arc<str>, settings: Settings) -> Self {
        Self { topic, settings, next_check: NextCheck::Skip, paused_until: Instant::now(), last_commit: None }
    }

    /// The offsets that a new job must compare with its start. This waits out an outage of the group's coordinator.
    pub(super) async fn fetch_to_start(&self, cluster: &Cluster, info: &TopicInfo) -> Result<Committed, Cause> {
        let must_have_offsets = self.settings.adopts_group && info.ends.values().any(|ends| ends.high > 0);
        if must_have_offsets && cluster.committed(info.ends.keys().copied()).await?.is_empty() {
            return Err(Cause::new(format!(
                "consumer group {} has no offsets for {}; correct its name, or use continue_group to read that topic \
                 from its beginning",
                self.settings.group, self.topic
            )));
        }
        // A `KafkaGroup` checks its offsets when it chooses its start.
        let can_differ = self.settings.group_offsets.is_none() && self.settings.start != Start::GroupOffsets;
        if can_differ && self.settings.checks_group { fetch(cluster, info).await } else { Ok(BTreeMap::new()) }
    }

    /// The offsets that a job must compare with its stored position. An outage does not keep it from resuming.
    pub(super) async fn fetch_to_resume(&self, cluster: &Cluster, info: &TopicInfo, from: &KafkaPosition) -> Committed {
        if !self.may_be_reset(from) || !self.settings.checks_group {
            return BTreeMap::new();
        }
        fetch(cluster, info).await.inspect_err(|error| warn_unchecked(&self.settings.group, error)).unwrap_or_default()
    }

    /// Returns the offsets that contradict `position`: any other start if nothing is `stored`, and else those ahead.
    pub(super) fn compare(
        &mut self,
        offsets: Committed,
        position: &mut KafkaPosition,
        stored: Option<&KafkaPosition>,
    ) -> BTreeMap<i32, i64> {
        let ahead = foreign_ahead(&offsets, position);
        let contradicting = if stored.is_some() { ahead.clone() } else { other_start(&offsets, position) };
        // The source stops at this seek or may ignore these offsets. `foreign_ahead` skips `overridden` ones later.
        position.overridden.extend(ahead);
        if stored.is_some() && matches!(self.next_check, NextCheck::Skip) {
            self.next_check = NextCheck::Use(offsets);
        }
        contradicting
    }

    /// Checks the offsets that `position` will overwrite. Fails if someone has moved them ahead, and warns if back.
    /// `cluster` is `None` while the reader is closed.
    pub(super) async fn check(&mut self, cluster: Option<&Cluster>, position: &KafkaPosition) -> Result<(), Cause> {
        if matches!(self.next_check, NextCheck::Skip) {
            self.next_check = NextCheck::Fetch;
            return Ok(());
        }
        let Some(cluster) = cluster else { return Ok(()) };
        let group = &self.settings.group;
        let mut offsets = match mem::replace(&mut self.next_check, NextCheck::Fetch) {
            NextCheck::Use(offsets) => offsets,
            _ if !self.may_be_reset(position) || cluster.is_group_denied() => return Ok(()),
            _ if Instant::now() < self.paused_until => return Ok(()),
            _ => cluster.committed_now(position.partitions.keys().copied()).await.unwrap_or_else(|error| {
                warn_unchecked(group, &error);
                self.paused_until = Instant::now() + CHECK_PAUSE;
                BTreeMap::new()
            }),
        };
        if !foreign_ahead(&offsets, position).is_empty() {
            // The error is temporary, because only the next seek knows the final position and so the exact remedy.
            let why = format!("another consumer has moved group {group} beyond the job's position");
            return Err(Cause::temporary(why));
        }
        offsets.retain(|partition, offset| offset.is_foreign() && !position.is_before(*partition, offset.next));
        let is_moved_back = offsets.iter().any(|(partition, offset)| position.offset(*partition) != Some(offset.next));
        if is_moved_back {
            match &self.settings.group_offsets {
                Some(of_member) => of_member.report_reset(group),
                None => report_reset(group, offsets.iter().map(|(number, at)| (&*self.topic, *number, at.next))),
            }
        }
        Ok(())
    }

    /// Does not wait. In a `KafkaGroup`, only the group's member may commit, so this hands the offsets to it.
    pub(super) fn commit(&mut self, cluster: Option<&Cluster>, position: &KafkaPosition) {
        if let Some(of_member) = &self.settings.group_offsets {
            position.offsets().for_each(|(partition, next)| of_member.set(&self.topic, partition, next));
        } else if let Some(cluster) = cluster {
            cluster.commit_offsets(position);
            self.last_commit = Some((position.clone(), Instant::now()));
        }
    }

    /// The group has no members, so the brokers delete an offset `offsets.retention.minutes` after its last commit.
    pub(super) async fn recommit(&mut self, cluster: Option<&Cluster>) -> Result<(), Cause> {
        let interval = (self.settings.discovery * RECOMMIT_DISCOVERIES).min(MAX_RECOMMIT_INTERVAL);
        let Some((position, committed_at)) = &mut self.last_commit else { return Ok(()) };
        if committed_at.elapsed() < interval {
            return Ok(());
        }
        // Before the request, so that a read that is cancelled does not repeat it at once.
        *committed_at = Instant::now();
        let position = position.clone();
        self.check(cluster, &position).await?;
        if let Some(cluster) = cluster.filter(|cluster| !cluster.is_group_denied()) {
            cluster.commit_offsets(&position);
        }
        Ok(())
    }

    /// Kafka's tool cannot reset a group that has members, so a `KafkaGroup` checks only the offsets at its start.
    /// `was_reset`: a newly assigned partition had another offset then, which someone else had written.
    fn may_be_reset(&self, position: &KafkaPosition) -> bool {
        let Some(of_member) = &self.settings.group_offsets else { return true };
        position.offsets().any(|(partition, next)| of_member.was_reset(&self.topic, partition, next))
    }
}

async fn fetch(cluster: &Cluster, info: &TopicInfo) -> Result<Committed, Cause> {
    match cluster.committed(info.ends.keys().copied()).await {
        Err(_) if cluster.is_group_denied() => Ok(BTreeMap::new()),
        fetched => fetched,
    }
}

fn warn_unchecked(group: &str, error: &Cause) {
    tracing::warn!(%error, "cannot check whether the offsets of consumer group {group} were changed");
}

/// Stops a new job whose group has the offsets of a `KafkaGroup` that this coordinator does not know.
pub(super) fn reject_group_job(settings: &Settings, topic: &str, offsets: &Committed) -> Result<(), Cause> {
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
