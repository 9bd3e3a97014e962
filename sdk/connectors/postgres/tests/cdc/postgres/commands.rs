//! The hooks behind a job's commands and lag metrics.

use std::{fs, path::Path};

use ratified::{
    job::{Command, CommandOptions, DeadLetter, JobBuilder, Relocate, Source},
    prelude::{FileSink, Job, JobExt as _},
    spi::SourceHooks as _,
};
use ratified_postgres::cdc::{CdcSource, Change};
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
    let recorder = metrics_exporter_prometheus::PrometheusBuilder::new().build_recorder();
    let recording = metrics::set_default_local_recorder(&recorder);
    assert!(probe.lag(None).await.unwrap().lag_bytes > Some(500_000));
    drop(recording);
    assert!(recorder.handle().render().contains("ratified_sdk_cdc_retained_wal_bytes{slot=\"s\"}"));
    reader.resume(&mut running).await.unwrap();
    reader.finish(&mut running).await.unwrap();
    assert!(probe.lag(committed.as_ref()).await.unwrap().lag_bytes > Some(500_000));
    assert!(probe.lag(reader.position.as_ref()).await.unwrap().lag_bytes.unwrap() < 100_000);
}

/// Logs each change as its operation and id. It fails on negative ids.
fn log(source: CdcSource, dir: &Path) -> JobBuilder<CdcSource, FileSink<String>> {
    let line = |change: Change| {
        let json = serde_json::to_value(&change)?;
        let id = json["after"]["id"].as_i64().unwrap_or(0);
        if id < 0 { Err("negative".into()) } else { Ok(format!("{}{id}", json["op"].as_str().unwrap())) }
    };
    let job =
        Job::named("log").source(source.until_caught_up(true)).try_map(line).sink(FileSink::json(dir.join("out")));
    job.dead_letters(FileSink::json(dir.join("rejects")))
        .state_dir(dir.join("state"))
        .stop_on_signals(false)
        .with_commands()
}

fn lines(dir: &Path) -> Vec<String> {
    let mut files =
        Vec::from_iter(fs::read_dir(dir).unwrap().map(|file| file.unwrap().path()).filter(|file| file.is_file()));
    files.sort();
    files
        .iter()
        .flat_map(|file| Vec::from_iter(fs::read_to_string(file).unwrap().lines().map(|line| line.replace('"', ""))))
        .collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_change_log_continues_after_its_slot_is_lost() {
    for (copies, expected) in [(true, "r1 t0 r1 r2 c3"), (false, "r1 c3")] {
        let server = server(&format!("{TABLE} INSERT INTO t VALUES (1)"));
        let dir = tempfile::tempdir().unwrap();
        let job = || log(source(&server).copy_tables(copies), dir.path());
        job().run().await.unwrap();
        source(&server).retire().await.unwrap();
        server.sql("INSERT INTO t VALUES (2)");
        let error = job().run().await.unwrap_err().to_string();
        assert_eq!(Vec::from_iter(error.split('`').skip(1).step_by(2)), ["accept"], "{error}");
        let report = job().execute(Command::Accept, CommandOptions::default()).await.unwrap();
        assert!(report.to_string().contains("gives up the changes from LSN"), "{report}");
        job().run().await.unwrap();
        server.sql("INSERT INTO t VALUES (3)");
        job().run().await.unwrap();
        assert_eq!(lines(&dir.path().join("out")).join(" "), expected);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn skip_passes_the_failing_changes_of_one_transaction_or_of_the_snapshot() {
    let server = server(&format!("{TABLE} INSERT INTO t VALUES (1), (-1), (2)"));
    let dir = tempfile::tempdir().unwrap();
    let job = || log(source(&server), dir.path());
    for (sql, letters) in
        [("SELECT", 1), ("INSERT INTO t VALUES (3), (-2), (-3), (4)", 3), ("INSERT INTO t VALUES (-4)", 4)]
    {
        server.sql(sql);
        let error = job().run().await.unwrap_err().to_string();
        assert!(error.contains("public.t LSN") && error.contains("`skip`"), "{error}");
        job().execute(Command::Skip, CommandOptions::default()).await.unwrap();
        assert_eq!(lines(&dir.path().join("rejects")).len(), letters);
    }
    server.sql("INSERT INTO t VALUES (5)");
    job().run().await.unwrap();
    assert_eq!(lines(&dir.path().join("out")).join(" "), "r1 r2 c3 c4 c5");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn skip_finds_a_change_that_the_sink_rejects_and_makes_it_a_dead_letter() {
    let server = server(TABLE);
    let dir = tempfile::tempdir().unwrap();
    let job = || {
        let value = |change: Change| serde_json::to_value(&change).unwrap()["after"]["id"].as_i64().unwrap();
        // JSON has no NaN.
        let roots = Job::named("roots")
            .source(source(&server).until_caught_up(true))
            .map(move |change| (value(change) as f64).sqrt());
        let job =
            roots.sink(FileSink::json(dir.path().join("out"))).dead_letters(FileSink::json(dir.path().join("rejects")));
        job.state_dir(dir.path().join("state")).stop_on_signals(false)
    };
    job().run().await.unwrap();
    server.sql("INSERT INTO t VALUES (4), (-1), (9)");
    job().run().await.unwrap_err();
    job().execute(Command::Skip, CommandOptions::default()).await.unwrap();
    job().run().await.unwrap();
    assert_eq!(
        (lines(&dir.path().join("out")).join(" "), lines(&dir.path().join("rejects")).len()),
        ("2.0 3.0".into(), 1)
    );
}
