//! Tests of the recovery rules in `open.rs`. The clients are `job.<slot>`, one for each worker of a stream engine.

use TxnState::{Aborting, Committing, Prepared};

use super::*;

fn id(last: u8) -> TxnId {
    TxnId::from_bytes([0, 0, 0, 0, 0, 0, 0x70, 0, 0x80, 0, 0, 0, 0, 0, 0, last]).unwrap()
}

fn client(slot: u8) -> ClientName {
    format!("job.{slot}").parse().unwrap()
}

fn key(number: u8, slot: u8) -> TxnRef {
    (id(number), client(slot))
}

fn checkpoint(number: u64) -> Option<CheckpointId> {
    Some(CheckpointId::new(number))
}

/// Returns the rules of an engine's only worker, which restores checkpoint 2 with snapshots that list `named`.
fn engine(named: impl IntoIterator<Item = TxnRef>) -> RecoveryRules {
    RecoveryRules::Engine {
        restored: checkpoint(2),
        named: named.into_iter().collect(),
        share: SnapshotShare::Whole,
        unnamed: UnnamedPolicy::Fail,
        run: None,
        accept_rewind: false,
    }
}

fn modified(mut rules: RecoveryRules, change: impl FnOnce(&mut UnnamedPolicy, &mut SnapshotShare)) -> RecoveryRules {
    if let RecoveryRules::Engine { unnamed, share, .. } = &mut rules {
        change(unnamed, share);
    }
    rules
}

fn engine_without_checkpoint(this_run: Option<&str>) -> RecoveryRules {
    let mut rules = engine([]);
    if let RecoveryRules::Engine { restored, run, .. } = &mut rules {
        *restored = None;
        *run = this_run.map(str::to_owned);
    }
    rules
}

/// Builds a client from the number, state and checkpoint of each of its unfinished transactions.
fn owned(slot: u8, unfinished: &[(u8, TxnState, u64)]) -> OwnedClient {
    let unfinished: Vec<_> =
        unfinished.iter().map(|(txn, state, number)| (id(*txn), *state, checkpoint(*number))).collect();
    let newest = unfinished.iter().map(|(id, ..)| *id).max();
    OwnedClient { client: client(slot), unfinished, newest, visible: None, staged: Vec::new() }
}

fn findings(owned: impl IntoIterator<Item = OwnedClient>) -> RecoveryInput {
    RecoveryInput { owned: owned.into_iter().collect(), ..RecoveryInput::default() }
}

#[test]
fn the_plan_commits_oldest_first_across_clients_and_then_aborts_newest_first() {
    let found = findings([
        owned(0, &[(1, Committing, 1), (4, Prepared, 2), (5, Aborting, 3), (7, Prepared, 3), (8, Prepared, 4)]),
        owned(1, &[(2, Committing, 1), (6, Prepared, 3)]),
    ]);
    let plan = plan(&engine([key(4, 0), key(3, 9)]), &found).unwrap();
    use RecoveryStep::{Abort, Apply, Commit, Remove};
    assert_eq!(
        plan,
        [
            Apply(key(1, 0)),
            Apply(key(2, 1)),
            Commit(key(3, 9)),
            Commit(key(4, 0)),
            Remove(key(5, 0)),
            Abort(key(8, 0)),
            Abort(key(7, 0)),
            Abort(key(6, 1)),
        ]
    );
}

#[test]
fn the_only_worker_applies_the_policy_to_transactions_that_no_snapshot_lists() {
    let found = findings([owned(0, &[(1, Prepared, 1), (2, Prepared, 2), (3, Prepared, 3)])]);
    let failed = plan(&engine([key(1, 0)]), &found).unwrap_err();
    assert!(matches!(&failed, RuntimeError::Unnamed { txns, .. } if *txns == [(client(0), id(2))]), "{failed}");
    let with_policy = |policy| plan(&modified(engine([]), |unnamed, _| *unnamed = policy), &found).unwrap();
    use RecoveryStep::{Abort, Commit, LeaveAlone};
    assert_eq!(with_policy(UnnamedPolicy::Commit), [Commit(key(1, 0)), Commit(key(2, 0)), Abort(key(3, 0))]);
    let left_alone = [Abort(key(3, 0)), LeaveAlone(key(2, 0)), LeaveAlone(key(1, 0))];
    assert_eq!(with_policy(UnnamedPolicy::LeaveAlone), left_alone);
}

