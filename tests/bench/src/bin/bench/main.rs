//! Measures the coordinator's commit latency and throughput, each against a baseline in the same run.
//!
//! Usage: `bench [SECONDS_PER_ROUND] [ROUNDS] [PART...]`. Without a part, all parts run. Use a release build.
//!
//! The coordinator is the workspace's `ratifyd`, or the binary that `RATIFYD` names. Its store is in `TMPDIR`.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::indexing_slicing,
    reason = "test program: a failure here ends the run"
)]

mod cluster;
mod echo;
mod gathering;
mod latency;
mod single;
mod stores;
mod table;

use std::time::Duration;

use ratified::{ApiOptions, ClientName, CoordinatorApi, Epoch, TxnId, protocol};
use ratified_tests::{config::Config, process::Ratifyd};
use uuid::Uuid;

const PARTS: [&str; 3] = ["gathering", "latency", "stores"];

#[tokio::main(flavor = "multi_thread")]
async fn main() {
    // reqwest has no provider of its own when this package is built alone.
    #[allow(deprecated, reason = "the workspace uses ring")]
    let _already_installed = rustls::crypto::ring::default_provider().install_default();
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    if arguments.first().is_some_and(|word| word == "echo") {
        return echo::serve(&arguments[1]).await;
    }
    // In a task, as a job is: the main thread is none of the runtime's, and each answer would have to wake it.
    tokio::spawn(measure(arguments)).await.expect("it is measured");
}

async fn measure(arguments: Vec<String>) {
    let number = |at: usize, default: u64| arguments.get(at).and_then(|word| word.parse().ok()).unwrap_or(default);
    let (round, rounds) = (Duration::from_secs(number(0, 4)), number(1, 5));
    if cfg!(debug_assertions) {
        println!("not a release build: the numbers mean little");
    }
    let config = Config::new().with("max_open_per_client", 100_000);
    let ratifyd = Ratifyd::start(config).await;
    let mut figures = Vec::new();
    let parts = arguments.get(2..).filter(|parts| !parts.is_empty());
    for part in PARTS.into_iter().filter(|part| parts.is_none_or(|parts| parts.iter().any(|named| named == part))) {
        figures.extend(match part {
            "gathering" => gathering::measure(&ratifyd, round, rounds).await,
            "latency" => latency::measure(&ratifyd).await,
            _ => stores::measure(round, rounds).await,
        });
    }
    table::print(&figures);
}

/// A client that was opened, and what it is called.
struct Opened {
    client: CoordinatorApi,
    name: ClientName,
    epoch: Epoch,
}

impl Opened {
    async fn new(client: &CoordinatorApi, name: String) -> Self {
        let name: ClientName = name.parse().expect("a name");
        let request = protocol::OpenRequest {
            create: true,
            ..protocol::OpenRequest::new(protocol::Incarnation::new(Uuid::new_v4()))
        };
        let opened = client.open(&name, &request).await.expect("the client can be opened");
        Self { client: client.clone(), name, epoch: opened.epoch }
    }

    async fn begin(&self, id: TxnId, request: protocol::BeginRequest) {
        let request = protocol::BeginRequest { epoch: Some(self.epoch), ..request };
        self.client.begin(&self.name, id, &request).await.expect("begin");
    }

    async fn prepare(&self, id: TxnId) {
        let payload = Some(protocol::Payload::new(&b"a handle of a usual size, some sixty bytes of file names"[..]));
        let request = protocol::PrepareRequest { epoch: Some(self.epoch), payload, ..Default::default() };
        self.client.prepare(&self.name, id, &request).await.expect("prepare");
    }

    async fn commit(&self, id: TxnId) {
        let request = protocol::CommitRequest { epoch: Some(self.epoch), ..Default::default() };
        self.client.commit(&self.name, id, &request, None).await.expect("commit");
    }

    /// begin, prepare and commit: one decision.
    async fn decide(&self) {
        let id = new_id();
        self.begin(id, protocol::BeginRequest::default()).await;
        self.prepare(id).await;
        self.commit(id).await;
    }
}

/// A client whose concurrent calls share requests, or have one each.
fn client(url: &str, gather: bool) -> CoordinatorApi {
    CoordinatorApi::with_options(url, ApiOptions::default().gather(gather)).expect("a client")
}

fn new_id() -> TxnId {
    TxnId::try_from(Uuid::now_v7()).expect("a UUIDv7")
}

/// The middle of the values.
fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}
