//! Credentials, lost responses and conditional writes on SeaweedFS.

use std::{
    net::SocketAddr,
    sync::atomic::{AtomicBool, Ordering},
};

use ratified_delta::{DeltaSink, DeltaTable};
use ratified_runtime::{
    Committed, SinkError, TwoPhaseSink as _,
    job::{Job, MemorySource},
};
use ratified_servers::{
    Cutter, SeaweedFs,
    proxy::{HttpProxy, Response},
};

use crate::{
    Delta,
    suite::{Lake, Row, append, assert_stops, commit, copies, row},
};

pub(crate) fn server() -> SeaweedFs {
    let server = SeaweedFs::with_identities(
        r#"{"identities": [
            {"name": "anonymous", "actions": ["Admin"]},
            {"name": "job", "credentials": [{"accessKey": "job", "secretKey": "secret"}],
             "actions": ["Read", "List", "Write"]},
            {"name": "reader", "credentials": [{"accessKey": "reader", "secretKey": "secret"}],
             "actions": ["Read", "List"]}
        ]}"#,
    );
    server.make_bucket("lake");
    server
}

pub(crate) fn options(address: SocketAddr) -> [(&'static str, String); 5] {
    [
        ("aws_endpoint", format!("http://{address}")),
        ("aws_allow_http", "true".to_owned()),
        ("aws_region", "us-east-1".to_owned()),
        ("aws_access_key_id", "job".to_owned()),
        ("aws_secret_access_key", "secret".to_owned()),
    ]
}

pub(crate) fn table(url: &str, address: SocketAddr) -> DeltaTable {
    options(address).into_iter().fold(DeltaTable::at(url), |table, (key, value)| table.storage_option(key, value))
}

/// A proxy that removes the `If-None-Match` header, like a store that ignores it.
fn without_conditions(server: SocketAddr) -> HttpProxy {
    HttpProxy::start(move |mut request| {
        request.headers.remove("if-none-match");
        request.send(server)
    })
}

#[tokio::test]
async fn unusable_stores_are_rejected_at_open_and_lost_responses_are_resolved() {
    let lake = Lake::<Delta>::start(true);
    let Delta::S3(server) = &lake.fixture else { unreachable!() };
    let staged = lake.stage(1).await;
    let unconditional = without_conditions(server.address());
    let at = |address| table("s3://lake/t0", address);
    let with = |key, value| at(server.address()).storage_option(key, value);
    for (table, text) in [
        (with("aws_secret_access_key", "wrong"), "credentials"),
        (with("aws_access_key_id", "reader"), "grant"),
        (with("aws_typo", "1"), "aws_typo"),
        (with("aws_conditional_put", "disabled"), "conditionally write"),
        (table("s3://missing/t0", server.address()), "bucket"),
        (at(unconditional.address()).storage_option("aws_skip_signature", "true"), "ignores conditional"),
    ] {
        assert_stops(DeltaSink::<Row>::records(table).create_table().writer().await, text);
    }

    let network = Cutter::start(server.address());
    network.lose_responses("PUT /lake/t0/_delta_log/");
    assert_eq!(commit(&DeltaSink::<Row>::records(at(network.address())), &staged).await.unwrap(), Committed::Already);
    assert_eq!(lake.ids(), [1]);
}

#[tokio::test]
async fn a_conflict_with_another_request_does_not_mean_that_the_file_exists() {
    let server = server();
    let address = server.address();
    for (name, key, code) in [
        ("probed", "/probe-", "OperationAborted"),
        ("created", "0000.json", "ConditionalRequestConflict"),
        ("appended", "0001.json", "ConditionalRequestConflict"),
    ] {
        let has_failed = AtomicBool::new(false);
        let proxy = HttpProxy::start(move |request| {
            if request.method == "PUT" && request.path.contains(key) && !has_failed.swap(true, Ordering::Relaxed) {
                return Ok(Response::new(409, "application/xml", format!("<Error><Code>{code}</Code></Error>")));
            }
            request.send(address)
        });
        let table = table(&format!("s3://lake/{name}"), proxy.address()).storage_option("aws_skip_signature", "true");
        let sink = DeltaSink::<Row>::records(table).create_table();
        let opened = sink.writer().await;
        assert_eq!(matches!(opened, Err(SinkError::Retry { .. })), name != "appended", "{name}: {opened:?}");
        append(&sink, vec![row(1)]).await;
    }
}

#[tokio::test]
async fn an_unsupported_scheme_gets_the_supported_ones_and_is_no_local_directory() {
    let job = Job::named("load").source(MemorySource::new([1])).map(row);
    let job = job.sink(DeltaSink::<Row>::records("gs://lake/t")).state_in_destination();
    let error = Box::pin(job.run()).await.unwrap_err().to_string();
    assert!(error.contains("s3://bucket") && !error.contains("durable_dir"), "{error}");
}

#[tokio::test]
async fn a_copy_that_fails_after_status_200_is_not_committed() {
    let lake = Lake::<Delta>::start(true);
    let Delta::S3(server) = &lake.fixture else { unreachable!() };
    let table_at = |address| table("s3://lake/t0", address);
    copies::only_confirmed_copies_are_committed(&lake, server.address(), table_at).await;
}
