use std::time::Duration;

use bytes::Bytes;
use ratified_cluster::{
    Log, Partitions, Seq,
    etcd::Op,
    log::LoadPartition,
    machine::{Driver, Machine, MachineError, NextAction, Progress},
    ownership::FencingToken,
    schema::{Entry, Part},
};
use ratified_etcd_model::Etcd;

use crate::support::{
    LAYOUT, append, batch, bootstrapped_etcd, claim, compact, join, keys, load, member, owned_partition, partition,
    take_over,
};

/// A partition whose map has so many records, and its log so many entries.
fn filled(records: usize, entries: u64) -> (Etcd, FencingToken, Log) {
    let (mut etcd, hold, mut log) = owned_partition();
    let records: Vec<_> = (0..records).map(|n| format!("m{n:04}={n}")).collect();
    let texts: Vec<_> = records.iter().map(String::as_str).collect();
    append(&mut etcd, &hold, &mut log, batch(1, &texts));
    compact(&mut etcd, &hold, &mut log);
    for n in 2..=entries {
        append(&mut etcd, &hold, &mut log, batch(n, &[&format!("n{n:03}={n}")]));
    }
    (etcd, hold, log)
}

/// How many answers a load takes while etcd forgets its history after each, and how many records it reads.
fn load_while_compacted(mut etcd: Etcd, hold: FencingToken) -> Option<(usize, usize)> {
    let mut exchange = Driver::new(LoadPartition::new(hold, Partitions::ONE, LAYOUT), Duration::ZERO);
    (1..=20).find_map(|asked| {
        let txn = exchange.command(Duration::ZERO, etcd.revision());
        let answer = etcd.txn(&txn);
        etcd.set("other".into(), Some("1".into()));
        etcd.compact(etcd.revision());
        match exchange.handle_response(Duration::ZERO, answer).unwrap() {
            NextAction::Done(loaded) => Some((asked, loaded.records.len())),
            _ => None,
        }
    })
}

#[test]
fn it_reads_in_pages_and_what_is_acknowledged_before_the_claim_is_there() {
    let (mut etcd, _, _) = filled(1200, 300);
    let new = take_over(&mut etcd, 2);
    let loaded = load(&mut etcd, &new).unwrap().1;
    assert_eq!((loaded.len(), loaded[0].as_str(), loaded[1498].as_str()), (1499, "m0000=0", "n300=300"));
}

#[test]
fn what_is_written_while_it_reads_is_not_read_with_the_rest() {
    let (mut etcd, hold, _) = filled(501, 1);
    let mut loading = LoadPartition::new(hold, Partitions::ONE, LAYOUT);
    let answer = etcd.txn(&loading.command()).unwrap();
    assert_eq!(loading.answer(answer), Ok(Progress::Goes));
    etcd.set(keys().record(partition(0), b"mz"), Some("late".into()));
    assert_eq!(etcd.run(loading).unwrap().records.len(), 501);
}

#[test]
fn one_answer_is_enough_for_a_small_partition_however_often_history_is_forgotten() {
    let load = |records, entries| {
        let (etcd, hold, _) = filled(records, entries);
        load_while_compacted(etcd, hold)
    };
    assert_eq!([load(500, 1), load(1, 256)], [Some((1, 500)), Some((1, 256))]);
    assert_eq!([load(501, 1), load(1, 257)], [None, None], "more needs the moment at which it began");
}

#[test]
fn a_load_whose_revision_is_compacted_begins_anew_if_the_partition_is_still_its_own() {
    let (mut etcd, hold, _) = filled(501, 1);
    let mut loading = LoadPartition::new(hold, Partitions::ONE, LAYOUT);
    let answer = etcd.txn(&loading.command()).unwrap();
    assert_eq!(loading.answer(answer), Ok(Progress::Goes));
    etcd.set("other".into(), Some("1".into()));
    etcd.compact(etcd.revision());
    let mut overtaken = etcd.clone();
    assert_eq!(etcd.run(loading.clone()).unwrap().records.len(), 501);
    take_over(&mut overtaken, 2);
    assert!(matches!(overtaken.run(loading), Err(MachineError::Lost { .. })));
}

