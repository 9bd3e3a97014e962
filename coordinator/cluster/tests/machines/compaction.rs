//! Log compaction: it copies the latest value of each record from a partition's log to a range of etcd keys, the *map*,
//! and then truncates the log.
//!
//! `batch(2, &["ma=2", "ca/1"])` is batch number 2, which sets the record `ma` to 2 and deletes the record `ca/1`.
//! `load` reads the partition back, and returns its log and its records.
//!
//! A record can belong to a client, which is a named writer. In these tests, the first letter of a record's key
//! determines where the map stores it. `r` is the cluster's key prefix, and `00` is the partition.
//!
//! - `ma` belongs to no client, and has its own etcd key, `r/map/00/ma`.
//! - `pa/1` belongs to client `a`, and has its own etcd key, `r/map/00/pa/1`.
//! - `ca/1` and `ca/2` belong to client `a`, and share one etcd value, the client's *cell*, at `r/map/00/\0a`.

use std::collections::BTreeMap;

use bytes::Bytes;
use proptest::{collection::vec, prelude::*};
use ratified_cluster::{
    compaction::CompactionThresholds,
    etcd::{Op, Txn},
    limits::{MAX_COMPACTION_TXN_BYTES, MAX_TXN_OPERATIONS},
    machine::{Machine, MachineError, Progress},
    schema::{Batch, Change, Seq},
};
use ratified_etcd_model::Etcd;

use crate::support::{append, batch, compact, keys, load, owned_partition, partition, take_over};

/// Returns the positions of the entries in partition 0's log.
fn log_positions(etcd: &Etcd) -> Vec<Seq> {
    let log = etcd.range(&keys().log(partition(0)));
    log.iter().map(|(key, _)| keys().parse_entry(partition(0), key).unwrap()).collect()
}

/// Returns the etcd keys of partition 0's map.
fn map_keys(etcd: &Etcd) -> Vec<Bytes> {
    etcd.range(&keys().map(partition(0))).into_iter().map(|(key, _)| key).collect()
}

#[test]
fn compaction_writes_the_latest_values_to_the_map_and_keeps_the_newest_batch() {
    let (mut etcd, token, mut log) = owned_partition();
    append(&mut etcd, &token, &mut log, batch(1, &["ma=1", "ca/1=x", "ca/2=x", "cb/1=x", "pa/1=x"]));
    append(&mut etcd, &token, &mut log, batch(2, &["ma=2", "ca/1", "ca/3=y"]));
    compact(&mut etcd, &token, &mut log);
    // Only the entry of batch 2 remains in the log. The map has the cells of clients `a` and `b`, and two other keys.
    assert_eq!(log_positions(&etcd), [Seq(2)]);
    assert_eq!(map_keys(&etcd), ["r/map/00/\0a", "r/map/00/\0b", "r/map/00/ma", "r/map/00/pa/1"]);
    // A load returns the latest values, without the deleted `ca/1`.
    let expected = ["ca/2=x", "ca/3=y", "cb/1=x", "ma=2", "pa/1=x"];
    assert_eq!(load(&mut etcd, &token).unwrap().1, expected);
    assert!(log.start_compaction(token.clone()).is_none(), "every batch is already compacted");
    // Delete all remaining records of client `a`, update the cell of client `b`, and compact again.
    append(&mut etcd, &token, &mut log, batch(3, &["ca/2", "ca/3", "cb/1=z", "pa/1"]));
    compact(&mut etcd, &token, &mut log);
    assert_eq!(load(&mut etcd, &token).unwrap().1, ["cb/1=z", "ma=2"]);
    assert!(etcd.get(b"r/map/00/\0a").is_none(), "an empty cell must be deleted");
}

