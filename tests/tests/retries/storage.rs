//! Tests a lost, damaged or restored store or pending directory, and payloads that cannot be stored.
//!
//! The store holds the coordinator's data. The pending directory holds the ids of a client's unfinished transactions.

use std::{fs, process::Command};

use ratified::{TxnError, embedded::backup::restore, protocol::AcceptRequest};

use super::*;

#[tokio::test]
async fn a_lost_pending_directory_loses_no_commit() -> Test {
    let (coordinator, client) = start().await;
    drop(client.begin().await?.commit("a").await?);
    fs::remove_dir_all(coordinator.pending_dir())?;
    assert!(matches!(client.begin().await, Err(TxnError::Pending(_))));
    assert_eq!(after_restart(&coordinator, client).await, ["committed a"]);
    Ok(())
}

#[tokio::test]
async fn damaged_or_unusable_pending_directory_does_not_fence_the_running_client() -> Test {
    let (coordinator, client) = start().await;
    let damaged = tempfile::tempdir()?;
    let file = damaged.path().join("orders.pending");
    fs::write(&file, "not a pending file")?;
    for dir in [damaged.path(), &file] {
        let error = coordinator.client("orders").pending_dir(dir).open().await.unwrap_err();
        assert!(matches!(error, TxnError::Pending(_)) && error.to_string().contains("orders.pending"), "{error}");
    }
    client.begin().await?.commit("a").await?.finish().await?;
    Ok(())
}

#[tokio::test]
async fn an_invalid_payload_commits_nothing() -> Test {
    let (coordinator, client) = start().await;
    let oversized = client.begin().await?.commit_bytes(vec![0; 65_537]).await;
    assert!(matches!(oversized, Err(TxnError::PayloadTooLarge { bytes: 65_537, .. })));
    assert!(matches!(client.begin().await?.commit(&f64::NAN).await, Err(TxnError::Payload(_))));
    assert_eq!(recover(&client).await, ["aborted"; 2]);
    assert_eq!(coordinator.count(Operation::Commit), 0);
    Ok(())
}

#[tokio::test]
async fn the_largest_payloads_are_recovered_whole() -> Test {
    let (coordinator, client) = start().await;
    let payload = "a".repeat(65_536 - 2);
    for _ in 0..20 {
        drop(client.begin().await?.commit(&payload).await?);
    }
    assert!(open(&coordinator).await.last_commit().unwrap().payload::<String>()? == payload);
    assert!(after_restart(&coordinator, client).await == vec![format!("committed {payload}"); 20]);
    Ok(())
}

#[tokio::test]
async fn store_rolled_back_to_a_snapshot_is_detected() -> Test {
    let dir = tempfile::tempdir()?;
    let shell = |script| assert!(Command::new("sh").args(["-c", script]).current_dir(&dir).status().unwrap().success());
    let coordinator = TestCoordinator::start_with(|config| config.data_dir = dir.path().join("store")).await;
    let txn = open(&coordinator).await.begin().await?;
    // The coordinator may rename a file during the copy.
    shell("until cp -a store snapshot; do rm -r snapshot; done");
    drop(txn.commit("a").await?);
    coordinator.stop().await;
    shell("rm -r store && mv snapshot store");
    coordinator.restart().await;
    assert!(matches!(coordinator.client("orders").open().await, Err(TxnError::StoreLost { .. })));
    Ok(())
}

#[tokio::test]
async fn a_commit_after_a_restored_backup_is_never_repeated_or_reported_as_aborted() -> Test {
    let dir = tempfile::tempdir()?;
    let store = dir.path().join("store");
    let backup = dir.path().join("backup");
    let coordinator = TestCoordinator::start_with(|config| config.data_dir = store.clone()).await;
    let client = open(&coordinator).await;
    client.begin().await?.commit("kept").await?.finish().await?;
    let kept = client.last_commit().unwrap().id();
    let txn = client.begin().await?;
    coordinator.api().backup_to(&backup).await?;
    let id = txn.commit("a").await?.id();
    let standby = || on_host(&coordinator, "standby").standby(true).standby_timeout(std::time::Duration::from_secs(2));
    crate::deploys::assert_waits(&coordinator, 4, standby().open()).await;
    coordinator.stop().await;
    fs::remove_dir_all(&store)?;
    restore(&backup, &store)?;
    coordinator.restart().await;
    assert!(matches!(coordinator.client("orders").open().await, Err(TxnError::StoreLost { .. })));

    coordinator.api().accept(&"orders".parse()?, &AcceptRequest::new("disk lost".to_owned().try_into()?)).await?;
    let accepting = |id| coordinator.client("orders").accept_lost_commits(id).open();
    for _ in 0..2 {
        let error = coordinator.client("orders").open().await.unwrap_err();
        let TxnError::CommitsLost { newest, restored, pending, .. } = error else { panic!("{error}") };
        assert_eq!((newest, restored.unwrap().id(), pending), (id, kept, vec![id]));
        assert!(matches!(accepting(kept).await, Err(TxnError::CommitsLost { .. })));
        assert!(matches!(accepting(id).await?.recover().await, Err(TxnError::OutcomeLost { .. })));
    }
    // This copy has only waited.
    assert!(matches!(standby().open().await, Err(TxnError::CommitsLost { .. })));
    // A copy with a new directory learns of the loss from the one that has stopped.
    for host in ["new", "newer"] {
        assert!(matches!(on_host(&coordinator, host).open().await, Err(TxnError::CommitsLost { .. })));
    }
    let client = accepting(id).await?;
    assert_eq!(client.discardable([id]).await?, []);
    client.forget(id).await?;
    drop(client.begin().await?.commit("b").await?);
    assert_eq!(after_restart(&coordinator, client).await, ["committed b"]);
    assert_eq!(on_host(&coordinator, "new").open().await?.last_commit().unwrap().payload::<String>()?, "b");
    Ok(())
}
