//! Rules that apply to every endpoint: routing, content types, bodies, headers, and the precedence of errors.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, clippy::panic, reason = "a failure here is a failed test")]

use std::collections::BTreeSet;

use ratified_tests::{
    compare::summary,
    config::Config,
    process::Ratifyd,
    session::{Session, incarnation},
    strace::Strace,
};
use serde_json::json;

#[tokio::test]
async fn unknown_paths_and_unsupported_methods_have_distinct_error_codes() {
    let ratifyd = Ratifyd::start(Config::new()).await;
    let raw = ratifyd.raw();
    for path in [
        "/",
        "/v1/",
        "/v2",
        "/v1/client",
        "/v1/clients/c",
        "/v1/clients/c/txns",
        "/v1/clients/a/b/open",
        "/v1/participants/p",
        "/v1/preserver",
        "/v1/clients/c/txns/x/y/z",
    ] {
        raw.get(path).await.rejected("ROUTE_NOT_FOUND");
    }
    let txn = "/v1/clients/c/txns/0190f2c4-7a61-7000-8000-000000000001";
    for (method, path, allowed) in [
        ("GET", "/v1/clients/c/open".to_owned(), "POST"),
        ("POST", txn.to_owned(), "PUT"),
        ("DELETE", txn.to_owned(), "GET"),
        ("PUT", format!("{txn}/commit"), "POST"),
        ("POST", format!("{txn}/participants/p"), "PUT"),
        ("POST", "/v1/txns".to_owned(), "GET"),
        ("PATCH", "/v1".to_owned(), "GET"),
    ] {
        let rejection = raw.try_call(method, &path, None).await.unwrap().rejected("METHOD_NOT_ALLOWED");
        let allow = rejection.header("allow").unwrap_or_default();
        assert!(allow.split(", ").any(|name| name == allowed), "{method} {path}: {allow}");
    }
}

#[tokio::test]
async fn content_type_must_be_json_or_absent() {
    let ratifyd = Ratifyd::start(Config::new()).await;
    let c = Session::open(&ratifyd.raw(), "c", 1).await;
    let body = r#"{"epoch":1}"#;
    for (n, content_type) in
        [(1, "application/json"), (2, "application/json; charset=utf-8"), (3, "Application/JSON"), (4, "")]
    {
        c.raw.bytes("PUT", &c.path(n), content_type, body).await.ok(201);
    }
    for content_type in
        ["text/plain", "application/x-www-form-urlencoded", "application/problem+json", "application/jsonp"]
    {
        c.raw.bytes("PUT", &c.path(5), content_type, body).await.rejected("UNSUPPORTED_MEDIA_TYPE");
    }
    c.get(5).await.rejected("TXN_NOT_FOUND");
}

#[tokio::test]
async fn body_must_be_a_json_object_with_known_fields() {
    let ratifyd = Ratifyd::start(Config::new()).await;
    let c = Session::open(&ratifyd.raw(), "c", 1).await;
    let bodies: [&[u8]; 10] = [
        b"[]",
        b"7",
        b"\"x\"",
        b"null",
        b"{",
        b"{} {}",
        b"{\"epoch\":1,}",
        b"\xff\xfe",
        b"{\"epoch\":1,\"bogus\":2}",
        b"{\"epoch\":1,\"epoch\":1}",
    ];
    for body in bodies {
        c.raw.bytes("PUT", &c.path(1), "application/json", body).await.rejected("INVALID_ARGUMENT");
    }
    c.get(1).await.rejected("TXN_NOT_FOUND");
    assert!(c.begin(1, json!({"bogus": 1})).await.rejected("INVALID_ARGUMENT").detail().contains("bogus"));
}

