//! A record whose fields are not known in advance.

use std::{borrow::Cow, fmt};

use ratified::job::{BatchError, parse_json_line};
use serde::{
    Deserialize, Deserializer, Serialize, Serializer,
    de::{MapAccess, Visitor},
};
use serde_json::value::RawValue;

/// A JSON object whose values keep their text, so that no number changes.
pub(crate) type Object<'a> = Record<Cow<'a, str>, &'a RawValue>;

/// Parses a JSON line. `index` is its position in the batch, for the error.
pub(crate) fn object(index: usize, line: &str) -> Result<Object<'_>, BatchError> {
    let Record::<Name<'_>, _>(fields) = serde_json::from_str(line).map_err(|error| {
        let reason = parse_json_line::<Record<String, Box<RawValue>>>(line).err();
        BatchError::Row { index, reason: reason.unwrap_or_else(|| error.to_string()) }
    })?;
    Ok(Record(fields.into_iter().map(|(name, value)| (name.0, value)).collect()))
}

/// A field name. It borrows from the input unless it has escapes.
#[derive(Deserialize)]
struct Name<'a>(#[serde(borrow)] Cow<'a, str>);

/// Names and values in the order of the input.
pub(crate) struct Record<K, V>(pub(crate) Vec<(K, V)>);

impl<K: Serialize, V: Serialize> Serialize for Record<K, V> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.iter().map(|(name, value)| (name, value)))
    }
}

impl<'de, K: Deserialize<'de>, V: Deserialize<'de>> Deserialize<'de> for Record<K, V> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Self(Vec::with_capacity(8)))
    }
}

impl<'de, K: Deserialize<'de>, V: Deserialize<'de>> Visitor<'de> for Record<K, V> {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Self, A::Error> {
        while let Some(field) = map.next_entry()? {
            self.0.push(field);
        }
        Ok(self)
    }
}
