//! A topic in real NATS servers, which are killed while it is written and read.

mod shared_servers;

use std::sync::atomic::{AtomicU32, Ordering};

use ratified_servers::{Cutter, Nats, tally};

use super::*;
use crate::topic::nats::{Durability, DurabilityError, NatsLog, NatsTopic};

async fn topic(nats: &Nats, name: &str, durability: Durability) -> Topic {
    let name: NatsTopic = name.parse().unwrap();
    Topic::new(NatsLog::builder(nats.urls(), name, durability).connect().await.unwrap()).unwrap()
}

#[cfg(feature = "testkit")]
mod contract {
    use async_trait::async_trait;

    use super::{
        super::contract::{LogFactory, assert_sink_contract},
        *,
    };
    use crate::testkit::HarnessError;

    struct Streams(Nats, AtomicU32);

    #[async_trait]
    impl LogFactory for Streams {
        type Place = String;

        async fn place(&self) -> Result<String, HarnessError> {
            Ok(format!("topic-{}", self.1.fetch_add(1, Ordering::Relaxed)))
        }

        async fn topic(&self, at: &String) -> Result<Topic, HarnessError> {
            Ok(topic(&self.0, at, Durability::SyncAlways).await)
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_topic_in_nats_passes_the_testkit() {
        assert_sink_contract(Streams(Nats::start(1), AtomicU32::new(0))).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_without_jetstream_is_told_from_one_that_is_away() {
    let mut nats = Nats::without_jetstream();
    let urls = nats.urls();
    let refusal = async || {
        let log = NatsLog::builder(&urls, "orders".parse().unwrap(), Durability::SyncAlways);
        log.connect().await.unwrap_err().to_string()
    };
    let told = refusal().await;
    assert!(told.contains("JetStream does not respond: it is disabled"), "{told}");
    nats.kill(0);
    let told = refusal().await;
    assert!(told.contains("cannot connect to NATS: "), "{told}");
}

#[test]
fn durability_is_never_taken_for_granted() {
    assert_eq!("sync-always".parse(), Ok(Durability::SyncAlways));
    assert_eq!("replicated".parse(), Ok(Durability::Replicated));
    for wrong in ["", "sync", "Replicated", "always"] {
        assert_eq!(wrong.parse::<Durability>(), Err(DurabilityError), "{wrong:?}");
    }
}

#[test]
fn neither_token_nor_password_is_printed() {
    let topic = "orders".parse().unwrap();
    let builder = NatsLog::builder("nats://me:hidden@c:4222", topic, Durability::SyncAlways).token("secret");
    let printed = format!("{builder:?}");
    assert!(printed.contains("SyncAlways") && !printed.contains("hidden") && !printed.contains("secret"), "{printed}");
}

/// Whatever may pass is asked again, as the runtime does after the decision.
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

/// Commits one transaction after the other, while one server after the other is killed in the middle of it.
async fn survives_kills(members: usize, durability: Durability, kills: u8) {
    let mut nats = Nats::start(members);
    let (ours, other) = (topic(&nats, "orders", durability).await, topic(&nats, "orders", durability).await);
    let mut expected = Vec::new();
    for number in 0..kills {
        let (txn, text) = (txn(number), number.to_string());
        let handle = stage(&ours, &txn, &[Box::leak(text.clone().into_boxed_str())]).await;
        expected.push(text);
        let committing = tokio::spawn({
            let (other, txn, handle) = (other.clone(), txn.clone(), handle.clone());
            async move { commit_until_done(&other, &txn, &handle).await }
        });
        let member = usize::from(number) % members;
        nats.kill(member);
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
async fn what_was_committed_while_the_server_was_killed_is_read_once() {
    survives_kills(1, Durability::SyncAlways, 6).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_was_committed_while_servers_of_a_cluster_were_killed_is_read_once() {
    survives_kills(3, Durability::Replicated, 3).await;
}

/// A topic whose frames reach the servers only when the network delivers them.
async fn slow_topic(nats: &Nats) -> (Topic, Cutter) {
    let urls = nats.urls();
    let network = Cutter::start(urls.trim_start_matches("nats://").parse().unwrap());
    let log =
        NatsLog::builder(format!("nats://{}", network.address()), "orders".parse().unwrap(), Durability::SyncAlways);
    let topic = Topic::new(log.connect().await.unwrap()).unwrap();
    network.hold_from("Nats-Expected-Last-Subject-Sequence");
    (topic, network)
}

async fn until_held(network: &Cutter) {
    while !network.is_holding() {
        tokio::task::yield_now().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_commit_that_lands_after_another_ones_shows_nothing_twice() {
    let nats = Nats::start(1);
    let ours = topic(&nats, "orders", Durability::SyncAlways).await;
    let handle = stage(&ours, &txn(1), &["1"]).await;
    let (slow, network) = slow_topic(&nats).await;
    let late = tokio::spawn({
        let handle = handle.clone();
        async move { commit_until_done(&slow, &txn(1), &handle).await }
    });
    until_held(&network).await;
    assert_eq!(commit(&ours, &txn(1), &handle).await, Committed::Now);
    let next = stage(&ours, &txn(2), &["2"]).await;
    assert_eq!(commit(&ours, &txn(2), &next).await, Committed::Now);
    network.deliver();
    late.await.unwrap();
    let mut reader = ours.reader().until_end();
    reader.seek(None).await.unwrap();
    assert_eq!(read(&mut reader).await, ["1", "2"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_that_land_after_their_abort_are_never_read() {
    let nats = Nats::start(1);
    let ours = topic(&nats, "orders", Durability::SyncAlways).await;
    let (slow, network) = slow_topic(&nats).await;
    let late = tokio::spawn(async move {
        let mut writer = slow.sink().writer().await?;
        let mut handle = writer.begin(&txn(1)).await?;
        writer.write(&txn(1), &mut handle, vec![Message::new("late")]).await?;
        writer.pre_commit(&txn(1), &mut handle).await
    });
    until_held(&network).await;
    let committer = ours.sink().committer().await.unwrap();
    committer.fence(&client(), Epoch::new(2)).await.unwrap();
    committer.abort(&txn(1), None).await.unwrap();
    let next = TxnContext { epoch: Epoch::new(2), ..txn(2) };
    let handle = stage(&ours, &next, &["next"]).await;
    assert_eq!(commit(&ours, &next, &handle).await, Committed::Now);
    network.deliver();
    late.await.unwrap().unwrap_err();
    let mut reader = ours.reader().until_end();
    reader.seek(None).await.unwrap();
    assert_eq!(read(&mut reader).await, ["next"]);
}
