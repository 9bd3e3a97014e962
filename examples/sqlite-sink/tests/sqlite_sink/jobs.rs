//! Jobs whose destination decides.

use std::{fs, time::Duration};

use ratified::{
    TwoPhaseSink,
    job::{Command, CommandOptions, JobBuilder, SeekTarget},
    prelude::*,
    sinks::composite::Composite,
};

use crate::support::{Database, Event};

/// A job with its own coordinator in `state`, which commits every two inputs.
fn job<S: TwoPhaseSink<Record = i64>>(
    db: &Database,
    state: &str,
    input: impl IntoIterator<Item = i64>,
    sink: S,
) -> JobBuilder<MemorySource<i64>, S> {
    Job::named("numbers")
        .source(MemorySource::new(input))
        .sink(sink)
        .state_dir(db.path(state))
        .checkpoint_records(2)
        .batch_records(2)
        .checkpoint_interval(Duration::from_secs(3600))
        .stop_on_signals(false)
        .with_commands()
}

fn plain(db: &Database, state: &str, last: i64) -> JobBuilder<MemorySource<i64>, impl TwoPhaseSink<Record = i64>> {
    job(db, state, 1..=last, Direct::new(db.sink("numbers")))
}

fn spooled(db: &Database, table: &str) -> impl TwoPhaseSink<Record = i64> + use<> {
    Direct::new(db.sink(table)).write_ahead(Spool::directory(db.path("spool")))
}

fn up_to(last: i64) -> Vec<i64> {
    (1..=last).collect()
}

#[tokio::test]
async fn rejected_records_become_dead_letters_in_the_same_database() {
    let db = Database::new();
    let content = |letter: &DeadLetter| i64::from(letter.reason.contains("UNIQUE"));
    for _ in 0..2 {
        let job = job(&db, "state", [1, 2, 3, 1, 4, 4, 5], Direct::new(db.sink("keys")));
        job.dead_letters_with(spooled(&db, "rejects"), content).run().await.unwrap();
        assert_eq!((db.rows("keys"), db.rows("rejects")), (up_to(5), vec![1, 1]));
    }
    assert_eq!(fs::read_dir(db.path("spool/numbers")).unwrap().count(), 0);
}

#[tokio::test]
async fn two_tables_of_one_database_commit_together() {
    let db = Database::new();
    let sink = Composite::builder()
        .member("first", Direct::new(db.sink("numbers")), |n: &i64, rows: &mut Vec<i64>| rows.push(*n))
        .member("second", spooled(&db, "keys"), |n: &i64, rows: &mut Vec<i64>| rows.push(-n));
    let summary = job(&db, "state", 1..=3, sink.build().unwrap()).run().await.unwrap();
    assert_eq!((db.rows("numbers"), db.rows("keys"), summary.restarts), (up_to(3), vec![-1, -2, -3], 0));
}

#[tokio::test]
async fn a_second_sink_without_a_spool_names_the_remedy() {
    let db = Database::new();
    let job = plain(&db, "state", 1).dead_letters_with(Direct::new(db.sink("rejects")), |_| 0);
    let error = job.run().await.unwrap_err().to_string();
    assert!(error.contains("add .write_ahead(Spool::directory(path))"), "{error}");
}

#[tokio::test]
async fn a_lost_request_is_read_again_and_a_lost_response_is_not() {
    let db = Database::new();
    let sink = db.buffered("numbers").with(Event::LoseResponse).with(Event::LoseRequest);
    job(&db, "state", 1..=5, Direct::new(sink)).run().await.unwrap();
    assert_eq!(db.rows("numbers"), up_to(5));
}

#[tokio::test]
async fn a_copy_with_another_coordinator_stops_and_can_adopt_the_destination() {
    let db = Database::new();
    plain(&db, "first", 3).run().await.unwrap();
    let error = plain(&db, "second", 5).run().await.unwrap_err().to_string();
    assert!(error.contains("seek --to destination"), "{error}");
    assert_eq!(db.rows("numbers"), up_to(3));

    plain(&db, "second", 5).execute(Command::Seek(SeekTarget::Destination), CommandOptions::default()).await.unwrap();
    plain(&db, "second", 5).run().await.unwrap();
    plain(&db, "first", 7).run().await.unwrap_err();
    assert_eq!(db.rows("numbers"), up_to(5));
}

