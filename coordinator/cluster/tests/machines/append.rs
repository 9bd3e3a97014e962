use ratified_cluster::{
    Seq,
    etcd::{Op, Txn},
    machine::{Machine, MachineError, WriteApplied},
};

use crate::support::{append, batch, compact, keys, load, owned_partition, partition, take_over};

#[test]
fn what_is_appended_is_read_back() {
    let (mut etcd, hold, mut log) = owned_partition();
    append(&mut etcd, &hold, &mut log, batch(1, &["ma=1", "mb=1"]));
    append(&mut etcd, &hold, &mut log, batch(2, &["ma=2", "mb"]));
    let (read, records) = load(&mut etcd, &hold).unwrap();
    assert_eq!(records, ["ma=2"]);
    assert_eq!((read.next(), log.next()), (Seq(3), Seq(3)));
}

#[test]
fn an_append_whose_answer_was_lost_is_found_to_have_landed() {
    let (mut etcd, hold, mut log) = owned_partition();
    let machine = log.append(hold.clone(), batch(1, &["ma=1"]), 4096).unwrap();
    etcd.txn(&machine.command()).unwrap();
    let revision = etcd.revision();
    log.finish_append(etcd.run(machine.clone()).unwrap());
    assert_eq!((log.next(), etcd.revision()), (Seq(2), revision), "it is not written twice");
    // Even when the partition has another owner by now: what it has is told truly.
    take_over(&mut etcd, 2);
    assert!(etcd.run(machine).is_ok());
}

#[test]
fn nothing_of_an_owner_that_was_overtaken_lands() {
    let (mut etcd, old, log) = owned_partition();
    let new = take_over(&mut etcd, 2);
    let machine = log.append(old.clone(), batch(1, &["ma=old"]), 4096).unwrap();
    let Err(MachineError::Lost { found, landed }) = etcd.run(machine.clone()) else { panic!("it must be lost") };
    assert_eq!((found.as_deref(), landed), (Some(new.claim()), WriteApplied::No));
    let (mut log, records) = load(&mut etcd, &new).unwrap();
    assert_eq!(records, Vec::<String>::new());
    // When the new owner has written there, it is as certain; when it has folded and cut, nobody can tell.
    append(&mut etcd, &new, &mut log, batch(1, &["ma=new"]));
    assert!(matches!(etcd.run(machine.clone()), Err(MachineError::Lost { landed: WriteApplied::No, .. })));
    append(&mut etcd, &new, &mut log, batch(2, &["ma=newer"]));
    append(&mut etcd, &new, &mut log, batch(3, &["ma=newest"]));
    compact(&mut etcd, &new, &mut log);
    assert!(matches!(etcd.run(machine), Err(MachineError::Lost { landed: WriteApplied::Unknown, .. })));
    assert_eq!(load(&mut etcd, &new).unwrap().1, ["ma=newest"]);
}

#[test]
fn a_late_duplicate_does_not_land_when_a_fold_has_cut_its_entry() {
    let (mut etcd, hold, mut log) = owned_partition();
    let late = log.append(hold.clone(), batch(1, &["ma=old"]), 4096).unwrap().command();
    append(&mut etcd, &hold, &mut log, batch(1, &["ma=old"]));
    append(&mut etcd, &hold, &mut log, batch(2, &["ma=2"]));
    append(&mut etcd, &hold, &mut log, batch(3, &["ma=new"]));
    compact(&mut etcd, &hold, &mut log);
    assert_eq!(etcd.get(&keys().entry(partition(0), Seq(1))), None, "its place is free");
    assert!(!etcd.txn(&late).unwrap().succeeded);
    append(&mut etcd, &hold, &mut log, batch(4, &["mb=1"]));
    assert_eq!(load(&mut etcd, &hold).unwrap().1, ["ma=new", "mb=1"]);
}

#[test]
fn a_batch_counts_when_all_its_parts_are_there() {
    let (mut etcd, old, log) = owned_partition();
    let large = batch(1, &["ma=11111111", "mb=22222222", "mc=33333333"]);
    let mut machine = log.append(old, large.clone(), 70).unwrap();
    for _ in 0..2 {
        let answer = etcd.txn(&machine.command()).unwrap();
        machine.answer(answer).unwrap();
    }
    // Its owner dies before the last part.
    let new = take_over(&mut etcd, 2);
    let (mut log, records) = load(&mut etcd, &new).unwrap();
    assert_eq!((records, log.next()), (Vec::new(), Seq(3)));
    append(&mut etcd, &new, &mut log, batch(1, &["md=1"]));
    assert_eq!(load(&mut etcd, &new).unwrap().1, ["md=1"]);
    let appended = etcd.run(log.append(new.clone(), batch(2, &["ma=1", "mb=22222222", "mc=33333333"]), 70).unwrap());
    log.finish_append(appended.unwrap());
    assert_eq!(log.next(), Seq(7));
    assert_eq!(load(&mut etcd, &new).unwrap().1, ["ma=1", "mb=22222222", "mc=33333333", "md=1"]);
}

#[test]
fn an_owner_whose_last_entry_is_gone_has_met_a_restored_etcd() {
    let (mut etcd, hold, mut log) = owned_partition();
    let snapshot = etcd.clone();
    append(&mut etcd, &hold, &mut log, batch(1, &["ma=1"]));
    append(&mut etcd, &hold, &mut log, batch(2, &["ma=2"]));
    let mut restored = snapshot.clone();
    let machine = log.append(hold.clone(), batch(3, &["ma=3"]), 4096).unwrap();
    let lost = MachineError::Restored("the log has lost entries that its owner has written");
    assert_eq!(restored.run(machine.clone()), Err(lost));
    let mut strange = snapshot;
    let put = |seq| Op::put(keys().entry(partition(0), Seq(seq)), "strange".into());
    strange.txn(&Txn { then: vec![put(2), put(3)], ..Txn::default() }).unwrap();
    assert_eq!(strange.run(machine), Err(MachineError::Restored("the log has an entry that its owner did not write")));
    // A fold finds it, too.
    append(&mut etcd, &hold, &mut log, batch(3, &["ma=3"]));
    let before = etcd.clone();
    compact(&mut etcd, &hold, &mut log);
    append(&mut etcd, &hold, &mut log, batch(4, &["ma=4"]));
    let mut restored = before;
    let folding = log.start_compaction(hold).unwrap();
    assert_eq!(
        restored.run(folding),
        Err(MachineError::Restored("the log compaction counter differs from the owner's"))
    );
}
