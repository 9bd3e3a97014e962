//! Decodes a source's keys and values from the Schema Registry's framing: a zero byte, a schema id and the payload.

use std::sync::Arc;

use ratified_avro::{Problem, Schema, read_datum_with, with_length};
use ratified_protocol::Escaped;
use ratified_runtime::{Cause, value::from_json};
use serde::de::{DeserializeOwned, value::UnitDeserializer};

use super::{
    AVRO, JSON,
    client::{Registered, SchemaRegistry},
    schemas::{DEAD_LETTER_OPTION, Schemas},
};
use crate::{
    KafkaEvent, KafkaGroup, KafkaMessage, KafkaSource, KafkaTyped,
    failure::shown,
    source::{Needed, Undecoded, readers::Part},
};

impl Schemas {
    fn reading(mut self, registry: &SchemaRegistry, part: Part, language: &str) -> Self {
        self.registry = Some(registry.clone());
        if language == AVRO {
            self.avro_parts.push(part);
        }
        self
    }

    /// With `Needed::Later`, the source only checks that the record cannot stop the job, and `Deferred` leaves the
    /// decoding to the transform's thread. `Invalid` is a dead letter, and `Mismatch` stops the job.
    #[inline]
    fn decode<T: DeserializeOwned>(
        &self,
        language: &str,
        message: &KafkaMessage,
        part: Part,
        needed: Needed,
    ) -> Result<T, Undecoded> {
        let (id, payload) = match if part == Part::Key { message.key.as_deref() } else { message.value.as_deref() } {
            Some([0, a, b, c, d, payload @ ..]) => (u32::from_be_bytes([*a, *b, *c, *d]), payload),
            Some(_) => return Err(Undecoded::Invalid("it does not start with a zero byte and a schema id".to_owned())),
            None => {
                let absent = |_: Problem| Undecoded::Invalid("it is null; read it as an Option".to_owned());
                return T::deserialize(UnitDeserializer::new()).map_err(absent);
            }
        };
        let may_defer = needed == Needed::Later;
        let decoded = match self.plan(id, &message.topic, part).map(|plan| (plan, &plan.schema)) {
            None if self.registry.as_ref().is_some_and(|registry| registry.dead_letter_ids.contains(&id)) => {
                Err(Problem::Invalid("it is listed in dead_letter_schema".to_owned()))
            }
            None => return Err(Undecoded::NeedsSchema(part, id)), // The schema has not been fetched yet.
            Some((plan, _)) if may_defer && plan.fits_rust_type() => return Err(Undecoded::Deferred),
            Some((plan, Registered::Avro(schema))) if language == AVRO => {
                // Confluent's serializers write no length for this schema.
                let datum = schema.is_bytes().then(|| with_length(payload));
                read_datum_with(schema, datum.as_deref().unwrap_or(payload), self.options).map(|(value, visited)| {
                    if may_defer {
                        plan.mark_read(visited); // Once every node of the schema has been read, it `fits_rust_type`.
                    }
                    value
                })
            }
            Some((_, Registered::Other(kind))) if kind == language && may_defer => return Err(Undecoded::Deferred),
            Some((_, Registered::Other(kind))) if kind == language => {
                let text = str::from_utf8(payload).map_err(|error| error.to_string());
                let value = text.and_then(|text| from_json(text).map_err(|error| shown(&error.to_string())));
                value.map_err(Problem::Invalid)
            }
            Some((_, other)) => {
                let kind = if let Registered::Other(kind) = other { kind } else { AVRO };
                Err(Problem::Mismatch(format!("its language is {kind:?}, not {language:?}")))
            }
        };
        decoded.map_err(|problem| match problem {
            Problem::Invalid(why) => Undecoded::Invalid(format!("schema {id}: {why}")),
            Problem::Mismatch(why) => Undecoded::Mismatch(format!(
                "schema {id} does not fit {}: {why}. Change the type{}. If the job needs no record of that schema, add \
                 its id to {DEAD_LETTER_OPTION}",
                std::any::type_name::<T>(),
                if self.reader.is_some() { " or the reader_schema" } else { "" }
            )),
        })
    }
}

fn in_part(part: &str, problem: Undecoded) -> Undecoded {
    match problem {
        Undecoded::Invalid(why) => Undecoded::Invalid(format!("the {part} is invalid: {why}")),
        Undecoded::Mismatch(why) => Undecoded::Mismatch(format!("the {part}'s {why}")),
        other => other,
    }
}

fn typed<T: DeserializeOwned + 'static, S>(
    source: S,
    registry: &SchemaRegistry,
    language: &'static str,
) -> KafkaTyped<T, S> {
    let decode = move |message: &KafkaMessage, schemas: &Schemas, needed: Needed| {
        schemas.decode(language, message, Part::Value, needed).map_err(|problem| in_part("value", problem))
    };
    KafkaTyped::new(source, Schemas::default().reading(registry, Part::Value, language), Arc::new(decode))
}

