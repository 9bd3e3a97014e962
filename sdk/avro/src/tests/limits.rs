//! Schemas and data that are small, and would be large in memory.

use ratified_servers::memory;
use serde::de::IgnoredAny;
use serde_json::{Value, json};

use super::{encode, from_datum, record, schema};
use crate::{ConnectJson, ConnectProblem, ReadOptions, Schema, write_long};

fn array_of(items: Value) -> Value {
    json!({"type": "array", "items": items})
}

/// An array that has this item `count` times.
fn repeated(item: &[u8], count: usize) -> Vec<u8> {
    let mut datum = Vec::new();
    write_long(count as i64, &mut datum);
    datum.extend(item.repeat(count));
    datum.push(0);
    datum
}

/// Records that each have two fields of the previous one.
fn doubling(levels: usize) -> Value {
    (1..=levels).fold(json!({"type": "record", "name": "R0", "fields": []}), |inner, level| {
        let fields = json!([{"name": "a", "type": inner}, {"name": "b", "type": format!("R{}", level - 1)}]);
        json!({"type": "record", "name": format!("R{level}"), "fields": fields})
    })
}

#[test]
fn a_datum_that_expands_without_bound_is_invalid() {
    if !memory::is_alone() {
        return;
    }
    let _cap = memory::cap();
    let long = "x".repeat(100_000);
    let nulls = Vec::from_iter((0..1000).map(|n| json!({"name": format!("f{n}"), "type": "null"})));
    let fields = json!([{"name": "scale", "type": "int"}, {"name": "value", "type": "bytes"}]);
    let numeric = json!({"type": "record", "name": "io.debezium.data.VariableScaleDecimal", "fields": fields});
    let one = |name: &str| array_of(record(json!([{"name": name, "type": "boolean"}])));
    let with_default = array_of(record(json!([{"name": "b", "type": "string", "default": long}])));
    let symbols = array_of(json!({"type": "enum", "name": "E", "symbols": [long]}));
    for (case, kind, datum) in [
        ("nested records", schema(&doubling(35)), Vec::new()),
        ("null fields", schema(&array_of(record(nulls.into()))), repeated(b"", 100_000)),
        ("a long name", schema(&one(&long)), repeated(b"\0", 100_000)),
        ("a long symbol", schema(&symbols), repeated(b"\0", 100_000)),
        ("a long default", schema(&one("a")).resolved(&schema(&with_default).into(), true), repeated(b"\0", 100_000)),
        ("a scale of -20,000", schema(&array_of(numeric)), repeated(b"\xbf\xb8\x02\x02\x01", 100_000)),
    ] {
        let why = from_datum::<Value>(&kind, &datum).map(drop).unwrap_err().to_string();
        assert!(why.contains("would exceed 64 MiB") && why.len() < 2000, "{case}: {why}");
    }
    assert!(from_datum::<IgnoredAny>(&schema(&doubling(35)), b"").is_err());
    let flags = from_datum::<Vec<Value>>(&schema(&one("flag")), &repeated(b"\0", 100_000));
    assert_eq!(flags.map(|flags| flags.len()), Ok(100_000));
}

#[test]
fn a_schema_or_a_connect_message_that_expands_without_bound_is_rejected() {
    if !memory::is_alone() {
        return;
    }
    let _cap = memory::cap();
    let crowded = format!(r#"{{"type":"string","more":[{}0]}}"#, r#"{"":0},"#.repeat(1_000_000));
    assert!(Schema::parse([crowded.as_str()]).unwrap_err().contains("the limit is 200000"));
    let documented = json!({"type": "string", "doc": "\",".repeat(300_000)}).to_string();
    assert!(Schema::parse([documented.as_str()]).is_ok());
    let named = json!({"type": "fixed", "name": "F", "namespace": "n".repeat(100_000), "size": 1}).to_string();
    let why = Schema::parse([named.as_str()]).unwrap_err();
    assert!(why.ends_with("the limit is 1000") && why.len() < 2000, "{why}");
    let padded = json!({"type": "fixed", "name": "D", "size": 1_u64 << 40, "logicalType": "decimal", "precision": 9});
    assert!(encode(&padded, &"1").is_err());

    let field = json!({"field": "a", "type": "string", "default": "x".repeat(100_000)});
    let defaults = json!({"type": "array", "items": {"type": "struct", "fields": [field]}}).to_string();
    for (kind, payload, expected) in [
        (crowded, "\"\"".to_owned(), "the limit is 200000"),
        (defaults, format!("[{}{{}}]", "{},".repeat(100_000)), "omitted fields exceed 1 MiB"),
    ] {
        let message = format!(r#"{{"schema":{kind},"payload":{payload}}}"#);
        let read = ConnectJson::default().read::<Value>(Some(message.as_bytes()), ReadOptions::default());
        assert!(matches!(&read, Err(ConnectProblem::Other(why)) if why.to_string().contains(expected)), "{expected}");
    }
}

#[test]
fn an_error_escapes_and_shortens_the_text_of_a_record() {
    let text = format!("\n\u{1b}{}", "x".repeat(100_000));
    let named = record(json!([{"name": text, "type": "string"}]));
    let row = |value: Value| Value::Object([(text.clone(), value)].into_iter().collect());
    let read = from_datum::<u8>(&schema(&json!("string")), &encode(&json!("string"), &text).unwrap());
    for problem in [
        read.unwrap_err(),
        encode(&record(json!([])), &row(json!(1))).unwrap_err(),
        schema(&named).check_json(&row(json!(1))).unwrap_err(),
        schema(&json!("int")).check_json(&json!("\u{202e}")).unwrap_err(),
    ] {
        let why = problem.to_string();
        assert!(why.len() < 2000 && !why.contains(['\n', '\u{1b}', '\u{202e}']), "{why:.300}");
    }
}
