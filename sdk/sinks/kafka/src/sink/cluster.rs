//! What is found out about a cluster when the sink is opened, and the topics that are made there.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use ratified_runtime::{SinkError, author::blocking};
use rdkafka::{
    Offset, TopicPartitionList,
    admin::{AdminClient, AdminOptions, NewTopic, OwnedResourceSpecifier, ResourceSpecifier, TopicReplication},
    error::{KafkaError as DriverError, KafkaResult, RDKafkaErrorCode as Code},
};

use super::{
    config::{Settings, Staging},
    plain::Plain,
    routing::SharedTarget,
    shared,
    topics::{self, Plan, Target},
};
use crate::{
    attempts::{Attempts, PAUSE},
    connection::Brokers,
    ends::metadata_of,
    events::{Events, close},
    failure::{Meaning, harmless, meaning},
    ffi,
};

/// How many replicas the sink's own topics have, if there are as many brokers.
const REPLICAS: usize = 3;
const TRANSACTION_MAX_TIMEOUT: &str = "transaction.max.timeout.ms";
/// How long a topic that was just made may be unknown to a broker.
pub(super) const PROPAGATION: Duration = Duration::from_secs(5);
pub(super) const LOOK_AGAIN: Duration = Duration::from_millis(50);

/// What writers and committers must know of the cluster.
#[derive(Debug)]
pub(super) struct Layout {
    pub(super) targets: Vec<SharedTarget>,
    /// How long the brokers let a Kafka transaction last.
    pub(super) longest: Duration,
}

/// What is told of a topic.
#[derive(Debug, Clone, Copy)]
struct Found {
    partitions: i32,
}

/// What [`open`] does about a missing marker or staging topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum OwnTopics {
    CheckOnly,
    CreateMarkers,
    /// Includes the staging topic, unless rows are staged in files.
    CreateAll,
}

/// Checks every topic, and rejects settings that could lose rows after a decision.
pub(super) async fn open(settings: &Settings, plain: Arc<Plain>, own: OwnTopics) -> Result<Layout, SinkError> {
    let admin = shared::admin(&settings.brokers)?;
    admin.reach(settings.brokers.clone(), settings.markers(), plain).await?;
    let mut markers = admin.look(&settings.markers()).await?;
    // A job that commits directly may have no ACL for the staging topic.
    let stages_in_topic = settings.staging.as_ref().map_or(own == OwnTopics::CreateAll, |set| *set == Staging::Topic);
    let mut staging = if stages_in_topic { admin.look(&settings.staging_topic()).await? } else { None };
    let mut partitions = BTreeMap::new();
    for topic in &settings.topics {
        let found = admin.look_for_a_while(topic).await?.ok_or_else(|| missing(topic))?;
        partitions.insert(topic.as_str(), found.partitions);
    }
    if own != OwnTopics::CheckOnly && markers.is_none() {
        markers = Some(admin.own_topic(&settings.markers(), Plan::markers).await?);
    }
    if own == OwnTopics::CreateAll && stages_in_topic && staging.is_none() {
        let plan = |brokers| Plan::staging(brokers, settings.min_retention);
        staging = Some(admin.own_topic(&settings.staging_topic(), plan).await?);
    }
    let existing = [markers.map(|_| settings.markers()), staging.map(|_| settings.staging_topic())];
    let names: Vec<_> = existing.into_iter().flatten().chain(settings.topics.iter().cloned()).collect();
    let mut told = admin.settings(&names).await?;

    let (mut of, mut kept_once) = (|topic: &str| settings_of(&mut told.topics, topic), Vec::new());
    if let Some(found) = markers {
        let topic = settings.markers();
        let own = of(&topic)?;
        topics::check_markers(found.partitions, &own).map_err(|why| wrong(&topic, &why))?;
        kept_once.extend(topics::is_kept_once(&own).then_some(topic));
    }
    if let Some(found) = staging {
        let topic = settings.staging_topic();
        let own = of(&topic)?;
        topics::check_staging(found.partitions, &own, settings.min_retention).map_err(|why| wrong(&topic, &why))?;
        kept_once.extend(topics::is_kept_once(&own).then_some(topic));
    }
    let mut targets = Vec::new();
    for (topic, partitions) in partitions {
        let own = of(topic)?;
        kept_once.extend(topics::is_kept_once(&own).then(|| topic.to_owned()));
        targets.push(SharedTarget::new(Target::new(topic, partitions, &own, &settings.brokers.config())));
    }
    if !kept_once.is_empty() {
        settings.replication_warning.call_once(|| {
        tracing::warn!(topics = ?kept_once, "min.insync.replicas is 1, so losing one broker can lose acknowledged rows; raise it to 2");
});
    }
    // Without the right to read it, nothing longer than the sink's own timeout is counted on.
    let longest = told.longest.unwrap_or(settings.transaction_timeout);
    if longest < settings.transaction_timeout {
        return Err(SinkError::unusable(format!(
            "transaction_timeout is {:?}, more than the {longest:?} that the brokers allow ({TRANSACTION_MAX_TIMEOUT}); lower it",
            settings.transaction_timeout
        )));
    }
    settings.saw_marker_topic(markers.is_some());
    settings.has_staging_topic.store(staging.is_some(), Ordering::Relaxed);
    Ok(Layout { targets, longest })
}

