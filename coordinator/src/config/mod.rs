//! The coordinator's configuration. Flags override `RATIFIED_*` environment variables, which override the TOML file.
//!
//! 1. [`Sources::resolve`] starts from the defaults and applies each source (`sources.rs`).
//! 2. Each key parses its value and sets a field of [`Config`] (`keys/`, `values.rs`).
//! 3. [`Config::check`] validates combinations of keys.

mod endpoint;
mod error;
mod etcd;
mod keys;
mod postgres;
mod server_name;
mod sources;
mod tls;
mod values;

use std::{net::SocketAddr, path::PathBuf};

pub use endpoint::{Endpoint, EndpointError};
pub use error::ConfigError;
pub use etcd::EtcdConfig;
pub use postgres::PostgresConfig;
use ratified_core::Limits;
use ratified_protocol::looks_like_url;
pub use server_name::{ServerName, ServerNameError};
pub use sources::Sources;
pub use tls::{ClientAuth, TlsVersion};

/// The effective configuration.
///
/// Every limit and interval has its own key, whose name includes the unit. [`Config::describe`] lists all keys.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct Config {
    /// Whether routine state changes are logged at `debug` rather than `info`. It is set for a coordinator that runs
    /// inside a job's process, and has no configuration key.
    pub is_quiet: bool,
    /// `listen`: listen address; port 0 picks a free port.
    pub listen: SocketAddr,
    /// `operator_listen`: additional listen address for operators, with 64 reserved connections and reserved queue
    /// capacity.
    pub operator_listen: Option<SocketAddr>,
    /// `insecure_allow_remote`: allow a non-loopback listen address without TLS or authentication.
    pub insecure_allow_remote: bool,
    /// `server_names`: DNS names accepted in Host, besides IP addresses, localhost and the certificate's names.
    pub server_names: Vec<ServerName>,
    /// `token_file`: file of token hashes and permissions; authentication is disabled without it.
    pub token_file: Option<PathBuf>,
    /// `tls_certificate`: server certificate chain (PEM); enables TLS and disables plain HTTP.
    pub tls_certificate: Option<PathBuf>,
    /// `tls_key`: server private key (PEM); must be readable only by its owner.
    pub tls_key: Option<PathBuf>,
    /// `tls_client_ca`: CA certificates (PEM) that verify client certificates.
    pub tls_client_ca: Option<PathBuf>,
    /// `tls_client_auth`: whether client certificates are requested or required.
    pub tls_client_auth: ClientAuth,
    /// `tls_min_version`: minimum TLS version.
    pub tls_min_version: TlsVersion,
    /// `data_dir`: data directory; used by one process at a time.
    pub data_dir: PathBuf,
    /// `store`: the storage backend.
    pub store: StoreKind,
    /// Settings for `store = "etcd"`.
    pub etcd: EtcdConfig,
    /// Settings for `store = "postgres"`.
    pub postgres: PostgresConfig,
    /// The limits and retention times that the state machine enforces.
    pub limits: Limits,
    /// The intervals of the periodic scans for timeouts and old outcomes.
    pub periods: Periods,
    /// `max_body_bytes`: maximum request body size.
    pub max_body_bytes: usize,
    /// `max_batch_body_bytes`: maximum body size of a batch request.
    pub max_batch_body_bytes: usize,
    /// `max_connections`: maximum concurrent connections, lowered to fit the open file limit; further ones wait.
    pub max_connections: usize,
    /// `max_connections_per_address`: maximum connections per address (IPv6: per /64); 0 = half of max_connections.
    pub max_connections_per_address: usize,
    /// `max_head_bytes`: maximum size of a request line and its headers.
    pub max_head_bytes: usize,
    /// `idle_timeout_ms`: timeout between requests on a connection, including the next request's headers.
    pub idle_timeout_ms: u64,
    /// `read_timeout_ms`: timeout for receiving a request body.
    pub read_timeout_ms: u64,
    /// `write_timeout_ms`: timeout for a client that stops reading a response.
    pub write_timeout_ms: u64,
    /// `max_reading_bytes`: memory for request bodies being received; the first 1024 bytes of each are not counted.
    pub max_reading_bytes: usize,
    /// `max_reading_bytes_per_address`: share of max_reading_bytes per address; 0 = half, but at least
    /// max_batch_body_bytes.
    pub max_reading_bytes_per_address: usize,
    /// `max_discard_bytes`: how much of a rejected request is drained so that the client can read the error.
    pub max_discard_bytes: usize,
    /// `discard_timeout_ms`: timeout for draining a rejected request.
    pub discard_timeout_ms: u64,
    /// `max_transaction_bytes`: maximum memory of unfinished transactions and payloads, over all partitions.
    pub max_transaction_bytes: usize,
    // Requests wait in a queue for the *writer*, the thread that applies them and makes them durable. It writes many
    // requests at once (group commit), and `max_batch_requests` and `max_batch_bytes` limit such a write.
    /// `max_queue`: maximum requests queued for the writer.
    pub max_queue: usize,
    /// `max_queue_bytes`: maximum total body size of queued requests.
    pub max_queue_bytes: usize,
    /// `max_batch_requests`: maximum requests per durable write.
    pub max_batch_requests: usize,
    /// `max_batch_bytes`: total body size at which a durable write takes no further requests.
    pub max_batch_bytes: usize,
    /// `storage_timeout_ms`: timeout for a write and its sync, after which the store counts as failed.
    pub storage_timeout_ms: u64,
    /// `shutdown_timeout_ms`: grace period for running requests at shutdown.
    pub shutdown_timeout_ms: u64,
    /// `writer_timeout_ms`: how long /readyz and /metrics wait for the writer to respond.
    pub writer_timeout_ms: u64,
    /// `max_log_queue_bytes`: log buffer for a blocked stderr; further lines are dropped and counted.
    pub max_log_queue_bytes: usize,
    /// `backup_bytes_per_second`: read rate limit for backups, which protects commit latency.
    pub backup_bytes_per_second: u64,
    /// `otlp_endpoint`: OpenTelemetry collector (OTLP over HTTP) for spans of requests with a sampled traceparent.
    pub otlp_endpoint: Option<String>,
    /// `mark_interval_ms`: minimum interval between updates of the MARK file, which records the last synced batch.
    pub mark_interval_ms: u64,
    /// `log_segment_bytes`: maximum log segment size; segments start at 1 MiB and double, and one is preallocated.
    pub log_segment_bytes: u64,
}

