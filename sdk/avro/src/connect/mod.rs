//! Reads the messages of Kafka Connect's `JsonConverter`. Each payload is rewritten as an Avro datum, so that both
//! formats give the same values.

mod payload;
mod types;

use std::sync::{Arc, PoisonError, RwLock};

use serde::{
    Deserialize,
    de::{DeserializeOwned, value::UnitDeserializer},
};
use serde_json::value::RawValue;

use self::types::Type;
use super::{Problem, ReadOptions, Schema, limits::check_schema, read_datum_with};

/// More than the tables of a job have at one time.
const MAX_SCHEMAS: usize = 256;
/// The texts of those schemas together. A parsed one takes about ten times as much.
const MAX_SCHEMA_BYTES: usize = 8 << 20;

/// Decodes messages of the form `{"schema": ..., "payload": ...}`, and parses each distinct schema once.
#[derive(Debug, Default)]
pub struct ConnectJson {
    /// The newest last.
    schemas: RwLock<Vec<Arc<Parsed>>>,
}

/// Why a message has no value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ConnectProblem {
    /// The message is JSON, but the converter has left its schema out.
    NoSchema,
    /// The message is damaged, or does not fit the Rust type.
    Other(Problem),
}

#[derive(Debug)]
struct Parsed {
    text: String,
    root: Type,
    avro: Schema,
}

type Datum = (Arc<Parsed>, Vec<u8>);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Envelope<'a> {
    #[serde(borrow)]
    schema: &'a RawValue,
    #[serde(borrow)]
    payload: &'a RawValue,
}

impl ConnectJson {
    /// `None` is a tombstone.
    ///
    /// # Errors
    /// The message has no schema, is damaged, or does not fit `T`.
    pub fn read<T: DeserializeOwned>(&self, message: Option<&[u8]>, options: ReadOptions) -> Result<T, ConnectProblem> {
        let value = match message.map(|message| self.to_avro(message)).transpose()?.flatten() {
            Some((schema, datum)) => read_datum_with(&schema.avro, &datum, options).map(|(value, _)| value),
            None => T::deserialize(UnitDeserializer::new())
                .map_err(|_: Problem| Problem::invalid("it is null; read it as an Option")),
        };
        value.map_err(ConnectProblem::Other)
    }

    fn to_avro(&self, message: &[u8]) -> Result<Option<Datum>, ConnectProblem> {
        let invalid = |why: String| ConnectProblem::Other(Problem::Invalid(why).shortened());
        if let Some(known) = self.with_known_schema(message) {
            return Ok(Some(known));
        }
        let whole: &RawValue = serde_json::from_slice(message).map_err(|error| match message {
            [0, ..] => invalid("it has the framing of a Schema Registry; read it with avro()".to_owned()),
            _ => invalid(format!("it is not JSON: {error}")),
        })?;
        let envelope = serde_json::from_str(whole.get()).ok().filter(|_| whole.get().starts_with('{'));
        let Envelope { schema, payload } = envelope.ok_or(ConnectProblem::NoSchema)?;
        match (schema.get(), payload.get()) {
            ("null", "null") => Ok(None),
            ("null", _) => Err(ConnectProblem::NoSchema),
            (schema, payload) => {
                let schema = self.parse(schema).map_err(|why| invalid(format!("its schema is invalid: {why}")))?;
                let datum = payload::to_datum(&schema.root, payload).map_err(|error| invalid(error.to_string()))?;
                Ok(Some((schema, datum)))
            }
        }
    }

