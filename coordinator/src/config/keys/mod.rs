//! The table of configuration keys: the values that each accepts, and the field of [`Config`] that it sets.
//!
//! `general.rs`, `etcd.rs` and `postgres.rs` list the keys. This file parses and prints their values.

use std::{ffi::OsStr, net::SocketAddr, path::PathBuf};

use ratified_protocol::{ConfigItem, ConfigResponse, masked_setting};
use toml::Value;

use super::{
    Config, ServerName,
    values::{
        MAX_HOURS, comma_separated, hours_as_ms, list_or_text, match_choice, ms_as_hours, optional_path, parse_scalar,
        server_names,
    },
};

/// A configuration key.
pub(super) struct Key {
    pub(super) name: &'static str,
    /// The help text, which `ratifyd check-config` and the HTTP API show.
    description: &'static str,
    kind: Kind,
}

/// The type of a key's value, with the functions that read (`get`) and write (`set`) its field of [`Config`].
enum Kind {
    Address {
        get: fn(&Config) -> SocketAddr,
        set: fn(&mut Config, SocketAddr),
    },
    /// A path that must not be empty.
    Path {
        get: fn(&Config) -> PathBuf,
        set: fn(&mut Config, PathBuf),
    },
    /// An optional path. Empty text means `None`.
    File {
        get: fn(&Config) -> Option<&PathBuf>,
        set: fn(&mut Config, Option<PathBuf>),
    },
    /// A list of DNS names.
    Names {
        get: fn(&Config) -> &[ServerName],
        set: fn(&mut Config, Vec<ServerName>),
    },
    /// Text that `set` parses, returning `None` if it is invalid. `accepts` describes the valid values for messages.
    Text {
        accepts: &'static str,
        get: fn(&Config) -> String,
        set: fn(&mut Config, &str) -> Option<()>,
    },
    /// Like `Text`, but a comma-separated list, which may also be written as a TOML list.
    List {
        accepts: &'static str,
        get: fn(&Config) -> String,
        set: fn(&mut Config, &str) -> Option<()>,
    },
    /// One of a fixed set of names.
    Choice {
        choices: &'static [&'static str],
        get: fn(&Config) -> &'static str,
        set: fn(&mut Config, &str),
    },
    Flag {
        get: fn(&Config) -> bool,
        set: fn(&mut Config, bool),
    },
    Integer {
        unit: &'static str,
        min: u64,
        max: u64,
        get: fn(&Config) -> u64,
        set: fn(&mut Config, u64),
    },
    /// A duration that is configured in hours, possibly fractional, and stored in milliseconds.
    Hours {
        /// Whether 0 disables the setting, in which case `set_ms` receives `None`.
        zero_disables: bool,
        get_ms: fn(&Config) -> Option<u64>,
        set_ms: fn(&mut Config, Option<u64>),
    },
}

/// Defines an integer key: `integer!(name, min..=max, unit, field, description)`.
///
/// `field * scale` stores the value in a smaller unit. For example, `periods.gc_ms * 1000` is configured in seconds.
macro_rules! integer {
    ($name:literal, $min:literal ..= $max:expr, $unit:literal, $($field:ident).+ $(* $scale:literal)?,
     $description:literal) => {
        Key {
            name: $name,
            description: $description,
            kind: Kind::Integer {
                unit: $unit,
                min: $min,
                max: $max,
                get: |config| integer!(@get config.$($field).+ $(, $scale)?),
                set: |config, value| config.$($field).+ = integer!(@set value $(, $scale)?),
            },
        }
    };
    // The remaining rules convert between the field and the key's `u64`, without or with a scale.
    (@get $value:expr) => { u64::try_from($value).unwrap_or(u64::MAX) };
    (@get $value:expr, $scale:literal) => { $value / $scale };
    (@set $n:ident) => { $n.try_into().unwrap_or_default() };
    (@set $n:ident, $scale:literal) => { $n.saturating_mul($scale) };
}

// These modules use the macro, so they must be declared after it.
mod etcd;
mod general;
mod postgres;

