//! Tests that a retried commit gets its true outcome. These tests use only the public API and `TestCoordinator`, so you
//! can copy them.
//!
//! Dropping a client and opening its name again simulates a crash and a restart.
#![allow(clippy::unwrap_used, clippy::panic, clippy::indexing_slicing, reason = "test code")]

mod crashes;
mod deploys;
mod explore;
mod jobs;
mod kit;
mod network;
mod outcomes;
mod overlaps;
mod storage;

use ratified::{
    BoxError, Client, Recovered,
    testkit::{HeldRequest, Operation, TestCoordinator},
};

type Test = Result<(), BoxError>;

async fn start() -> (TestCoordinator, Client) {
    let coordinator = TestCoordinator::start().await;
    let client = open(&coordinator).await;
    (coordinator, client)
}

async fn open(coordinator: &TestCoordinator) -> Client {
    coordinator.client("orders").open().await.unwrap()
}

/// Returns a builder for the same client on another host, which has its own pending directory.
fn on_host(coordinator: &TestCoordinator, host: &str) -> ratified::client::ClientBuilder {
    coordinator.client("orders").pending_dir(coordinator.pending_dir().join(host))
}

/// Recovers the client's transactions, finishes the decided ones, and returns a description of each.
async fn recover(client: &Client) -> Vec<String> {
    let mut found = Vec::new();
    for txn in client.recover().await.unwrap() {
        match txn {
            Recovered::Committed(txn) => {
                found.push(format!("committed {}", txn.payload::<String>().unwrap()));
                txn.finish().await.unwrap();
            }
            Recovered::Aborted(txn) => {
                found.push("aborted".to_owned());
                txn.finish().await.unwrap();
            }
            Recovered::Prepared(txn) => found.push(format!("prepared {}", txn.payload::<String>().unwrap())),
        }
    }
    found
}

/// Crashes the client and restarts the coordinator. Returns the transactions that a new process recovers.
async fn after_restart(coordinator: &TestCoordinator, crashed: Client) -> Vec<String> {
    drop(crashed);
    coordinator.restart().await;
    recover(&open(coordinator).await).await
}

/// Cancels a call once its request is on the wire. Releasing the request makes it take effect.
async fn cancel(coordinator: &TestCoordinator, operation: Operation, call: impl Future) -> HeldRequest {
    let mut held = coordinator.hold(operation);
    tokio::select! {
        _ = call => panic!("the call ended although its {operation:?} was held"),
        () = held.arrived() => held,
    }
}
