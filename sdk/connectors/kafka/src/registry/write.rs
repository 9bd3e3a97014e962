//! Encodes a sink's keys and values in the Schema Registry's framing: a zero byte, a schema id and the payload. The id
//! is part of the staged bytes, so a decided commit never needs the registry.

use std::sync::Arc;

use ratified_avro::{Problem, Schema, to_datum};
use ratified_runtime::{Cause, SinkError, author::json_line};
use serde::{Deserialize, Serialize};
use tokio::sync::OnceCell;

use super::{
    AVRO, JSON, SchemaRegistry,
    client::{Reference, Registered, Source, Version},
};
use crate::{Brokers, KafkaSink, KafkaSinkBuilder, KafkaTypedSink, sink::keys::KeyProbe, source::readers::Part};

/// The schema that a sink writes with. It is looked up when the job starts.
///
/// Needs the feature `avro`.
#[derive(Debug, Clone)]
pub struct RegistrySchema {
    text: Option<String>,
    subject: Option<String>,
    references: Vec<Reference>,
    registers: bool,
}

impl RegistrySchema {
    /// This schema, which the subject must already have unless it is [registered](Self::register).
    pub fn new(text: impl Into<String>) -> Self {
        Self { text: Some(text.into()), ..Self::latest() }
    }

    /// The subject's newest version at the time the job starts.
    ///
    /// A key's bytes include its schema id, so another version would move it to another partition. Keys therefore keep
    /// the version that the topic's newest key has.
    ///
    /// Without permission to read the topic, keys use the oldest version that differs from the newest only in comments.
    /// To change the key's schema on purpose, name it with [`RegistrySchema::new`].
    pub fn latest() -> Self {
        Self { text: None, subject: None, references: Vec::new(), registers: false }
    }

    /// Sets the subject. Default: `<topic>-value` or `<topic>-key`.
    #[must_use]
    pub fn subject(self, subject: impl Into<String>) -> Self {
        Self { subject: Some(subject.into()), ..self }
    }

    /// Declares that a version of another subject defines the type with this full name. Can be repeated.
    #[must_use]
    pub fn reference(mut self, name: impl Into<String>, subject: impl Into<String>, version: u32) -> Self {
        self.references.push(Reference { name: name.into(), subject: subject.into(), version });
        self
    }

    /// Adds the schema to its subject if it is missing, provided that the registry finds it compatible. Default:
    /// `false`.
    #[must_use]
    pub fn register(self, registers: bool) -> Self {
        Self { registers, ..self }
    }
}

/// Finds one schema, and frames values with it.
pub(crate) struct Framing {
    registry: SchemaRegistry,
    schema: RegistrySchema,
    subject: String,
    language: &'static str,
    /// Set for keys.
    keys: Option<KeyProbe>,
    /// The id, and the schema if it is Avro.
    found: OnceCell<(u32, Option<Schema>)>,
}

#[derive(Deserialize)]
struct Id {
    id: u32,
}

impl Framing {
    fn new(registry: &SchemaRegistry, schema: RegistrySchema, subject: String, language: &'static str) -> Self {
        let registry = registry.clone();
        let subject = schema.subject.clone().unwrap_or(subject);
        Self { registry, schema, subject, language, keys: None, found: OnceCell::new() }
    }

    /// Looks the schema up in the registry, unless that has already succeeded. Returns the schema if it is Avro.
    pub(crate) async fn open(&self) -> Result<Option<&Schema>, SinkError> {
        let failed = |cause: Cause| {
            if cause.is_temporary() { SinkError::determinate(cause) } else { SinkError::unusable(cause) }
        };
        let (_, schema) = self.found.get_or_try_init(|| self.find()).await.map_err(failed)?;
        Ok(schema.as_ref())
    }

    async fn find(&self) -> Result<(u32, Option<Schema>), Cause> {
        let Self { registry, subject, language, .. } = self;
        let Version { id, version, source } = match &self.schema.text {
            Some(text) => self.look_up(text).await?,
            None => registry.latest(subject).await?.ok_or_else(|| {
                Cause::new(format!("{registry} has no subject {subject:?}; register a schema, or correct the subject"))
            })?,
        };
        let newest = match source.schema_type.as_deref().unwrap_or(AVRO) {
            kind if kind != *language => {
                let why = format!("subject {subject:?} has a schema of language {kind:?}, not {language:?}");
                return Err(Cause::new(why));
            }
            AVRO => (id, Some(registry.parse(source).await?)),
            _ => (id, None),
        };
        // A key keeps its earlier schema, and so its partition. A schema that the program names has version 0 here.
        match self.keys.as_ref().filter(|_| version > 1) {
            Some(keys) => self.earlier_key_schema(keys, version, newest).await,
            None => Ok(newest),
        }
    }

    /// The version of the topic's keys. If none is known, the oldest that differs from the newest only in comments.
    async fn earlier_key_schema(
        &self,
        keys: &KeyProbe,
        version: u32,
        newest: (u32, Option<Schema>),
    ) -> Result<(u32, Option<Schema>), Cause> {
        let Self { registry, subject, .. } = self;
        let used = match keys.newest_key().await?.as_deref() {
            Some([0, a, b, c, d, ..]) => Some(u32::from_be_bytes([*a, *b, *c, *d])),
            _ => None,
        };
        let (newest_id, _) = newest;
        let mut chosen = newest.clone();
        for version in (1..version).rev().take_while(|_| used != Some(newest_id)) {
            let Some(Version { id, .. }) = registry.version(subject, version).await? else { continue };
            let schema = match registry.by_id(id).await?.as_deref() {
                Some(Registered::Avro(schema)) if self.language == AVRO => Some(schema.clone()),
                Some(Registered::Other(kind)) if kind == self.language => None,
                _ => continue,
            };
            if used == Some(id) {
                tracing::info!(
                    subject,
                    "keys keep schema {id}, which the topic's keys have; the newest is {newest_id}"
                );
                return Ok((id, schema));
            } else if schema.is_some() && schema == newest.1 {
                chosen = (id, schema);
            }
        }
        if chosen.0 == newest_id && used != Some(newest_id) {
            tracing::warn!(
                subject,
                "keys use schema {newest_id}; any that were written with another move to other partitions"
            );
        }
        Ok(chosen)
    }