/// Returns every key, in the order in which they are printed.
pub(super) fn all() -> impl Iterator<Item = &'static Key> {
    general::KEYS.iter().chain(etcd::ETCD_KEYS).chain(postgres::POSTGRES_KEYS)
}

/// Returns the name of each store that has its own keys, with those of its keys that differ from their defaults.
fn changed_keys_by_store(config: &Config) -> [(&'static str, Vec<&'static str>); 2] {
    let defaults = Config::default();
    // The key `store` is listed among the etcd keys, but applies to every store.
    let is_changed = |key: &&Key| key.name != "store" && key.value(config) != key.value(&defaults);
    let changed = |keys: &'static [Key]| keys.iter().filter(is_changed).map(|key| key.name).collect();
    [("etcd", changed(etcd::ETCD_KEYS)), ("postgres", changed(postgres::POSTGRES_KEYS))]
}

impl Config {
    /// Returns warnings about settings that are ignored because they belong to another kind of store.
    pub fn warnings(&self) -> Vec<String> {
        let store = self.store.as_str();
        let consequence = if self.uses_data_dir() { ": this coordinator shares no state with others" } else { "" };
        let mut warnings = Vec::new();
        for (other, changed_keys) in changed_keys_by_store(self) {
            if other != store && !changed_keys.is_empty() {
                let ignored = changed_keys.join(", ");
                warnings.push(format!(
                    "ignoring {ignored} because store is {store:?}{consequence}; set store = {other:?} or remove \
                     these settings"
                ));
            }
        }
        warnings
    }

    /// Returns every key and its value, for the HTTP API.
    pub(crate) fn to_response(&self) -> ConfigResponse {
        let defaults = Self::default();
        ConfigResponse::new(all().map(|key| key.to_item(self, &defaults)).collect())
    }

    /// Returns the configuration as a TOML file. A comment above each key gives its purpose and its accepted values.
    pub fn describe(&self) -> String {
        all().map(|key| key.to_toml(self)).collect()
    }
}