#[tokio::test]
async fn an_absent_body_is_an_empty_object() {
    let ratifyd = Ratifyd::start(Config::new()).await;
    let c = Session::open(&ratifyd.raw(), "c", 1).await;
    for n in 1..=2 {
        c.begin(n, json!({})).await.ok(201);
    }
    let post_without_body =
        async |n: u64, call: &str| c.raw.try_call("POST", &format!("{}/{call}", c.path(n)), None).await.unwrap();
    assert!(post_without_body(1, "abort").await.rejected("INVALID_ARGUMENT").detail().contains("epoch"));
    c.prepare(1, json!({})).await.ok(200);
    assert_eq!(summary(&post_without_body(1, "commit").await), "200 COMMITTED");
    c.abort(2).await.ok(200);
    assert_eq!(summary(&post_without_body(2, "abort").await), "200 ABORTED replayed");
}

#[tokio::test]
async fn null_is_the_same_as_absent() {
    let ratifyd = Ratifyd::start(Config::new()).await;
    let c = Session::open(&ratifyd.raw(), "c", 1).await;
    let nulls = json!({"timeoutMs": null, "requirePrepare": null, "participants": null, "labels": null});
    c.begin(1, nulls).await.ok(201);
    assert_eq!(summary(&c.begin(1, json!({})).await), "200 OPEN replayed");
    c.prepare(1, json!({"checkpointId": null, "payload": null, "preparedTimeoutMs": null})).await.ok(200);
    assert_eq!(summary(&c.prepare(1, json!({})).await), "200 PREPARED replayed");
}

#[tokio::test]
async fn errors_follow_the_precedence_of_the_protocol() {
    let config =
        Config::new().with("max_open_per_client", 4).with("max_body_bytes", 1024).with("max_batch_body_bytes", 2048);
    let ratifyd = Ratifyd::start(config).await;
    // Forgetting the client evicts the outcome of transaction 1.
    let old = Session::open(&ratifyd.raw(), "c", 1).await;
    old.begin(1, json!({})).await.ok(201);
    old.abort(1).await.ok(200);
    old.raw.post("/v1/clients/c/forget", json!({"reason": "x"})).await.ok(200);
    let c = Session::open(&ratifyd.raw(), "c", 2).await;
    for n in 2..=5 {
        c.begin(n, json!({"requirePrepare": true})).await.ok(201);
    }
    let garbage = "x".repeat(1025);
    let unknown_client = c.path(9).replace("/c/", "/stranger/");
    // Each request below has two problems. The path and the method are checked before the body's size.
    c.raw.bytes("POST", "/v1/nowhere", "text/plain", garbage.clone()).await.rejected("ROUTE_NOT_FOUND");
    c.raw.bytes("POST", &c.path(9), "text/plain", garbage.clone()).await.rejected("METHOD_NOT_ALLOWED");
    // The body's size is checked before its syntax.
    c.raw.bytes("PUT", &unknown_client, "application/json", garbage).await.rejected("TOO_LARGE");
    // The fields are validated before the client is looked up.
    c.raw.put(&unknown_client, json!({"bogus": 1})).await.rejected("INVALID_ARGUMENT");
    // An unknown client takes precedence over a wrong epoch.
    c.raw.put(&unknown_client, json!({"epoch": 99})).await.rejected("CLIENT_NOT_FOUND");
    // So does a decided outcome.
    c.abort(5).await.ok(200);
    assert_eq!(summary(&old.commit(5, json!({"epoch": 99})).await), "OUTCOME_ABORTED (ABORTED)");
    // So does an evicted outcome.
    c.begin(1, json!({"epoch": 99})).await.rejected("TXN_ID_TOO_OLD");
    c.commit(1, json!({"epoch": 99})).await.rejected("OUTCOME_EXPIRED");
    // The epoch is checked before the transaction's state.
    c.commit(2, json!({"epoch": 1})).await.rejected("FENCED");
    c.begin(2, json!({"epoch": 99})).await.rejected("EPOCH_UNKNOWN");
    c.prepare(3, json!({})).await.ok(200);
    c.prepare(3, json!({"epoch": 1, "checkpointId": 5})).await.rejected("FENCED");
    // The epoch and the state are checked before the limits.
    for n in 6..=7 {
        c.begin(n, json!({})).await.ok(201);
    }
    c.begin(8, json!({})).await.rejected("TOO_MANY_OPEN");
    c.begin(8, json!({"epoch": 1})).await.rejected("FENCED");
    assert_eq!(summary(&c.begin(2, json!({})).await), "TXN_ID_REUSED (OPEN)");
}

