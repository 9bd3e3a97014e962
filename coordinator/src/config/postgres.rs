//! The settings for `store = "postgres"`.

use std::{fmt, path::PathBuf};

#[cfg(feature = "postgres")]
use ratified_postgres_connect::{Parsed, parse, variable, with_causes};

use super::{Config, ConfigError, StoreKind};

/// PostgreSQL truncates longer names, which could give two stores the same schema.
const MAX_SCHEMA_BYTES: usize = 63;

/// Settings for `store = "postgres"`, which needs this crate's `postgres` feature.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct PostgresConfig {
    /// `postgres_url`: URL or `key=value` pairs of the database. It is never displayed.
    pub url: String,
    /// `postgres_schema`: schema of this store's tables.
    pub schema: String,
    /// `postgres_password_file`: file with the password; read for each new connection.
    pub password_file: Option<PathBuf>,
    /// `postgres_request_timeout_ms`: timeout for one connection attempt or statement before it is retried.
    pub request_timeout_ms: u64,
}

impl Default for PostgresConfig {
    fn default() -> Self {
        Self { url: String::new(), schema: "ratifyd".to_owned(), password_file: None, request_timeout_ms: 10_000 }
    }
}

impl fmt::Debug for PostgresConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PostgresConfig")
            .field("url", &self.redacted_url())
            .field("schema", &self.schema)
            .field("password_file", &self.password_file)
            .field("request_timeout_ms", &self.request_timeout_ms)
            .finish()
    }
}

impl PostgresConfig {
    /// Returns `***` in place of a URL that is set. A password can be in several parts of the URL, so none is shown.
    pub(super) fn redacted_url(&self) -> &'static str {
        if self.url.is_empty() { "" } else { "***" }
    }

    /// Checks the keys, except for the URL's syntax.
    ///
    /// # Errors
    /// Fails if a key is missing or invalid, or if this build has no PostgreSQL store.
    pub fn check(&self) -> Result<(), ConfigError> {
        let reject = |key, problem: &str| Err(ConfigError::invalid_combination(key, problem.to_owned()));
        if !cfg!(feature = "postgres") {
            return reject(
                "store",
                "this build has no PostgreSQL store; build ratified-coordinator with its `postgres` feature",
            );
        }
        if self.url.trim().is_empty() {
            return reject("postgres_url", "required; set a URL such as postgresql://ratifyd@db.example/shop");
        }
        if !(1..=MAX_SCHEMA_BYTES).contains(&self.schema.len()) || self.schema.contains('\0') {
            let problem = format!("{:?} must be 1..={MAX_SCHEMA_BYTES} bytes without a NUL character", self.schema);
            return reject("postgres_schema", &problem);
        }
        Ok(())
    }

    /// Parses `postgres_url`, with defaults from libpq's environment variables.
    #[cfg(feature = "postgres")]
    pub(crate) fn parse_url(&self) -> Result<Parsed, ConfigError> {
        // `variable` looks up an environment variable, and `with_causes` formats an error with its chain of causes.
        parse(&self.url, variable).map_err(|error| ConfigError::unusable_value("postgres_url", with_causes(&*error)))
    }
}

impl Config {
    /// Validates the PostgreSQL settings, including the URL's syntax, if that store is enabled.
    pub(super) fn check_postgres(&self) -> Result<(), ConfigError> {
        if self.store != StoreKind::Postgres {
            return Ok(());
        }
        self.postgres.check()?;
        #[cfg(feature = "postgres")]
        self.postgres.parse_url()?;
        Ok(())
    }
}
