//! Turns a record into a message of the topic's schema.

use std::sync::Mutex;

use magnetar_proto::pb::{SingleMessageMetadata, schema::Type};
use ratified_avro::{Problem, Schema, read_datum, to_datum};
use ratified_runtime::{Cause, SinkError, author::json_line};
use serde::{Serialize, de::IgnoredAny};
use serde_json::Value;

use super::{inferred::describe, shapes::Shapes};
use crate::{PulsarMessage, PulsarSchema, error::Error, lock::lock, topic::Topic};

/// A record reveals only the fields that have values, so the fullest of this many is used.
const DESCRIBED_RECORDS: usize = 100;

/// Everything of a message but its value.
#[derive(Default)]
pub(super) struct Envelope {
    pub(super) metadata: SingleMessageMetadata,
    pub(super) deliver_at: Option<u64>,
}

impl Envelope {
    pub(super) fn of(message: &PulsarMessage) -> Self {
        Self { metadata: message.metadata(), deliver_at: message.deliver_at }
    }

    /// What a Key_Shared subscription dispatches by.
    pub(super) fn sticky_key(&self) -> Option<&[u8]> {
        self.metadata.ordering_key.as_deref().or(self.metadata.partition_key.as_ref().map(String::as_bytes))
    }
}

/// The schema that a sink writes with.
pub(super) struct TopicSchema {
    pub(super) version: Option<u64>,
    pub(super) schema: PulsarSchema,
    /// `None` for a string, and for a JSON schema in the format of Pulsar 2.0.
    parsed: Option<Schema>,
    /// Caches which JSON structures fit a derived schema, so that `is_too_narrow` rarely parses a record.
    shapes: Mutex<Shapes>,
}

impl TopicSchema {
    pub(super) fn new(version: Option<u64>, schema: PulsarSchema, topic: &Topic) -> Result<Self, Error> {
        let invalid = |cause| Error::Permanent(format!("cannot use the schema of {topic}: {cause}"));
        let parsed = match schema.kind() {
            Type::Avro => Some(schema.parsed().map_err(invalid)?),
            Type::Json => schema.parsed().ok(),
            _ => None,
        };
        Ok(Self { version, schema, parsed, shapes: Mutex::default() })
    }

    /// Whether this is a derived schema that cannot describe the JSON of a record, such as another variant of an enum.
    pub(super) fn is_too_narrow(&self, json: &[u8]) -> bool {
        self.schema.is_inferred() && !lock(&self.shapes).fits(json, || self.check(json).is_ok())
    }

    /// Whether the schema has Debezium's `Json` type, whose Avro string holds a document. The document `"123"` would
    /// lose its quotes there, so the sink reports this to the job's source, which then rejects such documents.
    pub(super) fn takes_json_text(&self) -> bool {
        self.schema.kind() == Type::Avro && self.parsed.as_ref().is_some_and(Schema::has_json_field)
    }

    /// Whether consumers of this schema can decode the bytes.
    pub(super) fn check(&self, value: &[u8]) -> Result<(), SinkError> {
        let checked = match (self.schema.kind(), &self.parsed) {
            (Type::Avro, Some(schema)) => read_datum::<IgnoredAny>(schema, value).map(drop),
            (Type::Json, Some(schema)) => match serde_json::from_slice(value) {
                // A `None` without a key is written as `null`, whatever the schema is.
                Ok(Value::Null) => Ok(()),
                Ok(json) => schema.check_json(&json),
                Err(error) => Err(Problem::Invalid(error.to_string())),
            },
            (Type::String, _) => str::from_utf8(value).map(drop).map_err(|error| Problem::Invalid(error.to_string())),
            _ => Ok(()),
        };
        checked.map_err(|why| {
            SinkError::invalid_record(format!("it does not fit the topic's {} schema: {why}", self.schema))
        })
    }
}

