//! A copy's partitions share one job: its resources, its budget, its commits, and the commands after a crash.

use std::{env, fs, ops::Range, process, thread, time::Duration};

use ratified::{
    job::{Command, CommandOptions, Job, JobBuilder, JobSource, SeekTarget, Source as _, State},
    postgres::{Database, PostgresSink},
    sinks::file::FileSink,
};
use ratified_kafka::{KafkaEvent, KafkaGroup, KafkaSink};
use ratified_servers::Postgres;
use rdkafka::{
    ClientConfig,
    message::{Header, OwnedHeaders},
    producer::{BaseProducer, BaseRecord, Producer as _},
};
use serde::Serialize;

use crate::{
    commands::{Running, apply, stop_of},
    group::{Fixture, eventually},
    harness::{TIMEOUT, connection_to},
    registry::letters,
    scaling::Worker,
};

const WORKER: &str = "KAFKA_SHARING_WORKER";
pub(crate) const TABLES: &str =
    "CREATE TABLE rows (k bigint, v bigint NOT NULL); CREATE TABLE rejects (position text, content text, reason text)";

#[derive(Serialize)]
pub(crate) struct Row {
    k: u64,
    v: u64,
}

impl Fixture {
    pub(crate) fn send(&self, records: impl IntoIterator<Item = (u64, String)>) {
        let mut config = ClientConfig::new();
        config.set("bootstrap.servers", &self.cluster.brokers).set("enable.idempotence", "true");
        let producer: BaseProducer = config.create().unwrap();
        for (partition, value) in records {
            producer.send(BaseRecord::<(), _>::to(&self.input).partition(partition as i32).payload(&value)).unwrap();
        }
        producer.flush(TIMEOUT).unwrap();
    }

    pub(crate) fn spread(&self, numbers: Range<u64>, partitions: u64) {
        self.send(numbers.map(|number| (number % partitions, number.to_string())));
    }

    pub(crate) fn to_table(&self, server: &Postgres) -> JobBuilder<impl JobSource, PostgresSink<Row>> {
        let sink = PostgresSink::table(&Database::new(&server.url()).unwrap(), "rows").build().unwrap();
        let job = Job::named(&self.job).source(self.group().json::<u64>()).map(|k| Row { k, v: 0 }).sink(sink);
        job.coordinator(self.url()).checkpoint_interval(Duration::from_millis(200)).stop_on_signals(false)
    }
}

pub(crate) fn has_numbers(server: &Postgres, count: u64) -> bool {
    let found = server.sql("SELECT count(*), count(DISTINCT k) FROM rows");
    let (all, distinct) = found.split_once('|').unwrap();
    assert_eq!(all, distinct, "duplicates");
    all == count.to_string()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_copy_loads_256_partitions_with_few_connections_threads_and_files() {
    if let Ok(arguments) = env::var(WORKER) {
        let [brokers, topic, coordinator, url]: [String; 4] = serde_json::from_str(&arguments).unwrap();
        let database = Database::new(&url).unwrap();
        let group = KafkaGroup::new(connection_to(&brokers), [&topic]).unwrap();
        let job = Job::named(&topic).source(group.json::<u64>()).map(|k| Row { k, v: 0 });
        let job =
            job.sink(PostgresSink::table(&database, "rows")).dead_letters(PostgresSink::table(&database, "rejects"));
        return drop(job.coordinator(coordinator).checkpoint_records(2560).run().await.unwrap());
    }
    let fixture = Fixture::new(256).await;
    let server = Postgres::start();
    server.sql(TABLES);
    fixture.spread(0..2560, 256);
    let mut command = process::Command::new(env::current_exe().unwrap());
    command.args([thread::current().name().unwrap(), "--exact", "--nocapture"]);
    let arguments = serde_json::json!([fixture.cluster.brokers, fixture.input, fixture.url(), server.url()]);
    let worker = Worker(command.env(WORKER, arguments.to_string()).spawn().unwrap());
    let entries = |name: &str| fs::read_dir(format!("/proc/{}/{name}", worker.0.id())).unwrap().count();
    eventually("the rows", async || {
        let connections = server.sql("SELECT count(*) FROM pg_stat_activity WHERE application_name ~ '^ratified'");
        let used = (connections.parse::<usize>().unwrap(), entries("task"), entries("fd"));
        assert!(used.0 <= 10 && used.1 <= 64 && used.2 <= 256, "connections, threads and files: {used:?}");
        has_numbers(&server, 2560)
    })
    .await;
    let status = fs::read_to_string(format!("/proc/{}/status", worker.0.id())).unwrap();
    let peak =
        status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.trim_end_matches("kB").trim().parse::<u64>().ok());
    assert!(peak.unwrap() <= 256 << 10, "{peak:?} KiB");
    assert_eq!(server.sql("SELECT count(DISTINCT client) FROM ratified.marker"), "1");
}

