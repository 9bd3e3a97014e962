//! A source and a group replace each other without a common coordinator, after the group's offsets have expired.

use ratified::job::{Command, CommandOptions, Job, JobSource, SeekTarget, Source as _};
use ratified_kafka::{KafkaJson, KafkaSource, StartAt};

use crate::{
    commands::{Numbers, Running, apply, printed, stop_of},
    group::Fixture,
    source::{await_offsets, source},
};

fn diskless(fixture: &Fixture, source: KafkaSource) -> Numbers<KafkaJson<u64>> {
    let job = Job::named(&fixture.job).source(source.until_end().json()).sink(fixture.sink());
    job.state_in_destination().stop_on_signals(false)
}

async fn expire_offsets(fixture: &Fixture) {
    fixture.source().release(None).await.unwrap();
}

async fn failed_takeover<J: JobSource>(job: Numbers<J>) -> String {
    let command = Command::Seek(SeekTarget::At("committed".to_owned()));
    job.execute(command, CommandOptions::default()).await.unwrap_err().to_string()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn splits_with_another_group_and_coordinator_continue_after_a_group() {
    let fixture = Fixture::new(2).await;
    fixture.put(0, 0..2);
    fixture.put(1, 2..4);
    fixture.run_group(4).await;
    fixture.put(0, 4..5);
    fixture.put(1, 5..6);
    let other = Fixture::new(1).await;
    for split in 0..2 {
        let job = || {
            let source = source(&fixture.cluster, &fixture.input).split(split, 2).unwrap().until_end().json();
            let job = Job::named(format!("{}.{split}", fixture.job)).source(source).sink(fixture.sink());
            job.coordinator(other.url()).stop_on_signals(false)
        };
        apply(job(), printed(&stop_of(job()).await)).await;
        job().run().await.unwrap();
    }
    fixture.expect_output(6);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_source_at_the_latest_offsets_misses_nothing_after_a_group() {
    let fixture = Fixture::new(2).await;
    fixture.put(1, 100..103);
    let group = Running::start(fixture.job(fixture.group().start_at(StartAt::Latest).json()));
    await_offsets(&fixture.cluster, &fixture.input, &fixture.job, &[0, 3]);
    fixture.put(0, 0..2);
    fixture.expect_output(2);
    let job = || diskless(&fixture, fixture.source().start_at(StartAt::Latest));
    let error = failed_takeover(job()).await;
    assert!(error.contains("live members"), "{error}");
    group.stop().await;
    expire_offsets(&fixture).await;
    fixture.put(1, 2..4);
    apply(job(), printed(&stop_of(job()).await)).await;
    job().run().await.unwrap();
    fixture.expect_output(4);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_continues_after_a_source_without_a_disk() {
    let fixture = Fixture::new(2).await;
    fixture.put(0, 0..2);
    fixture.put(1, 2..4);
    diskless(&fixture, source(&fixture.cluster, &fixture.input)).run().await.unwrap();
    fixture.put(1, 4..6);
    let error = stop_of(fixture.grouped()).await;
    assert!(error.contains("has run without a consumer group"), "{error}");
    apply(fixture.grouped(), printed(&error)).await;
    fixture.run_group(6).await;
}
