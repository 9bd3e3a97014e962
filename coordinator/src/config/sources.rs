//! Builds a [`Config`] from a TOML file, environment variables and flags. An error names the source of the bad value.

use std::{ffi::OsString, path::PathBuf};

use ratified_protocol::masked_setting;
use toml::Table;

use super::{
    Config,
    error::{ConfigError, Origin},
    keys::{self, Key},
};

/// An environment variable that sets a key consists of this prefix and the key in upper case.
const ENV_PREFIX: &str = "RATIFIED_";

/// The sources of a configuration. Flags override the environment, which overrides the file.
#[derive(Debug, Clone, Default)]
pub struct Sources {
    /// A TOML file: its path and its text.
    pub file: Option<(PathBuf, String)>,
    /// Environment variables. Only `RATIFIED_<KEY>` for a known key is read, since other programs share the prefix.
    pub environment: Vec<(String, OsString)>,
    /// Flags, each as a key and its value. If a key is repeated, the last value applies.
    pub flags: Vec<(String, OsString)>,
}

impl Sources {
    /// Applies the sources to the defaults, and returns the validated configuration.
    ///
    /// # Errors
    /// Fails if a key is unknown, a value is invalid, or [`Config::check`] fails.
    pub fn resolve(&self) -> Result<Config, ConfigError> {
        let mut config = Config::default();
        if let Some((path, text)) = &self.file {
            apply_file(&mut config, path, text)?;
        }
        for (variable, value) in &self.environment {
            if let Some(key) = key_name(variable).as_deref().and_then(Key::find) {
                let origin = Origin::Environment(variable.clone());
                key.set_text(&mut config, value).map_err(|problem| ConfigError::new(origin, key.name, problem))?;
            }
        }
        for (name, value) in &self.flags {
            let key = Key::find(name).ok_or_else(|| unknown_key_error(Origin::Flag, name))?;
            key.set_text(&mut config, value).map_err(|problem| ConfigError::new(Origin::Flag, key.name, problem))?;
        }
        config.check()?;
        Ok(config)
    }

    /// Returns the `RATIFIED_*` variables that match no key. They may be typos, so the caller should warn about them.
    pub fn unknown_variables(&self) -> Vec<&str> {
        let is_unknown = |variable: &&str| key_name(variable).is_some_and(|name| Key::find(&name).is_none());
        self.environment.iter().map(|(variable, _)| variable.as_str()).filter(is_unknown).collect()
    }
}

/// Returns the name of the key that `variable` would set, or `None` if it lacks the `RATIFIED_` prefix.
fn key_name(variable: &str) -> Option<String> {
    variable.strip_prefix(ENV_PREFIX).map(str::to_ascii_lowercase)
}

/// Sets the keys in the TOML `text`. `path` is used only in errors.
fn apply_file(config: &mut Config, path: &std::path::Path, text: &str) -> Result<(), ConfigError> {
    let origin = || Origin::File(path.to_owned());
    let table: Table = text.parse().map_err(|e| ConfigError::new(origin(), "TOML", syntax_error(&e, text)))?;
    for (name, value) in &table {
        let key = Key::find(name).ok_or_else(|| unknown_key_error(origin(), name))?;
        key.set(config, value).map_err(|problem| ConfigError::new(origin(), key.name, problem))?;
    }
    Ok(())
}

/// Describes a TOML syntax error without revealing a password.
///
/// The parser's own message quotes the offending line. If that line may hold a password, only its number is given.
fn syntax_error(error: &toml::de::Error, text: &str) -> String {
    let message = error.to_string();
    if !may_contain_password(&message) {
        return message.trim_end().to_owned();
    }
    let text_before_error = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
    let line_number = text_before_error.matches('\n').count() + 1;
    format!("TOML parse error at line {line_number}: {}", error.message())
}

/// Returns whether a parser message, which quotes a line of the file, may contain a password.
fn may_contain_password(message: &str) -> bool {
    // Masking changes only text that has the form of a credential, such as `user:password@host` or `password=...`.
    let has_recognizable_password = masked_setting(message) != message;
    // A malformed line can hold a password in neither form, such as `postgres_url = "postgres://user:secret`. So any
    // line with a `postgres_*` key or a PostgreSQL URL counts too.
    let mentions_postgres = message.contains("postgres");
    has_recognizable_password || mentions_postgres
}

fn unknown_key_error(origin: Origin, name: &str) -> ConfigError {
    let known: Vec<_> = keys::all().map(|key| key.name).collect();
    ConfigError::new(origin, name, format!("unknown key; valid keys are {}", known.join(", ")))
}

#[cfg(test)]
#[path = "sources_tests.rs"]
mod tests;
