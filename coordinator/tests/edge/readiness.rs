//! `/readyz` fails when the writer, which applies requests and syncs them to the store, stalls or stops.

use std::sync::Arc;

use ratified_coordinator::{
    Config,
    spi::{
        Frontend, SystemClock,
        store::MemoryStore,
        writer::{BatchCapacity, Inbox, RandomIds, load},
    },
};
use ratified_core::Limits;
use ratified_protocol::Code;

use crate::support::Response;

#[tokio::test]
async fn readiness_fails_when_the_writer_is_stalled_or_stopped() {
    let mut config = Config::local("not-used");
    config.writer_timeout_ms = 20;
    let frontend = Frontend::new(&config).unwrap();
    let clock = Arc::new(SystemClock::new());
    let capacity = BatchCapacity { requests: 10, bytes: 1 << 20 };
    let mut store = MemoryStore::new();
    let loaded = load(&mut store, Limits::default(), capacity, clock.as_ref(), RandomIds::generate()).unwrap();
    frontend.open(Arc::new(Inbox::new(clock, 100, 1 << 20)), loaded.history);
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let base = format!("http://{}", listener.local_addr().unwrap());
    let router = frontend.router();
    tokio::spawn(async move { axum::serve(listener, router).await });
    let client = ratified_servers::http::client().build().unwrap();
    let get = async |path: &str| Response::read(client.get(format!("{base}{path}")).send().await.unwrap()).await;

    // No writer was started, so the inbox is never drained.
    let stalled = get("/readyz").await;
    assert_eq!(stalled.rejection(), (503, "STORAGE_UNAVAILABLE"));
    assert_eq!(
        stalled.body["detail"],
        "the writer has stopped or is stalled; check the store and the coordinator's log"
    );
    assert_eq!(get("/metrics").await.status, 200);
    frontend.close(Code::ShuttingDown);
    assert_eq!(get("/readyz").await.rejection(), (503, "SHUTTING_DOWN"));
    assert_eq!(get("/healthz").await.status, 200);
}
