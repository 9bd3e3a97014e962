//! An HTTP client of the coordinator that uses no SDK code and never retries, so that tests see the wire protocol
//! exactly. [`Reply`] checks the rules that apply to every response.

use std::{fmt, ops::Index, time::Duration};

use reqwest::{Method, header::HeaderMap};
use serde_json::Value;

use crate::{openapi, process::Address};

/// Longer than any long poll (`waitMs`), so that only a hanging coordinator causes a timeout.
const CALL_TIMEOUT: Duration = Duration::from_secs(45);

/// No complete response arrived. The request may or may not have taken effect.
#[derive(Debug)]
pub struct NoResponse(String);

impl fmt::Display for NoResponse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A response of the coordinator. Index it by name to read a field of its JSON body.
#[derive(Debug, Clone)]
pub struct Reply {
    /// The HTTP status.
    pub status: u16,
    /// The headers.
    pub headers: HeaderMap,
    /// The body as text.
    pub text: String,
    /// The parsed body, or `null` if the body is not JSON.
    pub json: Value,
}

/// The HTTP client. Its clones share connections.
#[derive(Debug, Clone)]
pub struct Raw {
    http: reqwest::Client,
    address: Address,
}

impl Raw {
    /// Creates a client that sends each request to the current value of `address`.
    ///
    /// # Panics
    /// If the HTTP client cannot be built.
    pub fn new(address: Address) -> Self {
        // This builder has no TLS, which saves reading half a megabyte of certificates for each client.
        let http = ratified_servers::http::client()
            .timeout(CALL_TIMEOUT)
            .redirect(reqwest::redirect::Policy::none())
            .tcp_nodelay(true)
            .build()
            .unwrap();
        Self { http, address }
    }

    /// Sends one request with an optional JSON body.
    ///
    /// # Errors
    /// No complete response arrived.
    ///
    /// # Panics
    /// If the OpenAPI document does not list the response's status.
    pub async fn try_call(&self, method: &str, path: &str, body: Option<&Value>) -> Result<Reply, NoResponse> {
        let body = body.map(|json| ("application/json", json.to_string().into_bytes()));
        self.try_bytes(method, path, body).await
    }

    /// Sends one request with an optional body, given as its content type and its bytes.
    ///
    /// # Errors
    /// No complete response arrived.
    ///
    /// # Panics
    /// If the OpenAPI document does not list the response's status.
    pub async fn try_bytes(
        &self,
        method: &str,
        path: &str,
        body: Option<(&str, Vec<u8>)>,
    ) -> Result<Reply, NoResponse> {
        let no_response = |error: reqwest::Error| NoResponse(format!("{method} {path}: {error:?}"));
        let address = self.address.current().ok_or_else(|| NoResponse("the coordinator is not running".to_owned()))?;
        let method_name: Method = method.parse().map_err(|_| NoResponse(format!("invalid method {method}")))?;
        let mut request = self.http.request(method_name, format!("http://{address}{path}"));
        if let Some((content_type, bytes)) = body {
            if !content_type.is_empty() {
                request = request.header("content-type", content_type);
            }
            request = request.body(bytes);
        }
        let response = request.send().await.map_err(no_response)?;
        let status = response.status().as_u16();
        let headers = response.headers().clone();
        let text = response.text().await.map_err(no_response)?;
        let json = serde_json::from_str(&text).unwrap_or(Value::Null);
        assert!(openapi::is_documented(method, path, status), "{method} {path}: undocumented status {status}: {text}");
        Ok(Reply { status, headers, text, json })
    }

    /// Sends a `GET`.
    ///
    /// # Panics
    /// If no response arrives.
    pub async fn get(&self, path: &str) -> Reply {
        self.try_call("GET", path, None).await.unwrap()
    }

    /// Sends a `POST` with a JSON body.
    ///
    /// # Panics
    /// If no response arrives.
    pub async fn post(&self, path: &str, body: Value) -> Reply {
        self.try_call("POST", path, Some(&body)).await.unwrap()
    }

    /// Sends a `PUT` with a JSON body.
    ///
    /// # Panics
    /// If no response arrives.
    pub async fn put(&self, path: &str, body: Value) -> Reply {
        self.try_call("PUT", path, Some(&body)).await.unwrap()
    }

    /// Sends a request with an arbitrary body. An empty `content_type` omits the header.
    ///
    /// # Panics
    /// If no response arrives.
    pub async fn bytes(&self, method: &str, path: &str, content_type: &str, body: impl Into<Vec<u8>>) -> Reply {
        self.try_bytes(method, path, Some((content_type, body.into()))).await.unwrap()
    }
}

