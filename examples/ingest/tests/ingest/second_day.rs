//! Typed output, when later input differs from the first.

use super::*;

const TYPED: &str = "in out --parquet --infer-types";

fn inbox(name: &str, content: &str) -> TempDir {
    let dir = tempdir().unwrap();
    fs::create_dir(dir.path().join("in")).unwrap();
    put(&dir, name, content);
    dir
}

fn put(dir: &TempDir, name: &str, content: &str) {
    fs::write(dir.path().join("in").join(name), content).unwrap();
}

/// The values of a column in all files, as pyarrow combines them.
fn values(dir: &TempDir, column: &str) -> Value {
    let script = format!(
        "import glob, pyarrow as pa, pyarrow.parquet as pq\n\
         tables = [pq.read_table(path) for path in glob.glob('out/parquet/*.parquet')]\n\
         table = pa.concat_tables(tables, promote_options='permissive').sort_by('id')\n\
         result = [str(value) for value in table['{column}'].to_pylist()]"
    );
    python(dir, &script)
}

#[test]
fn the_schema_widens_without_changing_a_value() {
    for (kind, first, second, expected) in [
        ("csv", "id,v\n1,10.5\n", "id,v\n2,1.5\n3,9.99\n", ["10.50", "1.50", "9.99"]),
        ("csv", "id,v\n1,1\n", "id,v\n2,\n3,2.0\n", ["1", "None", "2"]),
        ("csv", "id,a\n1,x\n", "v,id\n,2\ny,3\n", ["None", "", "y"]),
        ("jsonl", "{\"id\":1,\"v\":1}\n", "{\"id\":2.0,\"v\":0.5}\n{\"id\":3,\"w\":null}\n", ["1.0", "0.5", "None"]),
    ] {
        let dir = inbox(&format!("1.{kind}"), first);
        ingest(&dir, TYPED).unwrap();
        put(&dir, &format!("2.{kind}"), second);
        let report = ingest(&dir, "in out --parquet").unwrap();
        assert_eq!(values(&dir, "v"), json!(expected), "{report}");
        assert_eq!(report.contains("new or wider columns"), expected[0] != "1", "{report}");
    }
}

#[test]
fn only_committed_rows_decide_the_schema() {
    let dir = inbox("1.csv", "id,price\n1,1.5\n");
    assert!(
        ingest(&dir, "in out --parquet --column-type price=bigint").unwrap_err().contains("no record was readable")
    );
    let flags = "in out --parquet --column-type price=decimal(5,1)";
    ingest(&dir, flags).unwrap();
    fs::remove_dir_all(dir.path().join("out/_state")).unwrap();
    ingest(&dir, &format!("{flags} seek --to destination --yes")).unwrap();
    put(&dir, "2.csv", "id,price\n2,7\n3,9.99\n4,free\n");
    assert!(ingest(&dir, "in out --parquet").unwrap().contains("2 dead letters"));
    ingest(&dir, "in out --parquet --column-type price=decimal(6,2) redrive out/_rejected --yes").unwrap_err();
    put(&dir, "3.csv", "id,price\n5,0.25\n");
    ingest(&dir, "in out --parquet").unwrap();
    assert_eq!(values(&dir, "price"), json!(["1.50", "7.00", "9.99", "0.25"]));

    fs::remove_dir_all(dir.path().join("out/parquet")).unwrap_or_default();
    put(&dir, "4.csv", "id,price\n6,1\n");
    ingest(&dir, "in out --parquet").unwrap();
    assert_eq!(values(&dir, "price"), json!(["1.00"]), "the schema outlasts files that a consumer removes");
}

#[test]
fn a_number_that_may_mean_something_else_is_text_or_reported() {
    let german = "id;n;price\n1;1.250;3,50\n2;980;4,00\n3;12.000;1\n";
    for (flags, numbers, prices) in [
        ("", ["1.250", "980", "12.000"], ["3,50", "4,00", "1"]),
        (" --decimal-comma", ["1.250", "980", "12.000"], ["3.50", "4.00", "1.00"]),
        (" --delimiter ;", ["1.250", "980.000", "12.000"], ["3,50", "4,00", "1"]),
    ] {
        let dir = inbox("1.csv", german);
        ingest(&dir, &format!("{TYPED}{flags}")).unwrap();
        assert_eq!([values(&dir, "n"), values(&dir, "price")], [json!(numbers), json!(prices)], "{flags}");
    }
    let dir = inbox("1.csv", german);
    assert!(ingest(&dir, "in out --parquet --column-type n=bigint").unwrap().contains("2 dead letters"));

    let dir = inbox("1.csv", "id,version,price\n1,1.1,2.50\n");
    assert!(!ingest(&dir, TYPED).unwrap().contains("=text"));
    put(&dir, "2.csv", "id,version,price\n2,1.10,3.00\n");
    let report = ingest(&dir, TYPED).unwrap();
    assert!(report.contains("--column-type \"version=text\"") && !report.contains("price=text"), "{report}");
}