/// `None` if the brokers have no cluster id.
pub(super) async fn id(settings: &Settings, plain: Arc<Plain>) -> Result<Option<String>, SinkError> {
    let admin = shared::admin(&settings.brokers)?;
    admin.reach(settings.brokers.clone(), settings.markers(), plain).await?;
    let (client, timeout) = (admin.client()?, admin.timeout);
    blocking(move || Ok(client.inner().fetch_cluster_id(timeout))).await
}

/// Reads the current partitions and settings of one output topic.
pub(super) async fn describe(brokers: &Brokers, topic: &str) -> Result<Target, SinkError> {
    let admin = shared::admin(brokers)?;
    let found = admin.look_for_a_while(topic).await?.ok_or_else(|| missing(topic))?;
    let settings = settings_of(&mut admin.topic_settings(&[topic.to_owned()]).await?, topic)?;
    Ok(Target::new(topic, found.partitions, &settings, &brokers.config()))
}

fn missing(topic: &str) -> SinkError {
    SinkError::unusable(format!("Kafka topic {topic} does not exist; create it or correct the name"))
}

fn settings_of(all: &mut BTreeMap<String, topics::Settings>, topic: &str) -> Result<topics::Settings, SinkError> {
    all.remove(topic).filter(|settings| !settings.is_empty()).ok_or_else(|| {
        SinkError::unusable(format!(
            "not authorized to read the settings of Kafka topic {topic}; grant DescribeConfigs"
        ))
    })
}

/// Removes the staged rows of a partition below an offset.
pub(super) async fn remove_below(settings: &Settings, partition: i32, offset: i64) -> Result<(), SinkError> {
    let (admin, topic) = (Admin::connect(&settings.brokers)?, settings.staging_topic());
    let doing = format!("delete records from {topic} [{partition}]");
    let failed = |error: &DriverError| harmless(&doing, error);
    let mut below = TopicPartitionList::new();
    below.add_partition_offset(&topic, partition, Offset::Offset(offset)).map_err(|error| failed(&error))?;
    let removed = admin.client()?.delete_records(&below, &admin.options()).await.map_err(|error| failed(&error))?;
    removed.elements().iter().try_for_each(|one| one.error()).map_err(|error| failed(&error))
}

fn wrong(topic: &str, why: &str) -> SinkError {
    SinkError::unusable(format!("Kafka topic {topic} cannot be used: {why}"))
}

/// What the brokers tell of their settings.
struct Told {
    topics: BTreeMap<String, topics::Settings>,
    longest: Option<Duration>,
}

pub(super) struct Admin {
    client: Option<Arc<AdminClient<Events>>>,
    timeout: Duration,
}

impl Drop for Admin {
    fn drop(&mut self) {
        close(self.client.take());
    }
}

impl Admin {
    pub(super) fn connect(brokers: &Brokers) -> Result<Self, SinkError> {
        let client = brokers.connect(&brokers.config(), Events, AdminClient::inner);
        let client = client.map_err(|error| harmless("create a Kafka admin client", &error))?;
        Ok(Self { client: Some(client), timeout: brokers.call_timeout() })
    }

    fn client(&self) -> Result<Arc<AdminClient<Events>>, SinkError> {
        self.client.clone().ok_or_else(|| SinkError::determinate("the client is closed"))
    }

