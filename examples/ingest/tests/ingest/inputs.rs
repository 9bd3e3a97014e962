//! Common kinds of input, and several inputs for one output.

use super::*;
use crate::deliveries::ids;

fn put(dir: &TempDir, name: &str, content: &str) {
    let path = dir.path().join(name);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, content).unwrap();
}

#[test]
fn a_json_array_is_loaded_by_element_and_a_longer_one_continues() {
    let dir = input("a.json", "[\n {\"id\": \"1\", \"n\": 1.50},\n 7,\n {\"id\": \"2\"}\n]\n");
    assert!(ingest(&dir, "a.json out").unwrap().contains("2 written, 1 dead letter"));
    put(&dir, "a.json", "[{\"id\":\"1\",\"n\":1.50}, 7, {\"id\":\"2\"}, {\"id\":\"3\"}]");
    ingest(&dir, "a.json out").unwrap();
    assert_eq!(output(&dir), "{\"id\":\"1\",\"n\":1.50}\n{\"id\":\"2\"}\n{\"id\":\"3\"}\n");
}

#[test]
fn parquet_is_read_or_names_its_feature() {
    let dir = input("a.parquet", crate::parquet_input::encode(1..3));
    let loaded = ingest(&dir, "a.parquet out");
    if cfg!(feature = "parquet") {
        loaded.unwrap();
        ingest(&dir, "a.parquet out").unwrap();
        assert_eq!(output(&dir), "{\"id\":1}\n{\"id\":2}\n");
    } else {
        assert!(loaded.unwrap_err().contains("--features parquet"));
    }
}

#[test]
fn each_file_is_loaded_once_however_the_runs_name_it() {
    let orders = [
        &["in/1.csv", "in/2.csv", "in/1.csv in/2.csv in/sub/3.csv", "in"][..],
        &["in/1.csv in/2.csv", "in/*.csv", "in/sub", "./in/2.csv", "in"],
        &["in/sub/3.csv", "in", "in/1.csv", "in/sub in/2.csv"],
    ];
    for runs in orders {
        let dir = tempdir().unwrap();
        [("1", 1), ("2", 2), ("sub/3", 3)]
            .iter()
            .for_each(|(name, id)| put(&dir, &format!("in/{name}.csv"), &format!("id\n{id}\n")));
        for inputs in runs {
            ingest(&dir, &format!("{inputs} out")).unwrap_or_else(|error| panic!("{inputs} in {runs:?}: {error}"));
        }
        assert_eq!(ids(&dir), [1, 2, 3], "{runs:?}");
    }
}

#[test]
fn an_output_without_a_list_of_its_inputs_continues_and_takes_another_file() {
    let dir = input("a.csv", "id\n1\n");
    ingest(&dir, "a.csv out").unwrap();
    fs::remove_file(dir.path().join("out/_ingest-inputs")).unwrap();
    put(&dir, "a.csv", "id\n1\n2\n");
    put(&dir, "b.csv", "id\n3\n");
    ingest(&dir, "b.csv a.csv out").unwrap();
    assert_eq!(ids(&dir), [1, 2, 3]);
}

#[test]
fn stray_files_are_listed_and_do_not_become_rows() {
    let dir = tempdir().unwrap();
    put(&dir, "in/1.csv", "id,title\n1,a\n");
    put(&dir, "in/README.md", "# Films\n\nA list, of films\n");
    put(&dir, "in/notes.txt", "Updated weekly\nAsk the office\n");
    put(&dir, "in/datapackage.json", "{\"name\": \"films\"}\n");
    let report = ingest(&dir, "in out").unwrap();
    assert!(["README.md", "notes.txt", "datapackage.json"].iter().all(|name| report.contains(name)), "{report}");
    assert_eq!(output(&dir), "{\"id\":\"1\",\"title\":\"a\"}\n");
}

#[test]
fn quotes_in_a_tsv_are_read_as_duckdb_reads_them() {
    for text in
        ["id\ttitle\n1\t\"Go\" and more\n2\t\"Whole\"\n3\t5\" disk\n", "id\ttitle\n1\t\"a\tb\"\n2\t\"two\nlines\"\n"]
    {
        let dir = input("a.tsv", text);
        ingest(&dir, "a.tsv out").unwrap();
        let rows: Value = output(&dir).lines().map(|line| serde_json::from_str::<Value>(line).unwrap()).collect();
        let read = "import duckdb\nresult = duckdb.read_csv('a.tsv', all_varchar=True).to_arrow_table().to_pylist()";
        assert_eq!(rows, python(&dir, read), "{text}");
    }
}

