//! The served OpenAPI document lists the generic errors, such as 405, 413 and 503, for every operation that can return
//! them. The tests provoke each error on each operation. `permissions.rs` reuses the list of operations.

use ratified_coordinator::{Handle, spi::listen_with};
use serde_json::{Value, json};
use tokio::net::TcpStream;

use crate::{
    raw_http::{read_until_close, send_raw, status_and_code},
    support::{Http, Response, StoreControl, T1, TestStore, config, start},
};

/// A `Ratified-Known` value that names a store other than the test's.
const ANOTHER_STORE: &str = "09090909-0909-4909-8909-090909090909.1.6ba7b8109dad41d180b400c04fd430c8";

/// An operation in the OpenAPI document.
pub(crate) struct Operation {
    pub(crate) method: String,
    /// The template with sample values for its parameters.
    pub(crate) path: String,
    pub(crate) template: String,
    /// The required permissions, or `None` if the operation needs no credential.
    pub(crate) permissions: Option<Vec<String>>,
    /// The documented responses by status. Each description lists the error codes.
    responses: Value,
}

impl Operation {
    fn takes_body(&self) -> bool {
        self.method != "GET"
    }

    fn uses_store(&self) -> bool {
        self.responses["409"]["description"].as_str().is_some_and(|codes| codes.contains("STORE_CHANGED"))
    }

    /// Checks that the status and code are as expected, and that the document lists that code for that status.
    pub(crate) fn assert_documented_error(&self, found: (u16, &str), expected: (u16, &str)) {
        assert_eq!(found, expected, "{} {}", self.method, self.template);
        let codes = self.responses[expected.0.to_string()]["description"].as_str().unwrap_or_default();
        let is_documented = codes.split(", ").any(|code| code == expected.1);
        assert!(is_documented, "{} {}: {expected:?} is not in the document", self.method, self.template);
    }

    pub(crate) async fn send(&self, http: &Http, headers: &[(&str, &str)], payload: Option<String>) -> Response {
        let mut request = http.request(&self.method, &self.path);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        Response::read(request.body(payload.unwrap_or_default()).send().await.unwrap()).await
    }

    /// Returns the head of a raw request for this operation.
    fn head(&self, query: &str, headers: &str) -> String {
        format!("{} {}{query} HTTP/1.1\r\nHost: localhost\r\n{headers}\r\n", self.method, self.path)
    }
}

/// Fetches the document and returns all of its operations.
pub(crate) async fn operations(http: &Http) -> Vec<Operation> {
    let document = http.get("/openapi.json").await.body;
    let mut operations = Vec::new();
    for (template, item) in document["paths"].as_object().unwrap() {
        let mut path = template.clone();
        for (parameter, value) in [("{clientName}", "c"), ("{txnId}", T1), ("{participant}", "p"), ("{group}", "p")] {
            path = path.replace(parameter, value);
        }
        for method in ["get", "put", "post"].into_iter().filter(|method| item.get(method).is_some()) {
            let permissions = item[method]["security"][0].get("token");
            let responses = item[method]["responses"].clone();
            let permissions = permissions.map(|permissions| serde_json::from_value(permissions.clone()).unwrap());
            let method = method.to_uppercase();
            operations.push(Operation {
                method,
                path: path.clone(),
                template: template.clone(),
                permissions,
                responses,
            });
        }
    }
    assert_eq!(operations.len(), 37);
    operations
}

