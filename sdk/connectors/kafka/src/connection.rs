//! [`Brokers`]: the addresses, credentials and librdkafka properties from which all Kafka clients are created.

use std::{collections::BTreeMap, fmt, sync::Arc, time::Duration};

use ratified_runtime::author::Place;
use rdkafka::{
    ClientContext,
    client::Client,
    config::{ClientConfig, FromClientConfigAndContext, RDKafkaLogLevel},
    error::KafkaError as DriverError,
};
use thiserror::Error;

use crate::{
    debug_log::DebugLog,
    departures::Departures,
    oauth::{OAuthToken, Tokens},
    shared::SharedClients,
};

/// The default request timeout: one minute.
pub const DEFAULT_TIMEOUT: Duration = Duration::from_secs(60);
/// The longest timeout: an hour.
pub const MAX_TIMEOUT: Duration = Duration::from_secs(60 * 60);

/// Properties of librdkafka that this crate sets, and why they cannot be passed through.
const OWNED: &[(&str, &str)] = &[
    ("bootstrap.servers", "pass the addresses to `Brokers::new`"),
    ("metadata.broker.list", "pass the addresses to `Brokers::new`"),
    ("transactional.id", "it is derived from the sink's prefix and the client name"),
    ("transaction.timeout.ms", "use the sink's `transaction_timeout`"),
    ("enable.idempotence", "without it rows may be staged twice or out of order"),
    ("enable.gapless.guarantee", "the sink detects gaps itself"),
    ("acks", "staged rows must reach all in-sync replicas"),
    ("request.required.acks", "staged rows must reach all in-sync replicas"),
    ("message.max.bytes", "it is derived from the topics' max.message.bytes"),
    ("batch.size", "it is derived from the topics' max.message.bytes"),
    ("partitioner", "a record's partition is chosen when it is written, as Kafka's Java producer does"),
    ("delivery.report.only.error", "the sink needs every delivery report"),
    ("message.timeout.ms", "use `Brokers::timeout`"),
    ("delivery.timeout.ms", "use `Brokers::timeout`"),
    ("isolation.level", "only committed records are read"),
    ("group.id", "pass it to `KafkaSource::new`; a `KafkaGroup` uses the job's name"),
    ("group.instance.id", "static group membership is not supported"),
    ("group.protocol", "a `KafkaGroup` uses the classic protocol with cooperative rebalancing"),
    ("enable.auto.commit", "offsets are stored in the job's transactions"),
    ("auto.commit.enable", "offsets are stored in the job's transactions"),
    ("enable.auto.offset.store", "offsets are stored in the job's transactions"),
    ("auto.offset.reset", "a missing offset is an error; the command `accept` continues after it"),
    ("enable.partition.eof", "the source needs end-of-partition events"),
    ("allow.auto.create.topics", "a missing topic is an error; create it first"),
];

/// An invalid setting of a Kafka source or sink.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum KafkaError {
    /// The broker list is empty or malformed.
    #[error("invalid broker list {0:?}; use host:port, separated by commas")]
    Servers(String),
    /// The property is set by this crate.
    #[error("{property} cannot be set: {why}")]
    Owned {
        /// The property.
        property: String,
        /// The reason, or the alternative.
        why: &'static str,
    },
    /// librdkafka rejected the property or its value. The value is omitted because it may be a secret.
    #[error("invalid librdkafka property {property}: {why}")]
    Property {
        /// The property.
        property: String,
        /// Why librdkafka rejected it.
        why: &'static str,
    },
    /// The topic name is invalid.
    #[error("invalid Kafka topic name {0:?}; use 1..=249 characters of A-Z a-z 0-9 . _ -")]
    Topic(String),
    /// A setting is out of range.
    #[error("{key} must be {bounds}")]
    OutOfBounds {
        /// The setting.
        key: &'static str,
        /// The valid range.
        bounds: &'static str,
    },
}

