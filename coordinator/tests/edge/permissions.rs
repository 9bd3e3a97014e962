//! Authentication and permissions: every operation with every kind of token, attempts to bypass the checks, filtered
//! lists, and token rotation.

use std::{collections::BTreeSet, sync::Arc};

use serde_json::{Value, json};
use tokio::{
    sync::{Semaphore, watch},
    task::JoinSet,
};

use crate::{
    openapi::{Operation, operations, valid_body},
    raw_http::{send_raw, status_and_code},
    support::{Http, Response, StoreControl, T1, start},
    token_files::Tokens,
};

/// Permissions that are granted for a list of client or participant names.
const NAME_PERMISSIONS: [&str; 5] = ["read", "write", "enlist", "apply", "operate"];
/// Permissions that are either on or off.
const FLAG_PERMISSIONS: [&str; 2] = ["metrics", "admin"];

/// Returns the token file's fields that grant these permissions for `names`.
fn toml_fields<'a>(permissions: impl IntoIterator<Item = &'a str>, names: &str) -> String {
    let field = |permission: &str| match permission {
        "metrics" | "admin" => format!("{permission} = true\n"),
        _ => format!("{permission} = [{names}]\n"),
    };
    permissions.into_iter().map(field).collect()
}

/// Returns every permission except this one and those that imply it.
fn all_permissions_except(permission: &str) -> Vec<&'static str> {
    let implying: &[&str] = match permission {
        "read" => &["read", "write", "operate"],
        "apply" => &["apply", "write", "operate"],
        _ => &[permission],
    };
    NAME_PERMISSIONS.into_iter().chain(FLAG_PERMISSIONS).filter(|other| !implying.contains(other)).collect()
}

fn bearer(token: &str) -> String {
    format!("Bearer {token}")
}

/// Sends the operation with a token, and checks that the response does not echo the token.
async fn send_with_token(http: &Http, operation: &Operation, token: &str) -> Response {
    let response = operation.send(http, &[("authorization", &bearer(token))], valid_body(operation)).await;
    let secret = token.strip_prefix("rtf1_").filter(|secret| !secret.is_empty());
    let is_echoed = |secret: &str| format!("{response:?}").contains(secret);
    assert!(!secret.is_some_and(is_echoed), "{} {}", operation.method, operation.template);
    response
}

/// Checks a rejection and its `WWW-Authenticate` header, which must end with `challenge`.
fn assert_challenge(operation: &Operation, response: &Response, expected: (u16, &str), challenge: &str) {
    operation.assert_documented_error(response.rejection(), expected);
    let found = response.header("www-authenticate").unwrap();
    assert_eq!(found, format!("Bearer realm=\"ratifyd\"{challenge}"), "{} {}", operation.method, operation.template);
}

#[tokio::test]
async fn every_operation_requires_exactly_its_documented_permissions() {
    let all_operations = operations(&Http::to(&start(&StoreControl::new(), crate::support::config()).await)).await;
    let mut tokens = Tokens::new();
    let expired = tokens.issue(&format!(
        "expires = 2001-01-01T00:00:00Z\n{}",
        toml_fields(NAME_PERMISSIONS.into_iter().chain(FLAG_PERMISSIONS), "\"*\"")
    ));
    // Each operation that needs a credential gets a sufficient token, a token for other names, and for each required
    // permission a token that lacks it.
    let mut cases = Vec::new();
    for operation in all_operations {
        let Some(permissions) = operation.permissions.clone() else {
            cases.push((operation, None));
            continue;
        };
        let required = || permissions.iter().map(String::as_str);
        let sufficient = tokens.issue(&toml_fields(required(), "\"c\", \"p\""));
        let wrong_name = tokens.issue(&toml_fields(required(), "\"c.*\", \"p2\", \"other\""));
        let insufficient: Vec<_> = required()
            .map(|missing| (missing.to_owned(), tokens.issue(&toml_fields(all_permissions_except(missing), "\"*\""))))
            .collect();
        cases.push((operation, Some((sufficient, wrong_name, insufficient))));
    }
    let handle = start(&StoreControl::new(), tokens.config()).await;
    let http = Http::to(&handle);
    for (operation, tokens) in &cases {
        let anonymous = operation.send(&http, &[], valid_body(operation)).await;
        let Some((sufficient, wrong_name, insufficient)) = tokens else {
            assert_eq!(anonymous.status, 200, "{} needs no credential", operation.template);
            continue;
        };
        assert_challenge(operation, &anonymous, (401, "UNAUTHENTICATED"), "");
        for unknown in [expired.as_str(), "rtf1_", "x", &ratified_protocol::encode_token(&[250; 32])] {
            let response = send_with_token(&http, operation, unknown).await;
            assert_challenge(operation, &response, (401, "UNAUTHENTICATED"), ", error=\"invalid_token\"");
        }
        for (missing, token) in insufficient {
            let response = send_with_token(&http, operation, token).await;
            operation.assert_documented_error(response.rejection(), (403, "FORBIDDEN"));
            let scope = response.header("www-authenticate").unwrap().split("scope=\"").nth(1).unwrap();
            assert_eq!(
                scope.split([' ', '"']).next(),
                Some(missing.as_str()),
                "{} {}",
                operation.method,
                operation.template
            );
        }
        let out_of_scope = send_with_token(&http, operation, wrong_name).await;
        // Only a name in the path can be out of scope here. A list is filtered instead.
        if operation.template.contains('{') {
            operation.assert_documented_error(out_of_scope.rejection(), (403, "FORBIDDEN"));
        } else {
            assert!(!matches!(out_of_scope.status, 401 | 403), "{} {}", operation.method, operation.template);
        }
        let allowed = send_with_token(&http, operation, sufficient).await;
        assert!(!matches!(allowed.status, 401 | 403), "{} {}: {allowed:?}", operation.method, operation.template);
    }
    assert_eq!(cases.iter().filter(|(_, tokens)| tokens.is_none()).count(), 3);
}