#[test]
fn with_several_workers_an_unnamed_transaction_is_left_alone_under_every_policy() {
    let found = findings([owned(0, &[(2, Prepared, 2)])]);
    for policy in [UnnamedPolicy::Fail, UnnamedPolicy::Commit, UnnamedPolicy::LeaveAlone] {
        let rules = modified(engine([]), |unnamed, share| {
            *unnamed = policy;
            *share = SnapshotShare::Part;
        });
        assert_eq!(plan(&rules, &found).unwrap(), [RecoveryStep::LeaveAlone(key(2, 0))]);
    }
}

#[test]
fn a_self_checkpointing_job_aborts_every_prepared_transaction() {
    let found = findings([owned(0, &[(1, Prepared, 1), (2, Prepared, 2)])]);
    assert_eq!(
        plan(&RecoveryRules::LastCommit, &found).unwrap(),
        [RecoveryStep::Abort(key(2, 0)), RecoveryStep::Abort(key(1, 0))]
    );
}

/// Returns the error message of `check_restore`, if it fails. `clients` has each slot's last committed checkpoint, and
/// `prepared` has the slot and run of each prepared transaction.
fn restore_error(
    rules: &RecoveryRules,
    clients: &[(u8, Option<u64>)],
    prepared: &[(u8, Option<&str>)],
) -> Option<String> {
    let clients = clients.iter().map(|(slot, committed)| ClientProgress {
        client: client(*slot),
        last_committed: committed.map(|_| id(1)),
        committed: committed.map(checkpoint),
    });
    let prepared =
        prepared.iter().map(|(slot, run)| PreparedTxnOrigin { client: client(*slot), run: run.map(str::to_owned) });
    let found = RecoveryInput { clients: clients.collect(), prepared: prepared.collect(), owned: Vec::new() };
    check_restore(rules, &found).err().map(|error| error.to_string())
}

#[test]
fn a_checkpoint_older_than_any_clients_last_commit_is_rejected() {
    assert_eq!(restore_error(&engine([]), &[(0, Some(2)), (1, None)], &[]), None);
    let expected = "restoring checkpoint 2 would duplicate the output that job.1 has committed with checkpoint 3; \
        restore a newer checkpoint or set accept_rewind_to(2)";
    assert_eq!(restore_error(&engine([]), &[(0, Some(2)), (1, Some(3))], &[]).as_deref(), Some(expected));
    let mut accepting = engine([]);
    if let RecoveryRules::Engine { accept_rewind, .. } = &mut accepting {
        *accept_rewind = true;
    }
    assert_eq!(restore_error(&accepting, &[(1, Some(3))], &[]), None);
}

#[test]
fn a_start_without_a_checkpoint_accepts_only_prepared_transactions_of_its_own_run() {
    let foreign = "restoring no checkpoint would duplicate the output that job.1 has prepared or committed; restore a \
        newer checkpoint or set accept_rewind for one run";
    let own = engine_without_checkpoint(Some("run 7"));
    assert_eq!(restore_error(&own, &[(0, None)], &[(0, Some("run 7")), (1, Some("run 7"))]), None);
    for other in [Some("run 6"), None] {
        assert_eq!(restore_error(&own, &[], &[(0, Some("run 7")), (1, other)]).as_deref(), Some(foreign));
    }
    assert_eq!(
        restore_error(&engine_without_checkpoint(None), &[], &[(1, None)]).as_deref(),
        Some(foreign),
        "without a run"
    );
    let committed = "restoring no checkpoint would duplicate the output that job.0 has committed with checkpoint 1; \
        restore a newer checkpoint or set accept_rewind for one run";
    assert_eq!(restore_error(&own, &[(0, Some(1))], &[]).as_deref(), Some(committed), "a checkpoint was completed");
}

