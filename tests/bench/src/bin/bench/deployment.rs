//! One side of the comparison in `stores.rs`: a coordinator on PostgreSQL or etcd, and the clients that load it.

use std::{sync::Arc, time::Duration};

use ratified::CoordinatorApi;
use ratified_servers::Etcd;
use ratified_tests::{config::Config, process::Ratifyd};

use super::callers::{Caller, connect};

/// Enough clients that each write to the store carries several transactions. Their calls are batched into shared
/// requests, like those of the jobs in one process.
const CALLERS: usize = 512;
/// The number of clients that are opened concurrently. Each open request needs its own connection.
const OPENERS: usize = 32;
const PARTITIONS: usize = 6;
/// Three members, as in a deployment that must survive the loss of a machine.
pub(crate) const ETCD_MEMBERS: usize = 3;
/// The pause between two polls of the partitions' state.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long the coordinator may take to load its partitions.
const LOAD_TIMEOUT: Duration = Duration::from_secs(120);

/// A running coordinator and its callers.
pub(crate) struct Deployment {
    pub(crate) node: Ratifyd,
    pub(crate) callers: Vec<Arc<Caller>>,
}

fn etcd_config(etcd: &Etcd) -> Config {
    Config::new()
        .with("store", "\"etcd\"")
        .with("etcd_endpoints", format!("{:?}", etcd.endpoints()))
        .with("etcd_prefix", "\"bench-1\"")
        .with("partitions", PARTITIONS)
        .with("rebalance_delay_seconds", 0)
}

/// Waits until a coordinator serves all partitions.
async fn until_serving(node: &Ratifyd) {
    let http = node.raw();
    let all_serving = async {
        loop {
            let response = http.get("/v1/cluster").await;
            let owners = response.json["owners"].as_array().cloned().unwrap_or_default();
            if owners.iter().filter(|owner| owner["state"] == "SERVING").count() == PARTITIONS {
                return;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    tokio::time::timeout(LOAD_TIMEOUT, all_serving).await.expect("the coordinator did not load all partitions");
}

impl Deployment {
    /// Opens the callers on a running coordinator.
    pub(crate) async fn new(node: Ratifyd) -> Self {
        let api: CoordinatorApi = connect(&node.url(), true);
        let spawn_opener = |first| {
            let api = api.clone();
            tokio::spawn(async move {
                let mut opened = Vec::new();
                for index in (first..CALLERS).step_by(OPENERS) {
                    // No dot in the name: `bench.0` and `bench.1` would be slots of one sink, in the same partition.
                    opened.push(Arc::new(Caller::new(&api, format!("bench-{index}")).await));
                }
                opened
            })
        };
        let tasks: Vec<_> = (0..OPENERS).map(spawn_opener).collect();
        let mut callers = Vec::new();
        for task in tasks {
            callers.extend(task.await.expect("opening a caller panicked"));
        }
        Self { node, callers }
    }

    /// Starts a coordinator that keeps its state in this etcd.
    pub(crate) async fn start_on_etcd(etcd: &Etcd) -> Self {
        let node = Ratifyd::start(etcd_config(etcd)).await;
        until_serving(&node).await;
        Self::new(node).await
    }
}
