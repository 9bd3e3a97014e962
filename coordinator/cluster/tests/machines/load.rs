//! Loading a partition: paging, reading at one revision, fencing, and the detection of corrupt data.
//!
//! A new owner loads a partition by reading its *map*, the etcd keys that hold its compacted records, and then
//! replaying its log over them. One page has at most 500 records of the map, or 256 log entries.
//!
//! `batch(1, &["ma=1"])` is batch number 1, which sets the record `ma` to 1. `take_over(etcd, 2)` makes node 2 the
//! owner, by replacing the partition's *claim*: the etcd value that names the owner.

use std::time::Duration;

use bytes::Bytes;
use ratified_cluster::{
    etcd::Op,
    log::{LoadPartition, Log},
    machine::{Driver, Machine, MachineError, NextAction, Progress},
    ownership::FencingToken,
    partition::Partitions,
    schema::{Entry, Part, Seq},
};
use ratified_etcd_model::Etcd;

use crate::support::{
    LAYOUT, append, batch, bootstrapped_etcd, claim, compact, join, keys, load, member, owned_partition, partition,
    take_over,
};

/// Creates a partition with `records` records in its map, and `entries` entries in its log.
///
/// The first entry writes those records (`m0000=0`, ...), and stays in the log after their compaction. Each later entry
/// adds one more record (`n002=2`, ...).
fn partition_with(records: usize, entries: u64) -> (Etcd, FencingToken, Log) {
    let (mut etcd, token, mut log) = owned_partition();
    let records: Vec<_> = (0..records).map(|n| format!("m{n:04}={n}")).collect();
    let texts: Vec<_> = records.iter().map(String::as_str).collect();
    append(&mut etcd, &token, &mut log, batch(1, &texts));
    compact(&mut etcd, &token, &mut log);
    for n in 2..=entries {
        append(&mut etcd, &token, &mut log, batch(n, &[&format!("n{n:03}={n}")]));
    }
    (etcd, token, log)
}

/// Loads a partition while etcd discards its old revisions after every response.
///
/// Returns the number of requests and the number of records, or `None` if the load does not finish in 20 requests.
fn load_while_history_is_compacted(mut etcd: Etcd, token: FencingToken) -> Option<(usize, usize)> {
    let mut driver = Driver::new(LoadPartition::new(token, Partitions::ONE, LAYOUT), Duration::ZERO);
    for request_count in 1..=20 {
        let txn = driver.command(Duration::ZERO, etcd.revision());
        let result = etcd.txn(&txn);
        // Advance the revision with an unrelated write, and discard all earlier revisions. `etcd.compact` is etcd's own
        // compaction of its history, and is unrelated to log compaction.
        etcd.set("other".into(), Some("1".into()));
        etcd.compact(etcd.revision());
        if let NextAction::Done(loaded) = driver.handle_response(Duration::ZERO, result).unwrap() {
            return Some((request_count, loaded.records.len()));
        }
    }
    None
}

#[test]
fn paged_load_returns_everything_acknowledged_before_the_claim() {
    // The map takes three pages, and the log takes two.
    let (mut etcd, _, _) = partition_with(1200, 300);
    let new_token = take_over(&mut etcd, 2);
    let loaded = load(&mut etcd, &new_token).unwrap().1;
    // There are 1200 compacted records, and one more from each of the batches 2 to 300.
    assert_eq!((loaded.len(), loaded[0].as_str(), loaded[1498].as_str()), (1499, "m0000=0", "n300=300"));
}

#[test]
fn load_ignores_writes_made_after_its_first_page() {
    // 501 records need two pages. Read the first one. `Progress::Continue` means that another request must follow.
    let (mut etcd, token, _) = partition_with(501, 1);
    let mut machine = LoadPartition::new(token, Partitions::ONE, LAYOUT);
    let response = etcd.txn(&machine.command()).unwrap();
    assert!(matches!(machine.handle_response(response), Ok(Progress::Continue)));
    // Add a record that would be on the second page. That page is read at the revision of the first, and omits it.
    etcd.set(keys().record(partition(0), b"mz"), Some("late".into()));
    assert_eq!(etcd.run(machine).unwrap().records.len(), 501);
}

#[test]
fn small_partition_loads_in_one_request_even_if_old_revisions_are_always_compacted() {
    let load = |records, entries| {
        let (etcd, token, _) = partition_with(records, entries);
        load_while_history_is_compacted(etcd, token)
    };
    // Both partitions fill exactly one page, so one request returns all their records. Each result is the number of
    // requests and the number of records.
    assert_eq!([load(500, 1), load(1, 256)], [Some((1, 500)), Some((1, 256))]);
    // One more record or entry needs a second page. Its revision is gone by then, so the load restarts forever.
    assert_eq!([load(501, 1), load(1, 257)], [None, None], "a second page needs the revision of the first");
}

#[test]
fn load_restarts_when_its_revision_is_compacted_unless_it_is_fenced() {
    let (mut etcd, token, _) = partition_with(501, 1);
    let mut machine = LoadPartition::new(token, Partitions::ONE, LAYOUT);
    let response = etcd.txn(&machine.command()).unwrap();
    assert!(matches!(machine.handle_response(response), Ok(Progress::Continue)));
    // After the first of two pages, etcd discards the revision that the load is reading.
    etcd.set("other".into(), Some("1".into()));
    etcd.compact(etcd.revision());
    let mut fenced = etcd.clone();
    // The load starts over, and returns every record.
    assert_eq!(etcd.run(machine.clone()).unwrap().records.len(), 501);
    // In a copy of etcd, another node takes the partition first. The restarted load notices that, and fails (`Lost`).
    take_over(&mut fenced, 2);
    assert!(matches!(fenced.run(machine), Err(MachineError::Lost { .. })));
}

