//! The requests and bytes of a job without a disk.

use std::time::Duration;

use ratified::prelude::*;
use ratified_servers::proxy::Meter;

use crate::{Broker, proxy::relay};

#[path = "../../../../../tests/values/tests/values/costs/method.rs"]
mod method;

async fn measure(idles: bool) {
    let broker = Broker::shared();
    let topic = broker.create_topic(0);
    let admin = broker.admin_url().replace("http://", "").parse().unwrap();
    let meters = [relay(&broker, |_| true), admin].map(|server| Meter::start(server, Duration::ZERO));
    let pulsar = Pulsar::new(&format!("pulsar://{}", meters[0].address()), &format!("http://{}", meters[1].address()));
    let pulsar = pulsar.unwrap();
    let costs = method::measure("Pulsar", &meters, idles, || PulsarSink::json(&pulsar, &topic).unwrap()).await;
    assert!(costs.commit.requests <= 20 && costs.commit.bytes <= 10_000, "{costs:?}");
    assert!(costs.start.requests <= 200, "{costs:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_commit_and_a_start_stay_within_their_budgets() {
    measure(false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_with_an_idle_minute() {
    measure(true).await;
}
