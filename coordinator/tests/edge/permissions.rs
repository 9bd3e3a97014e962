//! Who may do what: every call of the document with every kind of credential, and what strangers try.

use std::{collections::BTreeSet, sync::Arc};

use serde_json::{Value, json};
use tokio::{
    sync::{Semaphore, watch},
    task::JoinSet,
};

use crate::{
    openapi::{Call, body, calls},
    raw_http::{say, short},
    support::{Answer, Control, Http, T1, start},
    token_files::Tokens,
};

const OVER_NAMES: [&str; 5] = ["read", "write", "enlist", "apply", "operate"];
const FLAGS: [&str; 2] = ["metrics", "admin"];

/// Fields of the table that give these rights over these names.
fn fields<'a>(rights: impl IntoIterator<Item = &'a str>, names: &str) -> String {
    let field = |right: &str| match right {
        "metrics" | "admin" => format!("{right} = true\n"),
        _ => format!("{right} = [{names}]\n"),
    };
    rights.into_iter().map(field).collect()
}

/// All rights but those that this one comes with.
fn without(right: &str) -> Vec<&'static str> {
    let includes: &[&str] = match right {
        "read" => &["read", "write", "operate"],
        "apply" => &["apply", "write", "operate"],
        _ => &[right],
    };
    OVER_NAMES.into_iter().chain(FLAGS).filter(|one| !includes.contains(one)).collect()
}

fn bearer(token: &str) -> String {
    format!("Bearer {token}")
}

/// Asks with this token, which no answer may show.
async fn ask(http: &Http, call: &Call, token: &str) -> Answer {
    let answer = call.send(http, &[("authorization", &bearer(token))], body(call)).await;
    let secret = token.strip_prefix("rtf1_").filter(|secret| !secret.is_empty());
    let shows = |secret: &str| format!("{answer:?}").contains(secret);
    assert!(!secret.is_some_and(shows), "{} {}", call.method, call.template);
    answer
}

/// A refusal, with what it says the caller could do about it.
fn challenged(call: &Call, answer: &Answer, expected: (u16, &str), challenge: &str) {
    call.refused(answer.refusal(), expected);
    let found = answer.header("www-authenticate").unwrap();
    assert_eq!(found, format!("Bearer realm=\"ratifyd\"{challenge}"), "{} {}", call.method, call.template);
}

#[tokio::test]
async fn every_call_of_the_document_is_refused_without_the_right_it_names_and_carried_out_with_it() {
    let every_call = calls(&Http::to(&start(&Control::new(), crate::support::config()).await)).await;
    let mut tokens = Tokens::new();
    let expired = tokens
        .give(&format!("expires = 2001-01-01T00:00:00Z\n{}", fields(OVER_NAMES.into_iter().chain(FLAGS), "\"*\"")));
    let mut cases = Vec::new();
    for call in every_call {
        let Some(rights) = call.rights.clone() else {
            cases.push((call, None));
            continue;
        };
        let names = || rights.iter().map(String::as_str);
        let right = tokens.give(&fields(names(), "\"c\", \"p\""));
        let wrong_name = tokens.give(&fields(names(), "\"c.*\", \"p2\", \"other\""));
        let wrong_rights: Vec<_> =
            names().map(|missing| (missing.to_owned(), tokens.give(&fields(without(missing), "\"*\"")))).collect();
        cases.push((call, Some((right, wrong_name, wrong_rights))));
    }
    let handle = start(&Control::new(), tokens.config()).await;
    let http = Http::to(&handle);
    for (call, tokens) in &cases {
        let silent = call.send(&http, &[], body(call)).await;
        let Some((right, wrong_name, wrong_rights)) = tokens else {
            assert_eq!(silent.status, 200, "{} is free", call.template);
            continue;
        };
        challenged(call, &silent, (401, "UNAUTHENTICATED"), "");
        for unknown in [expired.as_str(), "rtf1_", "x", &ratified_protocol::encode_token(&[250; 32])] {
            let answer = ask(&http, call, unknown).await;
            challenged(call, &answer, (401, "UNAUTHENTICATED"), ", error=\"invalid_token\"");
        }
        for (missing, token) in wrong_rights {
            let answer = ask(&http, call, token).await;
            call.refused(answer.refusal(), (403, "FORBIDDEN"));
            let scope = answer.header("www-authenticate").unwrap().split("scope=\"").nth(1).unwrap();
            assert_eq!(scope.split([' ', '"']).next(), Some(missing.as_str()), "{} {}", call.method, call.template);
        }
        let narrow = ask(&http, call, wrong_name).await;
        if call.template.contains('{') {
            call.refused(narrow.refusal(), (403, "FORBIDDEN"));
        } else {
            assert!(!matches!(narrow.status, 401 | 403), "{} {}", call.method, call.template);
        }
        let allowed = ask(&http, call, right).await;
        assert!(!matches!(allowed.status, 401 | 403), "{} {}: {allowed:?}", call.method, call.template);
    }
    assert_eq!(cases.iter().filter(|(_, tokens)| tokens.is_none()).count(), 3);
}

