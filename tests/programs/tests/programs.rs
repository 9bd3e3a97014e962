//! Runs the frozen programs. If one stops compiling or passing, fix the SDK, not the program.

use std::{fs, process::Command};

use ratified::embedded::{Config, Coordinator};
use tempfile::{TempDir, tempdir};

/// Runs a program in `dir` against a new coordinator, and returns its output.
async fn run(program: &str, dir: &TempDir, database_url: &str) -> String {
    let coordinator = Coordinator::start(Config::local(dir.path().join("coordinator"))).await.unwrap();
    fs::create_dir(dir.path().join("out")).unwrap();
    fs::create_dir(dir.path().join("lake")).unwrap();
    let variables = [("RATIFYD_URL", coordinator.base_url()), ("DATABASE_URL", database_url.to_owned())];
    let output = Command::new(program).arg("--first-start").current_dir(dir).envs(variables).output().unwrap();
    coordinator.shutdown().await.unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

/// Runs a program that has its own state directory, and returns its output.
fn run_embedded(program: &str, arguments: &[&str], dir: &TempDir, variables: &[(&str, &str)]) -> String {
    let output =
        Command::new(program).args(arguments).current_dir(dir).envs(variables.iter().copied()).output().unwrap();
    assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

fn files(dir: &TempDir, below: &str) -> Vec<Vec<u8>> {
    let paths = fs::read_dir(dir.path().join(below)).unwrap().map(|entry| entry.unwrap().path());
    paths.filter(|path| path.is_file()).map(|path| fs::read(path).unwrap()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn programs_that_check_their_own_output_succeed() {
    for program in [
        env!("CARGO_BIN_EXE_readme-8c024a7"),
        env!("CARGO_BIN_EXE_mini-flink-8c024a7"),
        env!("CARGO_BIN_EXE_quickstart-35a2bae"),
    ] {
        run(program, &tempdir().unwrap(), "").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_style_of_step_of_6a97d1f_gives_the_same_output() {
    run(env!("CARGO_BIN_EXE_steps-6a97d1f"), &tempdir().unwrap(), "").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_flags_of_custom_connectors_of_6a97d1f_are_obeyed() {
    run(env!("CARGO_BIN_EXE_custom-6a97d1f"), &tempdir().unwrap(), "").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_engine_of_35a2bae_commits_only_the_restored_checkpoint() {
    let dir = tempdir().unwrap();
    run(env!("CARGO_BIN_EXE_engine-35a2bae"), &dir, "").await;
    assert_eq!(files(&dir, "out/numbers"), [b"7\n"]);
}

#[test]
fn the_commands_of_e223ad2_work_on_a_custom_source_and_a_wrapped_direct_sink() {
    run_embedded(env!("CARGO_BIN_EXE_features-e223ad2"), &["custom"], &tempdir().unwrap(), &[]);
}

#[test]
fn the_timer_test_tools_and_own_loop_of_f88eb99_work() {
    let dir = tempdir().unwrap();
    run_embedded(env!("CARGO_BIN_EXE_features-f88eb99"), &["local"], &dir, &[]);
    let output = String::from_utf8(files(&dir, "out").concat()).unwrap();
    let mut squares: Vec<u64> = output.lines().map(|line| line.parse().unwrap()).collect();
    squares.sort_unstable();
    assert_eq!(squares, Vec::from_iter((0..400).map(|n| n * n)));
}

#[test]
fn the_bucket_plain_quotes_and_receipts_of_fc7afd28_work() {
    let dir = tempdir().unwrap();
    run_embedded(env!("CARGO_BIN_EXE_features-fc7afd28"), &[], &dir, &[]);
    let output = String::from_utf8(files(&dir, "out").concat()).unwrap();
    let mut rows: Vec<_> = output.lines().collect();
    rows.sort_unstable();
    let expected = [
        r#"{"id":1,"note":"a"}"#,
        r#"{"id":2,"note":"b"}"#,
        r#"{"id":3,"note":"\"Go\" on"}"#,
        r#"{"id":4,"note":"sent"}"#,
    ];
    assert_eq!(rows, expected);
}

#[test]
fn a_client_of_38e495b8_recovers_each_outcome() {
    let output = run_embedded(env!("CARGO_BIN_EXE_features-38e495b8"), &["client"], &tempdir().unwrap(), &[]);
    assert_eq!(output, "committed 1\nprepared 2\naborted\nlast 2\n");
}

#[test]
fn a_standby_of_38e495b8_continues_a_paged_source() {
    let dir = tempdir().unwrap();
    run_embedded(env!("CARGO_BIN_EXE_features-38e495b8"), &["standby"], &dir, &[]);
    let output = String::from_utf8(files(&dir, "out").concat()).unwrap();
    let mut numbers: Vec<u64> = output.lines().map(|line| line.parse().unwrap()).collect();
    numbers.sort_unstable();
    assert_eq!(numbers, Vec::from_iter(0..10));
}

#[test]
fn check_client_of_ad0744ae_passes_an_exact_program_and_fails_one_that_repeats_work() {
    let program = env!("CARGO_BIN_EXE_features-ad0744ae");
    run_embedded(program, &["client"], &tempdir().unwrap(), &[]);
    let output = Command::new(program).arg("repeating-client").output().unwrap();
    let log = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && log.contains("2 batches are published"), "{log}");
}

#[test]
fn a_parked_stream_of_ad0744ae_pauses_and_resumes() {
    let dir = tempdir().unwrap();
    let states = run_embedded(env!("CARGO_BIN_EXE_features-ad0744ae"), &["parking"], &dir, &[]);
    assert_eq!(states, "parked\npaused: new login\nended\n");
    let output = String::from_utf8(files(&dir, "out").concat()).unwrap();
    let mut numbers: Vec<u64> = output.lines().map(|line| line.parse().unwrap()).collect();
    numbers.sort_unstable();
    assert_eq!(numbers, Vec::from_iter(1..=6));
}

mod pulsar {
    use ratified_servers::Pulsar;
    use serde_json::json;

    use super::*;

    #[test]
    fn the_relay_of_e223ad2_writes_each_large_order_once() {
        let dir = tempdir().unwrap();
        let server = Pulsar::shared();
        let input = server.create_topic(0);
        let output = server.create_topic(2);
        let large = r#"{"customer":"a","cents":500}"#;
        server.produce(&input, 2, [large, "not JSON", r#"{"customer":"b","cents":5}"#]);
        let url = server.url();
        let admin_url = server.admin_url();
        let variables =
            [("PULSAR_URL", &*url), ("PULSAR_ADMIN_URL", &admin_url), ("INPUT", &input), ("OUTPUT", &output)];
        run_embedded(env!("CARGO_BIN_EXE_features-e223ad2"), &["pulsar"], &dir, &variables);
        let messages = server.read(&output);
        let [message] = &messages[..] else { panic!("{messages:?}") };
        assert_eq!(message["value"], large);
        assert_eq!(message["key"], "a");
        assert_eq!(message["properties"]["cents"], "500");
    }

    #[test]
    fn the_avro_relay_of_f88eb99_keeps_keys_and_writes_each_order_once() {
        let (dir, server) = (tempdir().unwrap(), Pulsar::shared());
        let (input, output) = (server.create_topic(0), server.create_topic(0));
        let order = json!({"key": "a", "value": r#"{"customer":"a","cents":5}"#});
        server.call(&json!({"command": "produce", "topic": input, "messages": [order]}));
        let (url, admin_url) = (server.url(), server.admin_url());
        let variables =
            [("PULSAR_URL", &*url), ("PULSAR_ADMIN_URL", &admin_url), ("INPUT", &input), ("OUTPUT", &output)];
        for _ in 0..2 {
            run_embedded(env!("CARGO_BIN_EXE_features-f88eb99"), &["pulsar"], &dir, &variables);
        }
        let messages = server.read(&output);
        let [message] = &messages[..] else { panic!("{messages:?}") };
        // Avro's encoding of "a" and 10.
        assert_eq!(message["value"], "\u{2}a\u{14}");
        assert_eq!(message["key"], "a");
        assert_eq!(message["deliver_at"], 10);
    }
}

mod postgres {
    use ratified_servers::Postgres;

    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn the_connector_paths_and_runtimes_of_8c024a7_work() {
        let (dir, server) = (tempdir().unwrap(), Postgres::start());
        server
            .sql("CREATE TABLE input AS SELECT generate_series(1, 100)::bigint AS id; CREATE TABLE output (id bigint)");
        run(env!("CARGO_BIN_EXE_connectors-8c024a7"), &dir, &server.url()).await;
        assert_eq!(server.sql("SELECT count(*), sum(id) FROM output"), "100|5050");
        assert!(matches!(&files(&dir, "lake/ids")[..], [file] if file.ends_with(b"PAR1")));
        assert_eq!(files(&dir, "out"), [b"7\n"]);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn the_readme_job_of_35a2bae_stores_rows_and_dead_letters() {
        let (dir, server) = (tempdir().unwrap(), Postgres::start());
        server.sql("CREATE TABLE orders (id bigint, customer text, cents bigint CHECK (cents > 0))");
        server.sql("CREATE TABLE rejects (line bigint, why text)");
        fs::write(dir.path().join("orders.csv"), "id,customer,cents\n1,a,5\n2,b,many\n3,c,-1\n4,d,6\n").unwrap();
        let output = run(env!("CARGO_BIN_EXE_csv-to-postgres-35a2bae"), &dir, &server.url()).await;
        assert!(output.starts_with("4 rows read"), "{output}");
        assert_eq!(server.sql("SELECT * FROM orders ORDER BY id"), "1|a|5\n4|d|6");
        assert_eq!(server.sql("SELECT line FROM rejects ORDER BY line"), "3\n4");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn the_readme_job_of_6a97d1f_stores_rows_and_dead_letters() {
        let (dir, server) = (tempdir().unwrap(), Postgres::start());
        server.sql("CREATE TABLE orders (id bigint, customer text, cents bigint CHECK (cents > 0))");
        fs::write(dir.path().join("orders.csv"), "id,customer,cents\n1,a,5\n2,b,many\n3,c,-1\n4,d,6\n").unwrap();
        let output = run(env!("CARGO_BIN_EXE_readme-6a97d1f"), &dir, &server.url()).await;
        assert!(output.starts_with("orders: 4 records read, 2 written, 2 dead letters"), "{output}");
        assert_eq!(server.sql("SELECT * FROM orders ORDER BY id"), "1|a|5\n4|d|6");
        let rejects = files(&dir, "rejects").concat();
        let letters = serde_json::Deserializer::from_slice(&rejects).into_iter::<serde_json::Value>();
        let mut contents: Vec<_> = letters.map(|letter| letter.unwrap()["content"].to_string()).collect();
        contents.sort();
        assert_eq!(contents, [r#""2,b,many""#, r#""3,c,-1""#]);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn the_connectors_of_6a97d1f_work_and_report_their_flags_through_a_wrapper() {
        let (dir, server) = (tempdir().unwrap(), Postgres::start_with(&[("wal_level", "logical"), ("fsync", "off")]));
        server.sql(
            "CREATE TABLE orders (id bigint PRIMARY KEY, country text, cents bigint);
             ALTER TABLE orders REPLICA IDENTITY FULL;
             CREATE TABLE refunds (id bigint PRIMARY KEY REFERENCES orders, country text, cents bigint);
             INSERT INTO orders VALUES (1, 'de', 5), (2, 'fr', 0);
             CREATE PUBLICATION shop FOR TABLE orders;
             CREATE DATABASE mirror;
             \\connect mirror
             CREATE TABLE orders (id bigint PRIMARY KEY, country text, cents bigint, note text)",
        );
        run(env!("CARGO_BIN_EXE_connectors-6a97d1f"), &dir, &server.url()).await;
        assert_eq!(server.sql("SELECT * FROM refunds"), "1|de|5");
        assert_eq!(server.sql("\\connect mirror\nSELECT * FROM orders ORDER BY id"), "1|de|5|\n2|fr|0|");
        assert!(matches!(&files(&dir, "lake/orders/country=fr")[..], [file] if file.ends_with(b"PAR1")));
    }

    #[test]
    fn the_readme_job_of_e223ad2_stores_rows_and_has_its_commands() {
        let dir = tempdir().unwrap();
        let server = Postgres::start();
        let url = server.url();
        let job =
            |arguments| run_embedded(env!("CARGO_BIN_EXE_readme-e223ad2"), arguments, &dir, &[("DATABASE_URL", &url)]);
        let ids = || server.sql("SELECT string_agg(id::text, ' ' ORDER BY id) FROM orders");
        server
            .sql("CREATE TABLE orders (id bigint, customer text, cents bigint CONSTRAINT positive CHECK (cents > 0))");
        fs::write(dir.path().join("orders.csv"), "id,customer,cents\n1,a,5\n2,b,-1\n3,c,6\n").unwrap();
        job(&[]);
        assert_eq!(server.sql("SELECT * FROM orders ORDER BY id"), "1|a|5\n3|c|6");
        assert!(job(&["status"]).contains("orders.csv"));

        server.sql("ALTER TABLE orders DROP CONSTRAINT positive");
        job(&["redrive", "rejects", "--yes"]);
        assert_eq!(ids(), "1 2 3");

        job(&["seek", "--to", "4", "--yes", "--reason", "a test"]);
        job(&["run"]);
        assert_eq!(ids(), "1 2 3 3");

        server.sql("TRUNCATE orders");
        job(&["reset", "--yes"]);
        job(&[]);
        assert_eq!(ids(), "1 2 3");
    }

    #[test]
    fn the_readme_job_of_f88eb99_loads_a_new_file_under_the_same_name() {
        let (dir, server) = (tempdir().unwrap(), Postgres::start());
        let url = server.url();
        let job =
            |arguments| run_embedded(env!("CARGO_BIN_EXE_readme-f88eb99"), arguments, &dir, &[("DATABASE_URL", &url)]);
        server.sql("CREATE TABLE orders (id bigint, customer text, cents bigint CHECK (cents > 0))");
        for rows in ["1,a,5\n2,b,-1\n", "3,c,6\n"] {
            fs::write(dir.path().join("orders.csv"), format!("id,customer,cents\n{rows}")).unwrap();
            job(&["seek", "--to", "next", "--yes"]);
            job(&[]);
        }
        assert_eq!(server.sql("SELECT * FROM orders ORDER BY id"), "1|a|5\n3|c|6");
        let letter: serde_json::Value = serde_json::from_slice(&files(&dir, "rejects").concat()).unwrap();
        assert_eq!(letter["content"], "2,b,-1");
    }

    #[test]
    fn the_readme_job_of_fc7afd28_takes_its_name_in_a_command() {
        let (dir, server) = (tempdir().unwrap(), Postgres::start());
        let url = server.url();
        let job =
            |arguments| run_embedded(env!("CARGO_BIN_EXE_readme-fc7afd28"), arguments, &dir, &[("DATABASE_URL", &url)]);
        server.sql("CREATE TABLE orders (id bigint, customer text, cents bigint)");
        fs::write(dir.path().join("orders.csv"), "id,customer,cents\n1,a,5\n2,b,many\n").unwrap();
        job(&[]);
        job(&["--job", "orders", "seek", "--to", "start", "--yes"]);
        job(&[]);
        assert_eq!(server.sql("SELECT * FROM orders"), "1|a|5\n1|a|5");
    }

    #[test]
    fn the_readme_job_and_the_sqlx_handler_of_38e495b8_apply_each_row_once() {
        let dir = tempdir().unwrap();
        let server = Postgres::start();
        server.sql(
            "CREATE TABLE orders (id bigint, customer text, cents bigint);
             CREATE TABLE balances AS SELECT 'a' AS customer, 0::bigint AS cents;
             CREATE TABLE rejects (position text, content text, reason text)",
        );
        fs::write(dir.path().join("orders.csv"), "id,customer,cents\n1,a,5\n2,b,many\n").unwrap();
        fs::write(dir.path().join("payments.csv"), "customer,cents\na,5\nb,1\na,6\n").unwrap();
        let variables = [("DATABASE_URL", &*server.url())];
        for _ in 0..2 {
            run_embedded(env!("CARGO_BIN_EXE_readme-38e495b8"), &[], &dir, &variables);
            run_embedded(env!("CARGO_BIN_EXE_features-38e495b8"), &["sqlx"], &dir, &variables);
        }
        assert_eq!(server.sql("SELECT * FROM orders"), "1|a|5");
        assert_eq!(server.sql("SELECT * FROM balances; SELECT content FROM rejects"), "a|11\nb,1");
    }

    #[test]
    fn the_readme_job_and_the_sql_sinks_of_ad0744ae_apply_each_row_once() {
        let dir = tempdir().unwrap();
        let server = Postgres::start();
        server.sql(
            "CREATE TABLE orders (id bigint, customer text, cents bigint);
             CREATE TABLE balances AS SELECT 'a' AS customer, 0::bigint AS cents;
             CREATE TABLE progress AS SELECT 1::bigint AS cursor;
             CREATE TABLE amounts (cents bigint CHECK (cents > 0));
             CREATE TABLE rejects (position text, content text, reason text, job text)",
        );
        fs::write(dir.path().join("orders.csv"), "id,customer,cents\n1,a,5\n2,b,many\n").unwrap();
        fs::write(dir.path().join("amounts.csv"), "cents\n5\n-1\n6\n").unwrap();
        for last_event in ["3", "5"] {
            let variables = [("DATABASE_URL", &*server.url()), ("LAST_EVENT", last_event)];
            run_embedded(env!("CARGO_BIN_EXE_readme-ad0744ae"), &[], &dir, &variables);
            run_embedded(env!("CARGO_BIN_EXE_features-ad0744ae"), &["sql"], &dir, &variables);
            run_embedded(env!("CARGO_BIN_EXE_features-ad0744ae"), &["driver"], &dir, &variables);
            assert_eq!(server.sql("SELECT * FROM progress"), last_event);
        }
        assert_eq!(server.sql("SELECT * FROM orders"), "1|a|5");
        // The events 2 to 5.
        assert_eq!(server.sql("SELECT * FROM balances"), "a|14");
        assert_eq!(server.sql("SELECT * FROM amounts ORDER BY cents"), "5\n6");
        assert_eq!(server.sql("SELECT job, content FROM rejects"), "amounts|-1");
    }

    #[test]
    fn the_routed_job_and_the_cutover_of_f88eb99_need_no_disk() {
        let dir = tempdir().unwrap();
        let server = Postgres::start_with(&[("wal_level", "logical"), ("fsync", "off")]);
        server.sql(
            "CREATE TABLE orders (id bigint PRIMARY KEY, version bigint NOT NULL, cents bigint);
             CREATE TABLE refunds (order_id bigint, cents bigint);
             CREATE PUBLICATION shop FOR TABLE orders;
             CREATE DATABASE mirror",
        );
        let sales = r#"{"id":1,"version":1,"cents":5}
            {"id":2,"version":2,"cents":0}
            {"id":2,"version":1,"cents":6}
            {"order_id":1,"cents":3}"#;
        fs::write(dir.path().join("sales.jsonl"), format!("{sales}\n")).unwrap();
        for _ in 0..2 {
            let variables = [("DATABASE_URL", &*server.url())];
            run_embedded(env!("CARGO_BIN_EXE_features-f88eb99"), &["postgres"], &dir, &variables);
        }
        assert_eq!(server.sql("SELECT * FROM orders; SELECT * FROM refunds"), "1|1|5\n1|3");
        assert_eq!(server.sql("\\connect mirror\nSELECT * FROM orders"), "1|1|5");
    }

    #[test]
    fn the_arrow_batches_and_the_mirror_of_e223ad2_keep_their_rows() {
        let dir = tempdir().unwrap();
        let server = Postgres::start_with(&[("wal_level", "logical"), ("fsync", "off")]);
        server.sql(
            "CREATE TABLE orders (id bigint PRIMARY KEY, customer text, cents bigint NOT NULL CHECK (cents > 0));
             CREATE PUBLICATION shop FOR TABLE orders;
             CREATE DATABASE mirror",
        );
        run_embedded(env!("CARGO_BIN_EXE_features-e223ad2"), &["postgres"], &dir, &[("DATABASE_URL", &server.url())]);
        assert_eq!(server.sql("SELECT * FROM orders ORDER BY id"), "1|René|5\n4||6");
        assert_eq!(server.sql("\\connect mirror\nSELECT * FROM orders ORDER BY id"), "1|René|5\n4||6");
    }
}
