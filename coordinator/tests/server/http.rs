//! The HTTP API in general: routing, validation, body limits, response headers, and one pass through the protocol's
//! calls. The transaction rules themselves are tested in `ratified-core`.

use ratified_coordinator::spi::{listen_with, store::MemoryStore};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::support::{Http, Response, StoreControl, T1, T2, TestStore, config, start};

#[tokio::test]
async fn errors_follow_the_precedence_of_the_protocol() {
    let control = StoreControl::new();
    control.hold_load();
    let mut handle = listen_with(config(), Box::new(TestStore(control.clone()))).await.unwrap();
    let http = Http::to(&handle);
    let huge = "x".repeat(1024 * 1024 + 1);
    let invalid = r#"{"epoch":"one"}"#;
    let valid = r#"{"epoch":1}"#;
    // Each row fixes the error of the row above, which reveals the next error.
    for (method, path, body, media_type, expected, detail) in [
        ("DELETE", "/v1/nothing", huge.as_str(), "text/plain", (404, "ROUTE_NOT_FOUND"), "/v1/nothing: "),
        ("DELETE", "/v1/clients/b%20d/txns/x", &huge, "text/plain", (405, "METHOD_NOT_ALLOWED"), "/v1/clients/"),
        ("PUT", "/v1/clients/b%20d/txns/x?y=1", &huge, "text/plain", (400, "INVALID_ARGUMENT"), "clientName: "),
        ("PUT", "/v1/clients/c/txns/x?y=1", &huge, "text/plain", (400, "INVALID_ARGUMENT"), "txnId: "),
        ("PUT", &format!("/v1/clients/c/txns/{T1}?y=1"), &huge, "text/plain", (400, "INVALID_ARGUMENT"), "y: "),
        (
            "PUT",
            &format!("/v1/clients/c/txns/{T1}"),
            &huge,
            "text/plain",
            (413, "TOO_LARGE"),
            "body: exceeds the limit of 1048576",
        ),
        (
            "PUT",
            &format!("/v1/clients/c/txns/{T1}"),
            invalid,
            "text/plain",
            (415, "UNSUPPORTED_MEDIA_TYPE"),
            "Content-Type: ",
        ),
        ("PUT", &format!("/v1/clients/c/txns/{T1}"), invalid, "application/json", (400, "INVALID_ARGUMENT"), "epoch: "),
        ("PUT", &format!("/v1/clients/c/txns/{T1}"), valid, "application/json", (503, "COORDINATOR_LOADING"), ""),
    ] {
        let request = http.request(method, path).header("content-type", media_type).body(body.to_owned());
        let response = Response::read(request.send().await.unwrap()).await;
        assert_eq!(response.rejection(), expected, "{method} {path}");
        assert!(response.body["detail"].as_str().unwrap().starts_with(detail), "{response:?}");
        assert_eq!(response.header("ratified-store"), None, "the store's id is unknown while loading");
    }
    control.release();
    handle.loaded().await.unwrap();
    let response = http.put(&format!("/v1/clients/c/txns/{T1}"), json!({"epoch": 1})).await;
    assert_eq!(response.rejection(), (404, "CLIENT_NOT_FOUND"));
}