#[tokio::test]
async fn a_frozen_copy_cannot_commit_after_another_has_started() {
    for commits_directly in [true, false] {
        let db = Database::new();
        // Neither copy sees the other's spool.
        let copy = |name: &str, sink| {
            let sink = Direct::new(sink).write_ahead(Spool::directory(db.path(&format!("{name}.spool"))));
            job(&db, name, 1..=3, sink).sink_options(move |options| options.direct_commit(commits_directly))
        };
        let (sink, is_frozen, waker) = db.buffered("numbers").freezing();
        let second = async {
            is_frozen.await.unwrap();
            copy("second", db.buffered("numbers")).run().await.unwrap();
            waker.send(()).unwrap();
        };
        let (first, ()) = tokio::join!(Box::pin(copy("first", sink).run()), Box::pin(second));
        first.unwrap_err();
        assert_eq!(db.rows("numbers"), up_to(3), "direct: {commits_directly}");
    }
}

#[tokio::test]
async fn a_restored_database_stops_the_job_until_it_seeks_to_the_destination() {
    let db = Database::new();
    plain(&db, "state", 2).run().await.unwrap();
    db.execute("CREATE TABLE backup AS SELECT * FROM numbers_markers");
    plain(&db, "state", 4).run().await.unwrap();
    db.execute("DELETE FROM numbers WHERE n > 2; REPLACE INTO numbers_markers SELECT * FROM backup");

    let error = plain(&db, "state", 6).run().await.unwrap_err().to_string();
    assert!(error.contains("was restored"), "{error}");
    let status = plain(&db, "state", 6).execute(Command::Status, CommandOptions::default()).await.unwrap();
    assert!(status.clients[0].problem.is_some(), "{status}");
    assert_eq!(db.rows("numbers"), up_to(2));

    plain(&db, "state", 6).execute(Command::Seek(SeekTarget::Destination), CommandOptions::default()).await.unwrap();
    plain(&db, "state", 6).run().await.unwrap();
    assert_eq!(db.rows("numbers"), up_to(6));
}

#[tokio::test]
async fn a_reset_job_starts_over() {
    let db = Database::new();
    plain(&db, "state", 2).run().await.unwrap();
    plain(&db, "state", 2).execute(Command::Reset, CommandOptions::default()).await.unwrap();
    plain(&db, "new", 3).require_position(false).run().await.unwrap();
    assert_eq!(db.rows("numbers"), [1, 2, 1, 2, 3]);
}

#[tokio::test]
async fn a_recreated_table_stops_the_job_until_it_seeks_to_the_start() {
    let db = Database::new();
    plain(&db, "state", 2).run().await.unwrap();
    let opened_before = plain(&db, "state", 4);
    db.execute("DROP TABLE numbers; CREATE TABLE numbers (n)");
    opened_before.run().await.unwrap_err();
    let error = plain(&db, "state", 4).run().await.unwrap_err().to_string();
    assert!(error.contains("seek --to start") && db.rows("numbers").is_empty(), "{error}");

    plain(&db, "state", 4).execute(Command::Seek(SeekTarget::Start), CommandOptions::default()).await.unwrap();
    plain(&db, "state", 4).run().await.unwrap();
    assert_eq!(db.rows("numbers"), up_to(4));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_target_id_stops_a_running_sink_and_its_next_start() {
    let db = Database::new();
    let (_coordinator, api) = db.coordinator().await;
    let open = || {
        let builder = ratified::JobSinkBuilder::new(Direct::new(db.buffered("numbers")), api.clone());
        builder.first_start(true).direct_commit(true).open("job".parse().unwrap())
    };
    let mut sink = open().await.unwrap();
    sink.write(1).await.unwrap();
    sink.commit(b"1").await.unwrap();
    db.recreate_and_keep_markers();
    for error in [sink.write(2).await.unwrap_err(), open().await.err().unwrap()] {
        assert!(error.to_string().contains("was recreated after commit"), "{error}");
    }
    assert_eq!(db.rows("numbers"), [0; 0]);
}

#[tokio::test]
async fn a_renamed_job_without_a_disk_stops_until_its_table_is_empty() {
    let db = Database::new();
    let run = |name: &str, last: i64| {
        let job = Job::named(name).source(MemorySource::new(1..=last)).sink(Direct::new(db.sink("numbers")));
        Box::pin(job.state_in_destination().durable_dir(db.path("")).stop_on_signals(false).run())
    };
    run("old", 2).await.unwrap();
    run("old", 3).await.unwrap();
    let error = run("new", 4).await.unwrap_err().to_string();
    assert!(error.contains("its output is not empty"), "{error}");
    assert_eq!(db.rows("numbers"), up_to(3));

    db.execute("DELETE FROM numbers");
    run("new", 4).await.unwrap();
    assert_eq!(db.rows("numbers"), up_to(4));
}
