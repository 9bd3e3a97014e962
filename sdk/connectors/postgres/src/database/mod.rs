//! Connections to PostgreSQL, shared by the sink, the source and decision rows.

mod failure;
mod password;
mod pooler;
mod session;
mod silence;

use std::{
    any::Any,
    fmt,
    sync::{Arc, Mutex, Weak, atomic::AtomicBool},
    time::Duration,
};

use ratified_postgres_connect::{Parsed, TlsFiles, parse, set_network_defaults, variable};
use ratified_runtime::{Cause, author::Place};
use thiserror::Error;
use tokio_postgres::{Config, config::SslMode};

use self::password::{Origin, RotatingPassword};
#[cfg(feature = "cdc")]
pub(crate) use self::{
    failure::of_response,
    session::is_working,
    silence::{WARN_AFTER_SILENCE, warn_of_silence},
};
pub(crate) use self::{
    failure::{Failure, value_at},
    session::{Session, TypedValues, Values, pipeline, row_struct},
    silence::detect_dead_client,
};
#[cfg(feature = "cdc")]
pub(crate) use ratified_postgres_connect::DEFAULT_PORT;
pub(crate) use ratified_postgres_connect::{identifier, literal, qualified};

/// The default timeout of one database call.
pub const DEFAULT_TIMEOUT: Duration = Duration::from_secs(60);
/// The longest timeout: a day.
pub const MAX_TIMEOUT: Duration = Duration::from_secs(24 * 60 * 60);
/// The longest table, column or schema name in bytes. PostgreSQL truncates longer ones.
pub const MAX_IDENTIFIER_BYTES: usize = 63;

/// An invalid setting. The message names it.
#[derive(Debug, Clone, Error)]
#[non_exhaustive]
pub enum PostgresError {
    /// The connection string is invalid.
    #[error("the database URL cannot be read: {0}")]
    Url(Cause),
    /// A name is empty, longer than 63 bytes, or has a NUL character.
    #[error("{what} {name:?} must be 1..=63 bytes without a NUL character")]
    Identifier {
        /// The kind of object.
        what: &'static str,
        /// The name.
        name: String,
    },
    /// A record would fill one column twice.
    #[error("column {column:?} of table {table:?} is named twice; list it once")]
    Duplicate {
        /// The table.
        table: String,
        /// The column.
        column: String,
    },
    /// A setting is out of range.
    #[error("{key} must be {bounds}")]
    OutOfBounds {
        /// The setting.
        key: &'static str,
        /// The allowed values.
        bounds: &'static str,
    },
}

/// The address, credentials and TLS settings of a database. Cheap to clone.
///
/// Transaction poolers work, except for change capture and [`Staging::Prepared`](crate::Staging::Prepared).
///
/// # A silent server
/// * `connect_timeout` defaults to 5 seconds, or to each host's share of [`timeout`](Self::timeout) if that is less. It
///   limits the TCP handshake. For every host but the last, it also limits the login.
/// * After a host has timed out, the process tries the other hosts first for 30 seconds.
/// * TCP keepalives end an idle connection after 30 seconds: `keepalives_idle=15`, `keepalives_interval=5` and
///   `keepalives_count=3`. The URL overrides each. `keepalives_idle=7200` is the driver's default and counts as unset.
/// * A call that has had no response for 30 seconds logs one warning with the server's address.
///
/// # A vanished client
/// Sinks and sources set the server's `tcp_keepalives_*` and `tcp_user_timeout` for their own transactions. The server
/// then ends the session of a vanished host after about 40 seconds, or once a statement that is still running has
/// finished.
///
/// These settings apply to the server's TCP peer. Behind a pooler or a proxy, configure keepalives there. PgBouncer has
/// `tcp_keepidle`, `tcp_keepintvl`, `tcp_keepcnt` and `tcp_user_timeout`.
#[derive(Clone)]
pub struct Database {
    pub(crate) config: Config,
    tls: Option<Arc<rustls::ClientConfig>>,
    tls_files: TlsFiles,
    password: Option<RotatingPassword>,
    /// Settings that psql takes from the environment.
    pub(crate) query_settings: Vec<(&'static str, String)>,
    pub(crate) timeout: Duration,
    /// Set once connections are known to keep their server session.
    is_dedicated: Arc<AtomicBool>,
    /// The idle connections that the sinks of this database share. A changed setting starts a new pool. The type is
    /// erased, because it belongs to the sink.
    pub(crate) sink_pool: Arc<Mutex<Option<Weak<dyn Any + Send + Sync>>>>,
}

impl Database {
    /// Parses a URL such as `postgresql://user:password@host:5432/name?sslmode=verify-full`, or libpq's `key=value`
    /// pairs. `PGPASSWORD` and similar variables supply missing parameters.
    ///
    /// With TLS, the server's certificate is always verified, against `sslrootcert` or the system's authorities.
    /// `sslrootcert` without `sslmode` requires TLS, except on a Unix socket.
    ///
    /// | Parameters | Handling |
    /// |---|---|
    /// | `host`, `port` | Default to libpq's variables. `PGPORT` applies only with `PGHOST` |
    /// | `user`, `password`, `passfile`, `dbname`, `options` | Default to libpq's variables |
    /// | `sslmode`, `sslrootcert`, `sslcert`, `sslkey`, `channel_binding` | Default to libpq's variables |
    /// | `connect_timeout`, `target_session_attrs` | Default to libpq's variables |
    /// | `hostaddr`, `keepalives*`, `load_balance_hosts` | Supported |
    /// | `tcp_user_timeout` | In milliseconds, as in libpq |
    /// | `sslnegotiation`, `ssl_min_protocol_version` | Supported |
    /// | `ssl=true` | Means `sslmode=verify-full` |
    /// | `schema`, `currentSchema` | Set the search path |
    /// | `application_name`; other drivers' hints, such as `pgbouncer` and `connection_limit` | Ignored |
    /// | Others | Rejected by name |
    ///
    /// Every new connection rereads the `passfile`. Its lines have libpq's format, `host:port:database:user:password`,
    /// where `*` matches anything. Its permissions are not checked. All hosts of a URL get one password.
    ///
    /// # Errors
    /// [`PostgresError::Url`].
    pub fn new(url: &str) -> Result<Self, PostgresError> {
        let parsed = parse(url, variable).map_err(|error| PostgresError::Url(Cause::new(error)))?;
        let Parsed { config, tls_files, password_file, .. } = parsed;
        let password = password_file.map(|path| RotatingPassword::new(Origin::File(path)));
        let settings = [("TimeZone", "PGTZ"), ("DateStyle", "PGDATESTYLE")].into_iter();
        let query_settings = settings.filter_map(|(setting, name)| Some((setting, variable(name)?))).collect();
        Ok(Self { tls_files, password, query_settings, ..Self::from_config(config) })
    }