#[tokio::test]
async fn only_informational_routes_are_served_while_loading() {
    let control = StoreControl::new();
    control.hold_load();
    let mut handle = listen_with(config(), Box::new(TestStore(control.clone()))).await.unwrap();
    let http = Http::to(&handle);
    for (path, status) in [("/v1", 200), ("/healthz", 200), ("/metrics", 200), ("/openapi.json", 200), ("/readyz", 503)]
    {
        assert_eq!(http.get(path).await.status, status, "{path}");
    }
    let single_node = |id, state, load_count| {
        let owners = json!([{"partition": 0, "state": state, "url": null, "loads": load_count}]);
        json!({"clusterId": id, "partitions": 1, "members": [], "owners": owners})
    };
    assert_eq!(http.get("/v1/cluster").await.body, single_node(Value::Null, "LOADING", 0));
    for path in ["/readyz", "/v1/clients", "/v1/txns", "/v1/preserver/c", "/v1/participants/p/decisions"] {
        assert_eq!(http.get(path).await.rejection(), (503, "COORDINATOR_LOADING"), "{path}");
    }
    control.release();
    handle.loaded().await.unwrap();
    assert_eq!(http.get("/readyz").await.body, json!({"status": "ready"}));
    assert_eq!(http.get("/healthz").await.body, json!({"status": "alive"}));
    let cluster_id = json!(handle.store_id().unwrap().cluster_id());
    assert_eq!(http.get("/v1/cluster").await.body, single_node(cluster_id, "SERVING", 1));
    assert_eq!(http.get("/v1").await.body["protocol"], "v1");
    assert_eq!(http.get("/openapi.json").await.body["openapi"], "3.1.0");
}

#[tokio::test]
async fn every_response_identifies_the_store() {
    let handle = start(&StoreControl::new(), config()).await;
    let http = Http::to(&handle);
    let store = handle.store_id().unwrap().to_string();
    assert!(store.ends_with(".1"), "{store}");
    let load = http.get("/v1").await.header("ratified-load").map(str::to_owned);
    assert_eq!(load.as_ref().map(String::len), Some(32));
    let mut responses = vec![http.open("c").await, http.begin("c", T1).await, http.begin("d", T1).await];
    for (method, path) in [
        ("GET", "/v1"),
        ("GET", "/metrics"),
        ("GET", "/nowhere"),
        ("DELETE", "/v1/clients"),
        ("OPTIONS", "/v1/clients"),
        ("HEAD", "/readyz"),
        ("GET", "/v1/clients?x=1"),
    ] {
        responses.push(Response::read(http.request(method, path).send().await.unwrap()).await);
    }
    for response in responses {
        assert_eq!(response.header("ratified-store"), Some(store.as_str()), "{response:?}");
        assert_eq!(response.header("ratified-load"), load.as_deref(), "{response:?}");
        assert_eq!(response.header("cache-control"), Some("no-store"), "{response:?}");
    }
}

#[tokio::test]
async fn percent_encoded_name_equals_the_raw_name() {
    let handle = start(&StoreControl::new(), config()).await;
    let http = Http::to(&handle);
    assert_eq!(http.open("a.b_c:d@e~f-g").await.body["epoch"], 1);
    assert_eq!(http.open("a%2Eb%5Fc%3Ad%40e%7Ef%2Dg").await.body["epoch"], 1);
    let listed = http.get("/v1/clients").await.body;
    assert_eq!(listed["items"].as_array().map(Vec::len), Some(1));
    assert_eq!(listed["items"][0]["clientName"], "a.b_c:d@e~f-g");
    for (name, expected) in [
        ("a%2Fb", (400, "INVALID_ARGUMENT")),
        ("%ff", (400, "INVALID_ARGUMENT")),
        ("-a", (400, "INVALID_ARGUMENT")),
        ("a/b", (404, "ROUTE_NOT_FOUND")),
    ] {
        assert_eq!(http.open(name).await.rejection(), expected, "{name}");
    }
}

#[tokio::test]
async fn unsupported_method_is_rejected_with_an_allow_header() {
    let handle = start(&StoreControl::new(), config()).await;
    let http = Http::to(&handle);
    let path = format!("/v1/clients/c/txns/{T1}");
    let response = Response::read(http.request("PATCH", &path).send().await.unwrap()).await;
    assert_eq!(response.rejection(), (405, "METHOD_NOT_ALLOWED"));
    assert_eq!(response.header("allow"), Some("PUT, GET, HEAD, OPTIONS"));
    let response = Response::read(http.request("OPTIONS", &path).send().await.unwrap()).await;
    assert_eq!((response.status, response.header("allow")), (204, Some("PUT, GET, HEAD, OPTIONS")));
    let response = Response::read(http.request("HEAD", "/v1").send().await.unwrap()).await;
    assert_eq!(response.status, 200);
    let response = Response::read(http.request("HEAD", "/v1/clients/c/open").send().await.unwrap()).await;
    assert_eq!(response.status, 405);
}

