//! A coordinator that loses its store stops, reports why, and does not affect other coordinators in the same process.
//!
//! Each start of a coordinator on a store is a numbered *load*, and the newest load fences all earlier ones.

use ratified_coordinator::{Failure, spi::listen_with};
use serde_json::json;

use crate::support::{Fault, Http, Response, StoreControl, T1, T2, TestStore, config, start};

#[tokio::test]
async fn takeover_stops_only_the_previous_owner() {
    let shared = StoreControl::new();
    let separate = StoreControl::new();
    shared.make_shared();
    let first = start(&shared, config()).await;
    let bystander = start(&separate, config()).await;
    Http::to(&first).open("c").await;
    Http::to(&bystander).open("c").await;
    let second = start(&shared, config()).await;
    let writes = shared.writes();

    assert_eq!(Http::to(&first).begin("c", T1).await.rejection(), (503, "STORAGE_UNAVAILABLE"));
    assert_eq!(shared.writes(), writes, "the fenced coordinator must not write");
    let failure = first.wait().await.unwrap_err();
    assert!(matches!(*failure, Failure::LostOwnership(_)), "{failure}");
    assert_eq!(
        failure.to_string(),
        "lost ownership of the store: another coordinator has taken over the store: load 2 supersedes load 1"
    );
    assert_eq!(Http::to(&first).get("/readyz").await.rejection(), (503, "STORAGE_UNAVAILABLE"));
    assert_eq!(Http::to(&second).begin("c", T1).await.status, 201);
    assert_eq!(Http::to(&bystander).begin("c", T2).await.status, 201);
}

#[tokio::test]
async fn store_failure_stops_only_its_own_coordinator() {
    let failing = StoreControl::new();
    let separate = StoreControl::new();
    let first = start(&failing, config()).await;
    let bystander = start(&separate, config()).await;
    Http::to(&bystander).open("c").await;
    failing.fail(Fault::WriteRejected);
    assert_eq!(Http::to(&first).open("c").await.rejection(), (503, "STORAGE_UNAVAILABLE"));
    let failure = first.wait().await.unwrap_err();
    assert!(matches!(*failure, Failure::Storage(_)), "{failure}");
    assert_eq!(failure.to_string(), "the store failed: write was rejected: no space left");
    assert_eq!(Http::to(&bystander).begin("c", T1).await.status, 201);
}

/// Another coordinator may take over during the load, which would make the loaded state stale.
#[tokio::test]
async fn nothing_is_served_until_ownership_is_confirmed() {
    let control = StoreControl::new();
    control.fail(Fault::OwnershipLost);
    let store = Box::new(TestStore(control.clone()));
    let mut handle = listen_with(config(), store).await.unwrap();
    let error = handle.loaded().await.unwrap_err().to_string();
    assert_eq!(error, "the load was rejected: another coordinator has taken over the store: load 2 supersedes load 1");
    assert_eq!(control.confirms(), 1);
    assert_eq!(Http::to(&handle).get("/readyz").await.rejection(), (503, "STORAGE_UNAVAILABLE"));
}

/// KAFKA-21349: a process that resumes after a pause may hold stale state without knowing it.
#[tokio::test]
async fn superseded_coordinator_returns_only_terminal_outcomes() {
    let shared = StoreControl::new();
    shared.make_shared();
    let first = start(&shared, config()).await;
    let to_first = Http::to(&first);
    to_first.open("c").await;
    to_first.begin("c", T1).await;
    to_first.begin("c", T2).await;
    let commit = |id: &str| format!("/v1/clients/c/txns/{id}/commit");
    assert_eq!(to_first.post(&commit(T1), json!({"epoch": 1})).await.status, 200);
    let second = start(&shared, config()).await;
    assert_eq!(Http::to(&second).post(&commit(T2), json!({"epoch": 1})).await.status, 200);

    let confirms = shared.confirms();
    assert_eq!(to_first.get(&format!("/v1/clients/c/txns/{T1}")).await.body["state"], "COMMITTED");
    assert_eq!(shared.confirms(), confirms, "a terminal outcome needs no ownership check");
    assert_eq!(to_first.get(&format!("/v1/clients/c/txns/{T2}")).await.rejection(), (503, "STORAGE_UNAVAILABLE"));
    assert!(matches!(*first.wait().await.unwrap_err(), Failure::LostOwnership(_)));
}

#[tokio::test]
async fn ownership_check_timeout_fails_the_read_but_not_the_coordinator() {
    let shared = StoreControl::new();
    shared.make_shared();
    let handle = start(&shared, config()).await;
    let http = Http::to(&handle);
    http.open("c").await;
    http.begin("c", T1).await;
    shared.fail(Fault::ConfirmTimeout);
    let path = format!("/v1/clients/c/txns/{T1}");
    assert_eq!(http.get(&path).await.rejection(), (503, "STORAGE_UNAVAILABLE"));
    shared.clear_fault();
    assert_eq!(http.get(&path).await.body["state"], "OPEN");
}

#[tokio::test]
async fn superseded_coordinator_does_not_report_its_successor_as_a_changed_store() {
    let shared = StoreControl::new();
    shared.make_shared();
    let first = start(&shared, config()).await;
    Http::to(&first).open("c").await;
    let second = start(&shared, config()).await;
    let opened = Http::to(&second).open("c").await;
    let known = format!("{}.{}", opened.header("ratified-store").unwrap(), opened.header("ratified-load").unwrap());
    // The caller has seen the newer load. The old coordinator must return a retryable error, not `STORE_CHANGED`.
    let to_superseded = Http::to(&first).request("GET", "/v1/preserver/c").header("ratified-known", &known);
    assert_eq!(Response::read(to_superseded.send().await.unwrap()).await.rejection(), (503, "STORAGE_UNAVAILABLE"));
    let other_store = format!("{}.1.{}", uuid::Uuid::nil(), opened.header("ratified-load").unwrap());
    let for_other_store = Http::to(&second).request("GET", "/v1/preserver/c").header("ratified-known", other_store);
    assert_eq!(Response::read(for_other_store.send().await.unwrap()).await.rejection(), (409, "STORE_CHANGED"));
}

#[tokio::test]
async fn superseded_coordinator_does_not_report_a_changed_store_to_a_backup() {
    let shared = StoreControl::new();
    shared.make_shared();
    let first = start(&shared, config()).await;
    let second = start(&shared, config()).await;
    let opened = Http::to(&second).open("c").await;
    let load = opened.header("ratified-load").unwrap();
    for (coordinator, known, expected) in [
        (&first, format!("{}.{load}", opened.header("ratified-store").unwrap()), (503, "STORAGE_UNAVAILABLE")),
        (&second, format!("{}.1.{load}", uuid::Uuid::nil()), (409, "STORE_CHANGED")),
    ] {
        let request = Http::to(coordinator).request("POST", "/v1/backup").header("ratified-known", known);
        assert_eq!(Response::read(request.send().await.unwrap()).await.rejection(), expected);
    }
}
