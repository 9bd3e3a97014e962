//! Catalogs that differ from Apache's, simulated by a proxy in front of it.

use std::{
    collections::BTreeMap,
    process::Command,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use ratified_iceberg::{IcebergSink, IcebergTable};
use ratified_runtime::{Committed, SinkCommitter as _, SinkWriter as _, TwoPhaseSink as _};
use ratified_servers::{
    IcebergCatalog, SeaweedFs,
    proxy::{self, HttpProxy, Response},
    python,
    table_tool::TableTool,
};
use serde::Serialize;
use serde_json::{Value, json};

use crate::{
    suite::{Row, append, assert_stops, commit, new_txn, row, stage},
    tables::Remote,
};

const DELEGATION: &str = "x-iceberg-access-delegation";
const JSON: &str = "application/json";

#[derive(Clone, Serialize)]
struct Request {
    method: String,
    path: String,
    headers: BTreeMap<String, String>,
    body: String,
}

impl Request {
    fn is_load(&self) -> bool {
        self.method == "GET" && self.path.contains("/tables/")
    }

    fn is_commit(&self) -> bool {
        self.body.contains("add-snapshot")
    }
}

/// `before` may edit a request or reject it with a status. `after` may edit the response.
fn proxy(
    catalog: &IcebergCatalog,
    before: impl Fn(&mut Request) -> Option<u16> + Send + Sync + 'static,
    after: impl Fn(&Request, &mut Value) + Send + Sync + 'static,
) -> HttpProxy {
    let upstream = catalog.address();
    HttpProxy::start(move |incoming| {
        let body = incoming.text();
        let mut request = Request { method: incoming.method, path: incoming.path, headers: incoming.headers, body };
        if let Some(status) = before(&mut request) {
            return Ok(Response::new(status, JSON, "{}"));
        }
        let mut forwarded = proxy::Request::new(&request.method, &request.path, request.body.as_str());
        forwarded.headers.insert("content-type".to_owned(), JSON.to_owned());
        let response = forwarded.send(upstream)?;
        let mut body = serde_json::from_slice(&response.body).unwrap();
        after(&request, &mut body);
        Ok(Response::new(response.status, JSON, body.to_string()))
    })
}

fn sink(table: IcebergTable) -> IcebergSink<Row> {
    IcebergSink::records(table).create_table()
}

#[tokio::test]
async fn unusual_catalogs_get_each_commit_once() {
    let catalog = IcebergCatalog::apache();
    Box::pin(a_dropped_head_stops_the_sink(&catalog)).await;
    Box::pin(a_removed_head_is_not_a_loss(&catalog)).await;
    Box::pin(the_uri_override_and_the_table_token_are_used(&catalog)).await;
    Box::pin(a_rejected_request_for_vended_credentials_falls_back(&catalog)).await;
    Box::pin(botocore_computes_the_same_signatures(&catalog)).await;
    Box::pin(a_throttled_commit_may_have_taken_effect(&catalog)).await;
}

async fn a_dropped_head_stops_the_sink(catalog: &IcebergCatalog) {
    let drop_properties = |request: &mut Request| {
        if request.is_commit() {
            let mut body: Value = serde_json::from_str(&request.body).unwrap();
            body["updates"].as_array_mut().unwrap().retain(|update| update["action"] != "set-properties");
            request.body = body.to_string();
        }
        None
    };
    let remote = Remote::new(catalog, "dropping");
    let proxy = proxy(catalog, drop_properties, |_, _| ());
    let url = proxy.url();
    let open = || sink(IcebergTable::rest(&url, remote.full_name()));
    let staged = stage(&open(), vec![row(1)]).await.unwrap();
    let txn = staged.0.txn_id.to_string();
    assert_stops(commit(&open(), &staged).await, "drops properties");
    // The snapshot is no longer the current one when the job restarts.
    append(&sink(remote.table()).name("other"), vec![row(2)]).await;
    assert_stops(commit(&open(), &staged).await, &format!("'ratified.default.job' = '{txn}'"));
    remote.update(json!([{"action": "set-properties", "updates": {"ratified.default.job": txn}}])).await;
    assert_eq!(commit(&open(), &staged).await.unwrap(), Committed::Already);
    assert_eq!(remote.files().await.len(), 2);
}

/// A loss would be resolved by writing the rows again.
async fn a_removed_head_is_not_a_loss(catalog: &IcebergCatalog) {
    let remote = Remote::new(catalog, "reconciled");
    let (txn, handle) = append(&sink(remote.table()), vec![row(1)]).await;
    remote.update(json!([{"action": "remove-properties", "removals": ["ratified.default.job"]}])).await;
    let committer = sink(remote.table()).committer().await.unwrap();
    let error = committer.verify_committed(&txn, Some(&handle)).await.unwrap_err();
    assert!(!error.is_lost() && error.to_string().contains("drops properties"), "{error}");
    assert_stops(committer.claims(&txn.client)[0].store().put("seek", &[]).await, "drops properties");
}

async fn the_uri_override_and_the_table_token_are_used(catalog: &IcebergCatalog) {
    let route = |request: &mut Request| {
        let expected = if request.is_commit() { "Bearer for-table" } else { "Bearer for-catalog" };
        let path = request.path.strip_prefix("/branch/v1/config").map(|_| "/v1/config".to_owned());
        let Some(path) = path.or_else(|| Some(request.path.strip_prefix("/base")?.to_owned())) else {
            return Some(404);
        };
        request.path = path;
        (request.headers["authorization"] != expected).then_some(403)
    };
    let configure = |request: &Request, body: &mut Value| match request.is_load() {
        true => body["config"] = json!({"token": "for-table"}),
        false => body["overrides"] = json!({"uri": format!("http://{}/base/", request.headers["host"])}),
    };
    let remote = Remote::new(catalog, "branch");
    let proxy = proxy(catalog, route, configure);
    let url = proxy.url();
    append(&sink(IcebergTable::rest(format!("{url}/branch"), remote.full_name()).token("for-catalog")), vec![row(1)])
        .await;
    assert_eq!(remote.files().await.len(), 1);
}

async fn a_rejected_request_for_vended_credentials_falls_back(catalog: &IcebergCatalog) {
    let rejections = Arc::new(Mutex::new(0));
    let count = Arc::clone(&rejections);
    let reject =
        move |request: &mut Request| request.headers.get(DELEGATION).map(|_| *count.lock().unwrap() += 1).map(|()| 403);
    let remote = Remote::new(catalog, "unvended");
    let proxy = proxy(catalog, reject, |_, _| ());
    let url = proxy.url();
    append(&sink(remote.table()), vec![row(1)]).await;
    let table = || IcebergTable::rest(&url, remote.full_name());
    let outside = tempfile::tempdir().unwrap();
    append(&sink(table()), vec![row(2)]).await;
    assert_eq!(*rejections.lock().unwrap(), 1);
    // None of these may request vended credentials.
    append(&sink(table()).name("prefix").staging_prefix(outside.path().to_str().unwrap()), vec![row(3)]).await;
    append(&sink(table().property("s3.access-key-id", "own")), vec![row(4)]).await;
    append(&sink(table().property("header.X-Iceberg-Access-Delegation", "")), vec![row(5)]).await;
    assert_eq!(remote.files().await.len(), 5);
    assert_eq!(*rejections.lock().unwrap(), 1);
}

async fn a_throttled_commit_may_have_taken_effect(catalog: &IcebergCatalog) {
    let upstream = catalog.address();
    let commits = AtomicUsize::new(0);
    let proxy = HttpProxy::start(move |request| {
        if !request.text().contains("add-snapshot") {
            return request.send(upstream);
        }
        if commits.fetch_add(1, Relaxed) > 0 {
            request.send(upstream)?;
        }
        let mut response = Response::new(400, JSON, "{}");
        response.headers.insert("x-amzn-errortype".to_owned(), "ThrottlingException".to_owned());
        Ok(response)
    });
    let remote = Remote::new(catalog, "throttled");
    let sink = sink(IcebergTable::rest(proxy.url(), remote.full_name()));
    let staged = stage(&sink, vec![row(1)]).await.unwrap();
    let first = commit(&sink, &staged).await;
    assert!(matches!(first, Err(ratified_runtime::SinkError::Retry { .. })), "{first:?}");
    assert_eq!(commit(&sink, &staged).await.unwrap(), Committed::Already);
    assert_eq!(remote.files().await.len(), 1);
}

async fn botocore_computes_the_same_signatures(catalog: &IcebergCatalog) {
    const PREFIX: &str = "arn%3Aaws%3As3tables%3Aeu-west-1%3A1%3Abucket%2Flake";
    let requests = Arc::new(Mutex::new(Vec::new()));
    let seen = Arc::clone(&requests);
    let record = move |request: &mut Request| {
        seen.lock().unwrap().push(request.clone());
        request.path = request.path.replace(&format!("/{PREFIX}"), "");
        None
    };
    let proxy = proxy(catalog, record, |_, body| body["defaults"] = json!({"prefix": PREFIX}));
    let url = proxy.url();
    let credentials =
        [("rest.access-key-id", "key"), ("rest.secret-access-key", "secret"), ("rest.session-token", "session")];
    let table = IcebergTable::rest(url, "signed.東京.a b").warehouse("arn:aws:s3tables:eu-west-1:1:bucket/lake");
    append(&sink(table.sigv4("s3tables", "eu-west-1").properties(credentials).token("bearer")), vec![row(1)]).await;

    let requests = requests.lock().unwrap().clone();
    assert!(requests.iter().any(Request::is_commit));
    assert!(requests.iter().all(|request| request.headers["original-authorization"] == "Bearer bearer"));
    let mut script = Command::new(python());
    let output = script
        .arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/iceberg/sigv4.py"))
        .arg(json!(requests).to_string())
        .output()
        .unwrap();
    assert_eq!(String::from_utf8_lossy(&output.stdout).trim(), format!("{} valid", requests.len()), "{output:?}");
}

/// The vended key reaches only the table's buckets and cannot list them. The job's own key reaches only its staging
/// bucket.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn vended_credentials_work_with_a_separate_staging_location() {
    let identity = |name: &str, actions: Value| {
        json!({"name": name,
        "credentials": [{"accessKey": name, "secretKey": "s"}], "actions": actions})
    };
    let identities = json!({"identities": [
        {"name": "anonymous", "actions": ["Admin"]},
        identity("table", json!(["Read:lake", "Write:lake"])),
        identity("data", json!(["Read:data", "Write:data"])),
        identity("job", json!(["Read:staging", "Write:staging", "List:staging"])),
        identity("admin", json!(["Admin"])),
    ]});
    let catalog = IcebergCatalog::apache();
    let store = SeaweedFs::with_identities(&identities.to_string());
    ["lake", "data", "staging"].into_iter().for_each(|bucket| store.make_bucket(bucket));
    let endpoint = format!("http://{}", store.address());
    let keys = {
        let endpoint = endpoint.clone();
        move |key: &str| {
            json!({"s3.endpoint": endpoint, "s3.region": "us-east-1", "s3.access-key-id": key,
            "s3.secret-access-key": "s"})
        }
    };
    let admin = keys("admin");
    let vended =
        json!([{"prefix": "s3://lake/t", "config": keys("table")}, {"prefix": "s3://data/", "config": keys("data")}]);
    let vend = move |request: &Request, body: &mut Value| {
        body["config"] = keys("unknown");
        if request.headers.get(DELEGATION).is_some_and(|value| value == "vended-credentials") {
            body["storage-credentials"] = vended.clone();
        }
    };
    let proxy = proxy(&catalog, |_| None, vend);
    let url = proxy.url();
    let open = || {
        let table =
            IcebergTable::rest(&url, "shop.t").location("s3://lake/t").table_property("write.data.path", "s3://data/t");
        let own = [
            ("aws_endpoint", &*endpoint),
            ("aws_region", "us-east-1"),
            ("aws_access_key_id", "job"),
            ("aws_secret_access_key", "s"),
        ];
        let sink = sink(table).partition_by(["label"]).staging_location("s3://staging/jobs");
        own.into_iter().fold(sink, |sink, (key, value)| sink.staging_option(key, value))
    };
    let first = append(&open(), vec![row(1), row(2)]).await;
    append(&open(), vec![row(3)]).await;
    assert_eq!(commit(&open(), &first).await.unwrap(), Committed::Already);

    let tool = TableTool::start("iceberg", json!({"uri": catalog.url(), "table": "shop.t", "properties": admin}));
    let mut lines = tool.lines();
    lines.sort();
    assert_eq!(lines, ["1,l1", "2,l0", "3,l1"]);
    let stored = tool.call("stored_files", json!([]));
    assert!(stored.as_array().unwrap().iter().all(|path| path.as_str().unwrap().ends_with(".avro")), "{stored}");
}

