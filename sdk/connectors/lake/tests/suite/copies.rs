//! S3 can fail a copy after it has sent status 200.

use std::{
    net::SocketAddr,
    sync::{Arc, Mutex},
};

use ratified_lake::LakeSink;
use ratified_runtime::{Committed, SinkError};
use ratified_servers::proxy::{HttpProxy, Response};

use super::{Fixture, Lake, Row, assert_stops, commit, row, stage};

#[derive(Clone, Copy)]
enum Copying {
    Succeeds,
    /// The file is not copied, and the response has this body.
    Fails(&'static str),
    /// The file is copied, and the response has no body.
    SucceedsSilently,
}

/// `table_at` returns the lake's current table, whose files are reached at another address than `s3`.
pub(crate) async fn only_confirmed_copies_are_committed<X: Fixture>(
    lake: &Lake<X>,
    s3: SocketAddr,
    table_at: impl Fn(SocketAddr) -> X::Format,
) {
    let behaviour = Arc::new(Mutex::new(Copying::Succeeds));
    let shared = behaviour.clone();
    let proxy = HttpProxy::start(move |mut request| {
        // The signature covers the proxy's address.
        request.headers.insert("x-forwarded-host".to_owned(), request.headers["host"].clone());
        let current = *shared.lock().unwrap();
        match current {
            _ if !request.headers.contains_key("x-amz-copy-source") => request.send(s3),
            Copying::Succeeds => request.send(s3),
            Copying::Fails(body) => Ok(Response::new(200, "application/xml", body)),
            Copying::SucceedsSilently => request.send(s3).map(|_| Response::new(200, "application/xml", "")),
        }
    });
    let set = |copy| *behaviour.lock().unwrap() = copy;
    let sink = LakeSink::<X::Format, Row>::records(table_at(proxy.address())).create_table();
    let mut expected = Vec::new();
    for (id, body) in (0..).zip([
        "",
        " \n \n",
        "<Error><Code>ServiceUnavailable</Code></Error>",
        "<Error><Code>InternalError</Code></Error>",
        "<CopyObjectResult><ETag>",
    ]) {
        let staged = stage(&sink, vec![row(id)]).await.unwrap();
        set(Copying::Fails(body));
        // Only the first attempt relies on what the process has staged.
        for _ in 0..2 {
            let result = commit(&sink, &staged).await;
            assert!(matches!(result, Err(SinkError::Retry { .. })), "{body:?}: {result:?}");
        }
        assert_eq!(lake.ids(), expected);
        set(Copying::Succeeds);
        assert_eq!(commit(&sink, &staged).await.unwrap(), Committed::Now);
        expected.push(id);
    }

    let staged = stage(&sink, vec![row(9)]).await.unwrap();
    set(Copying::Fails("<Error><Code>AccessDenied</Code></Error>"));
    assert_stops(commit(&sink, &staged).await, "grant");
    set(Copying::SucceedsSilently);
    assert_eq!(commit(&sink, &staged).await.unwrap(), Committed::Now);
    expected.push(9);
    assert_eq!(lake.ids(), expected);
}
