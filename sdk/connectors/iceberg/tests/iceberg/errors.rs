//! The error responses of hosted catalogs and their token endpoints, from a mock.

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex},
};

use ratified_iceberg::IcebergTable;
use ratified_lake::format::TableFormat as _;
use ratified_runtime::{ErrorScope, SinkError, spi::Certainty};
use ratified_servers::proxy::{HttpProxy, Response};
use serde_json::json;

const JSON: &str = "application/json";
const REASON: &str = "the reason";

/// How a response names its error.
#[derive(Debug, Clone, Copy)]
enum Named {
    Header(&'static str),
    Type(&'static str),
    /// A top-level member and its value.
    Member(&'static str, &'static str),
    Message(&'static str),
    Nothing,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Class {
    Temporary,
    Permanent,
}

use self::{Class::*, Named::*};

const CASES: &[(&str, u16, Named, Class)] = &[
    ("any", 302, Nothing, Permanent),
    ("any", 400, Type("BadRequestException"), Permanent),
    ("any", 401, Type("NotAuthorizedException"), Permanent),
    ("any", 403, Type("ForbiddenException"), Permanent),
    ("any", 404, Type("NoSuchWarehouseException"), Permanent),
    ("any", 408, Nothing, Temporary),
    ("any", 429, Nothing, Temporary),
    ("any", 500, Type("CommitStateUnknownException"), Temporary),
    ("any", 501, Nothing, Permanent),
    ("any", 503, Nothing, Temporary),
    ("Glue", 400, Header("ThrottlingException"), Temporary),
    ("Glue", 400, Header("ThrottlingException:http://internal.example/glue/"), Temporary),
    ("Glue", 400, Member("__type", "com.amazonaws.glue#ThrottlingException"), Temporary),
    ("Glue", 400, Header("ConcurrentModificationException"), Temporary),
    ("Glue", 400, Header("OperationTimeoutException"), Temporary),
    ("Glue", 400, Header("InternalServiceException"), Temporary),
    ("Glue", 400, Header("FederationSourceRetryableException"), Temporary),
    ("Glue", 403, Message("Signature expired"), Temporary),
    ("Glue", 400, Header("InvalidInputException"), Permanent),
    ("Glue", 400, Header("ResourceNumberLimitExceededException"), Permanent),
    ("Glue", 400, Header("AccessDeniedException"), Permanent),
    ("Glue", 403, Header("InvalidSignatureException"), Permanent),
    ("Glue", 403, Header("ExpiredTokenException"), Permanent),
    ("S3 Tables", 409, Header("ConflictException"), Temporary),
    ("S3 Tables", 429, Header("TooManyRequestsException"), Temporary),
    ("Polaris", 400, Type("CommitStateUnknownException"), Temporary),
    ("Polaris", 404, Type("FileIOUnknownHostException"), Temporary),
    ("Polaris", 422, Message("Failed to get subscoped credentials: Rate exceeded"), Temporary),
    ("Polaris", 422, Message("Failed to get subscoped credentials: not authorized"), Permanent),
    ("Unity", 429, Member("error_code", "REQUEST_LIMIT_EXCEEDED"), Temporary),
    ("Unity", 400, Member("error_code", "TEMPORARILY_UNAVAILABLE"), Temporary),
    ("Unity", 403, Message("Invalid access token"), Permanent),
    ("OAuth", 400, Member("error", "temporarily_unavailable"), Temporary),
    ("OAuth", 400, Member("error", "server_error"), Temporary),
    ("OAuth", 400, Member("error", "invalid_scope"), Permanent),
    ("OAuth", 401, Member("error", "invalid_client"), Permanent),
];

fn failure(status: u16, named: Named) -> Response {
    let body = match named {
        Type(name) => json!({"error": {"type": name, "message": REASON}}),
        Member(member, name) => json!({member: name, "message": REASON}),
        Message(text) => json!({"error": {"message": format!("{REASON}: {text}")}}),
        Header(_) | Nothing => json!({"message": REASON}),
    };
    let mut response = Response::new(status, JSON, body.to_string());
    response.headers.insert("retry-after".to_owned(), "7".to_owned());
    if let Header(name) = named {
        response.headers.insert("x-amzn-errortype".to_owned(), name.to_owned());
    }
    response
}

#[tokio::test]
async fn only_passing_trouble_is_temporary() {
    for &(provider, status, named, expected) in CASES {
        let mock = HttpProxy::start(move |_| Ok(failure(status, named)));
        let table = IcebergTable::rest(mock.url(), "a.b");
        let table = if provider == "OAuth" { table.oauth("job", "secret") } else { table };
        let error = table.load().await.err().unwrap();
        let is_retried = matches!(
            error,
            SinkError::Retry { after: Some(delay), certainty: Certainty::Determinate, .. } if delay.as_secs() == 7
        );
        let class = if is_retried { Temporary } else { Permanent };
        assert_eq!((class, error.scope()), (expected, ErrorScope::Sink), "{provider} {status} {named:?}: {error}");
        assert!(error.to_string().contains(REASON), "{error}");
    }
}

/// A catalog with one table, whose next loads can be made to fail.
struct Mock {
    table: IcebergTable,
    failures: Arc<Mutex<VecDeque<Response>>>,
    /// For each load, whether it has requested credentials.
    delegations: Arc<Mutex<Vec<bool>>>,
    _server: HttpProxy,
}

impl Mock {
    fn start() -> Self {
        let failures = Arc::new(Mutex::new(VecDeque::<Response>::new()));
        let delegations = Arc::new(Mutex::new(Vec::new()));
        let next = Arc::clone(&failures);
        let seen = Arc::clone(&delegations);
        let metadata = json!({
            "format-version": 2, "table-uuid": "id", "location": "/nowhere", "last-updated-ms": 0, "properties": {},
            "schemas": [{"type": "struct", "schema-id": 0, "fields": []}],
            "partition-specs": [{"spec-id": 0, "fields": []}],
        });
        let server = HttpProxy::start(move |request| {
            if !request.path.contains("/tables/") {
                return Ok(Response::new(200, JSON, "{}"));
            }
            seen.lock().unwrap().push(request.headers.contains_key("x-iceberg-access-delegation"));
            let failure = next.lock().unwrap().pop_front();
            Ok(failure.unwrap_or_else(|| Response::new(200, JSON, json!({"metadata": metadata}).to_string())))
        });
        Self { table: IcebergTable::rest(server.url(), "a.b"), failures, delegations, _server: server }
    }

    async fn assert_retried(&self, response: Response) {
        self.failures.lock().unwrap().push_back(response);
        let error = self.table.load().await.err().unwrap();
        assert!(matches!(error, SinkError::Retry { .. }), "{error}");
        assert!(self.table.load().await.unwrap().is_some());
    }
}

#[tokio::test]
async fn passing_trouble_does_not_turn_vended_credentials_off() {
    let mock = Mock::start();
    mock.assert_retried(failure(400, Header("ThrottlingException"))).await;
    // The catalog has vended before, and the table loads without credentials.
    mock.assert_retried(failure(422, Nothing)).await;
    assert_eq!(*mock.delegations.lock().unwrap(), [true, true, true, false, true]);
}

#[tokio::test]
async fn only_the_catalog_can_report_that_a_table_is_gone() {
    let mock = Mock::start();
    mock.assert_retried(failure(404, Type("FileIOUnknownHostException"))).await;
    mock.assert_retried(Response::new(404, "text/plain", "404 page not found")).await;
    mock.failures.lock().unwrap().push_back(failure(404, Type("NoSuchTableException")));
    assert!(mock.table.load().await.unwrap().is_none());
}