    async fn look_up(&self, text: &str) -> Result<Version, Cause> {
        let Self { registry, subject, schema, .. } = self;
        let source = Source {
            schema: text.to_owned(),
            schema_type: Some(self.language.to_owned()).filter(|kind| kind != AVRO),
            references: Some(schema.references.clone()).filter(|references| !references.is_empty()),
        };
        // Some registries accept any text, or respond to an invalid one with a server error.
        if self.language == AVRO {
            registry.parse(source.clone()).await?;
        }
        let mut found = registry.request(&["subjects", subject], Some(&source)).await?;
        if found.is_none() && schema.registers {
            found = registry.request(&["subjects", subject, "versions"], Some(&source)).await?;
        }
        let Id { id } = found.ok_or_else(|| {
            Cause::new(format!(
                "subject {subject:?} in {registry} does not have the sink's schema; register it, or set \
                 RegistrySchema::register(true)"
            ))
        })?;
        Ok(Version { id, version: 0, source })
    }

    /// Appends the framed value. Returns `false` if it is null, which makes a tombstone or a record without a key.
    fn encode<T: Serialize>(&self, value: &T, out: &mut Vec<u8>) -> Result<bool, SinkError> {
        let (id, schema) = self.found.get().ok_or_else(|| SinkError::unusable("the sink's schema is not loaded"))?;
        out.push(0);
        out.extend(id.to_be_bytes());
        let start = out.len();
        let Some(schema) = schema else {
            json_line(value, out).map_err(SinkError::invalid_record)?;
            out.pop();
            return Ok(out.get(start..) != Some(b"null"));
        };
        let has_value = to_datum(schema, value, out).map_err(|problem| match problem {
            Problem::Invalid(why) => SinkError::invalid_record(format!("schema {id}: {why}")),
            Problem::Mismatch(why) => SinkError::unusable(format!(
                "schema {id} of {:?} does not fit {}: {why}; change the type, or name another schema with \
                 RegistrySchema::new",
                self.subject,
                std::any::type_name::<T>()
            )),
        })?;
        // Confluent's serializers write no length for this schema, so remove the varint.
        if schema.is_bytes()
            && let Some(last) = out.iter().skip(start).position(|byte| *byte < 0x80)
        {
            out.drain(start..=start + last);
        }
        Ok(has_value)
    }
}

impl KafkaSink {
    /// Configures a sink that writes each value to `topic` as Avro. Fields are matched by name, and those that the
    /// value lacks get their defaults. `None` is a tombstone.
    ///
    /// Needs the feature `avro`.
    pub fn avro<T: Serialize>(
        brokers: Brokers,
        topic: &str,
        registry: &SchemaRegistry,
        schema: RegistrySchema,
    ) -> KafkaTypedSink<T, KafkaSinkBuilder> {
        Self::json(brokers, topic).framed_value(registry, schema, AVRO)
    }

    /// Like [`avro`](Self::avro), for JSON in the registry's framing. Values are not validated against the schema.
    pub fn registry_json<T: Serialize>(
        brokers: Brokers,
        topic: &str,
        registry: &SchemaRegistry,
        schema: RegistrySchema,
    ) -> KafkaTypedSink<T, KafkaSinkBuilder> {
        Self::json(brokers, topic).framed_value(registry, schema, JSON)
    }
}

impl<T: Serialize> KafkaTypedSink<T, KafkaSinkBuilder> {
    /// Derives each record's key from its value, and writes it as Avro.
    #[must_use]
    pub fn avro_key<K: Serialize>(
        self,
        registry: &SchemaRegistry,
        schema: RegistrySchema,
        key: impl Fn(&T) -> K + Send + Sync + 'static,
    ) -> Self {
        self.framed_key(registry, schema, AVRO, key)
    }

    /// Like [`avro_key`](Self::avro_key), for JSON in the registry's framing.
    #[must_use]
    pub fn registry_json_key<K: Serialize>(
        self,
        registry: &SchemaRegistry,
        schema: RegistrySchema,
        key: impl Fn(&T) -> K + Send + Sync + 'static,
    ) -> Self {
        self.framed_key(registry, schema, JSON, key)
    }

    fn framed_value(mut self, registry: &SchemaRegistry, schema: RegistrySchema, language: &'static str) -> Self {
        let framing = Arc::new(Framing::new(registry, schema, Part::Value.subject(&self.format.topic), language));
        self.format.framings.push(framing.clone());
        self.format.value = Some(Arc::new(move |value, out| framing.encode(value, out)));
        self
    }

    fn framed_key<K: Serialize>(
        mut self,
        registry: &SchemaRegistry,
        schema: RegistrySchema,
        language: &'static str,
        key: impl Fn(&T) -> K + Send + Sync + 'static,
    ) -> Self {
        let framing = Framing::new(registry, schema, Part::Key.subject(&self.format.topic), language);
        let framing = Arc::new(Framing { keys: Some(self.key_probe()), ..framing });
        self.format.framings.push(framing.clone());
        self.format.key = Some(Arc::new(move |value| {
            let mut out = Vec::new();
            Ok(framing.encode(&key(value), &mut out)?.then(|| out.into()))
        }));
        self
    }
}
