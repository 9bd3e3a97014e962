//! Reading, resuming, and input that is gone.

use std::time::{Duration, SystemTime};

use ratified::{
    job::{Command, CommandOptions, JobBuilder, Read, SeekTarget, Source},
    object_store::{ObjectStateStore, store::memory::InMemory},
    prelude::*,
    pulsar::spi::PulsarPosition,
    spi::SourceHooks as _,
};
use ratified_servers::{
    cutter::{Cutter, Side},
    process::wait_for,
};
use serde_json::{Value, json};
use tempfile::{TempDir, tempdir};

use crate::{Broker, connect, lines};

/// A job that copies the present messages to files.
pub(crate) fn copy(
    broker: &Broker,
    topic: &str,
    dir: &TempDir,
    start: PulsarStart,
) -> JobBuilder<PulsarSource<u64>, FileSink<u64>> {
    let source = PulsarSource::json(&connect(broker), topic).unwrap().start_at(start).until_end();
    let job = Job::named("copy").source(source).sink(FileSink::json(dir.path().join("out")));
    job.dead_letters(FileSink::json(dir.path().join("rejects"))).state_dir(dir.path().join("state"))
}

pub(crate) fn copied(dir: &TempDir) -> Vec<u64> {
    let mut numbers: Vec<_> = lines(&dir.path().join("out")).iter().map(|line| line.as_u64().unwrap()).collect();
    numbers.sort_unstable();
    numbers
}

fn reader(broker: &Broker, topic: &str) -> PulsarSource<u64> {
    PulsarSource::json(&connect(broker), topic)
        .unwrap()
        .subscription("reader")
        .discovery_interval(Duration::from_millis(200))
}

/// Reads one message at a time, and returns each with the position after it.
async fn take(source: &mut PulsarSource<u64>, count: usize) -> Result<Vec<(u64, PulsarPosition)>, Cause> {
    let mut taken = Vec::new();
    while taken.len() < count {
        if let Read::Records(records) = source.read(1).await? {
            taken.push((*records[0].value().unwrap(), source.position()));
        }
    }
    Ok(taken)
}

/// A topic that only a job's subscription retains.
pub(crate) fn bare_topic(broker: &Broker, partitions: u32) -> String {
    let topic = broker.create_topic(partitions);
    broker.topic_admin("DELETE", &topic, "/subscription/keep", "");
    topic
}

/// Closes the current ledger, and deletes those that no subscription needs.
pub(crate) fn trim(broker: &Broker, topic: &str) {
    broker.topic_admin("PUT", topic, "/unload", "");
    broker.topic_admin("GET", topic, "/stats", "");
    broker.topic_admin("POST", topic, "/trim", "");
}

