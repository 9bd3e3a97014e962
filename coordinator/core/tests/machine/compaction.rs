//! Tests compaction (`Sweep::Compaction`), and the limits that apply while the store is low on space.
//!
//! A compaction *round* writes every record again, one page of records per step, so that a log store can delete its
//! older files. The writes since the start of a round must therefore add up to the whole state, even if requests run in
//! between.
//!
//! A `Driver` (`support/mod.rs`) runs the coordinator's state machine with a manual clock and a disk in memory.
//! `Driver::opened()` starts with one client, `c`, at epoch 1. A client is a named writer, like Kafka's transactional
//! id, and `begin("c", 1, ..)` begins its transaction 1. `call` runs a request and makes its changes durable.
//!
//! Some tests take the stages of `call` one by one: `submit` runs the request in memory, `seal` ends the batch of
//! writes, and `sync` makes that batch durable.

use std::collections::BTreeMap;

use ratified_core::{Effect, Input, Key, Limits, Request, Sweep, Write};
use ratified_protocol::Outcome::{Aborted, Committed};
use serde_json::json;

use crate::support::{Disk, Driver, abort, ack, begin, commit, epoch, forget, open, open_with, prepare, retire};

/// Runs one step of compaction. Returns whether the round has more to do.
fn compact_one_page(driver: &mut Driver) -> bool {
    let revision = driver.machine.revision();
    let effects = driver.step(Input::Sweep(Sweep::Compaction));
    assert_eq!(driver.machine.revision(), revision, "compaction changes no value");
    match effects.as_slice() {
        [] => false,
        [Effect::SweepAgain(Sweep::Compaction)] => true,
        other => panic!("unexpected effects: {other:?}"),
    }
}

/// Applies writes to the disk. A deleted key may be absent, because `disk` lacks the writes from before the round.
fn apply(disk: &mut Disk, writes: Vec<Write>) {
    for write in writes {
        match write {
            Write::Put(record) => drop(disk.insert(record.key(), record)),
            Write::Delete(key) => drop(disk.remove(&key)),
        }
    }
}

fn all_records(driver: &Driver) -> Disk {
    driver.machine.records().into_iter().map(|record| (record.key(), record)).collect()
}

/// Builds a state with records of every kind:
///
/// - Client `c` has transaction 1 COMMITTING with one of two acks, 2 COMMITTED, 3 ABORTED and 4 OPEN. Transactions 1
///   and 2 have payloads.
/// - Client `a` is empty. An operator has forgotten client `b`, so only a tombstone remains.
/// - An operator has retired participants `y` and `z`. Each of the three operator actions has an audit record.
fn with_every_record_kind() -> Driver {
    let mut driver = Driver::opened();
    driver.call(begin("c", 1, &json!({"epoch": 1, "participants": ["p", "q"]})));
    driver.call(prepare("c", 1, &json!({"epoch": 1, "payload": "AAAA"})));
    driver.call(commit("c", 1, &epoch(1)));
    driver.call(ack("c", 1, "p", Committed));
    driver.call(begin("c", 2, &epoch(1)));
    driver.call(prepare("c", 2, &json!({"epoch": 1, "payload": "AAAA"})));
    driver.call(commit("c", 2, &epoch(1)));
    driver.call(begin("c", 3, &epoch(1)));
    driver.call(abort("c", 3, &epoch(1)));
    driver.call(begin("c", 4, &epoch(1)));
    driver.call(open("a", 1));
    driver.call(open("b", 1));
    driver.call(forget("b"));
    driver.call(retire("z"));
    driver.call(retire("y"));
    driver
}

#[test]
fn round_writes_every_record_unchanged() {
    let mut driver = with_every_record_kind();
    let mut count_by_kind: BTreeMap<_, usize> = BTreeMap::new();
    for key in all_records(&driver).keys() {
        let kind = match key {
            Key::Client(_) => "client",
            Key::Transaction(..) => "transaction",
            Key::Ack(..) => "ack",
            Key::Payload(..) => "payload",
            Key::Outcome(..) => "outcome",
            Key::Participant(_) => "participant",
            Key::Audit(_) => "audit",
        };
        *count_by_kind.entry(kind).or_default() += 1;
    }
    let expected = [
        ("ack", 1),
        ("audit", 3),
        ("client", 3),
        ("outcome", 2),
        ("participant", 2),
        ("payload", 2),
        ("transaction", 2),
    ];
    assert_eq!(count_by_kind, expected.into());
    // All records fit in one page. The second iteration shows that a new round starts from the beginning.
    for _ in 0..2 {
        assert!(!compact_one_page(&mut driver));
        let mut written = Disk::new();
        apply(&mut written, driver.seal());
        driver.sync();
        assert_eq!(written, all_records(&driver));
    }
}

