//! The size of the marker topic, and starts that read a long one.

use std::{collections::BTreeSet, time::Duration};

use ratified::job::{Command, CommandOptions, Job, MemorySource};
use ratified_kafka::{Brokers, KafkaSink};
use ratified_servers::cutter::Side;
use rdkafka::{
    ClientConfig, Message as _,
    producer::{BaseProducer, BaseRecord, Producer as _},
};

use crate::{
    group::Fixture,
    harness::{Cluster, Observer, TIMEOUT, connection_to},
};

impl Fixture {
    /// A sink with a marker topic of its own, which has only the settings that every hosted broker allows.
    fn with_own_markers(&self) -> (KafkaSink, String) {
        let markers = format!("{}.markers", self.output);
        self.cluster.server().create_topic(&markers, 16, &[("cleanup.policy", "compact")]);
        (KafkaSink::builder(self.cluster.connection(), [&self.output]).prefix(&self.output).build().unwrap(), markers)
    }

    fn count_to(&self, end: u64) -> crate::commands::Numbers<impl ratified::job::JobSource + use<>> {
        self.count_through(self.cluster.connection(), end)
    }

    fn count_through(
        &self,
        brokers: Brokers,
        end: u64,
    ) -> crate::commands::Numbers<impl ratified::job::JobSource + use<>> {
        let sink = KafkaSink::json(brokers, &self.output).options(|options| options.prefix(&self.output));
        let job = Job::named(&self.job).source(MemorySource::new(0..end)).sink(sink);
        job.checkpoint_records(1).state_in_destination().stop_on_signals(false)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_commit_adds_under_1500_bytes_and_no_key() {
    let fixture = Fixture::new(1).await;
    let (sink, markers) = fixture.with_own_markers();
    let observer = Observer::new(&fixture.cluster.brokers);
    let partition = sink.partition_of(&fixture.job.parse().unwrap());
    fixture.count_to(100).run().await.unwrap();
    let records = observer.records(&markers, partition);
    let bytes: usize =
        records.iter().map(|record| record.key().unwrap().len() + record.payload().map_or(0, <[u8]>::len)).sum();
    let keys: BTreeSet<_> = records.iter().map(|record| record.key()).collect();
    assert!(bytes / 100 < 1500 && keys.len() < 15, "{} bytes per commit, and {} keys", bytes / 100, keys.len());
    fixture.count_to(102).run().await.unwrap();
    fixture.expect_output(102);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_start_and_status_read_past_many_records_of_other_jobs() {
    let fixture = Fixture::new(1).await;
    let (sink, markers) = fixture.with_own_markers();
    fixture.count_to(2).run().await.unwrap();
    let producer: BaseProducer =
        ClientConfig::new().set("bootstrap.servers", &fixture.cluster.brokers).create().unwrap();
    let partition = sink.partition_of(&fixture.job.parse().unwrap());
    for number in 0..30_000 {
        producer
            .send(BaseRecord::to(&markers).partition(partition).key(&format!("other#{number}")).payload("\u{1}"))
            .unwrap();
    }
    producer.flush(TIMEOUT).unwrap();
    let status = fixture.count_to(4).execute(Command::Status, CommandOptions::default()).await.unwrap();
    assert!(status.clients[0].position.is_some() && status.clients[0].problem.is_none(), "{status:?}");
    assert_eq!(fixture.count_to(4).run().await.unwrap().records_out, 2);
    fixture.expect_output(4);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_start_outlasts_its_deadline_while_it_reads_few_markers_over_a_throttled_connection() {
    // A broker has only one proxy address, and another test uses that of the shared one.
    let fixture = Fixture::on(Cluster::start(), 1).await;
    let (sink, markers) = fixture.with_own_markers();
    fixture.count_to(2).run().await.unwrap();
    let producer: BaseProducer =
        ClientConfig::new().set("bootstrap.servers", &fixture.cluster.brokers).create().unwrap();
    let partition = sink.partition_of(&fixture.job.parse().unwrap());
    let value = "x".repeat(10_000);
    for _ in 0..450 {
        producer.send(BaseRecord::to(&markers).partition(partition).key("other").payload(&value)).unwrap();
    }
    producer.flush(TIMEOUT).unwrap();

    let cutter = fixture.cluster.server().cutter(0);
    let job = fixture.count_through(connection_to(&cutter.address().to_string()), 4);
    let job = job.sink_options(|options| options.open_deadline(Duration::from_secs(5)));
    // Each call releases 4 KiB per connection, so one scan takes longer than the deadline.
    let throttle = tokio::spawn(async move {
        loop {
            cutter.hold(&[Side::Server], "");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    });
    let summary = job.run().await;
    throttle.abort();
    assert_eq!(summary.unwrap().records_out, 2);
    fixture.expect_output(4);
}