/// The addresses, credentials and client properties of a Kafka cluster. Cheap to clone. Sinks that use clones
/// share some of their clients.
///
/// In a cluster of several brokers, a background thread requests the list of brokers every two seconds. When the
/// cluster removes a broker, all clients stop waiting for it.
///
/// Some checks read librdkafka's debug log. If a version of librdkafka words it differently, these `Brokers` and their
/// clones warn once for each check and use a slower method:
///
/// - A source requests its topic's id before it returns each batch.
/// - A sink waits for librdkafka's statistics before and after each commit, for about 0.3 s in total. Its transactional
///   producer then overrides `statistics.interval.ms`, and does not log its statistics.
#[derive(Clone)]
pub struct Brokers {
    servers: Arc<str>,
    properties: Arc<BTreeMap<String, String>>,
    timeout: Duration,
    tokens: Option<Arc<Tokens>>,
    departures: Arc<Departures>, // Moves all clients off a broker that has left the cluster.
    pub(crate) debug_log: Arc<DebugLog>,
    /// Shared by the clones that have the same settings.
    pub(crate) sink_clients: Arc<SharedClients>,
}

impl Brokers {
    /// Takes the bootstrap servers as `host:port,host:port`.
    ///
    /// # Errors
    /// [`KafkaError::Servers`].
    pub fn new(servers: &str) -> Result<Self, KafkaError> {
        let is_valid_server = |server: &str| {
            let (host, port) = server.rsplit_once(':').unwrap_or((server, "9092"));
            !host.is_empty() && port.parse::<u16>().is_ok_and(|port| port > 0) && !host.contains(char::is_whitespace)
        };
        if !servers.split(',').all(|server| is_valid_server(server.trim())) {
            return Err(KafkaError::Servers(servers.to_owned()));
        }
        Ok(Self {
            servers: servers.into(),
            properties: Arc::default(),
            timeout: DEFAULT_TIMEOUT,
            tokens: None,
            departures: Arc::default(),
            debug_log: Arc::default(),
            sink_clients: Arc::default(),
        })
    }

    /// Sets a [librdkafka property](https://github.com/confluentinc/librdkafka/blob/master/CONFIGURATION.md), such as
    /// `security.protocol` or `compression.type`. Values never appear in errors or `Debug` output.
    ///
    /// # Errors
    /// [`KafkaError::Owned`] if this crate controls the property. [`KafkaError::Property`] if it is invalid or needs a
    /// feature that is not enabled.
    pub fn set(mut self, property: &str, value: &str) -> Result<Self, KafkaError> {
        let property = property.to_owned();
        if let Some((_, why)) = OWNED.iter().find(|(owned, _)| *owned == property) {
            return Err(KafkaError::Owned { property, why });
        }
        let is_oidc = property == "sasl.oauthbearer.method" && value.eq_ignore_ascii_case("oidc");
        if is_oidc && ClientConfig::new().set("builtin.features", "oidc").create_native_config().is_err() {
            let why = "OIDC needs the oidc feature of ratified-kafka (kafka-oidc in ratified)";
            return Err(KafkaError::Property { property, why });
        }
        let mut single_property = ClientConfig::new();
        single_property.set(&property, value);
        match single_property.create_native_config() {
            Ok(_) => {}
            Err(DriverError::ClientConfig(kind, ..)) if format!("{kind:?}").ends_with("UNKNOWN") => {
                return Err(KafkaError::Property { property, why: "there is no such property" });
            }
            Err(_) => {
                let why = "the value is wrong, or needs a feature of ratified-kafka (tls, gssapi, oidc)";
                return Err(KafkaError::Property { property, why });
            }
        }
        Arc::make_mut(&mut self.properties).insert(property, value.to_owned());
        Ok(Self { sink_clients: Arc::default(), ..self })
    }

    /// Sets the request timeout, from one second to [`MAX_TIMEOUT`]. Default: one minute.
    ///
    /// # Errors
    /// [`KafkaError::OutOfBounds`].
    pub fn timeout(self, timeout: Duration) -> Result<Self, KafkaError> {
        if !(Duration::from_secs(1)..=MAX_TIMEOUT).contains(&timeout) {
            return Err(KafkaError::OutOfBounds { key: "timeout", bounds: "1 s..=1 h" });
        }
        Ok(Self { timeout, sink_clients: Arc::default(), ..self })
    }