#[tokio::test]
async fn unknown_repeated_or_malformed_query_parameters_are_rejected() {
    let handle = start(&StoreControl::new(), config()).await;
    let http = Http::to(&handle);
    http.open("c").await;
    http.begin("c", T1).await;
    for (path, detail) in [
        ("/v1/clients?page=1", "page: unknown query parameter"),
        ("/v1/clients?prefix=a&prefix=a", "prefix: must not be repeated"),
        ("/v1/clients?pageSize=", "pageSize: must be a whole number"),
        ("/v1/clients?pageSize=-1", "pageSize: must be a whole number"),
        ("/v1/txns?state=open", "state: must be one of OPEN, PREPARED"),
        ("/v1/txns?client=a%20b", "client: must be 1..=200"),
        ("/v1/txns?olderThanMs=1s", "olderThanMs: must be a whole number"),
        ("/v1/participants/p/decisions?waitMs=x", "waitMs: must be a whole number"),
        ("/v1/preserver/c?waitMs=1", "waitMs: unknown query parameter"),
    ] {
        let response = http.get(path).await;
        assert_eq!(response.rejection(), (400, "INVALID_ARGUMENT"), "{path}");
        assert!(response.body["detail"].as_str().unwrap().starts_with(detail), "{path}: {response:?}");
    }
    for path in [
        // An out-of-range page size is clamped, and an empty filter matches everything.
        "/v1/clients?pageSize=0",
        "/v1/clients?pageSize=99999999999999999999999",
        "/v1/clients?prefix=",
        "/v1/txns?state=OPEN&client=c&clientPrefix=c&olderThanMs=0&pageSize=1",
        "/v1/txns?",
    ] {
        let response = http.get(path).await;
        assert_eq!((response.status, response.body["items"].as_array().map(Vec::len)), (200, Some(1)), "{path}");
    }
}

