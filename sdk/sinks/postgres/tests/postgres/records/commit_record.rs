//! Two copies of a job that have separate coordinators, so that only the commit record keeps them apart.

use std::sync::{Arc, Barrier, Once};

use ratified::{JobSink, Point, RuntimeError};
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
async fn a_transaction_is_prepared_only_while_it_holds_the_record() {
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
    for name in ["a", "b", "c"] {
        commit(&mut copy, name).await.unwrap();
    }
    let kinds = "SELECT string_agg(split_part(client, '_', 1), ' ' ORDER BY client) FROM ratified.staged \
         WHERE sink LIKE 'claims:%'";
    assert_eq!(shop.server.sql(kinds), "claim commit done");
}
