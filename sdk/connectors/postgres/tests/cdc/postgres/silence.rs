//! Silent hosts, and the handover of the slot between copies of a job.

use std::{net::TcpListener, time::Duration};

use ratified::{
    job::{Job, JobBuilder, Source},
    spi::SourceHooks as _,
};
use ratified_postgres::{Database, MirrorSink, cdc::CdcSource};
use ratified_servers::{Cutter, Postgres, cutter::Side};

use super::reader::*;

/// More than the socket buffers hold.
const FILL: &str = "INSERT INTO t SELECT n, repeat('x', 1900) FROM generate_series(1, 20000) AS n";
const COPY_LOCKS: &str = "SELECT count(*) FROM pg_locks WHERE relation = 't'::regclass";
const HOLDER: &str = "SELECT active_pid FROM pg_replication_slots WHERE slot_name = 's'";

fn source_with_timeout(url: &str, seconds: u64) -> CdcSource {
    CdcSource::new(&Database::new(url).unwrap().timeout(Duration::from_secs(seconds)).unwrap(), "p", "s").unwrap()
}

#[tokio::test]
async fn capture_skips_a_silent_first_host() {
    let server = server(&format!("{TABLE} INSERT INTO t VALUES (1)"));
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = server.url().replace('@', &format!("@{},", silent.local_addr().unwrap()));
    let mut reader = Reader::default();
    reader.run(source_at(&format!("{url}&connect_timeout=1"))).await.unwrap();
    assert_eq!(reader.ids(), [1]);
}

async fn assert_snapshot_survives_a_pause(seconds: u64) {
    let server = server(&format!("{TABLE} {FILL}"));
    let mut source = with_short_timeout(&server).until_caught_up(true);
    let mut reader = Reader::default();
    reader.resume(&mut source).await.unwrap();
    tokio::time::sleep(Duration::from_secs(seconds)).await;
    assert_eq!(server.sql("SELECT wait_event FROM pg_stat_activity WHERE query LIKE 'COPY%'"), "ClientWrite");
    while !reader.step(&mut source).await.unwrap() {}
    assert_eq!(reader.committed.len(), 20_000);
    let guards = "SELECT count(*) FROM pg_stat_activity WHERE application_name LIKE 'ratified-cdc guard%'";
    until(async || server.sql(guards) == "0").await;
}

#[tokio::test]
async fn a_snapshot_waits_for_a_slow_sink_beyond_the_timeout() {
    assert_snapshot_survives_a_pause(7).await;
}

#[tokio::test]
async fn slow_a_snapshot_waits_for_a_slow_sink_beyond_the_tcp_user_timeout() {
    assert_snapshot_survives_a_pause(60).await;
}

#[tokio::test]
async fn the_server_ends_the_snapshot_of_a_silent_client() {
    let server = server(&format!("{TABLE} {FILL}"));
    let network = Cutter::start(server.address());
    let mut source = source_with_timeout(&server.url_at(network.address()), 5);
    source.seek(None).await.unwrap();
    until(async || server.sql("SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'") == "1").await;
    assert_eq!(server.sql(COPY_LOCKS), "1");
    network.hold(&[Side::Caller, Side::Server], "");
    // The client's thread stays blocked, so it closes no connection.
    let is_released = (0..1200).any(|_| {
        std::thread::sleep(Duration::from_millis(100));
        server.sql(COPY_LOCKS) == "0"
    });
    assert!(is_released);
}

#[tokio::test]
async fn a_snapshot_takes_no_lock_before_its_guard_runs() {
    let server = server(&format!("{TABLE} ALTER ROLE CURRENT_USER SET log_statement = 'all'"));
    source(&server).seek(None).await.unwrap();
    let log = server.log();
    let (before_lock, _) = log.split_once(r#"SELECT FROM ONLY "public"."t" LIMIT 0;"#).unwrap();
    assert!(before_lock.contains("PERFORM pg_terminate_backend"), "{log}");
}

#[tokio::test]
async fn a_disconnected_source_holds_no_slot_until_its_next_seek() {
    let server = server(TABLE);
    let mut reader = Reader::after_snapshot(&server).await;
    let mut source = source(&server).until_caught_up(true);
    reader.resume(&mut source).await.unwrap();
    source.disconnect();
    released(&server).await;
    source.check_position(reader.position.as_ref()).await.unwrap();
    assert_eq!(server.sql(HOLDER), "");
    server.sql("INSERT INTO t VALUES (1)");
    reader.resume(&mut source).await.unwrap();
    reader.finish(&mut source).await.unwrap();
    assert_eq!(reader.ids(), [1]);
}

fn target() -> Postgres {
    let target = Postgres::start_with(&[("fsync", "off")]);
    target.sql("CREATE TABLE t (id int PRIMARY KEY, v text)");
    target
}

fn mirror(source: CdcSource, target_url: &str) -> JobBuilder<CdcSource, MirrorSink> {
    let sink = MirrorSink::new(&Database::new(target_url).unwrap(), &source);
    let job = Job::named("mirror").source(source).sink(sink).state_in_destination();
    job.checkpoint_interval(Duration::from_millis(200)).stop_on_signals(false)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_successor_takes_the_slot_from_a_copy_that_is_stuck_in_its_sink() {
    let server = server(&format!("{TABLE} INSERT INTO t VALUES (0)"));
    let target = target();
    let network = Cutter::start(target.address());
    let old = tokio::spawn(mirror(source(&server), &target.url_at(network.address())).run());
    until(async || target.sql("SELECT count(*) FROM t") == "1" && !server.sql(HOLDER).is_empty()).await;
    network.hold(&[Side::Caller, Side::Server], "");
    server.sql(FILL);
    let successor = mirror(source(&server).until_caught_up(true), &target.url());
    let successor = tokio::spawn(successor.run());
    until(async || successor.is_finished()).await;
    successor.await.unwrap().unwrap();
    assert_eq!(target.sql("SELECT count(*) FROM t"), "20001");
    assert!(server.log().contains("terminating connection due to administrator command"));
    old.abort();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_does_not_take_the_slot_from_another_reader() {
    let server = server(TABLE);
    let target = target();
    mirror(source(&server).until_caught_up(true), &target.url()).run().await.unwrap();
    // It confirms nothing, so the job's position still matches the slot.
    let mut other = source(&server);
    other.seek(None).await.unwrap();
    until(async || other.read(BATCH).await.is_ok() && !server.sql(HOLDER).is_empty()).await;
    let holder = server.sql(HOLDER);

    let job = tokio::spawn(mirror(source_with_timeout(&server.url(), 4), &target.url()).run());
    let mut waiting = String::new();
    let labelled = "SELECT min(pid) FROM pg_locks WHERE locktype = 'advisory'";
    until(async || {
        waiting = server.sql(labelled);
        !waiting.is_empty() || job.is_finished()
    })
    .await;
    until(async || server.sql(labelled) != waiting || job.is_finished()).await;
    assert_eq!(server.sql(HOLDER), holder);
    job.abort();
}
