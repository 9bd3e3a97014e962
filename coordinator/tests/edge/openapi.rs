//! What any call may be answered with, whatever it is about, stands in the document that is served, for each of them.

use ratified_coordinator::{Coordinator, Handle};
use serde_json::{Value, json};
use tokio::net::TcpStream;

use crate::{
    raw_http::{rest, say, short},
    support::{Answer, Control, Http, T1, TestStore, config, start},
};

const ANOTHER_STORE: &str = "09090909-0909-4909-8909-090909090909.1.6ba7b8109dad41d180b400c04fd430c8";

/// A call of the document, with names in the place of its parameters.
pub(crate) struct Call {
    pub(crate) method: String,
    pub(crate) path: String,
    pub(crate) template: String,
    /// The rights it needs; `None`: no credential either.
    pub(crate) rights: Option<Vec<String>>,
    responses: Value,
}

impl Call {
    fn takes_body(&self) -> bool {
        self.method != "GET"
    }

    fn is_about_the_store(&self) -> bool {
        self.responses["409"]["description"].as_str().is_some_and(|codes| codes.contains("STORE_CHANGED"))
    }

    /// Panics unless this is the expected refusal, and documented with its code.
    pub(crate) fn refused(&self, found: (u16, &str), expected: (u16, &str)) {
        assert_eq!(found, expected, "{} {}", self.method, self.template);
        let codes = self.responses[expected.0.to_string()]["description"].as_str().unwrap_or_default();
        let is_named = codes.split(", ").any(|code| code == expected.1);
        assert!(is_named, "{} {}: {expected:?} is not in the document", self.method, self.template);
    }

    /// Sends it with these headers and body.
    pub(crate) async fn send(&self, http: &Http, headers: &[(&str, &str)], body: Option<String>) -> Answer {
        let mut request = http.request(&self.method, &self.path);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        Answer::read(request.body(body.unwrap_or_default()).send().await.unwrap()).await
    }

    fn head(&self, query: &str, headers: &str) -> String {
        format!("{} {}{query} HTTP/1.1\r\nHost: localhost\r\n{headers}\r\n", self.method, self.path)
    }
}

pub(crate) async fn calls(http: &Http) -> Vec<Call> {
    let document = http.get("/openapi.json").await.body;
    let mut calls = Vec::new();
    for (template, item) in document["paths"].as_object().unwrap() {
        let path = [("{clientName}", "c"), ("{txnId}", T1), ("{participant}", "p"), ("{group}", "p")]
            .iter()
            .fold(template.clone(), |path, (parameter, name)| path.replace(parameter, name));
        for method in ["get", "put", "post"].into_iter().filter(|method| item.get(method).is_some()) {
            let (rights, responses) = (item[method]["security"][0].get("token"), item[method]["responses"].clone());
            let rights = rights.map(|rights| serde_json::from_value(rights.clone()).unwrap());
            let method = method.to_uppercase();
            calls.push(Call { method, path: path.clone(), template: template.clone(), rights, responses });
        }
    }
    assert_eq!(calls.len(), 37);
    calls
}

#[tokio::test]
async fn refusals_before_a_call_is_looked_at_are_documented_for_every_call() {
    let mut config = config();
    (config.max_body_bytes, config.max_batch_body_bytes) = (1024, 1024);
    let handle = start(&Control::new(), config).await;
    let http = Http::to(&handle);
    for call in calls(&http).await {
        let removed = http.request("DELETE", &call.path).send().await.unwrap();
        call.refused(Answer::read(removed).await.refusal(), (405, "METHOD_NOT_ALLOWED"));
        let foreign = call.send(&http, &[("origin", "http://evil.example")], None).await;
        call.refused(foreign.refusal(), (403, "CROSS_ORIGIN"));
        let asked = http.request(&call.method, &format!("{}?bogus=1", call.path)).send().await.unwrap();
        call.refused(Answer::read(asked).await.refusal(), (400, "INVALID_ARGUMENT"));
        if call.takes_body() {
            let long = call.send(&http, &[], Some(" ".repeat(1025))).await;
            call.refused(long.refusal(), (413, "TOO_LARGE"));
            let text = call.send(&http, &[("content-type", "text/plain")], Some("{}".to_owned())).await;
            call.refused(text.refusal(), (415, "UNSUPPORTED_MEDIA_TYPE"));
        }
        for (head, status) in [
            (call.head("", "Content-Length: x\r\n"), 400),
            (call.head(&format!("?{}", "x".repeat(66_000)), ""), 414),
            (call.head("", &"X: y\r\n".repeat(101)), 431),
        ] {
            let answer = say(handle.local_addr(), &head).await;
            let (found, code) = short(&answer);
            let expected = if status == 400 { "INVALID_ARGUMENT" } else { "TOO_LARGE" };
            call.refused((found.parse().unwrap(), code), (status, expected));
        }
    }
}

#[tokio::test]
async fn an_address_with_too_many_connections_is_refused_as_documented_for_every_call() {
    let calls = calls(&Http::to(&start(&Control::new(), config()).await)).await;
    let mut config = config();
    config.max_connections_per_address = 1;
    let handle = start(&Control::new(), config).await;
    let _only = crate::raw_http::said(handle.local_addr(), "").await;
    for call in calls {
        let answer = rest(&mut TcpStream::connect(handle.local_addr()).await.unwrap()).await;
        let (status, code) = short(&answer);
        call.refused((status.parse().unwrap(), code), (429, "OVERLOADED"));
    }
}

/// A body that the call takes.
pub(crate) fn body(call: &Call) -> Option<String> {
    let last = call.template.rsplit('/').next().unwrap_or_default();
    let body = match last {
        "open" => json!({"incarnation": "6ba7b810-9dad-41d1-80b4-00c04fd430c8"}),
        "batch" => json!({"operations": []}),
        "accept" | "forget" | "retire" => json!({"reason": "test"}),
        "resolve" => json!({"outcome": "ABORT", "reason": "test"}),
        "ack" => json!({"outcome": "COMMITTED"}),
        "check" => json!({"group": "p", "answer": "UNKNOWN", "number": 1}),
        "backup" | "reinstate" => json!({}),
        _ => json!({"epoch": 1}),
    };
    call.takes_body().then(|| body.to_string())
}

async fn every(handle: &Handle, headers: &[(&str, &str)], expected: (u16, &str)) {
    let http = Http::to(handle);
    for call in calls(&http).await.into_iter().filter(Call::is_about_the_store) {
        call.refused(call.send(&http, headers, body(&call)).await.refusal(), expected);
    }
}

#[tokio::test]
async fn what_the_store_is_or_is_not_is_documented_for_every_call_about_it() {
    let control = Control::new();
    control.hold_load();
    let mut handle = Coordinator::listen_with(config(), Box::new(TestStore(control.clone()))).await.unwrap();
    every(&handle, &[], (503, "COORDINATOR_LOADING")).await;
    control.release();
    handle.loaded().await.unwrap();
    every(&handle, &[("ratified-known", ANOTHER_STORE)], (409, "STORE_CHANGED")).await;
    let http = Http::to(&handle);
    for call in calls(&http).await {
        if call.template.contains("{clientName}") {
            call.refused(call.send(&http, &[], body(&call)).await.refusal(), (404, "CLIENT_NOT_FOUND"));
        }
    }
}