#[tokio::test]
async fn http_errors_are_documented_for_every_operation() {
    let mut config = config();
    config.max_body_bytes = 1024;
    config.max_batch_body_bytes = 1024;
    // A URL reaches its own limit only if the request's head may be longer.
    config.max_head_bytes = 128 * 1024;
    let handle = start(&StoreControl::new(), config).await;
    let http = Http::to(&handle);
    for operation in operations(&http).await {
        let wrong_method = http.request("DELETE", &operation.path).send().await.unwrap();
        operation.assert_documented_error(Response::read(wrong_method).await.rejection(), (405, "METHOD_NOT_ALLOWED"));
        let cross_origin = operation.send(&http, &[("origin", "http://evil.example")], None).await;
        operation.assert_documented_error(cross_origin.rejection(), (403, "CROSS_ORIGIN"));
        let unknown_parameter =
            http.request(&operation.method, &format!("{}?bogus=1", operation.path)).send().await.unwrap();
        operation
            .assert_documented_error(Response::read(unknown_parameter).await.rejection(), (400, "INVALID_ARGUMENT"));
        if operation.takes_body() {
            let too_large = operation.send(&http, &[], Some(" ".repeat(1025))).await;
            operation.assert_documented_error(too_large.rejection(), (413, "TOO_LARGE"));
            let wrong_type = operation.send(&http, &[("content-type", "text/plain")], Some("{}".to_owned())).await;
            operation.assert_documented_error(wrong_type.rejection(), (415, "UNSUPPORTED_MEDIA_TYPE"));
        }
        for (head, status) in [
            (operation.head("", "Content-Length: x\r\n"), 400),
            (operation.head(&format!("?{}", "x".repeat(66_000)), ""), 414),
            (operation.head("", &"X: y\r\n".repeat(101)), 431),
        ] {
            let response = send_raw(handle.local_addr(), &head).await;
            let (found, code) = status_and_code(&response);
            let expected = if status == 400 { "INVALID_ARGUMENT" } else { "TOO_LARGE" };
            operation.assert_documented_error((found.parse().unwrap(), code), (status, expected));
        }
    }
}

#[tokio::test]
async fn connection_limit_error_is_documented_for_every_operation() {
    let operations = operations(&Http::to(&start(&StoreControl::new(), config()).await)).await;
    let mut config = config();
    config.max_connections_per_address = 1;
    let handle = start(&StoreControl::new(), config).await;
    let _only_connection = crate::raw_http::connect_and_send(handle.local_addr(), "").await;
    for operation in operations {
        let response = read_until_close(&mut TcpStream::connect(handle.local_addr()).await.unwrap()).await;
        let (status, code) = status_and_code(&response);
        operation.assert_documented_error((status.parse().unwrap(), code), (429, "OVERLOADED"));
    }
}

/// Returns a valid request body for the operation, or `None` if it takes no body.
pub(crate) fn valid_body(operation: &Operation) -> Option<String> {
    let last_segment = operation.template.rsplit('/').next().unwrap_or_default();
    let json = match last_segment {
        "open" => json!({"incarnation": "6ba7b810-9dad-41d1-80b4-00c04fd430c8"}),
        "batch" => json!({"operations": []}),
        "accept" | "forget" | "retire" => json!({"reason": "test"}),
        "resolve" => json!({"outcome": "ABORT", "reason": "test"}),
        "ack" => json!({"outcome": "COMMITTED"}),
        "check" => json!({"group": "p", "answer": "UNKNOWN", "number": 1}),
        "backup" | "reinstate" => json!({}),
        _ => json!({"epoch": 1}),
    };
    operation.takes_body().then(|| json.to_string())
}

/// Checks that every operation that uses the store returns the `expected` status and code.
async fn assert_store_operations_fail(handle: &Handle, headers: &[(&str, &str)], expected: (u16, &str)) {
    let http = Http::to(handle);
    for operation in operations(&http).await.into_iter().filter(Operation::uses_store) {
        operation.assert_documented_error(
            operation.send(&http, headers, valid_body(&operation)).await.rejection(),
            expected,
        );
    }
}

#[tokio::test]
async fn store_errors_are_documented_for_every_operation_that_uses_the_store() {
    let control = StoreControl::new();
    control.hold_load();
    let mut handle = listen_with(config(), Box::new(TestStore(control.clone()))).await.unwrap();
    assert_store_operations_fail(&handle, &[], (503, "COORDINATOR_LOADING")).await;
    control.release();
    handle.loaded().await.unwrap();
    assert_store_operations_fail(&handle, &[("ratified-known", ANOTHER_STORE)], (409, "STORE_CHANGED")).await;
    let http = Http::to(&handle);
    for operation in operations(&http).await {
        if operation.template.contains("{clientName}") {
            operation.assert_documented_error(
                operation.send(&http, &[], valid_body(&operation)).await.rejection(),
                (404, "CLIENT_NOT_FOUND"),
            );
        }
    }
}