#[tokio::test]
async fn forbidden_response_does_not_reveal_whether_a_client_exists() {
    let mut tokens = Tokens::new();
    let job = tokens.issue("write = [\"there\"]");
    let other = tokens.issue("write = [\"orders.*\"]\nread = [\"x\"]");
    let handle = start(&StoreControl::new(), tokens.config()).await;
    let http = Http::to(&handle);
    let post = async |token: &str, path: &str, body: Value| {
        let request = http.request("POST", path).header("authorization", bearer(token)).json(&body);
        Response::read(request.send().await.unwrap()).await
    };
    let open = json!({"incarnation": "6ba7b810-9dad-41d1-80b4-00c04fd430c8", "create": true});
    assert_eq!(post(&job, "/v1/clients/there/open", open.clone()).await.status, 200);
    for (path, body) in [("open", open), ("forget", json!({"reason": "x"})), ("batch", json!({"operations": []}))] {
        let without_name = |name: &str, response: Response| response.body.to_string().replace(name, "NAME");
        let existing = without_name("there", post(&other, &format!("/v1/clients/there/{path}"), body.clone()).await);
        let absent = without_name("nowhere", post(&other, &format!("/v1/clients/nowhere/{path}"), body).await);
        assert!(existing == absent && existing.contains("FORBIDDEN"), "{existing} {absent}");
    }
}

#[tokio::test]
async fn checks_run_in_order_and_before_the_body_is_read() {
    let mut tokens = Tokens::new();
    let token = tokens.issue("write = [\"orders.*\"]");
    let handle = start(&StoreControl::new(), tokens.config()).await;
    let authorized = format!("Authorization: Bearer {token}\r\n");
    let duplicated = format!("{authorized}{authorized}");
    let own_txn = format!("/v1/clients/orders.1/txns/{T1}");
    // No body is ever sent, because the sender waits for `100 Continue`.
    for (method, path, headers, expected) in [
        ("PUT", "/nowhere", "", ("404", "ROUTE_NOT_FOUND")),
        ("DELETE", &own_txn, "", ("405", "METHOD_NOT_ALLOWED")),
        ("PUT", &own_txn, "Origin: http://evil.example\r\n", ("403", "CROSS_ORIGIN")),
        ("PUT", &own_txn, &duplicated, ("400", "INVALID_ARGUMENT")),
        ("PUT", &own_txn, "", ("401", "UNAUTHENTICATED")),
        ("PUT", &format!("{own_txn}?bogus=1"), "", ("401", "UNAUTHENTICATED")),
        ("PUT", &format!("/v1/clients/bills/txns/{T1}?bogus=1"), &authorized, ("400", "INVALID_ARGUMENT")),
        ("PUT", &format!("/v1/clients/bills/txns/{T1}"), &authorized, ("403", "FORBIDDEN")),
        ("PUT", &format!("/v1/clients/orders2/txns/{T1}"), &authorized, ("403", "FORBIDDEN")),
    ] {
        let head = format!(
            "{method} {path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: 9999999\r\nExpect: 100-continue\r\n\
             {headers}\r\n"
        );
        assert_eq!(status_and_code(&send_raw(handle.local_addr(), &head).await), expected, "{head}");
    }
}

