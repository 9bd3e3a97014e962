//! Debezium's `Json` between a reader and a writer.

use serde_json::value::RawValue;

use super::*;

fn row(is_nullable: bool) -> Value {
    let kind = debezium("string", "data.Json");
    record(json!([{"name": "doc", "type": if is_nullable { json!(["null", kind]) } else { kind }}]))
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Row<T> {
    doc: T,
}

#[derive(Serialize, Deserialize)]
struct Flattened<T> {
    #[serde(flatten)]
    row: Row<T>,
}

#[derive(Serialize, Deserialize)]
struct Newtype<T>(T);

#[derive(Serialize, Deserialize)]
#[serde(transparent)]
struct Transparent(Value);

const PLACEHOLDER: &str = "__debezium_unavailable_value";
const QUOTED: [&str; 2] = [r#""123""#, r#""{\"a\":1}""#];
const PLAIN: [&str; 5] = [r#""word""#, "123", "[]", r#"{"a":"1","b":null}"#, PLACEHOLDER];
const FOR_AVRO_SINK: ReadOptions = ReadOptions { rejects_quoted_json: true, values_as_written: false };
const AS_WRITTEN: ReadOptions = ReadOptions { values_as_written: true, ..FOR_AVRO_SINK };

type Relay = fn(Option<&str>, ReadOptions) -> Result<Option<String>, Problem>;

fn read<T: DeserializeOwned>(schema: &Schema, datum: &[u8], options: ReadOptions) -> Result<T, Problem> {
    read_datum_with(schema, datum, options).map(|(value, _)| value)
}

/// The text that a nullable field has after it has passed through `T`.
fn relay<T: Serialize + DeserializeOwned>(doc: Option<&str>, options: ReadOptions) -> Result<Option<String>, Problem> {
    let row = row(true);
    let value: T = read(&schema(&row), &encode(&row, &Row { doc }).unwrap(), options)?;
    convert(&row, value).map(|row: Row<_>| row.doc)
}

const ONE_NULL: [Relay; 5] = [
    relay::<Value>,
    relay::<Row<Value>>,
    relay::<Row<Newtype<Value>>>,
    relay::<Row<Transparent>>,
    relay::<Flattened<Value>>,
];
const TWO_NULLS: [Relay; 4] = [
    relay::<Row<Option<Value>>>,
    relay::<Row<Option<Newtype<Value>>>>,
    relay::<Flattened<Option<Value>>>,
    relay::<BTreeMap<String, Option<Value>>>,
];

#[track_caller]
fn assert_exact(relays: &[Relay], texts: &[&str], options: ReadOptions) {
    for (index, relay) in relays.iter().enumerate() {
        for text in texts.iter().copied().map(Some).chain([None]) {
            assert_eq!(relay(text, options), Ok(text.map(str::to_owned)), "type {index}");
        }
    }
}

#[test]
fn a_relay_through_text_is_exact() {
    let relays: [Relay; 4] = [
        relay::<Row<Option<String>>>,
        relay::<Row<Option<Box<RawValue>>>>,
        relay::<Row<Option<Newtype<Newtype<Box<str>>>>>>,
        relay::<Flattened<Option<String>>>,
    ];
    assert_exact(&relays, &[&PLAIN[..], &QUOTED, &["null", r#"{"b": 1.10, "a": 2}"#]].concat(), FOR_AVRO_SINK);
}

#[test]
fn a_value_merges_both_nulls_and_an_option_keeps_them_apart() {
    assert_exact(&ONE_NULL, &PLAIN, FOR_AVRO_SINK);
    assert_exact(&TWO_NULLS, &[&PLAIN[..], &["null"]].concat(), FOR_AVRO_SINK);
    for relay in ONE_NULL {
        assert_eq!(relay(Some("null"), FOR_AVRO_SINK), Ok(None));
    }
    assert_eq!(convert(&row(false), Row { doc: Value::Null }), Ok(Row { doc: "null".to_owned() }));
    let number = record(json!([{"name": "doc", "type": ["null", "long"]}]));
    assert_eq!(encode(&number, &Row { doc: Some(Value::Null) }), Ok(vec![0]));
}

#[test]
fn a_quoted_document_in_a_value_is_invalid_only_for_an_avro_sink() {
    for text in QUOTED {
        for relay in ONE_NULL.into_iter().chain(TWO_NULLS) {
            assert!(is_invalid(relay(Some(text), FOR_AVRO_SINK)));
        }
        assert_eq!(convert(&row(true), Row { doc: text }), Ok(Row { doc: text.parse::<Value>().unwrap() }));
    }
}

#[test]
fn values_as_written_relay_any_text_exactly() {
    let texts = [&PLAIN[..], &QUOTED, &["null", r#"{"rate": 0.33333333333333333333}"#]].concat();
    assert_exact(&[&ONE_NULL[..], &TWO_NULLS].concat(), &texts, AS_WRITTEN);
}

#[test]
fn values_as_written_have_the_fields_and_forms_of_the_writer() {
    #[derive(Debug, PartialEq, Deserialize)]
    struct Typed {
        at: chrono::NaiveDateTime,
        amount: rust_decimal::Decimal,
        added: i32,
    }
    let amount = json!({"type": "record", "name": "io.debezium.data.VariableScaleDecimal", "fields": [
        {"name": "scale", "type": "int"}, {"name": "value", "type": "bytes"}]});
    let at = json!({"name": "at", "type": debezium("long", "time.MicroTimestamp")});
    let amount = json!({"name": "amount", "type": amount});
    let writer = record(json!([at, amount, {"name": "old", "type": "int"}, {"name": "dropped", "type": "int"}]));
    let reader = record(json!([at, amount, {"name": "new", "type": "double", "aliases": ["old"]},
        {"name": "added", "type": "int", "default": 7}]));
    let written = json!({"at": 5, "amount": {"scale": 1, "value": [15]}, "old": 1, "dropped": 2});
    let datum = encode(&writer, &written).unwrap();
    let resolved = schema(&writer).resolved(&schema(&reader).into(), false);

    assert_eq!(read(&resolved, &datum, AS_WRITTEN), Ok(written));
    let converted = json!({"at": "1970-01-01T00:00:00.000005", "amount": "1.5", "new": 1.0, "added": 7});
    assert_eq!(read(&resolved, &datum, ReadOptions::default()), Ok(converted.clone()));
    assert_eq!(read::<Typed>(&resolved, &datum, AS_WRITTEN), Ok(serde_json::from_value(converted).unwrap()));
}

#[test]
fn the_placeholder_is_a_string_and_empty_text_is_null() {
    let read = |doc| convert::<Value>(&row(false), Row { doc });
    assert_eq!([read(PLACEHOLDER), read("")], [Ok(json!({"doc": PLACEHOLDER})), Ok(json!({"doc": null}))]);
    assert!(is_invalid(convert::<Row<Vec<u8>>>(&row(false), Row { doc: PLACEHOLDER })));
}

#[test]
fn only_some_makes_a_whole_message_the_document_null() {
    let kind = debezium("string", "data.Json");
    assert_eq!(to_datum(&schema(&kind), &Value::Null, &mut Vec::new()), Ok(false));
    let optional: Option<Value> = convert(&kind, "null").unwrap();
    assert_eq!(encode(&kind, &optional).unwrap(), b"\x08null");
}

#[test]
fn a_flattened_value_rejects_what_a_plain_one_does() {
    for text in ["{", r#"{"a":12345678901234567.89}"#, "[18446744073709551616]"] {
        assert!(convert::<Row<Value>>(&row(false), Row { doc: text }).is_err());
        assert!(matches!(convert::<Flattened<Value>>(&row(false), Row { doc: text }), Err(Problem::Invalid(_))));
        assert_eq!(convert::<Flattened<String>>(&row(false), Row { doc: text }).unwrap().row.doc, text);
    }
}

#[test]
fn a_string_in_a_value_is_the_text_if_it_is_json_and_a_rust_string_always_is() {
    let row = row(false);
    for text in ["123", "true", "null", r#""word""#, r#"{"b": 1.0, "a": 2}"#] {
        let expected = Ok(Row { doc: text.to_owned() });
        assert_eq!(convert(&row, json!({"doc": text})), expected);
        assert_eq!(convert(&row, Row { doc: Some(json!(text)) }), expected);
        assert_eq!(convert(&row, Flattened { row: Row { doc: json!(text) } }), expected);
    }
    assert_eq!(convert(&row, Row { doc: json!("word") }), Ok(Row { doc: r#""word""#.to_owned() }));
    let word = || Ok(Row { doc: "word".to_owned() });
    assert_eq!(convert(&row, Row { doc: "word".to_owned() }), word());
    assert_eq!(convert(&row, Row { doc: Some(Box::<str>::from("word")) }), word());
    assert!(matches!(encode(&row, &json!({})), Err(Problem::Invalid(why)) if why.contains("lacks it")));
}

#[test]
fn the_default_of_a_document_is_its_text() {
    #[derive(Deserialize)]
    struct Row {
        doc: String,
    }
    let json = debezium("string", "data.Json");
    let old = record(json!([]));
    for kind in [json.clone(), json!([json, "null"])] {
        for text in [r#""5""#, "5", "null", "{}", ""] {
            let new = record(json!([{"name": "doc", "type": kind, "default": text}]));
            assert_eq!(evolved::<Row>(&[&new], &old, json!({})).unwrap().doc, text);
            assert_eq!(convert::<Row>(&new, json!({})).unwrap().doc, text);
        }
    }
}

#[test]
fn a_raw_value_is_the_text_of_a_document() {
    let raw = |text: &str| RawValue::from_string(text.to_owned()).unwrap();
    let kind = json!(["null", debezium("string", "data.Json")]);
    for text in [r#"{"b":0.1234567890123456789, "a":1.10}"#, "null", r#""[1]""#] {
        assert_eq!(encode(&kind, &Some(raw(text))), encode(&kind, &text));
        assert_eq!(convert::<Option<Box<RawValue>>>(&kind, text).unwrap().unwrap().get(), text);
    }
    assert_eq!(convert(&kind, [raw("{}")]), Ok("[{}]".to_owned()));
    let map = json!({"type": "map", "values": "string"});
    assert_eq!(convert(&map, raw(r#"{"a":"b"}"#)), Ok(json!({"a": "b"})));
    assert!(matches!(convert::<Box<RawValue>>(&json!("string"), "1"), Err(Problem::Mismatch(_))));
}
