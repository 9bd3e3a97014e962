//! Jobs that read fixed splits of a topic: a changing number of workers, and a record that the sink rejects.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use ratified::{
    Cause, CoordinatorApi, JobSinkBuilder,
    job::{Job, JobError},
    sinks::file::{FileSink, read_target},
};
use ratified_coordinator::{Config, Coordinator};
use ratified_kafka::{KafkaMessage, KafkaRecord};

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
        let sink = JobSinkBuilder::new(sink, api).first_start(!dir.join(format!("{split}")).exists());
        std::fs::write(dir.join(format!("{split}")), "").unwrap();
        let mut left = if fails { RECORDS_PER_PARTITION / 2 } else { usize::MAX };
        let transform = move |message: KafkaMessage, emit: &mut Vec<String>| {
            left = left.checked_sub(1).ok_or_else(|| Cause::new("made up"))?;
            emit.push(text(&message));
            Ok::<_, Cause>(())
        };
        let job = Job::new(format!("moved.{split}").parse().unwrap(), source, transform, sink);
        match job.checkpoint_records(4).batch_records(3).run().await {
            Ok(_) => assert!(!fails),
            Err(JobError::Transform(why)) => assert_eq!(why.to_string(), "made up"),
            Err(error) => panic!("{error}"),
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_workers_then_three_then_one_move_every_record_once() {
    let (cluster, dir) = (Cluster::shared(), tempfile::tempdir().unwrap());
    let topic = cluster.topic("moved", PARTITIONS, &[]);
    let coordinator = Coordinator::start(Config::local(dir.path().join("data"))).await.unwrap();
    let (url, mut expected) = (coordinator.base_url(), Vec::new());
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
    let (cluster, dir) = (Cluster::shared(), tempfile::tempdir().unwrap());
    let (from, to) = (cluster.topic("mixed", 3, &[]), cluster.topic("short", 1, &[("max.message.bytes", "1000")]));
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
    let sink = JobSinkBuilder::new(cluster.sink(&to).build().unwrap(), api).first_start(true);
    let (name, other) = (to.clone(), to.clone());
    let transform = move |message: KafkaMessage, emit: &mut Vec<KafkaRecord>| {
        emit.push(message.into_record(name.as_str()));
        Ok::<_, Cause>(())
    };
    let was_long_record = Arc::new(AtomicBool::new(false));
    let seen = was_long_record.clone();
    let job = Job::new("mixed.0".parse().unwrap(), source(&cluster, &from).until_end(), transform, sink);
    let job = job.on_rejected(move |message: KafkaMessage, _, emit| {
        seen.store(text(&message) == long, Ordering::SeqCst);
        emit.push(KafkaRecord::new(other.as_str(), "too long"));
        Ok(())
    });
    let report = job.run().await.unwrap();
    assert_eq!((report.rejected, was_long_record.load(Ordering::SeqCst)), (1, true));
    assert!(report.commits <= 4, "{}", report.commits);
    let mut visible = cluster.visible(&to);
    visible.sort_unstable();
    let mut expected: Vec<_> = (0..3).flat_map(|partition| numbered(&format!("{partition}-"), 8)).collect();
    expected.push("too long".to_owned());
    assert_eq!(visible, expected);
    coordinator.shutdown().await.unwrap();
}
