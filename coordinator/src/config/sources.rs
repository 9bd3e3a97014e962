//! Where values come from, and what is said about one that is refused.

use std::{ffi::OsString, fmt, path::PathBuf};

use thiserror::Error;
use toml::Table;

use super::{
    Config,
    keys::{self, Key},
};

/// Environment variables that set a key start so; the rest is the key in capitals.
const ENV_PREFIX: &str = "RATIFIED_";

/// Keys of earlier releases that are accepted and ignored.
const OBSOLETE_KEYS: [&str; 1] = ["store_cache_bytes"];

/// Where a value came from.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Origin {
    File(PathBuf),
    Environment(String),
    Flag,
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
    fn new(origin: Origin, key: impl Into<String>, problem: impl Into<String>) -> Self {
        Self { origin, key: key.into(), problem: problem.into() }
    }

    pub(super) fn invalid_combination(key: &str, problem: String) -> Self {
        Self::new(Origin::Combination, key, problem)
    }

    /// What a key names cannot be taken.
    pub(crate) fn unusable_value(key: &str, problem: String) -> Self {
        Self::new(Origin::Combination, key, problem)
    }

    /// The offending key.
    pub fn key(&self) -> &str {
        &self.key
    }
}

/// The sources of a configuration; a flag wins over the environment, which wins over the file.
#[derive(Debug, Clone, Default)]
pub struct Sources {
    /// A TOML file: its path and its text.
    pub file: Option<(PathBuf, String)>,
    /// Environment variables. Only `RATIFIED_<KEY>` for a known key is read, since other programs share the prefix.
    pub environment: Vec<(String, OsString)>,
    /// Flags: key and value.
    pub flags: Vec<(String, OsString)>,
}

impl Sources {
    /// The effective configuration.
    ///
    /// # Errors
    /// A key is unknown or has an invalid value.
    pub fn resolve(&self) -> Result<Config, ConfigError> {
        let mut config = Config::default();
        if let Some((path, text)) = &self.file {
            read_file(&mut config, path, text)?;
        }
        for (variable, value) in &self.environment {
            if let Some(key) = key_name(variable).as_deref().and_then(Key::find) {
                let origin = Origin::Environment(variable.clone());
                key.set_text(&mut config, value).map_err(|problem| ConfigError::new(origin, key.name, problem))?;
            }
        }
        for (name, value) in self.flags.iter().filter(|(name, _)| !is_obsolete(name)) {
            let key = Key::find(name).ok_or_else(|| unknown(Origin::Flag, name))?;
            key.set_text(&mut config, value).map_err(|problem| ConfigError::new(Origin::Flag, key.name, problem))?;
        }
        config.check()?;
        Ok(config)
    }

    /// Variables that look as if they were meant for the coordinator but name no key; worth a warning.
    pub fn unknown_variables(&self) -> Vec<&str> {
        let unknown = |(variable, _): &&(String, OsString)| {
            key_name(variable).is_some_and(|name| Key::find(&name).is_none() && !is_obsolete(&name))
        };
        self.environment.iter().filter(unknown).map(|(variable, _)| variable.as_str()).collect()
    }

    /// One warning for each place that sets a deprecated key.
    pub fn warnings(&self) -> Vec<String> {
        let in_file = self.file.iter().flat_map(|(path, text)| {
            // `resolve` reports a file that does not parse.
            let table: Table = text.parse().unwrap_or_default();
            table.into_iter().map(|(name, _)| (Origin::File(path.clone()), name))
        });
        let in_environment = self
            .environment
            .iter()
            .filter_map(|(variable, _)| Some((Origin::Environment(variable.clone()), key_name(variable)?)));
        let in_flags = self.flags.iter().map(|(name, _)| (Origin::Flag, name.clone()));
        in_file
            .chain(in_environment)
            .chain(in_flags)
            .filter(|(_, name)| is_obsolete(name))
            .map(|(origin, name)| format!("{origin}{name} is deprecated and has no effect; remove it"))
            .collect()
    }
}

fn key_name(variable: &str) -> Option<String> {
    variable.strip_prefix(ENV_PREFIX).map(str::to_ascii_lowercase)
}

fn is_obsolete(name: &str) -> bool {
    OBSOLETE_KEYS.contains(&name)
}

fn read_file(config: &mut Config, path: &std::path::Path, text: &str) -> Result<(), ConfigError> {
    let origin = || Origin::File(path.to_owned());
    let table: Table = text.parse().map_err(|e| ConfigError::new(origin(), "TOML", syntax_error(&e, text)))?;
    for (name, value) in table.iter().filter(|(name, _)| !is_obsolete(name)) {
        let key = Key::find(name).ok_or_else(|| unknown(origin(), name))?;
        key.set(config, value).map_err(|problem| ConfigError::new(origin(), key.name, problem))?;
    }
    Ok(())
}

/// The parser quotes the offending line, which must not reveal a password.
fn syntax_error(error: &toml::de::Error, text: &str) -> String {
    let quoted = error.to_string();
    if !quoted.contains("postgres") && keys::redact_password(&quoted) == quoted {
        return quoted.trim_end().to_owned();
    }
    let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
    format!("TOML parse error at line {}: {}", before.matches('\n').count() + 1, error.message())
}

fn unknown(origin: Origin, name: &str) -> ConfigError {
    let known: Vec<_> = keys::all().map(|key| key.name).collect();
    ConfigError::new(origin, name, format!("unknown key; valid keys are {}", known.join(", ")))
}

#[cfg(test)]
#[path = "sources_tests.rs"]
mod tests;
