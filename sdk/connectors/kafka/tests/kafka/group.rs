//! Consumer groups within one process: start offsets, stale workers, migration and errors.

use std::{collections::BTreeSet, ops::Range, sync::Arc, time::Duration};

use ratified::{
    CoordinatorApi, JobSinkBuilder,
    job::{DeadLetter, Job, RunError, StopHandle, Summary},
    protocol::{ClientItem, ClientQuery},
};
use ratified_coordinator::{Config, Coordinator, Handle};
use ratified_kafka::{Brokers, KafkaGroup, KafkaMessage, KafkaRecord, KafkaSink, KafkaSource, KafkaTypedSink, StartAt};
use ratified_servers::{
    kafka::{Operation, Resource},
    process::wait_for,
};
use tokio::task::JoinHandle;

use crate::{
    harness::{Cluster, Observer, TIMEOUT, connection_to},
    hosted::as_user,
    source::{Delivery, produce},
};

/// A coordinator, and a job that copies numbers from one topic to another.
pub(crate) struct Fixture {
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) input: String,
    pub(crate) output: String,
    pub(crate) job: String,
    coordinator: Handle,
    _dir: tempfile::TempDir,
}

pub(crate) fn short_sessions(brokers: &str) -> Brokers {
    connection_to(brokers).set("session.timeout.ms", "3000").unwrap().set("heartbeat.interval.ms", "200").unwrap()
}

