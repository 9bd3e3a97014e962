//! Computes the positions for the commands `seek` and `accept`. The *handover* carries a position between a
//! `KafkaSource` and a `KafkaGroup` of one name. A reader's `pinned` position is its start if none is stored.

use std::{collections::BTreeMap, sync::Arc};

use ratified_runtime::{
    Cause,
    job::{Relocate, Relocation},
};

use super::{
    Cluster, KafkaPosition, KafkaSource, Partition, Start, StartAt, TopicInfo,
    caught_up::CaughtUp,
    offsets::{foreign_ahead, parse_offsets},
    position::{Ends, Resolved, summarize_losses},
    tombstones::OldOffsets,
    topic::{TopicReader, resolve},
};

/// The target that keeps the newest position committed under the job's name.
pub(crate) const COMMITTED: &str = "committed";

enum Target {
    /// In every partition.
    All(Start),
    Offsets(BTreeMap<Partition, i64>),
    Committed,
}

/// The move in one topic.
#[derive(Debug, PartialEq, Eq)]
struct Moved {
    position: KafkaPosition,
    /// Describes the move to the operator.
    effect: String,
    /// Whether the job may read records again.
    repeats: bool,
}

impl KafkaSource {
    pub(super) async fn plan_relocation(
        &self,
        request: &Relocate,
        committed: Option<&KafkaPosition>,
    ) -> Result<Option<Relocation<KafkaPosition>>, Cause> {
        let target = match request {
            Relocate::PastLoss => return self.past_loss(committed).await,
            Relocate::PastFailure => return Ok(None),
            Relocate::Start => Target::All(Start::Earliest),
            Relocate::End => Target::All(Start::Latest),
            Relocate::Time(time) => Target::All(StartAt::Timestamp(*time).into()),
            Relocate::At(text) if text == COMMITTED => Target::Committed,
            Relocate::At(text) => Target::Offsets(self.own_offsets(text)?),
            _ => return Err(Cause::new("a Kafka source can seek to the start, the end, a time or offsets")),
        };
        if let Some(stored) = committed
            && matches!(target, Target::Offsets(_) | Target::Committed)
        {
            self.handover.check_return(stored)?; // Fails if the position has moved to another group.
        }
        let mut moves = Vec::new();
        for reader in &self.readers {
            moves.extend(self.seek_topic(reader, &target, committed).await?);
        }
        if moves.is_empty() && matches!(target, Target::Committed) {
            return Ok(Some(Relocation::back(None, "has no position yet, and starts like a new job")));
        }
        Ok(combine(moves, committed))
    }

    fn own_offsets(&self, text: &str) -> Result<BTreeMap<Partition, i64>, Cause> {
        let offsets = parse_offsets(text).map_err(Cause::new)?;
        // A group checks the names against all its topics.
        let is_known = |topic| self.settings.group_offsets.is_some() || self.settings.topics.contains(topic);
        match offsets.keys().find(|(topic, _)| !is_known(topic)) {
            Some((topic, _)) => Err(Cause::new(format!("the job does not read the topic {topic}; check the name"))),
            None => Ok(offsets),
        }
    }

    /// Returns the move in one topic, or `None` if the command leaves the topic alone.
    async fn seek_topic(
        &self,
        reader: &TopicReader,
        target: &Target,
        committed: Option<&KafkaPosition>,
    ) -> Result<Option<Moved>, Cause> {
        let topic = &reader.topic;
        let mut offsets = BTreeMap::new();
        if let Target::Offsets(named) = target {
            let own = named.iter().filter(|((name, _), _)| name == topic);
            offsets.extend(own.map(|((_, partition), next)| (*partition, *next)));
        }
        // In a consumer group, each partition's source gets the offsets of all partitions.
        let split = self.settings.split;
        let is_named = offsets.keys().any(|partition| !split.is_one_partition() || split.contains(*partition));
        // A move between a source and a group stores the position of every topic.
        let is_handover = committed.is_some_and(|stored| stored.moved_to.is_some()) || self.handover.is_pending();
        if matches!(target, Target::Offsets(_)) && !is_named && !is_handover {
            return Ok(None);
        }
        let (cluster, mut info) = Cluster::open(&self.settings, topic).await?;
        let own = committed.and_then(|stored| stored.topic(topic)).or(reader.pinned.as_ref());
        let from = self.handover.inherit(own, &info); // Offsets that were handed over replace those of `own`.
        if let Target::All(start) = target {
            info.first = start.offsets(&cluster, &info).await?;
            info.pin_all(); // The remaining partitions start at their oldest offset.
            offsets = info.first.clone();
        } else if !is_named {
            let effect = format!("keeps the committed offsets of {topic}");
            return Ok(from.map(|position| Moved { position, effect, repeats: false }));
        }
        if from.is_none() {
            // The partitions without an offset begin where the program says.
            info.first = self.settings.start.offsets(&cluster, &info).await?;
        }
        let mut moved = seek(from, &info, &offsets).map_err(Cause::new)?;
        // The operator's choice overrides the offsets of other consumers. A job that cannot read its group does not
        // stop at those either.
        let partitions = offsets.keys().copied().filter(|partition| info.ends.contains_key(partition));
        let in_group = cluster.committed(partitions).await.unwrap_or_default();
        let ahead = foreign_ahead(&in_group, &moved.position);
        moved.position.overridden.extend(ahead);
        Ok(Some(moved))
    }

