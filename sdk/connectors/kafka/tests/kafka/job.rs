//! A whole job: a topic and a file under one decision.

use ratified::{
    CoordinatorApi,
    job::{Job, MemorySource},
    sinks::{
        composite::Composite,
        file::{FileSink, read_target},
    },
};
use ratified_coordinator::{Config, Coordinator};
use ratified_kafka::KafkaRecord;

use crate::harness::Cluster;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_writes_to_a_topic_and_to_a_file_under_one_decision() {
    let cluster = Cluster::shared();
    let dir = tempfile::tempdir().unwrap();
    let topic = cluster.topic("job", 1, &[]);
    let coordinator = Coordinator::start(Config::local(dir.path().join("data"))).await.unwrap();
    let out = dir.path().join("out");
    let target = "orders".parse().unwrap();
    let file = FileSink::json_lines(&out, target).build().unwrap();
    for round in 0..2 {
        let name = topic.clone();
        let sink = Composite::builder()
            .member(
                "topic",
                cluster.sink(&topic).build().unwrap(),
                move |line: &String, records: &mut Vec<KafkaRecord>| {
                    records.push(KafkaRecord::new(name.as_str(), line.clone()));
                },
            )
            .member("file", file.clone(), |line: &String, lines: &mut Vec<String>| lines.push(line.clone()))
            .build()
            .unwrap();
        let api = CoordinatorApi::new(&coordinator.base_url()).unwrap();
        let lines = Job::named("orders.part-0").source(MemorySource::new(["a", "b", "c"])).map(str::to_owned);
        let summary = lines.sink(sink).coordinator_api(api).stop_on_signals(false).run().await.unwrap();
        assert_eq!((summary.records_in, summary.commits), if round == 0 { (3, 1) } else { (0, 0) });
    }
    assert_eq!(cluster.visible(&topic), ["a", "b", "c"]);
    assert_eq!(read_target(&out, &"orders".parse().unwrap()).unwrap(), b"\"a\"\n\"b\"\n\"c\"\n");
    coordinator.shutdown().await.unwrap();
}
