//! `check_client` finds each bug that is planted in a program.

use std::{cell::RefCell, collections::BTreeMap, panic::AssertUnwindSafe, process::Command};

use futures_util::FutureExt as _;
use ratified::{
    TxnError, TxnId,
    client::TxnOutcome,
    testkit::{TestProcess, check_client},
};

use super::*;

#[derive(Debug, Clone, Copy, PartialEq)]
enum Bug {
    PublishesBeforeCommit,
    FinishesBeforePublishing,
    RecoveryFinishesFirst,
    DiscardsUnknown,
    DiscardsUndecided,
    SkipsRecover,
    PublishesAgain,
    ChangesName,
}

#[derive(Default)]
struct Destination {
    starts: usize,
    staged: BTreeMap<TxnId, u32>,
    published: Vec<u32>,
}

async fn program(bug: Option<Bug>, process: &TestProcess, destination: &RefCell<Destination>) -> Test {
    let has = |planted| bug == Some(planted);
    let discard = |id| destination.borrow_mut().staged.remove(&id);
    let publish = |id| {
        let batch = if has(Bug::PublishesAgain) { destination.borrow().staged.get(&id).copied() } else { discard(id) };
        destination.borrow_mut().published.extend(batch);
    };
    destination.borrow_mut().starts += usize::from(has(Bug::ChangesName));
    let name = format!("orders-{}", destination.borrow().starts);
    let client = process.client(name).open().await?;
    for txn in if has(Bug::SkipsRecover) { Vec::new() } else { client.recover().await? } {
        match txn {
            Recovered::Committed(txn) if has(Bug::RecoveryFinishesFirst) => {
                let id = txn.id();
                return Ok(txn.finish().await.map(|()| publish(id))?);
            }
            Recovered::Committed(_) => publish(txn.id()),
            Recovered::Aborted(_) => drop(discard(txn.id())),
            Recovered::Prepared(_) => unreachable!(),
        }
        txn.finish().await?;
    }
    if client.last_commit().is_some() {
        return Ok(());
    }
    let txn = client.begin().await?;
    let id = txn.id();
    destination.borrow_mut().staged.insert(id, 7);
    if has(Bug::PublishesBeforeCommit) {
        publish(id);
    }
    let committed = txn.commit(&1).await;
    if matches!(committed, Err(TxnError::OutcomeUnknown { .. }))
        && (has(Bug::DiscardsUnknown)
            || has(Bug::DiscardsUndecided) && client.outcome(id).await? == TxnOutcome::Undecided)
    {
        discard(id);
    }
    let txn = committed?;
    if has(Bug::FinishesBeforePublishing) {
        return Ok(txn.finish().await.map(|()| publish(id))?);
    }
    publish(id);
    Ok(txn.finish().await?)
}

/// Runs `check_client` on the program. Returns the failure message, or `None` if it passes.
async fn explore(bug: Option<Bug>) -> Option<String> {
    let test = check_client(
        async || Ok(RefCell::default()),
        async |process, destination| program(bug, process, destination).await,
        async |destination| (destination.borrow().published == [7]).then_some(()).ok_or("wrong output".into()),
    );
    AssertUnwindSafe(test).catch_unwind().await.err().map(|panic| *panic.downcast().unwrap())
}

#[tokio::test]
async fn a_correct_program_passes() {
    assert_eq!(explore(None).await, None);
}

#[tokio::test]
async fn each_bug_fails_at_its_schedule() {
    for (bug, schedule) in [
        (Bug::PublishesBeforeCommit, "second-copy-after:2"),
        (Bug::FinishesBeforePublishing, "crash-twice:1"),
        (Bug::RecoveryFinishesFirst, "crash-twice:3"),
        (Bug::DiscardsUnknown, "outage-after:3"),
        (Bug::DiscardsUndecided, "late:3"),
        (Bug::SkipsRecover, "crash-after:3"),
        (Bug::PublishesAgain, "second-copy-after:3"),
        (Bug::ChangesName, "lost-request:1"),
    ] {
        let message = explore(Some(bug)).await.unwrap();
        assert!(message.contains(&format!("RATIFIED_SCHEDULE={schedule} cargo test")), "{bug:?}: {message}");
        assert!(!message.contains("successor"), "{bug:?} was blamed on overlapping copies: {message}");
    }
}

#[test]
fn the_variable_selects_one_schedule() {
    for (value, passes, expected) in
        [("late:3", true, "schedule late:3 (1 of 1)"), ("late:5", false, "a request up to 4")]
    {
        let mut test = Command::new(std::env::current_exe().unwrap());
        let output =
            test.args(["a_correct_program_passes", "--nocapture"]).env("RATIFIED_SCHEDULE", value).output().unwrap();
        assert_eq!(output.status.success(), passes);
        assert!(String::from_utf8_lossy(&output.stderr).contains(expected), "{output:?}");
    }
}
