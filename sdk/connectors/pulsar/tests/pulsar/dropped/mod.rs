//! The broker acknowledges the end of a transaction that a partition never receives, as it can while a bundle moves.

mod rig;

use std::sync::{
    Arc,
    atomic::{AtomicU32, Ordering::SeqCst},
};

use ratified::{direct::DirectSink as _, prelude::*};
use ratified_servers::{
    process::wait_for,
    proxy::{HttpProxy, Response},
};
use serde_json::json;
use tokio::runtime::Runtime;

use self::rig::{Api, Fault, Rig};
use crate::{Broker, connect, write};

const JOB: Api = Api::Job { has_disk: true };
const PARTITION: &[&str] = &["partition-0"];
const MARKER: &[&str] = &["ratified-markers"];
const BOTH: &[&str] = &["partition-0", "ratified-markers"];
const ALL: &[&str] = &["partition-0", "partition-1", "ratified-markers"];

fn shared() -> Arc<Broker> {
    Arc::new(Broker::shared())
}

fn kill_after(on: &'static [&'static str]) -> Fault {
    Fault { on, kills: true, ..Fault::default() }
}

fn survives_with_and_without_a_kill(api: Api, fault: Fault) {
    let broker = shared();
    for kills in [false, true] {
        Rig::new(&broker, api).survives(Fault { kills, ..fault });
    }
}

#[test]
fn the_rows_of_a_partition_are_written_again() {
    survives_with_and_without_a_kill(JOB, kill_after(PARTITION));
}

#[test]
fn rows_without_their_marker_are_not_duplicated() {
    survives_with_and_without_a_kill(JOB, kill_after(MARKER));
}

#[test]
fn a_commit_that_reaches_no_topic_is_written_once() {
    survives_with_and_without_a_kill(JOB, kill_after(ALL));
}

#[test]
fn a_job_repairs_a_partition_and_its_marker() {
    for has_disk in [true, false] {
        survives_with_and_without_a_kill(Api::Job { has_disk }, kill_after(BOTH));
    }
}

#[test]
fn a_loop_and_an_engine_repair_a_partition_and_their_marker() {
    for api in [Api::Loop { has_disk: true }, Api::Loop { has_disk: false }, Api::Engine] {
        survives_with_and_without_a_kill(api, kill_after(BOTH));
    }
}

#[test]
fn a_dropped_repair_is_repaired() {
    for on in [PARTITION, BOTH] {
        survives_with_and_without_a_kill(JOB, Fault { repairs: 1, ..kill_after(on) });
    }
}

#[test]
fn a_dropped_abort_blocks_no_consumer_although_an_older_transaction_is_open() {
    let rig = Rig::new(&shared(), JOB);
    let runtime = Runtime::new().unwrap();
    let other = PulsarSink::<u64>::json(&connect(&rig.broker), &rig.topic).unwrap();
    let _older = runtime.block_on(other.begin("other")).unwrap();
    rig.survives(Fault { aborts: true, ..kill_after(BOTH) });
    runtime.block_on(other.evict("other")).unwrap();
}

/// Writes to the first partition in a transaction of the Java client.
fn begin_other(rig: &Rig) -> serde_json::Value {
    let txn = rig.broker.call(&json!({"command": "begin", "seconds": 300}));
    let messages = json!([{"key": "other", "value": "{}"}]);
    rig.broker
        .call(&json!({"command": "produce", "topic": rig.partition(0), "transaction": txn, "messages": messages}));
    json!({"command": "abort", "transaction": txn})
}

#[test]
fn rows_behind_another_producers_transaction_are_reported_and_not_repeated() {
    let rig = Rig::new(&shared(), JOB);
    let abort = begin_other(&rig);
    rig.run(Fault { on: PARTITION, ..Fault::default() }).unwrap();
    rig.broker.call(&abort);
    assert!(rig.log().contains("partition-0 could not read the committed message"), "{}", rig.log());
    rig.assert_rows_from(0);
}

/// Ends another transaction on the first partition, which makes that abort the dropped one.
fn abort_orphan(rig: &Rig) {
    wait_for("the partition to abort the transaction", || {
        rig.broker.call(&begin_other(rig));
        let stats =
            rig.broker.admin("GET", &format!("v3/transactions/transactionBufferStats/{}", rig.partition(0)), "");
        (stats["ongoingTxnSize"] == 0).then_some(())
    });
}

fn reload(rig: &Rig, partition: &str) {
    rig.broker.topic_admin("PUT", partition, "/unload", "");
    rig.broker.topic_admin("GET", partition, "/stats", "");
}