#[tokio::test]
async fn every_response_identifies_the_same_store() {
    let ratifyd = Ratifyd::start(Config::new()).await;
    let c = Session::open(&ratifyd.raw(), "c", 1).await;
    let mut stores = BTreeSet::new();
    for reply in [
        c.begin(1, json!({})).await,
        c.commit(9, json!({})).await,
        c.begin(2, json!({"bogus": 1})).await,
        c.raw.get("/nowhere").await,
        c.raw.post("/v1/txns", json!({})).await,
        c.raw.get("/v1/txns").await,
        c.raw.get("/v1").await,
        c.raw.get("/healthz").await,
        c.raw.get("/readyz").await,
        c.raw.get("/metrics").await,
        c.raw.get("/openapi.json").await,
    ] {
        stores.insert(reply.header("ratified-store").unwrap());
    }
    assert_eq!(stores.len(), 1, "{stores:?}");
    let (cluster, loads) = stores.first().unwrap().split_once('.').unwrap();
    assert_eq!(loads, "1");
    assert!(cluster.len() == 36 && cluster.split('-').count() == 5, "{cluster} is not a UUID");
}

#[tokio::test]
async fn version_health_and_metrics_are_served() {
    let ratifyd = Ratifyd::start(Config::new()).await;
    let c = Session::open(&ratifyd.raw(), "c", 1).await;
    c.begin(1, json!({})).await.ok(201);
    c.commit(1, json!({})).await.ok(200);
    c.begin(2, json!({})).await.ok(201);
    let version = c.raw.get("/v1").await.ok(200);
    assert_eq!((&version["name"], &version["protocol"]), (&json!("ratifyd"), &json!("v1")));
    assert!(version["version"].is_string() && version["features"].is_array(), "{}", version.text);
    assert_eq!(c.raw.get("/healthz").await.status, 200);
    assert_eq!(c.raw.get("/readyz").await.status, 200);
    let metrics = c.raw.get("/metrics").await;
    assert!(metrics.header("content-type").unwrap().starts_with("text/plain"));
    for line in [
        "ratified_transactions_begun_total 2",
        "ratified_clients 1",
        "ratified_transactions{state=\"OPEN\"} 1",
        "ratified_preserver_entries{state=\"COMMITTED\"} 1",
        "ratified_preserver_appends_total 1",
    ] {
        assert!(metrics.text.lines().any(|actual| actual == line), "{line} is not in\n{}", metrics.text);
    }
}

