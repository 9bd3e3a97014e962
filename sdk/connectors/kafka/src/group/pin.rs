//! Stores each topic's [plan](super::plan), the offsets at which the group starts, at the coordinator. If several
//! copies of a job start together, only one can commit a plan, so all use the same one.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use ratified_runtime::{
    ClientName, CoordinatorApi, RuntimeError,
    job::{JobError, decode_position, encode_position},
    spi::{RetryDelays, SplitPositions, StoredPosition},
};

use super::{
    errors::{invalid, is_fenced, newer_source},
    names::plan_client,
    plan::{Plan, Plans},
    roster::Roster,
    store::{self, PositionStore, commit, position},
    traces::reject_source,
};
use crate::{
    attempts::jittered,
    source::{Cluster, KafkaPosition, MAX_SPLIT_PARTITIONS, Settings, Start, TopicInfo, seek_command, unreleased},
};

const DELAYS: RetryDelays = RetryDelays { first: Duration::from_millis(250), longest: Duration::from_secs(30) };
/// Keeps a plan within a transaction's payload.
const MAX_PINNED_PARTITIONS: usize = 3000;

/// A job with fixed splits that the group continues.
struct Predecessor {
    store: PositionStore,
    /// Its last position, marked as moved so that it cannot run again. `has_moved` is whether that is stored already.
    moved: KafkaPosition,
    has_moved: bool,
}

/// Returns the plans of all topics, and creates the missing ones. `predecessors` are the clients in `migrate_from`.
pub(super) async fn load_or_create(
    api: &CoordinatorApi,
    positions: &SplitPositions,
    settings: &Settings,
    predecessors: &BTreeSet<ClientName>,
) -> Result<Plans, JobError> {
    let mut retries = 0;
    loop {
        match attempt(api, positions, settings, predecessors).await {
            Err(error) if is_fenced(&error) => {}
            result => return result,
        }
        tokio::time::sleep(jittered(DELAYS.without_jitter(retries))).await;
        retries += 1;
    }
}

async fn attempt(
    api: &CoordinatorApi,
    positions: &SplitPositions,
    settings: &Settings,
    predecessors: &BTreeSet<ClientName>,
) -> Result<Plans, JobError> {
    let (plans, absent) = load(api, positions, settings).await?;
    let roster = Roster::load(api, &settings.group).await.map_err(RuntimeError::from)?;
    let roster = roster.with_sources(positions).await?;
    // A source with newer commits stops the group, unless this first start takes its position through `migrate_from`.
    let is_migrating = |client: &ClientName| {
        !absent.is_empty() && predecessors.contains(client) && !roster.has_positions(&settings.topics)
    };
    if let Some(client) = roster.newer_sources(&settings.topics).iter().find(|client| !is_migrating(client)) {
        return Err(invalid(newer_source(client)));
    }
    if absent.is_empty() {
        return Ok(plans);
    }
    let created = match create(api, positions, settings, &roster, predecessors, absent).await {
        Err(error) if is_fenced(&error) || matches!(error, JobError::Runtime(RuntimeError::Coordinator(_))) => {
            return Err(error);
        }
        created => created,
    };
    // `create` also fails if another copy has started in the meantime. Its error counts only if a plan is still absent.
    let (plans, absent) = load(api, positions, settings).await?;
    if absent.is_empty() { Ok(plans) } else { created.map(|()| plans) }
}

/// The topics without a plan, with their clients.
type Absent = Vec<(Arc<str>, StoredPosition<Plan>)>;

async fn load(
    api: &CoordinatorApi,
    positions: &SplitPositions,
    settings: &Settings,
) -> Result<(Plans, Absent), JobError> {
    let mut plans = Plans::new();
    let mut absent = Vec::new();
    for topic in &settings.topics {
        let client = plan_client(&settings.group, topic)?;
        let mut stored = positions.read::<Plan>(&client).await?;
        if !stored.is_settled {
            // Opening acknowledges the commit of a copy that has crashed.
            store::open(api, client.clone(), true).await?.close().await?;
            stored = positions.read(&client).await?;
        }
        match stored.position.take() {
            Some(plan) => drop(plans.insert(topic.clone(), plan)),
            None => absent.push((topic.clone(), stored)),
        }
    }
    Ok((plans, absent))
}

/// The plans that exist, without creating a client.
pub(super) async fn stored(api: &CoordinatorApi, roster: &Roster, topics: &[Arc<str>]) -> Result<Plans, JobError> {
    let mut plans = Plans::new();
    for topic in topics.iter().filter(|topic| roster.plan_commit(topic).is_some()) {
        let store = store::open(api, plan_client(&roster.group, topic)?, true).await?;
        if let Some(position) = position(&store) {
            plans.insert(topic.clone(), decode_position(position)?);
        }
    }
    Ok(plans)
}

