//! Sources that call no safety option. Each test runs the command of a stop, and compares the output.

use ratified::job::{Command, Job, JobSource, SeekTarget};
use ratified_kafka::{KafkaMessage, KafkaSource};

use crate::{
    commands::{apply, printed, stop_of},
    group::Fixture,
    source::{await_offsets, reset_offsets},
};

/// Does the work of the consumer that the job replaces.
fn consume(fixture: &Fixture, numbers: std::ops::Range<i64>) {
    for number in numbers.clone() {
        fixture.cluster.put(&fixture.output, 0, "k", &number.to_string());
    }
    reset_offsets(&fixture.cluster, &fixture.input, &fixture.job, &[(0, numbers.end)]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_never_repeats_the_work_of_another_consumer_of_its_group() {
    let fixture = Fixture::new(1).await;
    for round in [0, 4] {
        fixture.put(0, round..round + 4);
        let first = i64::try_from(round).unwrap();
        consume(&fixture, first..first + 2);
        apply(fixture.plain(), printed(&stop_of(fixture.plain()).await)).await;
        fixture.plain().run().await.unwrap();
        fixture.expect_output(round + 4);
        await_offsets(&fixture.cluster, &fixture.input, &fixture.job, &[first + 4]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_empty_destination_or_the_operator_overrules_the_offsets_of_the_group() {
    let fixture = Fixture::new(1).await;
    let move_group = |next| reset_offsets(&fixture.cluster, &fixture.input, &fixture.job, &[(0, next)]);
    fixture.put(0, 0..4);
    move_group(3);
    fixture.plain().run().await.unwrap();
    fixture.expect_output(4);

    fixture.put(0, 4..8);
    move_group(7);
    let stop = stop_of(fixture.plain()).await;
    apply(fixture.plain(), printed(stop.split_once("To read those records too").unwrap().1)).await;
    fixture.plain().run().await.unwrap();
    fixture.expect_output(8);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn more_splits_continue_at_the_offsets_of_the_earlier_ones() {
    let fixture = Fixture::new(4).await;
    let job = |split: u32, splits: u32| {
        let source = fixture.source().split(split, splits).unwrap().until_end().json::<u64>();
        Job::named(format!("{}.{split}", fixture.job)).source(source).sink(fixture.sink()).coordinator(fixture.url())
    };
    let put =
        |first: u64| (0..4_u8).for_each(|n| fixture.put(n.into(), first + u64::from(n)..first + u64::from(n) + 1));
    put(0);
    for split in 0..2 {
        job(split, 2).run().await.unwrap();
    }
    await_offsets(&fixture.cluster, &fixture.input, &fixture.job, &[1; 4]);
    put(4);
    for split in 0..4 {
        apply(job(split, 4), printed(&stop_of(job(split, 4)).await)).await;
        job(split, 4).run().await.unwrap();
    }
    fixture.expect_output(8);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_gap_in_offsets_whose_tombstones_have_expired_stops_the_job() {
    let fixture = Fixture::new(1).await;
    let cluster = &fixture.cluster;
    let input = &fixture.input;
    let job = || {
        let job = Job::named(&fixture.job).source(fixture.source().until_end());
        let job = job.flat_map(|message: KafkaMessage| message.json::<u64>().ok()).sink(fixture.sink());
        job.coordinator(fixture.url())
    };
    // The position has the time of its run in whole seconds.
    let pass_retention = || tokio::time::sleep(std::time::Duration::from_secs(2));
    let keep_no_tombstones =
        || cluster.configure(input, &[("cleanup.policy", "compact"), ("delete.retention.ms", "0")]);
    keep_no_tombstones().await;
    for number in ["0", "1"] {
        cluster.put(input, 0, number, number);
        job().run().await.unwrap();
        pass_retention().await;
    }
    cluster.put(input, 0, "k", "99");
    cluster.put(input, 0, "k", "2");
    cluster.compact(input, 0, "k").await;
    keep_no_tombstones().await;
    let stop = stop_of(job()).await;
    assert!(stop.contains("whose tombstones have expired") && stop.contains("`accept`"), "{stop}");
    apply(job(), Command::Accept).await;
    job().run().await.unwrap();
    fixture.expect_output(3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_source_that_returns_after_a_group_of_another_coordinator_continues_after_it() {
    let fixture = Fixture::new(1).await;
    let source = || {
        Job::named(&fixture.job).source(fixture.source().until_end().json()).sink(fixture.sink()).state_in_destination()
    };
    fixture.put(0, 0..2);
    source().run().await.unwrap();
    apply(fixture.grouped(), Command::Seek(SeekTarget::At(format!("{}:0=2", fixture.input)))).await;
    fixture.put(0, 2..4);
    fixture.run_group(4).await;
    fixture.put(0, 4..6);
    apply(source(), printed(&stop_of(source()).await)).await;
    source().run().await.unwrap();
    fixture.expect_output(6);
}

#[test]
fn a_record_that_lacks_a_header_is_a_dead_letter() {
    let message = |lacks_headers| KafkaMessage {
        topic: "orders".into(),
        partition: 0,
        offset: 7,
        timestamp_ms: None,
        key: None,
        value: Some("1".into()),
        headers: Vec::new(),
        lacks_headers,
    };
    assert_eq!(KafkaSource::value(message(false)).unwrap(), message(false));
    assert!(KafkaSource::value(message(true)).unwrap_err().reason.contains("redrive this letter"));
}
