//! A backup at any moment, any commands behind it, and a restore: nothing of the lost time is contradicted or given out again.

use super::*;
use crate::support::{accept, begin, epoch, get};

proptest! {
    #![proptest_config(config())]

    #[test]
    fn no_restore_contradicts_what_the_lost_store_did_after_the_backup(
        (commands, backup) in (commands::case(), any::<prop::sample::Index>())
    ) {
        let (before, after) = commands.split_at(backup.index(commands.len()));
        restored(before, after);
    }
}

/// Gives how many decisions of the lost time were looked for.
fn restored(before: &[Command], after: &[Command]) -> usize {
    let mut run = Run::new();
    before.iter().for_each(|command| run.apply(command));
    // A backup has what is durable, and nothing else.
    [Command::Seal, Command::Sync].iter().for_each(|command| run.apply(command));
    let mut restored = run.driver.clone();
    restored.finish_paged_requests();
    restored.restore();
    let known = Snapshot::of(&restored.machine.records());
    after.iter().for_each(|command| run.apply(command));
    let lost = run.current;
    let decided: Vec<_> = lost.known_txns().into_iter().filter_map(|key| Some((lost.decided(&key)?, key))).collect();
    let compare = |restored: &mut Driver| {
        for (outcome, key) in &decided {
            let told = restored.call_read_only(get(key.0.as_str(), id_number(&key.1.to_string())));
            let state =
                told.field("state").as_str().and_then(|state| TxnState::ALL.into_iter().find(|s| s.as_str() == state));
            assert!(state != Some(TxnState::Open), "{key:?} is decided, and would be open: {told:?}");
            let contradicted = state.and_then(TxnState::outcome).is_some_and(|told| told != *outcome);
            assert!(!contradicted, "{key:?} was {outcome:?}: {told:?}");
            let was_there = known.clients.contains_key(&key.0);
            assert!(!was_there || told.body["code"] != "TXN_NOT_FOUND", "{key:?} has been there: {told:?}");
        }
    };
    compare(&mut restored);
    for (name, record) in &lost.clients {
        assert_eq!(restored.call(accept(name.as_str())).status, 200);
        let Request::Open { client, body, by } = support::open_with(name.as_str(), 99, true) else { unreachable!() };
        let opened = restored.call(Request::OpenRestored { client, body, by });
        if opened.body["code"] == "TOO_MANY_CLIENTS" {
            // A tombstone, and there is no room to take it back.
            continue;
        }
        let given = opened.field("epoch").as_u64().unwrap();
        assert!(given > record.epoch.as_u64(), "{name}: epoch {given} was given out before");
        if let Some(newest) = record.newest_txn_id.filter(|_| known.clients.contains_key(name)) {
            let again = restored.call(begin(name.as_str(), id_number(&newest.to_string()), &epoch(given)));
            assert_ne!(again.status, 201, "{name}: {newest} begins a second time");
        }
    }
    compare(&mut restored);
    decided.len()
}

#[test]
fn the_lost_time_has_decisions_to_look_for() {
    let mut runner = TestRunner::deterministic();
    let mut case = || commands::case().new_tree(&mut runner).unwrap().current();
    let mut half = || {
        let commands = case();
        let (before, after) = commands.split_at(commands.len() / 2);
        restored(before, after)
    };
    let looked_for: usize = (0..10).map(|_| half()).sum();
    assert!(looked_for > 10, "{looked_for}");
}
