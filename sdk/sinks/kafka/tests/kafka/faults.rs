//! Brokers that are killed at each step, that are away for longer than any timeout, and answers that are lost.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex, RwLock, mpsc},
    thread,
    time::Duration,
};

use ratified::{ClientName, Committed, SinkCommitter as _, SinkError, TwoPhaseSink as _, TxnContext};
use ratified_kafka::{KafkaCommitter, KafkaSink, KafkaStep, Staging};
use ratified_servers::{cutter::Side, tally};
use tempfile::TempDir;

use crate::site::{
    Cluster, MORE_THAN_A_PIECE, PATIENCE, abort_until_told, block_on, commit_until_told, reach, stage, txn, txn_of,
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
/// Between their beginning and their commit, rows in files need no broker.
const IN_FILES: [KafkaStep; 6] =
    [KafkaStep::Begin, KafkaStep::Fence, KafkaStep::Show, KafkaStep::End, KafkaStep::Shown, KafkaStep::Aborted];

/// Clients whose markers are in partitions of their own: whoever stands before the end of a Kafka transaction holds up those who read
/// the same one.
fn clients_apart(sink: KafkaSink) -> impl Iterator<Item = ClientName> {
    let mut taken = BTreeSet::new();
    let clients = (0..).map(|n| format!("shop.sink.{n}").parse().unwrap());
    clients.filter(move |client| taken.insert(sink.partition_of(client)))
}

/// A transaction that is carried out to its end, and what must be visible of it.
async fn carry_out(sink: &KafkaSink, txn: &TxnContext, topic: &str, at: KafkaStep) -> Option<String> {
    // Only what is long is sent before `pre_commit`.
    let long = " ".repeat(if at == KafkaStep::Stage { MORE_THAN_A_PIECE } else { 0 });
    let value = format!("{at:?} of {}{long}", txn.client);
    let handle = stage(sink, txn, topic, &[&value]).await;
    if matches!(at, KafkaStep::Abort | KafkaStep::Aborted) {
        abort_until_told(sink, txn, &handle).await;
        return None;
    }
    let _ = commit_until_told(sink, txn, &handle).await;
    assert_eq!(commit_until_told(sink, txn, &handle).await, Committed::Already, "{at:?}");
    Some(value)
}

/// A committer whose timeouts are shorter than the outage.
async fn impatient(cluster: &Cluster, topic: &str) -> KafkaCommitter {
    let short = Duration::from_secs(2);
    let sink = KafkaSink::builder(reach(&cluster.brokers).timeout(short).unwrap(), [topic]).name(topic);
    let sink = sink.transaction_timeout(short).build().unwrap();
    // On a slow machine so short a time may be too short.
    loop {
        if let Ok(committer) = sink.committer().await {
            return committer;
        }
    }
}

#[test]
fn a_broker_that_is_killed_at_any_step_and_outlasts_every_timeout_loses_and_doubles_nothing() {
    let (cluster, dir) = (Cluster::start(), TempDir::new().unwrap());
    let topic = cluster.topic("killed", 1, &[]);
    let first = cluster.sink(&topic).build().unwrap();
    // This also creates the topics that all clients need.
    let away = cluster.topic("away", 1, &[]);
    let waiting = block_on(stage(&cluster.sink(&away).build().unwrap(), &txn(1), &away, &["1", "2"]));
    let impatient = block_on(impatient(&cluster, &away));
    // One death is enough for all steps: at each of them a client stands still until the broker is back, or this test has failed.
    let gate = Arc::new(RwLock::new(()));
    let closed = gate.write().unwrap();
    let (stands, standing) = mpsc::channel();
    let in_files = IN_FILES.map(|at| (at, Staging::Directory(dir.path().to_owned())));
    let cases = IN_A_TOPIC.map(|at| (at, Staging::Topic)).into_iter().chain(in_files);
    let all = cases.zip(clients_apart(first)).map(|((at, staging), client)| {
        let (stands, gate, topic) = (stands.clone(), gate.clone(), topic.clone());
        let sink = cluster.sink(&topic).staging(staging).on_step(move |step| {
            if step == at {
                let _ = stands.send(());
                drop(gate.read());
            }
        });
        let sink = sink.build().unwrap();
        thread::spawn(move || block_on(carry_out(&sink, &txn_of(client, 1), &topic, at)))
    });
    let all: Vec<_> = all.collect();
    all.iter().for_each(|_| standing.recv_timeout(PATIENCE).unwrap());
    let mut server = cluster.harm();
    server.kill(0);
    tally::fault("SIGKILL kafka");
    for _ in 0..2 {
        let error = block_on(impatient.commit(&txn(1), &waiting)).unwrap_err();
        assert!(matches!(error, SinkError::Retry { .. }), "{error}");
    }
    server.start_again(0);
    drop((server, closed));

    let mut expected: Vec<_> = all.into_iter().filter_map(|one| one.join().unwrap()).collect();
    let mut visible = cluster.judged(&topic);
    expected.sort_unstable();
    visible.sort_unstable();
    assert_eq!(visible, expected);
    assert_eq!(block_on(commit_until_told(&cluster.sink(&away).build().unwrap(), &txn(1), &waiting)), Committed::Now);
    assert_eq!(cluster.visible(&away), ["1", "2"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_answer_that_is_lost_at_the_end_of_a_commit_doubles_nothing() {
    let cluster = Cluster::shared();
    let topic = cluster.topic("lost", 1, &[]);
    let cutter = Arc::new(cluster.server().cutter(0));
    let brokers = reach(&cutter.address().to_string());
    let cut_after = Arc::new(Mutex::new(None));
    let (at_end, cutting) = (cut_after.clone(), cutter.clone());
    let builder = KafkaSink::builder(brokers, [topic.as_str()]).name("lost").on_step(move |step| {
        if step == KafkaStep::End
            && let Some(bytes) = at_end.lock().unwrap().take()
        {
            cutting.cut_after(Side::Server, bytes);
        }
    });
    let (sink, mut cuts, mut expected) = (builder.build().unwrap(), 0, Vec::new());
    for n in 1..=6 {
        *cut_after.lock().unwrap() = Some(1 + u64::from(n - 1) * 11);
        let value = n.to_string();
        let handle = stage(&sink, &txn(n), &topic, &[&value]).await;
        let _ = commit_until_told(&sink, &txn(n), &handle).await;
        cuts += u32::from(cutter.has_cut());
        assert_eq!(commit_until_told(&sink, &txn(n), &handle).await, Committed::Already, "{n}");
        expected.push(value);
    }
    assert!(cuts >= 2, "{cuts} cuts");
    assert_eq!(cluster.visible(&topic), expected);
}