macro_rules! registry_formats {
    ($($source:ty),*) => {$(
        impl $source {
            /// Deserializes each value from Avro, with the schema that its id names. That schema is resolved against
            /// the topic's [reader schema](KafkaTyped::reader_schema), and fields are matched by name.
            ///
            /// Needs the feature `avro`.
            ///
            /// A damaged value is an unreadable record, and so is a tombstone unless `T` is an `Option`. At a schema
            /// that is unknown or cannot fill `T`, the job commits the earlier records and stops.
            pub fn avro<T: DeserializeOwned + 'static>(self, registry: &SchemaRegistry) -> KafkaTyped<T, Self> {
                typed(self, registry, AVRO)
            }

            /// Deserializes each value from JSON in the registry's framing. The schema must exist, but is not applied.
            pub fn registry_json<T: DeserializeOwned + 'static>(
                self,
                registry: &SchemaRegistry,
            ) -> KafkaTyped<T, Self> {
                typed(self, registry, JSON)
            }
        }
    )*};
}

registry_formats!(KafkaSource, KafkaGroup);

impl<T: 'static, S> KafkaTyped<T, S> {
    /// Resolves every Avro value against this schema, strictly by the specification.
    ///
    /// By default, a topic's reader schema is the newest version of its subject at the job's first start. Later
    /// versions add their new fields to it, and never change the name or the unit of a field that it has.
    ///
    /// The subject is `<topic>-value`, or `<topic>-key` for keys. If it does not exist, the default starts as the
    /// schema of the first record. References to soft-deleted subjects still work.
    ///
    /// # Errors
    /// The text is not an Avro schema.
    pub fn reader_schema(self, text: &str) -> Result<Self, Cause> {
        let invalid = |why: String| Cause::new(format!("the reader schema is invalid: {}", Escaped(&why)));
        let mut schemas = self.decoder.schemas.clone();
        schemas.reader = Some(Arc::new(Schema::parse([text]).map_err(invalid)?));
        Ok(Self::new(self.source, schemas, self.decoder.decode.clone()))
    }

    /// Chooses what a `serde_json::Value` gets from an Avro message. Flattened structs and tagged enums get the same.
    ///
    /// | | `false` | `true` |
    /// |---|---|---|
    /// | Fields | Those of the reader schema | Those of the message's own schema |
    /// | Debezium's times | ISO 8601 text | Numbers |
    /// | `VariableScaleDecimal` | Its digits as text | `scale` and `value` |
    /// | `Json` | The document | Its text |
    ///
    /// The job stores the choice with its position, and `status` shows it. Without this call, a job continues as it
    /// last ran. That is `true` for a job of 0.3.0, and `false` for a job of 0.4.0 or a new one. Values in a
    /// transform's state keep their form, so migrate that state when you change this.
    #[must_use]
    pub fn values_as_written(self, as_written: bool) -> Self {
        let mut schemas = self.decoder.schemas.clone();
        schemas.chosen_as_written = Some(as_written);
        Self::new(self.source, schemas.with_values_mode(None), self.decoder.decode.clone())
    }
}

impl<T: 'static, S> KafkaTyped<KafkaEvent<T>, S> {
    /// Deserializes each key from Avro. Use an `Option` if some records have no key. Values then use this registry too.
    pub fn avro_key<K: DeserializeOwned + 'static>(self, registry: &SchemaRegistry) -> KafkaTyped<KafkaEvent<T, K>, S> {
        self.with_registry_key(registry, AVRO)
    }

    /// Like [`avro_key`](Self::avro_key), for JSON in the registry's framing.
    pub fn registry_json_key<K: DeserializeOwned + 'static>(
        self,
        registry: &SchemaRegistry,
    ) -> KafkaTyped<KafkaEvent<T, K>, S> {
        self.with_registry_key(registry, JSON)
    }

    fn with_registry_key<K: DeserializeOwned + 'static>(
        self,
        registry: &SchemaRegistry,
        language: &'static str,
    ) -> KafkaTyped<KafkaEvent<T, K>, S> {
        let schemas = self.decoder.schemas.clone().reading(registry, Part::Key, language);
        self.with_key(schemas, move |message, schemas| {
            schemas.decode(language, message, Part::Key, Needed::Now).map_err(|problem| in_part("key", problem))
        })
    }

    pub(super) fn with_key<K: 'static>(
        self,
        schemas: Schemas,
        key: impl Fn(&KafkaMessage, &Schemas) -> Result<K, Undecoded> + Send + Sync + 'static,
    ) -> KafkaTyped<KafkaEvent<T, K>, S> {
        let event = self.decoder.decode.clone();
        let decode = move |message: &KafkaMessage, schemas: &Schemas, _| {
            let key = key(message, schemas)?;
            let KafkaEvent { value, topic, partition, offset, timestamp_ms, headers, .. } =
                event(message, schemas, Needed::Now)?;
            Ok(KafkaEvent { value, key, topic, partition, offset, timestamp_ms, headers })
        };
        KafkaTyped::new(self.source, schemas, Arc::new(decode))
    }
}
