//! A source and a group replace each other without a common coordinator, after the group's offsets have expired.

use ratified::job::{Command, CommandOptions, Job, JobSource, SeekTarget, Source as _};
use ratified_kafka::{KafkaJson, KafkaSource, StartAt};

use crate::{
    commands::{Numbers, Running, apply, printed, stop_of},
    group::Fixture,
    source::{await_offsets, source},
};

fn diskless(site: &Fixture, source: KafkaSource) -> Numbers<KafkaJson<u64>> {
    let job = Job::named(&site.job).source(source.until_end().json()).sink(site.sink());
    job.state_in_destination().stop_on_signals(false)
}

async fn expire_offsets(site: &Fixture) {
    site.source().release(None).await.unwrap();
}

async fn failed_takeover<J: JobSource>(job: Numbers<J>) -> String {
    let command = Command::Seek(SeekTarget::At("committed".to_owned()));
    job.execute(command, CommandOptions::default()).await.unwrap_err().to_string()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn splits_with_another_group_and_coordinator_continue_after_a_group() {
    let site = Fixture::new(2).await;
    site.put(0, 0..2);
    site.put(1, 2..4);
    site.run_group(4).await;
    site.put(0, 4..5);
    site.put(1, 5..6);
    let other = Fixture::new(1).await;
    for split in 0..2 {
        let job = || {
            let source = source(&site.cluster, &site.input).split(split, 2).unwrap().until_end().json();
            let job = Job::named(format!("{}.{split}", site.job)).source(source).sink(site.sink());
            job.coordinator(other.url()).stop_on_signals(false)
        };
        apply(job(), printed(&stop_of(job()).await)).await;
        job().run().await.unwrap();
    }
    site.expect_output(6);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_source_at_the_latest_offsets_misses_nothing_after_a_group() {
    let site = Fixture::new(2).await;
    site.put(1, 100..103);
    let group = Running::start(site.job(site.group().start_at(StartAt::Latest).json()));
    await_offsets(&site.cluster, &site.input, &site.job, &[0, 3]);
    site.put(0, 0..2);
    site.expect_output(2);
    let job = || diskless(&site, site.source().start_at(StartAt::Latest));
    let error = failed_takeover(job()).await;
    assert!(error.contains("live members"), "{error}");
    group.stop().await;
    expire_offsets(&site).await;
    site.put(1, 2..4);
    apply(job(), printed(&stop_of(job()).await)).await;
    job().run().await.unwrap();
    site.expect_output(4);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_continues_after_a_source_without_a_disk() {
    let site = Fixture::new(2).await;
    site.put(0, 0..2);
    site.put(1, 2..4);
    diskless(&site, source(&site.cluster, &site.input)).run().await.unwrap();
    site.put(1, 4..6);
    let error = stop_of(site.grouped()).await;
    assert!(error.contains("has run without a consumer group"), "{error}");
    apply(site.grouped(), printed(&error)).await;
    site.run_group(6).await;
}
