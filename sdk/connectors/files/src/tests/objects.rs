//! JSON objects that share a line or span lines.

use proptest::{prelude::*, sample::select, test_runner::RngSeed};
use ratified_runtime::job::DeadLetter;
use serde_json::{Value, json};

use super::*;

type Found = (u64, Result<Value, String>);

fn source(path: &std::path::Path) -> FileSource<Value> {
    JsonLinesSource::new(path).into()
}

fn found(records: &[FileRecord<Value>]) -> Vec<Found> {
    let content = |record: &FileRecord<Value>| String::from_utf8_lossy(record.content()).into_owned();
    records.iter().map(|record| (record.line(), record.value().cloned().ok_or_else(|| content(record)))).collect()
}

/// Checks that the records and positions are the same in one read, one by one, and from each position.
async fn read_in_all_ways(text: &str) -> Vec<Found> {
    let (_dir, path) = file(text);
    backdate(&path);
    let (records, positions) = read_all(&mut source(&path), None, 1).await.unwrap();
    let all = found(&records);
    let mut reused = source(&path);
    let (records, last) = read_all(&mut reused, None, 1000).await.unwrap();
    assert_eq!((found(&records), last.last()), (all.clone(), positions.last()), "{text:?}");
    for (index, position) in positions.iter().enumerate() {
        for source in [&mut source(&path), &mut reused] {
            let (rest, later) = read_all(source, Some(position), 2).await.unwrap();
            assert_eq!(found(&rest), all[index + 1..], "{index} of {text:?}");
            assert!(later.iter().all(|position| positions.contains(position)), "{index} of {text:?}");
        }
    }
    all
}

#[tokio::test]
async fn a_bad_line_costs_only_itself() {
    for bad in [r#"{"a":"#, r#"{"a":["#, r#"{"a":[{},"#, "{", r#"{"a":"x{"id":9}"#, "{\"a\":\"x\nWARN killed\n  at y"] {
        for end in ["\n", "\r\n"] {
            let text = format!("{bad}\n{{\"id\":1}}\n{bad}\n{bad}\n{{\"id\":2}}\n{bad}").replace('\n', end);
            let read = |line: &str| serde_json::from_str(line).map_err(|_| line.to_owned());
            assert_eq!(read_in_all_ways(&text).await, Vec::from_iter((1..).zip(text.lines().map(read))));
        }
    }
}

/// Checks that the source stops at `broken`, which follows one record, and that `skip` passes exactly that text.
async fn stops_until_skipped(before: &str, broken: &str, after: &str) {
    let (_dir, path) = file([before, broken, after].concat());
    backdate(&path);
    let mut source = source(&path);
    let error = read_all(&mut source, None, 9).await.unwrap_err();
    let expected = format!("starts in line 2, after {} bytes, is broken and spans or shares lines", before.len());
    assert!(error.contains(&expected) && error.contains("correct it, or use `skip`"), "{broken}: {error}");
    source.hooks().pass_unreadable(&DeadLetter::new("", "", "").with_line(2));
    let (records, _) = read_all(&mut source, None, 9).await.unwrap();
    let expected = [(1, Ok(json!({"id": 1}))), (2, Err(broken.to_owned())), (3, Ok(json!({"id": 2})))];
    assert_eq!(found(&records), expected[..if after.is_empty() { 2 } else { 3 }]);
}

