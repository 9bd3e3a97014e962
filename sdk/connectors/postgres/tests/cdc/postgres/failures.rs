//! Failures of the slot, the server and the connection.

use ratified::job::{Relocate, Source};
use ratified_postgres::spi::CdcPosition;
use ratified_servers::{Cutter, cutter::Side};

use super::reader::*;

#[tokio::test]
async fn an_advanced_missing_or_recreated_slot_stops_the_job() {
    let server = server(TABLE);
    let mut reader = Reader::after_snapshot(&server).await;
    released(&server).await;
    let moved = server
        .sql("INSERT INTO t VALUES (1); SELECT end_lsn FROM pg_replication_slot_advance('s', pg_current_wal_lsn())");
    let own = reader.position.as_ref().unwrap().lsn();
    reader.fails(source(&server), &format!("is at {moved}, after the job's position {own}")).await;
    assert!(source(&server).retire().await.unwrap());
    reader.fails(source(&server), "does not exist").await;
    assert!(!source(&server).retire().await.unwrap());
    server.sql("SELECT pg_create_logical_replication_slot('s', 'pgoutput')");
    reader.fails(source(&server), "recreated").await;
}

#[tokio::test]
async fn a_slot_that_lost_its_wal_stops_the_job() {
    let server = server(TABLE);
    let mut reader = Reader::after_snapshot(&server).await;
    server.sql("ALTER SYSTEM SET max_slot_wal_keep_size = 0; SELECT pg_reload_conf()");
    let write = "TRUNCATE t; SELECT pg_switch_wal(); CHECKPOINT; SELECT wal_status FROM pg_replication_slots";
    until(async || server.sql(write).ends_with("lost")).await;
    reader.fails(source(&server), "lost its WAL (see max_slot_wal_keep_size)").await;
    let mut resetting = source(&server);
    reader.position =
        resetting.relocate(&Relocate::PastLoss, reader.position.as_ref()).await.unwrap().unwrap().position;
    reader.run(source(&server)).await.unwrap();
    assert_eq!(server.sql("SELECT wal_status FROM pg_replication_slots"), "reserved");
    resetting.release(reader.position.as_ref()).await.unwrap();
    assert_eq!(server.sql("SELECT count(*) FROM pg_replication_slots"), "0");
}

#[tokio::test]
async fn a_server_crash_repeats_nothing() {
    let mut server = server(TABLE);
    let mut reader = Reader::after_snapshot(&server).await;
    for id in [1, 3] {
        server.sql(&format!("INSERT INTO t VALUES ({id}); INSERT INTO t VALUES ({id} + 1)"));
        reader.run(source(&server)).await.unwrap();
        server.kill();
        assert!(reader.run(source(&server)).await.unwrap_err().is_temporary());
        server.start_again();
    }
    reader.run(source(&server)).await.unwrap();
    assert_eq!(reader.ids(), [1, 2, 3, 4]);
}

#[tokio::test]
async fn a_restored_forked_or_different_server_is_rejected() {
    let mut server = server(TABLE);
    let mut early = Reader::after_snapshot(&server).await;
    server.kill();
    let mut restored = server.duplicate();
    let mut forked = server.duplicate();
    server.start_again();
    server.sql("SELECT pg_switch_wal(); INSERT INTO t VALUES (1)");
    let mut late = early.clone();
    late.run(source(&server)).await.unwrap();
    let overtake = "INSERT INTO t VALUES (2); SELECT pg_switch_wal(); INSERT INTO t VALUES (3); SELECT pg_switch_wal()";

    restored.start_again();
    late.fails(source(&restored), "its WAL ends at").await;
    restored.sql(overtake);
    for _ in 0..2 {
        late.fails(source(&restored), "different transactions").await;
    }

    std::fs::write(forked.dir().join("data/standby.signal"), "").unwrap();
    forked.start_again();
    late.fails(source(&forked), "is a standby").await;
    forked.sql(&format!("SELECT pg_promote(); {overtake}"));
    late.fails(source(&forked), "timeline 2 forked before").await;
    early.run(source(&forked)).await.unwrap();
    assert_eq!((early.ids(), late.ids()), (vec![2, 3], vec![1]));

    // Test clusters are copies of one template, and share their identifier.
    let mut position = serde_json::to_value(&late.position).unwrap();
    position["system"] = 1.into();
    late.position = Some(serde_json::from_value::<CdcPosition>(position).unwrap());
    late.fails(source(&server), "system identifier 1").await;
}

#[tokio::test]
async fn a_broken_connection_is_reopened_at_a_boundary_and_ends_the_run_inside_a_transaction() {
    let server = server(TABLE);
    let proxy = Cutter::start(server.address());
    let mut reader = Reader::after_snapshot(&server).await;
    let mut running = source_at(&server.url_at(proxy.address()));
    reader.resume(&mut running).await.unwrap();
    for id in 1..=2 {
        server.sql(&format!("INSERT INTO t VALUES ({id})"));
        until(async || !reader.step(&mut running).await.unwrap() && reader.committed.len() == id).await;
        if id == 1 {
            proxy.cut();
        }
    }
    drop(running);
    server.sql("INSERT INTO t SELECT n, repeat('x', 1000) FROM generate_series(3, 1000) AS n");
    // The dropped source may still be connected to the first proxy, and would then use up the cut.
    proxy.cut();
    let proxy = Cutter::start(server.address());
    proxy.cut_after(Side::Server, 500_000);
    assert!(reader.run(source_at(&server.url_at(proxy.address()))).await.unwrap_err().is_temporary());
    assert_eq!(reader.ids(), [1, 2]);
    reader.run(source(&server)).await.unwrap();
    assert_eq!(reader.ids(), (1..=1000).collect::<Vec<_>>());
}

#[tokio::test]
async fn an_old_owner_is_awaited_and_then_named() {
    let server = server(TABLE);
    let mut reader = Reader::after_snapshot(&server).await;
    let mut old = source(&server);
    reader.resume(&mut old).await.unwrap();
    let remedy = server.sql("SELECT format('pg_terminate_backend(%s)', active_pid) FROM pg_replication_slots");
    let (run, retired) = tokio::join!(reader.run(with_short_timeout(&server)), with_short_timeout(&server).retire());
    for error in [run.unwrap_err(), retired.unwrap_err()] {
        assert!(error.to_string().contains(&remedy), "{error}");
    }
    let (run, ()) = tokio::join!(reader.run(source(&server)), async {
        until(async || server.sql("SELECT count(*) FROM pg_stat_replication") == "2").await;
        drop(old);
    });
    run.unwrap();
}

#[tokio::test]
async fn slot_creation_names_the_prepared_transaction_that_blocks_it() {
    let server = server(&format!("{TABLE} BEGIN; INSERT INTO t VALUES (1); PREPARE TRANSACTION 'other-job'"));
    let error = with_short_timeout(&server).seek(None).await.unwrap_err();
    assert!(error.is_temporary() && error.to_string().contains("prepared transaction 'other-job'"), "{error}");
    server.sql("COMMIT PREPARED 'other-job'");
    assert_eq!(Reader::after_snapshot(&server).await.ids(), [1]);
}
