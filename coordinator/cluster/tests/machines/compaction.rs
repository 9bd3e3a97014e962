use std::collections::BTreeMap;

use bytes::Bytes;
use proptest::{collection::vec, prelude::*};
use ratified_cluster::{
    Seq,
    compaction::CompactionThresholds,
    etcd::{Op, Txn},
    limits::{MAX_COMPACTION_TXN_BYTES, MAX_TXN_OPERATIONS},
    machine::{Machine, MachineError, Progress},
    schema::{Batch, Change},
};
use ratified_etcd_model::Etcd;

use crate::support::{append, batch, compact, keys, load, owned_partition, partition, take_over};

fn entries(etcd: &Etcd) -> Vec<Seq> {
    let log = etcd.range(&keys().log(partition(0)));
    log.iter().map(|(key, _)| keys().parse_entry(partition(0), key).unwrap()).collect()
}

fn map(etcd: &Etcd) -> Vec<Bytes> {
    etcd.range(&keys().map(partition(0))).into_iter().map(|(key, _)| key).collect()
}

#[test]
fn a_fold_brings_what_is_last_into_the_map_and_leaves_the_newest_batch_in_the_log() {
    let (mut etcd, hold, mut log) = owned_partition();
    append(&mut etcd, &hold, &mut log, batch(1, &["ma=1", "ca/1=x", "ca/2=x", "cb/1=x", "pa/1=x"]));
    append(&mut etcd, &hold, &mut log, batch(2, &["ma=2", "ca/1", "ca/3=y"]));
    compact(&mut etcd, &hold, &mut log);
    assert_eq!(entries(&etcd), [Seq(2)]);
    assert_eq!(map(&etcd), ["r/map/00/\0a", "r/map/00/\0b", "r/map/00/ma", "r/map/00/pa/1"]);
    let expected = ["ca/2=x", "ca/3=y", "cb/1=x", "ma=2", "pa/1=x"];
    assert_eq!(load(&mut etcd, &hold).unwrap().1, expected);
    assert!(log.start_compaction(hold.clone()).is_none(), "all is folded");
    append(&mut etcd, &hold, &mut log, batch(3, &["ca/2", "ca/3", "cb/1=z", "pa/1"]));
    compact(&mut etcd, &hold, &mut log);
    assert_eq!(load(&mut etcd, &hold).unwrap().1, ["cb/1=z", "ma=2"]);
    assert!(etcd.get(b"r/map/00/\0a").is_none(), "an empty cell is removed");
}

#[test]
fn what_began_and_ended_since_the_last_fold_is_not_removed_from_the_map() {
    let (mut etcd, hold, mut log) = owned_partition();
    append(&mut etcd, &hold, &mut log, batch(1, &["pa/1=x", "pa/2=x", "pa/3=x"]));
    append(&mut etcd, &hold, &mut log, batch(2, &["pa/1"]));
    let changed = |op: &Op| match op {
        Op::Put { key, .. } => key.clone(),
        other => panic!("nothing is removed or read: {other:?}"),
    };
    let Txn { then, .. } = log.start_compaction(hold.clone()).unwrap().command();
    assert_eq!(then.iter().map(changed).collect::<Vec<_>>(), ["r/map/00/pa/2", "r/map/00/pa/3", "r/fold/00"]);
    compact(&mut etcd, &hold, &mut log);
    append(&mut etcd, &hold, &mut log, batch(3, &["pa/2"]));
    compact(&mut etcd, &hold, &mut log);
    assert_eq!(map(&etcd), ["r/map/00/pa/3"], "this one was there");
    append(&mut etcd, &hold, &mut log, batch(4, &["pa/3"]));
    let heir = take_over(&mut etcd, 2);
    let mut log = load(&mut etcd, &heir).unwrap().0;
    compact(&mut etcd, &heir, &mut log);
    assert_eq!(map(&etcd), Vec::<Bytes>::new(), "an heir knows what is there");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    /// Records are written and removed, folds end or die half-way, owners follow each other.
    #[test]
    fn whoever_reads_a_partition_reads_what_was_written_last(steps in vec((0..9_u8, 0..5_usize, 0..3_u8), 1..60)) {
        let (mut etcd, mut hold, mut log) = owned_partition();
        let (mut number, mut owner, mut expected) = (0, 1, BTreeMap::new());
        for (what, key, value) in steps {
            let folding = log.start_compaction(hold.clone()).filter(|_| what > 5);
            match (what, folding) {
                (0..=5, _) => {
                    let key = ["ca/1", "ca/2", "ma", "pa/1", "pa/2"][key];
                    let text = if value == 0 { key.to_owned() } else { format!("{key}={value}") };
                    number += 1;
                    append(&mut etcd, &hold, &mut log, batch(number, &[&text]));
                    if value == 0 { expected.remove(key) } else { expected.insert(key, text) };
                }
                (6..=7, Some(folding)) => log.finish_compaction(etcd.run(folding).unwrap()),
                (6..=7, None) => {}
                (_, folding) => {
                    if let Some(mut folding) = folding {
                        for _ in 0..=value {
                            let answer = etcd.txn(&folding.command()).unwrap();
                            if let Progress::Done(_) = folding.answer(answer).unwrap() {
                                break;
                            }
                        }
                    }
                    owner += 1;
                    hold = take_over(&mut etcd, owner);
                    log = load(&mut etcd, &hold).unwrap().0;
                }
            }
            let read = load(&mut etcd, &hold).unwrap().1;
            prop_assert_eq!(read, expected.values().cloned().collect::<Vec<_>>());
        }
    }
}

