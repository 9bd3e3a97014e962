//! Jobs from one topic to another: their first start, their metadata, and a commit that has lost its dead letters.

use std::{
    sync::Arc,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use ratified::job::{Command, CommandOptions, Job, MemorySource};
use ratified_kafka::{KafkaEvent, KafkaRecord, KafkaSink, StartAt, spi::KafkaStep};
use rdkafka::{
    ClientConfig, Message as _,
    message::{Header, Headers as _, OwnedHeaders},
    producer::{BaseProducer, BaseRecord, Producer as _},
};

use crate::{
    commands::Running,
    group::{Fixture, eventually},
    harness::{Observer, TIMEOUT},
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_job_without_a_disk_may_use_a_topic_with_records_only_if_it_starts_at_the_end() {
    let fixture = Fixture::new(1).await;
    fixture.put(0, 0..2);
    fixture.cluster.put(&fixture.output, 0, "earlier", "0");
    let job = |start| {
        let source = fixture.source().start_at(start).until_end().json::<u64>();
        Job::named(&fixture.job).source(source).sink(fixture.sink()).state_in_destination().stop_on_signals(false)
    };
    assert!(job(StartAt::Earliest).run().await.unwrap_err().to_string().contains("has no state"));
    job(StartAt::Latest).run().await.unwrap();
    fixture.put(0, 1..3);
    job(StartAt::Latest).run().await.unwrap();
    fixture.expect_output(3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_typed_relay_keeps_headers_and_timestamps() {
    let fixture = Fixture::new(1).await;
    let producer: BaseProducer =
        ClientConfig::new().set("bootstrap.servers", &fixture.cluster.brokers).create().unwrap();
    let time = i64::try_from(std::time::UNIX_EPOCH.elapsed().unwrap().as_millis()).unwrap() - 60_000;
    let headers = OwnedHeaders::new().insert(Header { key: "traceparent", value: Some("00-ab") });
    let headers = headers.insert(Header { key: "__value_schema_id", value: Some("7") });
    producer.send(BaseRecord::<(), _>::to(&fixture.input).payload("20").timestamp(time).headers(headers)).unwrap();
    producer.flush(TIMEOUT).unwrap();
    let events = Job::named(&fixture.job).source(fixture.source().until_end().json::<u64>().with_metadata());
    let times_two = events.map(|event: KafkaEvent<u64>| event.map(|number| number * 2));
    let sink = KafkaSink::json(fixture.cluster.connection(), &fixture.output).keep_metadata();
    times_two.sink(sink).state_in_destination().run().await.unwrap();
    let record = Observer::new(&fixture.cluster.brokers).records(&fixture.output, 0).remove(0);
    let headers: Vec<_> = record.headers().unwrap().iter().map(|header| (header.key, header.value.unwrap())).collect();
    assert_eq!(headers, [("traceparent", &b"00-ab"[..])]);
    assert_eq!((record.payload(), record.timestamp().to_millis()), (Some(&b"40"[..]), Some(time)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_record_for_all_partitions_gets_a_key_in_a_compacted_topic() {
    let fixture = Fixture::new(1).await;
    let topic = fixture.cluster.topic("compacted", 2, &[("cleanup.policy", "compact")]);
    let records = MemorySource::new([KafkaRecord::new(&*topic, "truncated").all_partitions()]);
    Job::named(&fixture.job)
        .source(records)
        .sink(fixture.cluster.sink(&topic))
        .state_in_destination()
        .run()
        .await
        .unwrap();
    let observer = Observer::new(&fixture.cluster.brokers);
    for partition in 0..2 {
        assert_eq!(
            observer.records(&topic, partition).iter().map(|record| record.key()).collect::<Vec<_>>(),
            [Some(&b"{}"[..])]
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn accept_continues_a_group_whose_last_commit_has_lost_its_letters_and_its_coordinator() {
    let fixture = Fixture::new(3).await;
    let dead = fixture.cluster.topic("dead", 1, &[]);
    let is_halted = Arc::new(AtomicBool::new(false));
    let job = |fixture: &Fixture, halts: bool| {
        let is_halted = is_halted.clone();
        let halt = move |step| {
            if halts && step == KafkaStep::Show {
                is_halted.store(true, Ordering::SeqCst);
                panic!("the job dies before it publishes its dead letters");
            }
        };
        let letters =
            KafkaSink::json(fixture.cluster.connection(), &dead).options(|options| options.prefix(&dead).on_step(halt));
        fixture.grouped().checkpoint_interval(Duration::from_secs(1)).dead_letters(letters)
    };
    fixture.spread(0..6, 3);
    let running = Running::start(job(&fixture, true));
    fixture.expect_output(6);
    fixture.send([(0, "bad".to_owned()), (0, "6".to_owned()), (1, "7".to_owned()), (2, "8".to_owned())]);
    eventually("the dead letters", async || is_halted.load(Ordering::SeqCst)).await;
    running.kill().await;
    fixture.cluster.empty_topic(&format!("{dead}.staging"), 16).await;

    let mut lost = Fixture::new(1).await;
    lost.job = fixture.job.clone();
    lost.input = fixture.input.clone();
    lost.output = fixture.output.clone();
    fixture.spread(9..12, 3);
    job(&lost, false).execute(Command::Accept, CommandOptions::default()).await.unwrap();
    let running = Running::start(job(&lost, false));
    lost.expect_output(12);
    running.stop().await;
}
