//! Sources of framed values.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
};

use ratified_runtime::{Cause, value::from_json};
use serde::de::{DeserializeOwned, value::UnitDeserializer};

use super::{AVRO, JSON, SchemaRegistry, client::Registered};
use crate::{
    KafkaEvent, KafkaGroup, KafkaMessage, KafkaSource, KafkaTyped,
    avro::{NodeSet, Problem, read_datum},
    source::typed::Undecoded,
};

const WAY_OUT: &str = "SchemaRegistry::dead_letter_schema";

/// For each schema id, the nodes that one Rust type has not read yet.
type Proofs = Mutex<BTreeMap<u32, NodeSet>>;

/// The schemas that a source has met.
#[derive(Clone, Default)]
pub(crate) struct Schemas {
    registry: Option<SchemaRegistry>,
    known: BTreeMap<u32, Arc<Registered>>,
}

impl Schemas {
    fn of(registry: &SchemaRegistry) -> Self {
        Self { registry: Some(registry.clone()), known: BTreeMap::new() }
    }

    /// These schemas and the one that `message` needs.
    pub(crate) async fn with(&self, id: u32, message: &KafkaMessage) -> Result<Self, Cause> {
        let registry = self.registry.as_ref().ok_or_else(|| Cause::new("the source has no registry"))?;
        let schema = registry.by_id(id).await?.ok_or_else(|| {
            Cause::new(format!(
                "{} has schema id {id}, which {registry} does not know; check that this is the producers' registry, or \
                 make such records dead letters with {WAY_OUT}({id})",
                message.place()
            ))
        })?;
        let mut schemas = self.clone();
        schemas.known.insert(id, schema);
        Ok(schemas)
    }

    #[inline]
    fn decode<T: DeserializeOwned>(
        &self,
        language: &str,
        framed: Option<&[u8]>,
        proofs: Option<&Proofs>,
    ) -> Result<T, Undecoded> {
        let (id, payload) = match framed {
            Some([0, a, b, c, d, payload @ ..]) => (u32::from_be_bytes([*a, *b, *c, *d]), payload),
            Some(_) => return Err(Undecoded::Invalid("it does not start with a zero byte and a schema id".to_owned())),
            None => {
                let absent = |_: Problem| Undecoded::Invalid("it is null; read it as an Option".to_owned());
                return T::deserialize(UnitDeserializer::new()).map_err(absent);
            }
        };
        let decoded = match self.known.get(&id).map(Arc::as_ref) {
            None if self.registry.as_ref().is_some_and(|registry| registry.dead_letter_ids.contains(&id)) => {
                Err(Problem::Invalid("it is listed in dead_letter_schema".to_owned()))
            }
            None => return Err(Undecoded::NeedsSchema(id)),
            Some(Registered::Avro(schema)) if language == AVRO => match proofs.zip(schema.deciding) {
                Some((proofs, deciding)) => {
                    let mut proofs = proofs.lock().unwrap_or_else(PoisonError::into_inner);
                    let unproven = proofs.entry(id).or_insert(deciding);
                    if *unproven == 0 {
                        return Err(Undecoded::Deferred);
                    }
                    read_datum(schema, payload).inspect(|(_, visited)| *unproven &= !visited).map(|(value, _)| value)
                }
                None => read_datum(schema, payload).map(|(value, _)| value),
            },
            Some(Registered::Other(kind)) if kind == language && proofs.is_some() => return Err(Undecoded::Deferred),
            Some(Registered::Other(kind)) if kind == language => {
                let text = str::from_utf8(payload).map_err(|error| error.to_string());
                text.and_then(|text| from_json(text).map_err(|error| error.to_string())).map_err(Problem::Invalid)
            }
            Some(other) => {
                let kind = if let Registered::Other(kind) = other { kind } else { AVRO };
                Err(Problem::Mismatch(format!("its language is {kind:?}, not {language:?}")))
            }
        };
        decoded.map_err(|problem| match problem {
            Problem::Invalid(why) => Undecoded::Invalid(format!("schema {id}: {why}")),
            Problem::Mismatch(why) => Undecoded::Mismatch(format!(
                "schema {id} does not fit {}: {why}. Change the type. If the job needs no record of that schema, add its \
                 id to {WAY_OUT}",
                std::any::type_name::<T>()
            )),
        })
    }
}

fn of_part(part: &str, problem: Undecoded) -> Undecoded {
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
    let proofs = Proofs::default();
    let decode = move |message: &KafkaMessage, schemas: &Schemas, may_defer: bool| {
        schemas
            .decode(language, message.value.as_deref(), may_defer.then_some(&proofs))
            .map_err(|problem| of_part("value", problem))
    };
    KafkaTyped::new(source, Schemas::of(registry), Arc::new(decode))
}

macro_rules! registry_formats {
    ($($source:ty),*) => {$(
        impl $source {
            /// Deserializes each value from Avro, with the schema that its id names. Fields are matched by name.
            ///
            /// A damaged value is an unreadable record, and so is a tombstone unless `T` is an `Option`. At a schema that is
            /// unknown or cannot fill `T`, the job commits the earlier records and stops.
            pub fn avro<T: DeserializeOwned + 'static>(self, registry: &SchemaRegistry) -> KafkaTyped<T, Self> {
                typed(self, registry, AVRO)
            }

            /// Deserializes each value from JSON in the registry's framing. The schema must exist, but is not applied.
            pub fn registry_json<T: DeserializeOwned + 'static>(self, registry: &SchemaRegistry) -> KafkaTyped<T, Self> {
                typed(self, registry, JSON)
            }
        }
    )*};
}

registry_formats!(KafkaSource, KafkaGroup);

impl<T: 'static, S> KafkaTyped<KafkaEvent<T>, S> {
    /// Deserializes each key from Avro. Use an `Option` if some records have no key. Values then use this registry too.
    pub fn avro_key<K: DeserializeOwned + 'static>(self, registry: &SchemaRegistry) -> KafkaTyped<KafkaEvent<T, K>, S> {
        self.with_key(registry, AVRO)
    }

    /// Like [`avro_key`](Self::avro_key), for JSON in the registry's framing.
    pub fn registry_json_key<K: DeserializeOwned + 'static>(
        self,
        registry: &SchemaRegistry,
    ) -> KafkaTyped<KafkaEvent<T, K>, S> {
        self.with_key(registry, JSON)
    }

    fn with_key<K: DeserializeOwned + 'static>(
        self,
        registry: &SchemaRegistry,
        language: &'static str,
    ) -> KafkaTyped<KafkaEvent<T, K>, S> {
        let event = self.decoder.decode.clone();
        let decode = move |message: &KafkaMessage, schemas: &Schemas, _| {
            let key =
                schemas.decode(language, message.key.as_deref(), None).map_err(|problem| of_part("key", problem))?;
            let KafkaEvent { value, topic, partition, offset, timestamp_ms, headers, .. } =
                event(message, schemas, false)?;
            Ok(KafkaEvent { value, key, topic, partition, offset, timestamp_ms, headers })
        };
        KafkaTyped::new(self.source, Schemas::of(registry), Arc::new(decode))
    }
}