    /// Logs in with SASL/OAUTHBEARER. `security.protocol` defaults to `SASL_SSL`.
    ///
    /// `fetch` runs on a dedicated thread and may block. It is called for the first connection, again halfway through
    /// each token's lifetime, and two seconds after an error. All clones of these `Brokers` share the token.
    ///
    /// ```no_run
    /// use std::{fs, io, time::{Duration, SystemTime}};
    ///
    /// # use ratified_kafka::{Brokers, KafkaError, OAuthToken};
    ///
    /// fn brokers() -> Result<Brokers, KafkaError> {
    ///     Brokers::new("kafka-1:9093")?.oauth(|| {
    ///         let token = fs::read_to_string("kafka-token")?;
    ///         io::Result::Ok(OAuthToken::new(token.trim(), SystemTime::now() + Duration::from_secs(300)))
    ///     })
    /// }
    /// ```
    ///
    /// `OAuthToken::extension` adds SASL extensions.
    ///
    /// # Errors
    /// [`KafkaError::Property`] if the crate was built without the `tls` feature.
    pub fn oauth<E: fmt::Display>(
        mut self,
        fetch: impl Fn() -> Result<OAuthToken, E> + Send + Sync + 'static,
    ) -> Result<Self, KafkaError> {
        if ClientConfig::new().set("builtin.features", "sasl_oauthbearer").create_native_config().is_err() {
            let why = "OAUTHBEARER needs the tls feature of ratified-kafka (kafka-tls in ratified)";
            return Err(KafkaError::Property { property: "sasl.mechanism".to_owned(), why });
        }
        let properties = Arc::make_mut(&mut self.properties);
        properties.entry("security.protocol".to_owned()).or_insert_with(|| "SASL_SSL".to_owned());
        properties.remove("sasl.mechanisms");
        self.tokens = Some(Arc::new(Tokens::new(Box::new(move || fetch().map_err(|error| error.to_string())))));
        self.set("sasl.mechanism", "OAUTHBEARER")
    }

    ratified_runtime::if_drill! {
        /// Ignores the lines of librdkafka's log that contain `text`, to test a version that lacks them.
        #[must_use]
        pub fn suppress_log_lines(self, text: &str) -> Self {
            let debug_log = DebugLog { suppressed: Some(text.to_owned()), ..DebugLog::default() };
            Self { debug_log: Arc::new(debug_log), sink_clients: Arc::default(), ..self }
        }
    }

    /// Creates a client, which connects in the background.
    pub(crate) fn connect<T, C>(
        &self,
        config: &ClientConfig,
        context: C,
        client: fn(&T) -> &Client<C>,
    ) -> Result<Arc<T>, DriverError>
    where
        T: FromClientConfigAndContext<C> + Send + Sync + 'static,
        C: ClientContext + 'static,
    {
        self.connect_with(config, context, client, |_| {})
    }

    /// Like [`connect`](Self::connect). `prepare` gets the client before it is shared.
    pub(crate) fn connect_with<T, C>(
        &self,
        config: &ClientConfig,
        context: C,
        client: fn(&T) -> &Client<C>,
        prepare: impl FnOnce(&mut T),
    ) -> Result<Arc<T>, DriverError>
    where
        T: FromClientConfigAndContext<C> + Send + Sync + 'static,
        C: ClientContext + 'static,
    {
        let is = |property, value| config.get(property).is_some_and(|set| set.eq_ignore_ascii_case(value));
        let needs_token = is("sasl.mechanism", "OAUTHBEARER") || is("sasl.mechanisms", "OAUTHBEARER");
        let is_built_in = is("sasl.oauthbearer.method", "oidc") || is("enable.sasl.oauthbearer.unsecure.jwt", "true");
        if needs_token && !is_built_in && self.tokens.is_none() {
            let why = "OAUTHBEARER needs a token callback from Brokers::oauth";
            return Err(DriverError::ClientCreation(why.to_owned()));
        }
        // Disables OpenSSL's cleanup at exit, on platforms where that has not happened at load time.
        crate::ffi::skip_openssl_cleanup();
        let mut created = config.create_with_context(context)?;
        prepare(&mut created);
        let created = Arc::new(created);
        if let Some(tokens) = &self.tokens {
            tokens.subscribe(&created, client).map_err(|error| DriverError::ClientCreation(error.to_string()))?;
        }
        self.departures.watch(&created, client).map_err(|error| DriverError::ClientCreation(error.to_string()))?;
        Ok(created)
    }

    /// Returns the last error of the OAuth token callback, unless the callback has succeeded since.
    pub(crate) fn token_failure(&self) -> Option<String> {
        self.tokens.as_ref()?.failure()
    }

    pub(crate) fn call_timeout(&self) -> Duration {
        self.timeout
    }

    pub(crate) fn may_read_followers(&self) -> bool {
        self.properties.get("client.rack").is_some_and(|rack| !rack.is_empty())
    }

