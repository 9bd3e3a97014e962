//! Runs the example as rows are appended, and through an outage and a signal.
#![allow(clippy::unwrap_used, reason = "test code")]

use std::{
    fs,
    path::Path,
    process::{Command, Stdio},
    time::Duration,
};

use ratified_coordinator::{Config, Coordinator, issue_token};
use ratified_servers::Postgres;

const TABLES: [&str; 2] =
    ["CREATE TABLE orders (id bigint, customer text, cents bigint)", "CREATE TABLE rejects (line bigint, why text)"];

/// Runs the job. Returns whether it succeeded, and its standard output and standard error.
fn run(dir: &Path, database: &str, coordinator: &str, args: &[&str]) -> (bool, String) {
    let mut job = Command::new(env!("CARGO_BIN_EXE_csv-to-postgres"));
    let job = job.current_dir(dir).args(args).env("DATABASE_URL", database);
    let output = job.env("RATIFY_URL", coordinator).output().unwrap();
    let printed = [output.stdout, output.stderr].concat();
    (output.status.success(), String::from_utf8(printed).unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn each_valid_row_is_loaded_once_and_invalid_rows_become_dead_letters() {
    let dir = tempfile::tempdir().unwrap();
    let server = Postgres::start_with(&[("max_prepared_transactions", "0")]);
    let coordinator = Coordinator::start(Config::local(dir.path().join("coordinator"))).await.unwrap();
    let url = coordinator.base_url();
    let database = server.url();
    for table in TABLES {
        server.sql(table);
    }
    let file = dir.path().join("orders.csv");
    let rows = "id,customer,cents\n1,ada,1250\n2,grace,many\n3,edsger,99\n";
    fs::write(&file, rows).unwrap();

    let (is_ok, printed) = run(dir.path(), &database, &url, &["--first-start"]);
    assert!(is_ok, "{printed}");
    assert!(printed.contains("2 written") && printed.contains("1 dead letter,"), "{printed}");
    let (is_ok, printed) = run(dir.path(), &database, &url, &[]);
    assert!(is_ok, "{printed}");
    assert!(printed.contains(" 0 written"), "{printed}");

    fs::write(&file, format!("{rows}4,barbara,7\n")).unwrap();
    let (is_ok, printed) = run(dir.path(), &database, &url, &[]);
    assert!(is_ok, "{printed}");
    assert_eq!(
        server.sql("SELECT id, customer, cents FROM orders ORDER BY id"),
        "1|ada|1250\n3|edsger|99\n4|barbara|7"
    );
    assert_eq!(server.sql("SELECT count(*), min(line) FROM rejects"), "1|3");

    server.sql("ALTER TABLE orders ADD CHECK (cents < 1000000) NOT VALID");
    fs::write(&file, format!("{rows}4,barbara,7\n5,mal\0lory,1\n6,mallory,1000000\n7,donald,2\n")).unwrap();
    let (is_ok, printed) = run(dir.path(), &database, &url, &[]);
    assert!(is_ok, "{printed}");
    assert_eq!(server.sql("SELECT id FROM orders WHERE id > 4"), "7");
    assert_eq!(
        server.sql("SELECT line, why LIKE '%NUL%', why LIKE '%orders%' FROM rejects WHERE line > 3"),
        "6|t|t\n7|f|t"
    );
    coordinator.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn command_suggested_by_each_error_recovers_the_expected_rows() {
    let server = Postgres::start_with(&[("fsync", "off")]);
    server.sql(&TABLES.join(";"));
    // Three copies of the job, each with its own coordinator and directory.
    let mut copies = Vec::new();
    for _ in 0..3 {
        let dir = tempfile::tempdir().unwrap();
        copies.push((Coordinator::start(Config::local(dir.path().join("coordinator"))).await.unwrap(), dir));
    }
    let job = |copy: usize, rows: u32, args: &[&str]| {
        let (coordinator, dir) = copies.get(copy).unwrap();
        let lines: Vec<_> = (1..=rows).map(|id| format!("{id},ada,1\n")).collect();
        fs::write(dir.path().join("orders.csv"), format!("id,customer,cents\n{}", lines.concat())).unwrap();
        run(dir.path(), &server.url(), &coordinator.base_url(), args)
    };
    let succeeds = |copy, rows, args: &[&str]| {
        let (is_ok, printed) = job(copy, rows, args);
        assert!(is_ok, "{args:?}: {printed}");
    };
    let ids = || server.sql("SELECT string_agg(id::text, ' ' ORDER BY id) FROM orders");
    // Checks that the job stops without writing, with an error that contains `fact` and suggests `command`. Then runs
    // that command and the job, and returns the ids in the table.
    let stop_and_recover = |copy, rows, fact: &str, command: &str| {
        let before = ids();
        let (is_ok, printed) = job(copy, rows, &[]);
        assert!(!is_ok && printed.contains(fact) && printed.contains(&format!("`{command}`")), "{printed}");
        assert_eq!(ids(), before);
        succeeds(copy, rows, &[command.split(' ').collect(), vec!["--yes"]].concat());
        succeeds(copy, rows, &[]);
        ids()
    };
    succeeds(0, 2, &[]);
    assert_eq!(stop_and_recover(1, 3, "unknown transactions", "seek --to destination"), "1 2 3");

    let recreate = format!("DROP TABLE orders; {}", TABLES[0]);
    server.sql(&recreate);
    assert_eq!(stop_and_recover(1, 4, "public.orders was dropped or recreated", "seek --to start"), "1 2 3 4");
    server.sql(&recreate);
    assert_eq!(stop_and_recover(1, 5, "public.orders was dropped or recreated", "accept"), "5");
    succeeds(1, 6, &[]);
    assert_eq!(ids(), "5 6");

    server.sql("TRUNCATE orders");
    assert_eq!(stop_and_recover(2, 2, "unknown transactions", "seek --to start"), "1 2");
}

/// Blocks every COPY into `orders` while the table `hold` has a row.
const HOLD: &str = "CREATE TABLE hold AS SELECT 1; CREATE FUNCTION hold() RETURNS trigger LANGUAGE plpgsql AS \
    $$ BEGIN WHILE EXISTS (SELECT FROM hold) LOOP PERFORM pg_sleep(0.05); END LOOP; RETURN NULL; END $$; \
    CREATE TRIGGER hold AFTER INSERT ON orders EXECUTE FUNCTION hold()";

/// Waits until the trigger of [`HOLD`] is blocking the job's COPY.
fn wait_until_held(server: &Postgres) {
    let is_held = |_| {
        std::thread::sleep(Duration::from_millis(100));
        server.sql("SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'") != "0"
    };
    assert!((0..600).any(is_held), "the job never wrote");
}

#[tokio::test(flavor = "multi_thread")]
async fn one_command_line_with_a_token_survives_a_database_crash_and_sigterm() {
    let dir = tempfile::tempdir().unwrap();
    let mut server = Postgres::start();
    let path = |name| dir.path().join(name);
    fs::write(path("tokens"), issue_token(&"orders-to-postgres".parse().unwrap(), &path("token")).unwrap()).unwrap();
    let mut config = Config::local(path("coordinator"));
    config.token_file = Some(path("tokens"));
    let coordinator = Coordinator::start(config).await.unwrap();
    server.sql(&format!("{}; {HOLD}", TABLES.join(";")));
    let rows: Vec<_> = (1..=5000).map(|id| format!("{id},ada,1\n")).collect();
    fs::write(path("orders.csv"), format!("id,customer,cents\nbad\n{}", rows.concat())).unwrap();
    let mut job = Command::new(env!("CARGO_BIN_EXE_csv-to-postgres"));
    job.current_dir(&dir).env("DATABASE_URL", server.url()).env("RATIFY_URL", coordinator.base_url());
    job.env("RATIFY_TOKEN_FILE", "token").stdout(Stdio::piped()).stderr(Stdio::piped());

    let running = job.spawn().unwrap();
    wait_until_held(&server);
    server.crash();
    wait_until_held(&server);
    assert!(Command::new("sh").args(["-c", &format!("kill -TERM {}", running.id())]).status().unwrap().success());
    wait_until_held(&server);
    server.sql("DELETE FROM hold");
    let output = running.wait_with_output().unwrap();
    let log = String::from_utf8_lossy(&output.stderr);
    let summary = String::from_utf8_lossy(&output.stdout);
    // The signal came after the last row was read, so the load is complete.
    assert!(output.status.success() && log.contains("warning: temporary") && summary.contains("5000 written"), "{log}");

    assert!(job.output().unwrap().status.success());
    assert_eq!(server.sql("SELECT count(*), count(DISTINCT id) FROM orders"), "5000|5000");
    assert_eq!(server.sql("SELECT line FROM rejects"), "2");
}