    async fn past_loss(&self, committed: Option<&KafkaPosition>) -> Result<Option<Relocation<KafkaPosition>>, Cause> {
        if let Some(stored) = committed {
            // A position of other topics is a mistake, and no loss.
            stored.other_topics(&self.settings.topics).map_err(Cause::new)?;
        }
        let mut moves = Vec::new();
        for reader in &self.readers {
            let from = committed.and_then(|stored| stored.topic(&reader.topic)).or(reader.pinned.as_ref());
            moves.extend(self.pass_loss_in(&reader.topic, from).await?);
        }
        Ok(combine(moves, committed))
    }

    async fn pass_loss_in(&self, topic: &Arc<str>, from: Option<&KafkaPosition>) -> Result<Option<Moved>, Cause> {
        let (cluster, info, Resolved { mut position, mut losses }) = resolve(&self.settings, topic, from).await?;
        // In a compacted topic, unread offsets whose tombstones may have expired count as a loss too.
        let old_offsets = OldOffsets::find(&self.settings, &cluster, &info, &position).await;
        if !old_offsets.is_empty() {
            losses.push(old_offsets.describe(topic));
            position.caught_up = CaughtUp::ACCEPTED;
        }
        if losses.is_empty() {
            return Ok(None);
        }
        let mut from = from.cloned();
        let mut truncated = BTreeMap::new();
        if let Some(from) = &mut from {
            truncated = keep_truncated(from, &mut position, &info);
            // Offsets that no longer exist are not repeated.
            from.partitions.extend(&truncated);
        }
        let (change, repeats) = describe(from.as_ref(), &position);
        let mut effect = format!("{}, so the job {change}", summarize_losses(&losses));
        if !truncated.is_empty() {
            let offsets: Vec<_> =
                truncated.iter().map(|(partition, next)| format!("{topic}:{partition}={next}")).collect();
            effect += &format!(
                ". It continues at {}, without any records that were written before that since the truncation. If you \
                 know where the log was cut, give those offsets to the seek command instead",
                offsets.join(",")
            );
        }
        Ok(Some(Moved { position, effect, repeats }))
    }
}

/// `to` restarts a truncated partition at its oldest record, which would repeat committed output. This keeps the
/// partition at its offset instead, or at its end if that is earlier. Returns those partitions and offsets.
fn keep_truncated(from: &KafkaPosition, to: &mut KafkaPosition, info: &TopicInfo) -> BTreeMap<i32, i64> {
    let is_same_topic = from.origin.is_same_log(&info.origin)
        && from.offsets().all(|(partition, _)| info.ends.contains_key(&partition));
    let mut kept = BTreeMap::new();
    for (partition, next) in from.offsets() {
        if is_same_topic
            && to.is_before(partition, next)
            && let Some(ends) = info.ends.get(&partition)
        {
            to.restart(partition, next.min(ends.high));
            kept.insert(partition, next.min(ends.high));
        }
    }
    kept
}

fn combine(moves: Vec<Moved>, committed: Option<&KafkaPosition>) -> Option<Relocation<KafkaPosition>> {
    if moves.is_empty() {
        return None;
    }
    let effect = moves.iter().map(|moved| moved.effect.as_str()).collect::<Vec<_>>().join("; ");
    let repeats = moves.iter().any(|moved| moved.repeats);
    let mut topics: Vec<_> = moves.into_iter().map(|moved| moved.position).collect();
    for stored in committed.map(KafkaPosition::by_topic).unwrap_or_default() {
        if topics.iter().all(|moved| moved.origin.topic != stored.origin.topic) {
            topics.push(stored.clone());
        }
    }
    let position = KafkaPosition::of_topics(topics);
    Some(if repeats { Relocation::back(position, effect) } else { Relocation::forward(position, effect) })
}

