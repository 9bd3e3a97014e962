//! The example `ingest`, whose later runs keep or widen the types of its Parquet columns, and know its earlier inputs.

use std::{
    fs::{self, File},
    io::Write as _,
    path::Path,
    process::Command,
};

use serde_json::Value;

use crate::{
    Programs,
    job::{files, lines},
    process::run,
    python,
    s3::S3,
};

const COLUMNS: [&str; 5] = ["id", "zip", "price", "day", "note"];
const FIRST_ROWS: &str = "id,zip,price,day,note\n1,01234,1.50,2026-01-01,a\n2,99999,20.25,2026-01-02,b\n";
/// A new inference would make `price` text for this row. The stored schema rejects it.
const MISFIT: &str = "4,00004,free,2026-01-04,d";

fn command(programs: &Programs, dir: &Path) -> Command {
    let program = programs.job.with_file_name("ingest");
    assert!(program.exists(), "{} is missing; build the package ingest with its feature parquet", program.display());
    let mut command = Command::new(program);
    command.args(["orders.csv", "lake", "--parquet"]).current_dir(dir.join("ingest"));
    command
}

/// Loads the first rows, with inferred types and a declared one.
pub(crate) fn start(programs: &Programs, dir: &Path) {
    fs::create_dir(dir.join("ingest")).unwrap();
    fs::write(dir.join("ingest/orders.csv"), FIRST_ROWS).unwrap();
    run(command(programs, dir).args(["--infer-types", "--column-type", "zip=integer"]));
}

/// Appends rows and loads them without the flags, so that the types must come from the stored schema.
pub(crate) fn resume(programs: &Programs, dir: &Path) {
    let mut input = File::options().append(true).open(dir.join("ingest/orders.csv")).unwrap();
    write!(input, "3,00003,3.75,2026-01-03,c\n{MISFIT}\n").unwrap();
    run(&mut command(programs, dir));

    let mut rows = python::read_parquet(&dir.join("ingest/lake/parquet"), &COLUMNS);
    rows.sort();
    let expected = [
        "int64 1|int32 1234|decimal128(18, 2) 1.50|date32[day] 2026-01-01|string a",
        "int64 2|int32 99999|decimal128(18, 2) 20.25|date32[day] 2026-01-02|string b",
        "int64 3|int32 3|decimal128(18, 2) 3.75|date32[day] 2026-01-03|string c",
    ];
    assert_eq!(rows, expected);
    let rejected = files(&dir.join("ingest/lake/_rejected"));
    let [letters] = &rejected[..] else { panic!("expected one file of dead letters, found {rejected:?}") };
    assert_eq!(serde_json::from_slice::<Value>(&fs::read(letters).unwrap()).unwrap()["content"], MISFIT);
}

fn load_inputs(programs: &Programs, dir: &Path, inputs: &[&str]) {
    run(Command::new(programs.job.with_file_name("ingest")).args(inputs).arg("out").current_dir(dir.join("inputs")));
}

fn write_input(dir: &Path, name: &str, id: u32) {
    let path = dir.join("inputs").join(name);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, format!("id,note\n{id},x\n")).unwrap();
}

/// Loads two files and a directory, which get one job each.
pub(crate) fn start_inputs(programs: &Programs, dir: &Path) {
    for (name, id) in [("first.csv", 1), ("named/a.csv", 2), ("folder/a.csv", 3)] {
        write_input(dir, name, id);
    }
    load_inputs(programs, dir, &["first.csv", "named/a.csv", "folder"]);
    assert!(dir.join("inputs/out/_ingest-inputs").exists());
}

/// Names the inputs in another order, so that only the stored list gives each its job.
pub(crate) fn resume_inputs(programs: &Programs, dir: &Path) {
    write_input(dir, "named/b.csv", 4);
    write_input(dir, "folder/b.csv", 5);
    load_inputs(programs, dir, &["folder", "named", "first.csv"]);
    assert_eq!(sorted_rows(dir), Vec::from_iter((1..=5).map(|id| format!(r#"{{"id":"{id}","note":"x"}}"#))));
}

fn sorted_rows(dir: &Path) -> Vec<String> {
    let mut output = files(&dir.join("inputs/out"));
    output.retain(|path| path.extension().is_some_and(|extension| extension == "jsonl"));
    let text: String = output.iter().map(|path| fs::read_to_string(path).unwrap()).collect();
    let mut rows = lines(&text);
    rows.sort_unstable();
    rows
}

fn load_undeclared(programs: &Programs, working_dir: &Path, server: &S3) {
    let mut command = Command::new(programs.job.with_file_name("ingest"));
    command.env_clear().envs([("AWS_ENDPOINT", &server.url), ("AWS_METADATA_ENDPOINT", &server.url)]);
    command.envs([("AWS_ACCESS_KEY_ID", "tester"), ("AWS_SECRET_ACCESS_KEY", "secret")]);
    run(command.args(["s3://lake/export/", "../words", "../../out"]).current_dir(working_dir));
}

/// Loads an object and a word list, whose names declare no format.
pub(crate) fn start_undeclared(programs: &Programs, dir: &Path, server: &S3) {
    write_input(dir, "export/a", 1);
    server.move_in(&dir.join("inputs"), "export");
    let words = dir.join("inputs/before/words");
    fs::create_dir_all(&words).unwrap();
    fs::write(words.join("a"), "word\ntea\n").unwrap();
    load_undeclared(programs, &words, server);
}

/// Only `given` identifies the moved folder. Beside a CSV file, only `takes_any_text` admits the second word list.
pub(crate) fn resume_undeclared(programs: &Programs, dir: &Path, server: &S3) {
    write_input(dir, "export/b", 2);
    server.move_in(&dir.join("inputs"), "export");
    fs::rename(dir.join("inputs/before"), dir.join("inputs/after")).unwrap();
    let words = dir.join("inputs/after/words");
    fs::write(words.join("b"), "word\nmilk\n").unwrap();
    fs::write(words.join("c.csv"), "word\nrice\n").unwrap();
    load_undeclared(programs, &words, server);
    let expected = [
        r#"{"id":"1","note":"x"}"#,
        r#"{"id":"2","note":"x"}"#,
        r#"{"word":"milk"}"#,
        r#"{"word":"rice"}"#,
        r#"{"word":"tea"}"#,
    ];
    assert_eq!(sorted_rows(dir), expected);
}