pub(crate) async fn eventually(what: &str, is_done: impl AsyncFn() -> bool) {
    let waiting = async {
        while !is_done().await {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::time::timeout(TIMEOUT * 2, waiting).await.unwrap_or_else(|_| panic!("timed out waiting for {what}"));
}

impl Fixture {
    pub(crate) async fn new(partitions: u32) -> Self {
        Self::on(Cluster::shared(), partitions).await
    }

    pub(crate) async fn on(cluster: Arc<Cluster>, partitions: u32) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let input = cluster.topic("in", partitions, &[]);
        let output = cluster.topic("out", 1, &[]);
        let coordinator = Coordinator::start(Config::local(dir.path().join("data"))).await.unwrap();
        Self { job: format!("job-{input}"), cluster, input, output, coordinator, _dir: dir }
    }

    pub(crate) fn url(&self) -> String {
        self.coordinator.base_url()
    }

    pub(crate) fn api(&self) -> CoordinatorApi {
        CoordinatorApi::new(&self.url()).unwrap()
    }

    pub(crate) fn sink(&self) -> KafkaTypedSink<u64> {
        KafkaSink::json(self.cluster.connection(), &self.output).build().unwrap()
    }

    pub(crate) fn put(&self, partition: i32, numbers: Range<u64>) {
        let values: Vec<_> = numbers.map(|number| number.to_string()).collect();
        produce(&self.cluster, &self.input, partition, Delivery::Plain, &values);
    }

    async fn clients(&self) -> Vec<ClientItem> {
        self.api().clients(&ClientQuery::default()).await.unwrap().items
    }

    /// The workers that last opened a partition.
    pub(crate) async fn owners(&self) -> BTreeSet<String> {
        let clients = self.clients().await.into_iter();
        clients.filter(|item| !item.client_name.as_str().ends_with("-start")).filter_map(|item| item.owner).collect()
    }

    pub(crate) async fn await_commit(&self, client: &str) {
        let has_committed = |item: &ClientItem| item.client_name.as_str() == client && item.last_committed.is_some();
        eventually("a commit", async || self.clients().await.iter().any(has_committed)).await;
    }

    /// Waits for `count` records, which must be the numbers below `count`.
    #[track_caller]
    pub(crate) fn expect_output(&self, count: u64) {
        let mut numbers: Vec<u64> =
            self.await_records(&self.output, count).iter().map(|text| text.parse().unwrap()).collect();
        numbers.sort_unstable();
        assert_eq!(numbers, Vec::from_iter(0..count));
    }

    pub(crate) fn await_records(&self, topic: &str, count: u64) -> Vec<String> {
        let observer = Observer::new(&self.cluster.brokers);
        wait_for("the job's output", || {
            std::thread::sleep(Duration::from_millis(100));
            Some(observer.read(topic)).filter(|values| values.len() as u64 >= count)
        })
    }

    pub(crate) fn group(&self) -> KafkaGroup {
        let group = KafkaGroup::new(short_sessions(&self.cluster.brokers), [&self.input]).unwrap();
        group.discovery(Duration::from_millis(500)).unwrap()
    }

    fn start(&self, group: KafkaGroup) -> Worker {
        let job = Job::named(&self.job).source(group.json::<u64>()).sink(self.sink()).coordinator(self.url());
        Worker { stop: job.stop_handle(), task: tokio::spawn(job.stop_on_signals(false).run()) }
    }
}

struct Worker {
    stop: StopHandle,
    task: JoinHandle<Result<Summary, RunError>>,
}

impl Worker {
    async fn stop(self) {
        self.stop.stop();
        self.task.await.unwrap().unwrap();
    }

    async fn expect_error(self, text: &str) {
        let ended = tokio::time::timeout(TIMEOUT * 2, self.task).await.unwrap_or_else(|_| panic!("no error: {text}"));
        let error = ended.unwrap().unwrap_err().to_string();
        assert!(error.contains(text), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn latest_is_pinned_before_any_partition_is_assigned() {
    let fixture = Fixture::new(2).await;
    fixture.put(0, 100..103);
    let cannot_join = short_sessions(&fixture.cluster.brokers).set("session.timeout.ms", "900").unwrap();
    let group = KafkaGroup::new(cannot_join, [&fixture.input]).unwrap();
    fixture.start(group.start_at(StartAt::Latest)).expect_error("set session.timeout.ms").await;

    fixture.cluster.grow_topic(&fixture.input, 3).await;
    [(0, 0..2), (1, 2..4), (2, 4..6)].into_iter().for_each(|(partition, numbers)| fixture.put(partition, numbers));
    let worker = fixture.start(fixture.group().start_at(StartAt::Latest));
    fixture.expect_output(6);
    worker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_assigned_owner_reclaims_a_partition_that_a_stale_worker_opened() {
    let fixture = Fixture::new(1).await;
    let worker = fixture.start(fixture.group());
    fixture.put(0, 0..3);
    fixture.expect_output(3);

    let client = format!("{}.{}-0", fixture.job, fixture.input).parse().unwrap();
    let mut stale = JobSinkBuilder::new(fixture.sink(), fixture.api()).batch_records(1).open(client).await.unwrap();
    let position = stale.position().unwrap().to_vec();
    fixture.put(0, 3..6);
    fixture.expect_output(6);
    assert!(stale.write(3).await.and(stale.commit(&position).await).is_err());
    worker.stop().await;
    fixture.expect_output(6);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fixed_splits_move_to_a_group_and_cannot_run_again() {
    let fixture = Fixture::new(3).await;
    let names = [format!("{}.0", fixture.job), "second".to_owned() + &fixture.job];
    let sink = || JobSinkBuilder::new(fixture.sink(), fixture.api()).first_start(true);
    let run_split = |split: u32| {
        let source = KafkaSource::new(fixture.cluster.connection(), &fixture.input, &fixture.job).unwrap();
        Job::named(&names[split as usize])
            .source(source.split(split, 2).unwrap().until_end())
            .map(|message: KafkaMessage| message.json::<u64>().unwrap())
            .sink(fixture.sink())
            .coordinator_api(fixture.api())
            .sink_options(|options| options.first_start(true).direct_commit(false))
            .stop_on_signals(false)
            .run()
    };
    (0..3_u8).for_each(|n| fixture.put(n.into(), n.into()..u64::from(n) + 1));
    run_split(0).await.unwrap();
    run_split(1).await.unwrap();

    fixture.start(fixture.group()).expect_error("list it in migrate_from").await;
    fixture.start(fixture.group().migrate_from(&names[..1])).expect_error("1 of the 2 splits").await;
    fixture.start(fixture.group().migrate_from([&names[0], "typo"])).expect_error("no such client").await;
    let mut running = sink().batch_records(1).open(names[1].parse().unwrap()).await.unwrap();
    running.write(100).await.unwrap();
    fixture.start(fixture.group().migrate_from(&names)).expect_error("has an unfinished transaction").await;
    drop(running);
    run_split(1).await.unwrap();

    (0..3_u8).for_each(|n| fixture.put(n.into(), u64::from(n) + 3..u64::from(n) + 4));
    let workers = [(); 2].map(|()| fixture.start(fixture.group().migrate_from(&names)));
    fixture.expect_output(6);
    assert!(run_split(0).await.unwrap_err().to_string().contains("has moved to the consumer group"));
    for worker in workers {
        worker.stop().await;
    }
    fixture.expect_output(6);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_needs_its_acl_its_coordinator_and_its_topic() {
    let fixture = Fixture::new(1).await;
    let group = || {
        let group = KafkaGroup::new(as_user(&fixture.cluster, &fixture.job), [&fixture.input]).unwrap();
        group.discovery(Duration::from_millis(500)).unwrap()
    };
    fixture.cluster.server().allow(&fixture.job, Resource::Topic, &fixture.input, &[Operation::Read]);
    fixture.cluster.topic("after-acl", 1, &[]);
    fixture.start(group()).expect_error("grant Read on the group").await;
    fixture.cluster.server().allow(&fixture.job, Resource::Group, &fixture.job, &[Operation::Read]);
    fixture.cluster.topic("after-acl", 1, &[]);
    let worker = fixture.start(group());
    fixture.put(0, 0..1);
    crate::source::await_offsets(&fixture.cluster, &fixture.input, &fixture.job, &[1]);

    let elsewhere = Fixture { job: fixture.job.clone(), ..Fixture::new(1).await };
    elsewhere.start(group()).expect_error("is in use by a job on").await;
    fixture.cluster.delete_topic(&fixture.input).await;
    worker.expect_error("does not exist").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_rides_out_a_broker_outage_and_stops_at_an_unreadable_record() {
    let fixture = Fixture::on(Cluster::start(), 2).await;
    let worker = fixture.start(fixture.group());
    fixture.put(0, 0..3);
    fixture.expect_output(3);
    fixture.put(1, 3..6);
    fixture.cluster.server_mut().kill(0);
    fixture.cluster.server_mut().start_again(0);
    fixture.put(0, 6..9);
    fixture.expect_output(9);
    fixture.cluster.put(&fixture.input, 1, "k", "{");
    worker.expect_error(&format!("{}-1@3", fixture.input)).await;
    fixture.expect_output(9);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unreadable_and_rejected_json_values_become_dead_letters() {
    let fixture = Fixture::new(1).await;
    let cluster = &fixture.cluster;
    let second = fixture.cluster.topic("more", 1, &[]);
    let rejects = cluster.topic("rejects", 1, &[]);
    let records = vec![
        KafkaRecord::new(&*second, "2"),
        KafkaRecord::new(&*second, "{").header("not", "batched"),
        KafkaRecord::tombstone(&*second, "k"),
    ];
    let sink = cluster.sink(&second).build().unwrap();
    let txn = crate::harness::txn(1);
    let _ =
        crate::harness::commit_with_retries(&sink, &txn, &crate::harness::stage_records(&sink, &txn, records).await)
            .await;
    fixture.put(0, 0..2);

    Job::named(&fixture.job)
        .source(
            KafkaSource::topics(cluster.connection(), [&fixture.input, &second], &fixture.job)
                .unwrap()
                .until_end()
                .json::<f64>(),
        )
        .map(f64::recip)
        .sink(KafkaSink::json(cluster.connection(), &fixture.output).key(|value: &f64| format!("k{value}")))
        .dead_letters(KafkaSink::json(cluster.connection(), &rejects))
        .coordinator(fixture.url())
        .run()
        .await
        .unwrap();
    let records = cluster.server().consume_committed(&fixture.output).into_iter();
    let mut output: Vec<_> =
        records.map(|record| format!("{}={}", record.key.unwrap(), record.value.unwrap())).collect();
    let letters = cluster.visible(&rejects).into_iter().map(|text| serde_json::from_str::<DeadLetter>(&text).unwrap());
    let mut letters: Vec<_> = letters.map(|letter| format!("{}={}", letter.position, letter.content)).collect();
    output.sort();
    letters.sort();
    assert_eq!(output, ["k0.5=0.5", "k1=1.0"]);
    assert_eq!(letters, [format!("{}-0@0=0", fixture.input), format!("{second}-0@1={{"), format!("{second}-0@2=")]);
}
