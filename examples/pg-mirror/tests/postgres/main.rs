//! The example programs, run as a user runs them.
#![allow(clippy::unwrap_used, clippy::indexing_slicing, clippy::panic, reason = "test code")]

mod generated;

use std::{
    fs::{self, File},
    process::{Child, Command},
    thread,
    time::Duration,
};

use ratified_servers::{
    Postgres,
    program::{run, text},
};
use tempfile::TempDir;

#[test]
fn one_command_line_starts_and_resumes_each_program() {
    let source = Postgres::start_with(&[("wal_level", "logical")]);
    let target = Postgres::start();
    source.sql("CREATE TABLE t (id int PRIMARY KEY); CREATE PUBLICATION status FOR TABLE t");
    target.sql(&source.schema());
    let dir = tempfile::tempdir().unwrap();
    // The publication has the name of a command.
    let succeed = |program, destination: &str, flag| {
        let output = run(program, dir.path(), &[&source.url(), destination, "status", flag]);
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

const MIRROR: &str = env!("CARGO_BIN_EXE_pg-mirror");
const TABLE: &str = "CREATE TABLE t (id int PRIMARY KEY)";
const LOCKS: &str = "SELECT count(*) FROM pg_locks WHERE relation = 't'::regclass";

/// A mirror's source, directory and command line.
struct Mirror {
    source: Postgres,
    target: String,
    dir: TempDir,
}

/// Kills the job when dropped.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl Mirror {
    fn new(target: String) -> Self {
        let source = Postgres::start_with(&[("wal_level", "logical"), ("fsync", "off")]);
        source.sql(&format!("{TABLE}; INSERT INTO t VALUES (1); CREATE PUBLICATION p FOR TABLE t"));
        Self { source, target, dir: tempfile::tempdir().unwrap() }
    }

    /// Starts the job with its environment variables instead of arguments.
    fn start(&self) -> Running {
        let mut job = Command::new(MIRROR);
        job.env("SOURCE_URL", self.source.url()).env("TARGET_URL", &self.target).env("PUBLICATION", "p");
        Running(job.current_dir(&self.dir).stderr(File::create(self.dir.path().join("log")).unwrap()).spawn().unwrap())
    }

    fn run(&self, args: &str, code: i32) -> String {
        let source = self.source.url();
        let args: Vec<_> = [source.as_str(), &self.target, "p"].into_iter().chain(args.split(' ')).collect();
        let output = run(MIRROR, self.dir.path(), &args);
        assert_eq!(output.status.code(), Some(code), "{args:?}: {}", text(&output));
        text(&output)
    }
}

#[track_caller]
fn until(mut is_met: impl FnMut() -> bool) {
    let is_met = |_| {
        thread::sleep(Duration::from_millis(100));
        is_met()
    };
    assert!((0..1800).any(is_met), "the condition was never met");
}

fn ids(server: &Postgres) -> String {
    server.sql("SELECT ARRAY(TABLE t ORDER BY id)")
}

fn first_command(output: &str) -> &str {
    output.rsplit_once("error: ").unwrap().1.split('`').nth(1).unwrap()
}

#[test]
fn a_failover_of_the_target_stops_the_mirror_and_its_errors_lead_to_a_new_snapshot() {
    let mut primary = Postgres::start_with(&[("fsync", "off")]);
    primary.sql(TABLE);
    let standby = primary.standby();
    let mirror = Mirror::new(primary.url_with(&standby));
    let mut job = mirror.start();
    until(|| ids(&primary) == "{1}");
    standby.fall_behind(&primary);
    let lsn = mirror.source.sql("INSERT INTO t VALUES (2); SELECT pg_current_wal_lsn()");
    let is_confirmed = format!("SELECT confirmed_flush_lsn >= '{lsn}' FROM pg_replication_slots");
    until(|| ids(&primary) == "{1,2}" && mirror.source.sql(&is_confirmed) == "t");
    primary.fail_over_to(&standby);
    mirror.source.sql("INSERT INTO t VALUES (3)");
    until(|| job.0.try_wait().unwrap().is_some());
    let log = fs::read_to_string(mirror.dir.path().join("log")).unwrap();
    assert_eq!((job.0.wait().unwrap().code(), ids(&standby).as_str()), (Some(1), "{1}"), "{log}");

    assert!(mirror.run("status", 0).contains("is missing from"));
    let error = mirror.run("seek --to destination --yes", 1);
    assert_eq!([first_command(&log), first_command(&error)], ["reset"; 2], "{log}{error}");
    mirror.run("reset --yes", 0);
    standby.sql("SET lock_timeout = '60s'; TRUNCATE t");
    mirror.run("--until-caught-up", 0);
    assert_eq!(ids(&standby), "{1,2,3}");
}

#[test]
fn a_killed_mirror_holds_no_locks_and_can_be_retired() {
    let target = Postgres::start_with(&[("fsync", "off"), ("max_prepared_transactions", "0")]);
    target.sql(TABLE);
    let mirror = Mirror::new(target.url());
    mirror.run("--until-caught-up", 0);
    // Holds the next transaction until the job is dead.
    target.sql(
        "CREATE TABLE hold AS SELECT 1; CREATE FUNCTION hold() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN WHILE \
         EXISTS (SELECT FROM public.hold) LOOP PERFORM pg_sleep(0.05); END LOOP; RETURN NULL; END $$; CREATE \
         CONSTRAINT TRIGGER hold AFTER INSERT ON ratified.marker INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION \
         hold(); ALTER TABLE ratified.marker ENABLE ALWAYS TRIGGER hold",
    );
    mirror.source.sql("INSERT INTO t VALUES (2)");
    let job = mirror.start();
    until(|| target.sql("SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'") == "1");
    assert_ne!(target.sql(LOCKS), "0");
    drop(job);
    target.sql("DELETE FROM hold");
    until(|| target.sql(LOCKS) == "0");

    mirror.run("--retire reset", 2);
    assert!(mirror.run("--retire", 0).contains("slot pg_mirror was dropped"));
    assert_eq!([ids(&target), mirror.source.sql("SELECT count(*) FROM pg_replication_slots")], ["{1}", "0"]);
    target.sql("TRUNCATE t");
    mirror.run("--until-caught-up", 0);
    assert_eq!(ids(&target), "{1,2}");
}

#[test]
fn verify_names_the_differing_tables_and_repairs_them_while_writes_continue() {
    let target = Postgres::start_with(&[("fsync", "off")]);
    let mirror = Mirror::new(target.url());
    mirror.source.sql("CREATE TABLE u AS SELECT 1 AS id, 'a' AS v; ALTER PUBLICATION p ADD TABLE u");
    mirror.run("--follow-schema --until-caught-up", 0);
    assert!(mirror.run("verify", 0).contains("2 of 2 tables are equal"));
    target.sql("UPDATE u SET v = 'b'");
    assert!(mirror.run("verify", 1).contains("public.u differs"));
    mirror.run("verify --repair", 0);
    assert_eq!(target.sql("TABLE u"), "1|a");
    mirror.source.sql("INSERT INTO t VALUES (2)");
    assert!(mirror.run("verify", 1).contains("stopped and behind"));

    let writes = "DO $$ BEGIN FOR i IN 3..100000 LOOP INSERT INTO t VALUES (i); COMMIT; PERFORM pg_sleep(0.01); END \
        LOOP; END $$";
    let _writer =
        Running(Postgres::program("psql").args(["-Xq", "-d", &mirror.source.url(), "-c", writes]).spawn().unwrap());
    let _job = mirror.start();
    until(|| target.sql("SELECT count(*) > 5 FROM t") == "t");
    mirror.run("verify", 0);
    target.sql("DELETE FROM t WHERE id = 1");
    let report = mirror.run("verify", 1);
    assert!(report.contains("public.t differs: the source has") && report.contains("public.u is equal"), "{report}");
    mirror.run("verify --repair", 0);
    target.sql("DELETE FROM u");
    assert!(mirror.run("copy missing", 1).contains("0 tables named"));
    mirror.run("copy u", 0);
    until(|| target.sql("TABLE u") == "1|a");
}

#[test]
fn a_verification_that_waits_for_an_open_transaction_does_not_hold_up_the_mirror() {
    let target = Postgres::start_with(&[("fsync", "off")]);
    target.sql(TABLE);
    let mirror = Mirror::new(target.url());
    let _job = mirror.start();
    let source = mirror.source.url();
    until(|| ids(&target) == "{1}");
    let batch = "BEGIN; CREATE TABLE open (); SELECT pg_sleep(600)";
    let _batch = Running(Postgres::program("psql").args(["-Xq", "-d", &source, "-c", batch]).spawn().unwrap());
    let sleeping = "FROM pg_stat_activity WHERE wait_event = 'PgSleep'";
    until(|| mirror.source.sql(&format!("SELECT count(*) {sleeping}")) == "1");
    let verify = || Running(Command::new(MIRROR).args([&source, &target.url(), "p", "verify"]).spawn().unwrap());
    let interrupted = verify();
    let mut waiting = verify();
    until(|| fs::read_to_string(mirror.dir.path().join("log")).unwrap().contains("waits for an open transaction"));
    drop(interrupted);
    mirror.source.sql("INSERT INTO t VALUES (2)");
    until(|| ids(&target) == "{1,2}");
    mirror.source.sql(&format!("SELECT pg_cancel_backend(pid) {sleeping}; INSERT INTO t VALUES (3)"));
    assert!(waiting.0.wait().unwrap().success());
    assert_eq!(mirror.source.sql("SELECT count(*) FROM pg_replication_slots"), "1");
}

#[test]
fn after_a_cutover_the_application_can_write_to_the_target() {
    for is_dumped in [true, false] {
        let target = Postgres::start_with(&[("fsync", "off")]);
        let mirror = Mirror::new(target.url());
        mirror.source.sql(
            "CREATE SEQUENCE ticket INCREMENT -1; CREATE TABLE users (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, \
             n serial,
               email varchar(9) UNIQUE CHECK (email NOT IN ('x', 'y')), t int REFERENCES t); CREATE INDEX ON users \
                 (lower(email));
             ALTER PUBLICATION p ADD TABLE users; CREATE TABLE forgotten ()",
        );
        target.sql(&if is_dumped { mirror.source.schema() } else { String::new() });
        mirror.run("--follow-schema --until-caught-up", 0);
        mirror.source.sql("INSERT INTO users (email) VALUES ('a'), ('b'); SELECT nextval('ticket')");
        mirror.source.sql("ALTER TABLE users ADD active bool NOT NULL DEFAULT true");
        let listed =
            run(MIRROR, mirror.dir.path(), &[&mirror.source.url(), &target.url(), "p", "--follow-schema", "cutover"]);
        let script = String::from_utf8(listed.stdout.clone()).unwrap();
        assert_eq!(listed.status.code(), Some(1), "{}", text(&listed));
        assert!(!is_dumped || script.contains("the target lacks: 2;"), "{script}");
        target.sql(&script);
        assert!(mirror.run("cutover", 0).contains("table public.forgotten is not published"));
        let insert = "INSERT INTO users (email) VALUES ('c') RETURNING id, n, active, nextval('ticket')";
        assert_eq!(target.sql(insert), "3|3|t|-2");
        assert!(mirror.run("cutover", 1).contains("public.users differs"));
    }
}