    fn options(&self) -> AdminOptions {
        AdminOptions::new().request_timeout(Some(self.timeout)).operation_timeout(Some(self.timeout))
    }

    /// Sends a request that is safe to repeat. It first goes to the broker that the client chooses, and then to each broker
    /// in turn. `request` also gets a broker's id.
    async fn at_any_broker<T, F: Future<Output = KafkaResult<T>>>(
        &self,
        client: &AdminClient<Events>,
        request: impl Fn(AdminOptions, i32) -> F,
    ) -> KafkaResult<T> {
        let attempts = Attempts::new(self.timeout);
        let mut failures = 0;
        loop {
            let broker = ffi::known_brokers(client.inner()).into_iter().cycle().nth(failures);
            let mut options = self.options().request_timeout(Some(attempts.next_timeout()));
            if failures > 0 {
                options = options.broker_id(broker);
            }
            match request(options, broker.unwrap_or_default()).await {
                Err(error) if attempts.may_retry(&error) => failures += 1,
                result => return result,
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Waits for the first answer, whatever it says of this topic.
    async fn reach(&self, brokers: Brokers, topic: String, plain: Arc<Plain>) -> Result<(), SinkError> {
        let client = self.client()?;
        blocking(move || {
            let ask = |patience| client.inner().fetch_metadata(Some(&topic), patience);
            plain.first_answer(&brokers, ask).map(|_| plain.connect(&topic))
        })
        .await
    }

    /// Creates a topic of the sink's own.
    async fn own_topic(&self, topic: &str, plan: impl Fn(usize) -> Plan) -> Result<Found, SinkError> {
        // Metadata tell only of the brokers that are there now: one that is away for a moment counts, too.
        let plans = (1..=REPLICAS).rev().map(&plan).chain([plan(REPLICAS).with_default_replicas()]);
        self.make(topic, plans.collect()).await?;
        // The topic exists, so a busy broker gets the whole timeout to learn of it.
        let (began, mut found) = (std::time::Instant::now(), None);
        while found.is_none() && began.elapsed() < self.timeout {
            found = self.look_for_a_while(topic).await?;
        }
        found.ok_or_else(|| SinkError::determinate(format!("Kafka topic {topic} was created but is not visible yet")))
    }

    /// Creates a topic by the first plan that the cluster accepts.
    async fn make(&self, topic: &str, plans: Vec<Plan>) -> Result<(), SinkError> {
        let mut rejected = None;
        for mut plan in plans {
            let mut rejection = self.create(topic, &plan, false).await?;
            if rejection.is_some_and(|code| code != Code::InvalidReplicationFactor) {
                let dropped = self.drop_rejected_tuning(topic, &mut plan).await?;
                rejection = self.create(topic, &plan, false).await?;
                if rejection.is_none() {
                    tracing::warn!(
                        topic,
                        ?dropped,
                        "the cluster's policy rejected these topic settings; using its defaults"
                    );
                }
            }
            let Some(code) = rejection else {
                tracing::info!(
                    topic,
                    partitions = plan.partitions,
                    replicas = plan.replicas,
                    "created an internal topic"
                );
                return Ok(());
            };
            rejected = Some(format!("{plan}: {code}"));
        }
        Err(SinkError::unusable(format!(
            "cannot create Kafka topic {topic} with {}; create it by hand (see docs/connectors/kafka.md)",
            rejected.unwrap_or_default()
        )))
    }

    /// The client does not report which setting a policy rejects, so each one is validated. Returns those that fail.
    async fn drop_rejected_tuning(
        &self,
        topic: &str,
        plan: &mut Plan,
    ) -> Result<Vec<(&'static str, String)>, SinkError> {
        let mut dropped = Vec::new();
        for setting in plan.take_tuning() {
            plan.settings.push(setting);
            if self.create(topic, plan, true).await?.is_some() {
                dropped.extend(plan.settings.pop());
            }
        }
        Ok(dropped)
    }

    /// Returns the reason if the cluster rejects this plan but might accept another.
    async fn create(&self, topic: &str, plan: &Plan, validate_only: bool) -> Result<Option<Code>, SinkError> {
        let new = NewTopic::new(topic, plan.partitions, TopicReplication::Fixed(plan.replicas));
        let new = plan.settings.iter().fold(new, |new, (key, value)| new.set(key, value));
        let client = self.client()?;
        let create = |options: AdminOptions, _| client.create_topics([&new], &options.validate_only(validate_only));
        let made = self.at_any_broker(&client, create).await;
        let failed = |error| harmless(&format!("create Kafka topic {topic}"), &error);
        match made.map_err(failed)?.into_iter().find_map(Result::err).map(|(_, code)| code) {
            None | Some(Code::TopicAlreadyExists) => Ok(None),
            code @ Some(
                Code::InvalidReplicationFactor
                | Code::InvalidPartitions
                | Code::PolicyViolation
                | Code::InvalidConfig
                | Code::InvalidRequest,
            ) => Ok(code),
            Some(code) => Err(failed(DriverError::AdminOp(code))),
        }
    }

    async fn look_for_a_while(&self, topic: &str) -> Result<Option<Found>, SinkError> {
        let end = tokio::time::Instant::now() + PROPAGATION;
        loop {
            match self.look(topic).await? {
                None if tokio::time::Instant::now() < end => tokio::time::sleep(LOOK_AGAIN).await,
                found => return Ok(found),
            }
        }
    }

    /// A topic, if it is there.
    async fn look(&self, topic: &str) -> Result<Option<Found>, SinkError> {
        let (client, timeout, topic) = (self.client()?, self.timeout, topic.to_owned());
        blocking(move || {
            let doing = format!("describe Kafka topic {topic}");
            let metadata = metadata_of(client.inner(), &topic, timeout);
            let metadata = metadata.map_err(|error| harmless(&doing, &error))?;
            let Some(found) = metadata.topics().first() else {
                return Err(SinkError::determinate(format!("cannot {doing}: the response is empty")));
            };
            match found.error().map(Code::from) {
                None => {
                    let partitions = i32::try_from(found.partitions().len()).unwrap_or(i32::MAX);
                    Ok(Some(Found { partitions }))
                }
                Some(code) if meaning(code) == Meaning::Missing => Ok(None),
                Some(code) => Err(harmless(&doing, &DriverError::AdminOp(code))),
            }
        })
        .await
    }

    /// The settings of these topics, and what a broker says of itself. Those of a topic that was just made may take a while.
    async fn settings(&self, names: &[String]) -> Result<Told, SinkError> {
        let end = tokio::time::Instant::now() + PROPAGATION;
        let mut topics = self.topic_settings(names).await?;
        while topics.values().any(BTreeMap::is_empty) && tokio::time::Instant::now() < end {
            tokio::time::sleep(LOOK_AGAIN).await;
            topics = self.topic_settings(names).await?;
        }
        Ok(Told { topics, longest: self.longest_transaction().await? })
    }

    async fn topic_settings(&self, names: &[String]) -> Result<BTreeMap<String, topics::Settings>, SinkError> {
        let topics: Vec<_> = names.iter().map(|name| ResourceSpecifier::Topic(name)).collect();
        let doing = format!("read the settings of Kafka topics {}", names.join(", "));
        let client = self.client()?;
        let read = self.at_any_broker(&client, |options, _| client.describe_configs(&topics, &options)).await;
        let mut told = BTreeMap::new();
        for resource in read.map_err(|error| harmless(&doing, &error))? {
            let resource = resource.map_err(|code| harmless(&doing, &DriverError::AdminOp(code)))?;
            if let OwnedResourceSpecifier::Topic(name) = resource.specifier {
                let entries = resource.entries.into_iter().filter_map(|entry| Some((entry.name, entry.value?)));
                told.insert(name, entries.collect());
            }
        }
        Ok(told)
    }

    async fn longest_transaction(&self) -> Result<Option<Duration>, SinkError> {
        let client = self.client()?;
        let client = &client;
        let describe = |options, broker| async move {
            client.describe_configs(&[ResourceSpecifier::Broker(broker)], &options).await
        };
        let brokers = self.at_any_broker(client, describe).await;
        let limit = brokers
            .ok()
            .into_iter()
            .flatten()
            .flatten()
            .find_map(|resource| resource.get(TRANSACTION_MAX_TIMEOUT)?.value.as_ref()?.parse().ok());
        Ok(limit.map(Duration::from_millis))
    }
}
