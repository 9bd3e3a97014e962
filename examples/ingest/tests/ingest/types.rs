//! `--infer-types` and `--column-type`.

use std::fs;

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::{content, ingest, input, python};

/// Each column's name, type and values, as pyarrow reads them.
fn columns(dir: &TempDir) -> Value {
    let column = "[field.name, str(field.type)] + [value if value is None else str(value) for value in \
        table[field.name].to_pylist()]";
    python(
        dir,
        &format!(
            "import pyarrow.parquet as pq\ntable = pq.read_table('out')\nresult = [{column} for field in table.schema]"
        ),
    )
}

#[test]
fn a_type_is_inferred_only_if_it_changes_no_value() {
    let cases = [
        ["1", "-9223372036854775808", "int64", "1", "-9223372036854775808"],
        ["1", "12345678901234567890", "decimal128(23, 0)", "1", "12345678901234567890"],
        ["2", "0.10", "decimal128(18, 2)", "2.00", "0.10"],
        ["1e-3", "", "decimal128(18, 3)", "0.001", "null"],
        ["TRUE", "false", "bool", "True", "False"],
        ["2024-02-29", "", "date32[day]", "2024-02-29", "null"],
        ["2024-01-01T10:00:00.5", "", "timestamp[us]", "2024-01-01 10:00:00.500000", "null"],
        ["2024-01-01T10:00:00Z", "", "timestamp[us, tz=UTC]", "2024-01-01 10:00:00+00:00", "null"],
    ];
    let texts = [
        "007",
        "+44",
        "12E3",
        "1.",
        " 1",
        "NaN",
        "true",
        "2023-02-29",
        "2024-01-01T10:00:00+02:00",
        "2024-01-01T10:00:00.1234567",
    ];
    let cases: Vec<_> = cases
        .into_iter()
        .chain(texts.map(|text| [text, "1", "string", text, "1"]))
        .chain([["", "", "string", "", ""]])
        .collect();
    let line = |cell: &dyn Fn(usize) -> String| (0..cases.len()).map(cell).collect::<Vec<_>>().join(",") + "\n";
    let text = line(&|index| format!("c{index}"))
        + &line(&|index| cases[index][0].into())
        + &line(&|index| cases[index][1].into());
    let dir = input("in.csv", text);
    ingest(&dir, "in.csv out --parquet --infer-types").unwrap();
    let value = |text: &'static str| (text != "null").then_some(text);
    let expected = cases
        .iter()
        .enumerate()
        .map(|(index, case)| json!([format!("c{index}"), case[2], value(case[3]), value(case[4])]));
    assert_eq!(columns(&dir), expected.collect::<Value>());
}

#[test]
fn a_value_of_another_kind_is_rejected_and_a_declared_type_stays() {
    let dir = input("a.csv", "id,zip,price\n1,00501,1.5\n2,x,2\n");
    assert!(ingest(&dir, "*.csv out --parquet --column-type price=money").unwrap_err().contains("unknown type"));
    assert!(ingest(&dir, "*.csv out --parquet --column-type cost=date").unwrap_err().contains("no column \"cost\""));
    let flags = "--parquet --infer-types --column-type price=decimal(5,2)";
    ingest(&dir, &format!("*.csv out {flags}")).unwrap();
    fs::write(dir.path().join("b.csv"), "price,id\n03,3\n4,007\n5.555,5\n6,true\n").unwrap();
    ingest(&dir, "*.csv out --parquet").unwrap();
    let expected = json!([
        ["id", "int64", "1", "2", "3"],
        ["zip", "string", "00501", "x", null],
        ["price", "decimal128(5, 2)", "1.50", "2.00", "3.00"]
    ]);
    assert_eq!(columns(&dir), expected);
    assert_eq!(content(&dir.path().join("out/_rejected"), "txt").lines().count(), 3);
    assert!(ingest(&dir, "*.csv out --parquet --column-type id=text").unwrap_err().contains("is bigint in the schema"));
    ingest(&dir, "a.csv text --parquet").unwrap();
    assert!(ingest(&dir, "a.csv text --parquet --infer-types").unwrap_err().contains("with text columns"));
}

#[test]
fn json_strings_stay_text_and_json_numbers_keep_their_digits() {
    let lines = "{\"a\":\"1\",\"b\":0.12345678901234567891,\"c\":1,\"d\":\"2024-01-01\"}\n\
        {\"a\":\"2\",\"b\":3,\"c\":[true],\"e\":false}\n";
    let dir = input("in.jsonl", lines);
    ingest(&dir, "in.jsonl out --parquet --infer-types").unwrap();
    fs::write(
        dir.path().join("in.jsonl"),
        format!("{lines}{{\"d\":1}}\n{{\"e\":\"true\"}}\n{{\"a\":\"x\",\"a\":\"y\"}}\n"),
    )
    .unwrap();
    assert!(ingest(&dir, "in.jsonl out --parquet --infer-types").unwrap().contains("3 dead letters"));
    let expected = json!([
        ["a", "string", "1", "2"],
        ["b", "decimal128(24, 20)", "0.12345678901234567891", "3.00000000000000000000"],
        ["c", "string", "1", "[true]"],
        ["d", "date32[day]", "2024-01-01", null],
        ["e", "bool", null, "False"]
    ]);
    assert_eq!(columns(&dir), expected);
}