/// Moves the partitions in `offsets` that belong to the split.
fn seek(from: Option<KafkaPosition>, info: &TopicInfo, offsets: &BTreeMap<i32, i64>) -> Result<Moved, String> {
    let topic = &info.origin.topic;
    let is_complete = info.ends.keys().all(|partition| offsets.contains_key(partition));
    let is_valid =
        |from: &KafkaPosition| from.origin.split == info.origin.split && from.origin.is_same_log(&info.origin);
    let mut position = match &from {
        _ if is_complete => info.empty_position(),
        Some(from) if is_valid(from) => from.clone(),
        Some(_) => {
            return Err(format!("the stored offsets do not belong to the present {topic}; name all its partitions"));
        }
        None => KafkaPosition::begin(None, info)?.position,
    };
    for (partition, next) in offsets.iter().filter(|(partition, _)| !is_of_other_split(info, **partition)) {
        match info.ends.get(partition) {
            Some(Ends { low, high }) if (low..=high).contains(&next) => position.restart(*partition, *next),
            Some(Ends { low, high }) => {
                return Err(format!("{topic} [{partition}] has no offset {next}; choose one in {low}..={high}"));
            }
            None => return Err(format!("{topic} has no partition {partition}; check the number")),
        }
    }
    position.check_size()?;
    let (effect, repeats) = describe(from.as_ref(), &position);
    Ok(Moved { position, effect, repeats })
}

/// Whether another split reads the partition. In a consumer group, the command has already checked that it exists.
fn is_of_other_split(info: &TopicInfo, partition: i32) -> bool {
    let split = info.origin.split;
    !split.contains(partition) && (split.is_one_partition() || (0..info.count.unwrap_or(0)).contains(&partition))
}

/// Describes how many offsets a move skips and repeats, and returns whether it may repeat any. Offsets include
/// transaction markers.
fn describe(from: Option<&KafkaPosition>, to: &KafkaPosition) -> (String, bool) {
    let topic = &to.origin.topic;
    let Some(from) = from else { return (format!("sets the first position in {topic}"), false) };
    if from.origin.cluster_id != to.origin.cluster_id || from.origin.split != to.origin.split {
        return (format!("replaces a position from another cluster or split of {topic}, which may repeat input"), true);
    } else if !from.origin.is_same_log(&to.origin) {
        return (format!("reads the recreated topic {topic}"), false);
    }
    let steps = || to.offsets().map(|(partition, next)| next - from.offset(partition).unwrap_or(0));
    let skipped: i64 = steps().filter(|step| *step > 0).sum();
    let repeated: i64 = steps().filter(|step| *step < 0).map(i64::abs).sum();
    (format!("skips {skipped} and repeats {repeated} offsets of {topic}"), repeated > 0)
}

#[cfg(test)]
mod tests {
    use super::{
        super::position::{Origin, Split},
        *,
    };

    /// Partitions 0 and 2 of three.
    fn topic_info() -> TopicInfo {
        let split = Split::new(0, 2).unwrap();
        let origin = Origin { topic: "t".to_owned(), topic_id: Some("T".to_owned()), cluster_id: None, split };
        let ends = [(0, Ends { low: 2, high: 9 }), (2, Ends { low: 0, high: 9 })].into();
        TopicInfo { origin, count: Some(3), ends, first: BTreeMap::new() }
    }

    fn stored() -> KafkaPosition {
        KafkaPosition { origin: topic_info().origin, partitions: [(0, 5), (2, 5)].into(), ..KafkaPosition::default() }
    }

    #[test]
    fn a_seek_moves_only_the_named_partitions_of_its_split_and_counts_the_difference() {
        let moved = seek(Some(stored()), &topic_info(), &[(0, 2), (1, 77)].into()).unwrap();
        assert_eq!(moved.position.partitions, [(0, 2), (2, 5)].into());
        assert_eq!((moved.effect.as_str(), moved.repeats), ("skips 0 and repeats 3 offsets of t", true));
        assert_eq!(seek(None, &topic_info(), &[(2, 9)].into()).unwrap().position.partitions, [(0, 2), (2, 9)].into());
        for (offsets, error) in [((0, 1), "no offset 1"), ((0, 10), "no offset 10"), ((3, 0), "no partition 3")] {
            assert!(seek(Some(stored()), &topic_info(), &[offsets].into()).unwrap_err().contains(error), "{error}");
        }
    }

    #[test]
    fn accepting_a_truncation_repeats_no_committed_record() {
        let from = KafkaPosition { partitions: [(0, 12), (2, 5)].into(), ..stored() };
        let restarted = KafkaPosition { partitions: [(0, 2), (2, 0)].into(), ..stored() };
        let mut to = restarted.clone();
        assert_eq!(keep_truncated(&from, &mut to, &topic_info()), [(0, 9), (2, 5)].into());
        assert_eq!(to.partitions, [(0, 9), (2, 5)].into());
        let mut recreated = topic_info();
        recreated.origin.topic_id = Some("new".to_owned());
        assert_eq!(keep_truncated(&from, &mut restarted.clone(), &recreated), [].into());
    }

    #[test]
    fn a_seek_in_a_recreated_topic_must_name_every_partition() {
        let mut old = stored();
        old.origin.topic_id = Some("old".to_owned());
        assert!(
            seek(Some(old.clone()), &topic_info(), &[(0, 2)].into()).unwrap_err().contains("name all its partitions")
        );
        let moved = seek(Some(old), &topic_info(), &[(0, 2), (2, 0)].into()).unwrap();
        assert_eq!((moved.position.origin, moved.repeats), (topic_info().origin, false));
    }
}
