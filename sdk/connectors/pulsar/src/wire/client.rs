//! Finds the broker of a topic, and keeps one connection per broker.

use std::{collections::HashMap, sync::Arc, time::Duration};

use magnetar_proto::pb::{self, ServerError, command_lookup_topic_response::LookupType};
use ratified_runtime::spi::RetryDelays;
use tokio::{
    sync::Mutex,
    time::{Instant, sleep},
};

use super::{
    access::{Access, LOGIN, PROXIED_LOGIN},
    command,
    connection::Connection,
};
use crate::{
    Pulsar,
    admin::Admin,
    cluster::parse_service_url,
    error::{Error, Result},
    topic::Topic,
};

const MAX_REDIRECTS: usize = 20;
/// A topic's metadata can state any number.
const MAX_PARTITIONS: u32 = 100_000;

/// The host to connect to, and the broker behind it if that host is a proxy.
type Route = (String, Option<String>);

/// Repeats an operation for up to `timeout` while brokers respond with temporary errors, as they do when a topic moves.
/// A busy subscription needs more than waiting.
pub(crate) async fn retrying<T, F>(timeout: Duration, attempt: impl Fn() -> F) -> Result<T>
where
    F: Future<Output = Result<T>>,
{
    let deadline = Instant::now() + timeout;
    let pauses = RetryDelays { first: Duration::from_millis(50), longest: Duration::from_secs(1) };
    let mut retries = 0;
    loop {
        let pause = pauses.without_jitter(retries);
        match attempt().await {
            Err(error @ Error::Broker { .. })
                if error.is_temporary()
                    && !error.is(ServerError::ConsumerBusy)
                    && Instant::now() + pause < deadline =>
            {
                tracing::debug!(%error, "retrying a request to Pulsar");
            }
            result => return result,
        }
        sleep(pause).await;
        retries += 1;
    }
}

pub(crate) struct Client {
    pub(crate) pulsar: Pulsar,
    pub(crate) admin: Admin,
    connections: Mutex<HashMap<Route, Arc<Connection>>>,
    /// Its `check` makes a rejected login or lookup temporary for five minutes if the same scope has succeeded before,
    /// because an outage of the identity provider or metadata store gives the same errors.
    access: Access,
}

impl Client {
    pub(crate) fn new(pulsar: &Pulsar) -> Arc<Self> {
        Arc::new(Self {
            pulsar: pulsar.clone(),
            admin: Admin::new(pulsar.clone()),
            connections: Mutex::default(),
            access: Access::default(),
        })
    }

    async fn connect(&self, route: Route) -> Result<Arc<Connection>> {
        let mut connections = self.connections.lock().await;
        connections.retain(|_, connection| connection.is_open());
        if let Some(connection) = connections.get(&route) {
            return Ok(connection.clone());
        }
        let opened = Connection::open(&self.pulsar, &route.0, route.1.as_deref()).await;
        let scope = if route.1.is_some() { PROXIED_LOGIN } else { LOGIN };
        let connection = Arc::new(self.access.check(scope, opened, Instant::now().into_std())?);
        connections.insert(route, connection.clone());
        Ok(connection)
    }

    fn check_lookup(&self, topic: &Topic, code: Option<i32>, message: Option<&str>) -> Result<()> {
        self.access.check(&topic.namespace, Error::check(code, message), Instant::now().into_std())
    }

    /// A host of the service URL, preferably one that is connected.
    pub(super) async fn service(&self) -> Result<(&str, Arc<Connection>)> {
        let mut hosts: Vec<_> = self.pulsar.hosts.iter().collect();
        let known = self.connections.lock().await;
        hosts.sort_by_key(|host| !known.get(&((*host).clone(), None)).is_some_and(|connection| connection.is_open()));
        drop(known);
        let mut last = Error::protocol("the service URL has no host");
        for host in hosts {
            match self.connect((host.clone(), None)).await {
                Ok(connection) => return Ok((host, connection)),
                Err(error) => last = error,
            }
        }
        Err(last)
    }

    pub(super) async fn broker_of(&self, topic: &Topic) -> Result<Arc<Connection>> {
        let (service, mut connection) = self.service().await?;
        let mut authoritative = None;
        for _ in 0..MAX_REDIRECTS {
            let request_id = connection.new_id();
            let lookup =
                pb::CommandLookupTopic { topic: topic.to_string(), request_id, authoritative, ..Default::default() };
            let response = connection.request(request_id, &command!(Lookup, lookup_topic: lookup));
            let response = response.await?.lookup_topic_response.unwrap_or_default();
            self.check_lookup(topic, response.error, response.message.as_deref())?;
            let url = if self.pulsar.is_encrypted {
                response.broker_service_url_tls()
            } else {
                response.broker_service_url()
            };
            let broker = parse_service_url(url).and_then(|(_, mut hosts)| hosts.pop()).ok_or_else(|| {
                Error::Permanent(
                    "its broker has no listener for the service URL's scheme; change the scheme".to_owned(),
                )
            })?;
            let route =
                if response.proxy_through_service_url() { (service.to_owned(), Some(broker)) } else { (broker, None) };
            connection = self.connect(route).await?;
            authoritative = response.authoritative;
            if response.response() == LookupType::Connect {
                return Ok(connection);
            }
        }
        Err(Error::Unavailable(format!("the lookup was redirected {MAX_REDIRECTS} times")))
    }

    /// 0 for a topic without partitions, and `None` if it does not exist. This never creates it.
    pub(crate) async fn partition_count(&self, topic: &Topic) -> Result<Option<u32>> {
        retrying(self.pulsar.timeout, || self.metadata(topic, false)).await
    }

    /// With `creates`, a broker that creates partitioned topics on demand does so now.
    pub(crate) async fn metadata(&self, topic: &Topic, creates: bool) -> Result<Option<u32>> {
        let (_, connection) = self.service().await?;
        let request_id = connection.new_id();
        let request = pb::CommandPartitionedTopicMetadata {
            topic: topic.to_string(),
            request_id,
            metadata_auto_creation_enabled: Some(creates),
            ..Default::default()
        };
        let response = connection.request(request_id, &command!(PartitionedMetadata, partition_metadata: request));
        let response = response.await?.partition_metadata_response.unwrap_or_default();
        match self.check_lookup(topic, response.error, response.message.as_deref()) {
            Err(error) if error.is(ServerError::TopicNotFound) => Ok(None),
            Err(error) => Err(error.during(format!("cannot look up {topic}"))),
            Ok(()) => Ok(Some(response.partitions())),
        }
    }

    /// Fails if the topic does not exist.
    pub(crate) async fn partitions(&self, topic: &Topic) -> Result<Vec<Topic>> {
        let missing =
            || Error::Permanent(format!("Pulsar topic {topic} does not exist; create it or correct the name"));
        let count = self.partition_count(topic).await?.ok_or_else(missing)?;
        if count > MAX_PARTITIONS {
            let why = format!("{topic} has {count} partitions; use a topic with at most {MAX_PARTITIONS}");
            return Err(Error::Permanent(why));
        }
        Ok(topic.partitions(count))
    }
}