/// Relays 64 partitions to Kafka in a child process, and returns that process's most threads and files.
async fn relay_footprint(is_stateful: bool) -> (usize, usize) {
    if let Ok(arguments) = env::var(WORKER) {
        let [brokers, input, output, rejects, coordinator]: [String; 5] = serde_json::from_str(&arguments).unwrap();
        let brokers = connection_to(&brokers);
        let group = KafkaGroup::new(brokers.clone(), [&input]).unwrap();
        let mut numbers = Job::named(&input).source(group.json::<u64>()).map(|number| number);
        if is_stateful {
            numbers = numbers.stateful(State::version(1), |count: &mut u64, number, emit| {
                *count += 1;
                emit.push(number);
                Ok(())
            });
        }
        let job = numbers.sink(KafkaSink::json(brokers.clone(), &output));
        job.dead_letters(KafkaSink::json(brokers, &rejects)).coordinator(coordinator).run().await.unwrap();
        process::exit(0);
    }
    let fixture = Fixture::new(64).await;
    let rejects = fixture.cluster.topic("rejects", 1, &[]);
    fixture.spread(0..640, 64);
    let mut command = process::Command::new(env::current_exe().unwrap());
    command.args([thread::current().name().unwrap(), "--exact", "--nocapture"]);
    let arguments = serde_json::json!([fixture.cluster.brokers, fixture.input, fixture.output, rejects, fixture.url()]);
    let worker = Worker(command.env(WORKER, arguments.to_string()).spawn().unwrap());
    let entries = |name: &str| fs::read_dir(format!("/proc/{}/{name}", worker.0.id())).unwrap().count();
    let mut peaks = (0, 0);
    thread::scope(|scope| {
        let output = scope.spawn(|| fixture.expect_output(640));
        while !output.is_finished() {
            peaks = (entries("task").max(peaks.0), entries("fd").max(peaks.1));
            thread::sleep(Duration::from_millis(20));
        }
    });
    peaks
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_copy_relays_64_partitions_with_few_threads_and_files() {
    let (threads, files) = relay_footprint(false).await;
    assert!(threads <= 64 && files <= 256, "{threads} threads and {files} files");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stateful_relay_needs_threads_only_for_its_open_partitions() {
    let (threads, files) = relay_footprint(true).await;
    assert!(threads <= 64 && files <= 256, "{threads} threads and {files} files");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_budget_covers_all_partitions_and_a_letter_keeps_its_whole_record() {
    let fixture = Fixture::new(6).await;
    let rejects = tempfile::tempdir().unwrap();
    let job =
        || fixture.grouped().dead_letters(FileSink::json(rejects.path())).checkpoint_interval(Duration::from_secs(2));
    let producer: BaseProducer =
        ClientConfig::new().set("bootstrap.servers", &fixture.cluster.brokers).create().unwrap();
    let headers = OwnedHeaders::new().insert(Header { key: "trace", value: Some(&b"\xff"[..]) });
    producer
        .send(
            BaseRecord::<_, ()>::to(&fixture.input)
                .partition(0)
                .key("k7")
                .headers(headers)
                .timestamp(i64::from(i32::MAX) * 800),
        )
        .unwrap();
    producer.flush(TIMEOUT).unwrap();
    fixture.send((0..120).map(|_| (0, "NaN".to_owned())).chain((0..1000).map(|n| (1 + n % 5, n.to_string()))));
    let running = Running::start(job());
    running.until("the letters", || letters(rejects.path()).len() == 121).await;
    running.stop().await;
    fixture.expect_output(1000);

    fixture.cluster.empty_topic(&fixture.input, 6).await;
    let letter = letters(rejects.path()).into_iter().find(|letter| letter.position.ends_with("-0@0")).unwrap();
    let record = fixture.source().parse_letter(&letter).await.unwrap();
    assert_eq!(
        (record.key, record.value, record.timestamp_ms),
        (Some("k7".into()), None, Some(i64::from(i32::MAX) * 800))
    );
    assert_eq!(record.headers, [("trace".to_owned(), Some(b"\xff".to_vec().into()))]);

    fixture.send((0..120).map(|n| (n % 6, "NaN".to_owned())));
    let error = stop_of(job()).await;
    assert!(error.contains("120 of 120") && error.contains(&format!("input: {}-", fixture.input)), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copies_that_start_together_upsert_the_same_keys_to_their_newest_version() {
    let fixture = Fixture::new(6).await;
    let server = Postgres::start();
    server.sql("CREATE TABLE rows (k bigint PRIMARY KEY, v bigint NOT NULL)");
    let start = || {
        let sink =
            PostgresSink::table(&Database::new(&server.url()).unwrap(), "rows").upsert(["k"]).version_column("v");
        let row = |event: KafkaEvent<u64>| Row { k: event.value % 41, v: event.value };
        let job = Job::named(&fixture.job).source(fixture.group().json().with_metadata()).map(row).sink(sink);
        Running::start(
            job.coordinator(fixture.url()).checkpoint_interval(Duration::from_secs(2)).stop_on_signals(false),
        )
    };
    let copies = [start(), start()];
    eventually("both copies", async || fixture.owners().await.len() == 2).await;
    for round in (0..30).rev() {
        fixture.spread(round * 41..(round + 1) * 41, 6);
    }
    // These follow all other records in their partitions.
    fixture.spread(41 * 30..41 * 30 + 6, 6);
    let newest = "SELECT count(*) FILTER (WHERE v >= 41 * 30), count(*) FILTER (WHERE v >= 41 * 29) FROM rows";
    copies[0].until("the last records", || server.sql(newest).starts_with("6|")).await;
    assert_eq!(server.sql(newest), "6|41");
    for copy in copies {
        let log = copy.stop().await;
        let is_false =
            |line: &str| !line.contains("deadlock") && (line.contains("ERROR") || line.contains("another copy"));
        assert!(!log.lines().any(is_false), "{log}");
    }
    assert!(server.log().matches("deadlock detected").count() <= 2, "{}", server.log());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_find_the_offsets_that_a_failed_copy_left_with_its_lead() {
    let fixture = Fixture::new(3).await;
    fixture.spread(0..6, 3);
    let running = Running::start(fixture.grouped());
    fixture.expect_output(6);
    fixture.send([(2, "poison".to_owned()), (2, "6".to_owned())]);
    running.until("the job to fail", || false).await;
    let status = fixture.grouped().execute(Command::Status, CommandOptions::default()).await.unwrap();
    let positions = status.clients.iter().map(|client| client.position.clone().unwrap());
    assert_eq!(Vec::from_iter(positions), [0, 1, 2].map(|number| format!("{}-{number}@2", fixture.input)));
    apply(fixture.grouped(), Command::Skip).await;
    fixture.run_group(7).await;

    fixture.spread(7..10, 3);
    let running = Running::start(fixture.grouped());
    fixture.expect_output(10);
    fixture.send([(0, "poison".to_owned())]);
    running.until("the job to fail", || false).await;
    apply(fixture.grouped(), Command::Seek(SeekTarget::At(format!("{}:0=4", fixture.input)))).await;
    fixture.spread(10..13, 3);
    fixture.run_group(13).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failover_and_a_lost_coordinator_return_every_partition_to_the_destination() {
    let fixture = Fixture::new(4).await;
    let mut server = Postgres::start();
    server.sql(TABLES);
    let run = async |fixture: &Fixture, server: &Postgres, copies: usize, numbers: Range<u64>| {
        let running = Vec::from_iter((0..copies).map(|_| Running::start(fixture.to_table(server))));
        eventually("all copies", async || copies == 1 || fixture.owners().await.len() == copies).await;
        fixture.spread(numbers.clone(), 4);
        running[0].until("the rows", || has_numbers(server, numbers.end)).await;
        for copy in running {
            copy.stop().await;
        }
        assert!(has_numbers(server, numbers.end));
    };
    let recover = async |fixture: &Fixture, server: &Postgres| {
        let error = fixture.to_table(server).with_commands().run().await.unwrap_err().to_string();
        assert!(error.contains("`seek --to destination`"), "{error}");
        let report =
            fixture.to_table(server).execute(Command::Seek(SeekTarget::Destination), CommandOptions::default());
        assert!(report.await.unwrap().is_applied);
    };
    run(&fixture, &server, 1, 0..8).await;
    let standby = server.standby();
    standby.fall_behind(&server);
    run(&fixture, &server, 2, 8..16).await;
    server.fail_over_to(&standby);
    assert!(has_numbers(&standby, 8));
    recover(&fixture, &standby).await;
    run(&fixture, &standby, 2, 16..24).await;

    let mut lost = Fixture::new(1).await;
    lost.job = fixture.job.clone();
    lost.input = fixture.input.clone();
    recover(&lost, &standby).await;
    run(&lost, &standby, 1, 24..32).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stateful_partitions_take_turns() {
    let fixture = Fixture::new(6).await;
    let server = Postgres::start();
    server.sql(TABLES);
    let job = Job::named(&fixture.job)
        .source(fixture.group().max_open_partitions(2).json::<u64>())
        .stateful(State::version(1), |count: &mut u64, k, emit| {
            *count += 1;
            emit.push(Row { k, v: *count });
            Ok(())
        })
        .sink(PostgresSink::table(&Database::new(&server.url()).unwrap(), "rows"));
    let running = Running::start(
        job.coordinator(fixture.url()).checkpoint_interval(Duration::from_millis(200)).stop_on_signals(false),
    );
    for round in 0..2 {
        fixture.spread(round * 12..(round + 1) * 12, 6);
        let is_done = || {
            // A connection takes a moment to close.
            let connections = server.sql("SELECT count(*) FROM pg_stat_activity WHERE application_name ~ '^ratified'");
            assert!(connections.parse::<u32>().unwrap() <= 8, "{connections}");
            has_numbers(&server, (round + 1) * 12)
        };
        running.until("the rows", is_done).await;
    }
    running.stop().await;
    assert_eq!(server.sql("SELECT count(*) FROM rows WHERE v = k / 6 + 1"), "24");
}
