//! Runs the relay as a user would: several times, with more purchases in between.
#![allow(clippy::unwrap_used, reason = "test code")]

use std::{fs, path::Path, process::Command};

use ratified::{
    job::{Read, Source as _},
    topic::{LocalLog, Log, Topic},
};
use ratified_coordinator::{Config, Coordinator};
use ratified_servers::Postgres;
use relay::{Output, read};

fn run(dir: &Path, database: &str, coordinator: &str, args: &[&str]) -> String {
    let mut job = Command::new(env!("CARGO_BIN_EXE_relay"));
    job.current_dir(dir).args(args).env("DATABASE_URL", database);
    let output = job.env("RATIFY_URL", coordinator).output().unwrap();
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

async fn read_all(sales: impl Log) -> Vec<String> {
    let mut reader = Topic::new(sales).unwrap().reader().until_end();
    reader.seek(None).await.unwrap();
    let mut sales = Vec::new();
    loop {
        match reader.read(1000).await.unwrap() {
            Read::Records(read) => {
                sales.extend(read.into_iter().map(|sale| String::from_utf8(sale.message.payload.to_vec()).unwrap()));
            }
            Read::Idle => {}
            Read::End => return sales,
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_purchase_is_in_the_topic_and_in_the_database_once() {
    let dir = tempfile::tempdir().unwrap();
    relay_twice(dir.path(), &[]).await;
    assert_eq!(read_all(LocalLog::open(dir.path().join("sales")).await.unwrap()).await, SALES);
}

#[cfg(feature = "nats")]
#[tokio::test(flavor = "multi_thread")]
async fn relay_uses_topics_in_an_external_nats_server() {
    use ratified::topic::nats::{Durability, NatsLog};

    let dir = tempfile::tempdir().unwrap();
    let nats = ratified_servers::Nats::start(1);
    let printed = run(dir.path(), "", "", &["--nats", &nats.urls(), "--fill", "rows"]);
    assert!(printed.starts_with("error: --durability: NATS does not report whether "), "{printed}");

    relay_twice(dir.path(), &["--nats", &nats.urls(), "--durability", "sync-always"]).await;
    let sales = NatsLog::builder(nats.urls(), "sales".parse().unwrap(), Durability::SyncAlways);
    assert_eq!(read_all(sales.connect().await.unwrap()).await, SALES);
    assert!(!dir.path().join("sales").exists());
}

const SALES: [&str; 3] = ["95 50", "97 1005", "98 99"];

/// Fills the input topic and runs the relay, twice, then checks the tables. `log` has the flags that select the topics'
/// storage.
async fn relay_twice(dir: &Path, log: &[&str]) {
    let server = Postgres::start();
    let coordinator = Coordinator::start(Config::local(dir.join("coordinator"))).await.unwrap();
    let run = |args: &[&str]| run(dir, &server.url(), &coordinator.base_url(), &[log, args].concat());
    let purchases = |rows: &str| fs::write(dir.join("rows"), format!("header\n{rows}")).unwrap();

    purchases("900,330,1,95,1,0.50,0\n900,330,1,96,many,0.50,0\n900,330,2,97,1,10.05,0\n");
    assert_eq!(run(&["--fill", "rows"]), "3 purchases are in the topic\n");
    assert_eq!(run(&["--first-start"]), "3 purchases read, 1 transactions committed\n");
    assert_eq!(run(&[]), "0 purchases read, 0 transactions committed\n");
    purchases("900,330,3,98,1,0.99,0\n");
    assert_eq!(run(&["--fill", "rows"]), "1 purchases are in the topic\n");
    assert_eq!(run(&[]), "1 purchases read, 1 transactions committed\n");

    assert_eq!(server.sql("SELECT * FROM sale ORDER BY basket"), "1|95|50\n2|97|1005\n3|98|99");
    assert_eq!(server.sql("SELECT * FROM refused"), "900,330,1,96,many,0.50,0");
    coordinator.shutdown().await.unwrap();
}

#[test]
fn row_is_a_sale_only_if_all_its_fields_are_valid() {
    assert_eq!(read("9,3,1,95,1,0.50,0"), Output::Sale { basket: 1, product: 95, cents: 50 });
    for wrong in ["", "9,3,1", "9,3,x,95,1,0.50", "9,3,1,95,1,0.5", "9,3,1,95,1,50", "9,3,1,95,x,0.50"] {
        assert_eq!(read(wrong), Output::Refused { row: wrong.to_owned() });
    }
}