#[test]
fn the_survey_sees_the_unread_input_and_does_not_stand_in_the_way_of_commands() {
    let dir = inbox("1.csv", "id,v\n1,1\n");
    ingest(&dir, TYPED).unwrap();
    put(&dir, "2.csv", "id,v\n2,\"x\n");
    fs::File::options()
        .append(true)
        .open(dir.path().join("in/2.csv"))
        .unwrap()
        .set_modified(std::time::UNIX_EPOCH)
        .unwrap();
    put(&dir, "3.csv", "id,v\n3,2.5\n");
    assert!(ingest(&dir, TYPED).unwrap_err().contains("`skip`"));
    assert!(ingest(&dir, &format!("{TYPED} status")).unwrap_or_else(|error| error).contains("position"));
    ingest(&dir, &format!("{TYPED} skip --yes")).unwrap();
    ingest(&dir, TYPED).unwrap();
    assert_eq!(values(&dir, "v"), json!(["1.0", "2.5"]));

    let dir = inbox("app.log", "{\"id\":1}\n");
    ingest(&dir, "in/app.log out --parquet").unwrap();
    put(&dir, "app.log", "{\"id\":1}\n{\"id\":2,\"v\":\"x\"}\n");
    fs::rename(dir.path().join("in/app.log"), dir.path().join("in/app.log.1")).unwrap();
    put(&dir, "app.log", "{\"id\":3}\n");
    ingest(&dir, "in/app.log out --parquet").unwrap();
    assert_eq!(values(&dir, "v"), json!(["None", "x", "None"]));
}

#[test]
fn a_file_that_arrives_during_a_run_gets_its_columns_too() {
    let rows: String = (0..100_000).map(|id| format!("{id},1\n")).collect();
    let dir = inbox("1.csv", &format!("id,v\n{rows}"));
    put(&dir, "2.tmp", "id,v,w\n100000,0.5,x\n");
    let mut job = command(&dir, &format!("{TYPED} --set-aside-bad-files")).stdout(Stdio::piped()).spawn().unwrap();
    // The first line of the report follows the survey.
    std::io::Read::read_exact(job.stdout.as_mut().unwrap(), &mut [0; 1]).unwrap();
    fs::rename(dir.path().join("in/2.tmp"), dir.path().join("in/2.csv")).unwrap();
    assert!(job.wait().unwrap().success());
    ingest(&dir, TYPED).unwrap();
    let script = "import duckdb\nresult = duckdb.sql(\"SELECT count(*), min(v)::text, max(w) FROM \
        read_parquet('out/parquet/*', union_by_name = true)\").fetchall()";
    assert_eq!(python(&dir, script), json!([[100_001, "0.5", "x"]]));
}

#[test]
fn a_redrive_does_not_guess_what_a_point_means() {
    let dir = inbox("1.csv", "id;v\n1;5,5\n");
    ingest(&dir, &format!("{TYPED} --decimal-comma")).unwrap();
    put(&dir, "2.csv", "id;v\n2;12.000\n3;7\n");
    ingest(&dir, "in out --parquet").unwrap();
    assert!(ingest(&dir, "in out --parquet redrive out/_rejected --yes").unwrap_err().contains("not delivered"));
    assert_eq!(values(&dir, "v"), json!(["5.5", "7.0"]));
}

#[test]
fn a_column_in_another_case_stops_the_run_until_it_is_renamed() {
    let dir = inbox("1.csv", "id,v\n1,12345678901234567890\n");
    ingest(&dir, TYPED).unwrap();
    put(&dir, "2.csv", "id,V\n2,0.5\n");
    put(&dir, "3.csv", "id,v\n3,1\n");
    assert!(ingest(&dir, "in out --parquet").unwrap_err().contains(r#"--rename-column "V=v""#));
    ingest(&dir, "in out --parquet --rename-column V=v").unwrap();
    assert_eq!(values(&dir, "v"), json!(["12345678901234567890.0", "0.5", "1.0"]));
}

#[test]
fn a_restore_of_the_output_stops_a_run_whose_input_is_gone() {
    let dir = inbox("1.csv", "id\n1\n");
    let args = "in out --state-in-destination";
    let shell = |script| run(Command::new("sh").current_dir(&dir).args(["-c", script])).unwrap();
    ingest(&dir, args).unwrap();
    shell("cp -a out backup");
    put(&dir, "2.csv", "id\n2\n");
    ingest(&dir, args).unwrap();
    shell("rm -r out && mv backup out && mv in/2.csv .");
    assert!(ingest(&dir, args).unwrap_err().contains("`accept`"));
    shell("mv 2.csv in");
    ingest(&dir, &format!("{args} seek --to destination --yes")).unwrap();
    assert!(ingest(&dir, args).unwrap().contains("1 written"));
}
