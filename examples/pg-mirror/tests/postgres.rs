//! The example programs, run as a user runs them.
#![allow(clippy::unwrap_used, reason = "test code")]

use ratified_servers::{
    Postgres,
    program::{run, text},
};

#[test]
fn one_command_line_starts_and_resumes_each_program() {
    let (source, target) = (Postgres::start_with(&[("wal_level", "logical")]), Postgres::start());
    source.sql("CREATE TABLE t (id int PRIMARY KEY); CREATE PUBLICATION p FOR TABLE t");
    target.sql(&source.schema());
    let dir = tempfile::tempdir().unwrap();
    let succeed = |program, destination: &str, flag| {
        let output = run(program, dir.path(), &[&source.url(), destination, "p", flag]);
        assert!(output.status.success(), "{}", text(&output));
    };
    for change in ["INSERT INTO t VALUES (1), (2)", "DELETE FROM t WHERE id = 1; UPDATE t SET id = 3"] {
        source.sql(change);
        succeed(env!("CARGO_BIN_EXE_pg-mirror"), &target.url(), "--until-caught-up");
        succeed(env!("CARGO_BIN_EXE_pg-changes"), "out", "--until-caught-up");
        assert_eq!(target.checksum("t"), source.checksum("t"));
    }
    let lines = text(&run("sh", dir.path(), &["-c", "cat out/*.jsonl"]));
    let operations: String = lines.split(r#""op":""#).skip(1).filter_map(|rest| rest.get(..1)).collect();
    assert_eq!(operations, "rrdu", "{lines}");
    succeed(env!("CARGO_BIN_EXE_pg-mirror"), &target.url(), "--retire");
    assert_eq!(source.sql("SELECT slot_name FROM pg_replication_slots"), "pg_changes");
}
