//! A job stops if its input, its consumer group or its coordinator is no longer the one that it left. Each test then
//! runs the command that the error prints.

use std::{
    sync::{Arc, LazyLock, RwLock},
    time::Duration,
};

use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};
use ratified::job::{Command, CommandOptions, Job, SeekTarget};
use ratified_kafka::{KafkaGroup, KafkaRecord, KafkaSink, StartAt, spi::KafkaStep};
use rdkafka::{
    ClientConfig,
    consumer::{BaseConsumer, Consumer as _},
};

use crate::{
    commands::{Running, apply, printed, stop_of},
    group::{Fixture, short_sessions},
    source::await_offsets,
};

static METRICS: LazyLock<PrometheusHandle> = LazyLock::new(|| PrometheusBuilder::new().install_recorder().unwrap());

fn has_metric(line: &str) -> bool {
    METRICS.render().lines().any(|found| found == line)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_that_expire_in_an_empty_topic_stop_a_source_until_the_loss_is_accepted() {
    let fixture = Fixture::new(1).await;
    fixture.plain().run().await.unwrap();
    fixture.put(0, 100..105);
    fixture.cluster.empty_topic(&fixture.input, 1).await;
    fixture.put(0, 0..2);
    let error = stop_of(fixture.plain()).await;
    assert!(error.contains("begins at offset 5, and the position is 0"), "{error}");
    apply(fixture.plain(), printed(&error)).await;
    for _ in 0..2 {
        fixture.plain().run().await.unwrap();
    }
    fixture.expect_output(2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_accept_covers_unassigned_and_new_partitions_and_then_a_recreated_topic() {
    let fixture = Fixture::new(2).await;
    let cannot_join = short_sessions(&fixture.cluster.brokers).set("session.timeout.ms", "900").unwrap();
    let error = stop_of(fixture.job(KafkaGroup::new(cannot_join, [&fixture.input]).unwrap().json())).await;
    assert!(error.contains("set session.timeout.ms"), "{error}");
    fixture.cluster.grow_topic(&fixture.input, 3).await;
    (0..3).for_each(|partition| fixture.put(partition, 100..105));
    fixture.cluster.empty_topic(&fixture.input, 3).await;
    fixture.put(1, 0..2);
    let error = stop_of(fixture.grouped()).await;
    assert!(error.contains("have expired"), "{error}");
    assert_eq!(apply(fixture.grouped(), printed(&error)).await.changes.len(), 3);
    fixture.run_group(2).await;

    fixture.cluster.delete_topic(&fixture.input).await;
    fixture.cluster.server().create_topic(&fixture.input, 1, &[]);
    fixture.put(0, 2..4);
    let error = stop_of(fixture.grouped()).await;
    assert!(error.contains("was recreated"), "{error}");
    apply(fixture.grouped(), printed(&error)).await;
    // Neither the clients of the old partitions nor the plan bring the loss back.
    fixture.cluster.grow_topic(&fixture.input, 4).await;
    fixture.put(2, 4..5);
    fixture.put(3, 5..6);
    fixture.run_group(6).await;
    assert!(!fixture.grouped().execute(Command::Accept, CommandOptions::default()).await.unwrap().is_applied);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_job_with_the_groups_name_leaves_and_the_first_gets_every_record() {
    let fixture = Fixture::new(2).await;
    let running = Running::start(fixture.grouped());
    fixture.put(0, 0..2);
    fixture.expect_output(2);
    let mut staging = Fixture::new(1).await;
    staging.job = fixture.job.clone();
    staging.input = fixture.input.clone();
    let elsewhere = KafkaSink::json(fixture.cluster.connection(), &staging.output).build().unwrap();
    let copied =
        Job::named(&fixture.job).source(fixture.group().json::<u64>()).sink(elsewhere).coordinator(fixture.url());
    for error in [stop_of(staging.grouped()).await, stop_of(copied.stop_on_signals(false)).await] {
        assert!(error.contains("is in use by") && error.contains(&fixture.output), "{error}");
    }
    fixture.put(1, 2..4);
    fixture.expect_output(4);
    await_offsets(&fixture.cluster, &fixture.input, &fixture.job, &[2, 2]);
    running.stop().await;

    let error = stop_of(staging.grouped()).await;
    assert!(error.contains("belongs to a job with coordinator store") && error.contains(&fixture.output), "{error}");
    assert!(staging.api().clients(&Default::default()).await.unwrap().items.is_empty());
    assert!(staging.sorted_output().is_empty());

    assert!(error.contains("`seek --to committed`"), "{error}");
    apply(staging.grouped(), printed("`seek --to committed`")).await;
    staging.run_group(4).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_with_another_address_of_the_same_cluster_joins_the_group() {
    let fixture = Fixture::new(2).await;
    let old = Running::start(fixture.grouped());
    fixture.put(0, 0..2);
    fixture.expect_output(2);
    let addresses = format!("{0},{0}", fixture.cluster.brokers);
    let sink = KafkaSink::json(crate::harness::connection_to(&addresses), &fixture.output).build().unwrap();
    let job = Job::named(&fixture.job).source(fixture.group().json::<u64>()).sink(sink).coordinator(fixture.url());
    let readiness = job.readiness();
    let stop = job.stop_handle();
    let new = tokio::spawn(job.stop_on_signals(false).run());
    old.until("the new copy", || readiness.is_ready() || new.is_finished()).await;
    assert!(!new.is_finished(), "{:?}", new.await);
    old.stop().await;
    fixture.put(1, 2..4);
    fixture.expect_output(4);
    stop.stop();
    new.await.unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn of_two_jobs_that_start_together_with_one_name_exactly_one_stays() {
    let fixture = Fixture::new(2).await;
    let mut staging = Fixture::new(1).await;
    staging.job = fixture.job.clone();
    staging.input = fixture.input.clone();
    let [mut first, mut second] = [&fixture, &staging].map(|fixture| tokio::spawn(fixture.grouped().run()));
    let (ended, staying, running) = tokio::select! {
        ended = &mut first => (ended, &staging, second),
        ended = &mut second => (ended, &fixture, first),
    };
    let error = ended.unwrap().unwrap_err().to_string();
    assert!(error.contains("is in use by") && error.contains(&staying.output), "{error}");
    fixture.put(0, 0..2);
    fixture.put(1, 2..4);
    staying.expect_output(4);
    assert!(!running.is_finished());
    running.abort();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_quiet_partition_keeps_its_start_when_the_coordinator_loses_its_store() {
    let latest = |fixture: &Fixture| fixture.job(fixture.group().start_at(StartAt::Latest).json());
    let fixture = Fixture::new(2).await;
    fixture.put(1, 100..103);
    let running = Running::start(latest(&fixture));
    await_offsets(&fixture.cluster, &fixture.input, &fixture.job, &[0, 3]);
    fixture.put(0, 0..1);
    fixture.expect_output(1);
    running.stop().await;

    fixture.put(1, 1..3);
    let mut lost = Fixture::new(1).await;
    lost.job = fixture.job.clone();
    lost.input = fixture.input.clone();
    lost.output = fixture.output.clone();
    apply(latest(&lost), printed(&stop_of(latest(&lost)).await)).await;
    let running = Running::start(latest(&lost));
    lost.expect_output(3);
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_foreign_consumer_is_reported_and_its_partitions_are_read_once_it_leaves() {
    meets_a_foreign_consumer(&[
        ("partition.assignment.strategy", "cooperative-sticky"),
        ("heartbeat.interval.ms", "200"),
    ])
    .await;
}

/// Such a consumer converts the whole group to its protocol (KIP-848).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_foreign_consumer_of_the_new_protocol_is_reported_too() {
    meets_a_foreign_consumer(&[("group.protocol", "consumer")]).await;
}

async fn meets_a_foreign_consumer(properties: &[(&str, &str)]) {
    LazyLock::force(&METRICS);
    let fixture = Fixture::new(2).await;
    let gauge =
        |count: u8| has_metric(&format!("ratified_kafka_foreign_consumers{{group=\"{}\"}} {count}", fixture.job));
    let running = Running::start(fixture.grouped());
    fixture.put(0, 0..1);
    fixture.expect_output(1);
    let mut config = ClientConfig::new();
    config
        .set("bootstrap.servers", &fixture.cluster.brokers)
        .set("group.id", &fixture.job)
        .set("client.id", "stranger");
    for (property, value) in properties {
        config.set(*property, *value);
    }
    let stranger: BaseConsumer = config.create().unwrap();
    stranger.subscribe(&[&fixture.input]).unwrap();
    let is_reported = || {
        let _ = stranger.poll(Duration::ZERO);
        gauge(1) && running.log().contains("1 foreign consumers hold 1 partitions")
    };
    running.until("the warning", is_reported).await;
    assert!(running.log().contains("stranger"));
    let seek = fixture.grouped().execute(Command::Seek(SeekTarget::Start), CommandOptions::default()).await;
    let error = seek.unwrap_err().to_string();
    assert!(error.contains("has 2 live members"), "{error}");
    fixture.put(0, 1..3);
    fixture.put(1, 3..5);
    drop(stranger);
    fixture.expect_output(5);
    running.until("the gauge to fall", || gauge(0)).await;
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_name_moves_between_a_source_and_a_group_in_both_directions() {
    let fixture = Fixture::new(2).await;
    let put = |round: u64| {
        (0..2_u8).for_each(|n| fixture.put(n.into(), round * 2 + u64::from(n)..round * 2 + u64::from(n) + 1))
    };
    put(0);
    fixture.plain().run().await.unwrap();
    put(1);
    let migrated = Running::start(fixture.job(fixture.group().migrate_from([&fixture.job]).json()));
    fixture.expect_output(4);
    migrated.stop().await;

    for round in [2, 4] {
        put(round);
        let error = stop_of(fixture.plain()).await;
        assert!(error.contains("has run as a KafkaGroup"), "{error}");
        for _ in 0..2 {
            apply(fixture.plain(), printed(&error)).await;
        }
        fixture.plain().run().await.unwrap();
        fixture.expect_output(round * 2 + 2);

        put(round + 1);
        let error = stop_of(fixture.grouped()).await;
        assert!(error.contains("has run without a consumer group"), "{error}");
        apply(fixture.grouped(), printed(&error)).await;
        fixture.run_group(round * 2 + 4).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_source_follows_a_group_that_had_its_own_or_another_coordinator() {
    let fixture = Fixture::new(2).await;
    fixture.put(0, 0..2);
    fixture.put(1, 2..4);
    fixture.run_group(4).await;
    await_offsets(&fixture.cluster, &fixture.input, &fixture.job, &[2, 2]);
    fixture.put(1, 4..6);

    let mut other = Fixture::new(1).await;
    other.job = fixture.job.clone();
    other.input = fixture.input.clone();
    let elsewhere = stop_of(other.plain()).await;
    assert!(elsewhere.contains(&format!("`seek --to {0}:0=2,{0}:1=2`", fixture.input)), "{elsewhere}");

    apply(fixture.plain(), printed(&stop_of(fixture.plain()).await)).await;
    fixture.plain().run().await.unwrap();
    fixture.expect_output(6);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[allow(clippy::await_holding_lock, reason = "the lock blocks the sink")]
async fn the_lag_rises_while_the_sink_is_blocked() {
    LazyLock::force(&METRICS);
    let fixture = Fixture::new(2).await;
    let sink_lock = Arc::new(RwLock::new(()));
    let waiting = sink_lock.clone();
    let sink = KafkaSink::json(fixture.cluster.connection(), &fixture.output)
        .options(|sink| sink.on_step(move |step| drop((step == KafkaStep::Show).then(|| waiting.read()))));
    let job = Job::named(&fixture.job).source(fixture.group().json::<u64>()).sink(sink.build().unwrap());
    let running = Running::start(job.coordinator(fixture.url()).stop_on_signals(false));
    fixture.put(0, 0..2);
    fixture.expect_output(2);
    let blocking_guard = sink_lock.write().unwrap();
    fixture.put(0, 2..502);
    fixture.put(1, 502..1002);
    let lag = || {
        let rendered = METRICS.render();
        let lines = rendered.lines().filter(|line| line.starts_with("ratified_sdk_source_lag_records"));
        lines.map(|line| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap()).sum::<f64>()
    };
    running.until("the lag", || lag() >= 1000.0).await;
    drop(blocking_guard);
    fixture.expect_output(1002);
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_with_one_more_output_topic_joins_the_group() {
    let fixture = Fixture::new(2).await;
    let old = Running::start(fixture.grouped());
    fixture.put(0, 0..2);
    fixture.expect_output(2);
    let topics = [fixture.output.clone(), fixture.cluster.topic("audit", 1, &[])];
    let sink = KafkaSink::builder(fixture.cluster.connection(), topics.each_ref().map(String::as_str)).build().unwrap();
    let audit = topics[1].clone();
    let to_both = move |number: u64| topics.clone().map(|topic| KafkaRecord::new(topic.as_str(), number.to_string()));
    let job =
        Job::named(&fixture.job).source(fixture.group().json()).flat_map(to_both).sink(sink).coordinator(fixture.url());
    let readiness = job.readiness();
    let stop = job.stop_handle();
    let new = tokio::spawn(job.stop_on_signals(false).run());
    old.until("the new copy", || readiness.is_ready() || new.is_finished()).await;
    assert!(!new.is_finished(), "{:?}", new.await);
    old.stop().await;
    fixture.put(0, 2..3);
    fixture.put(1, 3..4);
    fixture.expect_output(4);
    assert_eq!(fixture.await_records(&audit, 2).len(), 2);
    stop.stop();
    new.await.unwrap().unwrap();
}