#[tokio::test(flavor = "multi_thread")]
async fn every_position_resumes_exactly_in_compressed_batches_and_past_aborted_messages() {
    let broker = Broker::shared();
    let topic = broker.create_topic(0);
    for (index, compression) in (0..).zip(["NONE", "LZ4", "ZLIB", "ZSTD", "SNAPPY"]) {
        let messages: Value = (3 * index..3 * index + 3).map(|n| json!({"value": format!("{n:<99}")})).collect();
        let mut produce = json!({"command": "produce", "topic": topic, "compression": compression,
            "batch": index.max(1), "messages": messages});
        for end in ["abort", "commit"] {
            produce["transaction"] = broker.call(&json!({"command": "begin", "seconds": 60}));
            broker.call(&produce);
            broker.call(&json!({"command": end, "transaction": produce["transaction"]}));
        }
    }
    let open = broker.call(&json!({"command": "begin", "seconds": 300}));
    broker.call(&json!({"command": "produce", "topic": topic, "transaction": open, "messages": [{"value": "99"}]}));
    let mut source = reader(&broker, &topic).until_end();
    source.seek(None).await.unwrap();
    let all = take(&mut source, 15).await.unwrap();
    assert!(all.iter().map(|(value, _)| *value).eq(0..15));
    for (index, (_, position)) in all.iter().enumerate() {
        source.seek(Some(position)).await.unwrap();
        assert_eq!(take(&mut source, 14 - index).await.unwrap(), all[index + 1..]);
        assert!(matches!(source.read(1).await.unwrap(), Read::End));
    }
    broker.call(&json!({"command": "abort", "transaction": open}));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_subscription_retains_unread_messages_and_a_skipped_backlog_stops_the_job() {
    let broker = Broker::shared();
    let dir = tempdir().unwrap();
    let topic = bare_topic(&broker, 0);
    let job = || copy(&broker, &topic, &dir, PulsarStart::Earliest);
    job().run().await.unwrap();
    // The broker's ledgers end after 1,000 entries.
    for range in [0..1500, 1500..2100] {
        broker.produce(&topic, 1, range.clone());
        trim(&broker, &topic);
        assert_eq!(job().run().await.unwrap().records_in, range.end - range.start);
    }
    trim(&broker, &topic);
    assert!(broker.count(&topic) < 1000, "acknowledged ledgers are deleted");
    broker.produce(&topic, 1, 5000..5003);
    broker.topic_admin("POST", &topic, "/subscription/ratified-copy/skip_all", "");
    trim(&broker, &topic);
    broker.produce(&topic, 1, [2100]);
    for _ in 0..2 {
        let error = job().with_commands().run().await.unwrap_err().to_string();
        assert!(error.contains("may be gone") && error.contains("accept"), "{error}");
    }
    job().execute(Command::Accept, CommandOptions::default()).await.unwrap();
    job().run().await.unwrap();
    assert_eq!(copied(&dir), (0..=2100).collect::<Vec<_>>());
}

#[tokio::test(flavor = "multi_thread")]
async fn before_the_first_message_a_cleared_backlog_stops_the_job_and_a_new_ledger_does_not() {
    let broker = Broker::shared();
    for (start, earlier) in [(PulsarStart::Earliest, 0..0), (PulsarStart::Latest, 90..93)] {
        let topic = bare_topic(&broker, 0);
        let dir = tempdir().unwrap();
        let job = || copy(&broker, &topic, &dir, start);
        broker.produce(&topic, 1, earlier);
        for _ in 0..3 {
            job().run().await.unwrap();
            trim(&broker, &topic);
        }
        broker.produce(&topic, 1, 50..53);
        broker.topic_admin("POST", &topic, "/subscription/ratified-copy/skip_all", "");
        delete_acknowledged(&broker, &topic);
        let error = job().with_commands().run().await.unwrap_err().to_string();
        assert!(error.contains("may be gone"), "{error}");
        job().execute(Command::Accept, CommandOptions::default()).await.unwrap();
        job().run().await.unwrap();
        trim(&broker, &topic);
        broker.produce(&topic, 1, 0..3);
        job().run().await.unwrap();
        assert_eq!(copied(&dir), [0, 1, 2]);
    }
}

/// Expires all messages now, since a broker applies a TTL only every five minutes.
pub(crate) fn expire(broker: &Broker, topic: &str) {
    wait_for("the messages to expire", || {
        let stats = broker.topic_admin("GET", topic, "/internalStats", "");
        let cursor = &stats["cursors"]["ratified-copy"]["markDeletePosition"];
        if *cursor == stats["lastConfirmedEntry"] {
            return Some(());
        }
        // The broker responds with 409 while an earlier expiry is running, or has just completed.
        let expired = broker.try_admin("POST", &format!("v2/persistent/{topic}/all_subscription/expireMessages/0"), "");
        assert!(expired.as_ref().err().is_none_or(|error| error.starts_with("409")), "{expired:?}");
        None
    });
}

/// Waits until the broker has deleted the acknowledged messages, and has forgotten their expiry.
fn delete_acknowledged(broker: &Broker, topic: &str) {
    wait_for("the subscription to leave the deleted ledger", || {
        trim(broker, topic);
        let stats = broker.topic_admin("GET", topic, "/internalStats", "");
        stats["cursors"]["ratified-copy"]["markDeletePosition"].as_str().unwrap().ends_with(":-1").then_some(())
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_that_expire_without_a_trace_stop_the_job() {
    let broker = Broker::shared();
    for read in [0, 2] {
        let topic = bare_topic(&broker, 0);
        let dir = tempdir().unwrap();
        broker.topic_admin("POST", &topic, "/messageTTL?messageTTL=1", "");
        let job = || copy(&broker, &topic, &dir, PulsarStart::Earliest);
        job().run().await.unwrap();
        broker.produce(&topic, 1, 0..read);
        job().run().await.unwrap();
        broker.produce(&topic, 1, 50..53);
        tokio::time::sleep(Duration::from_secs(1)).await;
        expire(&broker, &topic);
        delete_acknowledged(&broker, &topic);
        broker.produce(&topic, 1, read..5);
        let error = job().with_commands().run().await.unwrap_err().to_string();
        assert!(error.contains("may be gone") && error.contains("accept"), "{error}");
        job().execute(Command::Accept, CommandOptions::default()).await.unwrap();
        job().run().await.unwrap();
        assert_eq!(copied(&dir), [0, 1, 2, 3, 4]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_partition_may_move_once_under_a_short_ttl_and_often_without_one() {
    let broker = Broker::shared();
    let topic = bare_topic(&broker, 0);
    broker.topic_admin("POST", &topic, "/messageTTL?messageTTL=1", "");
    let mut source = reader(&broker, &topic);
    source.seek(None).await.unwrap();
    // The position must be older than the TTL. A longer wait changes nothing.
    tokio::time::sleep(Duration::from_secs(1)).await;
    trim(&broker, &topic);
    let start = source.position();
    let mut source = reader(&broker, &topic);
    source.seek(Some(&start)).await.expect("one move cannot hide expiry");
    broker.topic_admin("POST", &topic, "/messageTTL?messageTTL=0", "");
    source.seek(Some(&source.position())).await.unwrap();
    let start = source.position();
    drop(source);
    (0..3).for_each(|_| trim(&broker, &topic));
    broker.produce(&topic, 1, [7]);
    let mut source = reader(&broker, &topic);
    source.seek(Some(&start)).await.unwrap();
    assert_eq!(take(&mut source, 1).await.unwrap()[0].0, 7);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_caught_up_job_has_no_backlog_and_a_cleared_one_is_read_while_it_exists() {
    let broker = Broker::shared();
    let dir = tempdir().unwrap();
    let topic = broker.create_topic(0);
    let job = || copy(&broker, &topic, &dir, PulsarStart::Earliest);
    let backlog =
        || broker.topic_admin("GET", &topic, "/stats", "")["subscriptions"]["ratified-copy"]["msgBacklog"].take();
    broker.produce(&topic, 7, 0..20);
    job().run().await.unwrap();
    wait_for("an empty backlog", || (backlog() == 0).then_some(()));
    broker.produce(&topic, 7, 20..40);
    broker.topic_admin("POST", &topic, "/subscription/ratified-copy/skip_all", "");
    job().run().await.unwrap();
    assert_eq!(copied(&dir), Vec::from_iter(0..40));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_job_reads_the_keys_that_only_the_compacted_ledger_has() {
    let broker = Broker::shared();
    let dir = tempdir().unwrap();
    let topic = bare_topic(&broker, 0);
    let produce = |numbers: std::ops::Range<u64>| {
        let messages: Value = numbers.map(|n| json!({"key": (n % 10).to_string(), "value": n.to_string()})).collect();
        broker.call(&json!({"command": "produce", "topic": topic, "batch": 4, "messages": messages}));
    };
    produce(0..30);
    broker.topic_admin("PUT", &topic, "/compaction", "");
    wait_for("compaction", || {
        (broker.topic_admin("GET", &topic, "/compaction", "")["status"] == "SUCCESS").then_some(())
    });
    wait_for("the old ledger to be deleted", || {
        trim(&broker, &topic);
        (broker.topic_admin("GET", &topic, "/internalStats", "")["numberOfEntries"] == 0).then_some(())
    });
    let job = || copy(&broker, &topic, &dir, PulsarStart::Earliest);
    assert_eq!(job().run().await.unwrap().records_in, 10);
    produce(30..33);
    let mut source = reader(&broker, &topic).until_end();
    source.seek(None).await.unwrap();
    let all = take(&mut source, 13).await.unwrap();
    source.seek(Some(&all[2].1)).await.unwrap();
    assert!(take(&mut source, 10).await.unwrap().iter().map(|(value, _)| *value).eq(23..33));
    job().run().await.unwrap();
    assert_eq!(copied(&dir), Vec::from_iter(20..33));
}

#[tokio::test(flavor = "multi_thread")]
async fn large_messages_after_small_ones_arrive_once_and_in_order() {
    let broker = Broker::shared();
    let topic = broker.create_topic(0);
    broker.produce(&topic, 1, 0..300);
    broker.produce(&topic, 1, (300..340).map(|n| format!("{n}{}", " ".repeat(1 << 20))));
    let mut source = reader(&broker, &topic);
    source.seek(None).await.unwrap();
    let mut taken = take(&mut source, 299).await.unwrap();
    // Lets the broker send more than the source may queue. A longer wait changes nothing.
    tokio::time::sleep(Duration::from_secs(1)).await;
    taken.extend(take(&mut source, 41).await.unwrap());
    assert!(taken.iter().map(|(value, _)| *value).eq(0..340));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_chunked_message_fits_a_file_sink_with_default_settings() {
    let broker = Broker::shared();
    let dir = tempdir().unwrap();
    let topic = broker.create_topic(0);
    let text = json!("x".repeat(2 << 20));
    let messages = json!([{"value": text.to_string()}]);
    broker.call(&json!({"command": "produce", "topic": topic, "chunk_bytes": 500_000, "messages": messages}));
    let source = PulsarSource::<String>::json(&connect(&broker), &topic).unwrap().until_end();
    let job = Job::named("copy").source(source).sink(FileSink::json(dir.path().join("out")));
    job.state_dir(dir.path().join("state")).run().await.unwrap();
    assert!(lines(&dir.path().join("out")) == [text]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_recreated_topic_stops_the_job_whether_or_not_it_has_read_anything() {
    let broker = Broker::shared();
    for (read, partitions) in [(0, 2), (4, 2), (4, 1)] {
        let topic = broker.create_topic(2);
        let dir = tempdir().unwrap();
        let job = || copy(&broker, &topic, &dir, PulsarStart::Earliest);
        broker.produce(&topic, 1, 0..read);
        job().run().await.unwrap();
        broker.delete_topic(&topic);
        broker.create_named_topic(&topic, partitions);
        broker.produce(&topic, 1, read..10);
        let error = job().with_commands().run().await.unwrap_err().to_string();
        assert!(error.contains("recreated"), "{error}");
        job().execute(Command::Accept, CommandOptions::default()).await.unwrap();
        job().run().await.unwrap();
        assert_eq!(copied(&dir), (0..10).collect::<Vec<_>>());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn another_topic_is_read_after_a_seek_to_its_start() {
    let broker = Broker::shared();
    let dir = tempdir().unwrap();
    let [first, second] = [0, 0].map(|partitions| broker.create_topic(partitions));
    let job = |topic: &str| copy(&broker, topic, &dir, PulsarStart::Earliest);
    broker.produce(&first, 1, 0..2);
    job(&first).run().await.unwrap();
    broker.produce(&second, 1, 2..4);
    let error = job(&second).run().await.unwrap_err().to_string();
    assert!(error.contains("`seek --to start`"), "{error}");
    job(&second).execute(Command::Seek(SeekTarget::Start), CommandOptions::default()).await.unwrap();
    job(&second).run().await.unwrap();
    assert_eq!(copied(&dir), [0, 1, 2, 3]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_running_reader_whose_backlog_is_cleared_skips_nothing() {
    let broker = Broker::shared();
    let topic = broker.create_topic(0);
    broker.produce(&topic, 1, 0..100);
    let mut source = reader(&broker, &topic);
    source.seek(None).await.unwrap();
    take(&mut source, 1).await.unwrap();
    // Expiry moves all subscriptions in the same way.
    for name in broker
        .topic_admin("GET", &topic, "/subscriptions", "")
        .as_array()
        .unwrap()
        .iter()
        .filter(|name| *name != "keep")
    {
        broker.topic_admin("POST", &topic, &format!("/subscription/{}/skip_all", name.as_str().unwrap()), "");
    }
    broker.produce(&topic, 1, [100]);
    let mut rest = Vec::new();
    while rest.last() != Some(&100) {
        match take(&mut source, 1).await {
            Ok(taken) => rest.push(taken[0].0),
            Err(cause) if cause.is_temporary() => source.seek(Some(&source.position())).await.unwrap(),
            Err(cause) => panic!("{cause}"),
        }
    }
    assert_eq!(rest, (1..=100).collect::<Vec<_>>());
}

#[tokio::test(flavor = "multi_thread")]
async fn added_partitions_are_found_and_the_lag_is_reported() {
    let broker = Broker::shared();
    let topic = broker.create_topic(1);
    broker.produce(&topic, 1, [0]);
    let mut source = reader(&broker, &topic).start_at(PulsarStart::Latest);
    source.seek(None).await.unwrap();
    let start = source.position();
    let probe = source.lag_probe().unwrap();
    broker.topic_admin("POST", &topic, "/partitions", "2");
    (0..2).for_each(|index| broker.produce(&format!("{topic}-partition-{index}"), 1, [index + 1]));
    assert!(probe.lag(Some(&start)).await.unwrap().lag_bytes > Some(0));
    let taken = take(&mut source, 2).await.unwrap();
    assert_eq!(taken[0].0 * taken[1].0, 2);
    let lag = probe.lag(Some(&taken[1].1)).await.unwrap();
    assert_eq!((lag.lag_bytes, lag.lag_time), (Some(0), Some(Duration::ZERO)));
}

#[tokio::test(flavor = "multi_thread")]
async fn start_times_seek_and_reset_move_the_job() {
    let broker = Broker::shared();
    let dir = tempdir().unwrap();
    let topic = broker.create_topic(2);
    broker.produce(&topic, 1, 0..4);
    let produced = SystemTime::now();
    let middle = wait_for("the next millisecond", || {
        Some(SystemTime::now()).filter(|now| *now > produced + Duration::from_millis(2))
    });
    broker.produce(&topic, 1, 4..10);
    let job = || copy(&broker, &topic, &dir, PulsarStart::Time(middle));
    assert_eq!(job().run().await.unwrap().records_in, 6);
    broker.produce(&topic, 1, 10..12);
    let ledger = broker.topic_admin("GET", &format!("{topic}-partition-0"), "/lastMessageId", "")["ledgerId"].take();
    let future = SystemTime::now() + Duration::from_secs(3600);
    for (target, read) in [
        (SeekTarget::End, 0),
        (SeekTarget::Start, 12),
        (SeekTarget::Time(middle), 8),
        (SeekTarget::At(format!("0={ledger}:4")), 2),
        (SeekTarget::Time(future), 0),
    ] {
        job().execute(Command::Seek(target.clone()), CommandOptions::default()).await.unwrap();
        assert_eq!(job().run().await.unwrap().records_in, read, "{target:?}");
    }
    for beyond in [format!("0={ledger}:999"), "1=999999999:0".to_owned()] {
        let error = job().execute(Command::Seek(SeekTarget::At(beyond)), CommandOptions::default()).await.unwrap_err();
        assert!(error.to_string().contains("after the partition's end"), "{error}");
    }
    job().execute(Command::Reset, CommandOptions::default().force(true)).await.unwrap();
    assert_eq!(broker.topic_admin("GET", &topic, "/subscriptions", ""), json!(["keep"]));
}

#[tokio::test(flavor = "multi_thread")]
async fn unreadable_messages_are_dead_letters_and_skip_and_redrive_work() {
    let broker = Broker::shared();
    let dir = tempdir().unwrap();
    let topic = broker.create_topic(0);
    let path = |name| dir.path().join(name);
    let messages = json!([{"value": "1"}, {"value": "two", "key": "k", "properties": {"a": "b"}}, {"value": "13"},
        {"value": "3"}]);
    broker.call(&json!({"command": "produce", "topic": topic, "batch": 10, "messages": messages}));
    broker.call(&json!({"command": "produce", "topic": topic, "chunk_bytes": 1000,
        "messages": [{"value": format!("{:<1500}", 4)}]}));
    let job = || {
        let source =
            PulsarSource::<PulsarEvent<u64>>::json_with_metadata(&connect(&broker), &topic).unwrap().until_end();
        let check = |event: PulsarEvent<u64>| {
            if event.value == 13 { Err("a bug".into()) } else { Ok(json!([event.value, event.message.key])) }
        };
        let job = Job::named("copy").source(source).try_map(check).sink(FileSink::json(path("out")));
        job.dead_letters(FileSink::json(path("rejects")))
            .dead_letter_budget(DeadLetterBudget::unlimited())
            .state_dir(path("state"))
    };
    assert!(job().run().await.unwrap_err().to_string().contains("a bug"));
    job().execute(Command::Skip, CommandOptions::default()).await.unwrap();
    job().run().await.unwrap();
    let mut letters = lines(&path("rejects"));
    assert_eq!(
        letters.iter().map(|letter| letter["content"].as_str().unwrap().trim()).collect::<Vec<_>>(),
        ["two", "13"]
    );
    letters[0]["content"] = "2".into();
    std::fs::write(path("fixed"), format!("{}\n", letters[0])).unwrap();
    job().execute(Command::Redrive(path("fixed")), CommandOptions::default()).await.unwrap();
    let mut written = lines(&path("out"));
    written.sort_by_key(|line| line[0].as_u64());
    assert_eq!(written, [json!([1, null]), json!([2, "k"]), json!([3, null]), json!([4, null])]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deployment_of_the_same_name_leaves_the_subscription_alone() {
    let broker = Broker::shared();
    let real = tempdir().unwrap();
    let trial = tempdir().unwrap();
    let topic = bare_topic(&broker, 2);
    let job = |dir| copy(&broker, &topic, dir, PulsarStart::Earliest);
    // It has not read a message yet.
    job(&real).run().await.unwrap();
    broker.produce(&topic, 1, 0..50);
    let error = job(&trial).with_commands().run().await.unwrap_err().to_string();
    assert!(error.contains("retains the input of another job") && error.contains("`accept`"), "{error}");
    assert!(job(&trial).execute(Command::Seek(SeekTarget::End), CommandOptions::default()).await.is_err());
    job(&trial).execute(Command::Reset, CommandOptions::default()).await.unwrap();
    job(&real).run().await.unwrap();
    assert_eq!((copied(&real), copied(&trial)), (Vec::from_iter(0..50), Vec::new()));

    broker.produce(&topic, 1, 50..60);
    job(&trial).execute(Command::Accept, CommandOptions::default()).await.unwrap();
    job(&trial).run().await.unwrap();
    assert!(copied(&trial).ends_with(&Vec::from_iter(50..60)));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_expiry_by_hand_stops_the_job_after_one_move_of_the_topic() {
    let broker = Broker::shared();
    let dir = tempdir().unwrap();
    let topic = bare_topic(&broker, 0);
    let job = || copy(&broker, &topic, &dir, PulsarStart::Earliest);
    job().run().await.unwrap();
    broker.produce(&topic, 1, 0..2);
    job().run().await.unwrap();
    broker.produce(&topic, 1, 50..53);
    expire(&broker, &topic);
    trim(&broker, &topic);
    broker.produce(&topic, 1, 2..4);
    match job().run().await {
        Err(error) => assert!(error.to_string().contains("may be gone"), "{error}"),
        // The broker has not deleted them yet.
        Ok(_) => assert_eq!(copied(&dir), [0, 1, 2, 3, 50, 51, 52]),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_a_rebuilt_cluster_that_reuses_message_ids_stops_the_job() {
    let dir = tempdir().unwrap();
    let topic = "public/default/orders";
    let run = async |numbers: std::ops::Range<u64>| {
        let broker = Broker::start(&[]);
        broker.create_named_topic(topic, 0);
        broker.produce(topic, 1, numbers);
        copy(&broker, topic, &dir, PulsarStart::Earliest).run().await
    };
    run(0..100).await.unwrap();
    let error = run(100..250).await.unwrap_err().to_string();
    assert!(error.contains("may be gone"), "{error}");
    assert_eq!(copied(&dir), Vec::from_iter(0..100));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_without_a_disk_keeps_its_dead_letters_in_a_topic_if_a_store_has_their_spool() {
    let broker = Broker::shared();
    let bucket = InMemory::new();
    let [input, output, dead] = [0; 3].map(|partitions| broker.create_topic(partitions));
    broker.produce(&input, 1, ["1", "bad", "2"]);
    let pulsar = connect(&broker);
    let spool = ratified::direct::Spool::store(ObjectStateStore::new(bucket, "spool"));
    let job = Job::named("relay").source(PulsarSource::<u64>::json(&pulsar, &input).unwrap().until_end());
    let letters = PulsarSink::<DeadLetter>::json(&pulsar, &dead).unwrap().write_ahead(spool);
    job.sink(PulsarSink::json(&pulsar, &output).unwrap())
        .dead_letters(letters)
        .state_in_destination()
        .run()
        .await
        .unwrap();
    assert_eq!((crate::numbers(&broker, &output), broker.values(&dead).len()), (vec![1, 2], 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_successor_evicts_a_frozen_reader_and_disconnect_frees_the_subscription() {
    let broker = Broker::shared();
    let topic = broker.create_topic(0);
    broker.produce(&topic, 1, [1, 2]);
    let mut frozen = reader(&broker, &topic);
    let mut successor = reader(&broker, &topic);
    frozen.seek(None).await.unwrap();
    let (_, position) = take(&mut frozen, 1).await.unwrap().remove(0);
    successor.seek(Some(&position)).await.unwrap();
    assert_eq!(take(&mut successor, 1).await.unwrap()[0].0, 2);

    successor.disconnect();
    wait_for("the subscription to have no consumer", || {
        let stats = broker.topic_admin("GET", &topic, "/stats", "");
        (stats["subscriptions"]["reader"]["consumers"] == json!([])).then_some(())
    });
    successor.seek(Some(&position)).await.unwrap();
    assert_eq!(take(&mut successor, 1).await.unwrap()[0].0, 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_lag_probe_reports_a_silent_broker_and_connects_again() {
    let broker = Broker::shared();
    let topic = broker.create_topic(0);
    let cutter = Cutter::start(broker.url().replace("pulsar://", "").parse().unwrap());
    let address = cutter.address().to_string();
    let pulsar = Pulsar::new(&format!("pulsar://{address}"), &broker.admin_url()).unwrap();
    let source = PulsarSource::<u64>::json(&pulsar.timeout(Duration::from_secs(3)), &topic).unwrap();
    let probe = source.subscription("reader").lag_probe().unwrap();
    probe.lag(None).await.unwrap();

    cutter.hold(&[Side::Server], "");
    let error = probe.lag(None).await.unwrap_err();
    assert!(error.is_temporary() && error.to_string().contains(&address), "{error}");
    cutter.deliver();
    probe.lag(None).await.unwrap();
}