/// Damages a copy of `etcd`, and returns the error that a new owner's load reports, without its common prefix.
fn load_error_after(etcd: &mut Etcd, damage: impl FnOnce(&mut Etcd)) -> String {
    let mut copy = etcd.clone();
    damage(&mut copy);
    let token = take_over(&mut copy, 2);
    match load(&mut copy, &token) {
        Err(MachineError::Damaged(error)) => error.to_string().replace("damaged or unknown data at ", ""),
        other => panic!("the load must report damage: {other:?}"),
    }
}

#[test]
fn load_reports_damage_with_the_affected_key() {
    let (mut etcd, token, mut log) = owned_partition();
    // Build a valid log, with the batches 0 to 3 at the positions 0 to 3. Each case then damages a copy of it.
    for n in 1..=3 {
        append(&mut etcd, &token, &mut log, batch(n, &["ma=1"]));
    }
    let entry_key = |seq| keys().entry(partition(0), Seq(seq));
    let key_text = |seq| format!("r/log/00/{seq:020}");
    // Encodes an empty entry that ends a batch. The arguments are the writer's epoch, the batch number, the entry's
    // index within the batch, and its log position.
    let encoded = |load_count, number, index, seq| {
        let part = Part { load_count, batch: number, index, is_last: true };
        Some(Entry { part, changes: Vec::new() }.encode(partition(0), Seq(seq)))
    };
    let load_count = token.claim().load_count;
    // Each case is a key, its damaged value (`None` deletes it), and the expected error.
    let cases: Vec<(Bytes, Option<Bytes>, String)> = vec![
        // A gap in the log, in the middle or at the start, is reported at the entry that follows it.
        (entry_key(2), None, format!("{}: entry 2 of the log is missing", key_text(3))),
        (entry_key(0), None, format!("{}: entry 0 of the log is missing", key_text(1))),
        // A valid entry at the wrong position fails its checksum, which covers the position.
        (entry_key(2), etcd.get(&entry_key(1)).cloned(), format!("{}: checksum mismatch", key_text(2))),
        // Batch 7 follows batch 2.
        (entry_key(3), encoded(load_count, 7, 0, 3), format!("{}: the batch number is out of sequence", key_text(3))),
        (
            entry_key(3),
            // The writer's epoch is lower than that of the previous entry.
            encoded(load_count - 1, 3, 0, 3),
            format!("{}: the entry was written by a fenced owner", key_text(3)),
        ),
        // The entry has the index 1 in batch 3, but no entry has the index 0.
        (
            entry_key(3),
            encoded(load_count, 3, 1, 3),
            format!("{}: the first part of the batch is missing", key_text(3)),
        ),
        // The key that stores the position at which the log starts is missing.
        (keys().compaction_state(partition(0)), None, "r/fold/00: the record is missing".to_owned()),
        (
            // A map key that starts with a zero byte holds several encoded records. `?` is 63, an invalid version byte.
            keys().record(partition(0), b"\0a"),
            Some("?".into()),
            "r/map/00/\\x00a: unknown version 63 of this record; upgrade ratifyd".to_owned(),
        ),
    ];
    for (key, value, expected_error) in cases {
        assert_eq!(load_error_after(&mut etcd, |etcd| etcd.set(key, value)), expected_error);
    }
    // A valid log is never empty, so deleting all of its entries is damage too.
    let log_entries = etcd.range(&keys().log(partition(0)));
    let error = load_error_after(&mut etcd, |etcd| {
        for (key, _) in log_entries {
            etcd.set(key, None);
        }
    });
    assert_eq!(error, "r/log/00/: the log is missing");
}

#[test]
fn client_of_another_partition_is_reported_as_damage() {
    let mut etcd = bootstrapped_etcd(2);
    join(&mut etcd, 1, &member(1));
    // Node 1 claims partition 0 of two, with the nonce 10.
    let token = claim(&mut etcd, 0, 1, 10);
    let (mut log, _) = load(&mut etcd, &token).unwrap();
    let partition_of = |name: &str| Partitions::new(2).unwrap().of(&name.parse().unwrap()).number();
    let foreign_client = ["a", "b", "c", "d"].into_iter().find(|name| partition_of(name) == 1).unwrap();
    // Clients are hashed to partitions, and a record whose key is `p<client>` belongs to that client. Write a record of
    // a client of partition 1 to partition 0. The append does not check that, but the next load must.
    append(&mut etcd, &token, &mut log, batch(1, &[&format!("p{foreign_client}=1")]));
    let error = load(&mut etcd, &token).unwrap_err().to_string();
    assert!(error.ends_with(&format!("client {foreign_client} belongs to partition 1")), "{error}");
}

#[test]
fn load_reads_the_claim_and_fails_if_it_has_changed() {
    let (mut etcd, token, _) = owned_partition();
    let reads = LoadPartition::new(token.clone(), Partitions::ONE, LAYOUT).command();
    // The load's transaction has no conditions (`compares`). It checks ownership by reading the claim instead.
    assert!(reads.compares.is_empty() && reads.then.contains(&Op::get(keys().claim(partition(0)))));
    // Once another node owns the partition, a load with the old token fails as fenced (`Lost`).
    take_over(&mut etcd, 2);
    assert!(matches!(load(&mut etcd, &token), Err(MachineError::Lost { .. })));
}
