//! Finds a job's earlier output in the destination's commit records, if the job's own state knows nothing of it.
//!
//! A `KafkaSource` and a `KafkaGroup` of one name have different clients. If they share no coordinator, the group's
//! offsets are the only other link between them, and those expire.

use std::{collections::BTreeMap, sync::Arc};

use futures_util::future::BoxFuture;
use ratified_runtime::{
    ApiError, Cause, ClientName, CoordinatorApi,
    job::JobError,
    spi::{PublishedPosition, Runner, SplitPositions},
};

use super::{
    errors::{TAKE_OVER, invalid, newer_group},
    names::{self, client_name, group_of},
    records::newest_positions,
    roster::{Roster, group_partitions},
};
use crate::source::{Cluster, KafkaPosition, Partition, Settings, Start, TopicInfo, seek_command};

/// A first start reads the records of this many partitions. The lowest ones lead the others, so they have the commits.
const FIRST_START_CLIENTS: usize = 64;

/// Checks that a `KafkaSource` does not ignore the output of a group with its job's name.
#[derive(Clone)]
pub(crate) struct GroupCheck {
    pub(crate) job: ClientName,
    coordinator: Option<CoordinatorApi>,
    /// A function, so that a waiting standby keeps no connection for this.
    positions: Arc<dyn Fn() -> SplitPositions + Send + Sync>,
    is_destination_empty: Arc<dyn Fn() -> BoxFuture<'static, bool> + Send + Sync>,
}

impl GroupCheck {
    pub(crate) fn new<S: 'static>(job: &Runner<S>) -> Self {
        let runner = job.clone();
        let probed = job.clone();
        Self {
            job: job.name().clone(),
            coordinator: job.has_coordinator().then(|| job.coordinator().clone()),
            positions: Arc::new(move || runner.positions(names::owner())),
            is_destination_empty: Arc::new(move || {
                let job = probed.clone();
                Box::pin(async move { job.is_destination_empty().await })
            }),
        }
    }

    pub(crate) async fn is_destination_empty(&self) -> bool {
        (self.is_destination_empty)().await
    }

    /// A commit without a position is the operator's decision to start where the program says.
    pub(crate) async fn has_committed(&self) -> Result<bool, Cause> {
        (self.positions)().has_committed(&self.job).await.map_err(as_cause)
    }

    pub(crate) async fn check(&self, settings: &Settings, position: Option<&KafkaPosition>) -> Result<(), Cause> {
        if let Some(api) = &self.coordinator {
            check_source(api, &self.job, settings).await?;
        }
        if position.is_none() && self.ignores_output(settings).await.map_err(as_cause)? {
            return Err(Cause::new(newer_group(group_of(&self.job))));
        }
        Ok(())
    }

    async fn ignores_output(&self, settings: &Settings) -> Result<bool, JobError> {
        let positions = (self.positions)();
        let output = GroupOutput::read(&positions, group_of(&self.job), settings, FIRST_START_CLIENTS).await?;
        if !output.exists() || (settings.start == Start::GroupOffsets && output.precedes_start()) {
            return Ok(false);
        }
        // A commit without a position is the operator's decision to start over.
        Ok(!positions.has_committed(&self.job).await?)
    }
}

fn as_cause(error: JobError) -> Cause {
    match error {
        JobError::Source(cause) => cause,
        error if error.is_temporary() => Cause::temporary(error),
        error => Cause::new(error),
    }
}

/// The commits of a group in the destination, for the partitions that a source reads.
#[derive(Default)]
pub(super) struct GroupOutput {
    /// With the offsets at which the source would start by itself.
    topics: BTreeMap<Arc<str>, TopicInfo>,
    ends: BTreeMap<Partition, KafkaPosition>,
    /// Why the output may not end there.
    problem: Option<String>,
    /// A copy that has not stopped gracefully.
    claimed_by: Option<String>,
}

struct PartitionOutput<'a> {
    topic: &'a str,
    number: i32,
    /// The offset at which the source would start by itself.
    start: i64,
    /// The offset after the group's output, if it has any.
    end: Option<i64>,
}

impl GroupOutput {
    pub(super) async fn read(
        positions: &SplitPositions,
        group: &str,
        settings: &Settings,
        max_clients: usize,
    ) -> Result<Self, JobError> {
        let mut output = Self::default();
        let mut partitions = Vec::new();
        for topic in &settings.topics {
            let (cluster, mut info) = Cluster::open(settings, topic).await.map_err(JobError::Source)?;
            info.first = settings.start.offsets(&cluster, &info).await.map_err(JobError::Source)?;
            info.pin_all(); // A partition without a start offset gets its oldest one.
            // A partition of another split may have led those of this one.
            partitions.extend((0..info.count.unwrap_or(0)).map(|number| (number, topic)));
            output.topics.insert(topic.clone(), info);
        }
        partitions.sort_unstable();
        let mut published = Vec::new();
        for (number, topic) in partitions.into_iter().take(max_clients) {
            let client = client_name(group, topic, number);
            let Some(found) = read_client(positions, &client).await? else {
                if !published.is_empty() {
                    output.problem = Some(format!("the commits of {client} are unreadable"));
                }
                break;
            };
            published.extend(found.position);
            output.problem = output.problem.or(found.problem.map(|why| format!("{client}: {why}")));
            output.claimed_by = output.claimed_by.or(found.claimed_by);
        }
        output.ends = newest_positions(&published);
        output.ends.retain(|(topic, number), end| {
            let info = output.topics.get(topic);
            settings.split.contains(*number) && info.is_some_and(|info| end.origin.is_same_log(&info.origin))
        });
        Ok(output)
    }

