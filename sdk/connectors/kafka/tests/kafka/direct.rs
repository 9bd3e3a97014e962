//! Jobs whose Kafka transaction is the decision.

use std::{
    sync::{Arc, Barrier, Mutex, Once},
    thread,
    time::{Duration, Instant},
};

use async_trait::async_trait;
use ratified::{
    Cause, Committed, Outcome, SinkCommitter as _, SinkError, SinkWriter as _, TwoPhaseSink as _, TxnContext,
    job::{CustomSource, DeadLetter, Job, JobSource, Read, Source, SourceCapabilities},
    spi::Point,
};
use ratified_kafka::{
    KafkaRecord, KafkaSink, KafkaSinkBuilder, Staging,
    spi::{KafkaHandle, KafkaWriter},
};
use ratified_servers::kafka::{Operation, Resource};
use rdkafka::{Message as _, message::Headers as _};

use crate::{
    commands::{Numbers, Running, stop_of},
    group::Fixture,
    harness::{Cluster, Observer, TIMEOUT, block_on, client, permanent, txn, txn_of},
    hosted::as_user,
};

impl Fixture {
    fn job_with<J: JobSource<Value = u64>>(
        &self,
        source: J,
        options: impl FnOnce(KafkaSinkBuilder) -> KafkaSinkBuilder,
    ) -> Numbers<J> {
        let sink = KafkaSink::json(self.cluster.connection(), &self.output).options(options);
        Job::named(&self.job).source(source).sink(sink).coordinator(self.url()).stop_on_signals(false)
    }
}

/// Runs the job until it first reaches the point. The result wakes it, and waits for its end.
fn freeze<J: JobSource>(job: Numbers<J>, at: Point) -> impl FnOnce() {
    let barrier = Arc::new(Barrier::new(2));
    let once = Once::new();
    let stop = job.stop_handle();
    let waiting = barrier.clone();
    let (frozen, is_frozen) = std::sync::mpsc::channel();
    let hook = move |point| {
        if point == at {
            once.call_once(|| {
                frozen.send(()).unwrap();
                waiting.wait();
            });
        }
    };
    let running = job.sink_options(|options| options.on_point(hook)).run();
    let running = thread::spawn(move || drop(block_on(running)));
    is_frozen.recv_timeout(TIMEOUT).unwrap();
    move || {
        stop.stop();
        barrier.wait();
        running.join().unwrap();
    }
}

pub(crate) async fn writer_of(sink: &KafkaSink) -> KafkaWriter {
    sink.direct_writer().await.unwrap().unwrap().writer
}

