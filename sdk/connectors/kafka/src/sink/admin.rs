//! The admin client, which describes topics, reads the brokers' settings and creates the sink's internal topics.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use ratified_runtime::{SinkError, author::blocking};
use rdkafka::{
    admin::{AdminClient, AdminOptions, NewTopic, OwnedResourceSpecifier, ResourceSpecifier, TopicReplication},
    error::{KafkaError as DriverError, KafkaResult, RDKafkaErrorCode as Code},
};

use super::{
    plain::PlainProducer,
    topics::{self, Plan, Target},
};
use crate::{
    attempts::{Attempts, PAUSE},
    connection::Brokers,
    ends::{metadata_of, offset_list},
    events::{AutoClose, Events},
    failure::{determinate_error, is_missing},
    ffi,
};

/// The replication factor of the internal topics, if the cluster has that many brokers.
const REPLICAS: usize = 3;
pub(crate) const TRANSACTION_MAX_TIMEOUT: &str = "transaction.max.timeout.ms";
/// How long the shared client stays open after it was requested.
const LINGER: Duration = Duration::from_secs(1);
/// How long a new topic or partition may be unknown to a broker.
pub(super) const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(5);
pub(super) const RETRY_INTERVAL: Duration = Duration::from_millis(50);

pub(super) async fn describe(brokers: &Brokers, topic: &str) -> Result<Target, SinkError> {
    let admin = Admin::shared(brokers)?;
    let partitions = admin.await_topic(topic).await?.ok_or_else(|| missing(topic))?;
    let names = [topic.to_owned()];
    let mut described = admin.topic_settings(&names).await?;
    admin.require_settings(&names, &described).await?;
    let settings = described.remove(topic).unwrap_or_default();
    Ok(Target::new(topic, partitions, &settings, &brokers.config()))
}

pub(crate) fn missing(topic: &str) -> SinkError {
    SinkError::unusable(format!("Kafka topic {topic} does not exist; create it or correct the name"))
}

/// The error for a topic whose settings were empty. `again` is their number in a second request.
pub(crate) fn without_settings(topic: &str, again: KafkaResult<usize>) -> SinkError {
    let doing = format!("read the settings of Kafka topic {topic}");
    match again {
        Ok(0)
        | Err(DriverError::AdminOp(
            Code::TopicAuthorizationFailed | Code::ClusterAuthorizationFailed | Code::InvalidRequest,
        )) => SinkError::unusable(format!(
            "not authorized to {doing}; grant DescribeConfigs (DescribeTopicDynamicConfiguration in MSK's IAM)"
        )),
        Ok(_) => SinkError::determinate(format!("cannot {doing}: the first response had none")),
        Err(error) => determinate_error(&doing, &error),
    }
}

pub(super) struct Admin {
    client: AutoClose<AdminClient<Events>>,
    timeout: Duration,
}

impl Admin {
    pub(super) fn connect(brokers: &Brokers) -> Result<Self, SinkError> {
        let client = brokers.connect(&brokers.config(), Events, AdminClient::inner);
        let client = client.map_err(|error| determinate_error("create a Kafka admin client", &error))?;
        Ok(Self { client: AutoClose::new(client), timeout: brokers.call_timeout() })
    }

    /// Returns the client that all sinks share. It stays open briefly, because a start uses it several times.
    pub(super) fn shared(brokers: &Brokers) -> Result<Arc<Self>, SinkError> {
        let admin = brokers.sink_clients.admin.get_or_try(|| Self::connect(brokers))?;
        let lingering = admin.clone();
        tokio::spawn(async move {
            tokio::time::sleep(LINGER).await;
            drop(lingering);
        });
        Ok(admin)
    }

    pub(super) async fn cluster_id(&self) -> Result<Option<String>, SinkError> {
        let client = self.client.clone();
        let timeout = self.timeout;
        blocking(move || Ok(client.inner().fetch_cluster_id(timeout))).await
    }

    pub(super) async fn delete_below(&self, topic: &str, partition: i32, offset: i64) -> Result<(), SinkError> {
        let failed = |error| determinate_error(&format!("delete records from {topic} [{partition}]"), &error);
        let below = offset_list(topic, [(partition, offset)]).map_err(failed)?;
        let deleted = self.client.delete_records(&below, &self.options()).await.map_err(failed)?;
        deleted.elements().iter().try_for_each(|one| one.error()).map_err(failed)
    }

