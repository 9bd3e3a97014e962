//! The snapshot, the handover, boundaries and WAL retention.

use std::time::Duration;

use ratified::job::Source;
use ratified_postgres::{
    cdc::Operation,
    tokio_postgres::{self, NoTls},
};
use ratified_servers::Cutter;

use super::reader::*;

#[tokio::test]
async fn the_handover_has_no_gap_or_overlap_under_concurrent_writes() {
    let server = server(TABLE);
    let (client, connection) = tokio_postgres::connect(&server.url(), NoTls).await.unwrap();
    tokio::spawn(connection);
    let (stop, stopped) = tokio::sync::oneshot::channel();
    let writer = tokio::spawn(async move {
        while stopped.is_empty() {
            client.batch_execute("INSERT INTO t SELECT count(*) FROM t").await.unwrap();
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    });
    // An abandoned snapshot leaves the slot before the next one.
    source(&server).seek(None).await.unwrap();
    let mut reader = Reader::after_snapshot(&server).await;
    stop.send(()).unwrap();
    writer.await.unwrap();
    reader.run(source(&server)).await.unwrap();
    let count: i64 = server.sql("SELECT count(*) FROM t").parse().unwrap();
    assert_eq!(reader.ids(), (0..count).collect::<Vec<_>>());
    assert_eq!(reader.committed[0].operation(), Operation::Snapshot);
    assert!(reader.committed.is_sorted_by(|a, b| (a.commit_lsn(), a.index()) < (b.commit_lsn(), b.index())));
}

#[tokio::test]
async fn a_table_rewritten_before_it_is_locked_restarts_the_snapshot() {
    let server = server(&format!("{TABLE} INSERT INTO t VALUES (1)"));
    let proxy = Cutter::start(server.address());
    let mut reader = Reader::default();
    proxy.hold_from("DROP_REPLICATION_SLOT");
    let (result, ()) = tokio::join!(reader.run(source_at(&server.url_at(proxy.address()))), async {
        until(async || proxy.is_holding()).await;
        server.sql("ALTER TABLE t ALTER id TYPE int USING id + 1");
        proxy.deliver();
    });
    result.unwrap();
    assert_eq!(reader.ids(), [2]);
}

#[tokio::test]
async fn boundaries_fall_only_between_transactions() {
    let server = server(&format!("{TABLE} INSERT INTO t SELECT generate_series(1, 250)"));
    let mut reader = Reader::default();
    let mut source = source(&server).until_caught_up(true);
    reader.resume(&mut source).await.unwrap();
    let ends = [0, 250, 251, 350, 450, 551, 552, 900, 903];
    for pair in ends[1..].windows(2) {
        let insert = format!("INSERT INTO t SELECT generate_series({} + 1, {})", pair[0], pair[1]);
        server.sql(&format!("SET synchronous_commit = off; BEGIN; {insert}; ROLLBACK; {insert}"));
    }
    until(async || {
        let has_ended = reader.step(&mut source).await.unwrap();
        assert!(ends.contains(&reader.committed.len()), "{}", reader.committed.len());
        assert!(reader.open.iter().all(|change| change.commit_lsn() == reader.open[0].commit_lsn()));
        has_ended
    })
    .await;
    assert_eq!(reader.ids(), (1..=903).collect::<Vec<_>>());
}

#[tokio::test]
async fn a_quiet_publication_releases_wal_without_losing_an_open_transaction() {
    let server = server(TABLE);
    let mut reader = Reader::after_snapshot(&server).await;
    let mut running = source(&server);
    reader.resume(&mut running).await.unwrap();
    server.sql("BEGIN; INSERT INTO t VALUES (1); PREPARE TRANSACTION 'open'");
    let end = server.sql("CREATE TABLE other AS SELECT generate_series(1, 1000); SELECT pg_current_wal_lsn()");
    let is_confirmed = format!("SELECT confirmed_flush_lsn >= '{end}' FROM pg_replication_slots");
    until(async || !reader.step(&mut running).await.unwrap() && server.sql(&is_confirmed) == "t").await;
    server.sql("COMMIT PREPARED 'open'");
    reader.resume(&mut running).await.unwrap();
    let is_released = format!("CHECKPOINT; SELECT restart_lsn >= '{end}' FROM pg_replication_slots");
    until(async || !reader.step(&mut running).await.unwrap() && server.sql(&is_released) == "t").await;
    assert_eq!(reader.ids(), [1]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_blocked_job_stays_connected_reports_retained_wal_and_lets_the_server_shut_down() {
    let metrics = metrics_exporter_prometheus::PrometheusBuilder::new().install_recorder().unwrap();
    let mut server = server(TABLE);
    let mut reader = Reader::after_snapshot(&server).await;
    let mut blocked = source(&server);
    reader.resume(&mut blocked).await.unwrap();
    server.sql("INSERT INTO t SELECT n, repeat('x', 1500) FROM generate_series(1, 700) AS n");
    let start = blocked.position().lsn();
    until(async || blocked.read(1000).await.is_ok() && blocked.position().lsn().as_u64() > start.as_u64() + 1_000_000)
        .await;
    let has_replied = format!("SELECT reply_time > '{}' FROM pg_stat_replication", server.sql("SELECT now()"));
    until(async || server.sql(&has_replied) == "t").await;
    assert_eq!(server.sql(&format!("SELECT confirmed_flush_lsn <= '{start}' FROM pg_replication_slots")), "t");
    let retained =
        |line: &str| line.strip_prefix("ratified_sdk_cdc_retained_wal_bytes{slot=\"s\"} ")?.parse::<f64>().ok();
    until(async || metrics.render().lines().find_map(retained) > Some(1e6)).await;
    server.shut_down();
}
