mod documents;
mod hidden;
mod limits;

use std::{collections::BTreeMap, fmt::Debug};

use proptest::{prelude::*, test_runner::RngSeed};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::{Value, json};

use super::*;

fn schema(json: &Value) -> Schema {
    Schema::parse([json.to_string().as_str()]).unwrap()
}

fn from_datum<T: DeserializeOwned>(schema: &Schema, datum: &[u8]) -> Result<T, Problem> {
    read_datum(schema, datum).map(|(value, _)| value)
}

fn record(fields: Value) -> Value {
    json!({"type": "record", "name": "Any", "fields": fields})
}

fn encode(kind: &Value, value: &impl Serialize) -> Result<Vec<u8>, Problem> {
    let mut datum = Vec::new();
    to_datum(&schema(kind), value, &mut datum).map(|_| datum)
}

fn convert<T: DeserializeOwned>(kind: &Value, value: impl Serialize) -> Result<T, Problem> {
    from_datum(&schema(kind), &encode(kind, &value).unwrap())
}

fn decimal(size: Option<usize>) -> Value {
    let kind = if size.is_some() { "fixed" } else { "bytes" };
    json!({"type": kind, "name": "D", "size": size, "logicalType": "decimal", "precision": 20, "scale": 2})
}

fn is_invalid(result: Result<impl Debug, Problem>) -> bool {
    matches!(result, Err(Problem::Invalid(_)))
}