/// The storage backend.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum StoreKind {
    /// A log in the data directory, for a single coordinator.
    #[default]
    Embedded,
    /// etcd, shared by several coordinators.
    Etcd,
    /// PostgreSQL, for a single coordinator. It needs the `postgres` feature of `ratified-coordinator`.
    Postgres,
}

impl StoreKind {
    const fn as_str(self) -> &'static str {
        match self {
            Self::Embedded => "embedded",
            Self::Etcd => "etcd",
            Self::Postgres => "postgres",
        }
    }

    fn from_name(name: &str) -> Option<Self> {
        [Self::Embedded, Self::Etcd, Self::Postgres].into_iter().find(|kind| kind.as_str() == name)
    }
}

/// The intervals of the sweeps, in milliseconds. A sweep is a periodic scan that times out transactions or removes old
/// *outcomes*, the retained results of finished transactions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Periods {
    /// `timeout_sweep_interval_seconds`: the sweep for timed-out transactions, which also runs at the next deadline.
    pub timeouts_ms: u64,
    /// `transaction_meta_expire_check_interval_in_second` (from Pulsar's PIP-255): the sweep for expired outcomes.
    pub expiry_ms: u64,
    /// `gc_interval_seconds`: the sweeps for outcomes beyond the retained count, and for idle clients.
    pub gc_ms: u64,
}

impl Default for Periods {
    fn default() -> Self {
        Self { timeouts_ms: 60_000, expiry_ms: 300_000, gc_ms: 300_000 }
    }
}

impl Default for Config {
    fn default() -> Self {
        Self {
            is_quiet: false,
            listen: SocketAddr::from(([127, 0, 0, 1], 7117)),
            operator_listen: None,
            insecure_allow_remote: false,
            server_names: Vec::new(),
            token_file: None,
            tls_certificate: None,
            tls_key: None,
            tls_client_ca: None,
            tls_client_auth: ClientAuth::Off,
            tls_min_version: TlsVersion::V1_3,
            data_dir: PathBuf::from("ratified-data"),
            store: StoreKind::default(),
            etcd: EtcdConfig::default(),
            postgres: PostgresConfig::default(),
            limits: Limits::default(),
            periods: Periods::default(),
            max_body_bytes: ratified_protocol::MAX_BODY_BYTES,
            max_batch_body_bytes: ratified_protocol::MAX_BATCH_BYTES,
            max_connections: 10_000,
            max_connections_per_address: 0,
            max_head_bytes: 64 * 1024,
            idle_timeout_ms: 120_000,
            read_timeout_ms: 30_000,
            write_timeout_ms: 30_000,
            max_reading_bytes: 256 * 1024 * 1024,
            max_reading_bytes_per_address: 0,
            max_discard_bytes: 16 * 1024 * 1024,
            discard_timeout_ms: 2_000,
            max_transaction_bytes: 128 * 1024 * 1024,
            max_queue: 10_000,
            max_queue_bytes: 256 * 1024 * 1024,
            max_batch_requests: 1024,
            max_batch_bytes: 16 * 1024 * 1024,
            storage_timeout_ms: 60_000,
            shutdown_timeout_ms: 10_000,
            writer_timeout_ms: 5_000,
            max_log_queue_bytes: 8 * 1024 * 1024,
            backup_bytes_per_second: 32 * 1024 * 1024,
            otlp_endpoint: None,
            mark_interval_ms: 100,
            log_segment_bytes: 64 * 1024 * 1024,
        }
    }
}

