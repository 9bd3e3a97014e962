//! Two copies of a program: rolling deploys and standbys.

use std::{pin::pin, time::Duration};

use ratified::{JobSink, RuntimeError, TxnError, prelude::JobSinkExt as _, testkit::MemorySink};
use tokio::time::{sleep, timeout};

use super::*;

const TIMEOUT: Duration = Duration::from_secs(3);

/// Asserts that a standby's `open` keeps waiting while the coordinator serves `listings` more listing requests. The
/// standby sends two for each check of the active copy.
pub(crate) async fn assert_waits(coordinator: &TestCoordinator, listings: usize, opening: impl Future) {
    let until = coordinator.count(Operation::Other) + listings;
    let mut opening = pin!(opening);
    while coordinator.count(Operation::Other) < until {
        assert!(timeout(Duration::from_millis(20), &mut opening).await.is_err(), "the standby has opened");
    }
}

#[tokio::test]
async fn a_fenced_copy_gets_only_its_aborted_transactions() -> Test {
    let (coordinator, old) = start().await;
    drop(old.begin().await?.commit("a").await?);
    drop(old.begin().await?.prepare("b").await?);
    let late = old.begin().await?;
    let new = on_host(&coordinator, "new").open().await?;
    assert_eq!(recover(&new).await, ["committed a", "prepared b", "aborted"]);
    assert!(matches!(late.commit("c").await, Err(TxnError::Fenced { .. })));
    assert_eq!(recover(&old).await, ["aborted"]);
    assert!(matches!(old.recover().await, Err(TxnError::Fenced { .. })));
    old.close().await?;
    Ok(new.begin().await?.commit("c").await?.finish().await?)
}

#[tokio::test]
async fn only_aborted_work_is_discardable() -> Test {
    let (coordinator, old) = start().await;
    let orphan = old.begin().await?.id();
    let new = on_host(&coordinator, "new").open().await?;
    recover(&new).await;
    let staged = [
        orphan,
        new.begin().await?.id(),
        new.begin().await?.prepare("a").await?.id(),
        new.begin().await?.commit("b").await?.id(),
        coordinator.client("other").open().await?.begin().await?.id(),
    ];
    for copy in [old, new] {
        assert_eq!(tokio::spawn(async move { copy.discardable(staged).await }).await??, [orphan]);
    }
    Ok(())
}

#[tokio::test]
async fn a_standby_waits_for_an_idle_client_and_replaces_a_dead_one() -> Test {
    let coordinator = TestCoordinator::start().await;
    let replica = |host| on_host(&coordinator, host).standby(true).standby_timeout(TIMEOUT).open();
    let active = replica("a").await?;
    let mut standby = pin!(replica("b"));
    assert_waits(&coordinator, 80, &mut standby).await;
    drop(active.begin().await?.commit("a").await?);
    drop(active);
    assert_eq!(recover(&standby.await?).await, ["committed a"]);
    Ok(())
}

#[tokio::test]
async fn only_one_candidate_takes_a_closed_client() -> Test {
    let (coordinator, client) = start().await;
    let replica = |host| on_host(&coordinator, host).standby(true).standby_timeout(TIMEOUT * 3).open();
    client.close().await?;
    let mut slow = pin!(replica("a"));
    let held = cancel(&coordinator, Operation::Open, &mut slow).await;
    assert_eq!(coordinator.count(Operation::Other), 2, "a closed client needs only one check");
    let fast = tokio::spawn(replica("b")).await??;
    held.release().await;
    assert_waits(&coordinator, 2, slow).await;
    Ok(fast.begin().await?.commit("a").await?.finish().await?)
}

async fn own_loops_take_turns(coordinator: Option<&TestCoordinator>) -> Test {
    let output = MemorySink::new().direct_commit(true).store_claims(true);
    let replica = |is_standby| {
        let sink = JobSink::named("orders", output.clone()).standby(is_standby).standby_timeout(TIMEOUT);
        match coordinator {
            Some(coordinator) => sink.coordinator_api(coordinator.api()),
            None => sink.state_in_destination(),
        }
    };
    let commit_next = async |sink: &mut JobSink<MemorySink<u32>>| {
        let next = sink.committed_position()?.unwrap_or(0) + 1;
        sink.write(next).await?;
        sink.commit_position(&next).await?;
        sink.flush_commits().await
    };
    let dir = tempfile::tempdir()?;
    let error = replica(true).state_dir(dir.path()).open().await.err().unwrap();
    assert!(error.to_string().contains("cannot use a state_dir"), "{error}");

    let mut first = replica(true).open().await?;
    let second = tokio::spawn(replica(true).open());
    sleep(TIMEOUT * 3 / 2).await;
    commit_next(&mut first).await?;
    first.close().await?;
    let mut second = second.await??;
    commit_next(&mut second).await?;

    let mut intruder = replica(false).open().await?;
    commit_next(&mut intruder).await?;
    assert!(matches!(commit_next(&mut second).await, Err(RuntimeError::Fenced { .. })));
    drop(intruder);
    second.reopen().await?;
    commit_next(&mut second).await?;
    assert_eq!(output.visible(), [1, 2, 3, 4]);
    Ok(second.close().await?)
}

#[tokio::test]
async fn own_loops_take_turns_with_and_without_a_coordinator() -> Test {
    let coordinator = TestCoordinator::start().await;
    tokio::try_join!(Box::pin(own_loops_take_turns(Some(&coordinator))), Box::pin(own_loops_take_turns(None))).map(drop)
}