#[test]
fn cutover_is_rejected_while_the_source_is_written() {
    let target = Postgres::start_with(&[("fsync", "off")]);
    target.sql(TABLE);
    let mirror = Mirror::new(target.url());
    let _job = mirror.start();
    until(|| ids(&target) == "{1}");
    let writes = "DO $$ BEGIN LOOP UPDATE t SET id = id; COMMIT; PERFORM pg_sleep(0.01); END LOOP; END $$";
    let _writer =
        Running(Postgres::program("psql").args(["-Xq", "-d", &mirror.source.url(), "-c", writes]).spawn().unwrap());
    assert!(mirror.run("cutover", 1).contains("was written during the cutover"));
}

#[test]
fn a_cutover_makes_up_for_the_migrations_that_the_mirror_does_not_carry() {
    let target = Postgres::start_with(&[("fsync", "off")]);
    let mirror = Mirror::new(target.url());
    mirror.source.sql(
        "CREATE TABLE a (id serial PRIMARY KEY, v text DEFAULT 'old', t int REFERENCES t); CREATE TABLE b (id serial \
         PRIMARY KEY);
         CREATE TABLE c (id serial PRIMARY KEY); ALTER PUBLICATION p ADD TABLE a, b, c; CREATE MATERIALIZED VIEW m AS \
           TABLE t;
         CREATE FUNCTION skip() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END';
         INSERT INTO a DEFAULT VALUES; CREATE TRIGGER skip BEFORE INSERT ON a FOR EACH ROW EXECUTE FUNCTION skip()",
    );
    target.sql(&mirror.source.schema());
    mirror.run("--until-caught-up", 0);
    mirror.source.sql(
        "ALTER TABLE a DISABLE TRIGGER skip, ALTER v DROP DEFAULT, DROP CONSTRAINT a_t_fkey, ADD FOREIGN KEY (t) \
         REFERENCES t ON DELETE CASCADE;
         ALTER TABLE a RENAME TO renamed; ALTER SEQUENCE a_id_seq RENAME TO renamed_id_seq;
         DROP SEQUENCE b_id_seq CASCADE; ALTER TABLE b ALTER id ADD GENERATED BY DEFAULT AS IDENTITY; INSERT INTO b \
           DEFAULT VALUES;
         ALTER TABLE c ALTER id TYPE bigint; ALTER SEQUENCE c_id_seq AS bigint RESTART 3000000000",
    );
    let args = [&mirror.source.url(), &target.url(), "p", "--follow-schema", "cutover"];
    target.sql(&String::from_utf8(run(MIRROR, mirror.dir.path(), &args).stdout).unwrap());
    mirror.run("cutover", 0);
    let inserts =
        ["renamed", "b", "c"].map(|table| format!("INSERT INTO {table} DEFAULT VALUES RETURNING *;")).concat();
    assert_eq!(target.sql(&format!("{inserts} TABLE m")), "2||\n2\n3000000000\n1");
}