/// Returns the published and the staged transactions that `check_sink` rejects, or `None` if it passes.
fn unexpected_data(
    rules: &RecoveryRules,
    owned_client: OwnedClient,
    is_first_start: bool,
) -> Option<(Vec<TxnId>, Vec<TxnId>)> {
    match check_sink(rules, &findings([owned_client]), is_first_start) {
        Err(RuntimeError::SinkAhead { visible, staged, .. }) => Some((visible, staged)),
        Err(other) => panic!("{other}"),
        Ok(()) => None,
    }
}

#[test]
fn a_published_transaction_that_the_coordinator_does_not_know_is_rejected() {
    let with_visible = |known: Option<u8>, visible: &[u8]| OwnedClient {
        newest: known.map(id),
        visible: Some(visible.iter().copied().map(id).collect()),
        ..owned(0, &[])
    };
    assert_eq!(unexpected_data(&engine([]), with_visible(Some(2), &[1, 2]), false), None);
    assert_eq!(unexpected_data(&engine([]), with_visible(Some(2), &[1, 2, 3]), false), Some((vec![id(3)], vec![])));
    assert_eq!(
        unexpected_data(&engine([key(3, 0)]), with_visible(Some(2), &[1, 2, 3]), false),
        None,
        "a snapshot lists transaction 3"
    );
    assert_eq!(
        unexpected_data(&engine([key(3, 1)]), with_visible(Some(2), &[3]), false),
        Some((vec![id(3)], vec![])),
        "the snapshot lists another client's transaction"
    );
    assert_eq!(
        unexpected_data(&RecoveryRules::LastCommit, with_visible(None, &[1]), true),
        Some((vec![id(1)], vec![]))
    );
}

#[test]
fn a_published_transaction_that_recovery_would_abort_is_rejected() {
    let all_visible = |unfinished: &[(u8, TxnState, u64)]| {
        let owned_client = owned(0, unfinished);
        OwnedClient { visible: Some(owned_client.unfinished.iter().map(|(id, ..)| *id).collect()), ..owned_client }
    };
    let all = [(1, Committing, 1), (2, Prepared, 2), (3, Prepared, 3), (4, Aborting, 3)];
    assert_eq!(unexpected_data(&engine([key(2, 0)]), all_visible(&all), false), Some((vec![id(3), id(4)], vec![])));
    assert_eq!(unexpected_data(&engine([key(2, 0)]), all_visible(&all[..2]), false), None);
}

#[test]
fn staged_data_is_rejected_only_at_the_first_start_of_a_client_without_transactions() {
    let staged = |known: Option<u8>| OwnedClient { newest: known.map(id), staged: vec![id(1)], ..owned(0, &[]) };
    assert_eq!(unexpected_data(&RecoveryRules::LastCommit, staged(None), true), Some((vec![], vec![id(1)])));
    assert_eq!(
        unexpected_data(&RecoveryRules::LastCommit, staged(None), false),
        None,
        "a later start only reports staged data"
    );
    assert_eq!(unexpected_data(&RecoveryRules::LastCommit, staged(Some(1)), true), None);
}

#[test]
fn a_lost_transaction_is_skipped_by_policy_or_if_it_expired_before_an_accepted_rewind() {
    let mut rewinding = engine([]);
    if let RecoveryRules::Engine { accept_rewind, .. } = &mut rewinding {
        *accept_rewind = true;
    }
    let fails = LostPolicy::Fail;
    assert!(may_skip(&engine([]), LostPolicy::Skip, Lost::Aborted, id(1), None));
    assert!(!may_skip(&engine([]), fails, Lost::Expired, id(1), Some(id(2))));
    assert!(may_skip(&rewinding, fails, Lost::Expired, id(1), Some(id(2))));
    for (lost, last) in [(Lost::Expired, Some(id(1))), (Lost::Expired, None), (Lost::Aborted, Some(id(2)))] {
        assert!(!may_skip(&rewinding, fails, lost, id(1), last), "{lost:?} {last:?}");
    }
}
