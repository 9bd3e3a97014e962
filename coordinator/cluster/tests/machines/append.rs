//! Appends to a partition's log: retries, fencing, delayed duplicates, split batches and a restored etcd.
//!
//! The tests run against an in-memory etcd. `owned_partition` returns that etcd, the fencing token of the owner (node
//! 1), and a new log with one empty entry at position `Seq(0)`.

use ratified_cluster::{
    etcd::{Op, Txn},
    machine::{Machine, MachineError, WriteApplied},
    schema::Seq,
};

use crate::support::{append, batch, compact, keys, load, owned_partition, partition, take_over};

#[test]
fn load_returns_the_appended_changes() {
    let (mut etcd, token, mut log) = owned_partition();
    // Batch 1 sets the keys `ma` and `mb`. Batch 2 changes `ma`, and deletes `mb` (a key without `=`).
    append(&mut etcd, &token, &mut log, batch(1, &["ma=1", "mb=1"]));
    append(&mut etcd, &token, &mut log, batch(2, &["ma=2", "mb"]));
    // `load` reads the partition back, and returns its log and its records as `key=value`.
    let (loaded_log, records) = load(&mut etcd, &token).unwrap();
    assert_eq!(records, ["ma=2"]);
    // Positions 0 to 2 are used, and the writer and a fresh load agree on the next one.
    assert_eq!((loaded_log.next(), log.next()), (Seq(3), Seq(3)));
}

#[test]
fn retried_append_succeeds_without_writing_twice() {
    let (mut etcd, token, mut log) = owned_partition();
    // Build the append without running it. 4096 is the maximum entry size, and `command` is its etcd transaction.
    let machine = log.append(token.clone(), batch(1, &["ma=1"]), 4096).unwrap();
    // etcd applies the first attempt, but its response is lost.
    etcd.txn(&machine.command()).unwrap();
    let revision = etcd.revision();
    // The retry finds its own entry and succeeds. etcd's revision stays the same, so nothing was written.
    log.finish_append(etcd.run(machine.clone()).unwrap());
    assert_eq!((log.next(), etcd.revision()), (Seq(2), revision), "the retry must not write again");
    // The entry is durable, so a retry succeeds even after node 2 has taken the partition.
    take_over(&mut etcd, 2);
    assert!(etcd.run(machine).is_ok());
}

#[test]
fn append_of_a_fenced_owner_is_rejected() {
    let (mut etcd, old_token, log) = owned_partition();
    let new_token = take_over(&mut etcd, 2);
    // Node 1 does not know of the takeover, and appends. It must get `Lost`, the error of a fenced owner.
    let machine = log.append(old_token.clone(), batch(1, &["ma=old"]), 4096).unwrap();
    // `found` is the etcd value that names the current owner. `landed` is whether etcd applied the write.
    let Err(MachineError::Lost { found, landed }) = etcd.run(machine.clone()) else {
        panic!("the old owner must be fenced")
    };
    assert_eq!((found.as_deref(), landed), (Some(new_token.claim()), WriteApplied::No));
    // The new owner sees nothing of that append.
    let (mut log, records) = load(&mut etcd, &new_token).unwrap();
    assert_eq!(records, Vec::<String>::new());
    // The new owner writes to the same position. A retry by node 1 finds that entry instead of its own, which proves
    // that its write was not applied.
    append(&mut etcd, &new_token, &mut log, batch(1, &["ma=new"]));
    assert!(matches!(etcd.run(machine.clone()), Err(MachineError::Lost { landed: WriteApplied::No, .. })));
    // Compaction then deletes that position and the one before it. Node 1 can no longer rule out that its entry was
    // written and compacted away, so a retry reports `Unknown`. It still writes nothing.
    append(&mut etcd, &new_token, &mut log, batch(2, &["ma=newer"]));
    append(&mut etcd, &new_token, &mut log, batch(3, &["ma=newest"]));
    compact(&mut etcd, &new_token, &mut log);
    assert!(matches!(etcd.run(machine), Err(MachineError::Lost { landed: WriteApplied::Unknown, .. })));
    assert_eq!(load(&mut etcd, &new_token).unwrap().1, ["ma=newest"]);
}

