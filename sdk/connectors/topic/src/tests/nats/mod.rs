//! Tests a topic on real NATS servers: the sink contract, servers that are killed during commits, and delayed appends.
//!
//! The helper `stage` writes and prepares a transaction, and returns the *handle* from which any instance can commit
//! it.

mod shared_servers;

use ratified_servers::{Cutter, Nats, tally};

use super::*;
use crate::log::nats::{Durability, DurabilityError, NatsLog, NatsTopic};

async fn topic(nats: &Nats, name: &str, durability: Durability) -> Topic {
    let name: NatsTopic = name.parse().unwrap();
    Topic::new(NatsLog::builder(nats.urls(), name, durability).connect().await.unwrap()).unwrap()
}

mod contract {
    use std::sync::atomic::{AtomicU32, Ordering};

    use async_trait::async_trait;

    use super::{
        super::contract::{LogFactory, assert_sink_contract},
        *,
    };
    use ratified_runtime::testkit::HarnessError;

    /// Creates a stream for each check, all on one server.
    struct Streams {
        nats: Nats,
        next_number: AtomicU32,
    }

    #[async_trait]
    impl LogFactory for Streams {
        type Location = String;

        async fn new_location(&self) -> Result<String, HarnessError> {
            Ok(format!("topic-{}", self.next_number.fetch_add(1, Ordering::Relaxed)))
        }

