//! Jobs that read fixed splits of a topic: a changing number of workers, and a record that the sink rejects.

use std::{
    sync::atomic::{AtomicUsize, Ordering},
    time::Duration,
};

use ratified::{
    CoordinatorApi,
    job::{Job, JobError},
    sinks::file::{FileSink, read_target},
};
use ratified_coordinator::{Config, Coordinator};
use ratified_kafka::KafkaRecord;

use crate::{
    harness::Cluster,
    source::{Delivery, numbered, produce, source, text},
};

const SPLITS: u32 = 3;
const PARTITIONS: u32 = 5;
const RECORDS_PER_PARTITION: usize = 20;

/// Runs each split of one worker in turn, to the end of the topic or, with `fails`, to an injected failure.
async fn run_worker(
    cluster: &Cluster,
    topic: &str,
    dir: &std::path::Path,
    url: &str,
    (worker, workers): (u32, usize),
    fails: bool,
) {
    for split in (worker..SPLITS).step_by(workers) {
        let source = source(cluster, topic).split(split, SPLITS).unwrap().until_end();
        let sink = FileSink::json_lines(dir.join("out"), "moved".parse().unwrap()).build().unwrap();
        let api = CoordinatorApi::new(url).unwrap();
        let passed = AtomicUsize::new(0);
        let texts = Job::named(format!("moved.{split}")).source(source).try_map(move |message| {
            let has_failed = fails && passed.fetch_add(1, Ordering::SeqCst) >= RECORDS_PER_PARTITION / 2;
            if has_failed { Err("made up".into()) } else { Ok(text(&message)) }
        });
        let job = texts.sink(sink).coordinator_api(api).require_position(false).stop_on_signals(false);
        match job.checkpoint_records(4).batch_records(3).run().await {
            Ok(_) => assert!(!fails),
            Err(error) => {
                let Some(JobError::Transform(why)) = error.job_error() else { panic!("{error}") };
                assert_eq!(why.to_string(), "made up");
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_workers_then_three_then_one_move_every_record_once() {
    let cluster = Cluster::shared();
    let dir = tempfile::tempdir().unwrap();
    let topic = cluster.topic("moved", PARTITIONS, &[]);
    let coordinator = Coordinator::start(Config::local(dir.path().join("data"))).await.unwrap();
    let url = coordinator.base_url();
    let mut expected = Vec::new();
    for (round, workers) in [2, 3, 1].into_iter().enumerate() {
        for partition in 0..PARTITIONS {
            let values = numbered(&format!("{round}-{partition}-"), RECORDS_PER_PARTITION);
            produce(&cluster, &topic, i32::try_from(partition).unwrap(), Delivery::Plain, &values);
            expected.extend(values);
        }
        // Every round but the last fails between two checkpoints.
        let working = (0..u32::try_from(workers).unwrap())
            .map(|worker| run_worker(&cluster, &topic, dir.path(), &url, (worker, workers), workers > 1));
        futures_util::future::join_all(working).await;
    }
    let moved = read_target(&dir.path().join("out"), &"moved".parse().unwrap()).unwrap();
    let mut moved: Vec<String> = moved
        .split(|byte| *byte == b'\n')
        .filter(|line| !line.is_empty())
        .map(|line| serde_json::from_slice(line).unwrap())
        .collect();
    moved.sort_unstable();
    expected.sort_unstable();
    assert_eq!(moved, expected);
    coordinator.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_record_that_the_sink_rejects_is_found_among_several_partitions() {
    let cluster = Cluster::shared();
    let dir = tempfile::tempdir().unwrap();
    let from = cluster.topic("mixed", 3, &[]);
    let to = cluster.topic("short", 1, &[("max.message.bytes", "1000")]);
    let long = "x".repeat(2000);
    for partition in 0..3 {
        let mut values = numbered(&format!("{partition}-"), 8);
        if partition == 1 {
            values.insert(5, long.clone());
        }
        produce(&cluster, &from, partition, Delivery::Plain, &values);
    }
    let coordinator = Coordinator::start(Config::local(dir.path().join("data"))).await.unwrap();
    let api = CoordinatorApi::new(&coordinator.base_url()).unwrap();
    let letters = cluster.topic("letters", 1, &[]);
    let output_topic = to.clone();
    let letter_topic = letters.clone();
    let job = Job::named("mixed.0")
        .source(source(&cluster, &from).until_end())
        .map(move |message| message.into_record(output_topic.as_str()))
        .sink(cluster.sink(&to).build().unwrap())
        .dead_letters_with(cluster.sink(&letters), move |letter| {
            KafkaRecord::new(letter_topic.as_str(), letter.content.clone())
        })
        .coordinator_api(api)
        .sink_options(|options| options.direct_commit(false))
        .stop_on_signals(false)
        .checkpoint_interval(Duration::from_secs(10));
    let summary = job.run().await.unwrap();
    assert_eq!((summary.dead_letters, cluster.visible(&letters)), (1, vec![long]));
    assert!(summary.commits <= 4, "{}", summary.commits);
    let mut visible = cluster.visible(&to);
    visible.sort_unstable();
    let expected: Vec<_> = (0..3).flat_map(|partition| numbered(&format!("{partition}-"), 8)).collect();
    assert_eq!(visible, expected);
    coordinator.shutdown().await.unwrap();
}
