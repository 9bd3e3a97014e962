//! The coordinator exports an OTLP span for each request whose `traceparent` header has the sampled flag.

use axum::{Router, extract::State, routing::post};
use serde_json::{Value, json};
use tokio::sync::mpsc;

use crate::support::{Http, StoreControl, config, start};

/// The mock collector's handler, which passes each export to the test.
async fn collect(State(exports): State<mpsc::UnboundedSender<Value>>, body: String) {
    exports.send(serde_json::from_str(&body).unwrap()).unwrap();
}

#[tokio::test]
async fn only_sampled_requests_are_exported_as_spans() {
    let (sender, mut exports) = mpsc::unbounded_channel();
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut config = config();
    config.otlp_endpoint = Some(format!("http://{}/below/", listener.local_addr().unwrap()));
    let collector = Router::new().route("/below/v1/traces", post(collect)).with_state(sender);
    tokio::spawn(async move { axum::serve(listener, collector).await });
    let handle = start(&StoreControl::new(), config).await;
    let http = Http::to(&handle);
    let get_traced = async |path: &str, flags: &str| {
        let trace = format!("00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-{flags}");
        http.request("GET", path).header("traceparent", trace).send().await.unwrap();
    };
    // No trace, an unsampled trace, and a sampled trace.
    http.get("/v1/clients").await;
    get_traced("/v1/clients", "00").await;
    get_traced("/v1/preserver/nobody?", "01").await;
    // A shutdown flushes the pending spans.
    handle.shutdown().await.unwrap();
    let export = exports.recv().await.unwrap();
    let spans = &export["resourceSpans"][0]["scopeSpans"][0]["spans"];
    assert_eq!(spans.as_array().unwrap().len(), 1, "{export}");
    assert_eq!(spans[0]["name"], "GET /v1/preserver/{clientName}");
    assert_eq!(spans[0]["traceId"], "4bf92f3577b34da6a3ce929d0e0e4736");
    assert_eq!(spans[0]["attributes"][2], json!({"key": "url.path", "value": {"stringValue": "/v1/preserver/nobody"}}));
    assert!(exports.try_recv().is_err());
}