    /// Recognizes a message as the converter writes it by comparing bytes. The schema is most of a message.
    #[inline]
    fn with_known_schema(&self, message: &[u8]) -> Option<Datum> {
        let rest = message.strip_prefix(br#"{"schema":"#)?;
        let schema = self.find(|text| rest.starts_with(text.as_bytes()))?;
        let payload = rest.get(schema.text.len()..)?.strip_prefix(br#","payload":"#)?.strip_suffix(b"}")?;
        let datum = payload::to_datum(&schema.root, str::from_utf8(payload).ok()?).ok()?;
        Some((schema, datum))
    }

    fn find(&self, is_wanted: impl Fn(&str) -> bool) -> Option<Arc<Parsed>> {
        let schemas = self.schemas.read().unwrap_or_else(PoisonError::into_inner);
        schemas.iter().rev().find(|schema| is_wanted(&schema.text)).cloned()
    }

    fn parse(&self, text: &str) -> Result<Arc<Parsed>, String> {
        if let Some(known) = self.find(|known| known == text) {
            return Ok(known);
        }
        check_schema(&[text])?;
        let root = Type::of(&serde_json::from_str(text).map_err(|error| error.to_string())?)?;
        let avro = Schema::parse([root.to_avro().to_string().as_str()])?;
        let parsed = Arc::new(Parsed { text: text.to_owned(), root, avro });
        let mut schemas = self.schemas.write().unwrap_or_else(PoisonError::into_inner);
        let mut bytes = schemas.iter().map(|schema| schema.text.len()).sum::<usize>() + text.len();
        while schemas.len() >= MAX_SCHEMAS || (bytes > MAX_SCHEMA_BYTES && !schemas.is_empty()) {
            bytes -= schemas.remove(0).text.len();
        }
        schemas.push(parsed.clone());
        Ok(parsed)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn read(reader: &ConnectJson, schema: &Value, payload: &str) -> Result<Value, ConnectProblem> {
        let message = format!(r#"{{"schema":{schema},"payload":{payload}}}"#);
        reader.read(Some(message.as_bytes()), ReadOptions::default())
    }

    #[test]
    fn each_type_is_converted_and_a_repeated_schema_is_parsed_once() {
        let name = "org.apache.kafka.connect.data.Decimal";
        let decimal = |scale| json!({"type": "bytes", "name": name, "parameters": {"scale": scale}});
        let map = |keys| json!({"type": "map", "keys": {"type": keys}, "values": {"type": "int8", "optional": true}});
        let fields = json!([{"field": "a", "type": "int16"},
            {"field": "b", "type": "string", "optional": true, "default": "x"},
            {"field": "c", "type": "boolean", "optional": true}]);
        let record = json!({"type": "struct", "fields": fields});
        let cases = [
            (decimal("2"), r#""zg==""#, json!("-0.50")),
            (decimal("-2"), r#""DA==""#, json!("1200")),
            (decimal("2"), "12345678901234567890.10", json!("12345678901234567890.10")),
            (decimal("9"), "-1.5E-8", json!("-0.000000015")),
            (decimal("-2"), "1.2E+3", json!("1200")),
            (json!({"type": "float"}), "0.1", json!(0.1)),
            (
                json!({"type": "int64", "name": "org.apache.kafka.connect.data.Timestamp"}),
                "1",
                json!("1970-01-01T00:00:00.001Z"),
            ),
            (map("string"), r#"{"k\n":1,"l":null}"#, json!({"k\n": 1, "l": null})),
            (map("int32"), "[[7,1]]", json!([{"key": 7, "value": 1}])),
            (record.clone(), r#"{"c":true,"a":1}"#, json!({"a": 1, "b": "x", "c": true})),
            (record, r#"{"a":1,"b":null}"#, json!({"a": 1, "b": null, "c": null})),
        ];
        let reader = ConnectJson::default();
        for (schema, payload, expected) in cases.iter().chain(&cases) {
            assert_eq!(read(&reader, schema, payload).as_ref(), Ok(expected), "{schema} {payload}");
        }
        assert_eq!(reader.schemas.read().unwrap().len(), 8);
        let reordered = br#"{ "payload": "NaN", "schema": {"type": "double"} }"#;
        assert!(reader.read::<f64>(Some(reordered), ReadOptions::default()).unwrap().is_nan());
    }

    #[test]
    fn a_payload_that_does_not_fit_its_schema_is_invalid() {
        let record = json!({"type": "struct", "fields": [{"field": "a", "type": "int32"}]});
        for payload in
            ["{}", r#"{"a":null}"#, r#"{"a":1,"b":2}"#, r#"{"a":1,"a":2}"#, r#"{"a":1.5}"#, r#"{"a":4294967296}"#, "{"]
        {
            let read = read(&ConnectJson::default(), &record, payload);
            assert!(matches!(read, Err(ConnectProblem::Other(Problem::Invalid(_)))), "{payload}: {read:?}");
        }
    }

    #[test]
    fn a_tombstone_needs_no_schema_and_any_other_message_does() {
        let read = |message: Option<&str>| {
            ConnectJson::default().read::<Option<Value>>(message.map(str::as_bytes), ReadOptions::default())
        };
        assert_eq!([read(None), read(Some(r#"{"schema":null,"payload":null}"#))], [Ok(None), Ok(None)]);
        for message in
            [r#"{"after":{"id":1}}"#, r#"{"schema":null,"payload":1}"#, r#"{"id":1,"schema":"a","payload":2}"#]
        {
            assert_eq!(read(Some(message)), Err(ConnectProblem::NoSchema), "{message}");
        }
    }
}
