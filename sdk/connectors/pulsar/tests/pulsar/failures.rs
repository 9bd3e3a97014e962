//! Lost responses, dead and racing writers, deduplication and restarts.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::SeqCst},
    },
    time::Duration,
};

use async_trait::async_trait;
use magnetar_proto::pb::BaseCommand;
use ratified::{
    Committed, Epoch, SinkCommitter as _, SinkWriter as _, TwoPhaseSink as _, TxnContext, TxnId,
    direct::{Direct, DirectSink},
    prelude::*,
    testkit::{self, HarnessError, SinkHarness},
};
use ratified_pulsar::spi::PulsarTuning as _;
use ratified_servers::process::wait_for;
use serde_json::json;
use tempfile::{TempDir, tempdir};

use crate::{Broker, connect, numbers, proxy::proxied, write};

/// Waits until the coordinator has forgotten a transaction.
fn wait_until_gone(broker: &Broker, most: u64, least: u64) {
    wait_for("the transaction to end", || {
        broker.try_admin("GET", &format!("v3/transactions/transactionMetadata/{most}/{least}"), "").err()
    });
}

/// Loses the first commit that has rows: its response, or else its request for longer than the transaction's timeout.
fn losing_a_commit(is_delivered: bool) -> impl Fn(&mut BaseCommand) -> bool + Send + Sync {
    const HAS_ROWS: u32 = 1;
    const IS_SENT: u32 = 2;
    let state = AtomicU32::new(0);
    let broker = Broker::shared();
    let step = move |from: u32| state.compare_exchange(from, from + 1, SeqCst, SeqCst).is_ok();
    move |command| match (&command.send, &command.end_txn) {
        (Some(send), _) => {
            let _ = send.num_messages() > 1 && step(0);
            true
        }
        (_, Some(end)) if end.txn_action == Some(0) && step(HAS_ROWS) && !is_delivered => {
            wait_until_gone(&broker, end.txnid_most_bits(), end.txnid_least_bits());
            step(IS_SENT) && is_delivered
        }
        _ => !(command.end_txn_response.is_some() && step(IS_SENT)),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn pulsar_cannot_tell_committed_from_timed_out_and_a_job_can() {
    let broker = Broker::shared();
    for has_committed in [true, false] {
        let topic = broker.create_topic(0);
        let txn = broker.call(&json!({"command": "begin", "seconds": if has_committed { 60 } else { 4 }}));
        broker.call(&json!({"command": "produce", "topic": topic, "transaction": txn, "messages": [{"value": "1"}]}));
        let commit = json!({"command": "commit", "transaction": txn});
        if has_committed {
            broker.call(&commit);
        }
        let (most, least) = txn.as_str().unwrap().trim_matches(['(', ')']).split_once(',').unwrap();
        wait_until_gone(&broker, most.parse().unwrap(), least.parse().unwrap());
        let retried = broker.try_call(&commit).unwrap_err();
        assert!(retried.contains("TransactionNotFoundException"), "{retried}");
        assert_eq!(broker.count(&topic), u64::from(has_committed));

        let topic = broker.create_topic(2);
        let dir = tempdir().unwrap();
        let sink = PulsarSink::json(&proxied(&broker, losing_a_commit(has_committed)), &topic).unwrap();
        let job = write((0..100).collect(), sink.transaction_timeout(Duration::from_secs(5)), dir.path());
        let summary = job.checkpoint_records(50).checkpoint_interval(Duration::from_secs(3)).run().await.unwrap();
        assert_eq!(numbers(&broker, &topic), (0..100).collect::<Vec<u64>>());
        assert!(has_committed || summary.restarts > 0, "{summary}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_successor_aborts_the_transaction_of_a_writer_that_died_while_publishing() {
    let broker = Broker::shared();
    let topic = broker.create_topic(0);
    let [dead, successor] = [(); 2].map(|()| PulsarSink::json(&connect(&broker), &topic).unwrap());
    let mut open = dead.begin("job").await.unwrap();
    dead.write(&mut open, &[1]).await.unwrap();
    dead.flush(&mut open).await.unwrap();
    broker.produce(&topic, 1, [2]);
    assert_eq!(broker.count(&topic), 0, "an open transaction holds back later messages");
    successor.evict("job").await.unwrap();
    assert_eq!(numbers(&broker, &topic), [2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_first_marker_that_arrives_after_its_abort_does_not_block_the_job() {
    let broker = Broker::shared();
    let admin = Broker::shared();
    let dir = tempdir().unwrap();
    let markers = AtomicU32::new(0);
    let topic = broker.create_topic(0);
    let aborting = move |command: &mut BaseCommand| {
        let marker = command.send.as_ref().filter(|send| send.txnid_least_bits.is_some());
        if let Some(send) = marker.filter(|_| markers.fetch_add(1, SeqCst) == 0) {
            let most = send.txnid_most_bits();
            let least = send.txnid_least_bits();
            admin.admin("POST", &format!("v3/transactions/abortTransaction/{most}/{least}"), "");
            wait_until_gone(&admin, most, least);
        }
        true
    };
    let sink = PulsarSink::json(&proxied(&broker, aborting).timeout(Duration::from_secs(20)), &topic).unwrap();
    let summary = write((0..100).collect(), sink, dir.path()).run().await.unwrap();
    assert_eq!((summary.restarts, numbers(&broker, &topic)), (0, (0..100).collect()));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_evicted_first_marker_does_not_wait_for_an_unrelated_transaction() {
    let broker = Broker::shared();
    let topic = broker.create_topic(0);
    let successor = Arc::new(PulsarSink::<u64>::json(&connect(&broker), &topic).unwrap());
    let unrelated = successor.begin("other").await.unwrap();

    let evictor = successor.clone();
    let runtime = tokio::runtime::Handle::current();
    let markers = AtomicU32::new(0);
    let evicting = move |command: &mut BaseCommand| {
        let is_marker = command.send.as_ref().is_some_and(|send| send.txnid_least_bits.is_some());
        if is_marker && markers.fetch_add(1, SeqCst) == 0 {
            runtime.block_on(evictor.evict("job")).unwrap();
        }
        true
    };
    let late = Direct::new(PulsarSink::<u64>::json(&proxied(&broker, evicting), &topic).unwrap());
    let claims = late.committer().await.unwrap().claims(&"job".parse().unwrap()).remove(0);
    let error = claims.store().put("probe", b"").await.unwrap_err().to_string();
    successor.evict("other").await.unwrap();
    drop(unrelated);
    assert!(error.contains("cannot commit Pulsar transaction"), "{error}");
    assert_eq!(successor.marker("job").await.unwrap(), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_receipt_for_a_dropped_duplicate_fails_the_transaction() {
    let broker = Broker::shared();
    let dir = tempdir().unwrap();
    let rows = AtomicU32::new(0);
    let topic = broker.create_topic(0);
    broker.topic_admin("POST", &topic, "/deduplicationEnabled", "true");
    wait_for("deduplication", || {
        (broker.topic_admin("GET", &topic, "/stats", "")["deduplicationStatus"] == "Enabled").then_some(())
    });
    // The broker takes the second batch for the first, and confirms it without storing it.
    let reusing = move |command: &mut BaseCommand| {
        if let Some(send) =
            command.send.as_mut().filter(|send| send.num_messages() > 1 && rows.fetch_add(1, SeqCst) == 1)
        {
            send.highest_sequence_id = Some(send.sequence_id - 1);
            send.sequence_id = 0;
        }
        if let Some(receipt) =
            command.send_receipt.as_mut().filter(|receipt| receipt.message_id.as_ref().unwrap().entry_id == u64::MAX)
        {
            receipt.sequence_id = 10;
        }
        true
    };
    let sink = PulsarSink::json(&proxied(&broker, reusing), &topic).unwrap().batch_messages(10);
    let summary =
        write((0..30).collect(), sink, dir.path()).checkpoint_interval(Duration::from_secs(60)).run().await.unwrap();
    assert_eq!((numbers(&broker, &topic), summary.restarts), ((0..30).collect::<Vec<u64>>(), 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_commit_is_one_transaction() {
    let broker = Broker::shared();
    let transactions = async |commits: u64| {
        let topic = broker.create_topic(0);
        let dir = tempdir().unwrap();
        let begun = Arc::new(AtomicU32::new(0));
        let counted = begun.clone();
        let counting = move |command: &mut BaseCommand| {
            counted.fetch_add(command.new_txn.is_some().into(), SeqCst);
            true
        };
        let sink = PulsarSink::json(&proxied(&broker, counting), &topic).unwrap();
        let job = write((0..commits).collect(), sink, dir.path()).batch_records(1).checkpoint_records(1);
        job.run().await.unwrap();
        assert_eq!(numbers(&broker, &topic), Vec::from_iter(0..commits));
        begun.load(SeqCst)
    };
    assert_eq!(transactions(12).await - transactions(2).await, 10);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_is_full_before_its_timeout() {
    let broker = Broker::shared();
    let sink = PulsarSink::<u64>::json(&connect(&broker), &broker.create_topic(0)).unwrap();
    let open = sink.begin("job").await.unwrap();
    assert!(!sink.is_full(&open));
    let sink = sink.transaction_timeout(Duration::from_secs(1));
    tokio::time::sleep(Duration::from_millis(400)).await;
    assert!(sink.is_full(&open));
    // The test's runtime may end before a dropped transaction is aborted, and an open one delays other tests' sweeps.
    sink.evict("job").await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn no_row_is_sent_near_the_timeout() {
    let broker = Broker::shared();
    let topic = broker.create_topic(0);
    let sink = PulsarSink::json(&connect(&broker), &topic).unwrap();
    let mut open = sink.begin("job").await.unwrap();
    sink.write(&mut open, &[1]).await.unwrap();
    let sink = sink.transaction_timeout(Duration::from_secs(1));
    tokio::time::sleep(Duration::from_millis(800)).await;
    let error = sink.flush(&mut open).await.unwrap_err().to_string();
    assert!(error.contains("transaction_timeout"), "{error}");
    assert_eq!(broker.topic_admin("GET", &topic, "/stats", "")["msgInCounter"], 0);
    sink.evict("job").await.unwrap();
}

struct Contract(Broker);

#[async_trait]
impl SinkHarness for Contract {
    type Sink = Direct<PulsarSink<f64>>;
    type Location = (String, TempDir);

    async fn fresh(&self) -> Result<Self::Location, HarnessError> {
        Ok((self.0.create_topic(0), tempdir()?))
    }

    async fn instance(&self, (topic, dir): &Self::Location) -> Result<Self::Sink, HarnessError> {
        Ok(PulsarSink::json(&connect(&self.0), topic)?.write_ahead(Spool::directory(dir.path())))
    }

    fn record(&self, number: u64) -> f64 {
        number as f64
    }

    fn invalid_record(&self) -> Option<f64> {
        Some(f64::NAN)
    }

    async fn visible(&self, (topic, _): &Self::Location) -> Result<Vec<u64>, HarnessError> {
        Ok(self.0.values(topic).iter().map(|value| value.parse::<f64>().unwrap() as u64).collect())
    }

    fn large_records(&self) -> u64 {
        20_000
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_sink_passes_the_testkit_with_direct_commits() {
    let report = testkit::run_direct(&Contract(Broker::shared())).await;
    report.assert();
    assert_eq!(report.held, testkit::DIRECT_CHECKS);
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_the_sink_passes_the_testkit_with_a_spool() {
    testkit::run_all(&Contract(Broker::shared())).await.assert();
}

#[tokio::test(flavor = "multi_thread")]
async fn racing_committers_apply_each_staged_transaction_once() {
    let contract = Contract(Broker::shared());
    let frames = AtomicU32::new(0);
    let at = contract.fresh().await.unwrap();
    static IS_RACING: std::sync::atomic::AtomicBool = std::sync::atomic::AtomicBool::new(false);
    let flaky = proxied(&contract.0, move |command| {
        !IS_RACING.load(SeqCst) || command.send.is_none() || frames.fetch_add(1, SeqCst) % 23 != 22
    });
    // A transaction that loses its connection can hold the others back until its timeout.
    let sink = || PulsarSink::<f64>::json(&flaky, &at.0).unwrap().transaction_timeout(Duration::from_secs(20));
    let racer = || sink().write_ahead(Spool::directory(at.1.path()));
    let mut writer = racer().writer().await.unwrap();
    let racers =
        [racer().committer().await.unwrap(), racer().committer().await.unwrap(), racer().committer().await.unwrap()];
    for number in 0..8 {
        let txn = TxnContext::new(
            "job".parse().unwrap(),
            TxnId::from_bytes(*uuid::Uuid::now_v7().as_bytes()).unwrap(),
            Epoch::FIRST,
        );
        let mut handle = writer.begin(&txn).await.unwrap();
        writer.write(&txn, &mut handle, vec![f64::from(number)]).await.unwrap();
        writer.pre_commit(&txn, &mut handle).await.unwrap();
        // Racers that retry in step can abort each other for minutes, so they back off with jitter, as a job does.
        let commit = async |racer: &ratified::direct::DirectCommitter<_>| {
            let mut limit = 20;
            loop {
                match racer.commit(&txn, &handle).await {
                    Err(ratified::SinkError::Retry { .. }) => limit = (limit * 2).min(2000),
                    result => break result.unwrap(),
                }
                tokio::time::sleep(Duration::from_millis(uuid::Uuid::now_v7().as_u64_pair().1 % limit)).await;
            }
        };
        IS_RACING.store(true, SeqCst);
        let results = futures_util::future::join_all(racers.iter().map(commit)).await;
        IS_RACING.store(false, SeqCst);
        assert!(results.iter().filter(|result| **result == Committed::Now).count() <= 1, "{results:?}");
    }
    assert_eq!(contract.visible(&at).await.unwrap(), (0..8).collect::<Vec<_>>());
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_a_broker_without_transactions_is_rejected_by_name_and_can_be_a_source() {
    let broker = Broker::start(&["transactionCoordinatorEnabled=false"]);
    let dir = tempdir().unwrap();
    let topic = broker.create_topic(0);
    let error =
        write(vec![1], PulsarSink::json(&connect(&broker), &topic).unwrap(), dir.path()).run().await.unwrap_err();
    assert!(error.to_string().contains("transactionCoordinatorEnabled"), "{error}");
    broker.produce(&topic, 2, 0..3);
    assert_eq!(crate::source::copy(&broker, &topic, &dir, PulsarStart::Earliest).run().await.unwrap().records_in, 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_a_job_follows_its_topics_and_coordinator_between_two_brokers() {
    let mut brokers = Broker::cluster();
    let dir = tempdir().unwrap();
    let from = brokers.create_topic(0);
    let to = brokers.create_topic(0);
    let pulsar = connect(&brokers);
    let source = PulsarSource::<u64>::json(&pulsar, &from).unwrap();
    let job = Job::named("relay").source(source).sink(PulsarSink::json(&pulsar, &to).unwrap()).state_dir(dir.path());
    let stop = job.stop_handle();
    let running = tokio::spawn(job.run());
    for (round, node) in (1..).zip([1, 0, 1, 1]) {
        brokers.produce(&from, 7, 100 * round - 100..100 * round);
        if round == 4 {
            brokers.kill(1);
            brokers.start_again(1);
        }
        for topic in [&from, &to, "pulsar/system/transaction_coordinator_assign-partition-0"] {
            brokers.move_topic(topic, node);
        }
        wait_for("the messages", || (running.is_finished() || brokers.count(&to) >= 100 * round).then_some(()));
    }
    // A stop during an outage is an error. This message shows that the job has recovered from the last move.
    brokers.produce(&from, 1, [400]);
    wait_for("the last message", || (running.is_finished() || brokers.count(&to) > 400).then_some(()));
    stop.stop();
    running.await.unwrap().unwrap();
    assert_eq!(numbers(&brokers, &to), (0..=400).collect::<Vec<_>>());
}