#[cfg(feature = "parquet")]
#[test]
fn a_number_in_a_timestamp_column_does_not_become_1970() {
    let dir = input("a.jsonl", "{\"at\": \"2024-03-04T05:06:07\"}\n{\"at\": 1709528767}\n");
    assert!(
        ingest(&dir, "a.jsonl out --parquet --column-type at=timestamp").unwrap().contains("1 written, 1 dead letter")
    );
    let years = "import pyarrow.parquet as pq\nresult = [at.year for at in pq.read_table('out')['at'].to_pylist()]";
    assert_eq!(python(&dir, years), json!([2024]));
}

#[test]
fn a_loaded_file_that_is_renamed_or_compressed_is_not_loaded_again() {
    for (first, change, second) in [
        ("in/a.csv", "mv in/a.csv in/c.csv", "in/b.csv in/c.csv"),
        ("in/a.csv", "gzip in/a.csv", "in"),
        ("in/a.csv", "mkdir in/done && mv in/a.csv in/done", "in"),
        ("in/a.csv in/b.csv", "mv in new", "new/a.csv new/b.csv"),
        ("in/a.csv in/b.csv", "gzip in/a.csv", "in/a.csv.gz in/b.csv"),
        ("in/a.csv in/b.csv", "cp in/a.csv in/a.csv.bak", "in"),
    ] {
        let dir = tempdir().unwrap();
        put(&dir, "in/a.csv", "note,id\nx,1\n");
        put(&dir, "in/b.csv", "note,id\nx,2\n");
        ingest(&dir, &format!("{first} out")).unwrap();
        run(Command::new("sh").args(["-c", change]).current_dir(&dir)).unwrap();
        ingest(&dir, &format!("{second} out")).unwrap();
        assert_eq!(ids(&dir), [1, 2], "{first}, {change}");
    }
}

#[test]
fn folders_with_the_same_file_names_are_separate_inputs() {
    let dir = tempdir().unwrap();
    put(&dir, "north/orders.csv", "note,id\nx,1\n");
    put(&dir, "south/orders.csv", "note,id\nx,2\n");
    ingest(&dir, "north out").unwrap();
    ingest(&dir, "south out").unwrap();
    put(&dir, "north/orders.csv", "note,id\nx,1\nx,3\n");
    ingest(&dir, "north out").unwrap();
    ingest(&dir, "south north out").unwrap();
    assert_eq!(ids(&dir), [1, 2, 3]);
}

#[test]
fn a_folder_that_is_moved_or_copied_continues() {
    for change in ["mv in new", "mkdir new && mv in/a.csv new && echo moved > in/notes.txt", "cp -r in new"] {
        let dir = tempdir().unwrap();
        put(&dir, "in/a.csv", "note,id\nx,1\n");
        put(&dir, "in/README", "Orders\n");
        ingest(&dir, "in out").unwrap();
        run(Command::new("sh").args(["-c", change]).current_dir(&dir)).unwrap();
        put(&dir, "new/b.csv", "note,id\nx,2\n");
        ingest(&dir, "new out").unwrap();
        assert_eq!(ids(&dir), [1, 2], "{change}");
    }
}

#[test]
fn json_descriptions_neither_outvote_the_data_nor_become_rows() {
    let csv = "note,id\nx,1\n";
    let json = "{\"note\":\"x\",\"id\":\"1\"}\n";
    for (name, data) in [("orders.csv", csv), ("orders.txt", csv), ("orders.jsonl", json), ("orders.json", json)] {
        let dir = tempdir().unwrap();
        put(&dir, &format!("in/{name}"), data);
        let descriptions = ["dataset-metadata.json", "about.json", "columns.json"];
        put(&dir, "in/dataset-metadata.json", "{\"title\": \"Orders\"}\n");
        descriptions[1..].iter().for_each(|name| put(&dir, &format!("in/{name}"), "{\n  \"id\": \"text\"\n}\n"));
        let report = ingest(&dir, "in out").unwrap_or_else(|error| panic!("{name}: {error}"));
        assert!(descriptions.iter().all(|name| report.contains(name)), "{report}");
        assert_eq!(output(&dir), json, "{name}");
    }
}