#[tokio::test]
async fn a_refusal_follows_from_the_caller_and_the_name_and_not_from_what_exists() {
    let mut tokens = Tokens::new();
    let (job, other) = (tokens.give("write = [\"there\"]"), tokens.give("write = [\"orders.*\"]\nread = [\"x\"]"));
    let handle = start(&Control::new(), tokens.config()).await;
    let http = Http::to(&handle);
    let post = async |token: &str, path: &str, body: Value| {
        let request = http.request("POST", path).header("authorization", bearer(token)).json(&body);
        Answer::read(request.send().await.unwrap()).await
    };
    let open = json!({"incarnation": "6ba7b810-9dad-41d1-80b4-00c04fd430c8", "create": true});
    assert_eq!(post(&job, "/v1/clients/there/open", open.clone()).await.status, 200);
    for (path, body) in [("open", open), ("forget", json!({"reason": "x"})), ("batch", json!({"operations": []}))] {
        let told = |name: &str, answer: Answer| answer.body.to_string().replace(name, "NAME");
        let there = told("there", post(&other, &format!("/v1/clients/there/{path}"), body.clone()).await);
        let absent = told("nowhere", post(&other, &format!("/v1/clients/nowhere/{path}"), body).await);
        assert!(there == absent && there.contains("FORBIDDEN"), "{there} {absent}");
    }
}

#[tokio::test]
async fn refusals_come_in_their_order_and_nothing_of_a_body_is_looked_at_before() {
    let mut tokens = Tokens::new();
    let token = tokens.give("write = [\"orders.*\"]");
    let handle = start(&Control::new(), tokens.config()).await;
    let known = format!("Authorization: Bearer {token}\r\n");
    let twice = format!("{known}{known}");
    let own = format!("/v1/clients/orders.1/txns/{T1}");
    // None of these bodies ever arrives: its sender waits for leave to send it.
    for (method, path, headers, expected) in [
        ("PUT", "/nowhere", "", ("404", "ROUTE_NOT_FOUND")),
        ("DELETE", &own, "", ("405", "METHOD_NOT_ALLOWED")),
        ("PUT", &own, "Origin: http://evil.example\r\n", ("403", "CROSS_ORIGIN")),
        ("PUT", &own, &twice, ("400", "INVALID_ARGUMENT")),
        ("PUT", &own, "", ("401", "UNAUTHENTICATED")),
        ("PUT", &format!("{own}?bogus=1"), "", ("401", "UNAUTHENTICATED")),
        ("PUT", &format!("/v1/clients/bills/txns/{T1}?bogus=1"), &known, ("400", "INVALID_ARGUMENT")),
        ("PUT", &format!("/v1/clients/bills/txns/{T1}"), &known, ("403", "FORBIDDEN")),
        ("PUT", &format!("/v1/clients/orders2/txns/{T1}"), &known, ("403", "FORBIDDEN")),
    ] {
        let head = format!(
            "{method} {path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: 9999999\r\nExpect: 100-continue\r\n{headers}\r\n"
        );
        assert_eq!(short(&say(handle.local_addr(), &head).await), expected, "{head}");
    }
}