#[tokio::test]
async fn openapi_document_lists_every_endpoint_and_error_code() {
    let ratifyd = Ratifyd::start(Config::new()).await;
    let document = ratifyd.raw().get("/openapi.json").await.ok(200);
    let mut endpoints = BTreeSet::new();
    for (path, item) in document["paths"].as_object().unwrap() {
        for method in item.as_object().unwrap().keys().filter(|key| ["get", "put", "post"].contains(&key.as_str())) {
            let parts = path.split('/').map(|part| if part.starts_with('{') { "*" } else { part });
            endpoints.insert(format!("{method} {}", parts.collect::<Vec<_>>().join("/")));
            for status in ["200", "400", "403", "405", "414", "429", "431"] {
                assert!(item[method]["responses"].get(status).is_some(), "{method} {path}: {status}");
            }
        }
    }
    let expected = [
        "get /healthz",
        "get /metrics",
        "get /openapi.json",
        "get /readyz",
        "get /v1",
        "get /v1/audit",
        "get /v1/clients",
        "get /v1/clients/*/txns/*",
        "get /v1/cluster",
        "get /v1/config",
        "get /v1/events",
        "get /v1/groups/*/checks",
        "get /v1/overview",
        "get /v1/participants",
        "get /v1/participants/*/decisions",
        "get /v1/preserver/*",
        "get /v1/preserver/*/*",
        "get /v1/stuck",
        "get /v1/txns",
        "get /v1/whoami",
        "post /v1/backup",
        "post /v1/batch",
        "post /v1/clients/*/accept",
        "post /v1/clients/*/batch",
        "post /v1/clients/*/forget",
        "post /v1/clients/*/open",
        "post /v1/clients/*/txns/*/abort",
        "post /v1/clients/*/txns/*/check",
        "post /v1/clients/*/txns/*/commit",
        "post /v1/clients/*/txns/*/keep-alive",
        "post /v1/clients/*/txns/*/participants/*/ack",
        "post /v1/clients/*/txns/*/prepare",
        "post /v1/clients/*/txns/*/resolve",
        "post /v1/participants/*/reinstate",
        "post /v1/participants/*/retire",
        "put /v1/clients/*/txns/*",
        "put /v1/clients/*/txns/*/participants/*",
    ];
    assert_eq!(endpoints.iter().map(String::as_str).collect::<Vec<_>>(), expected);
    for code in ["OUTCOME_EXPIRED", "TXN_ID_TOO_OLD", "FENCED", "TRANSACTION_PRESERVER_CLOSED", "SHUTTING_DOWN"] {
        assert!(document.text.contains(code), "{code} is undocumented");
    }
}

#[tokio::test]
async fn full_queue_rejects_with_overloaded_and_the_retry_succeeds() {
    let config = Config::new().with("max_queue", 1).with("max_batch_requests", 1);
    let ratifyd = Ratifyd::start(config).await;
    let c = Session::open(&ratifyd.raw(), "c", 1).await;
    let mut next = 0;
    let mut begun = Vec::new();
    let mut overloaded = Vec::new();
    while overloaded.is_empty() {
        assert!(next < 10_000, "the queue never filled");
        let requests: Vec<_> = (next..next + 64)
            .map(|n| {
                let c = c.clone();
                tokio::spawn(async move { (n, c.begin(n, json!({})).await) })
            })
            .collect();
        next += 64;
        for call in requests {
            let (n, reply) = call.await.unwrap();
            match summary(&reply).as_str() {
                "201 OPEN" => begun.push(n),
                "OVERLOADED" => overloaded.push(n),
                other => panic!("{n}: {other}"),
            }
        }
        for n in begun.drain(..) {
            c.abort(n).await.ok(200);
        }
    }
    for n in overloaded {
        assert_eq!(summary(&c.get(n).await), "TXN_NOT_FOUND");
        assert_eq!(summary(&c.begin(n, json!({})).await), "201 OPEN");
        c.abort(n).await.ok(200);
    }
}

#[tokio::test]
async fn requests_are_rejected_while_the_store_is_loaded() {
    let mut ratifyd = Ratifyd::start(Config::new()).await;
    let c = Session::open(&ratifyd.raw(), "c", 1).await;
    ratifyd.kill();
    // Loading the store always syncs a copy of the last log segment, so blocking that sync pauses the startup.
    let strace = Strace::watch(&ratifyd.scratch_dir().join("trace"), "fdatasync", Vec::new());
    ratifyd.run_inside(strace.holding_before("fdatasync").around());
    ratifyd.spawn();
    ratifyd.until_listening().await;

    c.raw.get("/v1/clients").await.rejected("COORDINATOR_LOADING");
    let request = json!({"incarnation": incarnation(2)});
    c.raw.post("/v1/clients/stranger/open", request.clone()).await.rejected("COORDINATOR_LOADING");

    Strace::release(ratifyd.pid());
    ratifyd.until_ready().await;
    assert_eq!(c.raw.get("/v1/clients").await.ok(200)["items"][0]["clientName"], "c");
    c.raw.post("/v1/clients/stranger/open", request).await.rejected("CLIENT_NOT_FOUND");
}
