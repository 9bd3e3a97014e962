//! The table of configuration keys: the values that each accepts, and the field of [`Config`] that it sets.

use std::{ffi::OsStr, net::SocketAddr, path::PathBuf};

use ratified_protocol::ConfigItem;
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
    description: &'static str,
    kind: Kind,
}

enum Kind {
    Address {
        get: fn(&Config) -> SocketAddr,
        set: fn(&mut Config, SocketAddr),
    },
    Path {
        get: fn(&Config) -> PathBuf,
        set: fn(&mut Config, PathBuf),
    },
    /// A path that need not be there; empty text says so.
    File {
        get: fn(&Config) -> Option<&PathBuf>,
        set: fn(&mut Config, Option<PathBuf>),
    },
    Names {
        get: fn(&Config) -> &[ServerName],
        set: fn(&mut Config, Vec<ServerName>),
    },
    Text {
        takes: &'static str,
        get: fn(&Config) -> String,
        set: fn(&mut Config, &str) -> Option<()>,
    },
    /// Comma-separated text, which may also be written as a TOML list.
    List {
        takes: &'static str,
        get: fn(&Config) -> String,
        set: fn(&mut Config, &str) -> Option<()>,
    },
    /// One of a few words.
    Choice {
        words: &'static [&'static str],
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
    Hours {
        min_is_off: bool,
        get_ms: fn(&Config) -> Option<u64>,
        set_ms: fn(&mut Config, Option<u64>),
    },
}

macro_rules! integer {
    ($name:literal, $min:literal ..= $max:expr, $unit:literal, $($field:ident).+ $(* $scale:literal)?, $about:literal) => {
        Key {
            name: $name,
            description: $about,
            kind: Kind::Integer {
                unit: $unit,
                min: $min,
                max: $max,
                get: |c| integer!(@get c.$($field).+ $(, $scale)?),
                set: |c, n| c.$($field).+ = integer!(@set n $(, $scale)?),
            },
        }
    };
    (@get $value:expr) => { u64::try_from($value).unwrap_or(u64::MAX) };
    (@get $value:expr, $scale:literal) => { $value / $scale };
    (@set $n:ident) => { $n.try_into().unwrap_or_default() };
    (@set $n:ident, $scale:literal) => { $n.saturating_mul($scale) };
}

// Behind the macro, which they use.
mod etcd;
mod general;
mod postgres;

/// Every key.
pub(super) fn all() -> impl Iterator<Item = &'static Key> {
    general::KEYS.iter().chain(etcd::ETCD_KEYS).chain(postgres::POSTGRES_KEYS)
}

/// For each store with keys of its own, those that differ from their defaults.
pub(super) fn changed_keys_by_store(config: &Config) -> [(&'static str, Vec<&'static str>); 2] {
    let defaults = Config::default();
    let is_changed = |key: &&Key| key.name != "store" && key.value(config) != key.value(&defaults);
    let changed = |keys: &'static [Key]| keys.iter().filter(is_changed).map(|key| key.name).collect();
    [("etcd", changed(etcd::ETCD_KEYS)), ("postgres", changed(postgres::POSTGRES_KEYS))]
}

impl Key {
    /// The key with this name.
    pub(super) fn find(name: &str) -> Option<&'static Self> {
        all().find(|key| key.name == name)
    }

    /// Sets the key; the error says what it takes.
    pub(super) fn set(&self, config: &mut Config, value: &Value) -> Result<(), String> {
        let taken = match &self.kind {
            Kind::Address { set, .. } => value.as_str().and_then(|v| v.parse().ok()).map(|v| set(config, v)),
            Kind::Path { set, .. } => value.as_str().filter(|v| !v.is_empty()).map(|v| set(config, PathBuf::from(v))),
            Kind::File { set, .. } => value.as_str().map(|v| set(config, optional_path(v.as_ref()))),
            Kind::Names { set, .. } => server_names(value).map(|v| set(config, v)),
            Kind::Text { set, .. } => value.as_str().and_then(|v| set(config, v)),
            Kind::List { set, .. } => comma_separated(value).and_then(|v| set(config, &v)),
            Kind::Choice { words, set, .. } => match_choice(value, words).map(|v| set(config, v)),
            Kind::Flag { set, .. } => value.as_bool().map(|v| set(config, v)),
            Kind::Integer { min, max, set, .. } => {
                let number = value.as_integer().and_then(|v| u64::try_from(v).ok());
                number.filter(|v| (*min..=*max).contains(v)).map(|v| set(config, v))
            }
            Kind::Hours { min_is_off, set_ms, .. } => hours_as_ms(value).map(|ms| {
                set_ms(config, if *min_is_off && ms == 0 { None } else { Some(ms) });
            }),
        };
        taken.ok_or_else(|| format!("takes {}, not {}", self.accepted_values(), redact_password(&value.to_string())))
    }

    /// Sets the key to what the environment or a flag says: written as in the file, but text needs no quotes, and a path
    /// is taken as it stands. The error says what the key takes.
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

    /// What the key takes, for people.
    pub(super) fn accepted_values(&self) -> String {
        match &self.kind {
            Kind::Address { .. } => "an address and port such as \"127.0.0.1:7117\"".to_owned(),
            Kind::Path { .. } => "a path".to_owned(),
            Kind::File { .. } => "a path, or an empty string".to_owned(),
            Kind::Names { .. } => "DNS names without ports, as a list or separated by commas".to_owned(),
            Kind::Text { takes, .. } | Kind::List { takes, .. } => (*takes).to_owned(),
            Kind::Choice { words, .. } => format!("one of {}", words.join(", ")),
            Kind::Flag { .. } => "true or false".to_owned(),
            Kind::Integer { unit, min, max, .. } => format!("a whole number of {unit}, {min}..={max}"),
            Kind::Hours { .. } => format!("a number of hours, 0..={MAX_HOURS}, fractions allowed"),
        }
    }

    /// The key as a line of the configuration file, with a comment above.
    pub(super) fn to_toml(&self, config: &Config) -> String {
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

    /// The key as callers see it.
    pub(super) fn to_item(&self, config: &Config, defaults: &Config) -> ConfigItem {
        let value = self.value(config);
        let is_default = value == self.value(defaults);
        let value = serde_json::to_value(value).unwrap_or_default();
        ConfigItem::new(self.name.to_owned(), value, is_default, self.description.to_owned())
    }

    /// The value as the file has it.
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

/// What stands before a host is left out of messages, which end in logs: a name and a password. Whoever forgets the scheme, or leaves a
/// slash in a password as it is, has written no URL, and the password all the same.
pub(super) fn redact_password(text: &str) -> String {
    let parameter = text
        .match_indices("password")
        .find(|(at, word)| text.get(at + word.len()..).is_some_and(|rest| rest.trim_start().starts_with('=')));
    match parameter.and_then(|(at, _)| text.get(..at)) {
        Some(before) => format!("{}password=***", without_credentials(before)),
        None => without_credentials(text),
    }
}

fn without_credentials(text: &str) -> String {
    let Some((before, host)) = text.rsplit_once('@') else { return text.to_owned() };
    // A text of the file comes with its quotes.
    let first = before.split_once('@').map_or(before, |(first, _)| first);
    let kept = first.find("://").map_or_else(|| usize::from(before.starts_with('"')), |at| at + 3);
    format!("{}***@{host}", before.get(..kept).unwrap_or_default())
}
