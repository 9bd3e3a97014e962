//! A job never resumes into a different world: each stop is followed by the command that it prints.

use std::{
    sync::{Arc, LazyLock, RwLock},
    time::Duration,
};

use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};
use ratified::job::{Command, CommandOptions, Job};
use ratified_kafka::{KafkaGroup, KafkaRecord, KafkaSink, KafkaStep, StartAt};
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
    let site = Fixture::new(1).await;
    site.plain().run().await.unwrap();
    site.put(0, 100..105);
    site.cluster.empty_topic(&site.input, 1).await;
    site.put(0, 0..2);
    let error = stop_of(site.plain()).await;
    assert!(error.contains("begins at offset 5, and the position is 0"), "{error}");
    apply(site.plain(), printed(&error)).await;
    for _ in 0..2 {
        site.plain().run().await.unwrap();
    }
    site.expect_output(2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_accept_covers_unassigned_and_new_partitions_and_then_a_recreated_topic() {
    let site = Fixture::new(2).await;
    let cannot_join = short_sessions(&site.cluster.brokers).set("session.timeout.ms", "900").unwrap();
    let error = stop_of(site.job(KafkaGroup::new(cannot_join, [&site.input]).unwrap().json())).await;
    assert!(error.contains("set session.timeout.ms"), "{error}");
    site.cluster.grow_topic(&site.input, 3).await;
    (0..3).for_each(|partition| site.put(partition, 100..105));
    site.cluster.empty_topic(&site.input, 3).await;
    site.put(1, 0..2);
    let error = stop_of(site.grouped()).await;
    assert!(error.contains("have expired"), "{error}");
    assert_eq!(apply(site.grouped(), printed(&error)).await.changes.len(), 3);
    site.run_group(2).await;

    site.cluster.delete_topic(&site.input).await;
    site.cluster.server().create_topic(&site.input, 1, &[]);
    site.put(0, 2..4);
    let error = stop_of(site.grouped()).await;
    assert!(error.contains("was recreated"), "{error}");
    apply(site.grouped(), printed(&error)).await;
    // Neither the clients of the old partitions nor the plan bring the loss back.
    site.cluster.grow_topic(&site.input, 4).await;
    site.put(2, 4..5);
    site.put(3, 5..6);
    site.run_group(6).await;
    assert!(!site.grouped().execute(Command::Accept, CommandOptions::default()).await.unwrap().is_applied);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_job_with_the_groups_name_leaves_and_the_first_gets_every_record() {
    let site = Fixture::new(2).await;
    let running = Running::start(site.grouped());
    site.put(0, 0..2);
    site.expect_output(2);
    let mut staging = Fixture::new(1).await;
    (staging.job, staging.input) = (site.job.clone(), site.input.clone());
    let elsewhere = KafkaSink::json(site.cluster.reached(), &staging.output).build().unwrap();
    let copied = Job::named(&site.job).source(site.group().json::<u64>()).sink(elsewhere).coordinator(site.url());
    for error in [stop_of(staging.grouped()).await, stop_of(copied.stop_on_signals(false)).await] {
        assert!(error.contains("is in use by") && error.contains(&site.output), "{error}");
    }
    site.put(1, 2..4);
    site.expect_output(4);
    await_offsets(&site.cluster, &site.input, &site.job, &[2, 2]);
    running.stop().await;

    let error = stop_of(staging.grouped()).await;
    assert!(error.contains("belongs to a job with coordinator store") && error.contains(&site.output), "{error}");
    assert!(staging.api().clients(&Default::default()).await.unwrap().items.is_empty());
    assert!(staging.sorted_output().is_empty());

    assert!(error.contains("`seek --to committed`"), "{error}");
    apply(staging.grouped(), printed("`seek --to committed`")).await;
    staging.run_group(4).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_with_another_address_of_the_same_cluster_joins_the_group() {
    let site = Fixture::new(2).await;
    let old = Running::start(site.grouped());
    site.put(0, 0..2);
    site.expect_output(2);
    let addresses = format!("{0},{0}", site.cluster.brokers);
    let sink = KafkaSink::json(crate::site::reach(&addresses), &site.output).build().unwrap();
    let job = Job::named(&site.job).source(site.group().json::<u64>()).sink(sink).coordinator(site.url());
    let (readiness, stop) = (job.readiness(), job.stop_handle());
    let new = tokio::spawn(job.stop_on_signals(false).run());
    old.until("the new copy", || readiness.is_ready() || new.is_finished()).await;
    assert!(!new.is_finished(), "{:?}", new.await);
    old.stop().await;
    site.put(1, 2..4);
    site.expect_output(4);
    stop.stop();
    new.await.unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn of_two_jobs_that_start_together_with_one_name_exactly_one_stays() {
    let (site, mut staging) = (Fixture::new(2).await, Fixture::new(1).await);
    (staging.job, staging.input) = (site.job.clone(), site.input.clone());
    let [mut first, mut second] = [&site, &staging].map(|site| tokio::spawn(site.grouped().run()));
    let (ended, staying, running) = tokio::select! {
        ended = &mut first => (ended, &staging, second),
        ended = &mut second => (ended, &site, first),
    };
    let error = ended.unwrap().unwrap_err().to_string();
    assert!(error.contains("is in use by") && error.contains(&staying.output), "{error}");
    site.put(0, 0..2);
    site.put(1, 2..4);
    staying.expect_output(4);
    assert!(!running.is_finished());
    running.abort();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_quiet_partition_keeps_its_start_when_the_coordinator_loses_its_store() {
    let latest = |site: &Fixture| site.job(site.group().start_at(StartAt::Latest).json());
    let site = Fixture::new(2).await;
    site.put(1, 100..103);
    let running = Running::start(latest(&site));
    await_offsets(&site.cluster, &site.input, &site.job, &[0, 3]);
    site.put(0, 0..1);
    site.expect_output(1);
    running.stop().await;

    site.put(1, 1..3);
    let mut lost = Fixture::new(1).await;
    (lost.job, lost.input, lost.output) = (site.job.clone(), site.input.clone(), site.output.clone());
    apply(latest(&lost), printed(&stop_of(latest(&lost)).await)).await;
    let running = Running::start(latest(&lost));
    lost.expect_output(3);
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_foreign_consumer_is_reported_and_its_partitions_are_read_once_it_leaves() {
    LazyLock::force(&METRICS);
    let site = Fixture::new(2).await;
    let gauge = |count: u8| has_metric(&format!("ratified_kafka_foreign_consumers{{group=\"{}\"}} {count}", site.job));
    let running = Running::start(site.grouped());
    site.put(0, 0..1);
    site.expect_output(1);
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", &site.cluster.brokers).set("group.id", &site.job).set("client.id", "stranger");
    config.set("partition.assignment.strategy", "cooperative-sticky").set("heartbeat.interval.ms", "200");
    let stranger: BaseConsumer = config.create().unwrap();
    stranger.subscribe(&[&site.input]).unwrap();
    let is_reported = || {
        let _ = stranger.poll(Duration::ZERO);
        gauge(1) && running.log().contains("1 foreign consumers hold 1 partitions")
    };
    running.until("the warning", is_reported).await;
    assert!(running.log().contains("stranger"));
    site.put(0, 1..3);
    site.put(1, 3..5);
    drop(stranger);
    site.expect_output(5);
    running.until("the gauge to fall", || gauge(0)).await;
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_name_moves_between_a_source_and_a_group_in_both_directions() {
    let site = Fixture::new(2).await;
    let put =
        |round: u64| (0..2_u8).for_each(|n| site.put(n.into(), round * 2 + u64::from(n)..round * 2 + u64::from(n) + 1));
    put(0);
    site.plain().run().await.unwrap();
    put(1);
    let migrated = Running::start(site.job(site.group().migrate_from([&site.job]).json()));
    site.expect_output(4);
    migrated.stop().await;

    for round in [2, 4] {
        put(round);
        let error = stop_of(site.plain()).await;
        assert!(error.contains("has run as a KafkaGroup"), "{error}");
        for _ in 0..2 {
            apply(site.plain(), printed(&error)).await;
        }
        site.plain().run().await.unwrap();
        site.expect_output(round * 2 + 2);

        put(round + 1);
        let error = stop_of(site.grouped()).await;
        assert!(error.contains("has run without a consumer group"), "{error}");
        apply(site.grouped(), printed(&error)).await;
        site.run_group(round * 2 + 4).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_source_follows_a_group_that_had_its_own_or_another_coordinator() {
    let site = Fixture::new(2).await;
    site.put(0, 0..2);
    site.put(1, 2..4);
    site.run_group(4).await;
    await_offsets(&site.cluster, &site.input, &site.job, &[2, 2]);
    site.put(1, 4..6);

    let mut other = Fixture::new(1).await;
    (other.job, other.input) = (site.job.clone(), site.input.clone());
    let elsewhere = stop_of(other.plain()).await;
    assert!(elsewhere.contains(&format!("`seek --to {0}:0=2,{0}:1=2`", site.input)), "{elsewhere}");

    apply(site.plain(), printed(&stop_of(site.plain()).await)).await;
    site.plain().run().await.unwrap();
    site.expect_output(6);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[allow(clippy::await_holding_lock, reason = "the lock blocks the sink")]
async fn the_lag_rises_while_the_sink_is_blocked() {
    LazyLock::force(&METRICS);
    let (site, gate) = (Fixture::new(2).await, Arc::new(RwLock::new(())));
    let waiting = gate.clone();
    let sink = KafkaSink::json(site.cluster.reached(), &site.output)
        .options(|sink| sink.on_step(move |step| drop((step == KafkaStep::Show).then(|| waiting.read()))));
    let job = Job::named(&site.job).source(site.group().json::<u64>()).sink(sink.build().unwrap());
    let running = Running::start(job.coordinator(site.url()).stop_on_signals(false));
    site.put(0, 0..2);
    site.expect_output(2);
    let closed = gate.write().unwrap();
    site.put(0, 2..502);
    site.put(1, 502..1002);
    let lag = || {
        let rendered = METRICS.render();
        let lines = rendered.lines().filter(|line| line.starts_with("ratified_sdk_source_lag_records"));
        lines.map(|line| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap()).sum::<f64>()
    };
    running.until("the lag", || lag() >= 1000.0).await;
    drop(closed);
    site.expect_output(1002);
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_that_resumes_after_its_tombstones_expired_reports_that() {
    let site = Fixture::new(1).await;
    let runs =
        [("compact", "0", false), ("compact", "86400000", false), ("delete", "0", false), ("compact", "0", true)];
    for (number, (policy, retention, is_reported)) in runs.into_iter().enumerate() {
        site.cluster.put(&site.input, 0, &number.to_string(), &number.to_string());
        site.cluster.configure(&site.input, &[("cleanup.policy", policy), ("delete.retention.ms", retention)]).await;
        let summary = site.plain().run().await.unwrap();
        assert_eq!(summary.to_string().contains("may have missed deletes"), is_reported, "run {number}: {summary}");
    }
    site.expect_output(4);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_with_one_more_output_topic_joins_the_group() {
    let site = Fixture::new(2).await;
    let old = Running::start(site.grouped());
    site.put(0, 0..2);
    site.expect_output(2);
    let topics = [site.output.clone(), site.cluster.topic("audit", 1, &[])];
    let sink = KafkaSink::builder(site.cluster.reached(), topics.each_ref().map(String::as_str)).build().unwrap();
    let audit = topics[1].clone();
    let to_both = move |number: u64| topics.clone().map(|topic| KafkaRecord::new(topic.as_str(), number.to_string()));
    let job = Job::named(&site.job).source(site.group().json()).flat_map(to_both).sink(sink).coordinator(site.url());
    let (readiness, stop) = (job.readiness(), job.stop_handle());
    let new = tokio::spawn(job.stop_on_signals(false).run());
    old.until("the new copy", || readiness.is_ready() || new.is_finished()).await;
    assert!(!new.is_finished(), "{:?}", new.await);
    old.stop().await;
    site.put(0, 2..3);
    site.put(1, 3..4);
    site.expect_output(4);
    assert_eq!(site.await_records(&audit, 2).len(), 2);
    stop.stop();
    new.await.unwrap().unwrap();
}
