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

#[derive(Debug, Clone, Copy)]
struct Relay {
    text: Option<&'static str>,
    from_nullable: bool,
    to_nullable: bool,
    is_announced: bool,
}

#[derive(Debug, PartialEq)]
enum Outcome {
    Exact,
    RejectedBySource,
    RejectedBySink,
    Stopped,
}

impl Relay {
    fn all() -> Vec<Self> {
        let texts = ["null", r#""123""#, r#""{\"a\":1}""#, r#""word""#, "123", r#"{"a":null}"#];
        let relays = texts.map(Some).into_iter().chain([None]).flat_map(|text| {
            (0..8).map(move |bits| {
                let [from_nullable, to_nullable, is_announced] = [1, 2, 4].map(|bit| bits & bit != 0);
                Self { text, from_nullable, to_nullable, is_announced }
            })
        });
        relays.filter(|relay| relay.text.is_some() || relay.from_nullable).collect()
    }

    fn through<T: Serialize + DeserializeOwned>(self) -> Outcome {
        let (from, to) = (row(self.from_nullable), row(self.to_nullable));
        if self.is_announced {
            schema(&to).announce_writer();
        }
        let Ok(value) = convert::<T>(&from, Row { doc: self.text }) else { return Outcome::RejectedBySource };
        match encode(&to, &value) {
            Ok(datum) => {
                assert_eq!(from_datum(&schema(&to), &datum), Ok(Row { doc: self.text.map(str::to_owned) }));
                Outcome::Exact
            }
            Err(Problem::Invalid(_)) => Outcome::RejectedBySink,
            Err(Problem::Mismatch(_)) => Outcome::Stopped,
        }
    }

    /// For a type that has these two abilities.
    fn expected(self, has_two_nulls: bool, keeps_quotes: bool) -> Outcome {
        let would_change = match self.text {
            None if !self.to_nullable => return Outcome::RejectedBySink,
            Some("null") if self.from_nullable && !has_two_nulls => return Outcome::RejectedBySource,
            Some("null") => self.to_nullable && !has_two_nulls,
            text => text.is_some_and(|text| text.starts_with('"') && text != r#""word""#) && !keeps_quotes,
        };
        match (would_change, self.is_announced) {
            (false, _) => Outcome::Exact,
            (true, true) => Outcome::RejectedBySource,
            (true, false) => Outcome::Stopped,
        }
    }
}

#[test]
fn a_relay_through_text_is_exact() {
    in_own_processes(&Relay::all(), |relay| {
        for through in [
            Relay::through::<Row<Option<String>>>,
            Relay::through::<Row<Option<Box<RawValue>>>>,
            Relay::through::<Row<Option<Newtype<Newtype<Box<str>>>>>>,
            Relay::through::<Flattened<Option<String>>>,
        ] {
            assert_eq!(through(*relay), relay.expected(true, true));
        }
    });
}

#[test]
fn a_relay_through_a_value_is_exact_or_fails() {
    type Through = fn(Relay) -> Outcome;
    let types: [(Through, bool); 7] = [
        (Relay::through::<Value>, false),
        (Relay::through::<Row<Value>>, false),
        (Relay::through::<Row<Newtype<Value>>>, false),
        (Relay::through::<Row<Transparent>>, false),
        (Relay::through::<Flattened<Value>>, false),
        (Relay::through::<Row<Option<Newtype<Value>>>>, true),
        (Relay::through::<BTreeMap<String, Option<Value>>>, true),
    ];
    let cases: Vec<_> = Relay::all().into_iter().flat_map(|relay| (0..types.len()).map(move |n| (relay, n))).collect();
    in_own_processes(&cases, |(relay, index)| {
        let (through, has_two_nulls) = types[*index];
        assert_eq!(through(*relay), relay.expected(has_two_nulls, false));
    });
}

#[test]
fn a_missing_value_does_not_become_a_document_inside_an_option() {
    in_own_processes(&[()], |()| {
        let (row, some_null) = (row(true), Row { doc: Some(Value::Null) });
        assert_eq!(convert(&row, &some_null), Ok(Row { doc: "null".to_owned() }));
        let read: Value = convert(&row, json!({"doc": null})).unwrap();
        assert!(is_invalid(encode(&row, &Row { doc: read.get("doc") })));
        assert_eq!(encode(&record(json!([{"name": "doc", "type": ["null", "long"]}])), &some_null), Ok(vec![0]));
    });
}

#[test]
fn a_message_that_is_the_document_null_is_no_tombstone() {
    in_own_processes(&[()], |()| {
        let kind = debezium("string", "data.Json");
        assert_eq!(to_datum(&schema(&kind), &Value::Null, &mut Vec::new()), Ok(false));
        let optional: Option<Value> = convert(&kind, "null").unwrap();
        assert_eq!(encode(&kind, &optional).unwrap(), b"\x08null");
        let plain: Value = convert(&kind, "null").unwrap();
        assert!(matches!(encode(&kind, &plain), Err(Problem::Mismatch(_))));
    });
}

#[test]
fn a_step_that_rebuilds_a_value_does_not_change_its_meaning() {
    in_own_processes(&[("null", ""), (r#"{"code":"123"}"#, "/code")], |(text, pointer)| {
        let row = row(true);
        schema(&row).announce_writer();
        let read: Row<Option<Value>> = convert(&row, Row { doc: *text }).unwrap();
        assert_eq!(convert(&row, &read), Ok(Row { doc: (*text).to_owned() }));
        let rebuilt = json!({"doc": read.doc.unwrap().pointer(pointer)});
        assert!(matches!(encode(&row, &rebuilt), Err(Problem::Mismatch(_))));
        assert_eq!(convert(&row, json!({"doc": "[1]"})), Ok(Row { doc: "[1]".to_owned() }));
    });
}

#[test]
fn a_flattened_value_rejects_what_a_plain_one_does() {
    for text in ["__debezium_unavailable_value", r#"{"a":12345678901234567.89}"#, "[18446744073709551616]"] {
        assert!(convert::<Row<Value>>(&row(false), Row { doc: text }).is_err());
        assert!(matches!(convert::<Flattened<Value>>(&row(false), Row { doc: text }), Err(Problem::Invalid(_))));
        assert_eq!(convert::<Flattened<String>>(&row(false), Row { doc: text }).unwrap().row.doc, text);
    }
}

#[test]
fn text_that_a_program_has_built_is_written_as_it_is() {
    in_own_processes(&[()], |()| {
        let row = row(false);
        schema(&row).announce_writer();
        for text in ["123", "true", "null", r#""word""#, r#"{"b": 1.0, "a": 2}"#] {
            assert_eq!(convert(&row, json!({"doc": text})), Ok(Row { doc: text.to_owned() }));
        }
        // A `Value` field may hold a parsed document.
        for text in ["123", "{}"] {
            assert!(matches!(encode(&row, &Row { doc: json!(text) }), Err(Problem::Mismatch(_))));
            let flattened = Flattened { row: Row { doc: json!(text) } };
            assert!(matches!(encode(&row, &flattened), Err(Problem::Mismatch(_))));
            assert!(matches!(encode(&row, &Row { doc: Some(json!(text)) }), Err(Problem::Mismatch(_))));
        }
        assert_eq!(convert(&row, Row { doc: json!("word") }), Ok(Row { doc: r#""word""#.to_owned() }));
        let placeholder = || Row { doc: "__debezium_unavailable_value".to_owned() };
        assert_eq!(convert(&row, placeholder()), Ok(placeholder()));
        assert!(matches!(encode(&row, &json!({})), Err(Problem::Invalid(why)) if why.contains("lacks it")));
    });
}

#[test]
fn the_default_of_a_document_is_its_text() {
    #[derive(Deserialize)]
    struct Row {
        doc: String,
    }
    let (json, old) = (debezium("string", "data.Json"), record(json!([])));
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
