//! The hooks behind a job's commands and lag metrics.

use ratified::job::{DeadLetter, Relocate, Source};
use ratified_servers::Postgres;

use super::reader::*;

/// Returns the preview, if there was a change to accept.
async fn accept(server: &Postgres, reader: &mut Reader) -> Option<String> {
    let moved = source(server).relocate(&Relocate::PastLoss, reader.position.as_ref()).await.unwrap()?;
    assert!(!moved.repeats);
    reader.position = moved.position;
    Some(moved.effect)
}

#[tokio::test]
async fn accept_passes_the_change_that_stopped_the_job_and_no_later_one() {
    let server = server(&format!("{TABLE} CREATE TABLE u (id int); CREATE TABLE w (id int)"));
    let mut reader = Reader::after_snapshot(&server).await;
    server.sql("INSERT INTO t VALUES (1)");
    assert_eq!(accept(&server, &mut reader).await, None);
    for (change, named, later, later_named) in [
        ("ALTER TABLE t ADD a int", "\"a\" was added", "ALTER TABLE t ADD b int", "\"b\" was added"),
        ("ALTER PUBLICATION p ADD TABLE u", "public.u joined", "ALTER PUBLICATION p ADD TABLE w", "public.w joined"),
    ] {
        for (sql, expected) in [(change, named), (later, later_named)] {
            server.sql(sql);
            reader.fails(source(&server), expected).await;
            assert!(accept(&server, &mut reader).await.unwrap().contains(expected));
        }
        assert_eq!(accept(&server, &mut reader).await, None);
        server.sql("INSERT INTO t SELECT max(id) + 1 FROM t");
        reader.run(source(&server)).await.unwrap();
        assert!(serde_json::to_value(&reader.position).unwrap().get("accepted").is_none());
    }
    assert_eq!(reader.ids(), [1, 2, 3]);
}

#[tokio::test]
async fn release_drops_only_a_slot_that_the_position_vouches_for() {
    let server = server(TABLE);
    let earlier = Reader::after_snapshot(&server).await;
    assert!(source(&server).retire().await.unwrap());
    let owner = Reader::after_snapshot(&server).await;
    for (position, left) in [(None, "s"), (earlier.position, "s"), (owner.position.clone(), ""), (owner.position, "")] {
        let mut resetting = source(&server);
        let error = resetting.relocate(&Relocate::Start, position.as_ref()).await.unwrap_err();
        assert!(error.to_string().contains("cannot seek") && error.to_string().contains("`reset`"), "{error}");
        resetting.release(position.as_ref()).await.unwrap();
        assert_eq!(server.sql("SELECT slot_name FROM pg_replication_slots"), left);
    }
    let error = source(&server).parse_letter(&DeadLetter::new("", "{}", "")).await.unwrap_err();
    assert!(error.to_string().contains("overwrite later changes"), "{error}");
}

#[tokio::test]
async fn lag_counts_from_the_commit_however_far_the_source_has_read() {
    let server = server(TABLE);
    let mut running = source(&server).until_caught_up(true);
    let probe = running.lag_probe().unwrap();
    assert_eq!(probe.lag(None).await.unwrap().lag_bytes, None);
    let mut reader = Reader::after_snapshot(&server).await;
    let committed = reader.position.clone();
    server.sql("INSERT INTO t SELECT n, repeat('x', 1000) FROM generate_series(1, 500) AS n");
    assert!(probe.lag(None).await.unwrap().lag_bytes > Some(500_000));
    reader.resume(&mut running).await.unwrap();
    reader.finish(&mut running).await.unwrap();
    assert!(probe.lag(committed.as_ref()).await.unwrap().lag_bytes > Some(500_000));
    assert!(probe.lag(reader.position.as_ref()).await.unwrap().lag_bytes.unwrap() < 100_000);
}