/// The name that is judged is the one that the state machine gets, however it was written.
#[tokio::test]
async fn a_name_is_judged_as_it_is_understood() {
    let mut tokens = Tokens::new();
    let token = tokens.give("write = [\"orders.*\"]");
    let handle = start(&Control::new(), tokens.config()).await;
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
        assert_eq!(short(&say(handle.local_addr(), &request).await), expected, "{name}");
    }
}

#[tokio::test]
async fn what_a_body_names_is_judged_too_and_items_of_a_batch_alone() {
    let mut tokens = Tokens::new();
    let token = tokens.give("write = [\"orders.*\"]\nenlist = [\"shard.1\"]");
    let handle = start(&Control::new(), tokens.config()).await;
    let http = Http::to(&handle);
    let send = async |method: &str, path: &str, body: Value| {
        let request = http.request(method, path).header("authorization", bearer(&token)).json(&body);
        Answer::read(request.send().await.unwrap()).await
    };
    let open = json!({"incarnation": "6ba7b810-9dad-41d1-80b4-00c04fd430c8", "create": true});
    assert_eq!(send("POST", "/v1/clients/orders.1/open", open).await.status, 200);
    let begin = |participants: Value| json!({"epoch": 1, "participants": participants});
    let txn = format!("/v1/clients/orders.1/txns/{T1}");
    let refused = send("PUT", &txn, begin(json!(["orders.1", "shard.2"]))).await;
    assert_eq!(refused.refusal(), (403, "FORBIDDEN"));
    assert!(refused.header("www-authenticate").unwrap().ends_with("scope=\"enlist shard.2\""));
    assert_eq!(send("PUT", &txn, begin(json!(["orders.1", "shard.1"]))).await.status, 201);

    let asking = |group: &str| json!({"epoch": 1, "checkBack": {"group": group}});
    let refused = send("POST", &format!("{txn}/prepare"), asking("shard.2")).await;
    assert!(refused.header("www-authenticate").unwrap().ends_with("scope=\"enlist shard.2\""));
    let answer = json!({"group": "shard.1", "answer": "COMMIT"});
    let refused = send("POST", &format!("{txn}/check"), answer).await;
    assert!(refused.header("www-authenticate").unwrap().ends_with("scope=\"apply shard.1\""));

    let operation = |client: &str, op: &str, more: Value| {
        let mut operation = json!({"clientName": client, "op": op, "txnId": T1});
        operation.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        operation
    };
    let ack = |participant: &str| json!({"participant": participant, "outcome": "COMMITTED"});
    let many = json!({"operations": [
        operation("bills", "commit", json!({})),
        operation("orders.1", "get", json!({})),
        operation("bills", "get", json!({})),
        operation("orders.1", "begin", begin(json!(["shard.2"]))),
        operation("orders.1", "commit", json!({"epoch": 1})),
        operation("orders.1", "ack", ack("shard.1")),
        operation("orders.1", "ack", ack("orders.1")),
    ]});
    let answer = send("POST", "/v1/batch", many).await;
    let statuses: Vec<_> =
        answer.body["results"].as_array().unwrap().iter().map(|r| r["status"].as_u64().unwrap()).collect();
    assert_eq!(statuses, [403, 200, 403, 403, 202, 403, 200], "{}", answer.body);
}

