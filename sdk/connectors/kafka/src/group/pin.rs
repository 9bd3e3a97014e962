//! Stores each topic's [plan](super::plan), the offsets at which the group starts, at the coordinator. If several
//! copies of a job start together, only one can commit a plan, so all use the same one. To *pin* a partition is to
//! store its start in the plan. The `Roster` lists the job name's clients with their last commits. Its *sources* are
//! the clients of a `KafkaSource` job, as opposed to a group.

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

/// The topics without a plan, with their clients.
type Absent = Vec<(Arc<str>, StoredPosition<Plan>)>;

/// Finds the plans when a copy of the job starts.
pub(super) struct Planner<'a> {
    pub(super) api: &'a CoordinatorApi,
    pub(super) positions: &'a SplitPositions,
    pub(super) settings: &'a Settings,
    pub(super) migrate_from: &'a BTreeSet<ClientName>,
}

impl Planner<'_> {
    pub(super) async fn load_or_create(&self) -> Result<Plans, JobError> {
        let mut retries = 0;
        loop {
            match self.attempt().await {
                Err(error) if is_fenced(&error) => {} // Another copy has opened the same client.
                result => return result,
            }
            tokio::time::sleep(jittered(DELAYS.without_jitter(retries))).await;
            retries += 1;
        }
    }

    async fn attempt(&self) -> Result<Plans, JobError> {
        let (plans, absent) = self.load().await?;
        let roster = Roster::load(self.api, &self.settings.group).await.map_err(RuntimeError::from)?;
        let roster = roster.with_sources(self.positions).await?;
        // A source with newer commits stops the group, unless this first start continues it through `migrate_from`.
        let is_first_start = !absent.is_empty() && !roster.has_positions(&self.settings.topics);
        let is_migrating = |client: &ClientName| is_first_start && self.migrate_from.contains(client);
        if let Some(client) = roster.newer_sources(&self.settings.topics).iter().find(|client| !is_migrating(client)) {
            return Err(invalid(newer_source(client)));
        }
        if absent.is_empty() {
            return Ok(plans);
        }
        let created = match self.create(&roster, absent).await {
            Err(error) if is_fenced(&error) || matches!(error, JobError::Runtime(RuntimeError::Coordinator(_))) => {
                return Err(error);
            }
            created => created,
        };
        // `create` also fails if another copy has started meanwhile. Its error counts only if a plan is still absent.
        let (plans, absent) = self.load().await?;
        if absent.is_empty() { Ok(plans) } else { created.map(|()| plans) }
    }

    async fn load(&self) -> Result<(Plans, Absent), JobError> {
        let mut plans = Plans::new();
        let mut absent = Vec::new();
        for topic in &self.settings.topics {
            let client = plan_client(&self.settings.group, topic)?;
            let mut stored = self.positions.read::<Plan>(&client).await?;
            if !stored.is_settled {
                // Opening acknowledges the commit of a copy that has crashed.
                store::open_plan(self.api, client.clone()).await?.close().await?;
                stored = self.positions.read(&client).await?;
            }
            match stored.position.take() {
                Some(plan) => drop(plans.insert(topic.clone(), plan)),
                None => absent.push((topic.clone(), stored)),
            }
        }
        Ok((plans, absent))
    }

    async fn create(&self, roster: &Roster, absent: Absent) -> Result<(), JobError> {
        if self.migrate_from.is_empty() && roster.is_new(&self.settings.topics) {
            reject_source(self.positions, self.settings).await?; // Fails if the destination has output of a source.
        }
        let mut predecessors = Vec::new();
        let mut plans = Vec::new();
        for client in self.migrate_from {
            predecessors.push(self.open_predecessor(client).await?);
        }
        let moved: Vec<_> = predecessors.iter().map(|one| one.moved.clone()).collect();
        for (topic, seen) in absent {
            let has_positions = roster.has_positions(std::slice::from_ref(&topic));
            plans.push((seen, self.plan(&topic, &moved, has_positions).await?));
        }
        // The predecessors first: none may commit once a plan holds its position. After a crash in between, the next
        // attempt reads the moved positions.
        for Predecessor { store, moved, .. } in predecessors.into_iter().filter(|one| !one.has_moved) {
            commit(store, &encode_position(&moved)?).await?;
        }
        for (seen, plan) in plans {
            self.positions.replace(&seen, plan, "").await?;
        }
        Ok(())
    }

    /// Chooses the start of each partition, given the predecessors' positions and whether any partition has committed.
    async fn plan(&self, topic: &Arc<str>, moved: &[KafkaPosition], has_positions: bool) -> Result<Plan, JobError> {
        let (cluster, mut info) = Cluster::open(self.settings, topic).await.map_err(JobError::Source)?;
        info.first = self.settings.start.offsets(&cluster, &info).await.map_err(JobError::Source)?;
        let splits: Vec<_> = moved.iter().filter_map(|position| position.topic(topic)).collect();
        if splits.is_empty() && self.settings.start != Start::GroupOffsets && !has_positions {
            self.reject_unknown_offsets(topic, &cluster, &info).await?;
        }
        if self.settings.start == Start::Latest && has_positions {
            // The plan was lost with the coordinator's store. A partition without output must not skip what has
            // arrived since.
            for (partition, offset) in cluster.committed(info.ends.keys().copied()).await.map_err(JobError::Source)? {
                info.first.entry(partition).and_modify(|first| *first = offset.next.min(*first));
            }
        }
        let unpinned = Plan::new(&info);
        info.pin_all();
        let mut plan = Plan::new(&info);
        let unstarted = moved.iter().filter(|position| position.by_topic().is_empty()).count();
        plan.adopt(&splits, unstarted).map_err(invalid)?;
        let mut plan = plan.compacted(); // Omits the partitions that start at offset 0.
        if plan.start.partitions.len() > MAX_PINNED_PARTITIONS && splits.is_empty() {
            // Each partition then commits its start when it is first assigned.
            plan = unpinned;
        }
        if plan.start.partitions.len() > MAX_PINNED_PARTITIONS {
            return Err(invalid(format!(
                "cannot store start offsets for more than {MAX_PINNED_PARTITIONS} partitions of {topic}; use fixed \
                 splits"
            )));
        }
        if plan.start.partitions.len() > MAX_SPLIT_PARTITIONS {
            plan.start.anchors.clear(); // Anchors identify the last records read, to detect a truncation.
        }
        Ok(plan)
    }

    async fn reject_unknown_offsets(&self, topic: &str, cluster: &Cluster, info: &TopicInfo) -> Result<(), JobError> {
        let offsets = unreleased(&cluster.committed(info.ends.keys().copied()).await.map_err(JobError::Source)?);
        if offsets.is_empty() {
            return Ok(());
        }
        Err(invalid(format!(
            "the consumer group {} has offsets in {topic}, but this coordinator has no record of its start. Check the \
             coordinator's URL and store. To replace a consumer that was stopped gracefully, use {}. To read \
             everything, use `seek --to start`",
            self.settings.group,
            seek_command(offsets.iter().map(|(partition, next)| (topic, *partition, *next)))
        )))
    }

    async fn open_predecessor(&self, client: &ClientName) -> Result<Predecessor, JobError> {
        let cannot = |why: &str| invalid(format!("cannot migrate from {client}: {why}"));
        let store = match store::open_job(self.api, client.clone()).await {
            Err(RuntimeError::ClientUnknown { .. }) => {
                return Err(cannot("the coordinator has no such client; check the name"));
            }
            opened => opened?,
        };
        let last = position(&store).map(decode_position::<KafkaPosition>).transpose();
        let last = last.map_err(|why| cannot(&format!("only a Kafka job without transform state can move ({why})")))?;
        if let Some(last) = &last {
            match &last.moved_to {
                Some(group) if **group != *self.settings.group => {
                    return Err(cannot(&format!("it has already moved to {group}")));
                }
                None if self.settings.topics.iter().all(|topic| last.topic(topic).is_none()) => {
                    return Err(cannot("it reads none of the group's topics; check the name"));
                }
                _ => {}
            }
        }
        let has_moved = last.as_ref().is_some_and(|last| last.moved_to.is_some());
        Ok(Predecessor { store, has_moved, moved: KafkaPosition::moved(last.as_ref(), &self.settings.group) })
    }
}

/// The plans that exist, without creating a client.
pub(super) async fn stored(api: &CoordinatorApi, roster: &Roster, topics: &[Arc<str>]) -> Result<Plans, JobError> {
    let mut plans = Plans::new();
    for topic in topics.iter().filter(|topic| roster.plan_commit(topic).is_some()) {
        let store = store::open_plan(api, plan_client(&roster.group, topic)?).await?;
        if let Some(position) = position(&store) {
            plans.insert(topic.clone(), decode_position(position)?);
        }
    }
    Ok(plans)
}
