//! The checks that a process of a `KafkaGroup` job makes before it joins the consumer group.

use ratified_runtime::{RuntimeError, job::JobError, spi::Runner};

use super::{
    errors::invalid,
    identity::{self, Identity},
    roster::Roster,
};
use crate::source::{Cluster, GroupOffsets, Partition, Settings};

/// What a process knows of its group once it may join.
pub(super) struct Admitted {
    pub(super) identity: Identity,
    pub(super) offsets: GroupOffsets,
    pub(super) partitions: Vec<Partition>,
}

/// Checks that the group is not another job's, before anything is written. Sets `is_bad_deploy` if a check fails while
/// other copies are working. A new process then exits, and does not wait for an operator.
pub(crate) async fn admit<S>(
    job: &Runner<S>,
    settings: &Settings,
    is_bad_deploy: &mut bool,
) -> Result<Admitted, JobError> {
    let api = job.coordinator();
    let group = &*settings.group;
    let roster = Roster::load(api, group).await.map_err(RuntimeError::from)?;
    let store = api.known_store().ok_or_else(|| invalid("the coordinator did not report its store; check its URL"))?;
    let mut offsets = Vec::new();
    let mut members = Vec::new();
    let mut partitions = Vec::new();
    for topic in &settings.topics {
        let cluster = Cluster::connect(settings, topic).await.map_err(JobError::Source)?;
        let count = cluster.count().await.map_err(JobError::Source)?;
        partitions.extend((0..count).map(|number| (topic.clone(), number)));
        let found = cluster.committed(0..count).await.map_err(JobError::Source)?;
        offsets.extend(found.into_iter().map(|(number, offset)| ((topic.clone(), number), offset)));
        if Some(topic) == settings.topics.last() {
            // One unreachable broker fails this request, and must not keep the job down. The member repeats the check.
            members = cluster.members().await.unwrap_or_else(|error| {
                tracing::warn!(%error, "cannot check whether another job uses the consumer group");
                Vec::new()
            });
        }
    }
    let identity =
        Identity::new(store.cluster_id().to_string(), job.destination(), roster.has_positions(&settings.topics))
            .with_id(job.destination_id().await?.as_deref())
            .with_targets(&job.target_ids().await?);
    identity.check_joining(group, &members).inspect_err(|_| *is_bad_deploy = true).map_err(invalid)?;
    // A tagged member has a job's identity in its `client.id`, so it is a working copy of this job. Without one, only
    // the metadata of the group's offsets shows whose group this is.
    if members.iter().any(identity::is_tagged) {
        job.check_sinks().await.inspect_err(|_| *is_bad_deploy = true)?;
    } else {
        offsets.iter().try_for_each(|(_, offset)| identity.check_offset(group, offset)).map_err(invalid)?;
    }
    // Offsets that no `KafkaGroup` wrote are later reported as a reset, unless an untagged member may be their writer.
    if !members.iter().all(identity::is_tagged) {
        offsets.clear();
    }
    let reset = offsets.into_iter().filter(|(_, offset)| offset.is_foreign() || offset.is_of_source());
    let reset = reset.map(|(partition, offset)| (partition, offset.next)).collect();
    Ok(Admitted { identity, offsets: GroupOffsets::with_reset(reset), partitions })
}
