//! The query source's hooks for `seek`, `accept` and the lag metrics.

use std::time::{Duration, UNIX_EPOCH};

use ratified::{
    job::{DeadLetter, Relocate, Source},
    spi::SourceHooks as _,
};
use ratified_postgres::{PostgresSource, spi::PostgresPosition};
use ratified_servers::Postgres;

use crate::source::{read_all, source};

/// Rows 10 to 50, at as many seconds after the epoch.
const TABLE: &str = "DROP TABLE IF EXISTS t; \
     CREATE TABLE t AS SELECT id, to_timestamp(id) AS at, id::text AS note FROM generate_series(10, 50, 10) AS id";

fn server() -> Postgres {
    let server = Postgres::start_with(&[("fsync", "off")]);
    server.sql(TABLE);
    server
}

async fn after(mut source: PostgresSource<String>, rows: usize) -> PostgresPosition {
    source.seek(None).await.unwrap();
    source.read(rows).await.unwrap();
    source.position()
}

async fn rest(mut source: PostgresSource<String>, position: Option<&PostgresPosition>) -> String {
    source.seek(position).await.unwrap();
    read_all(&mut source, 9).await.unwrap().join(" ")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_seek_reports_how_many_rows_it_skips_or_repeats() {
    let server = server();
    let new = || source(&server, "TABLE t", "at").then_by("id").unwrap();
    let committed = after(new(), 2).await;
    let time = |seconds| Relocate::Time(UNIX_EPOCH + Duration::from_secs(seconds));
    for (request, effect, expected) in [
        (Relocate::Start, "repeats 2 rows", "10 20 30 40 50"),
        (Relocate::End, "skips 3 rows", ""),
        (time(5), "repeats 2 rows", "10 20 30 40 50"),
        (time(20), "repeats 1 row", "20 30 40 50"),
        (time(31), "skips 1 row", "40 50"),
        (Relocate::At("1970-01-01 00:00:45+00, 0".to_owned()), "skips 2 rows", "50"),
    ] {
        let moved = new().relocate(&request, Some(&committed)).await.unwrap().unwrap();
        assert_eq!((moved.effect.as_str(), moved.repeats), (effect, effect.starts_with("repeats")));
        server.sql("VACUUM FULL t");
        assert_eq!(rest(new(), moved.position.as_ref()).await, expected, "{request:?}");
    }
    assert_eq!(new().relocate(&Relocate::Start, None).await.unwrap(), None);
    let errors = [
        (new().relocate(&Relocate::At("7".to_owned()), None).await.map(drop), "a value for each"),
        (source(&server, "TABLE t", "id").relocate(&time(1), None).await.map(drop), "not a timestamp"),
        (new().parse_letter(&DeadLetter::new("", "", "")).await.map(drop), "give it a new position"),
    ];
    for (result, expected) in errors {
        assert!(result.unwrap_err().to_string().contains(expected), "{expected}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_accepted_loss_does_not_come_back_and_a_later_one_stops_the_source() {
    let server = server();
    for (change, query, fact) in [
        ("INSERT INTO t (id, note) VALUES (15, '15')", "TABLE t", "1 late row"),
        (
            "UPDATE t SET at = NULL; CREATE TABLE u AS TABLE t; DROP TABLE t; ALTER TABLE u RENAME TO t",
            "TABLE t",
            "replaced",
        ),
        ("", "SELECT id, note FROM t", "another query"),
    ] {
        server.sql(TABLE);
        let committed = after(source(&server, "TABLE t", "id"), 3).await;
        assert_eq!(
            source(&server, "TABLE t", "id").relocate(&Relocate::PastLoss, Some(&committed)).await.unwrap(),
            None
        );
        server.sql(change);
        let mut changed = source(&server, query, "id");
        assert!(changed.seek(Some(&committed)).await.unwrap_err().is_lost());
        let restarted = changed.relocate(&Relocate::Start, Some(&committed)).await.unwrap().unwrap();
        let all = server.sql("SELECT string_agg(note, ' ' ORDER BY id) FROM t");
        assert_eq!(rest(source(&server, query, "id"), restarted.position.as_ref()).await, all);
        let moved = changed.relocate(&Relocate::PastLoss, Some(&committed)).await.unwrap().unwrap();
        assert!(moved.effect.contains(fact), "{}", moved.effect);
        assert_eq!(changed.relocate(&Relocate::PastLoss, moved.position.as_ref()).await.unwrap(), None);
        changed.seek(moved.position.as_ref()).await.unwrap();
        assert_eq!(read_all(&mut changed, 9).await.unwrap(), ["40", "50"]);
        server.sql("INSERT INTO t (id, note) VALUES (45, 'late')");
        assert!(changed.read(9).await.unwrap_err().is_lost());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lag_counts_the_rows_after_the_commit() {
    let server = server();
    for (column, rows, lag, is_late) in [("id", 2, 3, None), ("at", 4, 1, Some(true)), ("at", 5, 0, Some(false))] {
        let new = || source(&server, "TABLE t", column);
        let measured = new().lag_probe().unwrap().lag(Some(&after(new(), rows).await)).await.unwrap();
        assert_eq!((measured.lag_records, measured.lag_time.map(|age| !age.is_zero())), (Some(lag), is_late));
    }
    assert_eq!(source(&server, "TABLE t", "id").lag_probe().unwrap().lag(None).await.unwrap().lag_records, Some(5));
}
