//! Two copies of a job that have separate coordinators, so that only the commit record keeps them apart.

use std::{
    io::{Read as _, Write as _},
    net::SocketAddr,
    sync::{
        Arc, Barrier, Once,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
};

use ratified::{JobSink, RuntimeError, spi::Point};
use ratified_servers::proxy::Relay;
use serde_json::{Value, json};
use tokio::task::block_in_place;

use super::*;
use crate::site::until;

type Instance = JobSink<PostgresSink<Value>>;

/// A shop, and a second coordinator.
async fn two_coordinators() -> (Shop, Handle) {
    let mut shop = Shop::start().await;
    shop.create("CREATE TABLE t (copy text)");
    let other = Coordinator::start(Config::local(shop.dir.path().join("other"))).await.unwrap();
    (shop, other)
}

fn builder(shop: &Shop, coordinator: &Handle) -> JobSinkBuilder<PostgresSink<Value>> {
    let api = CoordinatorApi::new(&coordinator.base_url()).unwrap();
    JobSinkBuilder::new(shop.table().build().unwrap(), api).first_start(true).direct_commit(true)
}

async fn open(builder: JobSinkBuilder<PostgresSink<Value>>) -> Result<Instance, RuntimeError> {
    builder.open("job".parse().unwrap()).await
}

async fn commit(copy: &mut Instance, name: &str) -> Result<(), RuntimeError> {
    copy.write(json!({"copy": name})).await?;
    copy.commit(name.as_bytes()).await?;
    copy.flush_commits().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_that_has_lost_its_claim_leaves_the_next_commit_to_the_owner() {
    let (shop, other) = two_coordinators().await;
    let mut first = open(builder(&shop, &shop.coordinator)).await.unwrap();
    let mut second = open(builder(&shop, &other)).await.unwrap();
    let error = commit(&mut first, "first").await.unwrap_err();
    assert!(matches!(error, RuntimeError::Fenced { .. }), "{error}");
    commit(&mut second, "second").await.unwrap();
    assert_eq!(shop.rows(), "(second)");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_that_opens_during_a_commit_waits_for_it_and_stops() {
    let (shop, other) = two_coordinators().await;
    let barrier = Arc::new(Barrier::new(2));
    let frozen = barrier.clone();
    let once = Once::new();
    let freeze = move |point| {
        if point == Point::Prepared {
            once.call_once(|| {
                block_in_place(|| {
                    (0..2).for_each(|_| {
                        frozen.wait();
                    })
                })
            });
        }
    };
    let mut first = open(builder(&shop, &shop.coordinator).on_point(freeze)).await.unwrap();
    let committing = tokio::spawn(async move { commit(&mut first, "first").await.map(|()| first) });
    block_in_place(|| barrier.wait());
    let opening = tokio::spawn(open(builder(&shop, &other)));
    until(&shop.server, "SELECT count(*) FROM pg_stat_activity WHERE wait_event_type = 'Lock'", "1").await;
    block_in_place(|| barrier.wait());
    let error = opening.await.unwrap().err().unwrap();
    assert!(matches!(error, RuntimeError::SinkAhead { .. }), "{error}");

    let mut first = committing.await.unwrap().unwrap();
    commit(&mut first, "again").await.unwrap();
    assert_eq!(shop.rows(), "(again) (first)");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_commit_is_prepared_only_while_it_holds_the_record() {
    let (shop, _) = two_coordinators().await;
    let shop = Arc::new(shop);
    let watched = shop.clone();
    let check = move |point| {
        if point == Point::Prepared {
            assert_fails(
                watched.server.try_sql("SELECT FROM ratified.owner FOR UPDATE NOWAIT"),
                "could not obtain lock",
            );
        }
    };
    let mut copy = open(builder(&shop, &shop.coordinator).on_point(check)).await.unwrap();
    commit(&mut copy, "a").await.unwrap();
    let kinds = "SELECT string_agg(split_part(client, '_', 1), ' ' ORDER BY client) FROM ratified.staged \
         WHERE sink LIKE 'claims:%'";
    assert_eq!(shop.server.sql(kinds), "claim commit done row");
}

/// Calls `watch` with everything that passes in either direction, before it is forwarded.
fn watched(server: SocketAddr, watch: impl Fn(&str) + Send + Sync + 'static) -> Relay {
    Relay::start(server, move |mut from, mut to| {
        let mut buffer = vec![0; 1 << 16];
        while let Ok(length @ 1..) = from.read(&mut buffer) {
            watch(&String::from_utf8_lossy(&buffer[..length]));
            if to.write_all(&buffer[..length]).is_err() {
                break;
            }
        }
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_that_is_slow_to_open_leaves_the_claim_of_a_higher_epoch() {
    let (shop, _) = two_coordinators().await;
    let has_epoch = Arc::new(AtomicBool::new(false));
    let barrier = Arc::new(Barrier::new(2));
    let once = Once::new();
    let noted = has_epoch.clone();
    let frozen = barrier.clone();
    let address = shop.coordinator.base_url().trim_start_matches("http://").parse().unwrap();
    let coordinator = watched(address, move |text| {
        noted.fetch_or(text.contains("/job/open"), SeqCst);
    });
    let database = watched(shop.server.address(), move |text| {
        if has_epoch.load(SeqCst) && text.contains("claims:") {
            once.call_once(|| {
                (0..2).for_each(|_| {
                    frozen.wait();
                })
            });
        }
    });
    let sink = PostgresSink::table(&Database::new(&shop.server.url_at(database.address())).unwrap(), "t");
    let api = CoordinatorApi::new(&format!("http://{}", coordinator.address())).unwrap();
    let slow =
        tokio::spawn(open(JobSinkBuilder::new(sink.build().unwrap(), api).first_start(true).direct_commit(true)));
    block_in_place(|| barrier.wait());
    let mut successor = open(builder(&shop, &shop.coordinator)).await.unwrap();
    let claims = || shop.server.sql("SELECT client FROM ratified.staged WHERE sink LIKE 'claims:%'");
    let claimed = claims();
    block_in_place(|| barrier.wait());
    let error = slow.await.unwrap().err().unwrap();
    assert!(matches!(error, RuntimeError::Fenced { .. }), "{error}");
    assert!(claimed.starts_with("claim_") && claims() == claimed, "{claimed} became {}", claims());
    commit(&mut successor, "successor").await.unwrap();
    assert_eq!(shop.rows(), "(successor)");
}
