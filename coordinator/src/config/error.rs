//! The error for an invalid configuration, which names the source of the bad value.

use std::{fmt, path::PathBuf};

use thiserror::Error;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Origin {
    File(PathBuf),
    /// The environment variable with this name.
    Environment(String),
    Flag,
    /// No single source: the error was found after all sources were combined.
    Combination,
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File(path) => write!(f, "{}: ", path.display()),
            Self::Environment(variable) => write!(f, "environment variable {variable}: "),
            Self::Flag => f.write_str("flag: "),
            Self::Combination => Ok(()),
        }
    }
}

/// An invalid configuration. The message names the source, the key and the accepted values.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("{origin}{key}: {problem}")]
pub struct ConfigError {
    origin: Origin,
    key: String,
    problem: String,
}

impl ConfigError {
    pub(super) fn new(origin: Origin, key: impl Into<String>, problem: impl Into<String>) -> Self {
        Self { origin, key: key.into(), problem: problem.into() }
    }

    /// Creates the error for a key that is invalid given the rest of the configuration.
    pub(super) fn invalid_combination(key: &str, problem: String) -> Self {
        Self::new(Origin::Combination, key, problem)
    }

    /// Creates the error for a value that fails when it is used, such as the path of an unreadable file.
    pub(crate) fn unusable_value(key: &str, problem: String) -> Self {
        Self::new(Origin::Combination, key, problem)
    }

    /// Returns the offending key.
    pub fn key(&self) -> &str {
        &self.key
    }
}
