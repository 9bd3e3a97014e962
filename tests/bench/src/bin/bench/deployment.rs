//! A coordinator on one of the stores, with the callers that load it.

use std::{sync::Arc, time::Duration};

use ratified::CoordinatorApi;
use ratified_servers::Etcd;
use ratified_tests::{config::Config, process::Ratifyd};

use super::callers::{Caller, connect};

/// So many that each write has decisions of several to carry. They share requests, as the jobs of a process do.
const CALLERS: usize = 512;
/// How many of them begin at once: each has a connection of its own for that.
const OPENERS: usize = 32;
const PARTITIONS: usize = 6;
/// Of etcd, as where a machine may be lost.
pub(crate) const ETCD_MEMBERS: usize = 3;
/// How often is looked what a coordinator serves, and how long a load of many clients may take.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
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
    let raw = node.raw();
    let served = async {
        loop {
            let told = raw.get("/v1/cluster").await;
            let owners = told.json["owners"].as_array().cloned().unwrap_or_default();
            if owners.iter().filter(|owner| owner["state"] == "SERVING").count() == PARTITIONS {
                return;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    tokio::time::timeout(LOAD_TIMEOUT, served).await.expect("a coordinator has its share of the partitions");
}

impl Deployment {
    pub(crate) async fn new(node: Ratifyd) -> Self {
        let api: CoordinatorApi = connect(&node.url(), true);
        let open = |first| {
            let api = api.clone();
            tokio::spawn(async move {
                let mut opened = Vec::new();
                for at in (first..CALLERS).step_by(OPENERS) {
                    // With a dot they would be slots of one sink, and lie in one partition.
                    opened.push(Arc::new(Caller::new(&api, format!("bench-{at}")).await));
                }
                opened
            })
        };
        let opening: Vec<_> = (0..OPENERS).map(open).collect();
        let mut callers = Vec::new();
        for opened in opening {
            callers.extend(opened.await.expect("callers are there"));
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
