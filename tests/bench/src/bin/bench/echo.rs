//! The baseline for the cost of HTTP alone: a stub coordinator that returns fixed, valid responses and stores nothing.

use std::{
    fs,
    process::{Child, Command, Stdio},
};

use axum::{
    Json, Router,
    extract::Path,
    http::{HeaderValue, StatusCode},
    middleware::map_response,
    response::Response,
    routing::{post, put},
    serve::ListenerExt,
};
use ratified_tests::poll;
use serde_json::{Value, json};
use tempfile::TempDir;

/// The stub server in a child process. Dropping it kills the process.
pub(crate) struct EchoServer {
    child: Child,
    dir: TempDir,
}

impl EchoServer {
    pub(crate) fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let program = std::env::current_exe().unwrap();
        let child = Command::new(program).arg("echo").arg(dir.path().join("url")).stdin(Stdio::null()).spawn().unwrap();
        Self { child, dir }
    }

    /// Waits until the server listens, and returns its URL.
    pub(crate) async fn url(&self) -> String {
        let path = self.dir.path().join("url");
        poll::until_some("the echo to listen", || fs::read_to_string(&path).ok().filter(|url| !url.is_empty())).await
    }
}

impl Drop for EchoServer {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Runs in the child process: writes the server's URL to `url_file`, and serves until the process is killed.
pub(crate) async fn serve(url_file: &str) {
    let router = Router::new()
        .route("/v1/clients/{client}/open", post(open))
        .route("/v1/clients/{client}/txns/{id}", put(begin))
        .route("/v1/clients/{client}/txns/{id}/{call}", post(prepare_or_commit))
        .layer(map_response(add_store_header));
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    fs::write(url_file, format!("http://{}", listener.local_addr().unwrap())).unwrap();
    let listener = listener.tap_io(|stream| {
        let _ = stream.set_nodelay(true);
    });
    axum::serve(listener, router).await.unwrap();
}

/// Adds the header that identifies the coordinator's store. The client rejects a response without it.
async fn add_store_header(mut response: Response) -> Response {
    let store = HeaderValue::from_static("6b1c2e3f-0000-4000-8000-000000000000.1");
    response.headers_mut().insert("ratified-store", store);
    response
}

async fn open(Path(_): Path<String>, Json(_): Json<Value>) -> Json<Value> {
    Json(json!({"epoch": 1, "previousEpoch": null, "previousOwner": null, "unfinished": [], "lastCommitted": null,
        "newestTxnId": null, "evictedThrough": null}))
}

async fn begin(Path((client, id)): Path<(String, String)>, Json(_): Json<Value>) -> (StatusCode, Json<Value>) {
    (StatusCode::CREATED, txn_response(&client, &id, "OPEN"))
}

async fn prepare_or_commit(
    Path((client, id, call)): Path<(String, String, String)>,
    Json(_): Json<Value>,
) -> Json<Value> {
    txn_response(&client, &id, if call == "prepare" { "PREPARED" } else { "COMMITTED" })
}

fn txn_response(client: &str, id: &str, state: &str) -> Json<Value> {
    Json(json!({"clientName": client, "txnId": id, "state": state, "replayed": false, "preserved": false, "epoch": 1,
        "deadlineInMs": null, "participants": [], "labels": {}}))
}