fn damaged(etcd: &mut Etcd, damage: impl FnOnce(&mut Etcd)) -> String {
    let mut copy = etcd.clone();
    damage(&mut copy);
    let hold = take_over(&mut copy, 2);
    match load(&mut copy, &hold) {
        Err(MachineError::Damaged(damage)) => damage.to_string().replace("damaged or unknown data at ", ""),
        other => panic!("{other:?}"),
    }
}

#[test]
fn damage_is_refused_with_its_place() {
    let (mut etcd, hold, mut log) = owned_partition();
    for n in 1..=3 {
        append(&mut etcd, &hold, &mut log, batch(n, &["ma=1"]));
    }
    let entry = |seq| keys().entry(partition(0), Seq(seq));
    let place = |seq| format!("r/log/00/{seq:020}");
    let put = |loads, number, index, seq| {
        let part = Part { loads, batch: number, index, is_last: true };
        Some(Entry { part, changes: Vec::new() }.encode(partition(0), Seq(seq)))
    };
    let loads = hold.claim().loads;
    let cases: Vec<(Bytes, Option<Bytes>, String)> = vec![
        (entry(2), None, format!("{}: entry 2 of the log is missing", place(3))),
        (entry(0), None, format!("{}: entry 0 of the log is missing", place(1))),
        (entry(2), etcd.get(&entry(1)).cloned(), format!("{}: checksum mismatch", place(2))),
        (entry(3), put(loads, 7, 0, 3), format!("{}: the batch number is out of sequence", place(3))),
        (entry(3), put(loads - 1, 3, 0, 3), format!("{}: the entry was written by a fenced owner", place(3))),
        (entry(3), put(loads, 3, 1, 3), format!("{}: the first part of the batch is missing", place(3))),
        (keys().compaction_state(partition(0)), None, "r/fold/00: the record is missing".to_owned()),
        (
            keys().record(partition(0), b"\0a"),
            Some("?".into()),
            "r/map/00/\\x00a: unknown version 63 of this record; upgrade ratifyd".to_owned(),
        ),
    ];
    for (key, value, problem) in cases {
        assert_eq!(damaged(&mut etcd, |etcd| etcd.set(key, value)), problem);
    }
    let log = etcd.range(&keys().log(partition(0)));
    let problem = damaged(&mut etcd, |etcd| log.iter().for_each(|(key, _)| etcd.set(key.clone(), None)));
    assert_eq!(problem, "r/log/00/: the log is missing");
}

#[test]
fn a_client_of_another_partition_is_damage() {
    let mut etcd = bootstrapped_etcd(2);
    join(&mut etcd, 1, &member(1));
    let hold = claim(&mut etcd, 0, 1, 10);
    let (mut log, _) = load(&mut etcd, &hold).unwrap();
    let of = |name: &str| Partitions::new(2).unwrap().of(&name.parse().unwrap()).number();
    let strange = ["a", "b", "c", "d"].into_iter().find(|name| of(name) == 1).unwrap();
    append(&mut etcd, &hold, &mut log, batch(1, &[&format!("p{strange}=1")]));
    let error = load(&mut etcd, &hold).unwrap_err().to_string();
    assert!(error.ends_with(&format!("client {strange} belongs to partition 1")), "{error}");
}

#[test]
fn a_load_reads_nothing_without_its_claim() {
    let (mut etcd, hold, _) = owned_partition();
    let reads = LoadPartition::new(hold.clone(), Partitions::ONE, LAYOUT).command();
    assert!(reads.compares.is_empty() && reads.then.contains(&Op::get(keys().claim(partition(0)))));
    take_over(&mut etcd, 2);
    assert!(matches!(load(&mut etcd, &hold), Err(MachineError::Lost { .. })));
}
