//! Start offsets, several topics, lag and accepted losses.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use ratified::{
    job::{Job, Relocate, Source as _},
    spi::SourceHooks as _,
};
use ratified_kafka::{KafkaSource, StartAt};
use rdkafka::{
    ClientConfig,
    producer::{BaseProducer, BaseRecord, Producer as _},
};

use crate::{
    group::Fixture,
    harness::{Cluster, TIMEOUT, connection_to},
    source::{await_offsets, next, opened, reset_offsets, rest, source},
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn latest_survives_a_crash_before_the_first_output() {
    let fixture = Fixture::new(1).await;
    let run = |source: KafkaSource| {
        let job = Job::named(&fixture.job).source(source.start_at(StartAt::Latest).json::<u64>()).sink(fixture.sink());
        job.coordinator(fixture.url()).checkpoint_interval(TIMEOUT * 10).run()
    };
    fixture.put(0, 100..103);
    tokio::select! {
        ended = run(source(&fixture.cluster, &fixture.input)) => panic!("{ended:?}"),
        () = fixture.await_commit(&fixture.job) => {}
    }
    fixture.cluster.grow_topic(&fixture.input, 2).await;
    fixture.put(0, 0..3);
    fixture.put(1, 3..6);
    run(source(&fixture.cluster, &fixture.input).until_end()).await.unwrap();
    fixture.expect_output(6);
}

#[tokio::test]
async fn a_timestamp_selects_the_first_record_at_or_after_it() {
    let cluster = Cluster::shared();
    let topic = cluster.topic("times", 3, &[]);
    let now = SystemTime::now();
    let now_ms = i64::try_from(now.duration_since(UNIX_EPOCH).unwrap().as_millis()).unwrap();
    let mut config = ClientConfig::new();
    let producer: BaseProducer =
        config.set("bootstrap.servers", &cluster.brokers).set("enable.idempotence", "true").create().unwrap();
    for (partition, age_ms, value) in [(0, 1, "before"), (0, 0, "at"), (0, 5, "late"), (1, 1, "old")] {
        producer
            .send(BaseRecord::<(), str>::to(&topic).partition(partition).timestamp(now_ms - age_ms).payload(value))
            .unwrap();
    }
    producer.flush(TIMEOUT).unwrap();
    for (time, expected) in [
        (now, &["at", "late"][..]),
        (now + TIMEOUT, &[]),
        (UNIX_EPOCH - Duration::from_millis(1), &["at", "before", "late", "old"]),
    ] {
        let mut source = opened(source(&cluster, &topic).start_at(StartAt::Timestamp(time)).until_end(), None).await;
        assert_eq!(source.progress().lag_records, Some(expected.len() as u64));
        let mut values = rest(&mut source).await;
        values.sort();
        assert_eq!(values, expected);
        assert_eq!((source.capabilities().commits_start, source.progress().lag_records), (true, Some(0)));
    }
}

#[tokio::test]
async fn topics_can_be_added_removed_and_added_back() {
    let cluster = Cluster::shared();
    let a = cluster.topic("a", 1, &[]);
    let b = cluster.topic("b", 1, &[]);
    let mut position = None;
    for (round, topics, expected) in
        [(1, &[&a][..], "a1"), (2, &[&a, &b], "a2 b1 b2"), (3, &[&b], "b3"), (4, &[&b, &a], "a3 a4 b4")]
    {
        cluster.put(&a, 0, "k", &format!("a{round}"));
        cluster.put(&b, 0, "k", &format!("b{round}"));
        let source = KafkaSource::topics(cluster.connection(), topics, &a).unwrap().until_end();
        let mut source = opened(source, position.as_ref()).await;
        let mut values = rest(&mut source).await;
        values.sort();
        assert_eq!(values.join(" "), expected);
        position = Some(source.position());
    }
    assert_eq!(position.unwrap().to_string(), format!("{a}-0@4, {b}-0@4"));
}

#[tokio::test]
async fn an_accepted_loss_does_not_cover_the_next_one() {
    let cluster = Cluster::shared();
    let topic = cluster.topic("loss", 1, &[]);
    let mut source = opened(source(&cluster, &topic), None).await;
    for offset in [1, 2] {
        let position = source.position();
        cluster.put(&topic, 0, "k", "lost");
        cluster.empty_topic(&topic, 1).await;
        let error = source.seek(Some(&position)).await.unwrap_err();
        assert!(!error.is_temporary(), "{error}");
        let accepted = source.relocate(&Relocate::PastLoss, Some(&position)).await.unwrap().unwrap();
        source = opened(source, accepted.position.as_ref()).await;
        assert_eq!(source.position().offset(0), Some(offset));
    }
}

#[tokio::test]
async fn silent_brokers_are_a_temporary_error() {
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = silent.local_addr().unwrap().to_string();
    let mut source =
        KafkaSource::new(connection_to(&address).timeout(Duration::from_secs(1)).unwrap(), "t", "g").unwrap();
    let probe = source.lag_probe().unwrap();
    let (seek, lag) = tokio::join!(source.seek(None), probe.lag(None));
    for error in [seek.unwrap_err(), lag.unwrap_err()] {
        assert!(error.is_temporary() && error.to_string().contains(&address), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_quiet_source_commits_its_acknowledged_offsets_again() {
    let cluster = Cluster::shared();
    let topic = cluster.topic("quiet", 1, &[]);
    let group = format!("readers of {topic}");
    cluster.put(&topic, 0, "k", "acknowledged");
    cluster.put(&topic, 0, "k", "only read");
    let mut source = opened(source(&cluster, &topic).discovery(Duration::from_millis(100)).unwrap(), None).await;
    next(&mut source, 1).await;
    let position = source.position();
    next(&mut source, 1).await;
    source.acknowledge(&position).await.unwrap();
    await_offsets(&cluster, &topic, &group, &[1]);

    // Expiry takes at least a minute, so the offset is overwritten instead.
    reset_offsets(&cluster, &topic, &group, &[(0, 0)]);
    let reading = tokio::spawn(async move { next(&mut source, 1).await });
    await_offsets(&cluster, &topic, &group, &[1]);
    reading.abort();
}