#[test]
fn compaction_deletes_a_record_only_if_it_reached_the_map() {
    let (mut etcd, token, mut log) = owned_partition();
    append(&mut etcd, &token, &mut log, batch(1, &["pa/1=x", "pa/2=x", "pa/3=x"]));
    append(&mut etcd, &token, &mut log, batch(2, &["pa/1"]));
    // `pa/1` was deleted before any compaction, so the first write must not mention it. It only puts the other two
    // records, and `r/fold/00`, a counter that every compaction write increments.
    let put_key = |op: &Op| match op {
        Op::Put { key, .. } => key.clone(),
        other => panic!("the compaction must only put keys: {other:?}"),
    };
    let Txn { then, .. } = log.start_compaction(token.clone()).unwrap().command();
    assert_eq!(then.iter().map(put_key).collect::<Vec<_>>(), ["r/map/00/pa/2", "r/map/00/pa/3", "r/fold/00"]);
    compact(&mut etcd, &token, &mut log);
    // Delete a record that is now in the map, and compact again.
    append(&mut etcd, &token, &mut log, batch(3, &["pa/2"]));
    compact(&mut etcd, &token, &mut log);
    assert_eq!(map_keys(&etcd), ["r/map/00/pa/3"], "`pa/2` was in the map, so it must be deleted");
    // Delete the last record, and leave its compaction to node 2, which takes the partition over.
    append(&mut etcd, &token, &mut log, batch(4, &["pa/3"]));
    let new_token = take_over(&mut etcd, 2);
    let mut log = load(&mut etcd, &new_token).unwrap().0;
    compact(&mut etcd, &new_token, &mut log);
    assert_eq!(map_keys(&etcd), Vec::<Bytes>::new(), "a new owner must know which keys the map has");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    /// Each step writes or deletes a record (actions 0 to 5), runs a compaction (6 and 7), or interrupts a compaction
    /// with a takeover (8). A step is `(action, index of the key, value)`, and the value 0 deletes the record.
    #[test]
    fn load_always_returns_the_latest_written_values(steps in vec((0..9_u8, 0..5_usize, 0..3_u8), 1..60)) {
        let (mut etcd, mut token, mut log) = owned_partition();
        let mut batch_number = 0;
        let mut owner = 1;
        let mut expected = BTreeMap::new();
        for (action, key, value) in steps {
            // This is `None` if the action needs no compaction, or if there is nothing to compact.
            let compaction = log.start_compaction(token.clone()).filter(|_| action > 5);
            match (action, compaction) {
                (0..=5, _) => {
                    let key = ["ca/1", "ca/2", "ma", "pa/1", "pa/2"][key];
                    let text = if value == 0 { key.to_owned() } else { format!("{key}={value}") };
                    batch_number += 1;
                    append(&mut etcd, &token, &mut log, batch(batch_number, &[&text]));
                    if value == 0 {
                        expected.remove(key);
                    } else {
                        expected.insert(key, text);
                    }
                }
                (6..=7, Some(compaction)) => log.finish_compaction(etcd.run(compaction).unwrap()),
                (6..=7, None) => {}
                (_, compaction) => {
                    // Here `value` sets how far the compaction gets before the takeover: at most `value + 1`
                    // transactions.
                    if let Some(mut compaction) = compaction {
                        for _ in 0..=value {
                            let response = etcd.txn(&compaction.command()).unwrap();
                            if let Progress::Done(_) = compaction.handle_response(response).unwrap() {
                                break;
                            }
                        }
                    }
                    owner += 1;
                    token = take_over(&mut etcd, owner);
                    log = load(&mut etcd, &token).unwrap().0;
                }
            }
            // After every step, a load must return exactly the records of the model, `expected`.
            let records = load(&mut etcd, &token).unwrap().1;
            prop_assert_eq!(records, expected.values().cloned().collect::<Vec<_>>());
        }
    }
}