#[test]
fn inputs_keep_their_jobs_if_they_move_with_the_output_or_it_moves_alone() {
    for (change, second) in [
        ("mv old new", "new/a.csv new/in new/out"),
        ("cp -a old new", "new/a.csv new/in new/out"),
        ("mv old/out out", "old/a.csv old/in out"),
    ] {
        let dir = tempdir().unwrap();
        put(&dir, "old/a.csv", "note,id\nx,1\n");
        put(&dir, "old/in/b.csv", "note,id\nx,2\n");
        ingest(&dir, "old/a.csv old/in old/out").unwrap();
        put(&dir, "old/in/c.csv", "note,id\nx,3\n");
        run(Command::new("sh").args(["-c", change]).current_dir(&dir)).unwrap();
        ingest(&dir, second).unwrap_or_else(|error| panic!("{change}: {error}"));
        fs::rename(dir.path().join(second.rsplit(' ').next().unwrap()), dir.path().join("out")).unwrap();
        assert_eq!(ids(&dir), [1, 2, 3], "{change}");
    }
}

#[test]
fn glob_of_another_format_does_not_change_the_format_of_its_folder() {
    let dir = tempdir().unwrap();
    put(&dir, "in/a.csv", "note,id\nx,1\n");
    ingest(&dir, "in out").unwrap();
    put(&dir, "in/x.json", "{\"id\":\"2\"}\n");
    ingest(&dir, "in/*.json out").unwrap();
    put(&dir, "in/b.csv", "note,id\nx,3\n");
    ingest(&dir, "in out").unwrap();
    assert_eq!(ids(&dir), [1, 2, 3]);
}

#[test]
fn relative_inputs_continue_in_another_working_directory_unless_they_are_other_files() {
    for inputs in ["in/a.csv in/b.csv more/c.csv", "./in more/*.csv"] {
        for (change, expected) in [
            ("cp -r one two", &[1, 2, 3][..]),
            ("cp -r one two && rm -r one && echo x,4 >> two/in/a.csv", &[1, 2, 3, 4]),
            ("cp -r one two && rm -r one && sed -i s/given/unknown/ out/_ingest-inputs", &[1, 2, 3]),
            ("cp -r one two && sed -i s/x,/x,1/ two/*/*", &[1, 2, 3, 11, 12, 13]),
        ] {
            let dir = tempdir().unwrap();
            for (id, name) in (1..).zip(["in/a", "in/b", "more/c"]) {
                put(&dir, &format!("one/{name}.csv"), &format!("note,id\nx,{id}\n"));
            }
            let load_in = |home| run(command(&dir, &format!("{inputs} ../out")).current_dir(dir.path().join(home)));
            load_in("one").unwrap();
            run(Command::new("sh").args(["-c", change]).current_dir(&dir)).unwrap();
            load_in("two").unwrap();
            if dir.path().join("one").exists() {
                load_in("one").unwrap();
            }
            assert_eq!(ids(&dir), expected, "{inputs}: {change}");
        }
    }
}

#[test]
fn a_later_json_file_or_a_sidecar_changes_nothing_for_the_other_files() {
    let dir = tempdir().unwrap();
    let write = |name: &str, content: &[u8]| fs::write(dir.path().join("in").join(name), content).unwrap();
    fs::create_dir(dir.path().join("in")).unwrap();
    write("part-0", b"id\n1\n");
    write("part-0.idx", b"ix\n\x00\x01\n");
    ingest(&dir, "in out").unwrap();
    write("backfill.json", b"{\"id\":\"2\"}\n");
    write("part-1", b"id\n3\n");
    ingest(&dir, "in out").unwrap();
    let loaded = output(&dir);
    let mut rows = Vec::from_iter(loaded.lines());
    rows.sort_unstable();
    assert_eq!(rows, [r#"{"id":"1"}"#, r#"{"id":"2"}"#, r#"{"id":"3"}"#]);
}