#[tokio::test]
async fn bodies_are_accepted_up_to_the_size_limit() {
    let handle = start(&StoreControl::new(), config()).await;
    let http = Http::to(&handle);
    http.open("c").await;
    let padded = |bytes: usize, body: &str| format!("{}{body}", " ".repeat(bytes - body.len()));
    let single = format!("/v1/clients/c/txns/{T1}");
    let batch = "/v1/clients/c/batch".to_owned();
    let mib = 1024 * 1024;
    for (method, path, bytes, status) in [
        ("PUT", &single, mib, 201),
        ("PUT", &single, mib + 1, 413),
        ("PUT", &single, 4 * mib + 1, 413),
        ("POST", &batch, 8 * mib, 200),
        ("POST", &batch, 8 * mib + 1, 413),
    ] {
        let body = padded(bytes, if method == "PUT" { r#"{"epoch":1}"# } else { r#"{"operations":[]}"# });
        let request = http.request(method, path).header("content-type", "application/json; charset=utf-8");
        let response = Response::read(request.body(body).send().await.unwrap()).await;
        assert_eq!(response.status, status, "{path} {bytes}");
    }
}

#[tokio::test]
async fn chunked_bodies_have_the_same_size_limit() {
    let handle = start(&StoreControl::new(), config()).await;
    Http::to(&handle).open("c").await;
    for (bytes, status) in [(1024 * 1024, "201"), (1024 * 1024 + 1, "413")] {
        let mut stream = tokio::net::TcpStream::connect(handle.local_addr()).await.unwrap();
        let path = format!("/v1/clients/c/txns/{T1}");
        let head = format!(
            "PUT {path} HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\nConnection: close\r\n\r\n"
        );
        let body = format!("{}{{\"epoch\":1}}", " ".repeat(bytes - 11));
        let chunked = format!("{head}{bytes:x}\r\n{body}\r\n0\r\n\r\n");
        stream.write_all(chunked.as_bytes()).await.unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        assert_eq!(response.split(' ').nth(1), Some(status), "{bytes}: {response}");
    }
}

#[tokio::test]
async fn compressed_body_is_rejected_by_its_content_encoding() {
    let handle = start(&StoreControl::new(), config()).await;
    let http = Http::to(&handle);
    http.open("c").await;
    let path = format!("/v1/clients/c/txns/{T1}");
    for (coding, expected) in [("gzip", (415, "UNSUPPORTED_MEDIA_TYPE")), ("identity", (201, ""))] {
        let request = http.request("PUT", &path).header("content-encoding", coding).body(r#"{"epoch":1}"#);
        let response = Response::read(request.send().await.unwrap()).await;
        let code = response.body["code"].as_str().unwrap_or_default();
        assert_eq!((response.status, code), expected, "{coding}: {response:?}");
    }
}

#[tokio::test]
async fn missing_body_is_an_empty_object() {
    let handle = start(&StoreControl::new(), config()).await;
    let http = Http::to(&handle);
    http.open("c").await;
    http.begin("c", T1).await;
    http.post(&format!("/v1/clients/c/txns/{T1}/prepare"), json!({"epoch": 1})).await;
    let request = http.request("POST", &format!("/v1/clients/c/txns/{T1}/commit"));
    let response = Response::read(request.send().await.unwrap()).await;
    assert_eq!((response.status, response.body["state"].as_str()), (200, Some("COMMITTED")));
}

#[tokio::test]
async fn protocol_calls_work_end_to_end() {
    let handle = start(&StoreControl::new(), config()).await;
    let http = Http::to(&handle);
    let txn = |id: &str| format!("/v1/clients/c/txns/{id}");
    assert_eq!(http.open("c").await.body["newestTxnId"], json!(null));
    let body = json!({"epoch": 1, "participants": ["p"], "requirePrepare": true, "labels": {"k": "v"}});
    assert_eq!(http.put(&txn(T1), body).await.status, 201);
    let response = http.put(&format!("{}/participants/q", txn(T1)), json!({"epoch": 1})).await;
    assert_eq!((response.status, response.body["participants"].as_array().map(Vec::len)), (201, Some(2)));
    assert_eq!(http.post(&format!("{}/keep-alive", txn(T1)), json!({"epoch": 1})).await.status, 200);
    let body = json!({"epoch": 1, "checkpointId": 4, "payload": "AAE="});
    assert_eq!(http.post(&format!("{}/prepare", txn(T1)), body).await.body["state"], "PREPARED");
    let response = http.post(&format!("{}/commit?waitMs=1", txn(T1)), json!({})).await;
    assert_eq!((response.status, response.body["state"].as_str()), (202, Some("COMMITTING")));
    let decisions = http.get("/v1/participants/p/decisions?waitMs=1000").await.body;
    assert_eq!(decisions["decisions"][0]["outcome"], "COMMITTED");
    assert_eq!(decisions["decisions"][0]["payload"], "AAE=");
    let ack = http.post(&format!("{}/participants/p/ack", txn(T1)), json!({"outcome": "COMMITTED"})).await;
    assert_eq!(ack.body["state"], "COMMITTING");
    let retired = http.post("/v1/participants/q/retire", json!({"reason": "gone"})).await;
    assert_eq!((retired.status, &retired.body["retired"]), (200, &json!(true)));
    assert_eq!(http.get(&format!("{}?waitMs=1000", txn(T1))).await.body["state"], "COMMITTED");
    let reinstated = http.post("/v1/participants/q/reinstate", json!({})).await;
    assert_eq!((reinstated.status, &reinstated.body["retired"]), (200, &json!(false)));
    assert_eq!(http.get("/v1/preserver/c").await.body["outcomes"][0]["outcome"], "COMMITTED");
    assert_eq!(http.get(&format!("/v1/preserver/c/{T1}")).await.body["checkpointId"], 4);
    assert_eq!(http.begin("c", T2).await.status, 201);
    let resolved = http.post(&format!("{}/resolve", txn(T2)), json!({"outcome": "ABORT", "reason": "test"})).await;
    assert_eq!((resolved.status, resolved.body["endReason"].as_str()), (200, Some("OPERATOR")));
    assert_eq!(http.post(&format!("{}/abort", txn(T2)), json!({"epoch": 1})).await.body["replayed"], true);
    let operations = json!({"operations": [{"op": "get", "txnId": T1}, {"op": "fly", "txnId": T1}]});
    let batch = http.post("/v1/clients/c/batch", operations).await.body;
    assert_eq!((&batch["results"][0]["status"], &batch["stoppedAt"]), (&json!(200), &json!(1)));
    assert_eq!(batch["results"][1]["problem"]["code"], "INVALID_ARGUMENT");
    assert_eq!(http.get("/v1/txns?state=ABORTED").await.body["items"][0]["txnId"], T2);
    let forgotten = http.post("/v1/clients/c/forget", json!({"reason": "test"})).await;
    assert_eq!((forgotten.status, &forgotten.body["forgotten"]), (200, &json!(true)));
}

#[tokio::test]
async fn coordinators_in_one_process_have_separate_metrics() {
    let mut first = listen_with(config(), Box::new(MemoryStore::new())).await.unwrap();
    let mut second = listen_with(config(), Box::new(MemoryStore::new())).await.unwrap();
    first.loaded().await.unwrap();
    second.loaded().await.unwrap();
    assert_ne!(first.store_id(), second.store_id());
    let http = Http::to(&first);
    http.open("c").await;
    http.begin("c", T1).await;
    for (handle, begun) in [(&first, 1), (&second, 0)] {
        let metrics = Http::to(handle).request("GET", "/metrics").send().await.unwrap().text().await.unwrap();
        for line in [
            format!("ratified_transactions_begun_total {begun}"),
            format!("ratified_transactions{{state=\"OPEN\"}} {begun}"),
            format!("ratified_clients {begun}"),
            "ratified_transactions_decided_total{outcome=\"ABORTED\",reason=\"TIMEOUT\"} 0".to_owned(),
            "ratified_queue_length 0".to_owned(),
        ] {
            assert!(metrics.lines().any(|actual| actual == line), "{line}\n{metrics}");
        }
    }
}

/// The OpenAPI document states these rules in prose, because its schemas cannot express them.
#[tokio::test]
async fn integers_reject_fractions_and_epoch_is_required_only_while_open() {
    let handle = start(&StoreControl::new(), config()).await;
    let http = Http::to(&handle);
    http.open("c").await;
    let txn = format!("/v1/clients/c/txns/{T1}");
    for (body, detail) in [
        (r#"{"epoch":1,"timeoutMs":887.0}"#, "timeoutMs"),
        (r#"{"epoch":1,"timeoutMs":8e2}"#, "timeoutMs"),
        (r#"{"epoch":1.0}"#, "epoch"),
        (r#"{"epoch":null}"#, "epoch: missing"),
        ("{}", "epoch: missing"),
    ] {
        let rejected = Response::read(http.request("PUT", &txn).body(body).send().await.unwrap()).await;
        assert_eq!(rejected.rejection(), (400, "INVALID_ARGUMENT"), "{body}");
        assert!(rejected.body["detail"].as_str().unwrap().contains(detail), "{body}: {rejected:?}");
    }
    assert_eq!(http.put(&txn, json!({"epoch": 1, "timeoutMs": 887})).await.status, 201);
    let keep_alive = format!("{txn}/keep-alive");
    assert_eq!(http.post(&keep_alive, json!({"epoch": null})).await.rejection(), (400, "INVALID_ARGUMENT"));
    assert_eq!(http.post(&format!("{txn}/commit"), json!({"epoch": 1})).await.status, 200);
    assert_eq!(http.post(&keep_alive, json!({"epoch": null})).await.body["state"], "COMMITTED");
}
