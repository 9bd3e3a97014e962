//! One coordinator behind several URLs, some of which are unreachable or become so.
#![allow(clippy::unwrap_used, clippy::panic, clippy::indexing_slicing, reason = "a test that cannot go on must panic")]

use crate::support;

use std::{net::SocketAddr, time::Duration};

use ratified::{
    ApiOptions, CoordinatorApi,
    spi::RetryDelays,
    testkit::{CoordinatorProxy, NetworkFault},
};
use ratified_protocol::{Incarnation, OpenRequest};
use ratified_servers::{Cutter, process::reserved_port};
use support::{World, checkpoint, client, completed, name};
use tokio::net::TcpListener;

/// Returns a client whose retry delay is an hour, so a test hangs if the client waits between two attempts.
fn never_waits(urls: &str) -> CoordinatorApi {
    let delays = RetryDelays { first: Duration::from_secs(3600), longest: Duration::from_secs(3600) };
    let options = ApiOptions::default().delays(delays).request_timeout(Duration::from_secs(3));
    CoordinatorApi::with_options(urls, options).unwrap()
}

async fn closed_port() -> SocketAddr {
    TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap()
}

#[tokio::test]
async fn an_attempt_that_fails_goes_to_the_next_url_at_once() {
    let world = World::start().await;
    let bad = CoordinatorProxy::start(world.addr());
    let closed = closed_port().await;
    let good = world.addr();
    for fault in [
        NetworkFault::LoseRequest,
        NetworkFault::Silence,
        NetworkFault::GatewayError(502),
        NetworkFault::ReplaceResponse("<html>"),
        NetworkFault::DeliverTwice,
    ] {
        bad.inject("/open", fault);
        let coordinator = never_waits(&format!("http://{closed}, http://{}, http://{good}", bad.address()));
        let incarnation = Incarnation::new(uuid::Uuid::new_v4());
        let request = OpenRequest { incarnation, owner: None, create: true, generation: None, if_epoch: None };
        coordinator.open(&client(0), &request).await.unwrap();
        assert!(bad.all_faults_fired(), "{fault:?}");
    }
}

#[tokio::test]
async fn a_job_continues_while_one_of_its_urls_reaches_the_coordinator() {
    let world = World::start().await;
    let proxies = [(); 3].map(|()| Cutter::start_at(([127, 0, 0, 1], reserved_port()).into(), world.addr()));
    let urls = proxies.each_ref().map(|proxy| format!("http://{}", proxy.address())).join(",");
    let mut runtime = world.builder_at(never_waits(&urls)).first_start(true).open(name(), None, []).await.unwrap();
    proxies[0].close();
    for round in 0..12 {
        // One of the three proxies is always open, and it changes in every round.
        proxies[(round + 1) % 3].close();
        runtime.write(format!("{round:02}")).await.unwrap();
        runtime.pre_commit(checkpoint(round as u64 + 1)).await.unwrap();
        runtime.checkpoint_completed(completed(round as u64 + 1)).unwrap();
        runtime.flush_commits().await.unwrap();
        proxies[round % 3].reopen();
    }
    assert_eq!(world.sink.visible(), (0..12).map(|round| format!("{round:02}")).collect::<Vec<_>>());
    assert_eq!(world.unfinished().await, []);
}
