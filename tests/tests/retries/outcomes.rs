//! One test for each row of the outcome table: the result of a commit or an abort in each state of a transaction.
//!
//! The preserver is the part of the coordinator that retains outcomes for retried requests.

use std::time::Duration;

use ratified::{TxnError, client::TxnOutcome, protocol::EndReason, testkit::NetworkFault};

use super::*;

#[tokio::test]
async fn open_is_decided_by_the_first_call() -> Test {
    let (_coordinator, client) = start().await;
    let first = client.begin().await?;
    let second = client.begin().await?;
    assert_eq!(client.outcome(first.id()).await?, TxnOutcome::Undecided);
    assert_eq!(client.outcome(first.commit("a").await?.id()).await?, TxnOutcome::Committed);
    assert_eq!(client.outcome(second.abort().await?.id()).await?, TxnOutcome::Aborted);
    Ok(())
}

#[tokio::test]
async fn prepared_is_decided_by_the_next_process() -> Test {
    let (coordinator, client) = start().await;
    let fenced = client.begin().await?.prepare_bytes([0, 255]).await?;
    let id = fenced.id();
    let next = open(&coordinator).await;
    assert!(matches!(fenced.commit().await, Err(TxnError::Fenced { .. })));
    assert_eq!(next.retry_commit(id).await?.payload_bytes(), [0, 255]);
    Ok(())
}

#[tokio::test]
async fn committed_is_replayed_from_the_preserver() -> Test {
    let (coordinator, client) = start().await;
    let txn = client.begin().await?.prepare("a").await?;
    open(&coordinator).await.retry_commit(txn.id()).await?.finish().await?;
    coordinator.restart().await;
    assert_eq!(txn.commit().await?.payload::<String>()?, "a");
    Ok(())
}

#[tokio::test]
async fn committed_cannot_be_aborted() -> Test {
    let (coordinator, client) = start().await;
    let txn = client.begin().await?.prepare("a").await?;
    drop(open(&coordinator).await.retry_commit(txn.id()).await?);
    assert!(matches!(txn.abort().await, Err(TxnError::Committed { .. })));
    Ok(())
}

#[tokio::test]
async fn timed_out_cannot_be_committed() -> Test {
    let coordinator = TestCoordinator::start().await;
    let client = coordinator.client("orders").transaction_timeout(Duration::from_millis(100)).open().await?;
    coordinator.inject_always(Operation::KeepAlive, NetworkFault::LoseRequest);
    let txn = client.begin().await?;
    while client.outcome(txn.id()).await? == TxnOutcome::Undecided || !coordinator.all_faults_fired() {}
    assert!(matches!(txn.commit("a").await, Err(TxnError::Aborted { reason: Some(EndReason::Timeout), .. })));
    assert_eq!(recover(&client).await, ["aborted"]);
    Ok(())
}

#[tokio::test]
async fn fenced_cannot_be_committed() -> Test {
    let (coordinator, client) = start().await;
    let txn = client.begin().await?;
    let second = coordinator.client("orders").pending_dir(coordinator.pending_dir().join("other")).open().await?;
    assert!(matches!(txn.commit("a").await, Err(TxnError::Fenced { .. })));
    assert!(matches!(client.begin().await, Err(TxnError::Fenced { .. })));
    assert_eq!(recover(&second).await, ["aborted"]);
    Ok(())
}

#[tokio::test]
async fn absent_was_not_begun() -> Test {
    let (coordinator, client) = start().await;
    let foreign = coordinator.client("other").open().await?.begin().await?.id();
    assert_eq!(client.outcome(foreign).await?, TxnOutcome::NotBegun);
    assert!(matches!(client.retry_commit(foreign).await, Err(TxnError::NotPending { .. })));
    Ok(())
}

#[tokio::test]
async fn expired_is_never_guessed_and_does_not_stop_recovery() -> Test {
    let (coordinator, client) = start().await;
    let id = client.begin().await?.id();
    recover(&coordinator.client("orders").pending_dir(coordinator.pending_dir().join("other")).open().await?).await;
    coordinator.expire_outcomes().await;
    let client = open(&coordinator).await;
    assert_eq!(client.outcome(id).await?, TxnOutcome::Expired);
    assert!(matches!(client.retry_commit(id).await, Err(TxnError::OutcomeLost { id: lost, .. }) if lost == id));
    assert_eq!(client.discardable([id]).await?, []);
    assert!(recover(&client).await.is_empty());
    assert!(matches!(open(&coordinator).await.retry_commit(id).await, Err(TxnError::NotPending { .. })));
    Ok(())
}

#[tokio::test]
async fn a_known_outcome_is_not_forgotten() -> Test {
    let (_coordinator, client) = start().await;
    let id = client.begin().await?.commit("a").await?.id();
    client.forget(id).await?;
    assert_eq!(recover(&client).await, ["committed a"]);
    Ok(())
}

#[tokio::test]
async fn lost_store_is_reported_and_the_client_is_not_recreated() -> Test {
    let (coordinator, client) = start().await;
    let id = client.begin().await?.commit("a").await?.id();
    coordinator.lose_store().await;
    let error = coordinator.client("orders").open().await.unwrap_err();
    assert!(matches!(&error, TxnError::StoreLost { pending, .. } if *pending == [id]), "{error}");
    assert!(coordinator.api().clients(&Default::default()).await?.items.is_empty());
    Ok(())
}

#[tokio::test]
async fn an_unavailable_store_leaves_the_outcome_unknown() -> Test {
    let coordinator = TestCoordinator::start().await;
    let client = coordinator.client("orders").deadline(Duration::from_secs(3)).open().await?;
    let txn = client.begin().await?;
    coordinator.stop().await;
    let Err(TxnError::OutcomeUnknown { id, .. }) = txn.commit("a").await else { panic!("there was no response") };
    coordinator.restart().await;
    assert_eq!(client.retry_commit(id).await?.payload::<String>()?, "a");
    Ok(())
}