/// Consumes a partition, and waits until the broker has deleted its closed ledgers.
fn trim(rig: &Rig, partition: &str) {
    rig.broker.topic_admin("DELETE", partition, "/subscription/keep", "");
    wait_for("the ledgers to be deleted", || {
        rig.broker.topic_admin("POST", partition, "/trim", "");
        (rig.broker.topic_admin("GET", partition, "/internalStats", "")["ledgers"].as_array()?.len() == 1).then_some(())
    });
    rig.broker.topic_admin("PUT", partition, "/subscription/keep", "");
}

/// Requires a stop that names the partition and the input, and adds its `accept_commit` to the sink.
fn accept_commit(rig: &mut Rig) {
    let error = rig.run(Fault::default()).unwrap_err().to_string();
    eprintln!("{error}");
    assert!(error.contains("partition-0") && error.contains("has since deleted") && !error.contains("restore"));
    let (_, range) = error.split_once("the input from ").unwrap();
    let (from, to) = range.split_once(". ").unwrap().0.split_once(" to ").unwrap();
    assert!(from.contains("40") && to.contains("80"));
    rig.accepted = error.split("accept_commit(").nth(1).unwrap().split('"').nth(1).map(str::to_owned);
}

fn stops_until_accepted(mut rig: Rig) {
    accept_commit(&mut rig);
    rig.run(Fault::default()).unwrap();
    rig.assert_rows_from(80);
}

fn with_unknowable_outcome() -> Rig {
    let rig = Rig::new(&shared(), JOB);
    rig.run(kill_after(MARKER)).unwrap();
    for index in 0..2 {
        reload(&rig, &rig.partition(index));
        trim(&rig, &rig.partition(index));
    }
    rig
}

#[test]
fn an_unknowable_outcome_stops_the_job_until_it_is_accepted() {
    stops_until_accepted(with_unknowable_outcome());
}

#[test]
fn a_seek_writes_the_rows_of_an_accepted_commit_again() {
    let mut rig = with_unknowable_outcome();
    accept_commit(&mut rig);
    rig.seek(40);
    rig.run(Fault::default()).unwrap();
    rig.assert_rows_from(40);
}

/// These cases wait for all older transactions of the coordinator, so they cannot share a broker with other tests.
#[test]
fn orphans_that_the_broker_aborts_by_itself() {
    let broker = Arc::new(Broker::secured());
    aborted_rows_are_read_back(&broker);
    deleted_rows_stop_the_job(&broker);
    the_documented_permissions_suffice(&broker);
}

fn aborted_rows_are_read_back(broker: &Arc<Broker>) {
    let rig = Rig::new(broker, JOB);
    rig.run(kill_after(PARTITION)).unwrap();
    abort_orphan(&rig);
    broker.topic_admin("PUT", &rig.topic, "/unload", "");
    rig.run(Fault::default()).unwrap();
    rig.assert_rows_from(0);
}

fn deleted_rows_stop_the_job(broker: &Arc<Broker>) {
    let rig = Rig::new(broker, JOB);
    rig.run(kill_after(PARTITION)).unwrap();
    (0..2).for_each(|index| reload(&rig, &rig.partition(index)));
    abort_orphan(&rig);
    (0..2).for_each(|index| trim(&rig, &rig.partition(index)));
    stops_until_accepted(rig);
}