impl Config {
    /// Returns the defaults with this data directory and a free loopback port, for tests and embedded coordinators.
    pub fn local(data_dir: impl Into<PathBuf>) -> Self {
        Self { data_dir: data_dir.into(), listen: SocketAddr::from(([127, 0, 0, 1], 0)), ..Self::default() }
    }

    /// Returns whether the store is in `data_dir`.
    pub fn uses_data_dir(&self) -> bool {
        self.store == StoreKind::Embedded
    }

    /// Validates combinations of keys.
    ///
    /// # Errors
    /// Fails if keys contradict each other, or if a key requires another that is not set.
    pub fn check(&self) -> Result<(), ConfigError> {
        if let Some((key, address)) = self.insecure_listener()
            && !self.insecure_allow_remote
        {
            let problem = format!(
                "{address} can be reached from other machines and requires TLS (tls_certificate, tls_key) and \
                 authentication (token_file); set them, listen on 127.0.0.1 or [::1], or pass \
                 --insecure-allow-remote on a trusted network"
            );
            return Err(ConfigError::invalid_combination(key, problem));
        }
        self.check_tls()?;
        if looks_like_url(&self.data_dir) {
            return Err(ConfigError::invalid_combination("data_dir", "it is a URL; set a local directory".to_owned()));
        }
        self.check_postgres()?;
        if self.store == StoreKind::Etcd {
            self.etcd.check(self.listen, &self.limits)?;
            if !self.etcd.peers.is_empty() && self.tls_client_auth == ClientAuth::Off {
                let problem = "requires mutual TLS; set tls_client_auth and tls_client_ca";
                return Err(ConfigError::invalid_combination("peers", problem.to_owned()));
            }
        }
        self.check_largest_request_fits()
    }

    /// Checks that each buffer on the path of a request can hold the largest request that is allowed.
    fn check_largest_request_fits(&self) -> Result<(), ConfigError> {
        // Each row has a key and its value, then the key and value of its lower bound.
        let lower_bounds = [
            ("max_batch_body_bytes", self.max_batch_body_bytes, "max_body_bytes", self.max_body_bytes),
            ("max_reading_bytes", self.max_reading_bytes, "max_batch_body_bytes", self.max_batch_body_bytes),
            (
                "max_reading_bytes_per_address",
                self.reading_bytes_per_address(),
                "max_batch_body_bytes",
                self.max_batch_body_bytes,
            ),
            ("max_queue_bytes", self.max_queue_bytes, "max_batch_body_bytes", self.max_batch_body_bytes),
        ];
        for (key, value, min_key, min) in lower_bounds {
            if value < min {
                let problem =
                    format!("{value} is less than {min_key}, {min}, so the largest request would never fit; raise it");
                return Err(ConfigError::invalid_combination(key, problem));
            }
        }
        Ok(())
    }

    /// Returns whether the coordinator listens on a non-loopback address with TLS or authentication disabled.
    pub(crate) fn is_exposed(&self) -> bool {
        self.insecure_listener().is_some()
    }

    /// Returns the key and address of the first non-loopback listener, unless both TLS and authentication are enabled.
    fn insecure_listener(&self) -> Option<(&'static str, SocketAddr)> {
        if self.tls_certificate.is_some() && self.token_file.is_some() {
            return None;
        }
        if !self.listen.ip().is_loopback() {
            return Some(("listen", self.listen));
        }
        let address = self.operator_listen.filter(|address| !address.ip().is_loopback())?;
        Some(("operator_listen", address))
    }

    fn check_tls(&self) -> Result<(), ConfigError> {
        let needs = |key, needed| Err(ConfigError::invalid_combination(key, format!("requires {needed}")));
        match (&self.tls_certificate, &self.tls_key, &self.tls_client_ca, self.tls_client_auth) {
            (Some(_), None, ..) => needs("tls_certificate", "tls_key"),
            (None, Some(_), ..) => needs("tls_key", "tls_certificate"),
            (_, _, Some(_), ClientAuth::Off) => {
                needs("tls_client_ca", "tls_client_auth = \"optional\" or \"required\"")
            }
            (_, _, None, ClientAuth::Optional | ClientAuth::Required) => needs("tls_client_auth", "tls_client_ca"),
            (None, _, Some(_), _) => needs("tls_client_ca", "tls_certificate"),
            _ => Ok(()),
        }
    }

    /// Returns the effective `max_reading_bytes_per_address`, where the configured value 0 selects a default.
    pub(crate) fn reading_bytes_per_address(&self) -> usize {
        match self.max_reading_bytes_per_address {
            0 => (self.max_reading_bytes / 2).max(self.max_batch_body_bytes),
            configured => configured,
        }
    }
}
