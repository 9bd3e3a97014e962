//! Runs the operator's commands, such as `seek` and `reset`, on a `KafkaGroup` or a `KafkaSource`.
//!
//! The two kinds of source store their positions in different coordinator clients: a `KafkaSource` in one, and a group
//! in one for each partition. This file chooses the clients that a command covers, and the runtime then moves them.
//!
//! If the other kind has run more recently under the job's name, a *takeover* is pending. The command then also covers
//! that kind's clients, the *predecessors*, which hand their positions to this kind's clients, the *successors*. The
//! *roster* lists the clients that the coordinator has under the job's name, of both kinds, with their last commits.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use ratified_runtime::{
    Cause, ClientName, CoordinatorApi, RuntimeError,
    job::{Command, JobError, SeekTarget, Source, StopHandle},
    spi::{Runner, Split},
};

use super::{
    errors::{newer_group, newer_source},
    handover::{Handover, Role, Takeover},
    names::{self, client_name, group_of, parse_client, plan_client},
    pin,
    plan::{Plan, Plans},
    records::Partitions,
    roster::{Roster, group_partitions},
    store,
    traces::{GroupOutput, read_client},
};
use crate::{
    mutex::Mutex,
    source::{
        COMMITTED, Cluster, GroupOffsets, KafkaPosition, KafkaSource, Partition, Release, Settings, Wrap, parse_offsets,
    },
};

struct CoveredClients<S> {
    wrap: Wrap<S>,
    takeover: Arc<Takeover>,
    /// Each client, with the source that computes its new position.
    sources: Vec<(S, Split)>,
    partitions: BTreeMap<ClientName, Partition>,
    /// The plans that no source is responsible for yet. A `reset` clears each through its topic's first partition.
    plans_to_clear: BTreeMap<Arc<str>, (CoordinatorApi, ClientName)>,
}

impl<S: Source<Position = KafkaPosition>> CoveredClients<S> {
    fn new(wrap: Wrap<S>, takeover: Takeover) -> Self {
        let takeover = Arc::new(takeover);
        Self { wrap, takeover, sources: Vec::new(), partitions: BTreeMap::new(), plans_to_clear: BTreeMap::new() }
    }

    fn clear_plans_on_reset(&mut self, api: &CoordinatorApi, topics: &[Arc<str>]) -> Result<(), JobError> {
        for topic in topics {
            self.plans_to_clear.insert(topic.clone(), (api.clone(), plan_client(&self.takeover.group, topic)?));
        }
        Ok(())
    }

    fn push(&mut self, mut source: KafkaSource, client: ClientName, role: Role) {
        source.handover = Handover { role, takeover: self.takeover.clone(), plan: None };
        let is_group_partition = source.settings.group_offsets.is_some();
        if is_group_partition && let [topic] = &source.settings.topics[..] {
            source.handover.plan = self.plans_to_clear.remove(topic);
            self.partitions.insert(client.clone(), (topic.clone(), source.settings.split.number.cast_signed()));
        }
        self.sources.push(((self.wrap)(source), Split::new(client, StopHandle::default())));
    }

    /// Runs the command on the clients in their order, so predecessors must come first. Returns whether it changed any.
    async fn operate(self, job: &Runner<S>) -> Result<bool, JobError> {
        job.operate_shared(self.sources, Arc::new(Partitions(self.partitions))).await
    }
}

