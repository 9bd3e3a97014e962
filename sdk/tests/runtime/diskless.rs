//! Jobs that keep their state in the destination. The kill matrix has their crashes.

use std::{
    fs,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use ratified::{
    job::{Command, CommandOptions, DirectorySource, JobBuilder, SeekTarget, StateDirectory},
    prelude::*,
    spi::FileStep,
    topic::{LocalLog, Topic},
};

use crate::support::site::{Row, Running, Site};

fn job(site: &Site, sink: FileSink<u64>) -> JobBuilder<CsvSource<Row>, FileSink<u64>> {
    Job::named("load")
        .source(CsvSource::<Row>::new(site.path("in.csv")))
        .map(|row| row.id)
        .sink(sink)
        .stop_on_signals(false)
        .state_in_destination()
        .durable_dir(site.path("out"))
}

fn target(site: &Site, name: &str) -> FileSink<u64> {
    FileSink::json_lines(site.path("out"), name.parse().unwrap()).build().unwrap()
}

fn inbox(site: &Site) -> JobBuilder<DirectorySource<Row>, FileSink<u64>> {
    let source = DirectorySource::new(CsvSource::<Row>::new(site.path("inbox")));
    Job::named("load").source(source).map(|row| row.id).sink(target(site, "rows")).stop_on_signals(false)
}

fn deliver(site: &Site, ids: std::ops::Range<u64>) {
    fs::create_dir_all(site.path("inbox")).unwrap();
    ids.for_each(|id| fs::write(site.path(&format!("inbox/{id:04}.csv")), format!("id\n{id}\n")).unwrap());
}

#[tokio::test]
async fn the_index_of_finished_files_moves_into_the_destination_and_back() {
    let site = Site::new();
    let in_destination = || inbox(&site).state_in_destination().durable_dir(site.path("out"));
    deliver(&site, 0..250);
    inbox(&site).state_dir(site.path("state")).run().await.unwrap();
    let error = in_destination().run().await.unwrap_err().to_string();
    assert!(error.contains("keep its state_dir or coordinator call beside state_in_destination"), "{error}");

    assert_eq!(in_destination().state_dir(site.path("state")).run().await.unwrap().records_in, 0);
    let error = inbox(&site).state_dir(site.path("other")).run().await.unwrap_err().to_string();
    assert!(error.contains("unknown transactions"), "{error}");
    fs::remove_dir_all(site.path("state")).unwrap();
    deliver(&site, 250..500);
    assert_eq!(in_destination().run().await.unwrap().records_in, 250);
    assert_eq!(in_destination().run().await.unwrap().records_in, 0);
    assert_eq!(site.rows("out"), Vec::from_iter(0..500));
    let beside_input =
        Vec::from_iter(fs::read_dir(site.path("inbox/.ratified")).unwrap().map(|file| file.unwrap().path()));
    assert!(matches!(&beside_input[..], [note] if note.is_file()), "{beside_input:?}");
    let status = in_destination().execute(Command::Status, CommandOptions::default()).await.unwrap();
    assert_eq!(status.clients[0].lag.lag_bytes, Some(0));

    let on_disk = || inbox(&site).state_dir(site.path("again"));
    on_disk().execute(Command::Seek(SeekTarget::Destination), CommandOptions::default()).await.unwrap();
    deliver(&site, 500..501);
    on_disk().run().await.unwrap();
    fs::remove_dir_all(site.path("out/.state")).unwrap();
    assert_eq!(on_disk().run().await.unwrap().records_in, 0);
    assert_eq!(site.rows("out"), Vec::from_iter(0..501));
}

#[tokio::test]
async fn a_seek_is_remembered_without_a_disk() {
    let site = Site::new();
    site.append(1..=3);
    job(&site, target(&site, "rows")).run().await.unwrap();
    let seek = Command::Seek(SeekTarget::At("3".to_owned()));
    job(&site, target(&site, "rows")).execute(seek, CommandOptions::default()).await.unwrap();
    job(&site, target(&site, "rows")).run().await.unwrap();
    assert_eq!(site.rows("out"), [1, 2, 3, 2, 3]);
}

#[tokio::test]
async fn a_job_of_the_same_name_with_another_target_adopts_nothing() {
    let site = Site::new();
    site.append(1..=3);
    job(&site, target(&site, "first")).run().await.unwrap();
    let other = || job(&site, target(&site, "second"));
    let forced = || CommandOptions::default().force(true);
    for error in [other().run().await.unwrap_err(), other().execute(Command::Reset, forced()).await.unwrap_err()] {
        assert!(error.to_string().contains("has written to first"), "{error}");
    }
    assert_eq!(job(&site, target(&site, "first")).run().await.unwrap().records_in, 0);
    other().execute(Command::Accept, forced()).await.unwrap();
    site.append([4]);
    other().run().await.unwrap();
    assert_eq!(site.rows("out"), [1, 2, 3, 4]);
}

#[tokio::test]
async fn a_first_start_rejects_what_a_lost_disk_would_break() {
    let site = Site::new();
    site.append([1]);
    let letters = job(&site, target(&site, "rows")).dead_letters(FileSink::json(site.path("rejects")));
    let store = job(&site, target(&site, "rows")).state_store(StateDirectory::new(site.path("snapshots")));
    for (job, dir) in [(letters, "rejects"), (store, "snapshots")] {
        let error = job.run().await.unwrap_err().to_string();
        assert!(error.contains(&format!("{dir} after a restart")) && error.contains(".durable_dir("), "{error}");
    }
    assert!(!site.path("out").exists());

    let topic = Topic::new(LocalLog::open(site.path("log")).await.unwrap()).unwrap();
    let counting = |state: State<u64>| {
        let count = |count: &mut u64, _: Row, emit: &mut Vec<_>| {
            *count += 1;
            emit.push(ratified::topic::Message::new(count.to_string()));
            Ok(())
        };
        let steps = Job::named("count").source(CsvSource::<Row>::new(site.path("in.csv"))).stateful(state, count);
        steps.sink(topic.sink()).state_in_destination().durable_dir(site.path("log"))
    };
    let error = counting(State::version(1)).run().await.unwrap_err().to_string();
    assert!(error.contains("Set .state_store") && error.contains("State::max_bytes"), "{error}");
    for expected in [1, 0] {
        assert_eq!(counting(State::version(1).max_bytes(16_000)).run().await.unwrap().records_in, expected);
    }

    deliver(&site, 0..1);
    let files = Job::named("files").source(DirectorySource::new(CsvSource::<Row>::new(site.path("inbox"))));
    let files = files.map(|row| ratified::topic::Message::new(row.id.to_string())).sink(topic.sink());
    let error = files.state_in_destination().durable_dir(site.path("log")).run().await.unwrap_err().to_string();
    assert!(error.contains("index of finished files") && error.contains(".state_store"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_commit_is_decided_before_its_predecessor_is_published() {
    let site = Site::new();
    let attempts = Arc::new(AtomicUsize::new(0));
    site.append(1..=3);
    let counted = attempts.clone();
    let stalled = FileSink::json_lines(site.path("out"), "rows".parse().unwrap()).on_step(move |step| match step {
        FileStep::Rename { .. } => Err(std::io::Error::other(format!("attempt {}", counted.fetch_add(1, Relaxed)))),
        _ => Ok(()),
    });
    let running = Running::start(job(&site, stalled.build().unwrap()).batch_records(1).checkpoint_records(1));
    while attempts.load(Relaxed) < 5 {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    running.task.abort();
    assert!(running.task.await.unwrap_err().is_cancelled());
    job(&site, target(&site, "rows")).run().await.unwrap();
    assert_eq!(site.rows("out"), [1, 2, 3]);
}
