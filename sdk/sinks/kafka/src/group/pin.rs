//! Stores each topic's plan at the coordinator. Workers that start together fence each other until one has committed it,
//! so all use the same plan.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use ratified_runtime::{
    ClientName, ClientQuery, CoordinatorApi, RuntimeError,
    job::{JobError, decode_position, encode_position},
};

use super::{
    invalid, jittered, parse_client,
    plan::{PLAN_SUFFIX, Plan, Plans, client_name},
    store::{self, PositionStore},
};
use crate::{
    KafkaPosition, MAX_SPLIT_PARTITIONS,
    source::{Settings, cluster::Cluster, start::Start},
};

const FIRST_DELAY: Duration = Duration::from_millis(250);
const MAX_DELAY: Duration = Duration::from_secs(30);
/// Keeps a plan within a transaction's payload.
const MAX_PINNED_PARTITIONS: usize = 3000;

/// A job with fixed splits that the group continues.
struct Predecessor {
    store: PositionStore,
    moved: KafkaPosition,
}

pub(super) async fn load_or_create(
    api: &CoordinatorApi,
    settings: &Settings,
    predecessors: &BTreeSet<ClientName>,
) -> Result<Plans, JobError> {
    let mut delay = FIRST_DELAY;
    loop {
        match attempt(api, settings, predecessors).await {
            Err(JobError::Runtime(RuntimeError::Fenced { .. } | RuntimeError::Contended { .. })) => {}
            result => return result,
        }
        tokio::time::sleep(jittered(delay)).await;
        delay = MAX_DELAY.min(delay * 2);
    }
}

async fn attempt(
    api: &CoordinatorApi,
    settings: &Settings,
    predecessors: &BTreeSet<ClientName>,
) -> Result<Plans, JobError> {
    let (plans, absent) = load(api, settings).await?;
    if absent.is_empty() {
        // The member alone would retry a wrong password forever.
        for topic in settings.topics.iter().take(1) {
            Cluster::open(settings, topic).await.map_err(JobError::Source)?;
        }
        return Ok(plans);
    }
    let created = create(api, settings, predecessors, absent).await;
    if let Err(error @ JobError::Runtime(RuntimeError::Fenced { .. } | RuntimeError::Coordinator(_))) = created {
        return Err(error);
    }
    // A check can also fail because another worker has started in the meantime.
    let (plans, absent) = load(api, settings).await?;
    if absent.is_empty() { Ok(plans) } else { created.map(|()| plans) }
}

/// The stored plans, and the open clients of the topics that have none.
async fn load(api: &CoordinatorApi, settings: &Settings) -> Result<(Plans, Vec<(Arc<str>, PositionStore)>), JobError> {
    let (mut plans, mut absent) = (Plans::new(), Vec::new());
    for topic in &settings.topics {
        let store = store::open(api, parse_client(&client_name(&settings.group, topic, PLAN_SUFFIX))?, true).await?;
        match store.position() {
            Some(stored) => drop(plans.insert(topic.clone(), decode_position(stored)?)),
            None => absent.push((topic.clone(), store)),
        }
    }
    Ok((plans, absent))
}

async fn create(
    api: &CoordinatorApi,
    settings: &Settings,
    clients: &BTreeSet<ClientName>,
    absent: Vec<(Arc<str>, PositionStore)>,
) -> Result<(), JobError> {
    reject_unlisted_predecessor(api, &settings.group, clients).await?;
    let (mut predecessors, mut plans) = (Vec::new(), Vec::new());
    for client in clients {
        predecessors.push(open_predecessor(api, settings, client).await?);
    }
    let positions: Vec<_> = predecessors.iter().map(|one| one.moved.clone()).collect();
    for (topic, store) in absent {
        plans.push((store, encode_position(&plan(settings, &topic, &positions).await?)?));
    }
    // The predecessors first: none may commit once a plan holds its position. After a crash in between, the next attempt
    // reads the moved positions.
    for Predecessor { store, moved } in predecessors {
        commit(store, &encode_position(&moved)?).await?;
    }
    for (store, plan) in plans {
        commit(store, &plan).await?;
    }
    Ok(())
}

async fn commit(mut store: PositionStore, position: &[u8]) -> Result<(), RuntimeError> {
    store.commit(position).await?;
    store.close().await
}

async fn plan(settings: &Settings, topic: &Arc<str>, predecessors: &[KafkaPosition]) -> Result<Plan, JobError> {
    let (cluster, mut look) = Cluster::open(settings, topic).await.map_err(JobError::Source)?;
    look.first = settings.start.offsets(&cluster, &look).await.map_err(JobError::Source)?;
    let splits: Vec<_> = predecessors.iter().filter_map(|position| position.topic(topic)).collect();
    let is_new = splits.is_empty() && settings.start != Start::GroupOffsets;
    if is_new && !cluster.committed(&look).await.map_err(JobError::Source)?.is_empty() {
        return Err(invalid(format!(
            "the consumer group {} has offsets in {topic}, but this coordinator has no record of its start. Check the \
             coordinator's URL and store. Use migrate_from to replace a Ratified job, continue_group to replace another \
             consumer, or a new job name to start over",
            settings.group
        )));
    }
    let mut plan = Plan::new(&look);
    let unstarted = predecessors.iter().filter(|position| position.by_topic().is_empty()).count();
    plan.adopt(&splits, unstarted).map_err(invalid)?;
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
    let last = store.position().map(decode_position::<KafkaPosition>).transpose();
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
    Ok(Predecessor { store, moved: KafkaPosition::moved(last.as_ref(), &settings.group) })
}

/// Catches a job whose source was replaced by a group without `migrate_from`, which would repeat all of its output.
async fn reject_unlisted_predecessor(
    api: &CoordinatorApi,
    job: &str,
    listed: &BTreeSet<ClientName>,
) -> Result<(), JobError> {
    let mut query = ClientQuery { prefix: Some(job.to_owned()), page_size: Some(1000), ..ClientQuery::default() };
    let mut unlisted = None;
    loop {
        let page = api.clients(&query).await.map_err(RuntimeError::from)?;
        for item in page.items.into_iter().filter(|item| item.last_committed.is_some()) {
            let rest = item.client_name.as_str().strip_prefix(job).unwrap_or_default();
            if rest.starts_with('.') && rest.ends_with(PLAN_SUFFIX) {
                // The group has run before, and is adding a topic.
                return Ok(());
            }
            let is_split =
                rest.is_empty() || rest.strip_prefix('.').is_some_and(|number| number.parse::<u32>().is_ok());
            if is_split && !listed.contains(&item.client_name) {
                unlisted.get_or_insert(item.client_name);
            }
        }
        query.page_token = page.next_page_token;
        if query.page_token.is_none() {
            break;
        }
    }
    unlisted.map_or(Ok(()), |client| {
        Err(invalid(format!(
            "{client} has run without a consumer group; list it in migrate_from to continue from its position, or use a \
             new job name to start over"
        )))
    })
}