/// The store accepts only the newest session token.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transaction_outlasts_its_vended_credentials() {
    let catalog = IcebergCatalog::apache();
    let store = SeaweedFs::start();
    store.make_bucket("lake");
    let address = store.address();
    let newest = Arc::new(AtomicUsize::new(0));
    let accepted = Arc::clone(&newest);
    let s3 = HttpProxy::start(move |mut request| {
        if request.headers.remove("x-amz-security-token") != Some(accepted.load(Relaxed).to_string()) {
            return Ok(Response::new(400, "application/xml", "<Error><Code>ExpiredToken</Code></Error>"));
        }
        request.headers.remove("authorization");
        request.send(address)
    });
    let endpoint = s3.url();
    let vended = Arc::clone(&newest);
    let vend = move |_: &Request, body: &mut Value| {
        body["config"] = json!({
            "s3.endpoint": endpoint, "s3.region": "us-east-1", "s3.access-key-id": "a", "s3.secret-access-key": "s",
            "s3.session-token": vended.load(Relaxed).to_string(),
        });
    };
    let proxy = proxy(&catalog, |_| None, vend);
    let table = || IcebergTable::rest(proxy.url(), "shop.t").location("s3://lake/t");
    let renewing = sink(table());
    let mut writer = renewing.writer().await.unwrap();
    let txn = new_txn();
    let mut handle = writer.begin(&txn).await.unwrap();
    writer.write(&txn, &mut handle, vec![row(1)]).await.unwrap();
    newest.store(1, Relaxed);
    writer.pre_commit(&txn, &mut handle).await.unwrap();
    assert_eq!(commit(&renewing, &(txn, handle)).await.unwrap(), Committed::Now);

    let own = [("s3.access-key-id", "own"), ("s3.secret-access-key", "s"), ("s3.session-token", "0")];
    assert_stops(stage(&sink(table().properties(own)), vec![row(2)]).await, "renew the credentials");
}
