//! Flattened structs and untagged enums, which hide the types of their fields.

use super::*;

const DOCUMENTS: [&str; 7] = [r#""word""#, r#" "\"x\"""#, r#""123""#, "123", "null", r#"{"a":1}"#, "[]"];

fn texts<const N: usize>(fields: [(&str, &str); N]) -> BTreeMap<String, String> {
    fields.map(|(name, text)| (name.to_owned(), text.to_owned())).into()
}

/// Checks the variant that each document gives. A record has the fields `doc`, `other` and `status`.
fn assert_reads<T: DeserializeOwned + Debug + PartialEq>(expected: impl Fn(String, Value) -> T) {
    let field = |name| json!({"name": name, "type": debezium("string", "data.Json")});
    let row = record(json!([field("doc"), field("other"), {"name": "status", "type": "string"}]));
    for text in DOCUMENTS {
        let read = convert(&row, texts([("doc", text), ("other", text), ("status", "new")]));
        assert_eq!(read, Ok(expected(text.to_owned(), serde_json::from_str(text).unwrap())), "{text}");
    }
}

#[derive(Debug, PartialEq, Deserialize)]
#[serde(untagged)]
enum Either<A, B> {
    First(A),
    Second(B),
}

#[derive(Debug, PartialEq, Deserialize)]
struct One<T> {
    doc: T,
}

#[derive(Debug, PartialEq, Deserialize)]
struct Two<T, U> {
    doc: T,
    other: U,
}

/// Its `status` matches a second variant, which counts as an error.
#[derive(Debug, PartialEq, Deserialize)]
struct WithStatus<T> {
    doc: T,
    status: Either<i64, String>,
}

#[derive(Debug, PartialEq, Deserialize)]
struct Unfit<T> {
    doc: T,
    absent: i64,
}

#[derive(Debug, PartialEq, Deserialize)]
struct Ignoring {}

#[test]
fn the_first_variant_that_fits_gets_its_document_in_the_form_of_its_type() {
    use Either::{First, Second};
    let status = || Second("new".to_owned());
    assert_reads::<Either<_, Value>>(|doc, _| First(One { doc }));
    assert_reads::<Either<_, Value>>(|doc, _| First(One { doc: Some(doc) }));
    assert_reads::<Either<_, Value>>(|doc, _| First(Two { doc: doc.clone(), other: doc }));
    assert_reads::<Either<_, Value>>(|doc, other| First(Two { doc, other }));
    assert_reads::<Either<_, Ignoring>>(|doc, _| First(One { doc }));
    assert_reads::<Either<_, One<String>>>(|_, doc| First(One { doc }));
    assert_reads::<Either<_, One<String>>>(|_, doc| First(One { doc: Some(doc) }));
    assert_reads::<Either<_, Ignoring>>(|_, doc| First(WithStatus { doc, status: status() }));
    assert_reads::<Either<_, Value>>(|doc, _| First(WithStatus { doc, status: status() }));
    assert_reads::<Either<Unfit<String>, _>>(|_, doc| Second(One { doc }));
    assert_reads::<Either<Unfit<Value>, _>>(|doc, _| Second(One { doc }));

    let row =
        record(json!([{"name": "doc", "type": debezium("string", "data.Json")}, {"name": "status", "type": "string"}]));
    let record = |text| texts([("doc", text), ("status", "new")]);
    let doc = BTreeMap::from([("a".to_owned(), 1)]);
    assert_eq!(convert(&row, record(r#"{"a":1}"#)), Ok(First::<_, One<String>>(WithStatus { doc, status: status() })));
}

#[test]
fn a_catch_all_variant_does_not_take_a_stored_time_from_an_earlier_one() {
    #[derive(Debug, PartialEq, Deserialize)]
    struct Optional {
        #[serde(flatten)]
        inner: Option<One<i64>>,
    }
    let row = record(json!([{"name": "doc", "type": debezium("long", "time.MicroTimestamp")}]));
    assert_eq!(convert(&row, json!({"doc": 5})), Ok(Either::<_, Value>::First(One { doc: 5 })));
    assert_eq!(convert(&row, json!({"doc": 5})), Ok(Optional { inner: Some(One { doc: 5 }) }));
    let text = json!({"doc": "1970-01-01T00:00:00.000005"});
    assert_eq!(convert(&row, json!({"doc": 5})), Ok(Either::<Unfit<i64>, _>::Second(text)));
}

#[test]
fn each_flattened_field_gets_its_document_in_the_form_of_its_type() {
    #[derive(Debug, PartialEq, Deserialize)]
    struct Inner {
        text: String,
        value: Value,
    }
    #[derive(Debug, PartialEq, Deserialize)]
    struct Row<T> {
        #[serde(flatten)]
        inner: T,
    }
    let field = |name| json!({"name": name, "type": debezium("string", "data.Json")});
    let row = record(json!([field("text"), field("value")]));
    for (text, value) in DOCUMENTS.into_iter().flat_map(|text| DOCUMENTS.map(|value| (text, value))) {
        let inner = Inner { text: text.to_owned(), value: serde_json::from_str(value).unwrap() };
        assert_eq!(convert(&row, texts([("text", text), ("value", value)])), Ok(Row { inner }));
    }

    #[derive(Debug, PartialEq, Deserialize)]
    struct Parsed {
        text: Option<String>,
        value: chrono::NaiveDate,
    }
    for text in [json!("a"), json!(null)] {
        let inner = Parsed { text: Some(text.to_string()), value: chrono::NaiveDate::default() };
        assert_eq!(
            convert(&row, texts([("text", &text.to_string()), ("value", r#""1970-01-01""#)])),
            Ok(Row { inner })
        );
    }
}

#[test]
fn a_type_that_takes_the_stored_form_of_a_debezium_value_still_gets_it() {
    #[derive(Debug, PartialEq, Deserialize)]
    #[serde(untagged)]
    enum Row {
        Stored { at: i64, doc: String },
    }
    let at = json!({"name": "at", "type": debezium("long", "time.MicroTimestamp")});
    let row = record(json!([at, {"name": "doc", "type": debezium("string", "data.Json")}]));
    assert_eq!(convert(&row, json!({"at": 5, "doc": "{}"})), Ok(Row::Stored { at: 5, doc: "{}".to_owned() }));
}

#[test]
fn a_document_that_is_a_string_passes_a_variant_that_needs_an_object() {
    type Object = One<BTreeMap<String, u8>>;
    let row = record(json!([{"name": "doc", "type": debezium("string", "data.Json")}]));
    let word = || texts([("doc", r#""word""#)]);
    assert_eq!(convert(&row, word()), Ok(Either::<Object, _>::Second(One { doc: r#""word""#.to_owned() })));
    assert_eq!(convert(&row, word()), Ok(Either::<Object, _>::Second(json!({"doc": "word"}))));
    assert!(is_invalid(convert::<Either<Object, Either<One<String>, Value>>>(&row, word())));
}
