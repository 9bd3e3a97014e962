//! Checks the cluster when the sink opens: the output topics, the sink's internal marker and staging topics, and the
//! brokers' limit on transactions. Creates the internal topics if they are missing.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering},
};

use ratified_runtime::{SinkError, author::blocking};
use rdkafka::{Offset, TopicPartitionList, error::KafkaError as DriverError};

use super::{
    admin::{Admin, TRANSACTION_MAX_TIMEOUT, missing},
    config::{Settings, Staging},
    plain::PlainProducer,
    routing::{Layout, SharedTarget},
    shared,
    topics::{self, Plan, Target},
};
use crate::failure::determinate_error;

/// Which missing internal topics [`open`] creates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum InternalTopics {
    CheckOnly,
    CreateMarkers,
    /// Includes the staging topic, unless rows are staged in files.
    CreateAll,
}

/// Checks every topic, and rejects settings that could lose rows after a decision.
pub(super) async fn open(
    settings: &Settings,
    plain: Arc<PlainProducer>,
    internal: InternalTopics,
) -> Result<Layout, SinkError> {
    let admin = shared::admin(&settings.brokers)?;
    admin.await_first_response(settings.brokers.clone(), settings.markers(), plain).await?;
    let mut markers = admin.find_topic(&settings.markers()).await?;
    // A job that commits directly may have no ACL for the staging topic.
    let stages_in_topic =
        settings.staging.as_ref().map_or(internal == InternalTopics::CreateAll, |set| *set == Staging::Topic);
    let mut staging = if stages_in_topic { admin.find_topic(&settings.staging_topic()).await? } else { None };
    let mut partitions = BTreeMap::new();
    for topic in &settings.topics {
        let found = admin.await_topic(topic).await?.ok_or_else(|| missing(topic))?;
        partitions.insert(topic.as_str(), found.partitions);
    }
    if internal != InternalTopics::CheckOnly && markers.is_none() {
        markers = Some(admin.create_internal_topic(&settings.markers(), Plan::markers).await?);
    }
    if internal == InternalTopics::CreateAll && stages_in_topic && staging.is_none() {
        let plan = |brokers| Plan::staging(brokers, settings.min_retention);
        staging = Some(admin.create_internal_topic(&settings.staging_topic(), plan).await?);
    }
    let existing = [markers.map(|_| settings.markers()), staging.map(|_| settings.staging_topic())];
    let names: Vec<_> = existing.into_iter().flatten().chain(settings.topics.iter().cloned()).collect();
    let mut described = admin.settings(&names).await?;
    admin.require_settings(&names, &described.topics).await?;

    let mut take_configs = |topic: &str| described.topics.remove(topic).unwrap_or_default();
    let mut unreplicated = Vec::new();
    if let Some(found) = markers {
        let topic = settings.markers();
        let configs = take_configs(&topic);
        topics::check_markers(found.partitions, &configs).map_err(|why| unusable_topic(&topic, &why))?;
        unreplicated.extend(topics::has_one_required_replica(&configs).then_some(topic));
    }
    if let Some(found) = staging {
        let topic = settings.staging_topic();
        let configs = take_configs(&topic);
        topics::check_staging(found.partitions, &configs, settings.min_retention)
            .map_err(|why| unusable_topic(&topic, &why))?;
        unreplicated.extend(topics::has_one_required_replica(&configs).then_some(topic));
    }
    let mut targets = Vec::new();
    for (topic, partitions) in partitions {
        let configs = take_configs(topic);
        unreplicated.extend(topics::has_one_required_replica(&configs).then(|| topic.to_owned()));
        targets.push(SharedTarget::new(Target::new(topic, partitions, &configs, &settings.brokers.config())));
    }
    if !unreplicated.is_empty() {
        settings.replication_warning.call_once(|| {
        tracing::warn!(topics = ?unreplicated, "min.insync.replicas is 1, so losing one broker can lose acknowledged rows; raise it to 2");
});
    }
    // Without permission to read the brokers' limit, assume that it equals the sink's own timeout.
    let max_timeout = described.max_timeout.unwrap_or(settings.transaction_timeout);
    if max_timeout < settings.transaction_timeout {
        return Err(SinkError::unusable(format!(
            "transaction_timeout is {:?}, more than the {max_timeout:?} that the brokers allow \
             ({TRANSACTION_MAX_TIMEOUT}); lower it",
            settings.transaction_timeout
        )));
    }
    settings.saw_marker_topic(markers.is_some());
    settings.has_staging_topic.store(staging.is_some(), Ordering::Relaxed);
    Ok(Layout { targets, max_timeout })
}

/// Returns the cluster's id, or `None` if the brokers have none.
pub(super) async fn id(settings: &Settings, plain: Arc<PlainProducer>) -> Result<Option<String>, SinkError> {
    let admin = shared::admin(&settings.brokers)?;
    admin.await_first_response(settings.brokers.clone(), settings.markers(), plain).await?;
    let client = admin.client()?;
    let timeout = admin.timeout;
    blocking(move || Ok(client.inner().fetch_cluster_id(timeout))).await
}

/// Removes the staged rows of a partition below an offset.
pub(super) async fn remove_below(settings: &Settings, partition: i32, offset: i64) -> Result<(), SinkError> {
    let admin = Admin::connect(&settings.brokers)?;
    let topic = settings.staging_topic();
    let doing = format!("delete records from {topic} [{partition}]");
    let failed = |error: &DriverError| determinate_error(&doing, error);
    let mut below = TopicPartitionList::new();
    below.add_partition_offset(&topic, partition, Offset::Offset(offset)).map_err(|error| failed(&error))?;
    let removed = admin.client()?.delete_records(&below, &admin.options()).await.map_err(|error| failed(&error))?;
    removed.elements().iter().try_for_each(|one| one.error()).map_err(|error| failed(&error))
}

fn unusable_topic(topic: &str, why: &str) -> SinkError {
    SinkError::unusable(format!("Kafka topic {topic} cannot be used: {why}"))
}