    /// Adds the properties that the user has not set.
    pub(crate) fn with_defaults(&self, defaults: &[(&str, &str)]) -> Self {
        let mut brokers = Self { sink_clients: Arc::default(), ..self.clone() };
        let properties = Arc::make_mut(&mut brokers.properties);
        for (property, value) in defaults {
            properties.entry((*property).to_owned()).or_insert_with(|| (*value).to_owned());
        }
        brokers
    }

    pub(crate) fn config(&self) -> ClientConfig {
        let mut config = ClientConfig::new();
        config.set("client.id", "ratified");
        // The calls that fail already report a lost connection.
        config.set("log.connection.close", "false").set_log_level(RDKafkaLogLevel::Warning);
        for (property, value) in self.properties.iter() {
            config.set(property, value);
        }
        config.set("bootstrap.servers", &*self.servers).set("allow.auto.create.topics", "false");
        config
    }

    /// Returns the [`Place`] by which the runtime recognises `name` in this cluster. Two different broker lists for the
    /// same cluster give different places.
    pub(crate) fn place(&self, name: &str) -> Place {
        Place::named(format!("{name} at the Kafka brokers {}", self.sorted_servers()))
    }

    pub(crate) fn sorted_servers(&self) -> String {
        let mut servers: Vec<_> = self.servers.split(',').map(str::trim).collect();
        servers.sort_unstable();
        servers.join(",")
    }
}

/// Makes librdkafka pass its debug log of one subject to the client's context, in addition to those of the user.
pub(crate) fn enable_debug_log(config: &mut ClientConfig, subject: &str) {
    let subjects = config.get("debug").map_or_else(|| subject.to_owned(), |others| format!("{others},{subject}"));
    config.set("debug", subjects).set_log_level(RDKafkaLogLevel::Debug);
}

impl fmt::Debug for Brokers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let properties: Vec<_> = self.properties.keys().collect();
        f.debug_struct("Brokers")
            .field("servers", &self.servers)
            .field("properties", &properties)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn brokers() -> Brokers {
        Brokers::new("b:9092").unwrap()
    }

    #[test]
    fn brokers_are_hosts_with_ports() {
        for good in ["localhost:9092", "a", "a:1, b:2", "[::1]:9092"] {
            assert!(Brokers::new(good).is_ok(), "{good}");
        }
        for invalid in ["", "a:0", "a:b", "a:1,", ":1", "a b:1"] {
            assert_eq!(Brokers::new(invalid).unwrap_err(), KafkaError::Servers(invalid.to_owned()));
        }
    }

    #[test]
    fn property_values_never_appear_in_debug_output_or_errors() {
        let brokers = brokers().set("sasl.password", "hunter2").unwrap().set("linger.ms", "7").unwrap();
        assert_eq!(brokers.config().get("linger.ms"), Some("7"));
        let text = format!("{brokers:?}");
        assert!(text.contains("sasl.password") && !text.contains("hunter2"), "{text}");
        let error = brokers.set("security.protocol", "hunter2").unwrap_err().to_string();
        assert!(error.starts_with("invalid librdkafka property security.protocol: ") && !error.contains("hunter2"));
        let error = super::tests::brokers().set("no.such", "x").unwrap_err().to_string();
        assert_eq!(error, "invalid librdkafka property no.such: there is no such property");
    }

    #[test]
    fn properties_that_the_crate_sets_are_rejected_with_the_reason() {
        for (property, why) in OWNED {
            let error = brokers().set(property, "1").unwrap_err().to_string();
            assert_eq!(error, format!("{property} cannot be set: {why}"));
        }
    }

    #[test]
    fn a_timeout_is_accepted_within_its_bounds() {
        let ms = Duration::from_millis;
        for (timeout, is_accepted) in
            [(ms(999), false), (ms(1000), true), (MAX_TIMEOUT, true), (MAX_TIMEOUT + ms(1), false)]
        {
            assert_eq!(brokers().timeout(timeout).is_ok(), is_accepted, "{timeout:?}");
        }
    }

    #[test]
    fn one_cluster_is_one_place_whatever_the_order_of_its_brokers() {
        let place = |servers: &str| Brokers::new(servers).unwrap().place("topics of x");
        assert_eq!(place("b:1,a:1"), place("a:1, b:1"));
        assert_ne!(place("a:1"), place("a:2"));
    }
}
