//! Builds the coordinator's TOML configuration file.

use std::{collections::BTreeMap, fmt::Display};

/// The keys and values of a configuration file. Other keys keep their defaults.
#[derive(Debug, Clone, Default)]
pub struct Config(BTreeMap<String, String>);

impl Config {
    /// Returns the default configuration.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets a key. The value is written verbatim, so a TOML string needs its own quotes.
    #[must_use]
    pub fn with(mut self, key: &str, value: impl Display) -> Self {
        self.0.insert(key.to_owned(), value.to_string());
        self
    }

    /// Returns a configuration that evicts outcomes quickly. It keeps `keep` commits and `keep` aborts for each client,
    /// and evicts older ones every second.
    pub fn evicting(keep: u64) -> Self {
        Self::new()
            .with("transaction_meta_persist_count", keep)
            .with("gc_interval_seconds", 1)
            .with("gc_retention_seconds", 0)
    }

    /// Returns a configuration that evicts no outcome in any test. The campaign's loads exceed the default limit.
    pub fn keeping_every_outcome() -> Self {
        Self::new().with("transaction_meta_persist_count", 1_000_000)
    }

    /// Returns the file's contents.
    pub fn to_toml(&self) -> String {
        self.0.iter().map(|(key, value)| format!("{key} = {value}\n")).collect()
    }
}