#[test]
fn what_is_appended_while_a_fold_is_under_way_stays_in_the_log() {
    let (mut etcd, hold, mut log) = owned_partition();
    append(&mut etcd, &hold, &mut log, batch(1, &["ma=1"]));
    append(&mut etcd, &hold, &mut log, batch(2, &["mb=1"]));
    let folding = log.start_compaction(hold.clone()).unwrap();
    append(&mut etcd, &hold, &mut log, batch(3, &["ma=3", "mb"]));
    log.finish_compaction(etcd.run(folding).unwrap());
    assert_eq!((entries(&etcd), log.uncompacted_bytes()), (vec![Seq(2), Seq(3)], 5));
    assert_eq!(load(&mut etcd, &hold).unwrap().1, ["ma=3"]);
}

/// Whenever a fold dies, another owner reads the same; and no write of it lands late.
#[test]
fn a_fold_may_die_anywhere() {
    let (mut etcd, hold, mut log) = owned_partition();
    for n in 1..=60 {
        let text = [format!("ca{n}/1={n}"), format!("ma={n}"), format!("pa{n}={n}")];
        append(&mut etcd, &hold, &mut log, batch(n, &text.each_ref().map(String::as_str)));
    }
    let expected = load(&mut etcd, &hold).unwrap().1;
    let mut folding = log.start_compaction(hold.clone()).unwrap();
    let mut sent = Vec::new();
    loop {
        let mut died = etcd.clone();
        let new = take_over(&mut died, 2);
        let (mut its, records) = load(&mut died, &new).unwrap();
        assert_eq!(records, expected);
        append(&mut died, &new, &mut its, batch(61, &["ma=new", "ca1/1=new"]));
        compact(&mut died, &new, &mut its);
        let after = load(&mut died, &new).unwrap().1;
        for late in &sent {
            let _ = died.txn(late);
        }
        assert_eq!(load(&mut died, &new).unwrap().1, after);
        let txn = folding.command();
        let answer = etcd.txn(&txn).unwrap();
        sent.push(txn);
        if let Progress::Done(folded) = folding.answer(answer).unwrap() {
            log.finish_compaction(folded);
            break;
        }
    }
    assert_eq!(sent.len(), 5, "two reads of cells, two writes, the cut");
    assert_eq!(load(&mut etcd, &hold).unwrap().1, expected);
    // Nor does a late one land on what the same owner has folded since.
    append(&mut etcd, &hold, &mut log, batch(61, &["ma=new", "ca1/1=new"]));
    compact(&mut etcd, &hold, &mut log);
    let after = load(&mut etcd, &hold).unwrap().1;
    for late in &sent {
        assert!(late.compares.is_empty() || !etcd.txn(late).unwrap().succeeded);
    }
    assert_eq!(load(&mut etcd, &hold).unwrap().1, after);
}