/// The protocol's errors: the HTTP status, the code, and the values of the fields `retryable` and `final`.
const ERROR_CODES: [(u16, &str, bool, bool); 27] = [
    (400, "INVALID_ARGUMENT", false, false),
    (404, "TXN_NOT_FOUND", false, false),
    (404, "CLIENT_NOT_FOUND", false, false),
    (403, "CROSS_ORIGIN", false, false),
    (404, "ROUTE_NOT_FOUND", false, false),
    (405, "METHOD_NOT_ALLOWED", false, false),
    (415, "UNSUPPORTED_MEDIA_TYPE", false, false),
    (409, "OUTCOME_ABORTED", false, true),
    (409, "OUTCOME_COMMITTED", false, true),
    (409, "TXN_NOT_PREPARED", false, false),
    (409, "INVALID_TXN_STATE", false, false),
    (409, "CLIENT_BUSY", false, false),
    (409, "PARTICIPANT_RETIRED", false, false),
    (409, "FENCED", false, false),
    (409, "EPOCH_UNKNOWN", false, false),
    (409, "STORE_CHANGED", false, false),
    (410, "OUTCOME_EXPIRED", false, true),
    (410, "TXN_ID_TOO_OLD", false, true),
    (413, "TOO_LARGE", false, false),
    (422, "TXN_ID_REUSED", false, false),
    (429, "TOO_MANY_OPEN", true, false),
    (429, "TOO_MANY_CLIENTS", true, false),
    (429, "OVERLOADED", true, false),
    (503, "COORDINATOR_LOADING", true, false),
    (503, "STORAGE_UNAVAILABLE", true, false),
    (503, "TRANSACTION_PRESERVER_CLOSED", true, false),
    (503, "SHUTTING_DOWN", true, false),
];

impl Reply {
    /// Asserts that the response has this status and the standard headers, and returns it.
    ///
    /// # Panics
    /// If the assertion fails.
    #[track_caller]
    pub fn ok(self, status: u16) -> Self {
        assert_eq!(self.status, status, "{}", self.text);
        if status != 204 {
            assert_eq!(self.header("content-type").as_deref(), Some("application/json"), "{}", self.text);
        }
        self.assert_store();
        self
    }

    /// Asserts that the response is an error with this code, and returns it. Also checks the status, headers and fields
    /// that the protocol requires for the code.
    ///
    /// # Panics
    /// If the assertion fails.
    #[track_caller]
    pub fn rejected(self, code: &str) -> Self {
        let row = ERROR_CODES.iter().find(|row| row.1 == code);
        let (status, _, retryable, is_final) = *row.unwrap_or_else(|| panic!("{code} is not in the protocol"));
        assert_eq!((self.status, self.code()), (status, code), "{}", self.text);
        assert_problem(&self.json, status, retryable, is_final);
        assert_eq!(self.header("content-type").as_deref(), Some("application/problem+json"));
        let retry_after = self.header("retry-after");
        match status {
            429 | 503 => assert!(retry_after.is_some_and(|s| s.parse::<u64>().is_ok()), "{:?}", self.headers),
            _ => assert_eq!(retry_after, None),
        }
        self.assert_store();
        self
    }

    /// Returns the error code, or an empty string if the response has none.
    pub fn code(&self) -> &str {
        self.json["code"].as_str().unwrap_or_default()
    }

    /// Returns the human-readable error message, or an empty string if the response has none.
    pub fn detail(&self) -> &str {
        self.json["detail"].as_str().unwrap_or_default()
    }

    /// Returns the value of a header.
    pub fn header(&self, name: &str) -> Option<String> {
        Some(self.headers.get(name)?.to_str().ok()?.to_owned())
    }

    /// Returns how often the store has been loaded, according to the `Ratified-Store` header. Each start loads it once.
    ///
    /// # Panics
    /// If the header is missing.
    #[track_caller]
    pub fn loads(&self) -> u64 {
        let store = self.header("ratified-store").expect("every response has a Ratified-Store header");
        // The header is `<cluster id>.<loads>`. A cluster instead sends `<partition>:<loads>` for one or more
        // partitions after the id.
        let loads = store.rsplit(['.', ':']).next().expect("cluster and loads");
        loads.parse().expect("loads is a number")
    }

    /// Asserts that the response identifies the store. A coordinator that is still loading cannot do so.
    #[track_caller]
    fn assert_store(&self) {
        if self.code() != "COORDINATOR_LOADING" {
            assert!(self.loads() > 0, "{:?}", self.headers);
        }
    }
}

/// Asserts that an error body has the fields of an RFC 9457 problem, and the protocol's two flags.
#[track_caller]
fn assert_problem(json: &Value, status: u16, retryable: bool, is_final: bool) {
    assert_eq!(json["type"], "about:blank", "{json}");
    assert_eq!(json["status"], status, "{json}");
    assert_eq!(json["retryable"], retryable, "{json}");
    assert_eq!(json["final"], is_final, "{json}");
    for field in ["title", "detail"] {
        assert!(json[field].as_str().is_some_and(|text| !text.is_empty()), "{field} is missing or empty: {json}");
    }
}

/// Asserts that one result of a batch is an error with this code.
///
/// # Panics
/// If the assertion fails.
#[track_caller]
pub fn assert_item_rejected(item: &Value, code: &str) {
    let row = ERROR_CODES.iter().find(|row| row.1 == code);
    let (status, _, retryable, is_final) = *row.unwrap_or_else(|| panic!("{code} is not in the protocol"));
    assert_eq!((&item["status"], &item["problem"]["code"]), (&status.into(), &code.into()), "{item}");
    assert_problem(&item["problem"], status, retryable, is_final);
}

impl Index<&str> for Reply {
    type Output = Value;

    fn index(&self, field: &str) -> &Value {
        &self.json[field]
    }
}