    /// The same, but the driver skips read-only hosts. `None` if there is only one host. This is not the default,
    /// because it also skips a primary whose transactions are read-only by default.
    pub(crate) fn without_standbys(&self) -> Option<Self> {
        if self.config.get_hosts().len() <= 1 && self.config.get_hostaddrs().len() <= 1 {
            return None;
        }
        let mut database = self.clone();
        database.config.target_session_attrs(tokio_postgres::config::TargetSessionAttrs::ReadWrite);
        Some(database)
    }

    /// Uses the driver's configuration as it is, without environment variables.
    pub fn from_config(config: Config) -> Self {
        Self {
            config,
            tls: None,
            tls_files: TlsFiles::default(),
            password: None,
            query_settings: Vec::new(),
            timeout: DEFAULT_TIMEOUT,
            is_dedicated: Arc::default(),
            sink_pool: Arc::default(),
        }
    }

    /// Uses this TLS configuration instead of `sslrootcert`, `sslcert` and `sslkey`.
    #[must_use]
    pub fn tls(mut self, config: rustls::ClientConfig) -> Self {
        self.tls = Some(Arc::new(config));
        self.sink_pool = Arc::default();
        self
    }

    /// Calls `fetch` for the password of each new connection, for example to get a short-lived token. It replaces any
    /// password of the URL. A [temporary](Cause::temporary) error is retried, and any other stops the job.
    ///
    /// Replication connections call it too. Once a password has worked, a failed login is retried until the server and
    /// the password agree again.
    ///
    /// ```no_run
    /// # use ratified::Cause;
    /// # use ratified_postgres::{Database, PostgresError};
    /// # fn connect(url: &str) -> Result<Database, PostgresError> {
    /// let fetch = || async { std::fs::read_to_string("/run/secrets/password").map_err(Cause::temporary) };
    /// let database = Database::new(url)?.password_from(fetch);
    /// # Ok(database) }
    /// ```
    #[must_use]
    pub fn password_from<F>(mut self, fetch: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<String, Cause>> + Send + 'static,
    {
        self.password = Some(RotatingPassword::new(Origin::Callback(Box::new(move || Box::pin(fetch())))));
        self.sink_pool = Arc::default();
        self
    }

    /// Limits each call, including lock waits: from 1 ms to [`MAX_TIMEOUT`], by default one minute. A timeout is a
    /// temporary failure and closes the connection.
    ///
    /// # Errors
    /// [`PostgresError::OutOfBounds`].
    pub fn timeout(mut self, timeout: Duration) -> Result<Self, PostgresError> {
        require((Duration::from_millis(1)..=MAX_TIMEOUT).contains(&timeout), "timeout", "1 ms..=24 h")?;
        self.timeout = timeout;
        self.sink_pool = Arc::default();
        Ok(self)
    }

    /// The configuration for a new connection, and the reason if a password file has no password for it.
    pub(crate) async fn current_config(&self) -> Result<(Config, Option<String>), Failure> {
        let doing = "get the password of the database";
        let mut config = self.config.clone();
        set_network_defaults(&mut config, self.timeout);
        let Some(password) = &self.password else { return Ok((config, None)) };
        let Ok(filled) = tokio::time::timeout(self.timeout, password.fill(&mut config, &self.config)).await else {
            return Err(Failure::temporary(doing, format!("no result within {:?}", self.timeout)));
        };
        match filled {
            Ok(why_missing) => Ok((config, why_missing)),
            Err(cause) if cause.is_temporary() => Err(Failure::temporary(doing, cause.to_string())),
            Err(cause) => Err(Failure::permanent(doing, cause.to_string())),
        }
    }

    /// Whether a rejected password may be accepted, or replaced, soon.
    pub(crate) fn may_be_rotating(&self) -> bool {
        self.password.as_ref().is_some_and(RotatingPassword::may_be_rotating)
    }

    pub(crate) fn load_tls(&self) -> Result<Option<rustls::ClientConfig>, String> {
        match &self.tls {
            _ if self.config.get_ssl_mode() == SslMode::Disable => Ok(None),
            Some(tls) => Ok(Some(tls.as_ref().clone())),
            None => self.tls_files.load().map(Some),
        }
    }

    /// Returns the location of a sink of this name. One server under two host names counts as two locations.
    pub(crate) fn place(&self, sink: &str) -> Place {
        Place::named(format!("database {} under the sink's name {sink:?}", self.address()))
    }

    /// The hosts and the database, without credentials: `db.internal:5432/shop`.
    pub(crate) fn address(&self) -> String {
        ratified_postgres_connect::address(&self.config)
    }

    /// Runs statements without parameters in one transaction on a new connection, for example to create tables. Never
    /// retries.
    ///
    /// # Errors
    /// The database's error. After a timeout or a lost connection the statements may have run.
    pub async fn run(&self, statements: &str) -> Result<(), Cause> {
        let to_cause = |failure: Failure| Cause::new(failure.to_string());
        let session = Session::connect(self, "ratified-setup").await.map_err(to_cause)?;
        session.run("run the statements", statements).await.map_err(to_cause)
    }
}

impl fmt::Debug for Database {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Database").field("config", &self.config).field("timeout", &self.timeout).finish_non_exhaustive()
    }
}

pub(crate) fn require(is_valid: bool, key: &'static str, bounds: &'static str) -> Result<(), PostgresError> {
    if is_valid { Ok(()) } else { Err(PostgresError::OutOfBounds { key, bounds }) }
}

pub(crate) fn checked_name(what: &'static str, name: impl Into<String>) -> Result<String, PostgresError> {
    let name = name.into();
    let is_valid = (1..=MAX_IDENTIFIER_BYTES).contains(&name.len()) && !name.contains('\0');
    if is_valid { Ok(name) } else { Err(PostgresError::Identifier { what, name }) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_is_parsed_and_its_password_is_never_shown() {
        let database = Database::new("postgresql://me:secret@db:5433/orders").unwrap();
        let text = format!("{database:?}");
        assert!(text.contains("\"orders\"") && !text.contains("secret"), "{text}");
        let error = Database::new("postgresql://me:secret@db:port/orders").unwrap_err().to_string();
        assert!(error.starts_with("the database URL cannot be read: ") && !error.contains("secret"), "{error}");
    }

    #[test]
    fn names_are_accepted_up_to_their_length_limit() {
        let longest = "n".repeat(63);
        for good in ["a", "Order Lines", "ä", "a\"b", longest.as_str()] {
            assert_eq!(checked_name("table", good).unwrap(), good);
        }
        for wrong in ["", "a\0b", &"n".repeat(64)] {
            let error = checked_name("table", wrong).unwrap_err().to_string();
            assert!(error.starts_with("table ") && error.contains("1..=63 bytes"), "{error}");
        }
    }

    #[test]
    fn a_timeout_is_accepted_up_to_its_bounds() {
        let database = || Database::new("host=db").unwrap();
        for (timeout, taken) in [
            (Duration::ZERO, false),
            (Duration::from_millis(1), true),
            (MAX_TIMEOUT, true),
            (MAX_TIMEOUT + Duration::from_millis(1), false),
        ] {
            assert_eq!(database().timeout(timeout).is_ok(), taken, "{timeout:?}");
        }
    }
}