#[test]
fn values_have_the_bytes_of_the_specification() {
    let logical = |kind: &str, name: &str| json!({"type": kind, "logicalType": name});
    let pair = record(json!([{"name": "a", "type": "long"}, {"name": "b", "type": "string"}]));
    for (kind, value, bytes) in [
        (json!("long"), json!(-64), &b"\x7f"[..]),
        (json!("long"), json!(i64::MIN), b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01"),
        (pair, json!({"b": "foo", "a": 27}), b"\x36\x06foo"),
        (json!({"type": "array", "items": "long"}), json!([3, 27]), b"\x04\x06\x36\0"),
        (json!(["null", "string"]), json!("a"), b"\x02\x02a"),
        (json!(["double", "long"]), json!(1), b"\x02\x02"),
        (decimal(None), json!("1.28"), b"\x04\0\x80"),
        (decimal(None), json!("-1.28"), b"\x02\x80"),
        (decimal(Some(3)), json!("-0.01"), b"\xff\xff\xff"),
        (logical("int", "date"), json!("1969-12-31"), b"\x01"),
        (logical("int", "time-millis"), json!("00:00:00.002"), b"\x04"),
        (logical("long", "timestamp-micros"), json!("1969-12-31T23:59:59.999999Z"), b"\x01"),
        (logical("long", "local-timestamp-millis"), json!("1970-01-01T00:00:00.001"), b"\x02"),
    ] {
        assert_eq!(encode(&kind, &value).unwrap(), bytes, "{kind}");
        assert_eq!(from_datum(&schema(&kind), bytes), Ok(value), "{kind}");
    }
    let sized_blocks = from_datum(&schema(&json!({"type": "array", "items": "int"})), b"\x01\x02\x06\x02\x08\0");
    assert_eq!(sized_blocks, Ok([3, 4]));
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Order {
    id: i64,
    note: Option<String>,
    #[serde(default)]
    count: u8,
}

#[test]
fn a_type_reads_every_schema_that_has_its_fields() {
    let newer = record(json!([
        {"name": "tags", "type": {"type": "map", "values": "bytes"}, "default": {"a": "\u{ff}"}},
        {"name": "order_id", "aliases": ["id"], "type": "int"},
        {"name": "note", "type": "string"},
    ]));
    let order = Order { id: 7, note: Some("x".to_owned()), count: 0 };
    assert_eq!(convert(&newer, json!({"order_id": 7, "note": "x"})).as_ref(), Ok(&order));
    for (fields, value, why) in [
        (json!([{"name": "key", "type": "long"}]), json!({"key": 1}), "the schema has no field \"id\""),
        (
            json!([{"name": "id", "type": ["null", "string"]}]),
            json!({"id": "1"}),
            "field \"id\": expected i64, but found string \"1\"",
        ),
    ] {
        assert_eq!(convert::<Order>(&record(fields), value), Err(Problem::Mismatch(why.to_owned())));
    }
    let either = record(json!([{"name": "id", "type": ["null", "long", "string"]}]));
    assert!([json!(null), json!("1")].into_iter().all(|id| is_invalid(convert::<Order>(&either, json!({"id": id})))));
    assert!(matches!(encode(&either, &order), Err(Problem::Mismatch(why)) if why.contains("\"note\"")));
}

#[test]
fn a_value_that_would_change_is_invalid() {
    let long = json!("long");
    let double = json!("double");
    assert!(is_invalid(convert::<i32>(&long, 1_i64 << 31)) && is_invalid(convert::<u64>(&long, -1)));
    assert!(is_invalid(convert::<f32>(&double, 1e39)) && is_invalid(convert::<f32>(&double, 1e-60)));
    assert!(is_invalid(convert::<i64>(&decimal(None), "1.5")));
    assert_eq!((convert(&decimal(None), 10.5), convert(&double, 0.5)), (Ok(10.5_f64), Ok(0.5_f32)));
    for (kind, value) in [
        (json!("int"), json!(1_i64 << 31)),
        (json!("float"), json!(1e39)),
        (json!("float"), json!(16_777_217)),
        (decimal(None), json!("1.005")),
        (decimal(None), json!("")),
        (decimal(Some(1)), json!("1.28")),
    ] {
        assert!(is_invalid(encode(&kind, &value)), "{kind}");
    }
}

#[test]
fn a_time_is_cut_and_a_float_is_the_nearest_one() {
    let millis = json!({"type": "long", "logicalType": "timestamp-millis"});
    assert_eq!(convert(&millis, "1969-12-31T23:59:59.998765432Z"), Ok(-2));
    assert_eq!(convert(&json!("float"), 0.1), Ok(json!(0.1)));
    assert_eq!(convert(&json!("double"), 0.1), Ok(0.1_f32));
    assert_eq!(encode(&json!(["float", "double"]), &0.1).unwrap()[0], 2);
}

fn debezium(kind: &str, name: &str) -> Value {
    json!({"type": kind, "connect.name": format!("io.debezium.{name}")})
}

#[test]
fn the_types_of_debezium_are_read_and_written_as_their_values() {
    let fields = json!([{"name": "scale", "type": "int"}, {"name": "value", "type": "bytes"}]);
    let numeric = json!({"type": "record", "name": "io.debezium.data.VariableScaleDecimal", "fields": fields});
    for (kind, stored, value) in [
        (debezium("int", "time.Date"), json!(-1), json!("1969-12-31")),
        (debezium("int", "time.Time"), json!(120_000), json!("00:02:00")),
        (debezium("long", "time.MicroTime"), json!(86_400_000_000_i64), json!("24:00:00")),
        (debezium("long", "time.MicroTimestamp"), json!(1), json!("1970-01-01T00:00:00.000001")),
        (debezium("long", "time.Timestamp"), json!(9_223_372_036_825_200_000_i64), json!("infinity")),
        (debezium("long", "time.MicroDuration"), json!(-3_690_500_000_i64), json!("PT-1H-1M-30.5S")),
        (debezium("string", "data.Json"), json!(r#"{"a":[1]}"#), json!({"a": [1]})),
        (numeric, json!({"scale": 2, "value": [7, 207]}), json!("19.99")),
    ] {
        assert_eq!(convert(&kind, &stored).as_ref(), Ok(&value), "{kind}");
        assert_eq!(encode(&kind, &value), encode(&kind, &stored), "{kind}");
    }
    assert_eq!(convert(&debezium("long", "time.MicroDuration"), 1500), Ok(std::time::Duration::from_micros(1500)));
    assert_eq!(convert(&debezium("string", "data.Json"), "[1]"), Ok("[1]".to_owned()));
}

/// Reads a value of the writer's schema after adopting these versions, which have ascending ids.
fn evolved<T: DeserializeOwned>(versions: &[&Value], writer: &Value, value: Value) -> Result<T, Problem> {
    let mut readers = Readers::default();
    for (id, version) in (1..).zip(versions) {
        readers.adopt(id, &schema(version), true);
    }
    from_datum(&readers.resolve(&schema(writer)), &encode(writer, &value).unwrap())
}

#[test]
fn a_later_version_adds_fields_and_changes_no_name_or_unit() {
    #[derive(Debug, PartialEq, Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Row {
        at: i64,
        email: String,
    }
    let at = |unit: &str| json!({"name": "at", "type": {"type": "long", "logicalType": format!("timestamp-{unit}")}});
    let old = record(json!([at("millis"), {"name": "mail", "type": "string"}]));
    let currency = json!({"name": "currency", "type": "string", "default": "EUR"});
    let new = record(json!([at("micros"), {"name": "email", "aliases": ["mail"], "type": "string"}, currency]));
    let row = |at| Ok(Row { at, email: "a".to_owned() });
    let first = || json!({"at": 2, "mail": "a"});
    assert_eq!(evolved(&[&new], &old, first()), row(2000));
    assert_eq!(evolved(&[&old, &new], &old, first()), row(2));
    let value = |currency| Ok(json!({"at": "1970-01-01T00:00:00.002Z", "mail": "a", "currency": currency}));
    assert_eq!(evolved(&[&old, &new], &old, first()), value("EUR"));
    assert_eq!(evolved(&[&old, &new], &new, json!({"at": 2000, "email": "a", "currency": "USD"})), value("USD"));
    assert_eq!(evolved(&[&old], &new, json!({"at": 2999, "email": "a"})), row(2));
}

#[test]
fn a_later_version_changes_no_value() {
    let one = |name: &str, kind: Value, alias: &str| record(json!([{"name": name, "type": kind, "aliases": [alias]}]));
    let [t, x, y] = [("t", "s"), ("x", "t"), ("y", "x")].map(|(name, alias)| one(name, json!("long"), alias));
    assert_eq!(evolved(&[&t, &x, &y], &y, json!({"y": 3})), Ok(json!({"t": 3})));
    for (old, new, value) in [
        (json!(["null", "double"]), json!(["null", "double", "long"]), json!(9_007_199_254_740_993_i64)),
        (json!("double"), json!("long"), json!(9_007_199_254_740_993_i64)),
        (decimal(None), json!("string"), json!("0.49")),
        (json!(["null", "string"]), json!(["null", "string", "bytes"]), json!([97, 255])),
    ] {
        let [old, new] = [old, new].map(|kind| one("v", kind, "w"));
        assert_eq!(evolved(&[&old, &new], &new, json!({"v": value})), Ok(json!({"v": value})), "{new}");
    }
}

#[test]
fn a_record_with_another_name_gets_the_units_of_the_first() {
    #[derive(Debug, PartialEq, Deserialize)]
    struct Row {
        at: i64,
    }
    let [old, new] = [("a.Value", "millis"), ("b.Other", "micros")].map(|(name, unit)| {
        let at = json!({"name": "at", "type": {"type": "long", "logicalType": format!("timestamp-{unit}")}});
        json!({"type": "record", "name": name, "fields": [at]})
    });
    assert_eq!(evolved(&[&old, &new], &new, json!({"at": 2000})), Ok(Row { at: 2 }));
    let [old, new] = [old, new].map(|kind| json!(["null", kind]));
    assert_eq!(evolved(&[&old, &new], &new, json!({"at": 2000})), Ok(Row { at: 2 }));
}

#[test]
fn a_removed_field_reaches_only_a_type_that_has_it() {
    let id = json!({"name": "id", "type": "long"});
    let old = record(json!([{"name": "note", "type": "string"}, id]));
    let new = record(json!([id]));
    let value = json!({"id": 1, "note": "x"});
    assert_eq!(evolved(&[&new], &old, value.clone()), Ok(json!({"id": 1})));
    assert_eq!(evolved(&[&new], &old, value), Ok(Order { id: 1, note: Some("x".to_owned()), count: 0 }));
    let strict = schema(&new).resolved(&schema(&old).into(), true);
    assert!(matches!(from_datum::<Value>(&strict, b"\x02"), Err(Problem::Mismatch(why)) if why.contains("no default")));
    assert_eq!(schema(&new).resolved(&schema(&old).into(), false).lacking, ["note"]);
}

#[test]
fn a_symbol_that_the_type_lacks_is_the_default_of_its_enum() {
    #[derive(Debug, PartialEq, Deserialize)]
    enum Status {
        Unknown,
        Sent,
    }
    let mut kind = json!({"type": "enum", "name": "Status", "symbols": ["Unknown", "Sent", "Lost"]});
    assert!(matches!(convert::<Status>(&kind, "Lost"), Err(Problem::Mismatch(_))));
    kind["default"] = "Unknown".into();
    assert_eq!(["Sent", "Lost"].map(|symbol| convert(&kind, symbol)), [Ok(Status::Sent), Ok(Status::Unknown)]);
}

#[test]
fn json_fits_if_each_field_of_the_schema_can_be_filled() {
    let row = schema(&record(json!([{"name": "id", "type": "int"}, {"name": "note", "type": ["null", "string"]}])));
    let values = [json!({"id": 1, "more": 2}), json!({"note": "x"}), json!({"id": "1"}), json!({"id": 1, "note": 2})];
    assert_eq!(values.map(|value| row.check_json(&value).is_ok()), [true, false, false, false]);
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
enum Payment {
    Card { number: String },
    Voucher { number: String },
    Long(i64),
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Chain {
    payment: Payment,
    bytes: Vec<u8>,
    scores: BTreeMap<String, Option<i32>>,
    next: Option<Box<Chain>>,
}

fn chain() -> Schema {
    let numbered = |name| json!({"type": "record", "name": name, "fields": [{"name": "number", "type": "string"}]});
    let root = json!({"type": "record", "name": "Chain", "namespace": "shop", "fields": [
        {"name": "next", "type": ["null", "Chain"]},
        {"name": "payment", "type": ["pay.Card", "long", numbered("Voucher")]},
        {"name": "bytes", "type": "bytes"},
        {"name": "scores", "type": {"type": "map", "values": ["int", "null"]}},
    ]});
    Schema::parse([numbered("pay.Card").to_string().as_str(), root.to_string().as_str()]).unwrap()
}

#[test]
fn an_untyped_value_takes_a_branch_only_if_no_other_fits_as_well() {
    let id = json!({"name": "id", "type": "long"});
    let note = json!({"name": "note", "type": "string", "default": ""});
    let named = |name: &str, fields: Value| json!({"type": "record", "name": name, "fields": fields});
    let created = named("Created", json!([id, note]));
    let deleted = named("Deleted", json!([id]));
    assert_eq!(encode(&json!([created, deleted]), &json!({"id": 7})).unwrap(), b"\x02\x0e");
    assert_eq!(encode(&json!(["bytes", decimal(None), "string"]), &"a").unwrap(), b"\x04\x02a");
    for (union, value) in [
        (json!([named("Viewed", json!([id])), deleted]), json!({"id": 7})),
        (json!(["string", decimal(None)]), json!("1.50")),
        (json!([{"type": "array", "items": "int"}, "bytes"]), json!([97])),
    ] {
        assert!(is_invalid(encode(&union, &value)), "{union}");
    }
}

#[test]
fn floats_and_times_keep_their_meaning_in_other_types() {
    let double = json!("double");
    let instant = json!({"type": "long", "logicalType": "timestamp-millis"});
    assert!(
        is_invalid(convert::<Value>(&double, f64::NAN)) && is_invalid(convert::<rust_decimal::Decimal>(&double, 1e-30))
    );
    assert_eq!(convert::<rust_decimal::Decimal>(&json!("float"), 0.1_f32).unwrap().to_string(), "0.1");
    assert!(matches!(convert::<chrono::NaiveDateTime>(&instant, 5), Err(Problem::Mismatch(_))));
    assert_eq!(convert(&instant, "+10000-01-01T00:00:00Z"), Ok(253_402_300_800_000_i64));
}

#[test]
fn only_a_value_with_every_part_proves_that_a_type_fits() {
    let optional =
        schema(&record(json!([{"name": "id", "type": "long"}, {"name": "note", "type": ["null", "string"]}])));
    let proves = |datum: &[u8]| optional.deciding.unwrap() & !read_datum::<Order>(&optional, datum).unwrap().1 == 0;
    assert_eq!((proves(b"\x02\0"), proves(b"\x02\x02\0")), (false, true));
    assert_eq!(
        (chain().deciding, schema(&json!({"type": "enum", "name": "E", "symbols": ["A"]})).deciding),
        (None, None)
    );
}

#[test]
fn lengths_and_nesting_are_bounded() {
    let nulls = schema(&json!({"type": "array", "items": "null"}));
    assert!(is_invalid(from_datum::<Value>(&nulls, b"\xfe\xff\xff\xff\x7f\0")));
    assert!(is_invalid(from_datum::<String>(&schema(&json!("string")), b"\xfe\xff\xff\xff\x7f")));
    assert!(is_invalid(from_datum::<Value>(&chain(), &[2; 100_000])));
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(38), ..ProptestConfig::default() })]

    #[test]
    fn a_datum_is_read_only_whole(number: String, long: i64, bytes: Vec<u8>, scores: BTreeMap<String, Option<i32>>) {
        let link = |next, payment|
            Some(Box::new(Chain { payment, bytes: bytes.clone(), scores: scores.clone(), next }));
        let payments = [Payment::Voucher { number: number.clone() }, Payment::Long(long), Payment::Card { number }];
        let value = payments.into_iter().fold(None, link).unwrap();
        let schema = chain();
        let mut datum = Vec::new();
        to_datum(&schema, &value, &mut datum).unwrap();
        prop_assert_eq!(from_datum(&schema, &datum), Ok(value));
        prop_assert!(is_invalid(from_datum::<Chain>(&schema, &datum[..long.unsigned_abs() as usize % datum.len()])));
        datum.push(0);
        prop_assert!(is_invalid(from_datum::<Chain>(&schema, &datum)));
    }
}

/// `scripts/campaign numbers` runs this with serde_json's `arbitrary_precision` too.
#[test]
fn json_numbers_are_written_and_read_as_numbers() {
    let schema = r#"{"type": "record", "name": "R",
        "fields": [{"name": "a", "type": "long"}, {"name": "b", "type": "double"}]}"#;
    let schema = Schema::parse([schema]).unwrap();
    let value = serde_json::json!({"a": -3, "b": 0.1});
    let mut datum = Vec::new();
    to_datum(&schema, &value, &mut datum).unwrap();
    assert_eq!(read_datum::<serde_json::Value>(&schema, &datum).unwrap().0, value);
}

#[test]
fn a_value_lacks_a_dropped_column_but_gets_the_default_of_any_other_field() {
    for (is_connect, expected) in [(true, r#"{"a":1}"#), (false, r#"{"a":1,"b":null}"#)] {
        let version = |fields: &str| {
            let connect = if is_connect { r#""connect.name": "Row","# } else { "" };
            let text = format!(
                r#"{{"type": "record", "name": "Row", {connect} "fields": [{{"name": "a", "type": "int"}}{fields}]}}"#
            );
            Schema::parse([text.as_str()]).unwrap()
        };
        let mut readers = crate::Readers::default();
        let dropped = version("");
        readers.adopt(1, &version(r#", {"name": "b", "type": ["null", "int"], "default": null}"#), true);
        readers.adopt(2, &dropped, true);
        assert_eq!(read_datum::<serde_json::Value>(&readers.resolve(&dropped), &[2]).unwrap().0.to_string(), expected);
    }
}
