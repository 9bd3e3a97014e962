//! Sources of Kafka Connect's JSON, whose messages carry their schema.

use std::sync::Arc;

use ratified_avro::{ConnectJson, ConnectProblem, Problem};
use serde::de::DeserializeOwned;

use super::Schemas;
use crate::{KafkaEvent, KafkaGroup, KafkaMessage, KafkaSource, KafkaTyped, source::Undecoded};

/// `part` is `key` or `value`.
fn decode<T: DeserializeOwned>(
    reader: &ConnectJson,
    part: &str,
    bytes: Option<&[u8]>,
    schemas: &Schemas,
) -> Result<T, Undecoded> {
    reader.read(bytes, schemas.options).map_err(|problem| match problem {
        ConnectProblem::NoSchema => Undecoded::Mismatch(format!(
            "the {part} has no schema, so its times, decimals, bytes and documents cannot be converted; set \
             {part}.converter.schemas.enable=true in Kafka Connect. To read such messages as they are, use json()"
        )),
        ConnectProblem::Other(Problem::Invalid(why)) => Undecoded::Invalid(format!("the {part} is invalid: {why}")),
        ConnectProblem::Other(Problem::Mismatch(why)) => Undecoded::Mismatch(format!(
            "the {part}'s schema does not fit {}: {why}. Change the type",
            std::any::type_name::<T>()
        )),
    })
}

fn typed<T: DeserializeOwned + 'static, S>(source: S) -> KafkaTyped<T, S> {
    let reader = ConnectJson::default();
    let decode =
        move |message: &KafkaMessage, schemas: &Schemas, _| decode(&reader, "value", message.value.as_deref(), schemas);
    KafkaTyped::new(source, Schemas::default().reading_connect_json(), Arc::new(decode))
}

macro_rules! connect_json {
    ($($source:ty),*) => {$(
        impl $source {
            /// Deserializes the payload of Kafka Connect's `JsonConverter`, which Debezium uses by default. The schema
            /// in each message gives its times, decimals, bytes and documents the same values as [`avro`](Self::avro)
            /// does.
            ///
            /// Each message is read with its own schema, so a time that is read as an integer has that message's unit.
            ///
            /// A damaged value is an unreadable record, and so is a tombstone unless `T` is an `Option`. At a message
            /// that has no schema or cannot fill `T`, the job commits the earlier records and stops. `skip` passes it.
            pub fn connect_json<T: DeserializeOwned + 'static>(self) -> KafkaTyped<T, Self> {
                typed(self)
            }
        }
    )*};
}

connect_json!(KafkaSource, KafkaGroup);

impl<T: 'static, S> KafkaTyped<KafkaEvent<T>, S> {
    /// Deserializes each key from Kafka Connect's JSON. Use an `Option` if some records have no key.
    pub fn connect_json_key<K: DeserializeOwned + 'static>(self) -> KafkaTyped<KafkaEvent<T, K>, S> {
        let reader = ConnectJson::default();
        let schemas = self.decoder.schemas.clone().reading_connect_json();
        self.with_key(schemas, move |message, schemas| decode(&reader, "key", message.key.as_deref(), schemas))
    }
}