/// The functions that need `R: Serialize`.
pub(super) struct Serde<R> {
    json: fn(&R, &mut Vec<u8>) -> Result<(), Cause>,
    avro: fn(&Schema, &R, &mut Vec<u8>) -> Result<bool, Problem>,
    describe: fn(&R) -> Option<Value>,
    /// Set by `PulsarSink::json`: under a string schema, a string is written as JSON, with its quotes.
    keeps_json: bool,
}

pub(super) enum Format<R> {
    Raw(fn(&R) -> &PulsarMessage),
    Serde(Serde<R>),
}

impl<R> Format<R> {
    /// Returns the function that gives a record's content for a dead letter.
    pub(super) fn content(&self) -> impl Fn(&R) -> Option<Vec<u8>> + Send + Sync + use<R> {
        let (message, json) = match self {
            Self::Raw(message) => (Some(*message), None),
            Self::Serde(serde) => (None, Some(serde.json)),
        };
        move |record| {
            let mut content = Vec::new();
            match json {
                Some(json) => json(record, &mut content).ok().map(|()| content),
                None => message?(record).value.as_deref().map(<[u8]>::to_vec),
            }
        }
    }
}

impl<R: Serialize> Serde<R> {
    pub(super) fn new(keeps_json: bool) -> Self {
        Self {
            json: |record, out| json_line(record, out).map(|()| out.truncate(out.len().saturating_sub(1))),
            avro: to_datum,
            describe,
            keeps_json,
        }
    }
}

impl<R> Serde<R> {
    /// Writes the value to `out`, which must be empty. Returns `false` for a record that is `None`, which may become a
    /// tombstone. `out` then stays empty for Avro, and has `null` otherwise.
    pub(super) fn encode(
        &self,
        record: &R,
        schema: Option<&TopicSchema>,
        out: &mut Vec<u8>,
    ) -> Result<bool, SinkError> {
        let kind = schema.map(|schema| schema.schema.kind());
        if kind == Some(Type::Avro)
            && let Some(TopicSchema { parsed: Some(schema), .. }) = schema
        {
            return (self.avro)(schema, record, out).map_err(|problem| match problem {
                Problem::Invalid(why) => SinkError::invalid_record(format!("the topic's Avro schema: {why}")),
                Problem::Mismatch(why) => SinkError::unusable(format!(
                    "the topic's Avro schema does not fit {}: {why}; change the type, or set PulsarSink::schema",
                    std::any::type_name::<R>()
                )),
            });
        }
        (self.json)(record, out).map_err(SinkError::invalid_record)?;
        if out == b"null" {
            return Ok(false);
        }
        // A string schema takes the text itself, without JSON's quotes and escapes.
        if kind == Some(Type::String) && !self.keeps_json && out.starts_with(b"\"") {
            *out = serde_json::from_slice::<String>(out).map_err(SinkError::invalid_record)?.into();
        }
        // A record that is outside a derived schema is no error. The caller sends it without a schema version.
        if let Some(known) = schema
            && !known.schema.is_inferred()
        {
            known.check(out)?;
        }
        Ok(true)
    }

    /// The JSON schema of these records, if they are structs of one shape.
    pub(super) fn infer(&self, records: &[R], topic: &Topic) -> Option<PulsarSchema> {
        let described = records.iter().filter_map(self.describe).take(DESCRIBED_RECORDS).map(|one| one.to_string());
        let schema = PulsarSchema::inferred(&described.max_by_key(String::len)?);
        let candidate = TopicSchema::new(None, schema, topic).ok().filter(|schema| schema.parsed.is_some())?;
        records.iter().all(|record| self.fits(record, &candidate)).then_some(candidate.schema)
    }

    /// Also `true` for a record that cannot be written as JSON, which `encode` rejects later.
    pub(super) fn fits(&self, record: &R, schema: &TopicSchema) -> bool {
        let mut json = Vec::new();
        (self.json)(record, &mut json).is_err() || schema.check(&json).is_ok()
    }
}