/// Runs a command on all partitions of a `KafkaGroup`, and on the `KafkaSource` jobs that have used its name.
pub(super) async fn operate_group<S: Source<Position = KafkaPosition>>(
    job: Runner<S>,
    source_settings: Settings,
    migrate_from: BTreeSet<ClientName>,
    wrap: Wrap<S>,
) -> Result<(), JobError> {
    let api = job.coordinator();
    let command = job.command().cloned().unwrap_or(Command::Status);
    if matches!(command, Command::Pause | Command::Resume) {
        // They concern no partition, and must work while Kafka is down.
        return job.operate(Vec::new()).await.map(drop);
    }
    let roster = load_roster(api, &source_settings.group).await?;
    let roster = roster.with_sources(&job.positions(names::owner())).await?;
    let settings = as_group(&source_settings, &source_settings.group);
    let partitions = all_partitions(&settings, &roster, &command).await.map_err(JobError::Source)?;
    let predecessors = preceding_sources(&job, &command, &roster, &settings.topics, migrate_from)?;
    if command != Command::Status {
        reject_members(&settings).await?;
    }
    // A partition that has never committed moves from the start in its topic's plan.
    let is_move = matches!(command, Command::Seek(_) | Command::Accept | Command::Skip);
    let plans = if is_move { pin::stored(api, &roster, &settings.topics).await? } else { Plans::new() };

    let is_pending = !predecessors.is_empty();
    let mut clients = CoveredClients::new(wrap, Takeover { is_pending, ..Takeover::none(&roster.group) });
    clients.clear_plans_on_reset(api, &settings.topics)?;
    for client in predecessors {
        clients.push(KafkaSource::with_settings(source_settings.clone()), client, Role::PredecessorSource);
    }
    for (topic, number) in partitions {
        let client = parse_client(&client_name(&settings.group, &topic, number))?;
        let start = plans.get(&topic).and_then(|plan| plan.start_of(number));
        clients.push(KafkaSource::partition(&settings, topic, number, start), client, Role::Successor);
    }
    let is_applied = clients.operate(&job).await?;
    if is_applied && (sets_offsets(&command) || command == Command::Accept) {
        update_plans(api, &settings, plans, is_pending).await?;
        release_offsets(&source_settings).await;
    }
    Ok(())
}

/// The clients of `KafkaSource` jobs that a group's command covers: all for `reset`, and else those with newer commits.
fn preceding_sources<S>(
    job: &Runner<S>,
    command: &Command,
    roster: &Roster,
    topics: &[Arc<str>],
    migrate_from: BTreeSet<ClientName>,
) -> Result<BTreeSet<ClientName>, JobError> {
    let mut clients = BTreeSet::new();
    if *command == Command::Reset {
        clients.extend(roster.sources(topics).map(|(client, _)| client.clone()).chain(migrate_from));
    } else if *command != Command::Status {
        clients.extend(roster.newer_sources(topics));
        let Some(first) = clients.first() else { return Ok(clients) };
        check_takeover(job, command, newer_source(first))?;
        // `migrate_from` has no effect once the group has started.
        if !roster.has_positions(topics) {
            clients.extend(migrate_from);
        }
    }
    Ok(clients)
}

/// Runs a command on a `KafkaSource`, and on the partitions of a group that has used its name.
pub(crate) async fn operate_source<S: Source<Position = KafkaPosition>>(
    job: Runner<S>,
    mut source: KafkaSource,
    wrap: Wrap<S>,
) -> Result<(), JobError> {
    let api = job.coordinator();
    let name = job.name();
    let command = job.command().cloned().unwrap_or(Command::Status);
    if matches!(command, Command::Status | Command::Pause | Command::Resume) {
        return job.run(wrap(source)).await;
    }
    let settings = source.settings.clone();
    if !job.has_coordinator() {
        // Only the destination can show that a group has run.
        source.handover.takeover = Arc::new(inherit_output(&job, &settings, &command).await?);
        let is_applied = job.operate(vec![(wrap(source), Split::new(name.clone(), StopHandle::default()))]).await?;
        if is_applied && sets_offsets(&command) {
            release_offsets(&settings).await;
        }
        return Ok(());
    }
    let roster = load_roster(api, group_of(name)).await?;
    let own_commit = roster.last_commit(name.as_str());
    // A reset also covers the partitions whose commits are older than this source's.
    let since = if command == Command::Reset { None } else { own_commit };
    let predecessors = group_partitions(&roster, &settings, since);
    if predecessors.is_empty() {
        let takeover = match own_commit {
            Some(_) => Takeover::none(&roster.group),
            None => inherit_output(&job, &settings, &command).await?,
        };
        source.handover = Handover { takeover: Arc::new(takeover), ..Handover::default() };
        job.run(wrap(source)).await?;
    } else {
        check_takeover(&job, &command, newer_group(&roster.group))?;
        let mut clients = CoveredClients::new(wrap, takeover_from_group(&job, &settings, &roster).await?);
        // A split such as `billing.0` reads only some of the partitions that the plans cover, so it leaves them.
        if name.as_str() == roster.group {
            clients.clear_plans_on_reset(api, &settings.topics)?;
        }
        let group = as_group(&settings, &roster.group);
        for ((topic, number), client) in predecessors {
            clients.push(KafkaSource::partition(&group, topic, number, None), client, Role::PredecessorPartition);
        }
        clients.push(source, name.clone(), Role::Successor);
        clients.operate(&job).await?;
    }
    // A new commit shows that the command was applied.
    if sets_offsets(&command) && load_roster(api, name.as_str()).await?.last_commit(name.as_str()) != own_commit {
        release_offsets(&settings).await;
    }
    Ok(())
}

