//! Input whose rows are far larger than its text, under a cap of 512 MiB, and users' text in messages.

use super::*;

fn capped(dir: &TempDir, args: &str) -> Result<String, String> {
    let mut command = Command::new("prlimit");
    command.arg(format!("--data={}", ratified_servers::memory::CAP_BYTES)).arg(env!("CARGO_BIN_EXE_ingest"));
    run(command.current_dir(dir).args(args.split(' ')))
}

fn table(names: &[String], rows: usize) -> TempDir {
    let row = vec!["1"; names.len()].join(",") + "\n";
    input("in.csv", names.join(",") + "\n" + &row.repeat(rows))
}

#[test]
fn long_column_names_do_not_fill_the_memory() {
    let dir = table(&["a", "b"].map(|letter| letter.repeat(100_000)), 3000);
    assert!(capped(&dir, "in.csv out").unwrap().contains("3000 written"));
}

#[test]
fn a_file_may_have_100_000_columns() {
    // Such names fit the limit of a row's bytes.
    let names = |count: usize| Vec::from_iter((0..count).map(|number| format!("c{number:x}")));
    assert!(capped(&table(&names(100_000), 1), "in.csv out").unwrap().contains("1 written"));
    let error = capped(&table(&names(100_001), 30), "in.csv out").unwrap_err();
    assert!(error.contains("more than 100000 columns"), "{error}");
}

#[test]
fn a_file_name_or_a_value_cannot_control_the_terminal() {
    let dir = input("in.csv", "id,name\n1,a,\u{1b}[2J\n");
    fs::write(dir.path().join("\u{1b}[2J\nforged.csv"), "id,name\n1,a,b\n").unwrap();
    for args in ["\u{1b}[2J\nmissing.csv out", "in.csv \u{1b}[2J\nforged.csv", "\u{1b}[2J\nforged.csv out"] {
        let done = command(&dir, args).output().unwrap();
        let text = String::from_utf8([done.stdout, done.stderr].concat()).unwrap();
        assert!(!text.contains('\u{1b}') && !text.contains("\nforged") && !text.contains("\nmissing"), "{text}");
        assert!(!text.is_empty());
    }
}

#[test]
fn a_copied_file_names_the_flag_that_loads_it() {
    let rows: String = (0..200).map(|id| format!("{id},a\n")).collect();
    let dir = tempdir().unwrap();
    fs::create_dir(dir.path().join("in")).unwrap();
    let deliver = |name: &str| {
        let path = dir.path().join("in").join(name);
        fs::write(&path, format!("id,name\n{rows}")).unwrap();
        // That flag makes the job wait for a file that was written just now.
        fs::File::open(path).unwrap().set_modified(std::time::SystemTime::now() - Duration::from_secs(3600)).unwrap();
    };
    deliver("first.csv");
    ingest(&dir, "in out").unwrap();
    deliver("second.csv");
    assert!(ingest(&dir, "in out").unwrap_err().contains("flag: --on-rewrite read-again"));
    ingest(&dir, "in out --on-rewrite read-again").unwrap();
    assert_eq!(output(&dir).lines().count(), 400);
}

#[cfg(feature = "parquet")]
#[test]
fn slow_short_lines_of_a_wide_table_do_not_fill_the_memory() {
    let wide: Value = (0..1000).map(|number| (format!("f{number}"), "a")).collect();
    let dir = input("in.jsonl", format!("{wide}\n{}", "{}\n".repeat(100_000)));
    assert!(capped(&dir, "in.jsonl out --parquet").unwrap().contains("100001 written"));
}
