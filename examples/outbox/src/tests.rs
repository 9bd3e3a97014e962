//! Runs the shop after another instance has crashed, and with its topic in a real NATS server.

#[cfg(feature = "nats")]
use ratified::job::{Read, Source as _};
use ratified::{ClientName, TxnId, TxnState, protocol::BeginRequest};
#[cfg(feature = "nats")]
use ratified_servers::Nats;
use ratified_servers::Postgres;
use serde_json::json;

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn shop_does_not_wait_for_a_message_that_a_dead_instance_never_prepared() {
    let dir = tempfile::tempdir().unwrap();
    let postgres = Postgres::start();
    let coordinator = Coordinator::start(Config::local(dir.path().join("coordinator"))).await.unwrap();
    let url = coordinator.base_url();
    let api = CoordinatorApi::new(&url).unwrap();
    let dead: ClientName = "shop~dead".parse().unwrap();
    let id: TxnId = "0190f2c4-7a61-7c3e-9d0a-0d0f6b1c2e3f".parse().unwrap();
    let opening = json!({"incarnation": "6ba7b810-9dad-41d1-80b4-00c04fd430c8", "create": true});
    let opened = api.open(&dead, &serde_json::from_value(opening).unwrap()).await.unwrap();
    let begin = BeginRequest { epoch: Some(opened.epoch), ..BeginRequest::default() };
    api.begin(&dead, id, &begin).await.unwrap();

    let database = postgres.url();
    let path = dir.path().to_str().unwrap();
    let args = ["outbox", "--orders", "40", "--postgres", &database, "--dir", path, "--coordinator", &url];
    assert!(run(Cli::parse_from(args)).await.unwrap());
    assert_eq!(api.get(&dead, id, None).await.unwrap().state, TxnState::Open);
}

#[cfg(feature = "nats")]
#[tokio::test(flavor = "multi_thread")]
async fn shop_publishes_to_an_external_nats_server() {
    let dir = tempfile::tempdir().unwrap();
    let postgres = Postgres::start();
    let mut nats = Nats::start(1);
    let database = postgres.url();
    let urls = nats.urls();
    let path = dir.path().to_str().unwrap();
    let cli = |durability: &[&str]| {
        let args = ["outbox", "--orders", "40", "--postgres", &database, "--dir", path, "--nats", &urls];
        Cli::parse_from([&args[..], durability].concat())
    };
    let durable = ["--durability", "sync-always"];

    let error = run(cli(&[])).await.unwrap_err().to_string();
    assert!(error.starts_with("--durability: NATS does not "), "{error}");
    assert!(run(cli(&durable)).await.unwrap());
    // A second run resumes, and publishes no duplicates.
    assert!(run(cli(&durable)).await.unwrap());

    let mut reader = cli(&durable).topic().await.unwrap().reader().until_end();
    reader.seek(None).await.unwrap();
    let mut messages = 0;
    loop {
        match reader.read(1000).await.unwrap() {
            Read::Records(read) => messages += read.len(),
            Read::Idle => {}
            Read::End => break,
        }
    }
    assert_eq!(messages, 40);
    assert!(!dir.path().join("topic").exists());

    nats.kill(0);
    let error = run(cli(&durable)).await.unwrap_err().to_string();
    assert!(error.contains("cannot connect to NATS: "), "{error}");
}