#[tokio::test]
async fn a_list_is_cut_to_what_the_caller_may_read() {
    let mut tokens = Tokens::new();
    let (all, narrow) = (tokens.give("write = [\"*\"]"), tokens.give("write = [\"orders.*\"]\noperate = [\"x\"]"));
    let handle = start(&Control::new(), tokens.config()).await;
    let http = Http::to(&handle);
    let send = async |token: &str, method: &str, path: &str, body: Value| {
        let request = http.request(method, path).header("authorization", bearer(token)).json(&body);
        Answer::read(request.send().await.unwrap()).await
    };
    for name in ["bills", "orders.1", "orders2", "x"] {
        let open = json!({"incarnation": "6ba7b810-9dad-41d1-80b4-00c04fd430c8", "create": true});
        send(&all, "POST", &format!("/v1/clients/{name}/open"), open).await;
        assert_eq!(send(&all, "PUT", &format!("/v1/clients/{name}/txns/{T1}"), json!({"epoch": 1})).await.status, 201);
    }
    for path in ["/v1/clients", "/v1/txns"] {
        let told = async |token: &str, query: &str| {
            let answer = send(token, "GET", &format!("{path}{query}"), json!({})).await;
            let names =
                answer.body["items"].as_array().unwrap().iter().map(|i| i["clientName"].as_str().unwrap().to_owned());
            (names.collect::<BTreeSet<_>>(), answer.body["visible"].clone())
        };
        let names = |names: &[&str]| names.iter().map(ToString::to_string).collect::<BTreeSet<_>>();
        assert_eq!(told(&all, "").await, (names(&["bills", "orders.1", "orders2", "x"]), Value::Null));
        assert_eq!(told(&narrow, "").await, (names(&["orders.1", "x"]), json!(["orders.*", "x"])));
        let prefix = if path == "/v1/txns" { "?clientPrefix=" } else { "?prefix=" };
        assert_eq!(told(&narrow, &format!("{prefix}orders.")).await, (names(&["orders.1"]), Value::Null));
        assert_eq!(told(&narrow, &format!("{prefix}bills")).await, (names(&[]), json!(["orders.*", "x"])));
    }
    assert_eq!(send(&narrow, "GET", "/v1/txns?client=bills", json!({})).await.refusal(), (403, "FORBIDDEN"));
}

#[tokio::test]
async fn what_operators_see_is_cut_to_the_names_that_they_may_read() {
    let mut tokens = Tokens::new();
    let (all, narrow) = (tokens.give("write = [\"*\"]\noperate = [\"*\"]"), tokens.give("operate = [\"orders.*\"]"));
    let handle = start(&Control::new(), tokens.config()).await;
    let http = Http::to(&handle);
    let send = async |token: &str, method: &str, path: &str, body: Value| {
        let request = http.request(method, path).header("authorization", bearer(token)).json(&body);
        Answer::read(request.send().await.unwrap()).await
    };
    for name in ["bills", "orders.1", "orders2"] {
        let open = json!({"incarnation": "6ba7b810-9dad-41d1-80b4-00c04fd430c8", "create": true});
        send(&all, "POST", &format!("/v1/clients/{name}/open"), open).await;
        assert_eq!(send(&all, "PUT", &format!("/v1/clients/{name}/txns/{T1}"), json!({"epoch": 1})).await.status, 201);
        let retire = send(&all, "POST", &format!("/v1/participants/{name}/retire"), json!({"reason": "gone"})).await;
        assert_eq!(retire.status, 200);
    }
    for (path, name) in [
        ("/v1/stuck", "/txn/clientName"),
        ("/v1/participants", "/name"),
        ("/v1/events", "/clientName"),
        ("/v1/audit", "/subject/participant"),
    ] {
        let told = async |token: &str| {
            let body = send(token, "GET", path, json!({})).await.body;
            let name = |item: &Value| item.pointer(name).unwrap().as_str().unwrap().to_owned();
            let names = body["items"].as_array().unwrap().iter().map(name).collect::<BTreeSet<_>>();
            (names.into_iter().collect::<Vec<_>>(), body["visible"].clone())
        };
        assert_eq!(told(&all).await, (["bills", "orders.1", "orders2"].map(str::to_owned).to_vec(), Value::Null));
        assert_eq!(told(&narrow).await, (vec!["orders.1".to_owned()], json!(["orders.*"])), "{path}");
    }
}

