//! The `Ratified-Known` header protects a caller from a replaced or rolled-back store.
//!
//! Each start of a coordinator on a store is a *load*, with a number and a random nonce. A caller sends back the last
//! load that it saw, and the coordinator rejects the request if that load is not in its store's history.

use std::sync::Arc;

use ratified_coordinator::{Handle, spi::listen_with};
use serde_json::{Value, json};

use crate::support::{Http, Response, StoreControl, T1, TestStore, config, start};

/// Returns the `Ratified-Known` value that a caller derives from this coordinator's responses.
async fn known_header(handle: &Handle) -> String {
    let response = Http::to(handle).get("/v1").await;
    format!("{}.{}", response.header("ratified-store").unwrap(), response.header("ratified-load").unwrap())
}

/// Sends a request with one `Ratified-Known` header for each of `known_values`.
async fn send(handle: &Handle, method: &str, path: &str, known_values: &[&str], body: &Value) -> Response {
    let mut request = Http::to(handle).request(method, path).json(body);
    for value in known_values {
        request = request.header("ratified-known", *value);
    }
    Response::read(request.send().await.unwrap()).await
}

async fn begin(handle: &Handle, known_values: &[&str]) -> Response {
    send(handle, "PUT", &format!("/v1/clients/c/txns/{T1}"), known_values, &json!({"epoch": 1})).await
}

/// Returns a store that was loaded once and has client `c` at epoch 1, and the header value for that load.
async fn store_after_first_load() -> (Arc<StoreControl>, String) {
    let control = StoreControl::new();
    let handle = start(&control, config()).await;
    Http::to(&handle).open("c").await;
    let first = known_header(&handle).await;
    handle.shutdown().await.unwrap();
    (control, first)
}

const MALFORMED: &str = "Ratified-Known: must be <clusterId>.<loads>.<nonce>, or <clusterId>.<p>:<loads>.<nonce>";

#[tokio::test]
async fn rolled_back_store_is_detected_despite_an_equal_load_number() {
    let (control, first) = store_after_first_load().await;
    let handle = start(&control.crash(), config()).await;
    let second = known_header(&handle).await;
    assert_eq!(begin(&handle, &[&second]).await.status, 201);
    handle.shutdown().await.unwrap();

    // Start again from the same copy. This is also load 2, but with another nonce.
    let rolled_back = start(&control.crash(), config()).await;
    let without_nonce = |value: &str| value.rsplit_once('.').unwrap().0.to_owned();
    assert_eq!(
        without_nonce(&known_header(&rolled_back).await),
        without_nonce(&second),
        "both loads have the same number"
    );
    let rejected = begin(&rolled_back, &[&second]).await;
    assert_eq!(rejected.rejection(), (409, "STORE_CHANGED"));
    assert_eq!((&rejected.body["retryable"], &rejected.body["final"]), (&json!(false), &json!(false)));
    let read = send(&rolled_back, "GET", "/v1/clients", &[&second], &json!({})).await;
    assert_eq!(read.rejection(), (409, "STORE_CHANGED"), "reads must be rejected too");
    let absent = Http::to(&rolled_back).get(&format!("/v1/clients/c/txns/{T1}")).await;
    assert_eq!(absent.rejection(), (404, "TXN_NOT_FOUND"), "the rejected begin must have no effect");
    assert_eq!(begin(&rolled_back, &[&first]).await.status, 201, "the first load is in both histories");
}

#[tokio::test]
async fn future_load_and_different_store_are_rejected() {
    let (control, first) = store_after_first_load().await;
    let later = start(&control.crash(), config()).await;
    let second = known_header(&later).await;
    let other_store = start(&StoreControl::new(), config()).await;
    assert_eq!(begin(&other_store, &[&first]).await.rejection(), (409, "STORE_CHANGED"));
    let forged = second.replacen(".2.", ".3.", 1);
    assert_eq!(begin(&later, &[&forged]).await.rejection(), (409, "STORE_CHANGED"));
    for value in [&first, &second] {
        assert_ne!(begin(&later, &[value]).await.status, 409, "{value}");
    }
}

#[tokio::test]
async fn malformed_or_repeated_header_is_rejected() {
    let (control, first) = store_after_first_load().await;
    let handle = start(&control, config()).await;
    for (values, detail) in [
        (vec!["x"], MALFORMED),
        (vec![""], MALFORMED),
        (vec![first.rsplit_once('.').unwrap().0], MALFORMED),
        (vec![first.as_str(), first.as_str()], "Ratified-Known: must not be repeated"),
    ] {
        let rejected = begin(&handle, &values).await;
        assert_eq!((rejected.rejection(), rejected.body["detail"].as_str()), ((400, "INVALID_ARGUMENT"), Some(detail)));
    }
}

#[tokio::test]
async fn store_check_runs_after_validation_and_loading_but_before_lookups() {
    let (control, first) = store_after_first_load().await;
    let other = start(&StoreControl::new(), config()).await;
    let invalid = send(&other, "POST", "/v1/clients/c/open", &[&first], &json!({"x": 1})).await;
    assert_eq!(invalid.rejection(), (400, "INVALID_ARGUMENT"));
    assert_eq!(begin(&other, &[&first]).await.rejection(), (409, "STORE_CHANGED"), "not 404 CLIENT_NOT_FOUND");
    assert_eq!(
        send(&other, "GET", "/readyz", &[&first], &json!({})).await.status,
        200,
        "health probes ignore the header"
    );

    let held = control.crash();
    held.hold_load();
    let loading = listen_with(config(), Box::new(TestStore(held.clone()))).await.unwrap();
    assert_eq!(begin(&loading, &[&first]).await.rejection(), (503, "COORDINATOR_LOADING"));
    held.release();
}
