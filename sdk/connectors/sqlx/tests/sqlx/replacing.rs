//! A job with a `KafkaSource` replaces a `KafkaGroup` whose offsets have expired. Only the database still knows that
//! group.

use std::ops::Range;

use ratified::{
    TwoPhaseSink,
    job::{Command, CommandOptions, IntoSink, JobBuilder, JobSource, SeekTarget, Source as _},
    kafka::KafkaJson,
    prelude::*,
    testkit::TestCoordinator,
};
use ratified_servers::Kafka;

use crate::bank::{Bank, Db as _, Payment, Sink, booking, payments, until};
use crate::drivers::Postgres;

type Booking = JobBuilder<KafkaJson<Payment>, Direct<Sink<Postgres>>>;

struct Site {
    bank: Bank<Postgres>,
    coordinator: TestCoordinator,
    brokers: Brokers,
    /// The name of the job and its topic.
    name: String,
    _kafka: Kafka,
}

impl Site {
    /// With 20 payments in the topic.
    async fn new() -> Self {
        let kafka = Kafka::shared();
        let name = format!("payments-{}", uuid::Uuid::new_v4());
        kafka.create_topic(&name, 3, &[]);
        let site = Self {
            bank: Bank::new(&Postgres::start(), "shop"),
            coordinator: TestCoordinator::start().await,
            brokers: Brokers::new(&kafka.brokers()).unwrap(),
            name,
            _kafka: kafka,
        };
        site.produce(0..20).await;
        site
    }

    async fn produce(&self, ids: Range<i64>) {
        let topic = KafkaSink::json(self.brokers.clone(), &self.name).key(|payment: &Payment| payment.id.to_string());
        let job = Job::named(format!("{}-from-{}", self.name, ids.start)).source(MemorySource::new(payments(ids)));
        job.sink(topic).coordinator(self.coordinator.url()).run().await.unwrap();
    }

    /// Writes those payments with a group, and then adds 10 to the topic.
    async fn run_group(&self, sink: impl IntoSink<Sink: TwoPhaseSink<Record = Payment>>) {
        let group = KafkaGroup::new(self.brokers.clone(), [&self.name]).unwrap().json::<Payment>();
        let job = Job::named(&self.name).source(group).sink(sink).coordinator(self.coordinator.url());
        let stop = job.stop_handle();
        let running = tokio::spawn(job.run());
        until(|| self.bank.totals()[1] == 20 || running.is_finished()).await;
        stop.stop();
        running.await.unwrap().unwrap();
        self.produce(20..30).await;
    }

    async fn expire_offsets(&self) {
        self.source().release(None).await.unwrap();
    }

    fn source(&self) -> KafkaSource {
        KafkaSource::new(self.brokers.clone(), &self.name, &self.name).unwrap().until_end()
    }

    fn diskless(&self, source: KafkaSource) -> Booking {
        Job::named(&self.name).source(source.json()).sink(booking(&self.bank.pool)).state_in_destination()
    }
}

fn seek(target: &str) -> Command {
    Command::Seek(SeekTarget::At(target.to_owned()))
}

async fn assert_stops<J: JobSource, S: TwoPhaseSink>(job: JobBuilder<J, S>) {
    let error = job.with_commands().run().await.unwrap_err().to_string();
    assert!(error.contains("has run as a KafkaGroup") && error.contains("`seek --to committed`"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_without_a_disk_stops_and_then_continues_after_the_group() {
    let site = Site::new().await;
    site.run_group(booking(&site.bank.pool)).await;
    site.expire_offsets().await;
    let job = || site.diskless(site.source());
    assert_stops(job().standby(true)).await;
    assert_stops(job()).await;
    assert_stops(site.diskless(site.source().continue_group())).await;
    job().execute(Command::Skip, CommandOptions::default()).await.unwrap_err();
    for _ in 0..2 {
        job().execute(seek("committed"), CommandOptions::default()).await.unwrap();
        job().run().await.unwrap();
        assert_eq!(site.bank.totals(), [30; 3]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_job_and_one_that_was_reset_read_everything() {
    let site = Site::new().await;
    site.run_group(booking(&site.bank.pool)).await;
    let job = || site.diskless(site.source());
    job().execute(Command::Reset, CommandOptions::default()).await.unwrap();
    assert_eq!(job().run().await.unwrap().records_in, 30);
    let other =
        || Job::named("other").source(site.source().json()).sink(booking(&site.bank.pool)).state_in_destination();
    other().execute(Command::Seek(SeekTarget::Start), CommandOptions::default()).await.unwrap();
    assert_eq!(other().run().await.unwrap().records_in, 30);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn current_offsets_do_not_replace_a_position_on_a_table_with_rows() {
    let site = Site::new().await;
    site.run_group(booking(&site.bank.pool)).await;
    let job = || site.diskless(site.source().continue_group());
    assert!(job().run().await.unwrap_err().to_string().contains("has no stored position"));
    job().execute(seek("committed"), CommandOptions::default()).await.unwrap();
    job().run().await.unwrap();
    assert_eq!(site.bank.totals(), [30; 3]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_that_may_commit_again_needs_explicit_offsets() {
    let site = Site::new().await;
    site.bank.sql("ALTER TABLE ledger ADD PRIMARY KEY (id)");
    let table = || PostgresSink::<Payment>::table(&Database::new(&site.bank.url()).unwrap(), "ledger").upsert(["id"]);
    site.run_group(table()).await;
    site.expire_offsets().await;
    let job = || Job::named(&site.name).source(site.source().json()).sink(table()).state_dir(site.bank.dir.path());
    assert_stops(job()).await;

    // Like a frozen copy, this has a partition's claim and is no member of the group.
    let copy = JobSink::named(format!("{0}.{0}-0", site.name), table()).coordinator(site.coordinator.url());
    let copy = copy.open().await.unwrap();
    let error = job().execute(seek("committed"), CommandOptions::default()).await.unwrap_err().to_string();
    assert!(error.contains("may commit again"), "{error}");
    let offsets = error.split('`').nth(1).unwrap().strip_prefix("seek --to ").unwrap();
    job().execute(seek(offsets), CommandOptions::default()).await.unwrap();
    assert_eq!(job().run().await.unwrap().records_in, 10);
    assert_eq!(site.bank.totals()[1..], [30; 2]);
    copy.close().await.unwrap();
}