#[tokio::test]
async fn who_calls_is_told_its_rights() {
    let mut tokens = Tokens::new();
    let token = tokens.give("write = [\"orders.*\"]\nmetrics = true\nexpires = 2999-01-31T00:00:00Z");
    let rights = json!({"name": "caller-1", "expires": "2999-01-31T00:00:00.000Z", "read": [], "write": ["orders.*"],
        "enlist": [], "apply": [], "operate": [], "metrics": true, "admin": false});
    let all = json!({"name": null, "expires": null, "read": ["*"], "write": ["*"], "enlist": ["*"], "apply": ["*"],
        "operate": ["*"], "metrics": true, "admin": true});
    for (config, expected) in [(tokens.config(), rights), (crate::support::config(), all)] {
        let handle = start(&Control::new(), config).await;
        let request = Http::to(&handle).request("GET", "/v1/whoami").header("authorization", bearer(&token));
        assert_eq!(Answer::read(request.send().await.unwrap()).await.body, expected);
    }
}

async fn open_with(http: &Http, token: &str) -> u16 {
    let open = json!({"incarnation": "6ba7b810-9dad-41d1-80b4-00c04fd430c8", "create": true});
    let request = http.request("POST", "/v1/clients/orders.1/open").header("authorization", bearer(token));
    request.json(&open).send().await.unwrap().status().as_u16()
}

/// Jobs that call all the time, each with the token that it was handed last, and that end at the first call that fails.
struct Jobs {
    handed: watch::Sender<String>,
    /// One permit for each job that has called with a new token, and calls with no other any more.
    changed: Arc<Semaphore>,
    running: JoinSet<()>,
}

impl Jobs {
    const COUNT: u32 = 4;

    fn start(http: &Http, token: &str) -> Self {
        let (handed, changed) = (watch::Sender::new(token.to_owned()), Arc::new(Semaphore::new(0)));
        let mut running = JoinSet::new();
        for _ in 0..Self::COUNT {
            let (http, mut token, changed) = (http.clone(), handed.subscribe(), changed.clone());
            running.spawn(async move {
                // Until nobody hands out tokens any more.
                while let Ok(is_new) = token.has_changed() {
                    let with = token.borrow_and_update().clone();
                    assert_eq!(open_with(&http, &with).await, 200);
                    changed.add_permits(usize::from(is_new));
                }
            });
        }
        Self { handed, changed, running }
    }

    async fn hand_out(&mut self, token: &str) {
        self.handed.send_replace(token.to_owned());
        tokio::select! {
            changed = self.changed.acquire_many(Self::COUNT) => changed.unwrap().forget(),
            ended = self.running.join_next() => panic!("a call has failed: {ended:?}"),
        }
    }

    async fn end(self) {
        drop(self.handed);
        self.running.join_all().await;
    }
}

#[tokio::test]
async fn rights_change_while_calls_go_on_and_none_of_them_fails() {
    let mut tokens = Tokens::new();
    let old = tokens.give("write = [\"orders.*\"]");
    let handle = start(&Control::new(), tokens.config()).await;
    let http = Http::to(&handle);
    let mut jobs = Jobs::start(&http, &old);
    // Added, used by everybody, removed: as a token is rotated.
    let new = tokens.give("write = [\"orders.*\"]");
    tokens.write();
    while open_with(&http, &new).await != 200 {
        handle.reloader().reload();
    }
    jobs.hand_out(&new).await;
    std::fs::write(tokens.file(), "[[token]]\nname = ").unwrap();
    handle.reloader().reload();
    assert_eq!((open_with(&http, &old).await, open_with(&http, &new).await), (200, 200), "a bad file changes nothing");
    tokens.take_back(&old);
    tokens.write();
    while open_with(&http, &old).await != 401 {
        handle.reloader().reload();
    }
    jobs.end().await;
}