pub(crate) async fn prepare(
    writer: &mut KafkaWriter,
    txn: &TxnContext,
    topic: &str,
    value: &'static str,
) -> KafkaHandle {
    let mut handle = writer.begin(txn).await.unwrap();
    writer.write(txn, &mut handle, vec![KafkaRecord::new(topic, value)]).await.unwrap();
    writer.pre_commit(txn, &mut handle).await.unwrap();
    handle
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_writes_its_rows_in_order_without_a_staging_topic_or_acls_for_it() {
    let fixture = Fixture::new(1).await;
    let team = format!("direct{}", std::process::id());
    let allow =
        |resource, name: &str, operations: &[_]| fixture.cluster.server().allow(&team, resource, name, operations);
    let markers = [Operation::Read, Operation::Write, Operation::Create, Operation::DescribeConfigs];
    allow(Resource::Topic, &format!("{team}.markers"), &markers);
    allow(Resource::TransactionalId, &format!("{team}."), &[Operation::Write]);
    allow(Resource::Group, "ratified", &[Operation::Read]);
    allow(Resource::Topic, &fixture.output, &[Operation::Write, Operation::DescribeConfigs]);
    // The broker applies metadata in order, so it has the ACLs once it has a later topic.
    fixture.cluster.topic("after-acl", 1, &[]);
    for numbers in [0..4, 4..7] {
        fixture.put(0, numbers);
        let topic = fixture.output.clone();
        let record = move |n: u64| {
            let record = KafkaRecord::new(topic.as_str(), n.to_string());
            if n % 3 == 2 { record.header("h", "x") } else { record }
        };
        let sink = KafkaSink::builder(as_user(&fixture.cluster, &team), [&fixture.output]).prefix(&team);
        let job = Job::named(&fixture.job).source(fixture.source().until_end().json::<u64>()).map(record).sink(sink);
        job.coordinator(fixture.url()).run().await.unwrap();
    }
    assert_eq!(fixture.cluster.visible(&fixture.output), ["0", "1", "2", "3", "4", "5", "6"]);
    let records = Observer::new(&fixture.cluster.brokers).records(&fixture.output, 0);
    let headers = records.iter().map(|record| record.headers().map_or(0, |headers| headers.count()));
    assert_eq!(Vec::from_iter(headers), [0, 0, 1, 0, 0, 1, 0]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_successor_finishes_a_frozen_owners_checkpoint_also_after_a_change_of_staging() {
    let fixture = Fixture::new(1).await;
    fixture.plain().run().await.unwrap();
    let job = |stages| {
        let options = |sink: KafkaSinkBuilder| if stages { sink.staging(Staging::Topic) } else { sink };
        fixture.job_with(fixture.source().until_end().json(), options)
    };
    // The point, whether the owner and its successor stage, and the records that the successor reads.
    let cases = [
        (Point::PreCommitted, false, false, 2),
        (Point::Prepared, false, false, 2),
        (Point::LocallyCommitted, false, true, 0),
        (Point::Decided, true, false, 0),
    ];
    for (first, (point, stages, successor_stages, reread)) in (0..).step_by(2).zip(cases) {
        fixture.put(0, first..first + 2);
        let wake = freeze(job(stages).checkpoint_interval(TIMEOUT), point);
        assert_eq!(job(successor_stages).run().await.unwrap().records_in, reread, "{point:?}");
        wake();
        fixture.expect_output(first + 2);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_source_does_not_start_over_while_a_groups_first_commit_is_unsettled() {
    let fixture = Fixture::new(1).await;
    fixture.put(0, 0..2);
    let wake = freeze(fixture.grouped(), Point::LocallyCommitted);
    let error = stop_of(fixture.plain()).await;
    assert!(error.contains("has run as a KafkaGroup"), "{error}");
    wake();
    fixture.run_group(2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_long_checkpoint_interval_and_a_stale_owners_fence_do_not_stop_the_output() {
    let fixture = Fixture::new(1).await;
    let job = fixture.job_with(fixture.source().json(), |sink| sink.transaction_timeout(Duration::from_secs(3)));
    let running = Running::start(job.checkpoint_interval(Duration::from_secs(3600)));
    fixture.put(0, 0..2);
    fixture.expect_output(2);
    let stale = txn_of(fixture.job.parse().unwrap(), 1);
    writer_of(&KafkaSink::builder(fixture.cluster.connection(), [&fixture.output]).build().unwrap())
        .await
        .begin(&stale)
        .await
        .unwrap();
    fixture.put(0, 2..4);
    fixture.expect_output(4);
    let log = running.stop().await;
    assert!(log.contains("resuming from the last commit"), "{log}");
}

/// Enough input for the job to begin a Kafka transaction before the pause.
const LAST: u64 = 5000;

/// The numbers up to `LAST` in one source transaction, with a pause before the last.
struct Slow {
    next: u64,
    attempts: u32,
    pause: Arc<dyn Fn(u32) + Send + Sync>,
}

#[async_trait]
impl Source for Slow {
    type Record = u64;
    type Position = u64;

    async fn seek(&mut self, position: Option<&u64>) -> Result<(), Cause> {
        self.next = position.copied().unwrap_or(0);
        Ok(())
    }

    async fn read(&mut self, max: usize) -> Result<Read<u64>, Cause> {
        if self.next > LAST {
            return Ok(Read::End);
        } else if self.next == LAST {
            self.attempts += 1;
            let pause = self.pause.clone();
            let attempts = self.attempts;
            tokio::task::spawn_blocking(move || pause(attempts)).await.unwrap();
        }
        let first = self.next;
        self.next = (first + max as u64).min(LAST).max(first + 1);
        Ok(Read::Records((first..self.next).collect()))
    }

    fn position(&self) -> u64 {
        self.next
    }

    fn capabilities(&self) -> SourceCapabilities {
        SourceCapabilities::default().can_rewind(true).has_boundaries(true)
    }

    fn at_boundary(&self) -> bool {
        self.next == 0 || self.next > LAST
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_source_transaction_that_outlasts_the_timeout_is_read_again_with_a_longer_one() {
    let fixture = Fixture::new(1).await;
    let observer = Observer::new(&fixture.cluster.brokers);
    let topic = fixture.output.clone();
    let stable = Mutex::new(0);
    let pause = Arc::new(move |attempt| match attempt {
        // The brokers abort the attempt's transaction, which moves the stable offset.
        1 | 2 => {
            let mut stable = stable.lock().unwrap();
            *stable = observer.await_stable(&topic, *stable + 1);
        }
        // As long as the brokers need to abort a transaction with the configured timeout.
        _ => thread::sleep(Duration::from_secs(2)),
    });
    let source = CustomSource::new(Slow { next: 0, attempts: 0, pause });
    let job = fixture.job_with(source, |sink| sink.transaction_timeout(Duration::from_secs(1)));
    let summary = tokio::time::timeout(TIMEOUT * 2, job.run()).await.unwrap().unwrap();
    assert!(summary.restarts >= 2, "{summary}");
    assert_eq!(fixture.cluster.visible(&fixture.output), Vec::from_iter((0..=LAST).map(|n| n.to_string())));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_record_that_only_the_broker_rejects_becomes_a_dead_letter() {
    let fixture = Fixture::new(1).await;
    let rejects = fixture.cluster.topic("rejects", 1, &[]);
    let key = |n: &u64| vec![0; if *n == 100 { 2000 } else { 1 }];
    let sink = KafkaSink::json(fixture.cluster.connection(), &fixture.output).key(key);
    let job = Job::named(&fixture.job).source(fixture.source().json::<u64>()).sink(sink).coordinator(fixture.url());
    let job = job.dead_letters(KafkaSink::json(fixture.cluster.connection(), &rejects)).stop_on_signals(false);
    let running = Running::start(job.checkpoint_interval(Duration::from_millis(200)));
    fixture.put(0, 0..1);
    fixture.expect_output(1);
    fixture.cluster.configure(&fixture.output, &[("max.message.bytes", "1000")]).await;
    [1..20, 100..101, 20..40].into_iter().for_each(|numbers| fixture.put(0, numbers));
    fixture.expect_output(40);
    running.stop().await;
    let content = |text: &String| serde_json::from_str::<DeadLetter>(text).unwrap().content;
    assert_eq!(Vec::from_iter(fixture.cluster.visible(&rejects).iter().map(content)), ["100"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dead_owner_blocks_consumers_until_its_timeout_and_can_never_commit() {
    let cluster = Cluster::shared();
    let timeout = Duration::from_secs(4);
    let topic = cluster.topic("blocked", 1, &[]);
    let sink = cluster.sink(&topic).transaction_timeout(timeout).build().unwrap();
    let mut writer = writer_of(&sink).await;
    let committer = sink.committer().await.unwrap();
    let mut handle = writer.begin(&txn(1)).await.unwrap();
    let began = Instant::now();
    writer.write(&txn(1), &mut handle, vec![KafkaRecord::new(topic.as_str(), "dead")]).await.unwrap();
    let prepared = writer.pre_commit(&txn(1), &mut handle).await;
    cluster.put(&topic, 0, "key", "other");
    assert_eq!(cluster.visible(&topic), ["other"]);
    // A lower bound, which a slow machine cannot break.
    assert!(began.elapsed() >= timeout);
    let decided = prepared.and(writer.decide(&txn(1), &handle).await);
    assert!(matches!(decided, Err(SinkError::Retry { .. })), "{decided:?}");
    drop(writer);
    assert_eq!(committer.settle(&txn(1), &handle).await.unwrap(), Some(Outcome::Aborted));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn outcomes_survive_a_neighbours_open_transaction_and_compaction_but_not_another_marker_topic() {
    let cluster = Cluster::shared();
    let topic = cluster.topic("outcomes", 1, &[]);
    let other = cluster.topic("neighbour", 1, &[]);
    let with_prefix = |prefix: &str| {
        let sink = KafkaSink::builder(cluster.connection(), [&topic, &other]).prefix(prefix);
        sink.transaction_timeout(Duration::from_secs(900)).build().unwrap()
    };
    let sink = with_prefix(&topic);
    let markers = format!("{topic}.markers");
    let partition = sink.partition_of(&client());
    let mut clients = (0..).map(|n| format!("neighbour.{n}").parse().unwrap());
    let open = txn_of(clients.find(|client| sink.partition_of(client) == partition).unwrap(), 1);
    let mut neighbour = writer_of(&sink).await;
    let held = prepare(&mut neighbour, &open, &other, "held").await;

    let committer = sink.committer().await.unwrap();
    let mut handles = Vec::new();
    committer.fence(&client(), txn(1).epoch).await.unwrap();
    for (n, value) in (1..).zip(["aborted", "2", "3", "aborted"]) {
        let mut writer = writer_of(&sink).await;
        let handle = prepare(&mut writer, &txn(n), &topic, value).await;
        if value == "aborted" {
            drop(writer);
            committer.abort(&txn(n), Some(&handle)).await.unwrap();
        } else {
            writer.decide(&txn(n), &handle).await.unwrap();
            assert_eq!(committer.commit(&txn(n), &handle).await.unwrap(), Committed::Already);
        }
        handles.push(handle);
    }
    let fresh = async || with_prefix(&topic).committer().await.unwrap();
    assert_eq!(fresh().await.list_visible(&client()).await.unwrap().unwrap(), [2, 3].map(|n| txn(n).txn_id));
    neighbour.decide(&open, &held).await.unwrap();

    cluster.compact(&markers, partition, client().as_str()).await;
    let committer = fresh().await;
    for (n, handle) in (1..).zip(&handles) {
        let expected = if n == 2 || n == 3 { Outcome::Committed } else { Outcome::Aborted };
        assert_eq!(committer.settle(&txn(n), handle).await.unwrap(), Some(expected), "{n}");
    }
    assert_eq!(cluster.visible(&topic), ["2", "3"]);

    let error = permanent(with_prefix("elsewhere").committer().await.unwrap().settle(&txn(2), &handles[1]).await);
    assert!(error.contains("restore its prefix"), "{error}");
    cluster.delete_topic(&markers).await;
    cluster.server().create_topic(&markers, 16, &[("cleanup.policy", "compact")]);
    let error = permanent(fresh().await.settle(&txn(2), &handles[1]).await);
    assert!(error.contains("was recreated, or this is another cluster"), "{error}");
}