/// `seek --to initial` leaves the offsets to the job's next start, which may take those of the consumer group.
fn sets_offsets(command: &Command) -> bool {
    matches!(command, Command::Seek(target) if *target != SeekTarget::Initial)
}

/// Prepares a `KafkaSource` to continue after a group that the coordinator knows.
async fn takeover_from_group<S>(job: &Runner<S>, settings: &Settings, roster: &Roster) -> Result<Takeover, JobError> {
    reject_members(&as_group(settings, &roster.group)).await?;
    let own_commit = roster.last_commit(job.name().as_str());
    let has_newer_plan = |topic: &&Arc<str>| roster.plan_commit(topic) > own_commit;
    let topics: Vec<_> = settings.topics.iter().filter(has_newer_plan).cloned().collect();
    let plans = pin::stored(job.coordinator(), roster, &topics).await?;
    Ok(Takeover { is_pending: true, plans, ..Takeover::none(&roster.group) })
}

/// Gives a `KafkaSource` that has never committed the positions of a group that only the destination knows.
async fn inherit_output<S>(job: &Runner<S>, settings: &Settings, command: &Command) -> Result<Takeover, JobError> {
    let group = group_of(job.name());
    let needs_position = matches!(
        command,
        Command::Seek(SeekTarget::At(_) | SeekTarget::Destination | SeekTarget::Initial)
            | Command::Accept
            | Command::Skip
    );
    let positions = job.positions(names::owner());
    if !needs_position || positions.has_committed(job.name()).await? {
        return Ok(Takeover::none(group));
    }
    // A job that has lost its state returns to its own output, which has followed the group's.
    if read_client(&positions, job.name().as_str()).await?.is_some_and(|own| own.position.is_some()) {
        return Ok(Takeover::none(group));
    }
    let output = GroupOutput::read(&positions, group, settings, usize::MAX).await?;
    if !output.exists() {
        return Ok(Takeover::none(group));
    }
    // `check_final` fails if a copy may still commit, or if the group's output has no known end. Its remedy is a seek
    // to explicit offsets, which therefore skips these checks.
    let is_explicit = matches!(command, Command::Seek(SeekTarget::At(text)) if text != COMMITTED);
    if !is_explicit {
        check_takeover(job, command, newer_group(group))?;
        reject_members(&as_group(settings, group)).await?;
        output.check_final(group, settings.start).map_err(JobError::Command)?;
    }
    Ok(Takeover { is_pending: true, positions: Mutex::new(output.into_positions()), ..Takeover::none(group) })
}

