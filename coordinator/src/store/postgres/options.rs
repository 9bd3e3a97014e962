//! The settings of a PostgreSQL store. Password and certificate files are read again for each connection.

use std::{fmt, fs, path::PathBuf, time::Duration};

use ratified_postgres_connect::{Parsed, TlsFiles, address, read_passfile, set_network_defaults};
use tokio_postgres::config::{SslMode, TargetSessionAttrs};

use crate::config::{Config, ConfigError};

const SLACK_BYTES: u64 = 16 << 20;

/// The location, credentials and timeouts of a PostgreSQL store.
#[derive(Clone)]
#[non_exhaustive]
pub struct PostgresOptions {
    driver: tokio_postgres::Config,
    tls: TlsFiles,
    /// A password file in libpq's format, as found when the URL was parsed.
    passfile: Option<PathBuf>,
    /// `postgres_password_file`, which holds only the password. It takes precedence over `passfile`.
    password_file: Option<PathBuf>,
    pub(super) schema: String,
    /// The timeout of one connection attempt or statement.
    pub request_timeout: Duration,
    /// How long a failed operation is retried.
    pub retry_timeout: Duration,
    /// Compaction keeps the log below four times the live data plus this many bytes. A larger value makes it less
    /// frequent.
    pub slack_bytes: u64,
}

impl PostgresOptions {
    /// Reads the configuration keys `postgres_*` and `storage_timeout_ms`.
    ///
    /// # Errors
    /// `postgres_url` is missing or invalid.
    pub fn new(config: &Config) -> Result<Self, ConfigError> {
        let settings = &config.postgres;
        settings.check()?;
        let Parsed { config: mut driver, tls_files, password_file: passfile, .. } = settings.parse_url()?;
        let request_timeout = Duration::from_millis(settings.request_timeout_ms);
        // If the URL lists several hosts, connect only to the primary.
        driver.target_session_attrs(TargetSessionAttrs::ReadWrite);
        if driver.get_application_name().is_none() {
            driver.application_name("ratifyd");
        }
        set_network_defaults(&mut driver, request_timeout);
        Ok(Self {
            driver,
            tls: tls_files,
            passfile,
            password_file: settings.password_file.clone(),
            schema: settings.schema.clone(),
            request_timeout,
            retry_timeout: Duration::from_millis(config.storage_timeout_ms),
            slack_bytes: SLACK_BYTES,
        })
    }

    /// Returns the connection settings with the current password. This does not connect.
    ///
    /// If `passfile` has no password, the second value says why. That is not an error, because the login may need no
    /// password. The caller shows the reason only if the login fails.
    pub(super) fn login(&self) -> Result<(tokio_postgres::Config, Option<String>), String> {
        let mut driver = self.driver.clone();
        if let Some(path) = &self.password_file {
            let text = fs::read_to_string(path).map_err(|error| {
                format!(
                    "cannot read postgres_password_file {}: {error}; check the path and permissions",
                    path.display()
                )
            })?;
            driver.password(text.trim_end_matches(['\r', '\n']));
        } else if let Some(path) = &self.passfile {
            match read_passfile(path, &driver) {
                Ok(password) => driver.password(password),
                Err(reason) => return Ok((driver, Some(reason))),
            };
        }
        Ok((driver, None))
    }

    /// Reads the certificates. Returns `None` if TLS is disabled.
    pub(super) fn tls(&self) -> Result<Option<rustls::ClientConfig>, String> {
        (self.driver.get_ssl_mode() != SslMode::Disable).then(|| self.tls.load()).transpose()
    }

    pub(super) fn user(&self) -> Option<&str> {
        self.driver.get_user()
    }
}

/// Shows the store's location, without credentials.
impl fmt::Display for PostgresOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "schema {:?} of PostgreSQL database {}", self.schema, address(&self.driver))
    }
}

impl fmt::Debug for PostgresOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
