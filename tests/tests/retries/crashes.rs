//! One test for each point at which a process can die.

use super::*;

#[tokio::test]
async fn before_the_begin_arrives() -> Test {
    let (coordinator, client) = start().await;
    drop(cancel(&coordinator, Operation::Begin, client.begin()).await);
    assert_eq!(after_restart(&coordinator, client).await, ["aborted"]);
    Ok(())
}

#[tokio::test]
async fn while_staging() -> Test {
    let (coordinator, client) = start().await;
    drop(client.begin().await?);
    assert_eq!(after_restart(&coordinator, client).await, ["aborted"]);
    Ok(())
}

#[tokio::test]
async fn before_the_response_to_prepare() -> Test {
    let (coordinator, client) = start().await;
    cancel(&coordinator, Operation::Prepare, client.begin().await?.prepare("a")).await.release().await;
    assert_eq!(after_restart(&coordinator, client).await, ["prepared a"]);
    Ok(())
}

#[tokio::test]
async fn before_the_commit_arrives() -> Test {
    let (coordinator, client) = start().await;
    let late = cancel(&coordinator, Operation::Commit, client.begin().await?.commit("a")).await;
    assert_eq!(after_restart(&coordinator, client).await, ["aborted"]);
    late.release().await;
    assert!(open(&coordinator).await.last_commit().is_none());
    Ok(())
}

#[tokio::test]
async fn before_the_response_to_commit() -> Test {
    let (coordinator, client) = start().await;
    cancel(&coordinator, Operation::Commit, client.begin().await?.commit("a")).await.release().await;
    assert_eq!(after_restart(&coordinator, client).await, ["committed a"]);
    Ok(())
}

#[tokio::test]
async fn while_publishing_and_for_longer_than_the_retention() -> Test {
    let (coordinator, client) = start().await;
    drop(client.begin().await?.commit("a").await?);
    client.begin().await?.commit("b").await?.finish().await?;
    coordinator.expire_outcomes().await;
    assert_eq!(after_restart(&coordinator, client).await, ["committed a"]);
    Ok(())
}

#[tokio::test]
async fn while_discarding() -> Test {
    let (coordinator, client) = start().await;
    drop(client.begin().await?.abort().await?);
    assert_eq!(after_restart(&coordinator, client).await, ["aborted"]);
    assert!(recover(&open(&coordinator).await).await.is_empty());
    Ok(())
}

#[tokio::test]
async fn before_the_finish_arrives() -> Test {
    let (coordinator, client) = start().await;
    drop(cancel(&coordinator, Operation::Finish, client.begin().await?.commit("a").await?.finish()).await);
    assert_eq!(after_restart(&coordinator, client).await, ["committed a"]);
    Ok(())
}

#[tokio::test]
async fn before_the_response_to_finish_and_for_longer_than_the_retention() -> Test {
    let (coordinator, client) = start().await;
    cancel(&coordinator, Operation::Finish, client.begin().await?.commit("a").await?.finish()).await.release().await;
    client.begin().await?.commit("b").await?.finish().await?;
    coordinator.expire_outcomes().await;
    assert!(after_restart(&coordinator, client).await.is_empty());
    assert_eq!(open(&coordinator).await.last_commit().unwrap().payload::<String>()?, "b");
    Ok(())
}

#[tokio::test]
async fn during_recovery() -> Test {
    let (coordinator, client) = start().await;
    drop(client.begin().await?.commit("a").await?);
    let client = open(&coordinator).await;
    drop(client.recover().await?);
    assert_eq!(after_restart(&coordinator, client).await, ["committed a"]);
    Ok(())
}