#[test]
fn page_is_bounded_and_the_next_one_continues_the_round() {
    let mut driver = Driver::new(Limits::default());
    for n in 0..300 {
        // Create a client, which adds one record. A page holds 256 records by default.
        driver.call(open_with(&format!("client-{n:03}"), 1, true));
    }
    let mut page_sizes = Vec::new();
    let mut written = Disk::new();
    loop {
        let has_more = compact_one_page(&mut driver);
        let writes = driver.seal();
        driver.sync();
        page_sizes.push(writes.len());
        apply(&mut written, writes);
        if !has_more {
            break;
        }
    }
    assert_eq!(page_sizes, [256, 44]);
    assert_eq!(written, all_records(&driver));
}

/// The round has two pages, and the second starts at about `client-256`. The requests change clients in both pages.
#[test]
fn requests_during_a_round_neither_lose_nor_revive_records() {
    let requests: Vec<fn() -> Request> = vec![
        || begin("client-100", 7, &json!({"epoch": 1, "participants": ["p"]})),
        || begin("client-290", 7, &epoch(1)),
        || commit("client-100", 7, &epoch(1)),
        || ack("client-100", 7, "p", Committed),
        || abort("client-290", 7, &epoch(1)),
        || ack("client-100", 7, "p", Aborted),
        || forget("client-280"),
        || forget("client-050"),
        || open_with("client-000a", 1, true),
        || open_with("client-299a", 1, true),
        || retire("p"),
    ];
    for requests_before_round in [0, 1, 2, 3, 7] {
        let mut driver = Driver::new(Limits::default());
        for n in 0..300 {
            driver.call(open_with(&format!("client-{n:03}"), 1, true));
        }
        for request in requests.iter().take(requests_before_round) {
            driver.call(request());
        }
        let mut written = Disk::new();
        let mut remaining = requests.iter().skip(requests_before_round);
        loop {
            let has_more = compact_one_page(&mut driver);
            // One request shares the page's batch.
            if let Some(request) = remaining.next() {
                driver.submit(request());
            }
            apply(&mut written, driver.seal());
            driver.sync();
            if !has_more {
                break;
            }
            // Another request gets a batch of its own, between two pages.
            if let Some(request) = remaining.next() {
                driver.submit(request());
                apply(&mut written, driver.seal());
                driver.sync();
            }
        }
        assert_eq!(written, all_records(&driver), "{requests_before_round} requests before the round");
    }
}

/// A commit does not write its transaction's payload again, because `prepare` has stored it. Suppose that the
/// transaction commits before the round reaches it. The payload then belongs to the client's last commit, and the round
/// must still write it.
#[test]
fn payload_of_a_transaction_that_commits_during_a_round_is_written() {
    for commit_step in 0..12 {
        for committed_txn in [1, 2, 3] {
            let mut driver = Driver::opened_with(Limits { page: 1, ..Limits::default() });
            for n in 1..=3 {
                driver.call(begin("c", n, &epoch(1)));
                driver.call(prepare("c", n, &json!({"epoch": 1, "payload": "AAAA"})));
            }
            // Give the client a last commit before the round starts. The other two transactions stay PREPARED.
            let earlier_commit = if committed_txn == 1 { 2 } else { 1 };
            driver.call(commit("c", earlier_commit, &epoch(1)));
            let mut written = Disk::new();
            for step in 0.. {
                if step == commit_step {
                    driver.submit(commit("c", committed_txn, &epoch(1)));
                }
                let has_more = compact_one_page(&mut driver);
                apply(&mut written, driver.seal());
                driver.sync();
                if !has_more {
                    break;
                }
            }
            assert_eq!(written, all_records(&driver), "transaction {committed_txn} committed at step {commit_step}");
        }
    }
}

#[test]
fn store_low_on_space_rejects_new_work_but_finishes_existing_transactions() {
    let mut driver = with_every_record_kind();
    driver.machine.set_low_on_space(true);
    let status_and_code = |driver: &mut Driver, request: Request| {
        let response = driver.call(request);
        (response.status, response.body["code"].as_str().map(str::to_owned))
    };
    let overloaded = (429, Some("OVERLOADED".to_owned()));
    assert_eq!(status_and_code(&mut driver, begin("c", 9, &epoch(1))), overloaded);
    assert_eq!(status_and_code(&mut driver, open("new", 1)), overloaded);
    assert_eq!(
        status_and_code(&mut driver, open("b", 2)),
        overloaded,
        "reviving a forgotten client counts as a new client"
    );
    assert_eq!(driver.call(begin("c", 4, &epoch(1))).status, 200, "a retried begin succeeds");
    assert_eq!(driver.call(open("c", 1)).status, 200);
    assert_eq!(driver.call(commit("c", 4, &epoch(1))).status, 200);
    assert_eq!(driver.call(ack("c", 1, "q", Committed)).status, 200);
    assert_eq!(driver.call(open("c", 2)).status, 200, "a new owner can take over to finish the remaining transactions");
    driver.machine.set_low_on_space(false);
    assert_eq!(driver.call(begin("c", 9, &epoch(2))).status, 201);
}
