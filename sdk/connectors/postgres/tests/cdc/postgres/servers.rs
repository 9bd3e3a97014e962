//! Standbys, failover, and the job's effect on its source.

use std::time::Duration;

use ratified_servers::Postgres;

use super::reader::*;

const SETTINGS: [(&str, &str); 3] = [("wal_level", "logical"), ("fsync", "off"), ("hot_standby_feedback", "on")];

#[tokio::test]
async fn the_slot_follows_a_promoted_standby_on_postgres18() {
    let mut primary = Postgres::start_18(&SETTINGS);
    let standby = primary.standby();
    primary.sql(&format!("{TABLE} INSERT INTO t VALUES (1); SELECT pg_create_physical_replication_slot('standby')"));
    standby.sql(
        "ALTER SYSTEM SET primary_slot_name = 'standby'; ALTER SYSTEM SET sync_replication_slots = on; SELECT \
         pg_reload_conf()",
    );
    primary.sql("ALTER SYSTEM SET synchronized_standby_slots = 'standby'; SELECT pg_reload_conf()");
    let url = primary.url_with(&standby);
    let mut reader = Reader::default();
    until(async || {
        primary.sql("SELECT pg_log_standby_snapshot()");
        reader.run(source_at(&url)).await.unwrap();
        standby.sql("SELECT synced AND NOT temporary FROM pg_replication_slots") == "t"
    })
    .await;
    primary.sql("INSERT INTO t VALUES (2)");
    reader.run(source_at(&url)).await.unwrap();
    primary.fail_over_to(&standby);
    standby.sql("INSERT INTO t VALUES (3)");
    reader.run(source_at(&url)).await.unwrap();
    assert_eq!(reader.ids(), [1, 2, 3]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standby_is_a_source_before_and_after_its_promotion_on_postgres18() {
    let mut primary = Postgres::start_18(&SETTINGS);
    primary.sql(&format!("{TABLE} INSERT INTO t VALUES (1)"));
    let standby = primary.standby();
    let mut reader = Reader::default();
    let mut running = source(&standby);
    // An idle primary does not log the record that a new slot waits for.
    tokio::select! {
        resumed = reader.resume(&mut running) => resumed.unwrap(),
        () = until(async || primary.sql("SELECT pg_log_standby_snapshot()").is_empty()) => unreachable!(),
    }
    primary.sql("INSERT INTO t VALUES (2)");
    until(async || !reader.step(&mut running).await.unwrap() && reader.ids() == [1, 2]).await;
    primary.fail_over_to(&standby);
    standby.sql("INSERT INTO t VALUES (3)");
    until(async || !reader.step(&mut running).await.unwrap() && reader.ids() == [1, 2, 3]).await;
    drop(running);
    standby.sql("INSERT INTO t VALUES (4)");
    reader.run(source(&standby)).await.unwrap();
    assert_eq!(reader.ids(), [1, 2, 3, 4]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_job_is_never_a_synchronous_standby_and_still_releases_wal() {
    let server = server(TABLE);
    let mut reader = Reader::after_snapshot(&server).await;
    let _standby = server.standby();
    server.sql("ALTER SYSTEM SET synchronous_standby_names = 'ANY 1 (*)'; SELECT pg_reload_conf()");
    let mut running = source(&server);
    reader.resume(&mut running).await.unwrap();
    let end = server.sql("INSERT INTO t VALUES (1); SELECT pg_current_wal_lsn()");
    let reported = "SELECT concat(write_lsn >= pg_current_wal_flush_lsn(), flush_lsn, sync_state) FROM \
        pg_stat_replication WHERE application_name = 'ratified-cdc'";
    until(async || {
        !reader.step(&mut running).await.unwrap() && reader.ids() == [1] && server.sql(reported) == "tasync"
    })
    .await;
    drop(running);
    reader.run(source(&server)).await.unwrap();
    assert_eq!(
        server.sql(&format!("SELECT confirmed_flush_lsn >= '{end}' FROM pg_replication_slots WHERE slot_name = 's'")),
        "t"
    );
}

#[tokio::test]
async fn a_quiet_publication_is_not_described_again() {
    let server =
        server(&format!("{TABLE} CREATE TABLE other (n int); ALTER DATABASE postgres SET log_statement = 'all'"));
    let mut reader = Reader::after_snapshot(&server).await;
    let mut running = source(&server);
    reader.resume(&mut running).await.unwrap();
    let descriptions = || server.log().matches("AS is_created_in_place").count();
    let before = descriptions();
    for id in 0..3 {
        server.sql(&format!("INSERT INTO other VALUES (1); ANALYZE; INSERT INTO t VALUES ({id})"));
        until(async || !reader.step(&mut running).await.unwrap() && reader.ids().contains(&id)).await;
    }
    assert!(before > 0 && descriptions() == before);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_waits_longer_than_the_timeout_for_an_open_transaction() {
    let server = server(TABLE);
    let (client, connection) =
        ratified_postgres::tokio_postgres::connect(&server.url(), ratified_postgres::tokio_postgres::NoTls)
            .await
            .unwrap();
    tokio::spawn(connection);
    client.batch_execute("BEGIN; INSERT INTO t VALUES (1)").await.unwrap();
    let mut reader = Reader::default();
    let (read, ()) = tokio::join!(reader.run(with_short_timeout(&server)), async {
        until(async || server.sql("SELECT count(*) FROM pg_locks WHERE NOT granted") == "1").await;
        // Outlasts the source's timeout of five seconds.
        tokio::time::sleep(Duration::from_secs(6)).await;
        client.batch_execute("COMMIT").await.unwrap();
    });
    read.unwrap();
    assert_eq!(reader.ids(), [1]);
}

#[tokio::test]
async fn a_full_identity_is_not_advised_where_it_would_fail_updates() {
    let listed =
        server("CREATE TABLE t (id int PRIMARY KEY, v text, secret text); CREATE PUBLICATION p FOR TABLE t (id, v)");
    let error = Reader::default().fails(source(&listed).whole_rows(true), "has a column list").await;
    assert!(!error.contains("ALTER TABLE"), "{error}");
}

#[tokio::test]
async fn whole_rows_need_generated_columns_to_be_published_on_postgres18() {
    let newer = Postgres::start_18(&SETTINGS);
    newer.sql(&format!("{TABLE} ALTER TABLE t ADD n int GENERATED ALWAYS AS (length(v)) STORED"));
    Reader::default().fails(source(&newer).whole_rows(true), "publish_generated_columns = stored").await;
}