async fn create(
    api: &CoordinatorApi,
    store: &SplitPositions,
    settings: &Settings,
    roster: &Roster,
    clients: &BTreeSet<ClientName>,
    absent: Absent,
) -> Result<(), JobError> {
    if clients.is_empty() && roster.is_new(&settings.topics) {
        reject_source(store, settings).await?;
    }
    let mut predecessors = Vec::new();
    let mut plans = Vec::new();
    for client in clients {
        predecessors.push(open_predecessor(api, settings, client).await?);
    }
    let positions: Vec<_> = predecessors.iter().map(|one| one.moved.clone()).collect();
    for (topic, seen) in absent {
        let has_positions = roster.has_positions(std::slice::from_ref(&topic));
        plans.push((seen, plan(settings, &topic, &positions, has_positions).await?));
    }
    // The predecessors first: none may commit once a plan holds its position. After a crash in between, the next
    // attempt reads the moved positions.
    for Predecessor { store, moved, .. } in predecessors.into_iter().filter(|one| !one.has_moved) {
        commit(store, &encode_position(&moved)?).await?;
    }
    for (seen, plan) in plans {
        store.replace(&seen, plan, "").await?;
    }
    Ok(())
}

/// Chooses the start of each partition. `has_positions` is whether any of them has already committed.
async fn plan(
    settings: &Settings,
    topic: &Arc<str>,
    predecessors: &[KafkaPosition],
    has_positions: bool,
) -> Result<Plan, JobError> {
    let (cluster, mut info) = Cluster::open(settings, topic).await.map_err(JobError::Source)?;
    info.first = settings.start.offsets(&cluster, &info).await.map_err(JobError::Source)?;
    let splits: Vec<_> = predecessors.iter().filter_map(|position| position.topic(topic)).collect();
    if splits.is_empty() && settings.start != Start::GroupOffsets && !has_positions {
        reject_unknown_offsets(settings, topic, &cluster, &info).await?;
    }
    if settings.start == Start::Latest && has_positions {
        // The plan was lost with the coordinator's store. A partition without output must not skip what has arrived
        // since.
        for (partition, offset) in cluster.committed(info.ends.keys().copied()).await.map_err(JobError::Source)? {
            info.first.entry(partition).and_modify(|first| *first = offset.next.min(*first));
        }
    }
    let unpinned = Plan::new(&info);
    info.pin_all();
    let mut plan = Plan::new(&info);
    let unstarted = predecessors.iter().filter(|position| position.by_topic().is_empty()).count();
    plan.adopt(&splits, unstarted).map_err(invalid)?;
    let mut plan = plan.compacted();
    if plan.start.partitions.len() > MAX_PINNED_PARTITIONS && splits.is_empty() {
        // Each partition then commits its start when it is first assigned.
        plan = unpinned;
    }
    if plan.start.partitions.len() > MAX_PINNED_PARTITIONS {
        return Err(invalid(format!(
            "cannot store start offsets for more than {MAX_PINNED_PARTITIONS} partitions of {topic}; use fixed splits"
        )));
    }
    if plan.start.partitions.len() > MAX_SPLIT_PARTITIONS {
        plan.start.anchors.clear();
    }
    Ok(plan)
}

async fn reject_unknown_offsets(
    settings: &Settings,
    topic: &str,
    cluster: &Cluster,
    info: &TopicInfo,
) -> Result<(), JobError> {
    let offsets = unreleased(&cluster.committed(info.ends.keys().copied()).await.map_err(JobError::Source)?);
    if offsets.is_empty() {
        return Ok(());
    }
    Err(invalid(format!(
        "the consumer group {} has offsets in {topic}, but this coordinator has no record of its start. Check the \
         coordinator's URL and store. To replace a consumer that was stopped gracefully, use {}. To read everything, \
         use `seek --to start`",
        settings.group,
        seek_command(offsets.iter().map(|(partition, next)| (topic, *partition, *next)))
    )))
}

async fn open_predecessor(
    api: &CoordinatorApi,
    settings: &Settings,
    client: &ClientName,
) -> Result<Predecessor, JobError> {
    let cannot = |why: &str| invalid(format!("cannot migrate from {client}: {why}"));
    let store = match store::open(api, client.clone(), false).await {
        Err(RuntimeError::ClientUnknown { .. }) => {
            return Err(cannot("the coordinator has no such client; check the name"));
        }
        opened => opened?,
    };
    let last = position(&store).map(decode_position::<KafkaPosition>).transpose();
    let last = last.map_err(|why| cannot(&format!("only a Kafka job without transform state can move ({why})")))?;
    if let Some(last) = &last {
        match &last.moved_to {
            Some(group) if **group != *settings.group => {
                return Err(cannot(&format!("it has already moved to {group}")));
            }
            None if settings.topics.iter().all(|topic| last.topic(topic).is_none()) => {
                return Err(cannot("it reads none of the group's topics; check the name"));
            }
            _ => {}
        }
    }
    let has_moved = last.as_ref().is_some_and(|last| last.moved_to.is_some());
    Ok(Predecessor { store, has_moved, moved: KafkaPosition::moved(last.as_ref(), &settings.group) })
}