/// The permission check and the state machine must see the same name, however the path encodes it.
#[tokio::test]
async fn permissions_apply_to_the_decoded_name() {
    let mut tokens = Tokens::new();
    let token = tokens.issue("write = [\"orders.*\"]");
    let handle = start(&StoreControl::new(), tokens.config()).await;
    for (name, expected) in [
        ("orders.1", ("404", "CLIENT_NOT_FOUND")),
        ("%6frders.1", ("404", "CLIENT_NOT_FOUND")),
        ("%6frders2", ("403", "FORBIDDEN")),
        ("bills%2E1", ("403", "FORBIDDEN")),
        ("orders.1%2F..%2Fbills", ("400", "INVALID_ARGUMENT")),
        ("%256frders.1", ("400", "INVALID_ARGUMENT")),
        ("orders.1/../bills", ("404", "ROUTE_NOT_FOUND")),
        ("orders.1/..", ("404", "ROUTE_NOT_FOUND")),
        ("orders.%00", ("400", "INVALID_ARGUMENT")),
    ] {
        let request = format!(
            "GET /v1/clients/{name}/txns/{T1} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\
             Authorization: Bearer {token}\r\n\r\n"
        );
        assert_eq!(status_and_code(&send_raw(handle.local_addr(), &request).await), expected, "{name}");
    }
}

#[tokio::test]
async fn names_in_a_body_and_each_batch_item_are_checked() {
    let mut tokens = Tokens::new();
    let token = tokens.issue("write = [\"orders.*\"]\nenlist = [\"shard.1\"]");
    let handle = start(&StoreControl::new(), tokens.config()).await;
    let http = Http::to(&handle);
    let send = async |method: &str, path: &str, body: Value| {
        let request = http.request(method, path).header("authorization", bearer(&token)).json(&body);
        Response::read(request.send().await.unwrap()).await
    };
    let open = json!({"incarnation": "6ba7b810-9dad-41d1-80b4-00c04fd430c8", "create": true});
    assert_eq!(send("POST", "/v1/clients/orders.1/open", open).await.status, 200);
    let begin = |participants: Value| json!({"epoch": 1, "participants": participants});
    let txn = format!("/v1/clients/orders.1/txns/{T1}");
    let forbidden = send("PUT", &txn, begin(json!(["orders.1", "shard.2"]))).await;
    assert_eq!(forbidden.rejection(), (403, "FORBIDDEN"));
    assert!(forbidden.header("www-authenticate").unwrap().ends_with("scope=\"enlist shard.2\""));
    assert_eq!(send("PUT", &txn, begin(json!(["orders.1", "shard.1"]))).await.status, 201);

    let with_check_back = |group: &str| json!({"epoch": 1, "checkBack": {"group": group}});
    let forbidden = send("POST", &format!("{txn}/prepare"), with_check_back("shard.2")).await;
    assert!(forbidden.header("www-authenticate").unwrap().ends_with("scope=\"enlist shard.2\""));
    let check_result = json!({"group": "shard.1", "answer": "COMMIT"});
    let forbidden = send("POST", &format!("{txn}/check"), check_result).await;
    assert!(forbidden.header("www-authenticate").unwrap().ends_with("scope=\"apply shard.1\""));

    let item = |client: &str, op: &str, extra_fields: Value| {
        let mut item = json!({"clientName": client, "op": op, "txnId": T1});
        item.as_object_mut().unwrap().extend(extra_fields.as_object().unwrap().clone());
        item
    };
    let ack = |participant: &str| json!({"participant": participant, "outcome": "COMMITTED"});
    let batch = json!({"operations": [
        item("bills", "commit", json!({})),
        item("orders.1", "get", json!({})),
        item("bills", "get", json!({})),
        item("orders.1", "begin", begin(json!(["shard.2"]))),
        item("orders.1", "commit", json!({"epoch": 1})),
        item("orders.1", "ack", ack("shard.1")),
        item("orders.1", "ack", ack("orders.1")),
    ]});
    let response = send("POST", "/v1/batch", batch).await;
    let statuses: Vec<_> =
        response.body["results"].as_array().unwrap().iter().map(|result| result["status"].as_u64().unwrap()).collect();
    assert_eq!(statuses, [403, 200, 403, 403, 202, 403, 200], "{}", response.body);
}

