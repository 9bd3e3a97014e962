//! A property test of backup and restore. It takes a backup after any command, and lets the original store run the
//! remaining commands before it is lost. The restored store must not contradict a decision of the lost store, and must
//! not reuse one of its epochs or transaction ids. `mod.rs` defines the commands' runner, `Run`.

use super::*;
use crate::support::{accept, begin, epoch, get};

proptest! {
    #![proptest_config(config())]

    #[test]
    fn restored_store_never_contradicts_the_lost_store(
        (commands, backup_point) in (commands::case(), any::<prop::sample::Index>())
    ) {
        let (before_backup, after_backup) = commands.split_at(backup_point.index(commands.len()));
        check_restore(before_backup, after_backup);
    }
}

/// Runs the commands with a backup in between, and compares the restored backup with the original store's final state.
/// Returns the number of decisions that it compared.
fn check_restore(before_backup: &[Command], after_backup: &[Command]) -> usize {
    let mut run = Run::new();
    run.apply_all(before_backup);
    // A backup contains only durable data.
    run.apply_all(&[Command::Seal, Command::Sync]);
    // The clone becomes the restored backup, while `run` continues as the store that is later lost. First let the clone
    // complete any request that takes several steps.
    let mut restored = run.driver.clone();
    restored.finish_paged_requests();
    restored.restore();
    let backup = Snapshot::of(&restored.machine.records());
    run.apply_all(after_backup);
    let lost = run.current;
    // Collect every decision that the lost store still knew.
    let decided: Vec<_> = lost.known_txns().into_iter().filter_map(|key| Some((lost.decided(&key)?, key))).collect();
    // For each of those, the restored store may report the same outcome, PREPARED, or that the outcome has expired. It
    // must not report OPEN or the opposite outcome. For a client in the backup, it must not claim that the transaction
    // never began.
    let assert_no_contradiction = |restored: &mut Driver| {
        for (outcome, key) in &decided {
            let response = restored.call_read_only(get(key.0.as_str(), id_number(&key.1.to_string())));
            let state = response
                .field("state")
                .as_str()
                .and_then(|state| TxnState::ALL.into_iter().find(|candidate| candidate.as_str() == state));
            assert!(state != Some(TxnState::Open), "{key:?} was decided, but is OPEN after the restore: {response:?}");
            let contradicted = state.and_then(TxnState::outcome).is_some_and(|reported| reported != *outcome);
            assert!(!contradicted, "{key:?} was {outcome:?}: {response:?}");
            let is_client_in_backup = backup.clients.contains_key(&key.0);
            assert!(
                !is_client_in_backup || response.body["code"] != "TXN_NOT_FOUND",
                "{key:?} existed, but is reported as never begun: {response:?}"
            );
        }
    };
    assert_no_contradiction(&mut restored);
    for (name, record) in &lost.clients {
        // A restored client is read-only until an operator accepts it.
        assert_eq!(restored.call(accept(name.as_str())).status, 200);
        // Open the client as a new process (number 99, which no command uses), with permission to create it.
        // `OpenRestored` marks the caller as one that last used the lost store.
        let Request::Open { client, body, by } = support::open_with(name.as_str(), 99, true) else { unreachable!() };
        let opened = restored.call(Request::OpenRestored { client, body, by });
        if opened.body["code"] == "TOO_MANY_CLIENTS" {
            // The client is a tombstone, and `max_clients` prevents reviving it.
            continue;
        }
        let new_epoch = opened.field("epoch").as_u64().unwrap();
        assert!(new_epoch > record.epoch.as_u64(), "{name}: epoch {new_epoch} was already issued by the lost store");
        // The newest id that the lost store used must not begin again.
        if let Some(newest) = record.newest_txn_id.filter(|_| backup.clients.contains_key(name)) {
            let second_begin = restored.call(begin(name.as_str(), id_number(&newest.to_string()), &epoch(new_epoch)));
            assert_ne!(second_begin.status, 201, "{name}: {newest} began a second time");
        }
    }
    assert_no_contradiction(&mut restored);
    decided.len()
}

/// Guards against a property test that passes only because it compares nothing.
#[test]
fn generated_cases_have_decisions_to_compare() {
    let mut runner = TestRunner::deterministic();
    let mut compared = 0;
    for _ in 0..10 {
        let commands = commands::case().new_tree(&mut runner).unwrap().current();
        let (before_backup, after_backup) = commands.split_at(commands.len() / 2);
        compared += check_restore(before_backup, after_backup);
    }
    assert!(compared > 10, "only {compared} decisions were compared");
}
