//! Joins the positions of a consumer group's partitions, so that one source can read them all.

use std::collections::BTreeMap;

use ratified_runtime::Cause;

use super::{
    Cluster, KafkaPosition, Partition, Settings, TopicInfo,
    position::{Origin, Split},
    topic::check_losses,
};

/// The position from which to read these partitions. One without a position starts at its oldest record.
pub(crate) async fn join(
    settings: &Settings,
    starts: &BTreeMap<Partition, Option<KafkaPosition>>,
) -> Result<KafkaPosition, Cause> {
    let mut topics = Vec::new();
    for topic in &settings.topics {
        let (_, info) = Cluster::open(settings, topic).await?;
        settings.check_known(&info)?;
        let mut joined = info.empty_position();
        for (number, ends) in &info.ends {
            let from = starts.get(&(topic.clone(), *number)).and_then(Option::as_ref);
            let origin = Origin { split: Split::only(*number), ..info.origin.clone() };
            let own = TopicInfo { origin, count: info.count, ends: [(*number, *ends)].into(), first: BTreeMap::new() };
            let resolved = KafkaPosition::begin(from, &own).map_err(Cause::new)?;
            let position = check_losses(settings, resolved)?;
            // The topic is as recent as its oldest partition. One that has read nothing has missed no delete.
            if !position.anchors.is_empty() {
                joined.caught_up = if joined.anchors.is_empty() {
                    position.caught_up
                } else {
                    joined.caught_up.earlier(position.caught_up)
                };
            }
            joined.overridden.extend(position.overridden);
            joined.partitions.extend(position.partitions);
            joined.anchors.extend(position.anchors);
        }
        topics.push(joined);
    }
    Ok(KafkaPosition::of_topics(topics))
}