#[test]
fn batch_appended_during_a_compaction_stays_in_the_log() {
    let (mut etcd, token, mut log) = owned_partition();
    append(&mut etcd, &token, &mut log, batch(1, &["ma=1"]));
    append(&mut etcd, &token, &mut log, batch(2, &["mb=1"]));
    // The compaction covers batches 1 and 2. Batch 3 is appended after it starts, and before it finishes.
    let compaction = log.start_compaction(token.clone()).unwrap();
    append(&mut etcd, &token, &mut log, batch(3, &["ma=3", "mb"]));
    log.finish_compaction(etcd.run(compaction).unwrap());
    // Only batch 3 is uncompacted. Its keys and values, `ma`, `3` and `mb`, have 5 bytes.
    // The log also keeps batch 2, because a compaction never deletes the newest batch that it covers.
    assert_eq!((log_positions(&etcd), log.uncompacted_bytes()), (vec![Seq(2), Seq(3)], 5));
    assert_eq!(load(&mut etcd, &token).unwrap().1, ["ma=3"]);
}

/// After each step, a new owner takes over a copy of etcd. It must load the same records, and delayed duplicates of the
/// old owner's writes must have no effect.
#[test]
fn compaction_can_be_interrupted_at_any_step() {
    let (mut etcd, token, mut log) = owned_partition();
    // Write 60 cells and 61 other keys. A compaction reads 32 cells at once and writes 99 keys at once, so it needs two
    // reads and two writes.
    for n in 1..=60 {
        let text = [format!("ca{n}/1={n}"), format!("ma={n}"), format!("pa{n}={n}")];
        append(&mut etcd, &token, &mut log, batch(n, &text.each_ref().map(String::as_str)));
    }
    let expected = load(&mut etcd, &token).unwrap().1;
    let mut compaction = log.start_compaction(token.clone()).unwrap();
    let mut sent = Vec::new();
    loop {
        // In a copy of etcd, interrupt the compaction here. The new owner must load every record.
        let mut copy = etcd.clone();
        let new_token = take_over(&mut copy, 2);
        let (mut new_log, records) = load(&mut copy, &new_token).unwrap();
        assert_eq!(records, expected);
        // The new owner changes two records and compacts. Then the old owner's transactions arrive again, and must not
        // revert them.
        append(&mut copy, &new_token, &mut new_log, batch(61, &["ma=new", "ca1/1=new"]));
        compact(&mut copy, &new_token, &mut new_log);
        let after = load(&mut copy, &new_token).unwrap().1;
        for delayed in &sent {
            let _ = copy.txn(delayed);
        }
        assert_eq!(load(&mut copy, &new_token).unwrap().1, after);
        // In the original etcd, let the compaction take its next step.
        let txn = compaction.command();
        let response = etcd.txn(&txn).unwrap();
        sent.push(txn);
        if let Progress::Done(finished) = compaction.handle_response(response).unwrap() {
            log.finish_compaction(finished);
            break;
        }
    }
    assert_eq!(sent.len(), 5, "expected two reads of cells, two writes and the truncation");
    assert_eq!(load(&mut etcd, &token).unwrap().1, expected);
    // Delayed writes must also fail if the owner has not changed. Each is conditional on the counter of compaction
    // writes, which has moved on. The transactions without conditions (`compares`) are reads, and are skipped.
    append(&mut etcd, &token, &mut log, batch(61, &["ma=new", "ca1/1=new"]));
    compact(&mut etcd, &token, &mut log);
    let after = load(&mut etcd, &token).unwrap().1;
    for delayed in &sent {
        assert!(delayed.compares.is_empty() || !etcd.txn(delayed).unwrap().succeeded);
    }
    assert_eq!(load(&mut etcd, &token).unwrap().1, after);
}

#[test]
fn retried_compaction_write_succeeds_if_the_first_attempt_was_applied() {
    let (mut etcd, token, mut log) = owned_partition();
    append(&mut etcd, &token, &mut log, batch(1, &["ma=1", "ca/1=1"]));
    let mut compaction = log.start_compaction(token).unwrap();
    let mut writes = 0;
    loop {
        let txn = compaction.command();
        // Imitate a lost response: send each transaction twice, and use only the second response. The second attempt of
        // a write fails its condition, so differing responses identify a write.
        let first = etcd.txn(&txn).unwrap();
        let second = etcd.txn(&txn).unwrap();
        if first != second {
            writes += 1;
        }
        if let Progress::Done(finished) = compaction.handle_response(second).unwrap() {
            log.finish_compaction(finished);
            break;
        }
    }
    // The compaction finished although both its writes, to the map and the truncation, were retried.
    assert_eq!((writes, log.uncompacted_bytes()), (2, 0));
}