fn the_documented_permissions_suffice(broker: &Arc<Broker>) {
    let namespace = broker.create_namespace();
    let grant = |path: &str, actions| broker.admin("POST", &format!("v2/{path}/permissions/job"), actions);
    grant(&format!("namespaces/{namespace}"), r#"["produce", "consume"]"#);
    grant("persistent/pulsar/system/transaction_coordinator_assign", r#"["produce"]"#);
    let producer = || {
        let mut rig = Rig::new(broker, JOB);
        rig.token = Some(broker.token("job", 600));
        rig.marker_namespace = Some(namespace.clone());
        grant(&format!("persistent/{}", rig.topic), r#"["produce"]"#);
        rig
    };
    let rig = producer();
    rig.survives(Fault { on: BOTH, ..Fault::default() });
    assert!(rig.log().contains("grant the role consume on the topic"), "{}", rig.log());

    let rig = producer();
    rig.run(kill_after(BOTH)).unwrap();
    let error = rig.run(Fault::default()).unwrap_err().to_string();
    assert!(error.contains("grant consume on the topic"), "{error}");
    grant(&format!("persistent/{}", rig.topic), r#"["produce", "consume"]"#);
    rig.run(Fault::default()).unwrap();
    rig.assert_rows_from(0);
}

#[test]
fn a_restart_without_the_admin_api_does_not_skip_the_confirmation() {
    let rig = Rig::new(&shared(), JOB);
    rig.run(kill_after(PARTITION)).unwrap();
    let forbidding = HttpProxy::start(|_| Ok(Response::new(403, "text/plain", "forbidden")));
    let sink =
        PulsarSink::<u64>::json(&Pulsar::new(&rig.broker.url(), &forbidding.url()).unwrap(), &rig.topic).unwrap();
    let error = Runtime::new().unwrap().block_on(sink.marker("writer")).unwrap_err().to_string();
    assert!(error.contains("check the admin URL"), "{error}");
    rig.run(Fault::default()).unwrap();
    rig.assert_rows_from(0);
}

/// After the dropped commit, the admin API returns 404 for the next `count` requests whose path has this part.
fn survives_wrong_404s(fault: Fault, part: &'static str, count: u32) {
    let mut rig = Rig::new(&shared(), JOB);
    let admin = rig.broker.admin_url().replace("http://", "").parse().unwrap();
    let broker = Arc::downgrade(&rig.broker);
    let name = format!("{}-", rig.topic.rsplit('/').next().unwrap());
    let requests = Arc::new(AtomicU32::new(0));
    let counted = requests.clone();
    let proxy = HttpProxy::start(move |request| {
        let has_dropped = || broker.upgrade().is_some_and(|broker| broker.dropped_ends(&name) > 0);
        if request.path.contains(part) && has_dropped() && counted.fetch_add(1, SeqCst) < count {
            return Ok(Response::new(404, "text/plain", "no route"));
        }
        request.send(admin)
    });
    rig.admin_url = proxy.url();
    rig.survives(fault);
    assert!(requests.load(SeqCst) > count);
}

#[test]
fn a_wrong_404_confirms_no_commit() {
    survives_wrong_404s(Fault { on: PARTITION, ..Fault::default() }, "/admin/", 6);
}

#[test]
fn a_wrong_404_for_an_entry_loses_no_row() {
    survives_wrong_404s(kill_after(PARTITION), "/entry/", 2);
}

#[test]
fn a_wrong_404_for_the_ledgers_hides_no_commit() {
    survives_wrong_404s(kill_after(MARKER), "/internalStats", 2);
}

#[test]
fn a_true_404_does_not_block_the_confirmation() {
    for deleted in ["-partition-0?force=true", "/partitions?force=true"] {
        let rig = Rig::new(&shared(), JOB);
        rig.run(kill_after(&[])).unwrap();
        let runtime = Runtime::new().unwrap();
        let sink = PulsarSink::<u64>::json(&connect(&rig.broker), &rig.topic).unwrap();
        // A sink checks only once that its topic exists.
        runtime.block_on(sink.marker("other")).unwrap();
        rig.broker.topic_admin("DELETE", &rig.topic, deleted, "");
        wait_for("a marker or a permanent error", || {
            let marker = runtime.block_on(sink.marker("writer"));
            (!matches!(marker, Err(ratified::SinkError::Retry { .. }))).then_some(())
        });
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sink_may_run_without_the_admin_api_but_waits_if_it_loses_access() {
    let broker = Broker::shared();
    for allowed in [0, 1] {
        let admin = broker.admin_url().replace("http://", "").parse().unwrap();
        let requests = Arc::new(AtomicU32::new(0));
        let counted = requests.clone();
        // The first request is the check at startup.
        let proxy = HttpProxy::start(move |request| {
            if request.path.contains("/v3/") && counted.fetch_add(1, SeqCst) >= allowed {
                return Ok(Response::new(401, "text/plain", "expired"));
            }
            request.send(admin)
        });
        let topic = broker.create_topic(0);
        let dir = tempfile::tempdir().unwrap();
        let sink = PulsarSink::json(&Pulsar::new(&broker.url(), &proxy.url()).unwrap(), &topic).unwrap();
        let running = tokio::spawn(write(vec![1], sink.allow_unconfirmed(true), dir.path()).run());
        if allowed == 0 {
            running.await.unwrap().unwrap();
        } else {
            wait_for("retries", || (running.is_finished() || requests.load(SeqCst) > 5).then_some(()));
            assert!(!running.is_finished());
        }
        assert_eq!(broker.count(&topic), u64::from(allowed == 0));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sink_does_not_start_without_the_admin_api() {
    let broker = Broker::shared();
    let forbidding = HttpProxy::start(|_| Ok(Response::new(403, "text/plain", "forbidden")));
    let topic = broker.create_topic(0);
    let dir = tempfile::tempdir().unwrap();
    let sink = |admin_url: &str| PulsarSink::json(&Pulsar::new(&broker.url(), admin_url).unwrap(), &topic).unwrap();
    let error = write(vec![1, 2], sink(&forbidding.url()), dir.path()).run().await.unwrap_err().to_string();
    assert!(error.contains("allow_unconfirmed(true)"), "{error}");
    assert_eq!(broker.count(&topic), 0);
    write(vec![1, 2], sink(&broker.admin_url()), dir.path()).run().await.unwrap();
    assert_eq!(broker.values(&topic), ["1", "2"]);
}