    fn options(&self) -> AdminOptions {
        AdminOptions::new().request_timeout(Some(self.timeout)).operation_timeout(Some(self.timeout))
    }

    /// Sends a request that is safe to repeat: first to any broker, then to each in turn. `request` gets a broker's id.
    async fn at_any_broker<T, F: Future<Output = KafkaResult<T>>>(
        &self,
        request: impl Fn(AdminOptions, i32) -> F,
    ) -> KafkaResult<T> {
        let attempts = Attempts::new(self.timeout);
        let mut failures = 0;
        loop {
            let broker = ffi::known_brokers(self.client.inner()).into_iter().cycle().nth(failures);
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

    /// Waits for the cluster's first response to a metadata request, whether or not the topic exists.
    pub(crate) async fn await_first_response(
        &self,
        brokers: Brokers,
        topic: String,
        plain: Arc<PlainProducer>,
    ) -> Result<(), SinkError> {
        let client = self.client.clone();
        blocking(move || {
            let request = |timeout| client.inner().fetch_metadata(Some(&topic), timeout);
            plain.first_response(&brokers, request).map(|_| plain.connect(&topic))
        })
        .await
    }

    /// Creates a topic, waits until the brokers know it, and returns its partition count. `plan` takes the replicas.
    pub(crate) async fn create_internal_topic(
        &self,
        topic: &str,
        plan: impl Fn(usize) -> Plan,
    ) -> Result<i32, SinkError> {
        // Metadata lists only the running brokers, but one that is briefly down can hold a replica too. So try each
        // replication factor, from the highest down, and last the cluster's default.
        let plans = (1..=REPLICAS).rev().map(&plan).chain([plan(REPLICAS).with_default_replicas()]);
        self.create_with_fallback(topic, plans.collect()).await?;
        // The topic exists, so a busy broker gets the whole timeout to learn of it.
        let began = std::time::Instant::now();
        while began.elapsed() < self.timeout {
            if let Some(partitions) = self.await_topic(topic).await? {
                return Ok(partitions);
            }
        }
        Err(SinkError::determinate(format!("Kafka topic {topic} was created but is not visible yet")))
    }

    async fn create_with_fallback(&self, topic: &str, plans: Vec<Plan>) -> Result<(), SinkError> {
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
                let Plan { partitions, replicas, .. } = plan;
                tracing::info!(topic, partitions, replicas, "created an internal topic");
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
            plan.settings.push(setting); // *Tuning* is every setting but the cleanup policy.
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
        let create =
            |options: AdminOptions, _| self.client.create_topics([&new], &options.validate_only(validate_only));
        let created = self.at_any_broker(create).await;
        let failed = |error| determinate_error(&format!("create Kafka topic {topic}"), &error);
        match created.map_err(failed)?.into_iter().find_map(Result::err).map(|(_, code)| code) {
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

    /// Like [`find_topic`](Self::find_topic), but gives a new topic time to become known.
    pub(crate) async fn await_topic(&self, topic: &str) -> Result<Option<i32>, SinkError> {
        let end = tokio::time::Instant::now() + PROPAGATION_TIMEOUT;
        loop {
            match self.find_topic(topic).await? {
                None if tokio::time::Instant::now() < end => tokio::time::sleep(RETRY_INTERVAL).await,
                found => return Ok(found),
            }
        }
    }

    /// Returns the number of a topic's partitions, or `None` if it does not exist.
    pub(crate) async fn find_topic(&self, topic: &str) -> Result<Option<i32>, SinkError> {
        let client = self.client.clone();
        let timeout = self.timeout;
        let topic = topic.to_owned();
        blocking(move || {
            let doing = format!("describe Kafka topic {topic}");
            let metadata = metadata_of(client.inner(), &topic, timeout);
            let metadata = metadata.map_err(|error| determinate_error(&doing, &error))?;
            let Some(found) = metadata.topics().first() else {
                return Err(SinkError::determinate(format!("cannot {doing}: the response is empty")));
            };
            match found.error().map(Code::from) {
                None => Ok(Some(i32::try_from(found.partitions().len()).unwrap_or(i32::MAX))),
                Some(code) if is_missing(code) => Ok(None),
                Some(code) => Err(determinate_error(&doing, &DriverError::MetadataFetch(code))),
            }
        })
        .await
    }

    /// Reads the settings of these topics. Those of a new topic may be empty at first, so they are requested again.
    pub(crate) async fn settings(&self, names: &[String]) -> Result<BTreeMap<String, topics::Settings>, SinkError> {
        let end = tokio::time::Instant::now() + PROPAGATION_TIMEOUT;
        let mut topics = self.topic_settings(names).await?;
        while topics.values().any(BTreeMap::is_empty) && tokio::time::Instant::now() < end {
            tokio::time::sleep(RETRY_INTERVAL).await;
            topics = self.topic_settings(names).await?;
        }
        Ok(topics)
    }

    async fn topic_settings(&self, names: &[String]) -> Result<BTreeMap<String, topics::Settings>, SinkError> {
        let topics: Vec<_> = names.iter().map(|name| ResourceSpecifier::Topic(name)).collect();
        let doing = format!("read the settings of Kafka topics {}", names.join(", "));
        let read = self.at_any_broker(|options, _| self.client.describe_configs(&topics, &options)).await;
        let mut by_topic = BTreeMap::new();
        for resource in read.map_err(|error| determinate_error(&doing, &error))? {
            let resource = resource.map_err(|code| determinate_error(&doing, &DriverError::AdminOp(code)))?;
            if let OwnedResourceSpecifier::Topic(name) = resource.specifier {
                let entries = resource.entries.into_iter().filter_map(|entry| Some((entry.name, entry.value?)));
                by_topic.insert(name, entries.collect());
            }
        }
        Ok(by_topic)
    }

    /// Fails if one of these topics has no settings, after another request has found the reason.
    pub(crate) async fn require_settings(
        &self,
        names: &[String],
        described: &BTreeMap<String, topics::Settings>,
    ) -> Result<(), SinkError> {
        let is_empty = |name: &&String| described.get(*name).is_none_or(BTreeMap::is_empty);
        let Some(topic) = names.iter().find(is_empty).cloned() else { return Ok(()) };
        let client = self.client.clone();
        blocking(move || {
            let broker = ffi::known_brokers(client.inner()).first().copied().unwrap_or_default();
            Err(without_settings(&topic, ffi::count_settings(client.inner(), &topic, broker, PROPAGATION_TIMEOUT)))
        })
        .await
    }

    /// Returns the brokers' `transaction.max.timeout.ms`, if the sink may read it.
    pub(super) async fn max_transaction_timeout(&self) -> Option<Duration> {
        let describe = |options, broker| async move {
            self.client.describe_configs(&[ResourceSpecifier::Broker(broker)], &options).await
        };
        let mut brokers = self.at_any_broker(describe).await.ok()?.into_iter().flatten();
        let limit = brokers.find_map(|broker| broker.get(TRANSACTION_MAX_TIMEOUT)?.value.as_ref()?.parse().ok())?;
        Some(Duration::from_millis(limit))
    }
}

/// Whether the brokers may have removed records between a topic's first and last offsets.
pub(crate) async fn is_compacted(brokers: &Brokers, topic: &str) -> Result<bool, SinkError> {
    Ok(describe(brokers, topic).await?.needs_keys)
}

/// The `delete.retention.ms` of a compacted topic.
pub(crate) async fn tombstone_retention(brokers: &Brokers, topic: &str) -> Result<Option<Duration>, SinkError> {
    let target = describe(brokers, topic).await?;
    Ok(target.tombstone_ms.filter(|_| target.needs_keys).map(Duration::from_millis))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_settings_are_blamed_on_a_permission_only_if_a_second_request_is_denied() {
        let failed = |code| Err(DriverError::AdminOp(code));
        for (again, is_denied) in [
            (failed(Code::TopicAuthorizationFailed), true),
            (Ok(0), true),
            (failed(Code::UnknownTopicOrPartition), false),
            (failed(Code::RequestTimedOut), false),
            (Ok(30), false),
        ] {
            let error = without_settings("t", again);
            assert_eq!(matches!(error, SinkError::Rejected(_)), is_denied, "{error}");
            assert_eq!(error.to_string().contains("DescribeConfigs"), is_denied, "{error}");
        }
    }
}
