//! The settings for `store = "etcd"`, in which several coordinators form a cluster and share the store's partitions.
//!
//! Transactions belong to *clients*, which are like Kafka transactional ids. The clients are divided into *partitions*,
//! and one coordinator owns each partition at a time. The owner appends the partition's changes to a log in etcd.
//!
//! There are two kinds of compaction. `fold_log_bytes` controls the compaction ("folding") of a partition's log, and
//! `etcd_compact_interval_seconds` controls etcd's compaction of its own revision history.

use std::{
    net::{Ipv4Addr, SocketAddr},
    path::PathBuf,
};

use ratified_cluster::{limits, partition::Partitions, schema::Keys};
use ratified_core::Limits;

use super::{Config, ConfigError, Endpoint};

/// The most outcomes (results of finished transactions) that a client may be configured to retain. The limit exists
/// because all outcomes of a client are stored in one etcd value.
const MAX_OUTCOMES: usize = 10_000;

/// Settings for `store = "etcd"`. Use the same values on every coordinator, except for `advertise_url`.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct EtcdConfig {
    /// `etcd_endpoints`: client URLs of all members of one etcd cluster.
    pub endpoints: Vec<Endpoint>,
    /// `etcd_prefix`: key prefix of this store in etcd.
    pub prefix: Keys,
    /// `partitions`: number of partitions that clients are divided into; fixed when the store is created.
    pub partitions: Partitions,
    /// `advertise_url`: URL at which peers and clients reach this coordinator; defaults to the listen address.
    pub advertise_url: String,
    /// `peers`: names in the coordinators' certificates; only these may forward a request on behalf of a caller.
    pub peers: Vec<String>,
    /// `lease_ttl_seconds`: time after which a silent coordinator loses its partitions; roughly the failover time.
    pub lease_ttl_seconds: u64,
    /// `rebalance_delay_seconds`: time the set of coordinators must be stable before partitions are rebalanced.
    pub rebalance_delay_seconds: u64,
    /// `etcd_request_timeout_ms`: timeout for one etcd member before the next is tried.
    pub request_timeout_ms: u64,
    /// `etcd_user`: etcd user name, if etcd requires authentication.
    pub user: String,
    /// `etcd_password_file`: file with the password of etcd_user; read at each login.
    pub password_file: Option<PathBuf>,
    /// `etcd_ca_file`: PEM CA certificates for etcd; defaults to the system's; reloaded on change.
    pub ca_file: Option<PathBuf>,
    /// `etcd_cert_file`: PEM client certificate for etcd; reloaded on change.
    pub cert_file: Option<PathBuf>,
    /// `etcd_key_file`: PEM private key of etcd_cert_file; reloaded on change.
    pub key_file: Option<PathBuf>,
    /// `etcd_max_entry_bytes`: maximum size of a log entry in etcd; larger batches are split.
    pub max_entry_bytes: usize,
    /// `fold_log_bytes`: size at which a partition's log in etcd is compacted; writes wait at four times this size.
    pub fold_log_bytes: usize,
    /// `etcd_compact_interval_seconds`: interval for compacting etcd's history, for all its keys; use 0 if etcd
    /// compacts automatically.
    pub compact_interval_seconds: u64,
    /// `etcd_quota_bytes`: etcd's --quota-backend-bytes; new transactions are rejected once a member's file reaches
    /// 90%.
    pub quota_bytes: u64,
}

impl Default for EtcdConfig {
    fn default() -> Self {
        Self {
            endpoints: Vec::new(),
            prefix: Keys::default(),
            partitions: Partitions::default(),
            advertise_url: String::new(),
            peers: Vec::new(),
            lease_ttl_seconds: 5,
            rebalance_delay_seconds: 30,
            request_timeout_ms: 2_000,
            user: String::new(),
            password_file: None,
            ca_file: None,
            cert_file: None,
            key_file: None,
            max_entry_bytes: limits::MAX_ENTRY_BYTES,
            fold_log_bytes: 2 * 1024 * 1024,
            compact_interval_seconds: 60,
            quota_bytes: 2 * 1024 * 1024 * 1024,
        }
    }
}

impl EtcdConfig {
    /// Returns a warning if TLS files are configured but an endpoint does not use them.
    pub(crate) fn ignored_tls_warning(&self) -> Option<String> {
        let endpoint = self.endpoints.iter().find(|endpoint| !endpoint.is_secure())?;
        let files =
            [("etcd_ca_file", &self.ca_file), ("etcd_cert_file", &self.cert_file), ("etcd_key_file", &self.key_file)];
        let keys: Vec<_> = files.into_iter().filter(|(_, file)| file.is_some()).map(|(key, _)| key).collect();
        if keys.is_empty() {
            return None;
        }
        Some(format!("ignoring {}: {endpoint} does not use TLS; write https:// in etcd_endpoints", keys.join(", ")))
    }

    /// Validates the etcd keys in combination with each other, with the listen address and with the limits.
    pub(super) fn check(&self, listen: SocketAddr, limits: &Limits) -> Result<(), ConfigError> {
        let reject = |key: &str, problem: &str| Err(ConfigError::invalid_combination(key, problem.to_owned()));
        let outcome_limits = [
            ("transaction_meta_persist_count", limits.persist_count),
            ("max_outcomes_per_client", limits.max_outcomes_per_client),
        ];
        if let Some((key, _)) = outcome_limits.into_iter().find(|(_, outcomes)| *outcomes > MAX_OUTCOMES) {
            let problem =
                format!("at most {MAX_OUTCOMES} with store = \"etcd\", which stores a client's outcomes in one value");
            return Err(ConfigError::invalid_combination(key, problem));
        }
        if self.endpoints.is_empty() {
            return reject("etcd_endpoints", "store = \"etcd\" needs the client URLs of etcd's members");
        }
        if self.advertise_url.is_empty() && listen.ip().is_unspecified() {
            return reject(
                "advertise_url",
                "required when listen is a wildcard address; set the URL at which peers reach this coordinator",
            );
        }
        if self.user.is_empty() != self.password_file.is_none() {
            return reject("etcd_password_file", "set both etcd_user and etcd_password_file, or neither");
        }
        if self.cert_file.is_none() != self.key_file.is_none() {
            return reject("etcd_key_file", "set both etcd_cert_file and etcd_key_file, or neither");
        }
        Ok(())
    }
}

impl Config {
    /// Validates the etcd settings for a command that connects to etcd, such as a migration, regardless of `store`.
    ///
    /// Such a command does not listen. The loopback address stands in, so that `advertise_url` is not required.
    pub(crate) fn check_etcd(&self) -> Result<(), ConfigError> {
        self.etcd.check(SocketAddr::from((Ipv4Addr::LOCALHOST, 0)), &self.limits)
    }

    /// Returns the configuration for one partition of a cluster, with its share of `max_clients` and smaller batches.
    pub(crate) fn for_partition(&self) -> Self {
        let mut config = self.clone();
        config.limits.max_clients = config.limits.max_clients.div_ceil(usize::from(self.etcd.partitions.count()));
        // A batch that fits in one log entry needs only one write to etcd.
        config.max_batch_bytes = config.max_batch_bytes.min(self.etcd.max_entry_bytes / 2);
        config
    }
}