#[tokio::test]
async fn lists_contain_only_names_that_the_caller_may_read() {
    let mut tokens = Tokens::new();
    let all = tokens.issue("write = [\"*\"]");
    let narrow = tokens.issue("write = [\"orders.*\"]\noperate = [\"x\"]");
    let handle = start(&StoreControl::new(), tokens.config()).await;
    let http = Http::to(&handle);
    let send = async |token: &str, method: &str, path: &str, body: Value| {
        let request = http.request(method, path).header("authorization", bearer(token)).json(&body);
        Response::read(request.send().await.unwrap()).await
    };
    for name in ["bills", "orders.1", "orders2", "x"] {
        let open = json!({"incarnation": "6ba7b810-9dad-41d1-80b4-00c04fd430c8", "create": true});
        send(&all, "POST", &format!("/v1/clients/{name}/open"), open).await;
        assert_eq!(send(&all, "PUT", &format!("/v1/clients/{name}/txns/{T1}"), json!({"epoch": 1})).await.status, 201);
    }
    for path in ["/v1/clients", "/v1/txns"] {
        let list = async |token: &str, query: &str| {
            let response = send(token, "GET", &format!("{path}{query}"), json!({})).await;
            let names = response.body["items"]
                .as_array()
                .unwrap()
                .iter()
                .map(|item| item["clientName"].as_str().unwrap().to_owned());
            (names.collect::<BTreeSet<_>>(), response.body["visible"].clone())
        };
        let names = |names: &[&str]| names.iter().map(ToString::to_string).collect::<BTreeSet<_>>();
        assert_eq!(list(&all, "").await, (names(&["bills", "orders.1", "orders2", "x"]), Value::Null));
        assert_eq!(list(&narrow, "").await, (names(&["orders.1", "x"]), json!(["orders.*", "x"])));
        let prefix = if path == "/v1/txns" { "?clientPrefix=" } else { "?prefix=" };
        assert_eq!(list(&narrow, &format!("{prefix}orders.")).await, (names(&["orders.1"]), Value::Null));
        assert_eq!(list(&narrow, &format!("{prefix}bills")).await, (names(&[]), json!(["orders.*", "x"])));
    }
    assert_eq!(send(&narrow, "GET", "/v1/txns?client=bills", json!({})).await.rejection(), (403, "FORBIDDEN"));
}

#[tokio::test]
async fn operator_views_contain_only_names_that_the_caller_may_read() {
    let mut tokens = Tokens::new();
    let all = tokens.issue("write = [\"*\"]\noperate = [\"*\"]");
    let narrow = tokens.issue("operate = [\"orders.*\"]");
    let handle = start(&StoreControl::new(), tokens.config()).await;
    let http = Http::to(&handle);
    let send = async |token: &str, method: &str, path: &str, body: Value| {
        let request = http.request(method, path).header("authorization", bearer(token)).json(&body);
        Response::read(request.send().await.unwrap()).await
    };
    for name in ["bills", "orders.1", "orders2"] {
        let open = json!({"incarnation": "6ba7b810-9dad-41d1-80b4-00c04fd430c8", "create": true});
        send(&all, "POST", &format!("/v1/clients/{name}/open"), open).await;
        assert_eq!(send(&all, "PUT", &format!("/v1/clients/{name}/txns/{T1}"), json!({"epoch": 1})).await.status, 201);
        let retire = send(&all, "POST", &format!("/v1/participants/{name}/retire"), json!({"reason": "gone"})).await;
        assert_eq!(retire.status, 200);
    }
    for (path, name_pointer) in [
        ("/v1/stuck", "/txn/clientName"),
        ("/v1/participants", "/name"),
        ("/v1/events", "/clientName"),
        ("/v1/audit", "/subject/participant"),
    ] {
        let list = async |token: &str| {
            let body = send(token, "GET", path, json!({})).await.body;
            let name = |item: &Value| item.pointer(name_pointer).unwrap().as_str().unwrap().to_owned();
            let names = body["items"].as_array().unwrap().iter().map(name).collect::<BTreeSet<_>>();
            (names.into_iter().collect::<Vec<_>>(), body["visible"].clone())
        };
        assert_eq!(list(&all).await, (["bills", "orders.1", "orders2"].map(str::to_owned).to_vec(), Value::Null));
        assert_eq!(list(&narrow).await, (vec!["orders.1".to_owned()], json!(["orders.*"])), "{path}");
    }
}

