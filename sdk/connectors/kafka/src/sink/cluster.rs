//! Checks the topics and the brokers' transaction limit when the sink opens, and creates missing internal topics.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering},
};

use ratified_runtime::SinkError;

use super::{
    admin::{Admin, TRANSACTION_MAX_TIMEOUT, missing},
    config::{Settings, Staging},
    plain::PlainProducer,
    routing::{Layout, SharedTarget},
    topics::{self, Plan, Target},
};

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
    let admin = Admin::shared(&settings.brokers)?;
    admin.await_first_response(settings.brokers.clone(), settings.markers(), plain).await?;
    let marker_topic = settings.markers();
    let staging_topic = settings.staging_topic();
    let stages_in_topic = match &settings.staging {
        Some(staging) => *staging == Staging::Topic,
        // A job that commits directly may have no ACL for the staging topic.
        None => internal == InternalTopics::CreateAll,
    };

    // The output topics must exist before anything is created.
    let mut markers = admin.find_topic(&marker_topic).await?;
    let mut staging = if stages_in_topic { admin.find_topic(&staging_topic).await? } else { None };
    let mut outputs = BTreeMap::new();
    for topic in &settings.topics {
        outputs.insert(topic, admin.await_topic(topic).await?.ok_or_else(|| missing(topic))?);
    }
    if internal != InternalTopics::CheckOnly && markers.is_none() {
        markers = Some(admin.create_internal_topic(&marker_topic, Plan::markers).await?);
    }
    if internal == InternalTopics::CreateAll && stages_in_topic && staging.is_none() {
        let plan = |brokers| Plan::staging(brokers, settings.min_retention);
        staging = Some(admin.create_internal_topic(&staging_topic, plan).await?);
    }

    let existing = [markers.map(|_| marker_topic.clone()), staging.map(|_| staging_topic.clone())];
    let names: Vec<_> = existing.into_iter().flatten().chain(settings.topics.iter().cloned()).collect();
    let mut described = admin.settings(&names).await?;
    let max_timeout = admin.max_transaction_timeout().await;
    admin.require_settings(&names, &described).await?;
    let mut unreplicated = Vec::new();
    let mut take_configs = |topic: &str| {
        let configs = described.remove(topic).unwrap_or_default();
        if topics::has_one_required_replica(&configs) {
            unreplicated.push(topic.to_owned());
        }
        configs
    };
    if let Some(partitions) = markers {
        let configs = take_configs(&marker_topic);
        topics::check_markers(partitions, &configs).map_err(|why| unusable_topic(&marker_topic, &why))?;
    }
    if let Some(partitions) = staging {
        topics::check_staging(partitions, &take_configs(&staging_topic), settings.min_retention)
            .map_err(|why| unusable_topic(&staging_topic, &why))?;
    }
    let mut targets = Vec::new();
    for (topic, partitions) in outputs {
        let target = Target::new(topic, partitions, &take_configs(topic), &settings.brokers.config());
        targets.push(SharedTarget::new(target));
    }
    if !unreplicated.is_empty() {
        settings.replication_warning.call_once(|| {
            tracing::warn!(
                topics = ?unreplicated,
                "min.insync.replicas is 1, so losing one broker can lose acknowledged rows; raise it to 2"
            );
        });
    }
    // Without permission to read the brokers' limit, assume that it equals the sink's own timeout.
    let max_timeout = max_timeout.unwrap_or(settings.transaction_timeout);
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

pub(super) async fn id(settings: &Settings, plain: Arc<PlainProducer>) -> Result<Option<String>, SinkError> {
    let admin = Admin::shared(&settings.brokers)?;
    admin.await_first_response(settings.brokers.clone(), settings.markers(), plain).await?;
    admin.cluster_id().await
}

fn unusable_topic(topic: &str, why: &str) -> SinkError {
    SinkError::unusable(format!("Kafka topic {topic} cannot be used: {why}"))
}
