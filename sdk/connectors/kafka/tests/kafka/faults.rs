//! The staged commit under faults: a broker that is killed at each step and stays down for longer than any timeout, and
//! responses that are lost.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex, RwLock, mpsc},
    thread,
    time::Duration,
};

use ratified::{ClientName, Committed, SinkCommitter as _, SinkError, TwoPhaseSink as _, TxnContext};
use ratified_kafka::{
    KafkaSink, Staging,
    spi::{KafkaCommitter, KafkaStep},
};
use ratified_servers::{cutter::Side, tally};
use tempfile::TempDir;

use crate::harness::{
    Cluster, SEND_THRESHOLD_BYTES, TIMEOUT, abort_with_retries, block_on, commit_with_retries, connection_to, stage,
    txn, txn_of,
};

const IN_A_TOPIC: [KafkaStep; 10] = [
    KafkaStep::Begin,
    KafkaStep::Stage,
    KafkaStep::Prepare,
    KafkaStep::Prepared,
    KafkaStep::Fence,
    KafkaStep::Show,
    KafkaStep::End,
    KafkaStep::Shown,
    KafkaStep::Abort,
    KafkaStep::Aborted,
];
/// Rows that are staged in files need no broker between `begin` and the commit.
const IN_FILES: [KafkaStep; 6] =
    [KafkaStep::Begin, KafkaStep::Fence, KafkaStep::Show, KafkaStep::End, KafkaStep::Shown, KafkaStep::Aborted];

/// Returns clients whose markers are in different partitions. A client that is paused inside a Kafka transaction blocks
/// the readers of its marker partition.
fn clients_in_distinct_partitions(sink: KafkaSink) -> impl Iterator<Item = ClientName> {
    let mut taken = BTreeSet::new();
    let clients = (0..).map(|n| format!("shop.sink.{n}").parse().unwrap());
    clients.filter(move |client| taken.insert(sink.partition_of(client)))
}

/// Stages one value, and then commits it or, for the steps of an abort, aborts it. Returns the value if it must be
/// visible.
async fn run_transaction(sink: &KafkaSink, txn: &TxnContext, topic: &str, at: KafkaStep) -> Option<String> {
    // Only a large value is sent before `pre_commit`.
    let padding = " ".repeat(if at == KafkaStep::Stage { SEND_THRESHOLD_BYTES } else { 0 });
    let value = format!("{at:?} of {}{padding}", txn.client);
    let handle = stage(sink, txn, topic, &[&value]).await;
    if matches!(at, KafkaStep::Abort | KafkaStep::Aborted) {
        abort_with_retries(sink, txn, &handle).await;
        return None;
    }
    let _ = commit_with_retries(sink, txn, &handle).await;
    assert_eq!(commit_with_retries(sink, txn, &handle).await, Committed::Already, "{at:?}");
    Some(value)
}

/// A committer whose timeouts are shorter than the outage.
async fn short_timeout_committer(cluster: &Cluster, topic: &str) -> KafkaCommitter {
    let short = Duration::from_secs(2);
    let sink = KafkaSink::builder(connection_to(&cluster.brokers).timeout(short).unwrap(), [topic]).name(topic);
    let sink = sink.transaction_timeout(short).build().unwrap();
    // On a slow machine, even opening the committer can time out.
    loop {
        if let Ok(committer) = sink.committer().await {
            return committer;
        }
    }
}

#[test]
fn a_broker_outage_at_any_step_that_outlasts_every_timeout_loses_and_duplicates_nothing() {
    let cluster = Cluster::start();
    let dir = TempDir::new().unwrap();
    let topic = cluster.topic("killed", 1, &[]);
    let first = cluster.sink(&topic).build().unwrap();
    // This also creates the topics that all clients need.
    let outage_topic = cluster.topic("away", 1, &[]);
    let staged = block_on(stage(&cluster.sink(&outage_topic).build().unwrap(), &txn(1), &outage_topic, &["1", "2"]));
    let committer = block_on(short_timeout_committer(&cluster, &outage_topic));
    // One kill covers all steps: at each step, one client pauses until the broker is back or this test has failed.
    let pause_lock = Arc::new(RwLock::new(()));
    let pause_guard = pause_lock.write().unwrap();
    let (paused, has_paused) = mpsc::channel();
    let in_files = IN_FILES.map(|at| (at, Staging::Directory(dir.path().to_owned())));
    let cases = IN_A_TOPIC.map(|at| (at, Staging::Topic)).into_iter().chain(in_files);
    let all = cases.zip(clients_in_distinct_partitions(first)).map(|((at, staging), client)| {
        let paused = paused.clone();
        let pause_lock = pause_lock.clone();
        let topic = topic.clone();
        let sink = cluster.sink(&topic).staging(staging).on_step(move |step| {
            if step == at {
                let _ = paused.send(());
                drop(pause_lock.read());
            }
        });
        let sink = sink.build().unwrap();
        thread::spawn(move || block_on(run_transaction(&sink, &txn_of(client, 1), &topic, at)))
    });
    let all: Vec<_> = all.collect();
    all.iter().for_each(|_| has_paused.recv_timeout(TIMEOUT).unwrap());
    let mut server = cluster.server_mut();
    server.kill(0);
    tally::fault("SIGKILL kafka");
    for _ in 0..2 {
        let error = block_on(committer.commit(&txn(1), &staged)).unwrap_err();
        assert!(matches!(error, SinkError::Retry { .. }), "{error}");
    }
    server.start_again(0);
    drop((server, pause_guard));

    let mut expected: Vec<_> = all.into_iter().filter_map(|one| one.join().unwrap()).collect();
    let mut visible = cluster.read_with_java(&topic);
    expected.sort_unstable();
    visible.sort_unstable();
    assert_eq!(visible, expected);
    assert_eq!(
        block_on(commit_with_retries(&cluster.sink(&outage_topic).build().unwrap(), &txn(1), &staged)),
        Committed::Now
    );
    assert_eq!(cluster.visible(&outage_topic), ["1", "2"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_response_at_the_end_of_a_commit_duplicates_nothing() {
    let cluster = Cluster::shared();
    let topic = cluster.topic("lost", 1, &[]);
    let cutter = Arc::new(cluster.server().cutter(0));
    let brokers = connection_to(&cutter.address().to_string());
    let cut_after = Arc::new(Mutex::new(None));
    let at_end = cut_after.clone();
    let cutting = cutter.clone();
    let builder = KafkaSink::builder(brokers, [topic.as_str()]).name("lost").on_step(move |step| {
        if step == KafkaStep::End
            && let Some(bytes) = at_end.lock().unwrap().take()
        {
            cutting.cut_after(Side::Server, bytes);
        }
    });
    let sink = builder.build().unwrap();
    let mut cuts = 0;
    let mut expected = Vec::new();
    for n in 1..=6 {
        *cut_after.lock().unwrap() = Some(1 + u64::from(n - 1) * 11);
        let value = n.to_string();
        let handle = stage(&sink, &txn(n), &topic, &[&value]).await;
        let _ = commit_with_retries(&sink, &txn(n), &handle).await;
        cuts += u32::from(cutter.has_cut());
        assert_eq!(commit_with_retries(&sink, &txn(n), &handle).await, Committed::Already, "{n}");
        expected.push(value);
    }
    assert!(cuts >= 2, "{cuts} cuts");
    assert_eq!(cluster.visible(&topic), expected);
}
