//! A client that keeps running while its requests are lost, repeated, delayed or cancelled.

use std::time::Duration;

use ratified::{client::TxnOutcome, testkit::NetworkFault};
use tokio::task::JoinSet;

use super::*;

const FAULTS: [NetworkFault; 8] = [
    NetworkFault::LoseRequest,
    NetworkFault::LoseResponse,
    NetworkFault::TruncateResponse,
    NetworkFault::ReplaceResponse("<html>Please log in</html>"),
    NetworkFault::ReplaceResponse(""),
    NetworkFault::GatewayError(429),
    NetworkFault::GatewayError(503),
    NetworkFault::DeliverTwice,
];

/// Makes the next call of each operation hit every fault, one per attempt.
pub(crate) fn inject_all(coordinator: &TestCoordinator, operations: &[Operation]) {
    for operation in operations {
        for fault in FAULTS {
            coordinator.inject(*operation, fault);
        }
    }
}

#[tokio::test]
async fn a_lost_commit_response_is_retried_with_the_same_id() -> Test {
    let (coordinator, client) = start().await;
    coordinator.inject(Operation::Commit, NetworkFault::LoseResponse);
    let txn = client.begin().await?.commit("a").await?;
    let commits = coordinator.requests().into_iter().filter(|seen| seen.operation == Operation::Commit);
    assert_eq!(Vec::from_iter(commits.map(|seen| seen.txn_id)), [Some(txn.id()); 2]);
    Ok(())
}

#[tokio::test]
async fn every_call_survives_every_fault() -> Test {
    use Operation::*;
    let coordinator = TestCoordinator::start().await;
    inject_all(&coordinator, &[Open, Begin, Prepare, Commit, Abort, Finish, Lookup]);
    let client = open(&coordinator).await;
    drop(client.begin().await?.prepare("a").await?.commit().await?);
    drop(client.begin().await?);
    assert_eq!(recover(&client).await, ["committed a", "aborted"]);
    assert!(after_restart(&coordinator, client).await.is_empty());
    Ok(())
}

#[tokio::test]
async fn recovery_repeats_a_cancelled_commit_and_leaves_held_transactions_alone() -> Test {
    let (coordinator, client) = start().await;
    let held = client.begin().await?;
    drop(cancel(&coordinator, Operation::Commit, client.begin().await?.commit("b")).await);
    assert_eq!(recover(&client).await, ["committed b"]);
    held.commit("a").await?.finish().await?;
    assert_eq!(client.last_commit().unwrap().payload::<String>()?, "b");
    Ok(())
}

#[tokio::test]
async fn an_open_transaction_is_kept_alive_until_it_is_dropped() -> Test {
    let coordinator = TestCoordinator::start().await;
    let client = coordinator.client("orders").transaction_timeout(Duration::from_secs(3)).open().await?;
    let older = client.begin().await?;
    let dropped = client.begin().await?.id();
    while client.outcome(dropped).await? == TxnOutcome::Undecided {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert_eq!(client.outcome(older.id()).await?, TxnOutcome::Undecided);
    Ok(())
}

#[tokio::test]
async fn tasks_commit_concurrently() -> Test {
    let (coordinator, client) = start().await;
    coordinator.inject_times(Operation::Commit, NetworkFault::LoseResponse, 5);
    let commit = async |client: Client| client.begin().await?.commit("a").await.map(drop);
    for result in JoinSet::from_iter((0..64).map(|_| commit(client.clone()))).join_all().await {
        result?;
    }
    assert!(coordinator.count(Operation::Commit) >= 64 + 5);
    assert_eq!(after_restart(&coordinator, client).await, ["committed a"; 64]);
    Ok(())
}

#[tokio::test]
async fn a_second_url_takes_over() -> Test {
    let down = TestCoordinator::start().await;
    let coordinator = TestCoordinator::start().await;
    down.stop().await;
    let client =
        coordinator.client("orders").coordinator(format!("{},{}", down.url(), coordinator.url())).open().await?;
    client.begin().await?.commit("a").await?.finish().await?;
    assert_eq!(coordinator.count(Operation::Commit), 1);
    Ok(())
}

#[tokio::test]
async fn a_blocked_runtime_does_not_stop_the_keep_alive() -> Test {
    let coordinator = TestCoordinator::start().await;
    let client = coordinator.client("orders").transaction_timeout(Duration::from_secs(3)).open().await?;
    let txn = client.begin().await?;
    ratified_servers::process::wait_for("keep-alives", || (coordinator.count(Operation::KeepAlive) > 3).then_some(()));
    Ok(txn.commit("a").await?.finish().await?)
}

#[tokio::test]
async fn recovery_finds_a_begin_that_lost_its_response() -> Test {
    let coordinator = TestCoordinator::start().await;
    let client = coordinator.client("orders").deadline(Duration::from_secs(3)).open().await?;
    coordinator.inject_always(Operation::Begin, NetworkFault::LoseResponse);
    assert!(client.begin().await.unwrap_err().is_temporary());
    assert_eq!(recover(&client).await, ["aborted"]);
    assert_eq!(coordinator.api().txns(&Default::default()).await?.items, []);
    Ok(())
}