#[test]
fn a_write_of_a_fold_whose_answer_was_lost_is_found_to_have_landed() {
    let (mut etcd, hold, mut log) = owned_partition();
    append(&mut etcd, &hold, &mut log, batch(1, &["ma=1", "ca/1=1"]));
    let mut folding = log.start_compaction(hold).unwrap();
    let mut writes = 0;
    loop {
        let txn = folding.command();
        let first = etcd.txn(&txn).unwrap();
        let second = etcd.txn(&txn).unwrap();
        writes += u32::from(first != second);
        if let Progress::Done(folded) = folding.answer(second).unwrap() {
            log.finish_compaction(folded);
            break;
        }
    }
    assert_eq!((writes, log.uncompacted_bytes()), (2, 0));
}

#[test]
fn an_owner_that_was_overtaken_folds_nothing() {
    let (mut etcd, old, mut log) = owned_partition();
    append(&mut etcd, &old, &mut log, batch(1, &["ma=1"]));
    let folding = log.start_compaction(old).unwrap();
    take_over(&mut etcd, 2);
    let before = etcd.clone();
    assert!(matches!(etcd.run(folding), Err(MachineError::Lost { .. })));
    assert_eq!(etcd, before);
}

#[test]
fn what_a_fold_writes_at_once_is_bounded() {
    let (mut etcd, hold, mut log) = owned_partition();
    let value = "x".repeat(3000);
    let mut changes = BTreeMap::new();
    for n in 0..400 {
        changes.insert(format!("ca{n}/1"), value.clone());
        changes.insert(format!("pb{n}/1"), "small".to_owned());
    }
    let change = |(key, value): (String, String)| Change { key: key.into(), value: Some(value.into()) };
    let large = Batch { number: 1, changes: changes.into_iter().map(change).collect() };
    let appended = etcd.run(log.append(hold.clone(), large, 1 << 20).unwrap()).unwrap();
    log.finish_append(appended);
    let mut folding = log.start_compaction(hold).unwrap();
    let (mut most, mut writes) = ((0, 0), 0);
    loop {
        let Txn { then, .. } = folding.command();
        if then.iter().any(|op| !matches!(op, Op::Range { .. })) {
            most = (most.0.max(then.len()), most.1.max(then.iter().map(Op::bytes).sum()));
            writes += 1;
        }
        let answer = etcd.txn(&folding.command()).unwrap();
        if let Progress::Done(_) = folding.answer(answer).unwrap() {
            break;
        }
    }
    assert_eq!(most.0, MAX_TXN_OPERATIONS);
    assert!(most.1 <= MAX_COMPACTION_TXN_BYTES + 100, "{most:?}");
    assert_eq!(writes, 10, "800 records, 99 at once, and the cut");
}

#[test]
fn a_log_is_folded_when_it_is_long_and_waited_for_when_it_is_four_times_that() {
    let (mut etcd, hold, mut log) = owned_partition();
    let (bytes, entries) =
        (CompactionThresholds { bytes: 10, entries: 1000 }, CompactionThresholds { bytes: 1000, entries: 3 });
    let mut seen = Vec::new();
    for n in 1..=12 {
        append(&mut etcd, &hold, &mut log, batch(n, &["m=123"]));
        let (wants, waits) = (
            [&bytes, &entries].map(|l| log.needs_compaction(l)),
            [&bytes, &entries].map(|l| log.must_wait_for_compaction(l)),
        );
        seen.push([wants[0], waits[0], wants[1], waits[1]]);
    }
    let first = [0, 1, 2, 3].map(|which| seen.iter().position(|is| is[which]).map(|at| at + 1));
    // Of 4 bytes each; and the entry that the log began with counts.
    assert_eq!(first, [Some(3), Some(10), Some(2), Some(11)]);
}