#[test]
fn compaction_of_a_fenced_owner_changes_nothing() {
    let (mut etcd, old_token, mut log) = owned_partition();
    append(&mut etcd, &old_token, &mut log, batch(1, &["ma=1"]));
    let compaction = log.start_compaction(old_token).unwrap();
    take_over(&mut etcd, 2);
    let before = etcd.clone();
    // `Lost` means that the partition has another owner.
    assert!(matches!(etcd.run(compaction), Err(MachineError::Lost { .. })));
    assert_eq!(etcd, before);
}

#[test]
fn compaction_writes_stay_within_the_transaction_limits() {
    let (mut etcd, token, mut log) = owned_partition();
    // Append 400 large records that each get a cell, and 400 small ones that each get their own key.
    let value = "x".repeat(3000);
    let mut changes = BTreeMap::new();
    for n in 0..400 {
        changes.insert(format!("ca{n}/1"), value.clone());
        changes.insert(format!("pb{n}/1"), "small".to_owned());
    }
    let change = |(key, value): (String, String)| Change { key: key.into(), value: Some(value.into()) };
    let large = Batch { number: 1, changes: changes.into_iter().map(change).collect() };
    let appended = etcd.run(log.append(token.clone(), large, 1 << 20).unwrap()).unwrap();
    log.finish_append(appended);
    let mut compaction = log.start_compaction(token).unwrap();
    // Run the compaction, and measure each transaction that writes.
    let mut max_operations = 0;
    let mut max_bytes = 0;
    let mut writes = 0;
    loop {
        let Txn { then, .. } = compaction.command();
        if then.iter().any(|op| !matches!(op, Op::Range { .. })) {
            max_operations = then.len().max(max_operations);
            max_bytes = then.iter().map(Op::bytes).sum::<usize>().max(max_bytes);
            writes += 1;
        }
        let response = etcd.txn(&compaction.command()).unwrap();
        if let Progress::Done(_) = compaction.handle_response(response).unwrap() {
            break;
        }
    }
    // A full write has 99 keys of the map, and the update of the compaction count.
    assert_eq!(max_operations, MAX_TXN_OPERATIONS);
    // The extra 100 bytes allow for the update of the compaction count.
    assert!(max_bytes <= MAX_COMPACTION_TXN_BYTES + 100, "a write had {max_bytes} bytes");
    assert_eq!(writes, 10, "expected 800 records in writes of 99, and the truncation");
}

#[test]
fn compaction_starts_at_a_threshold_and_appends_wait_at_four_times_that() {
    let (mut etcd, token, mut log) = owned_partition();
    let by_bytes = CompactionThresholds { bytes: 10, entries: 1000 };
    let by_entries = CompactionThresholds { bytes: 1000, entries: 3 };
    // After each append, record for both thresholds whether a compaction is due, and whether appends must wait.
    let mut conditions = Vec::new();
    for n in 1..=12 {
        append(&mut etcd, &token, &mut log, batch(n, &["m=123"]));
        conditions.push([
            log.needs_compaction(&by_bytes),
            log.must_wait_for_compaction(&by_bytes),
            log.needs_compaction(&by_entries),
            log.must_wait_for_compaction(&by_entries),
        ]);
    }
    let appends_until_true =
        [0, 1, 2, 3].map(|column| conditions.iter().position(|row| row[column]).map(|index| index + 1));
    // Each batch has 4 bytes, so 3 appends reach 10 bytes, and 10 appends reach 40 bytes. The log starts with one empty
    // entry, so 2 appends reach 3 entries, and 11 appends reach 12 entries.
    assert_eq!(appends_until_true, [Some(3), Some(10), Some(2), Some(11)]);
}