    pub(super) fn exists(&self) -> bool {
        !self.ends.is_empty() || self.problem.is_some()
    }

    fn partitions(&self) -> impl Iterator<Item = PartitionOutput<'_>> {
        self.topics.iter().flat_map(move |(topic, info)| {
            info.first.iter().map(move |(&number, &start)| {
                let end = self.ends.get(&(topic.clone(), number)).and_then(|end| end.offset(number));
                PartitionOutput { topic, number, start, end }
            })
        })
    }

    /// Whether the source would start after all of the output by itself.
    fn precedes_start(&self) -> bool {
        self.problem.is_none() && self.partitions().all(|one| one.end.is_none_or(|end| end <= one.start))
    }

    /// Fails unless a source that continues at [`ends`](Self::ends) is exact.
    pub(super) fn check_final(&self, group: &str, start: Start) -> Result<(), String> {
        let seek = seek_command(self.partitions().map(|one| (one.topic, one.number, one.end.unwrap_or(one.start))));
        let finish = format!("Run the KafkaGroup job {group} again, stop it gracefully, and repeat {TAKE_OVER}");
        if let Some(problem) = &self.problem {
            return Err(format!("cannot tell where the group's output ends ({problem}). {finish}"));
        }
        // Only the group's coordinator knows where it started in a partition without output.
        let unknown = self.partitions().filter(|one| one.end.is_none() && one.start > 0 && start != Start::Earliest);
        let unknown: Vec<_> = unknown.map(|one| format!("{}:{}", one.topic, one.number)).collect();
        if !unknown.is_empty() {
            return Err(format!(
                "the destination has no offset of the group {group} for {}. Stop all its copies, put the first offset \
                 to read there into {seek}, and use that command",
                unknown.join(", ")
            ));
        }
        // Without that coordinator, nothing fences a frozen copy.
        match &self.claimed_by {
            Some(owner) => Err(format!(
                "the copy {owner:?} has not stopped gracefully, and may commit again. If all copies have ended, use \
                 {seek}. Otherwise stop them first"
            )),
            None => Ok(()),
        }
    }

    /// The positions that a source continues. A partition without output begins at the source's own start.
    pub(super) fn into_positions(mut self) -> Vec<KafkaPosition> {
        for (topic, info) in &self.topics {
            let start = info.start();
            for number in info.first.keys() {
                self.ends.entry((topic.clone(), *number)).or_insert_with(|| start.only(*number));
            }
        }
        self.ends.into_values().collect()
    }
}

/// Stops the first start of a group if the destination has output of a `KafkaSource` with its name.
pub(super) async fn reject_source(positions: &SplitPositions, settings: &Settings) -> Result<(), JobError> {
    let group = &settings.group;
    let Some(PublishedPosition { position: Some(end), problem, claimed_by, .. }) =
        read_client(positions, group).await?
    else {
        return Ok(());
    };
    let mut offsets = Vec::new();
    let mut is_continued = settings.start == Start::GroupOffsets; // Whether the group starts after the output.
    for topic in &settings.topics {
        let Some(end) = end.topic(topic) else { continue };
        let (cluster, info) = Cluster::open(settings, topic).await.map_err(JobError::Source)?;
        if end.origin.is_same_log(&info.origin) {
            let first = settings.start.offsets(&cluster, &info).await.map_err(JobError::Source)?;
            is_continued &= end.offsets().all(|(number, next)| first.get(&number).copied().unwrap_or(0) >= next);
            offsets.extend(end.offsets().map(|(number, next)| (&**topic, number, next)));
        }
    }
    if offsets.is_empty() || is_continued {
        return Ok(());
    }
    // A group that has output of its own has lost its store, and has already passed these offsets.
    if GroupOutput::read(positions, group, settings, FIRST_START_CLIENTS).await?.exists() {
        return Ok(());
    }
    let remedy = if problem.is_some() || claimed_by.is_some() {
        "stop that job gracefully, and start this one again to get its final offsets".to_owned()
    } else {
        format!("use {}", seek_command(offsets))
    };
    Err(invalid(format!(
        "{group} has run without a consumer group, and this coordinator has no record of its output. To continue after \
         it, {remedy}. To read everything, use `seek --to start`"
    )))
}

/// `None` if this job cannot have used the client: its name is too long, or its records are forbidden or foreign.
pub(super) async fn read_client(
    positions: &SplitPositions,
    client: &str,
) -> Result<Option<PublishedPosition<KafkaPosition>>, JobError> {
    let Ok(client) = client.parse() else { return Ok(None) };
    match positions.published(&client).await {
        Err(error) if !error.is_temporary() => {
            tracing::warn!(%error, "cannot check whether the destination has output of {client}");
            Ok(None)
        }
        found => found.map(Some),
    }
}

/// Stops a `KafkaSource` whose position is older than that of a group with its name. The roster lists the group's
/// clients at the coordinator, and `group_partitions` returns those that have committed since the source last did.
pub(super) async fn check_source(api: &CoordinatorApi, name: &ClientName, settings: &Settings) -> Result<(), Cause> {
    let roster = match Roster::load(api, group_of(name)).await {
        Ok(roster) => roster,
        // A token that may not list these clients has not run the group either.
        Err(ApiError::Rejected(_)) => return Ok(()),
        Err(error) => return Err(Cause::temporary(error)),
    };
    if group_partitions(&roster, settings, roster.last_commit(name.as_str())).is_empty() {
        return Ok(());
    }
    Err(Cause::new(newer_group(&roster.group)))
}
