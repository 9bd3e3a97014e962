//! The settings of a PostgreSQL store.

use std::{fmt, fs, path::PathBuf, time::Duration};

use ratified_postgres_connect::{Parsed, TlsFiles, address, read_passfile, set_network_defaults};
use tokio_postgres::config::{SslMode, TargetSessionAttrs};

use crate::config::{Config, ConfigError};

const SLACK_BYTES: u64 = 16 << 20;

/// Where a PostgreSQL store is, and its timeouts.
#[derive(Clone)]
#[non_exhaustive]
pub struct PostgresOptions {
    driver: tokio_postgres::Config,
    tls: TlsFiles,
    passfile: Option<PathBuf>,
    password_file: Option<PathBuf>,
    pub(super) schema: String,
    /// The timeout of one connection attempt or statement.
    pub request_timeout: Duration,
    /// How long a failed operation is retried.
    pub retry_timeout: Duration,
    /// The bytes by which the log may exceed four times the live data.
    pub slack_bytes: u64,
}

impl PostgresOptions {
    /// Takes the `postgres_*` keys and `storage_timeout_ms`.
    ///
    /// # Errors
    /// `postgres_url` is missing or invalid.
    pub fn new(config: &Config) -> Result<Self, ConfigError> {
        let settings = &config.postgres;
        settings.check()?;
        let Parsed { config: mut driver, tls_files, password_file: passfile, .. } = settings.parse_url()?;
        let request_timeout = Duration::from_millis(settings.request_timeout_ms);
        // Of several hosts, only the primary is of use.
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

    /// The driver's settings with the current password, and the reason if libpq's password file has none.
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
                Err(why) => return Ok((driver, Some(why))),
            };
        }
        Ok((driver, None))
    }

    /// Reads the certificates, unless TLS is disabled.
    pub(super) fn tls(&self) -> Result<Option<rustls::ClientConfig>, String> {
        (self.driver.get_ssl_mode() != SslMode::Disable).then(|| self.tls.load()).transpose()
    }

    pub(super) fn user(&self) -> Option<&str> {
        self.driver.get_user()
    }
}

/// The store's location, without credentials.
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
