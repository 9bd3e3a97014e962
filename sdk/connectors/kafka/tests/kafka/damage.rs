//! Logs that are corrupt or truncated stop the source. Compaction and retention of what was read do not.

use std::{
    fs::{self, File},
    path::PathBuf,
    time::Duration,
};

use ratified::{
    CoordinatorApi,
    job::{Job, Relocate, Source as _},
};
use ratified_coordinator::{Config, Coordinator};
use ratified_kafka::KafkaSource;
use ratified_servers::process::wait_for;

use crate::{
    harness::Cluster,
    source::{Delivery, failure, group_offset, next, numbered, opened, produce, rest, source},
};

fn segment(cluster: &Cluster, topic: &str, partition: i32) -> PathBuf {
    cluster.server().data(0).join(format!("{topic}-{partition}/{:020}.log", 0))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_corrupt_batch_stops_the_source_and_is_named() {
    let cluster = Cluster::shared();
    let topic = cluster.topic("corrupt", 2, &[]);
    for (partition, value) in [(0, "a"), (1, "b"), (1, "flipped"), (1, "d")] {
        cluster.put(&topic, partition, "k", value);
    }
    let path = segment(&cluster, &topic, 1);
    let mut log = fs::read(&path).unwrap();
    let at = log.windows(7).position(|bytes| bytes == b"flipped").unwrap();
    log[at] ^= 1;
    fs::write(path, log).unwrap();
    let mut reader = opened(source(&cluster, &topic), None).await;
    let error = failure(&mut reader).await;
    assert!(error.contains(&format!("{topic} [1] at offset 1")) && error.contains("corrupt"), "{error}");
    assert!(reader.read(1).await.is_err(), "it does not skip the batch");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_log_that_lost_its_tail_and_grew_again_is_detected() {
    let cluster = Cluster::start();
    let mut cases = Vec::new();
    // The last record read is replaced by another record, by the end of a transaction, or not at all.
    for regrowth in [Some(Delivery::Plain), Some(Delivery::Committed), None] {
        let topic = cluster.topic("regrown", 1, &[]);
        produce(&cluster, &topic, 0, Delivery::Plain, &numbered("kept", 2));
        let file = File::options().write(true).open(segment(&cluster, &topic, 0)).unwrap();
        let length = file.metadata().unwrap().len();
        produce(&cluster, &topic, 0, Delivery::Plain, &numbered("tail", 3));
        let mut running = opened(source(&cluster, &topic), None).await;
        next(&mut running, 5).await;
        cases.push((topic, running, regrowth.map(|delivery| (delivery, file, length))));
    }
    cluster.server_mut().kill(0);
    cases.iter().flat_map(|case| &case.2).for_each(|(_, file, length)| file.set_len(*length).unwrap());
    cluster.server_mut().start_again(0);
    for (topic, mut running, regrowth) in cases {
        let position = running.position();
        let Some((delivery, ..)) = regrowth else {
            produce(&cluster, &topic, 0, Delivery::Plain, &numbered("new", 1));
            assert_eq!(next(&mut opened(source(&cluster, &topic), Some(&position)).await, 1).await, ["new0"]);
            continue;
        };
        produce(&cluster, &topic, 0, delivery, &numbered("new", 2));
        assert_eq!(cluster.visible(&topic).len(), 4);
        produce(&cluster, &topic, 0, Delivery::Plain, &numbered("later", 3));
        let error = source(&cluster, &topic).seek(Some(&position)).await.unwrap_err().to_string();
        assert!(error.starts_with(&format!("{topic} [0] was truncated")), "{delivery:?}: {error}");
        let error = failure(&mut running).await;
        assert!(error.contains(&topic) && error.contains("truncated"), "{delivery:?}: {error}");
        let accepted = source(&cluster, &topic).relocate(&Relocate::PastLoss, Some(&position)).await.unwrap().unwrap();
        let after = rest(&mut opened(source(&cluster, &topic).until_end(), accepted.position.as_ref()).await).await;
        assert!(
            !accepted.repeats && after.len() >= 2 && after.iter().all(|value| value.starts_with("later")),
            "{after:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn compaction_of_the_last_record_read_is_no_truncation() {
    let cluster = Cluster::shared();
    let topic = cluster.topic("compact", 1, &[("cleanup.policy", "compact")]);
    produce(&cluster, &topic, 0, Delivery::Plain, &numbered("a", 4));
    let mut reader = opened(source(&cluster, &topic), None).await;
    next(&mut reader, 2).await;
    cluster.compact(&topic, 0, "k").await;
    assert_eq!(next(&mut opened(source(&cluster, &topic), Some(&reader.position())).await, 1).await, ["a3"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_aborted_tail_leaves_no_lag_and_may_expire() {
    let cluster = Cluster::shared();
    let dir = tempfile::tempdir().unwrap();
    let from = cluster.topic("tail", 1, &[]);
    let to = cluster.topic("copy", 1, &[]);
    let coordinator = Coordinator::start(Config::local(dir.path())).await.unwrap();
    let job = |source: KafkaSource| {
        let name = to.clone();
        Job::named("tail")
            .source(source)
            .map(move |message| message.into_record(name.as_str()))
            .sink(cluster.sink(&to).build().unwrap())
            .coordinator_api(CoordinatorApi::new(&coordinator.base_url()).unwrap())
            .stop_on_signals(false)
            .checkpoint_interval(Duration::from_millis(100))
            .run()
    };
    let running = tokio::spawn(job(source(&cluster, &from)));
    for (delivery, end) in [(Delivery::Committed, 3), (Delivery::Aborted, 6)] {
        produce(&cluster, &from, 0, delivery, &numbered("a", 2));
        wait_for("the lag to reach zero", || (group_offset(&cluster, &from) == end).then_some(()));
    }
    running.abort();
    cluster.empty_topic(&from, 1).await;
    assert_eq!(job(source(&cluster, &from).until_end()).await.unwrap().records_in, 0);
    assert_eq!(cluster.visible(&to), ["a0", "a1"]);
}