        async fn topic(&self, name: &String) -> Result<Topic, HarnessError> {
            Ok(topic(&self.nats, name, Durability::SyncAlways).await)
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_topic_in_nats_passes_the_testkit() {
        assert_sink_contract(Streams { nats: Nats::start(1), next_number: AtomicU32::new(0) }).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn disabled_jetstream_and_an_unreachable_server_give_different_errors() {
    let mut nats = Nats::without_jetstream();
    let urls = nats.urls();
    let connect_error = async || {
        let log = NatsLog::builder(&urls, "orders".parse().unwrap(), Durability::SyncAlways);
        log.connect().await.unwrap_err().to_string()
    };
    let error = connect_error().await;
    assert!(error.contains("JetStream does not respond: it is disabled"), "{error}");
    nats.kill(0);
    let error = connect_error().await;
    assert!(error.contains("cannot connect to NATS: "), "{error}");
}

#[test]
fn durability_parses_only_its_two_exact_names() {
    assert_eq!("sync-always".parse(), Ok(Durability::SyncAlways));
    assert_eq!("replicated".parse(), Ok(Durability::Replicated));
    for invalid in ["", "sync", "Replicated", "always"] {
        assert_eq!(invalid.parse::<Durability>(), Err(DurabilityError), "{invalid:?}");
    }
}

#[test]
fn neither_token_nor_password_is_printed() {
    let topic = "orders".parse().unwrap();
    let builder = NatsLog::builder("nats://me:hidden@c:4222", topic, Durability::SyncAlways).token("secret");
    let printed = format!("{builder:?}");
    assert!(printed.contains("SyncAlways") && !printed.contains("hidden") && !printed.contains("secret"), "{printed}");
}

/// Retries a commit after every temporary error, as the runtime does once the coordinator has decided.
async fn commit_until_done(topic: &Topic, txn: &TxnContext, handle: &TopicHandle) {
    let committer = topic.sink().committer().await.unwrap();
    loop {
        match committer.commit(txn, handle).await {
            Ok(_) => return,
            Err(SinkError::Retry { .. }) => {}
            Err(error) => panic!("{error}"),
        }
    }
}

/// Starts a cluster of `members` servers, and runs `kills` rounds. Each round commits one transaction from two
/// instances while a server is killed and restarted. Asserts that each transaction is read exactly once.
async fn survives_kills(members: usize, durability: Durability, kills: u8) {
    let mut nats = Nats::start(members);
    let ours = topic(&nats, "orders", durability).await;
    let other = topic(&nats, "orders", durability).await;
    let mut expected = Vec::new();
    for number in 0..kills {
        let txn = txn(number);
        let text = number.to_string();
        // `stage` takes static strings, so leak the text.
        let handle = stage(&ours, &txn, &[Box::leak(text.clone().into_boxed_str())]).await;
        expected.push(text);
        let committing = tokio::spawn({
            let other = other.clone();
            let txn = txn.clone();
            let handle = handle.clone();
            async move { commit_until_done(&other, &txn, &handle).await }
        });
        let member = usize::from(number) % members;
        nats.kill(member);
        // This only counts the fault for the test report.
        tally::fault("SIGKILL NATS");
        nats.start_again(member);
        commit_until_done(&ours, &txn, &handle).await;
        committing.await.unwrap();
    }
    let mut reader = other.reader().until_end();
    reader.seek(None).await.unwrap();
    assert_eq!(read(&mut reader).await, expected);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commits_during_a_server_kill_are_read_once() {
    survives_kills(1, Durability::SyncAlways, 6).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commits_during_kills_of_cluster_members_are_read_once() {
    survives_kills(3, Durability::Replicated, 3).await;
}

/// Connects a topic through a TCP proxy (`Cutter`). The proxy holds back the topic's first append, and all later
/// traffic, until its `deliver` is called.
async fn delayed_topic(nats: &Nats) -> (Topic, Cutter) {
    let urls = nats.urls();
    let proxy = Cutter::start(urls.trim_start_matches("nats://").parse().unwrap());
    let log =
        NatsLog::builder(format!("nats://{}", proxy.address()), "orders".parse().unwrap(), Durability::SyncAlways);
    let topic = Topic::new(log.connect().await.unwrap()).unwrap();
    // Only an append has this header.
    proxy.hold_from("Nats-Expected-Last-Subject-Sequence");
    (topic, proxy)
}

async fn until_held(proxy: &Cutter) {
    while !proxy.is_holding() {
        tokio::task::yield_now().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_delayed_duplicate_commit_delivers_nothing_twice() {
    let nats = Nats::start(1);
    let ours = topic(&nats, "orders", Durability::SyncAlways).await;
    let handle = stage(&ours, &txn(1), &["1"]).await;
    // A second instance commits transaction 1, but its append is held in the proxy.
    let (delayed, proxy) = delayed_topic(&nats).await;
    let late = tokio::spawn({
        let handle = handle.clone();
        async move { commit_until_done(&delayed, &txn(1), &handle).await }
    });
    until_held(&proxy).await;
    // Meanwhile the first instance commits the same transaction, and then another.
    assert_eq!(commit(&ours, &txn(1), &handle).await, Committed::Now);
    let next = stage(&ours, &txn(2), &["2"]).await;
    assert_eq!(commit(&ours, &txn(2), &next).await, Committed::Now);
    // The held commit now arrives. It must succeed without delivering "1" a second time.
    proxy.deliver();
    late.await.unwrap();
    let mut reader = ours.reader().until_end();
    reader.seek(None).await.unwrap();
    assert_eq!(read(&mut reader).await, ["1", "2"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_that_arrive_after_their_abort_are_never_read() {
    let nats = Nats::start(1);
    let ours = topic(&nats, "orders", Durability::SyncAlways).await;
    // A second instance writes transaction 1, but its append is held in the proxy.
    let (delayed, proxy) = delayed_topic(&nats).await;
    let late = tokio::spawn(async move {
        let mut writer = delayed.sink().writer().await?;
        let mut handle = writer.begin(&txn(1)).await?;
        writer.write(&txn(1), &mut handle, vec![Message::new("late")]).await?;
        writer.pre_commit(&txn(1), &mut handle).await
    });
    until_held(&proxy).await;
    let committer = ours.sink().committer().await.unwrap();
    // Act as the client's next process: lock out the writer of epoch 1, and abort its transaction.
    committer.fence(&client(), Epoch::new(2)).await.unwrap();
    committer.abort(&txn(1), None).await.unwrap();
    let mut next = txn(2);
    next.epoch = Epoch::new(2);
    let handle = stage(&ours, &next, &["next"]).await;
    assert_eq!(commit(&ours, &next, &handle).await, Committed::Now);
    // The held append now arrives. The old writer's prepare must fail, and its message must never be read.
    proxy.deliver();
    late.await.unwrap().unwrap_err();
    let mut reader = ours.reader().until_end();
    reader.seek(None).await.unwrap();
    assert_eq!(read(&mut reader).await, ["next"]);
}