#[tokio::test]
async fn a_broken_object_that_shares_its_line_stops_the_source() {
    stops_until_skipped("{\"id\":1}", r#"{"a":[,}{"id":9}"#, "\n{\"id\":2}").await;
    stops_until_skipped("{\"id\":1}", r#"{"a":{"b":1}"#, "").await;
    stops_until_skipped("{\"id\":1}\n", r#"{"a":"cut{"id":8} {"id":9}"#, "\n{\"id\":2}\n").await;
}

#[tokio::test]
async fn no_nested_value_of_a_broken_one_is_a_record() {
    for broken in [
        "{\n>\"note\": \"two\nlines\",\n>\"items\": [\n>>{\n>>>\"id\": 9\n>>}\n>]\n}",
        "{\n>\"a\": 1,\nWARN disk full\n>\"items\": [\n>>{\"id\": 9}\n>]\n}",
        "{\n \"a\": [\n  {\"id\": 9}",
        "{ // note\n>\"items\": [\n>>{\"id\": 9}\n>]\n}",
        "{\n>'items': [\n>>{\"id\": 9}\n>]\n}",
        "INFO payload {\n>\"items\": [\n>>{\"id\": 9}\n>]\n}",
        "{\"rows\":[\n>{\"a\":NaN},\n>{\"id\":9}\n]}",
        "{\"rows\":[\n>{\"id\":8},\n>{\"id\":9}",
        "[\n>{\"a\":NaN},\n>{\"id\":9}\n]",
        "{\"note\":\"a\n7\nb\",\"items\":[{\"id\":9}]}",
        r#"{"items":[{"id":7}{"id":8}{"id":9}]}"#,
    ] {
        for (indent, end) in [("  ", "\n"), ("\t", "\r\n"), ("", "\n")] {
            let broken = broken.replace('>', indent).replace('\n', end);
            stops_until_skipped(&format!("{{\"id\":1}}{end}"), &broken, &format!("{end}{{\"id\":2}}{end}")).await;
        }
    }
    for broken in ["{\"rows\":[\n{\"id\":8}\n{\"id\":9}\n]}", "{\n \"note\": \"a\n{\"id\":9}\nb\"\n}"] {
        let (_dir, path) = file(broken);
        backdate(&path);
        let error = read_all(&mut source(&path), None, 9).await.unwrap_err();
        assert!(error.contains("starts in line 1, after 0 bytes, is broken"), "{error}");
    }
}

#[tokio::test]
async fn text_before_an_indented_array_rejects_the_file_before_any_record() {
    for preamble in
        ["// export\n", "\u{feff}# a\r\n\r\n# b\r\n", "/*\n * [a]\n */ ", "[INFO] done\n", ")]}'\n", "rows = "]
    {
        for length in [1, 5000] {
            let (_dir, path) = file(format!("{preamble}{:#}\n", json!(vec![json!({"id": 1}); length])));
            let mut source = source(&path);
            source.seek(None).await.unwrap();
            let error = source.read(1).await.unwrap_err().to_string();
            assert!(error.contains("text precedes the JSON array; remove"), "{error}");
        }
    }
}

#[tokio::test]
async fn an_indented_array_among_records_is_one_value() {
    let array = json!([{"id": 8}, {"id": 9}]);
    let records = read_in_all_ways(&format!("# log\n{array:#}\n{{}}\n")).await;
    assert_eq!(records, [(1, Err("# log".to_owned())), (2, Ok(array)), (3, Ok(json!({})))]);
}

#[tokio::test]
async fn a_position_of_0_6_0_inside_a_broken_object_resumes() {
    let read = "{\n  \"note\": \"two\n";
    let rest = "lines\",\n  \"items\": [\n    {\"id\": 9}\n  ]\n}";
    let text = format!("{read}{rest}\n{{}}\n");
    let (_dir, path) = file(&text);
    let position = FilePosition { offset: read.len() as u64, lines: 1, crc32: crc32fast::hash(read.as_bytes()) };
    let error = read_all(&mut source(&path), Some(&position), 9).await.unwrap_err();
    assert!(error.contains("starts in line 3, after 25 bytes, is broken"), "{error}");
    assert_eq!(crate::bytes::json_objects::first_length(text.as_bytes()), Some(read.len() - 1));
}

#[tokio::test]
async fn a_torn_last_line_is_read_at_once_and_replayed_alike() {
    let (_dir, path) = file("{\"a\":1,\n");
    let mut source = FileSource::from(JsonLinesSource::<Value>::new(&path).require_line_end(true));
    let (_, first) = read_all(&mut source, None, 1).await.unwrap();
    append(&path, "\"b\":2}\n");
    let (_, again) = read_all(&mut source, Some(&FilePosition::default()), 1).await.unwrap();
    assert_eq!(first, again[..1]);
}

#[tokio::test]
async fn the_records_after_a_broken_value_do_not_count_towards_its_size() {
    for broken in ["{\"a\":[\n", "{\"a\":\"cut\n", "{\"a\":[{}\n"] {
        let (_dir, path) = file([broken, &"{\"id\":1}\n".repeat(20)].concat());
        let mut source = FileSource::from(JsonLinesSource::<Value>::new(&path).max_line_bytes(50));
        let (records, _) = read_all(&mut source, None, 9).await.unwrap();
        assert_eq!(records.iter().filter_map(FileRecord::value).count(), 20, "{broken}");
    }
}

fn object() -> impl Strategy<Value = Value> {
    let text = || prop_oneof![30 => r#"[a{}" \\\n,é]{0,8}"#, 1 => Just("}{".repeat(40_000))];
    let nested = text().prop_map(|text| json!([{"a": text}, {}]));
    let members = prop::collection::btree_map("[a}{]{1,2}", prop_oneof![text().prop_map(Value::from), nested], 0..3);
    members.prop_map(|members| json!(members))
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::with_cases(48) })]

    #[test]
    fn any_mix_of_forms_gives_each_object_once(
        parts in prop::collection::vec((object(), any::<bool>(), select(&["", "", " ", "\n", " \r\n"][..])), 1..8),
    ) {
        let write = |(object, is_indented, end): &(Value, bool, &str)| match is_indented {
            true => format!("{object:#}{end}"),
            false => format!("{object}{end}"),
        };
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let records = runtime.block_on(read_in_all_ways(&String::from_iter(parts.iter().map(write))));
        prop_assert_eq!(records, Vec::from_iter((1..).zip(parts.into_iter().map(|(object, ..)| Ok(object)))));
    }
}

/// Appends one byte at a time, and restarts after each.
async fn read_growing(text: &str) -> Vec<Found> {
    let (_dir, path) = file("");
    let mut position = None;
    let mut records = Vec::new();
    for byte in text.as_bytes().chunks(1) {
        append(&path, byte);
        let mut source = FileSource::from(JsonLinesSource::<Value>::new(&path).follow(true));
        source.seek(position.as_ref()).await.unwrap();
        while let Read::Records(read) = source.read(9).await.unwrap() {
            records.extend(found(&read));
            position = Some(source.position());
        }
    }
    records
}

#[tokio::test]
async fn a_followed_file_waits_for_a_half_written_value() {
    let text = "{\"rows\":[\n{},\n{}\n]}\n{\"a\":[\n{\n\"b\":-1\n}\n]}\n{\"torn\":[\n{\"é\":1}\n";
    let records = read_growing(text).await;
    assert_eq!(records, read_in_all_ways(text).await);
    assert_eq!(Vec::from_iter(records.iter().map(|(_, value)| value.is_ok())), [true, true, false, true]);
}

#[tokio::test]
async fn a_followed_file_stops_at_a_broken_object_without_a_line_end() {
    let (_dir, path) = file(r#"{"a":,}{"id":1}"#);
    let mut source = FileSource::from(JsonLinesSource::<Value>::new(&path).follow(true));
    assert!(read_all(&mut source, None, 9).await.unwrap_err().contains("line 1, after 0 bytes, is broken"));
}

#[tokio::test]
async fn a_followed_file_yields_each_object_when_it_is_closed() {
    let text = "{\"id\":0}{\"id\":\"}\"}{\n  \"id\": [\n    {}\n  ]\n}\n{\"id\":3}\n{\"id\":4} {\"id\":5}";
    let records = read_growing(text).await;
    assert_eq!(records, read_in_all_ways(text).await);
    assert!(records.len() == 6 && records.iter().all(|(_, value)| value.is_ok()), "{records:?}");
}

#[tokio::test]
async fn only_a_long_line_among_others_is_a_dead_letter_and_a_long_document_is_a_bad_file() {
    let long = json!({"text": "x".repeat(100)});
    for (text, line) in [
        (format!("{long}"), Some(1)),
        (format!("{long}\n\n"), Some(1)),
        (format!("{long}{{}}\n{{}}\n"), Some(1)),
        (format!("{{}}{long}\n{{}}\n"), Some(2)),
        (format!("{{}}\n{long:#}\n{{}}\n"), Some(2)),
        (format!("{long}\n{{}}\n"), None),
        (format!("{{}}\n{long}"), None),
    ] {
        let (_dir, path) = file(&text);
        backdate(&path);
        let mut source = FileSource::from(JsonLinesSource::<Value>::new(&path).max_line_bytes(50));
        match (read_all(&mut source, None, 9).await, line) {
            (Err(error), Some(line)) => assert!(error.contains(&format!("in line {line} exceeds 50 bytes")), "{error}"),
            (Ok((records, _)), None) => assert_eq!(records.iter().filter_map(FileRecord::value).count(), 1),
            (other, _) => panic!("{text}: {other:?}"),
        }
    }
}

#[tokio::test]
async fn values_may_be_nested_127_levels_deep() {
    let nested = |levels| format!("{}1{}\n", "{\"a\":".repeat(levels), "}".repeat(levels));
    let records = read_in_all_ways(&[nested(127), nested(128)].concat()).await;
    assert_eq!(Vec::from_iter(records.iter().map(|(_, value)| value.is_ok())), [true, false]);
}