#[test]
fn delayed_duplicate_is_rejected_after_compaction_has_deleted_its_entry() {
    let (mut etcd, token, mut log) = owned_partition();
    // Keep a copy of the first append's etcd transaction, to deliver it again after the compaction.
    let duplicate = log.append(token.clone(), batch(1, &["ma=old"]), 4096).unwrap().command();
    append(&mut etcd, &token, &mut log, batch(1, &["ma=old"]));
    append(&mut etcd, &token, &mut log, batch(2, &["ma=2"]));
    append(&mut etcd, &token, &mut log, batch(3, &["ma=new"]));
    compact(&mut etcd, &token, &mut log);
    assert_eq!(etcd.get(&keys().entry(partition(0), Seq(1))), None, "compaction must have freed the position");
    // The duplicate's position is free again, but the previous entry is gone too, so etcd rejects it.
    assert!(!etcd.txn(&duplicate).unwrap().succeeded);
    // The log is still usable, and `ma` has not reverted to its old value.
    append(&mut etcd, &token, &mut log, batch(4, &["mb=1"]));
    assert_eq!(load(&mut etcd, &token).unwrap().1, ["ma=new", "mb=1"]);
}

#[test]
fn split_batch_is_loaded_only_if_all_its_parts_were_written() {
    let (mut etcd, old_token, log) = owned_partition();
    let large = batch(1, &["ma=11111111", "mb=22222222", "mc=33333333"]);
    // At 70 bytes per entry, the batch has three parts. The owner crashes after it has written two.
    let mut machine = log.append(old_token, large.clone(), 70).unwrap();
    for _ in 0..2 {
        let response = etcd.txn(&machine.command()).unwrap();
        machine.handle_response(response).unwrap();
    }
    let new_token = take_over(&mut etcd, 2);
    let (mut log, records) = load(&mut etcd, &new_token).unwrap();
    // The new owner ignores the two parts, but they keep their positions, so it appends after them.
    assert_eq!((records, log.next()), (Vec::new(), Seq(3)));
    append(&mut etcd, &new_token, &mut log, batch(1, &["md=1"]));
    assert_eq!(load(&mut etcd, &new_token).unwrap().1, ["md=1"]);
    // A split batch with all three parts is loaded.
    let appended =
        etcd.run(log.append(new_token.clone(), batch(2, &["ma=1", "mb=22222222", "mc=33333333"]), 70).unwrap());
    log.finish_append(appended.unwrap());
    // Position 0 is the empty entry, 1 and 2 are the incomplete batch, 3 is `md=1`, and 4 to 6 are the three parts.
    assert_eq!(log.next(), Seq(7));
    assert_eq!(load(&mut etcd, &new_token).unwrap().1, ["ma=1", "mb=22222222", "mc=33333333", "md=1"]);
}

#[test]
fn owner_detects_a_restored_etcd_when_it_appends_or_compacts() {
    let (mut etcd, token, mut log) = owned_partition();
    // A clone of etcd serves as a snapshot. Running an operation against it imitates a restore.
    let snapshot = etcd.clone();
    append(&mut etcd, &token, &mut log, batch(1, &["ma=1"]));
    append(&mut etcd, &token, &mut log, batch(2, &["ma=2"]));
    // Case 1: the snapshot lacks both appends, so the next append finds its previous entry missing.
    let mut restored = snapshot.clone();
    let machine = log.append(token.clone(), batch(3, &["ma=3"]), 4096).unwrap();
    let lost = MachineError::Restored("the log has lost entries that its owner has written");
    assert_eq!(restored.run(machine.clone()), Err(lost));
    // Case 2: etcd has other data at positions 2 and 3, although it still names this owner. The append finds its
    // position, 3, taken.
    let mut diverged = snapshot;
    let put = |seq| Op::put(keys().entry(partition(0), Seq(seq)), "strange".into());
    diverged.txn(&Txn { then: vec![put(2), put(3)], ..Txn::default() }).unwrap();
    assert_eq!(diverged.run(machine), Err(MachineError::Restored("the log has an entry that its owner did not write")));
    // Case 3: etcd is restored to a point before a compaction. It then has a lower count of compaction writes than the
    // owner expects, which the next compaction detects.
    append(&mut etcd, &token, &mut log, batch(3, &["ma=3"]));
    let before_compaction = etcd.clone();
    compact(&mut etcd, &token, &mut log);
    append(&mut etcd, &token, &mut log, batch(4, &["ma=4"]));
    let mut restored = before_compaction;
    let compaction = log.start_compaction(token).unwrap();
    assert_eq!(
        restored.run(compaction),
        Err(MachineError::Restored("the log compaction counter differs from the owner's"))
    );
}
