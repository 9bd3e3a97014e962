//! A return to the destination's last commit, if the sink cannot list its commits and that one is not marked as done.
#![cfg(all(unix, feature = "topic"))]

use std::{collections::BTreeMap, fs, ops::RangeInclusive};

use ratified::{
    SinkCommitter as _, TwoPhaseSink,
    job::{Command, CommandOptions, JobBuilder, Read, SeekTarget, Source as _},
    prelude::*,
    sinks::composite::Composite,
    topic::{LocalLog, Message, Topic},
};

use crate::support::site::{Row, Site, advised};

const RETURN: Command = Command::Seek(SeekTarget::Destination);

/// The claim records in each of a sink's stores.
type Records = Vec<BTreeMap<String, Vec<u8>>>;

async fn topic(site: &Site) -> Topic {
    Topic::new(LocalLog::open(site.path("topic")).await.unwrap()).unwrap()
}

async fn rows(site: &Site) -> Vec<u64> {
    let mut reader = topic(site).await.reader().until_end();
    reader.seek(None).await.unwrap();
    let mut rows = Vec::new();
    loop {
        match reader.read(100).await.unwrap() {
            Read::Records(read) => {
                rows.extend(read.iter().map(|one| serde_json::from_slice::<u64>(&one.message.payload).unwrap()));
            }
            Read::Idle => {}
            Read::End => return rows,
        }
    }
}

async fn records(sink: &impl TwoPhaseSink) -> Records {
    let mut all = Records::new();
    for claims in sink.committer().await.unwrap().claims(&"load".parse().unwrap()) {
        let mut records = BTreeMap::new();
        for key in claims.store().list().await.unwrap() {
            records.insert(key.clone(), claims.store().get(&key).await.unwrap().unwrap());
        }
        all.push(records);
    }
    all
}

/// Leaves the records of a process that was killed before it marked its last commit as done.
async fn interrupt(sink: &impl TwoPhaseSink, before: Records, after: Records) {
    let stores = sink.committer().await.unwrap().claims(&"load".parse().unwrap());
    for ((claims, mut kept), after) in stores.iter().zip(before).zip(after) {
        kept.extend(after.into_iter().filter(|(key, _)| key.starts_with("commit_")));
        for key in claims.store().list().await.unwrap() {
            claims.store().delete(&key).await.unwrap();
        }
        for (key, value) in kept {
            claims.store().put(&key, &value).await.unwrap();
        }
    }
}

fn job<S: TwoPhaseSink<Record = Message>>(site: &Site, sink: S) -> JobBuilder<CsvSource<Row>, S> {
    Job::named("load")
        .source(CsvSource::<Row>::new(site.path("in.csv")))
        .map(|row| Message::new(row.id.to_string()))
        .sink(sink)
        .dead_letters(FileSink::json(site.path("rejects")))
        .stop_on_signals(false)
        .with_commands()
        .first_start(true)
        .state_dir(site.path("state"))
}

/// Makes two commits, loses the state directory before the second is marked as done, and follows the job's advice.
async fn lose_state<S: TwoPhaseSink<Record = Message>>(site: &Site, sink: impl Fn() -> S) {
    site.append(["1", "bad", "2"]);
    job(site, sink()).run().await.unwrap();
    let before = records(&sink()).await;
    site.append(["3", "bad", "4"]);
    job(site, sink()).run().await.unwrap();
    interrupt(&sink(), before, records(&sink()).await).await;
    fs::remove_dir_all(site.path("state")).unwrap();

    site.append([5]);
    assert_eq!(advised(&job(site, sink()).run().await.unwrap_err())[0], RETURN);
    job(site, sink()).execute(RETURN, CommandOptions::default()).await.unwrap();
    job(site, sink()).run().await.unwrap();
    assert_eq!((rows(site).await, site.letters().len()), (vec![1, 2, 3, 4, 5], 2));
}

#[tokio::test]
async fn a_job_continues_after_a_commit_that_its_topic_has_published() {
    let site = Site::new();
    let topic = topic(&site).await;
    lose_state(&site, || topic.sink()).await;
}

#[tokio::test]
async fn a_job_continues_after_a_commit_that_only_the_topic_of_a_composite_has_rows_of() {
    let site = Site::new();
    let topic = topic(&site).await;
    let first_only = |one: &Message, rows: &mut Vec<u64>| rows.extend((one.payload == "1").then_some(1));
    let composite = || {
        Composite::builder()
            .member("topic", topic.sink(), |one: &Message, rows: &mut Vec<Message>| rows.push(one.clone()))
            .member("files", FileSink::json(site.path("out")).build().unwrap(), first_only)
            .build()
            .unwrap()
    };
    lose_state(&site, composite).await;
    assert_eq!(site.rows("out"), [1]);
}

/// Writes those of the numbers that follow the committed position, in one commit.
async fn load(site: &Site, numbers: RangeInclusive<u64>) {
    let named = JobSink::named("load", topic(site).await.sink()).state_dir(site.path("state"));
    let mut sink = named.sink_options(|options| options.first_start(true)).open_from_destination().await.unwrap();
    let last: u64 = sink.committed_position().unwrap().unwrap_or(0);
    for number in numbers.clone().filter(|number| *number > last) {
        sink.write(Message::new(number.to_string())).await.unwrap();
    }
    sink.commit_position(numbers.end()).await.unwrap();
    sink.close().await.unwrap();
}

#[tokio::test]
async fn an_own_loop_repeats_a_recorded_commit_only_if_the_topic_lacks_it() {
    for is_lost in [false, true] {
        let site = Site::new();
        load(&site, 1..=2).await;
        let before = records(&topic(&site).await.sink()).await;
        site.copy("topic", "backup");
        load(&site, 1..=4).await;
        let after = records(&topic(&site).await.sink()).await;
        if is_lost {
            site.copy("backup", "topic");
        }
        interrupt(&topic(&site).await.sink(), before, after).await;
        fs::remove_dir_all(site.path("state")).unwrap();

        load(&site, 1..=5).await;
        assert_eq!(rows(&site).await, [1, 2, 3, 4, 5], "is_lost: {is_lost}");
    }
}
