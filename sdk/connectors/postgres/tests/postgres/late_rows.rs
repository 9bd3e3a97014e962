//! Rows that become visible out of position order are delivered or reported, never skipped.

use std::time::Duration;

use ratified::job::{Read, Relocate, Source};
use ratified_servers::Postgres;

use crate::{
    connections::client,
    source::{default_source, read_all, source},
};

const TABLE: &str =
    "DROP TABLE IF EXISTS t, old; CREATE TABLE t (id bigserial, note text); ALTER TABLE t ALTER id DROP NOT NULL";

fn server() -> Postgres {
    let server = Postgres::start_with(&[("fsync", "off")]);
    server.sql(TABLE);
    server
}

fn records(notes: &[&str]) -> Read<String> {
    Read::Records(notes.iter().map(|note| (*note).to_owned()).collect())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_row_of_four_concurrent_writers_is_read_once_across_restarts() {
    let server = server();
    for writer in 0..4 {
        let client = client(&server.url()).await;
        tokio::spawn(async move {
            for row in 0..250 {
                let pause = (row * 7 + writer * 5) % 13;
                let insert = format!("INSERT INTO t DEFAULT VALUES; SELECT pg_sleep({pause} / 1000.0)");
                client.batch_execute(&insert).await.unwrap();
            }
        });
    }
    let mut all = Vec::new();
    let mut position = None;
    while all.last().is_none_or(|last| last != "1000") {
        let mut source = source(&server, "SELECT id, id::text AS note FROM t", "id").follow(true);
        source.seek(position.as_ref()).await.unwrap();
        for _ in 0..20 {
            if let Read::Records(records) = source.read(30).await.unwrap() {
                all.extend(records);
            }
        }
        position = Some(source.position());
    }
    assert_eq!(all, (1..=1000).map(|id| id.to_string()).collect::<Vec<_>>());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rows_wait_for_earlier_writers_but_not_for_later_ones() {
    let server = server();
    let slow = client(&server.url()).await;
    let later = client(&server.url()).await;
    // The reader needs no permission beyond SELECT.
    server.sql("CREATE ROLE reader; GRANT SELECT ON t TO reader; ALTER ROLE tester SET role = reader");
    let mut source = default_source(&server, "TABLE t", "id");
    source.seek(None).await.unwrap();
    slow.batch_execute("BEGIN; SELECT nextval('t_id_seq')").await.unwrap();
    later.batch_execute("INSERT INTO t (note) VALUES ('fast')").await.unwrap();
    assert_eq!(source.read(9).await.unwrap(), Read::Idle);
    later.batch_execute("BEGIN; INSERT INTO t (note) VALUES ('open')").await.unwrap();
    for step in ["INSERT INTO t VALUES (1, 'slow')", "PREPARE TRANSACTION 'slow'", "COMMIT PREPARED 'slow'"] {
        assert_eq!(source.read(9).await.unwrap(), Read::Idle, "before {step}");
        slow.batch_execute(step).await.unwrap();
    }
    assert_eq!(source.read(9).await.unwrap(), records(&["slow", "fast"]));
    assert_eq!(source.read(9).await.unwrap(), Read::End);
    let end = source.position();
    source.seek(None).await.unwrap();
    assert_eq!(read_all(&mut source, 1).await.unwrap(), ["slow", "fast"]);
    assert_eq!(source.position(), end);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_time_waits_for_a_transaction_that_has_not_written_yet() {
    let server = server();
    server.sql("CREATE TABLE events (at timestamptz DEFAULT now(), note text)");
    let slow = client(&server.url()).await;
    slow.batch_execute("BEGIN; SELECT 1").await.unwrap();
    server.sql("INSERT INTO events (note) VALUES ('fast')");
    server.sql("CREATE ROLE reader; GRANT SELECT ON events TO reader; ALTER ROLE tester SET role = reader");
    let mut source = default_source(&server, "TABLE events", "at");
    source.seek(None).await.unwrap();
    assert_eq!(source.read(9).await.unwrap(), Read::Idle);
    // The default lateness passes.
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(source.read(9).await.unwrap(), Read::Idle);
    slow.batch_execute("INSERT INTO events (note) VALUES ('slow'); COMMIT").await.unwrap();
    assert_eq!(read_all(&mut source, 9).await.unwrap(), ["slow", "fast"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lateness_covers_positions_assigned_before_the_insert() {
    let server = server();
    let explicit = source(&server, "TABLE t", "id").allowed_lateness(Duration::from_secs(1));
    let by_clock = default_source(&server, "SELECT * FROM t WHERE to_timestamp(id) < now()", "id").follow(true);
    for mut source in [explicit, by_clock] {
        server.sql("DELETE FROM t; INSERT INTO t VALUES (2, 'b')");
        source.seek(None).await.unwrap();
        assert_eq!(source.read(9).await.unwrap(), Read::Idle);
        server.sql("INSERT INTO t VALUES (1, 'a')");
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert_eq!(source.read(9).await.unwrap(), records(&["a", "b"]));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_row_that_would_be_skipped_stops_the_source_and_its_restart() {
    let server = server();
    let swap = "ALTER TABLE t RENAME TO old; CREATE TABLE t AS SELECT id, 'other' AS note FROM old";
    for (change, expected) in [
        ("INSERT INTO t VALUES (5000, 'y')", "two rows have the position \"5000\""),
        ("INSERT INTO t VALUES (NULL, 'y')", "has NULL"),
        ("INSERT INTO t VALUES (3002, 'y'), (4999, 'y')", "2 late row(s)"),
        (swap, "truncated or replaced"),
        (&format!("{swap} LIMIT 0"), "truncated or replaced"),
    ] {
        server.sql(&format!("{TABLE}; INSERT INTO t SELECT generate_series(2, 5000, 2), 'x'"));
        let new = || source(&server, "TABLE t", "id").follow(true);
        let mut running = new();
        running.seek(None).await.unwrap();
        while running.read(300).await.unwrap() != Read::Idle {}
        server.sql(&format!("{change}; INSERT INTO t VALUES (5001, 'z')"));
        let position = running.position();
        for error in [running.read(9).await.unwrap_err(), new().seek(Some(&position)).await.unwrap_err()] {
            assert!(error.to_string().contains(expected), "{change}: {error}");
        }
        assert_eq!(new().ignore_late_rows(true).seek(Some(&position)).await.is_ok(), expected.contains("late"));
        // `accept` passes neither a repeated position nor a NULL, so those rows must be corrected.
        let must_correct = expected.contains("two rows") || expected.contains("NULL");
        let mut accepting = new();
        assert_eq!(accepting.relocate(&Relocate::PastLoss, Some(&position)).await.is_err(), must_correct, "{change}");
        server.sql("DELETE FROM t WHERE id IS NULL OR (id = 5000 AND note = 'y')");
        let accepted = accepting.relocate(&Relocate::PastLoss, Some(&position)).await.unwrap();
        assert_eq!(accepted.is_none(), must_correct, "{change}");
        let position = accepted.map_or(Some(position), |accepted| accepted.position);
        accepting.seek(position.as_ref()).await.unwrap();
        assert_eq!(accepting.read(9).await.unwrap(), records(&["z"]));
        assert_eq!(accepting.read(9).await.unwrap(), Read::Idle);
    }
}