impl Key {
    /// Returns the key with this name.
    pub(super) fn find(name: &str) -> Option<&'static Self> {
        all().find(|key| key.name == name)
    }

    /// Sets the key from a TOML value. The error describes the accepted values.
    pub(super) fn set(&self, config: &mut Config, value: &Value) -> Result<(), String> {
        self.try_set(config, value)
            .ok_or_else(|| format!("takes {}, not {}", self.accepted_values(), masked_setting(&value.to_string())))
    }

    /// Validates `value` and stores it in `config`. Returns `None` if it is invalid.
    fn try_set(&self, config: &mut Config, value: &Value) -> Option<()> {
        match &self.kind {
            Kind::Address { set, .. } => set(config, value.as_str()?.parse().ok()?),
            Kind::Path { set, .. } => {
                let path = value.as_str().filter(|path| !path.is_empty())?;
                set(config, PathBuf::from(path));
            }
            Kind::File { set, .. } => set(config, optional_path(value.as_str()?.as_ref())),
            Kind::Names { set, .. } => set(config, server_names(value)?),
            Kind::Text { set, .. } => set(config, value.as_str()?)?,
            Kind::List { set, .. } => set(config, &comma_separated(value)?)?,
            Kind::Choice { choices, set, .. } => set(config, match_choice(value, choices)?),
            Kind::Flag { set, .. } => set(config, value.as_bool()?),
            Kind::Integer { min, max, set, .. } => {
                let number = u64::try_from(value.as_integer()?).ok()?;
                if !(*min..=*max).contains(&number) {
                    return None;
                }
                set(config, number);
            }
            Kind::Hours { zero_disables, set_ms, .. } => {
                let ms = hours_as_ms(value)?;
                let is_disabled = *zero_disables && ms == 0;
                set_ms(config, if is_disabled { None } else { Some(ms) });
            }
        }
        Some(())
    }

    /// Sets the key from an environment variable or a flag. The error describes the accepted values.
    ///
    /// The syntax is that of the file, except that strings need no quotes. A path is used verbatim, and need not be
    /// UTF-8.
    pub(super) fn set_text(&self, config: &mut Config, text: &OsStr) -> Result<(), String> {
        match (&self.kind, text.to_str()) {
            (Kind::Path { set, .. }, _) if !text.is_empty() => {
                set(config, PathBuf::from(text));
                Ok(())
            }
            (Kind::File { set, .. }, _) => {
                set(config, optional_path(text));
                Ok(())
            }
            (Kind::Path { .. } | Kind::Address { .. } | Kind::Text { .. } | Kind::Choice { .. }, Some(text)) => {
                self.set(config, &Value::from(text))
            }
            (Kind::Names { .. } | Kind::List { .. }, Some(text)) => self.set(config, &list_or_text(text)),
            (_, Some(text)) => self.set(config, &parse_scalar(text)),
            (_, None) => Err(format!("takes {}, not {text:?}, which is not UTF-8", self.accepted_values())),
        }
    }

    /// Describes the values that the key accepts, for errors and help text.
    pub(super) fn accepted_values(&self) -> String {
        match &self.kind {
            Kind::Address { .. } => "an address and port such as \"127.0.0.1:7117\"".to_owned(),
            Kind::Path { .. } => "a path".to_owned(),
            Kind::File { .. } => "a path, or an empty string".to_owned(),
            Kind::Names { .. } => "DNS names without ports, as a list or separated by commas".to_owned(),
            Kind::Text { accepts, .. } | Kind::List { accepts, .. } => (*accepts).to_owned(),
            Kind::Choice { choices, .. } => format!("one of {}", choices.join(", ")),
            Kind::Flag { .. } => "true or false".to_owned(),
            Kind::Integer { unit, min, max, .. } => format!("a whole number of {unit}, {min}..={max}"),
            Kind::Hours { .. } => format!("a number of hours, 0..={MAX_HOURS}, fractions allowed"),
        }
    }

    /// Formats the key as a line of the configuration file, with its help text in a comment above.
    fn to_toml(&self, config: &Config) -> String {
        let path = match &self.kind {
            Kind::Path { get, .. } => Some(get(config)),
            Kind::File { get, .. } => get(config).cloned(),
            _ => None,
        };
        if let Some(path) = path.filter(|path| path.to_str().is_none()) {
            return format!("# {}: {path:?} is not UTF-8 and cannot be in a file\n", self.name);
        }
        format!("# {} ({})\n{} = {}\n", self.description, self.accepted_values(), self.name, self.value(config))
    }

    /// Returns the key's entry in the HTTP API's configuration response.
    fn to_item(&self, config: &Config, defaults: &Config) -> ConfigItem {
        let value = self.value(config);
        let is_default = value == self.value(defaults);
        let value = serde_json::to_value(value).unwrap_or_default();
        ConfigItem::new(self.name.to_owned(), value, is_default, self.description.to_owned())
    }

    /// Returns the key's current value as it would be written in the file.
    fn value(&self, config: &Config) -> Value {
        match &self.kind {
            Kind::Address { get, .. } => Value::from(get(config).to_string()),
            Kind::Path { get, .. } => Value::from(get(config).display().to_string()),
            Kind::File { get, .. } => {
                Value::from(get(config).map(|path| path.display().to_string()).unwrap_or_default())
            }
            Kind::Names { get, .. } => {
                Value::Array(get(config).iter().map(|name| Value::from(name.as_str())).collect())
            }
            Kind::Text { get, .. } | Kind::List { get, .. } => Value::from(get(config)),
            Kind::Choice { get, .. } => Value::from(get(config)),
            Kind::Flag { get, .. } => Value::from(get(config)),
            Kind::Integer { get, .. } => Value::from(i64::try_from(get(config)).unwrap_or(i64::MAX)),
            Kind::Hours { get_ms, .. } => ms_as_hours(get_ms(config).unwrap_or_default()),
        }
    }
}
