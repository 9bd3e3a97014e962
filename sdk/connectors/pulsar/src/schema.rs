//! The schemas of topics.

use std::{collections::BTreeMap, fmt, sync::Arc};

use bytes::Bytes;
use magnetar_proto::pb::{self, schema::Type};
use ratified_avro::Schema;
use ratified_protocol::Escaped;
use ratified_runtime::Cause;
use serde::{Deserialize, Serialize};

use crate::{error::Error, message::key_values, topic::Topic};

/// Marks a schema that a sink has derived from its records.
const INFERRED: &str = "ratified.inferred";

/// A version of a topic's schema.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PulsarSchema(Arc<Definition>);

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Definition {
    /// The number of its type in Pulsar's protocol.
    kind: i32,
    data: Bytes,
    properties: BTreeMap<String, String>,
}

impl PulsarSchema {
    /// Avro messages of this schema.
    ///
    /// # Errors
    /// The text is not an Avro schema.
    pub fn avro(text: &str) -> Result<Self, Cause> {
        parse(text).map(|_| Self::new(Type::Avro, text, []))
    }

    /// JSON messages, which Pulsar also describes with an Avro schema.
    ///
    /// # Errors
    /// The text is not an Avro schema.
    pub fn json(text: &str) -> Result<Self, Cause> {
        parse(text).map(|_| Self::new(Type::Json, text, []))
    }

    /// Messages of UTF-8 text.
    pub fn string() -> Self {
        Self::new(Type::String, "", [])
    }

    pub(crate) fn inferred(text: &str) -> Self {
        Self::new(Type::Json, text, [(INFERRED.to_owned(), "true".to_owned())])
    }

    fn new(kind: Type, text: &str, properties: impl Into<BTreeMap<String, String>>) -> Self {
        Self(Arc::new(Definition { kind: kind.into(), data: text.to_owned().into(), properties: properties.into() }))
    }

    pub(crate) fn kind(&self) -> Type {
        Type::try_from(self.0.kind).unwrap_or(Type::External)
    }

    pub(crate) fn is_inferred(&self) -> bool {
        self.0.properties.contains_key(INFERRED)
    }

    /// Its definition, for the types Avro and JSON.
    pub(crate) fn parsed(&self) -> Result<Schema, Cause> {
        parse(&String::from_utf8_lossy(&self.0.data))
    }

    /// Fails unless serde types can be read and written with it.
    pub(crate) fn require_supported(&self, topic: &Topic) -> Result<(), Error> {
        let charset = self.0.properties.get("__charset").filter(|name| !name.eq_ignore_ascii_case("UTF-8"));
        let found = match (self.kind(), charset) {
            (Type::Avro | Type::Json, _) | (Type::String, None) => return Ok(()),
            (Type::String, Some(charset)) => format!("a string schema in {}", Escaped(&format!("{charset:.100}"))),
            _ => format!("a schema of type {self}"),
        };
        Err(Error::Permanent(format!(
            "{topic} has {found}, but typed records need JSON, Avro or UTF-8 strings; use the raw source or sink"
        )))
    }

    /// `None` for plain bytes.
    pub(crate) fn from_wire(schema: pb::Schema) -> Option<Self> {
        let properties = schema.properties.into_iter().map(|entry| (entry.key, entry.value)).collect();
        let definition = Definition { kind: schema.r#type, data: schema.schema_data, properties };
        (definition.kind != i32::from(Type::None)).then(|| Self(Arc::new(definition)))
    }

    pub(crate) fn to_wire(&self) -> pb::Schema {
        let Definition { kind, data, properties } = &*self.0;
        let properties = key_values(properties.clone());
        pb::Schema { name: String::new(), schema_data: data.clone(), r#type: *kind, properties }
    }
}

/// The name of its type, such as `Avro`.
impl fmt::Display for PulsarSchema {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.kind().as_str_name())
    }
}

pub(crate) fn parse(text: &str) -> Result<Schema, Cause> {
    Schema::parse([text]).map_err(|why| Cause::new(format!("the Avro schema is invalid: {}", Escaped(&why))))
}

/// A version is a number of eight bytes. A message without a schema has none, or an empty one.
pub(crate) fn version_of(bytes: Option<&Bytes>) -> Option<u64> {
    Some(u64::from_be_bytes(bytes?[..].try_into().ok()?))
}

pub(crate) fn version_bytes(version: u64) -> Bytes {
    Bytes::copy_from_slice(&version.to_be_bytes())
}
