//! Authentication and settings, against a scripted catalog.

use std::sync::{Arc, Mutex};

use axum::{
    Router,
    http::{HeaderMap, StatusCode, Uri},
};
use ratified_iceberg::IcebergTable;
use ratified_lake::format::TableFormat;
use ratified_runtime::SinkError;
use serde_json::{Value, json};

/// Returns these responses in order. Records each request's URI, authorization and body.
async fn serve(responses: Vec<(u16, Value)>) -> (String, Arc<Mutex<Vec<String>>>) {
    let requests = Arc::new(Mutex::new(Vec::new()));
    let seen = Arc::clone(&requests);
    let respond = move |uri: Uri, headers: HeaderMap, body: String| async move {
        let mut seen = seen.lock().unwrap();
        let (status, response) = &responses[seen.len()];
        seen.push(format!("{uri} {}{body}", headers.get("authorization").map_or("", |value| value.to_str().unwrap())));
        (StatusCode::from_u16(*status).unwrap(), response.to_string())
    };
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(axum::serve(listener, Router::new().fallback(respond)).into_future());
    (url, requests)
}

#[tokio::test]
async fn requests_carry_the_token_the_prefix_and_escaped_names() {
    let config = json!({"defaults": {"prefix": "unused"}, "overrides": {"prefix": "catalogs/main%7Clake"}});
    let (url, requests) = serve(vec![(200, config), (404, json!({}))]).await;
    let table = IcebergTable::rest(format!("{url}/api/"), "a.b c.d/e+f?").warehouse("s3://w&x").token("secret\n");
    assert!(table.load().await.unwrap().is_none());
    let expected = [
        "/api/v1/config?warehouse=s3%3A%2F%2Fw%26x Bearer secret",
        "/api/v1/catalogs/main%7Clake/namespaces/a%1Fb%20c/tables/d%2Fe%2Bf%3F?snapshots=refs Bearer secret",
    ];
    assert_eq!(*requests.lock().unwrap(), expected);
    assert!(!format!("{table:?}").contains("secret"));
}

#[tokio::test]
async fn an_oauth_token_is_renewed_when_it_expires_or_is_rejected() {
    let grant = |token: &str, seconds: u32| (200, json!({"access_token": token, "expires_in": seconds}));
    let (issuer, grants) = serve(vec![grant("a", 0), grant("b", 3600), grant("c", 3600), grant("d", 3600)]).await;
    let (url, requests) = serve([200, 404, 419, 404, 401, 401].map(|status| (status, json!({}))).into()).await;
    let table = IcebergTable::rest(url, "a.b").oauth("job", "p:&").property("oauth2-server-uri", issuer);
    assert!(table.load().await.is_ok() && table.load().await.is_ok());
    assert!(matches!(table.load().await, Err(SinkError::Rejected(_))));
    let tokens: String = requests.lock().unwrap().iter().filter_map(|request| request.chars().last()).collect();
    assert_eq!(tokens, "abbccd");
    let form = "/ grant_type=client_credentials&client_id=job&client_secret=p%3A%26&scope=catalog";
    assert_eq!(*grants.lock().unwrap(), [form; 4]);
}

#[tokio::test]
async fn invalid_settings_fail_without_a_request_or_a_leak() {
    let (url, requests) = serve(Vec::new()).await;
    for (table, reason) in [
        (IcebergTable::rest(&url, "orders"), "namespace.table"),
        (IcebergTable::rest(&url, "a..b"), "namespace.table"),
        (IcebergTable::rest(url.replace("http://", ""), "a.b"), "https://host"),
        (IcebergTable::rest(url.replace("//", "//job:secret@"), "a.b"), "must not contain credentials"),
        (IcebergTable::rest(&url, "a.b").token("secret\nsecret"), "invalid characters"),
    ] {
        let text = format!("{} {table:?}", table.load().await.err().unwrap());
        assert!(text.starts_with("permanent") && text.contains(reason) && !text.contains("secret"), "{text}");
    }
    assert!(requests.lock().unwrap().is_empty());
}

#[tokio::test]
async fn an_unsupported_feature_is_named_and_the_table_still_loads() {
    let dir = tempfile::tempdir().unwrap();
    let column = json!({"id": 1, "name": "a", "required": false, "type": "long"});
    let metadata = json!({
        "format-version": 3, "table-uuid": "id", "location": dir.path(), "last-updated-ms": 0, "properties": {},
        "schemas": [{"type": "struct", "schema-id": 0, "fields": [column]}],
        "partition-specs": [{"spec-id": 0, "fields": []}],
    });
    let partition = |transform: &str| json!([{"source-id": 1, "field-id": 1000, "name": "p", "transform": transform}]);
    for (pointer, value, name) in [
        ("/format-version", json!(4), "format version 4"),
        ("/schemas/0/fields/0/type", json!("variant"), "variant"),
        ("/schemas/0/fields/0/type", json!("geometry"), "geometry"),
        ("/schemas/0/fields/0/type", json!("timestamp_ns"), "timestamp_ns"),
        ("/partition-specs/0/fields", partition("zorder"), "zorder"),
        ("/partition-specs/0/fields", partition("bucket[0]"), "bucket[0]"),
        ("/properties", json!({"encryption.key-id": "k"}), "encryption"),
        ("/properties", json!({"write.upsert.enabled": "true"}), "upsert"),
        ("/properties", json!({"write.format.default": "orc"}), "orc"),
        ("/properties", json!({"write.data.path": "relative"}), "write.data.path"),
    ] {
        let mut metadata = metadata.clone();
        *metadata.pointer_mut(pointer).unwrap() = value;
        let (url, _) = serve(vec![(200, json!({})), (200, json!({"metadata": metadata}))]).await;
        let table = IcebergTable::rest(url, "a.b").load().await.unwrap().unwrap();
        let error = table.layout().err().unwrap().to_string();
        assert!(error.contains(name) && error.contains("does not support"), "{error}");
    }
}