#[tokio::test]
async fn whoami_returns_the_permissions_of_the_caller() {
    let mut tokens = Tokens::new();
    let token = tokens.issue("write = [\"orders.*\"]\nmetrics = true\nexpires = 2999-01-31T00:00:00Z");
    let granted = json!({"name": "caller-1", "expires": "2999-01-31T00:00:00.000Z", "read": [], "write": ["orders.*"],
        "enlist": [], "apply": [], "operate": [], "metrics": true, "admin": false});
    let unrestricted = json!({"name": null, "expires": null, "read": ["*"], "write": ["*"], "enlist": ["*"],
        "apply": ["*"], "operate": ["*"], "metrics": true, "admin": true});
    for (config, expected) in [(tokens.config(), granted), (crate::support::config(), unrestricted)] {
        let handle = start(&StoreControl::new(), config).await;
        let request = Http::to(&handle).request("GET", "/v1/whoami").header("authorization", bearer(&token));
        assert_eq!(Response::read(request.send().await.unwrap()).await.body, expected);
    }
}

/// Opens a client with this token, and returns the status.
async fn open_with(http: &Http, token: &str) -> u16 {
    let open = json!({"incarnation": "6ba7b810-9dad-41d1-80b4-00c04fd430c8", "create": true});
    let request = http.request("POST", "/v1/clients/orders.1/open").header("authorization", bearer(token));
    request.json(&open).send().await.unwrap().status().as_u16()
}

/// Tasks that send requests continuously, each time with the newest token. A task panics if a request fails.
struct Jobs {
    current_token: watch::Sender<String>,
    /// Gains a permit whenever a task has completed its first request with a new token.
    switched: Arc<Semaphore>,
    tasks: JoinSet<()>,
}

impl Jobs {
    const COUNT: u32 = 4;

    fn start(http: &Http, token: &str) -> Self {
        let current_token = watch::Sender::new(token.to_owned());
        let switched = Arc::new(Semaphore::new(0));
        let mut tasks = JoinSet::new();
        for _ in 0..Self::COUNT {
            let http = http.clone();
            let mut token = current_token.subscribe();
            let switched = switched.clone();
            tasks.spawn(async move {
                // The loop ends when the sender is dropped.
                while let Ok(is_new) = token.has_changed() {
                    let token_in_use = token.borrow_and_update().clone();
                    assert_eq!(open_with(&http, &token_in_use).await, 200);
                    if is_new {
                        switched.add_permits(1);
                    }
                }
            });
        }
        Self { current_token, switched, tasks }
    }

    /// Publishes a new token, and waits until every task uses it.
    async fn switch_to(&mut self, token: &str) {
        self.current_token.send_replace(token.to_owned());
        tokio::select! {
            switched = self.switched.acquire_many(Self::COUNT) => switched.unwrap().forget(),
            ended = self.tasks.join_next() => panic!("a request failed: {ended:?}"),
        }
    }

    async fn stop(self) {
        drop(self.current_token);
        self.tasks.join_all().await;
    }
}

#[tokio::test]
async fn token_rotation_fails_no_request() {
    let mut tokens = Tokens::new();
    let old = tokens.issue("write = [\"orders.*\"]");
    let handle = start(&StoreControl::new(), tokens.config()).await;
    let http = Http::to(&handle);
    let mut jobs = Jobs::start(&http, &old);
    // Add the new token, switch every job to it, and then revoke the old one.
    let new = tokens.issue("write = [\"orders.*\"]");
    tokens.write();
    while open_with(&http, &new).await != 200 {
        handle.reloader().reload();
    }
    jobs.switch_to(&new).await;
    std::fs::write(tokens.file(), "[[token]]\nname = ").unwrap();
    handle.reloader().reload();
    assert_eq!(
        (open_with(&http, &old).await, open_with(&http, &new).await),
        (200, 200),
        "an invalid file must leave the tokens unchanged"
    );
    tokens.revoke(&old);
    tokens.write();
    while open_with(&http, &old).await != 401 {
        handle.reloader().reload();
    }
    jobs.stop().await;
}
