//! Input in the formats that Firehose, Spark and CloudTrail write by default.

use super::*;

fn put(dir: &TempDir, name: &str, content: &str) {
    let path = dir.path().join(name);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, content).unwrap();
}

fn rows(dir: &TempDir) -> Value {
    output(dir).lines().map(|line| serde_json::from_str::<Value>(line).unwrap()).collect()
}

#[test]
fn objects_without_line_ends_are_the_rows_that_duckdb_reads() {
    let object = |id| json!({"id": id, "tags": [{"name": "}{"}]});
    let forms: [fn(Value) -> String; 3] = [|row| row.to_string(), |row| format!("{row:#}"), |row| format!("{row:#}\n")];
    for (form, name) in forms.into_iter().zip(["events", "events.json", "events.json"]) {
        let dir = tempdir().unwrap();
        for (hour, ids) in [0..1, 1..51, 51..5000].into_iter().enumerate() {
            put(&dir, &format!("in/{hour}/{name}"), &String::from_iter(ids.map(object).map(form)));
        }
        ingest(&dir, "in out --settle-time 0").unwrap();
        let read = "import duckdb\nresult = duckdb.connect(config={'autoinstall_known_extensions': False}).sql(\n\
            \"SELECT t FROM read_json('in/*/*', format = 'unstructured') t ORDER BY id\").fetchall()\n\
            result = [row[0] for row in result]";
        assert!(rows(&dir) == python(&dir, read), "{name}");
    }
}

#[test]
fn a_killed_run_resumes_between_objects() {
    assert_resumes(
        "",
        |n| if n % 1000 < 900 { format!("{{\"n\":\"{n}\"}}") } else { format!("{{\n \"n\": \"{n}\"\n}}") },
    );
}

#[test]
fn sparks_folders_and_quotes_arrive_and_redrive_keeps_them() {
    let dir = tempdir().unwrap();
    put(&dir, "in/day=2026-03-01/part-0.csv", "id,note\n0,\"27\\\" screen\"\nbad\n");
    put(&dir, "in/day=2026-03-02/part-0.json", "{\"id\":\"1\"}\n{bad\n");
    let args = r"in out --partition-columns --filename-column file --escape \";
    assert!(ingest(&dir, args).unwrap().contains("2 written, 2 dead letters"));
    let letters = content(&dir.path().join("out/_rejected"), "txt");
    put(&dir, "fixed", &letters.replace(r#""bad""#, r#""2,x""#).replace(r#""{bad""#, r#""{}""#));
    ingest(&dir, &format!("{args} redrive fixed --yes")).unwrap();
    let csv = "in/day=2026-03-01/part-0.csv";
    let json = "in/day=2026-03-02/part-0.json";
    let mut found = rows(&dir);
    found.as_array_mut().unwrap().sort_by_key(|row| row["id"].to_string());
    let expected = json!([
        {"id": "0", "note": "27\" screen", "day": "2026-03-01", "file": csv},
        {"id": "1", "day": "2026-03-02", "file": json},
        {"id": "2", "note": "x", "day": "2026-03-01", "file": csv},
        {"day": "2026-03-02", "file": json},
    ]);
    assert_eq!(found, expected);
}

#[cfg(feature = "parquet")]
#[test]
fn a_folder_fills_a_typed_column() {
    let dir = tempdir().unwrap();
    put(&dir, "in/day=2026-03-01/hour=07/part-0.csv", "id\n0\n");
    put(&dir, "in/day=2026-03-01/hour=08/part-0.json", "{\"id\":\"1\"}\n");
    ingest(&dir, "in out --parquet --partition-columns --column-type day=date --column-type hour=integer").unwrap();
    let read = "import pyarrow.parquet as pq\ntable = pq.read_table('out/parquet')\n\
        result = [[row['day'].day, row['hour']] for row in table.to_pylist()]";
    assert_eq!(python(&dir, read), json!([[1, 7], [1, 8]]));
}

#[test]
fn a_document_that_was_set_aside_loads_once_the_limit_is_raised() {
    let dir = tempdir().unwrap();
    let trail = json!({"Records": vec!["event"; 100]});
    put(&dir, "in/a.json", &format!("{trail}\n"));
    put(&dir, "in/b.json", "{}\n");
    let args = "in out --set-aside-bad-files --max-record-bytes";
    assert!(ingest(&dir, &format!("{args} 100")).unwrap().contains("1 written, 1 dead letter"));
    for (limit, report) in [(100, ": 0 records read"), (1000, "1 written"), (2000, ": 0 records read")] {
        assert!(ingest(&dir, &format!("{args} {limit}")).unwrap().contains(report), "{limit}");
    }
    put(&dir, "in/c.json", &format!("{{}}{trail}"));
    ingest(&dir, "in out --max-record-bytes 100 --settle-time 0 skip --yes").unwrap();
    ingest(&dir, "in out --settle-time 0").unwrap();
    assert_eq!(rows(&dir), json!([{}, trail, {}, trail]));
}
