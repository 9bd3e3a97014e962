//! Stops that must not happen, and stops whose first remedy must not duplicate or delete output.

use std::{ops::Range, time::Duration};

use ratified::{
    job::{Command, CommandOptions, DeadLetter, Job, MemorySource, SeekTarget},
    postgres::{Database, PostgresSink},
    sinks::file::FileSink,
};
use ratified_kafka::{KafkaGroup, KafkaSink};
use ratified_servers::Postgres;

use crate::{
    commands::{Running, printed, stop_of},
    group::{Fixture, eventually, short_sessions},
    registry::letters,
    sharing::{TABLES, has_numbers},
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_that_has_moved_to_another_table_does_not_miss_the_earlier_one() {
    let fixture = Fixture::new(2).await;
    let server = Postgres::start();
    server.sql(TABLES);
    let run = async |table: &str, copies: usize, numbers: Range<u64>| {
        let job = || {
            let sink = PostgresSink::table(&Database::new(&server.url()).unwrap(), table);
            let rows = Job::named(&fixture.job)
                .source(fixture.group().json::<u64>())
                .map(|k| serde_json::json!({"k": k, "v": 0}));
            rows.sink(sink).coordinator(fixture.url()).stop_on_signals(false)
        };
        let running = Vec::from_iter((0..copies).map(|_| Running::start(job())));
        eventually("all copies", async || copies == 1 || fixture.owners().await.len() == copies).await;
        fixture.spread(numbers.clone(), 2);
        running[0]
            .until("the rows", || server.sql(&format!("SELECT count(*) FROM {table}")) == numbers.end.to_string())
            .await;
        for copy in running {
            copy.stop().await;
        }
    };
    run("rows", 2, 0..4).await;
    server.sql("CREATE TABLE later AS TABLE rows");
    run("later", 1, 4..8).await;
    server.sql("DROP TABLE rows; ALTER TABLE later RENAME TO rows");
    run("rows", 1, 8..12).await;
    assert!(has_numbers(&server, 12));

    let mut lost = Fixture::new(1).await;
    lost.job = fixture.job.clone();
    lost.input = fixture.input.clone();
    lost.to_table(&server).execute(Command::Accept, CommandOptions::default()).await.unwrap();
    fixture.spread(12..16, 2);
    let running = Running::start(lost.to_table(&server));
    running.until("the rows", || has_numbers(&server, 16)).await;
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_burst_in_one_partition_passes_and_an_unreadable_topic_does_not() {
    let fixture = Fixture::new(2).await;
    let rejects = tempfile::tempdir().unwrap();
    let other = fixture.cluster.topic("other", 1, &[]);
    let job = || {
        let group = KafkaGroup::new(short_sessions(&fixture.cluster.brokers), [&fixture.input, &other]).unwrap();
        fixture.job(group.json::<u64>()).dead_letters(FileSink::json(rejects.path()))
    };
    fixture.send((0..120).map(|_| (0, "NaN".to_owned())));
    fixture.put(1, 0..1);
    let running = Running::start(job());
    running.until("the letters", || letters(rejects.path()).len() == 120).await;
    running.stop().await;

    fixture.put(1, 1..2000);
    let bad = vec!["NaN".to_owned(); 100];
    crate::source::produce(&fixture.cluster, &other, 0, crate::source::Delivery::Plain, &bad);
    let error = stop_of(job().checkpoint_interval(Duration::from_secs(3))).await;
    assert!(error.contains("100 of 100") && error.contains("`skip`"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_letter_is_shortened_to_fit_its_topic() {
    let fixture = Fixture::new(1).await;
    let dead = fixture.cluster.topic("dead", 1, &[("max.message.bytes", "20000")]);
    fixture.send(["0".to_owned(), "x".repeat(100_000), "1".to_owned()].map(|value| (0, value)));
    fixture.plain().dead_letters(KafkaSink::json(fixture.cluster.connection(), &dead)).run().await.unwrap();
    fixture.expect_output(2);
    let letter: DeadLetter = serde_json::from_str(&fixture.await_records(&dead, 1)[0]).unwrap();
    assert!(letter.content.ends_with("x [shortened]"), "{}", letter.reason);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_without_a_disk_stops_if_its_markers_are_gone_and_its_output_is_not() {
    let fixture = Fixture::new(1).await;
    let job = |prefix: &str| {
        let prefix = format!("{}.{prefix}", fixture.output);
        let sink = KafkaSink::json(fixture.cluster.connection(), &fixture.output)
            .options(move |options| options.prefix(&prefix));
        Job::named(&fixture.job)
            .source(MemorySource::new(0..2_u64))
            .sink(sink)
            .state_in_destination()
            .stop_on_signals(false)
    };
    job("first").run().await.unwrap();
    let error = job("empty").with_commands().run().await.unwrap_err().to_string();
    assert!(error.contains("has no state"), "{error}");
    job("empty").execute(Command::Accept, CommandOptions::default()).await.unwrap_err();
    fixture.expect_output(2);
    assert_eq!(printed(&error), Command::Seek(SeekTarget::Start));
    job("empty").execute(printed(&error), CommandOptions::default()).await.unwrap();
    assert_eq!(job("empty").run().await.unwrap().records_out, 2);
}