/// Rejects a command that would use this kind's outdated position during a takeover, with `message`.
fn check_takeover<S>(job: &Runner<S>, command: &Command, message: String) -> Result<(), JobError> {
    match command {
        Command::Reset | Command::Seek(SeekTarget::Start) => Ok(()),
        _ if job.is_stateful() => Err(JobError::Command(
            "a transform's state cannot move between a KafkaSource and a KafkaGroup; restore the source, or rebuild \
             the state and repeat all output with `seek --to start`"
                .to_owned(),
        )),
        Command::Seek(target) if !matches!(target, SeekTarget::Destination | SeekTarget::Initial) => Ok(()),
        _ => Err(JobError::Command(message)),
    }
}

async fn load_roster(api: &CoordinatorApi, group: &str) -> Result<Roster, JobError> {
    Ok(Roster::load(api, group).await.map_err(RuntimeError::from)?)
}

/// The settings from which the sources of a group's partitions are built.
fn as_group(settings: &Settings, group: &str) -> Settings {
    Settings { group: group.into(), group_offsets: Some(GroupOffsets::default()), ..settings.clone() }
}

/// The partitions that exist or have committed. A recreated topic can have fewer than before, which `skip` cannot read.
async fn all_partitions(settings: &Settings, roster: &Roster, command: &Command) -> Result<BTreeSet<Partition>, Cause> {
    let mut partitions = BTreeSet::new();
    if *command != Command::Skip {
        partitions.extend(roster.partitions(&settings.topics).map(|(partition, ..)| partition));
    }
    for topic in &settings.topics {
        let count = Cluster::connect(settings, topic).await?.count().await?;
        partitions.extend((0..count.max(1)).map(|number| (topic.clone(), number)));
    }
    if let Command::Seek(SeekTarget::At(text)) = command
        && let Ok(offsets) = parse_offsets(text)
        && let Some((topic, number)) = offsets.keys().find(|partition| !partitions.contains(*partition))
    {
        return Err(Cause::new(format!("the job reads no partition {number} of {topic}; check the name and number")));
    }
    Ok(partitions)
}

async fn reject_members(settings: &Settings) -> Result<(), JobError> {
    let Some(topic) = settings.topics.first() else { return Ok(()) };
    let members = async { Cluster::connect(settings, topic).await?.members().await };
    let members = members.await.map_err(JobError::Source)?;
    let Some(member) = members.first() else { return Ok(()) };
    Err(JobError::Command(format!(
        "the consumer group {} has {} live members, one of them on {}; stop them first. A killed member leaves after \
         its session.timeout.ms",
        settings.group,
        members.len(),
        member.host
    )))
}

/// Commits the plans again after a takeover, which makes the group the newest kind. The plan of a recreated topic is
/// replaced, or each partition that is added later would report the loss again. A `compacted` plan omits starts at 0.
async fn update_plans(
    api: &CoordinatorApi,
    settings: &Settings,
    mut plans: Plans,
    took_over: bool,
) -> Result<(), JobError> {
    for topic in &settings.topics {
        let (_, info) = Cluster::open(settings, topic).await.map_err(JobError::Source)?;
        let mut plan = match plans.remove(topic) {
            Some(plan) if !plan.start.origin.is_same_log(&info.origin) => Plan::new(&info).compacted(),
            plan if took_over => plan.unwrap_or_else(|| Plan::new(&info).compacted()),
            _ => continue,
        };
        // An unchanged plan would not be committed, so a takeover stores a random value.
        plan.taken_over = took_over.then(|| uuid::Uuid::new_v4().to_string());
        store::replace(api, plan_client(&settings.group, topic)?, Some(&plan)).await?;
    }
    Ok(())
}

/// Marks the group's offsets as obsolete, so that the next start does not report them.
async fn release_offsets(settings: &Settings) {
    for topic in &settings.topics {
        let release = async { Cluster::connect(settings, topic).await?.release_offsets(Release::MarkObsolete).await };
        if let Err(error) = release.await {
            tracing::warn!(
                %topic, %error,
                "cannot update the group's offsets; the next start may report them as reset"
            );
        }
    }
}
