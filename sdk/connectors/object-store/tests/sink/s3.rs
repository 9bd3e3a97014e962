//! The object store sink against two S3 servers, SeaweedFS and moto. They respond differently to a repeated multipart
//! completion, but the sink must behave the same on both.
#![allow(clippy::unwrap_used, clippy::panic, clippy::indexing_slicing, reason = "helpers of a test are tests")]

use crate::support;

use std::{
    net::SocketAddr,
    sync::{
        Arc, Mutex, OnceLock,
        atomic::{AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use async_trait::async_trait;
use ratified::{
    Committed, SinkCommitter, SinkError, SinkWriter, TwoPhaseSink, TxnContext, sinks::file::TargetName,
    testkit::HarnessError,
};
use ratified_object_store::{
    JsonLines, MIN_PART_BYTES, ObjectStoreSink, ObjectStoreSinkBuilder, committed_objects,
    spi::{ObjectHandle, ObjectStep},
    store::{
        BackoffConfig, Error as StoreError, ObjectStoreExt, RetryConfig,
        aws::{AmazonS3, AmazonS3Builder},
        multipart::MultipartStore,
        path::Path,
    },
};
use ratified_servers::{Cutter, Moto, SeaweedFs, cutter::Side, process::WAIT_TIMEOUT, tally};
use support::{
    contract::{DiskSpace, Place, Setup, passes_the_testkit, survives_interruptions},
    descriptors::client,
};

pub(crate) const BUCKET: &str = "lake";
const ID: &str = "0190f2c4-7a61-7c3e-9d0a-0d0f6b1c2e3f";

fn txn() -> TxnContext {
    TxnContext::new(client(), ID.parse().unwrap(), ratified::Epoch::FIRST)
}

/// Returns a bucket client with few retries and short timeouts, so that a test sees its faults quickly.
pub(crate) fn bucket(address: SocketAddr) -> AmazonS3 {
    client_of(address).build().unwrap()
}

fn client_of(address: SocketAddr) -> AmazonS3Builder {
    let backoff =
        BackoffConfig { init_backoff: Duration::from_millis(20), max_backoff: Duration::from_millis(200), base: 2.0 };
    let retry = RetryConfig { backoff, max_retries: 2, retry_timeout: Duration::from_secs(5) };
    let builder = AmazonS3Builder::new().with_endpoint(format!("http://{address}")).with_allow_http(true);
    let builder = builder.with_bucket_name(BUCKET).with_region("us-east-1").with_retry(retry);
    builder.with_access_key_id("tester").with_secret_access_key("secret")
}

pub(crate) fn target(name: &str) -> TargetName {
    name.parse().unwrap()
}

/// Returns a sink that writes numbers as JSON lines, with separate targets for even and odd numbers.
pub(crate) fn sink(address: SocketAddr, prefix: &str) -> ObjectStoreSinkBuilder<u64> {
    ObjectStoreSink::multipart(bucket(address), target("odd"), JsonLines::new())
        .route(|number| target(if number % 2 == 0 { "even" } else { "odd" }))
        .prefix(prefix)
}

pub(crate) async fn visible(address: SocketAddr, prefix: &str, targets: &[&str]) -> Result<String, HarnessError> {
    let store = bucket(address);
    let mut content = Vec::new();
    for name in targets {
        for object in committed_objects(&store, prefix, &target(name)).await? {
            content.extend(store.get(&object.location).await?.bytes().await?);
        }
    }
    Ok(String::from_utf8(content)?)
}

async fn stage(sink: &ObjectStoreSink<u64>, txn: &TxnContext, numbers: &[u64]) -> Result<ObjectHandle, SinkError> {
    let mut writer = sink.writer().await?;
    let mut handle = writer.begin(txn).await?;
    writer.write(txn, &mut handle, numbers.to_vec()).await?;
    writer.pre_commit(txn, &mut handle).await?;
    Ok(handle)
}

/// A server under the testkit. Each test location has its own prefix.
struct Server(SocketAddr);

#[async_trait]
impl Setup for Server {
    type Sink = ObjectStoreSink<u64>;

    fn sink(&self, at: &Place, disk_space: DiskSpace) -> ObjectStoreSink<u64> {
        let full = move |step: &ObjectStep<'_>| match step {
            ObjectStep::PutPart { .. } => disk_space.check(),
            _ => Ok(()),
        };
        let builder = sink(self.0, &format!("place/{}", at.number)).route(|_| target("numbers"));
        builder.file_bytes(4000).on_step(full).build().unwrap()
    }

    async fn visible(&self, at: &Place) -> Result<String, HarnessError> {
        visible(self.0, &format!("place/{}", at.number), &["numbers"]).await
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn seaweedfs_passes_the_testkit() {
    println!("SeaweedFS {}", SeaweedFs::version());
    let server = SeaweedFs::start();
    server.make_bucket(BUCKET);
    passes_the_testkit(Server(server.address())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn moto_passes_the_testkit() {
    let server = Moto::start();
    server.make_bucket(BUCKET);
    passes_the_testkit(Server(server.address())).await;
}

/// Starts SeaweedFS on first use, so that the testkit's child processes do not.
#[derive(Default)]
struct LazyServer(OnceLock<SeaweedFs>);

#[async_trait]
impl Setup for LazyServer {
    type Sink = ObjectStoreSink<u64>;

    fn sink(&self, at: &Place, disk_space: DiskSpace) -> ObjectStoreSink<u64> {
        Server(at.server.unwrap()).sink(at, disk_space)
    }

    async fn visible(&self, at: &Place) -> Result<String, HarnessError> {
        Server(at.server.unwrap()).visible(at).await
    }

    fn server(&self) -> Option<SocketAddr> {
        let start = || {
            let server = SeaweedFs::start();
            server.make_bucket(BUCKET);
            server
        };
        Some(self.0.get_or_init(start).address())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn seaweedfs_survives_kills_and_cancellations() {
    survives_interruptions(LazyServer::default()).await;
}

/// A store's response to a request to complete a multipart upload.
#[derive(Debug, PartialEq, Eq)]
enum Response {
    Success,
    NoSuchUpload,
    SomethingElse,
}

async fn complete(store: &AmazonS3, path: &Path, id: &String, tag: &str) -> Response {
    let part = ratified_object_store::store::multipart::PartId { content_id: tag.to_owned() };
    match store.complete_multipart(path, id, vec![part]).await {
        Ok(_) => Response::Success,
        Err(StoreError::NotFound { .. }) => Response::NoSuchUpload,
        Err(_) => Response::SomethingElse,
    }
}

/// Returns the store's responses to three completions: a repeated one, one after the object was deleted, and one after
/// an abort.
async fn completion_responses(address: SocketAddr) -> [Response; 3] {
    let store = bucket(address);
    let path = Path::from("answers/x");
    let id = store.create_multipart(&path).await.unwrap();
    let tag = store.put_part(&path, &id, 0, "x".into()).await.unwrap().content_id;
    assert_eq!(complete(&store, &path, &id, &tag).await, Response::Success);
    let again = complete(&store, &path, &id, &tag).await;
    store.delete(&path).await.unwrap();
    let removed = complete(&store, &path, &id, &tag).await;
    let id = store.create_multipart(&path).await.unwrap();
    let tag = store.put_part(&path, &id, 0, "x".into()).await.unwrap().content_id;
    store.abort_multipart(&path, &id).await.unwrap();
    [again, removed, complete(&store, &path, &id, &tag).await]
}

/// Asserts that the sink reports, with the key, a committed object that another program deleted or replaced.
async fn assert_external_changes_are_reported(address: SocketAddr) {
    let key = format!("back/even/00000-{ID}-{:08x}-00000.jsonl", crc32fast::hash(b"shop.sink.0"));
    let store = bucket(address);
    let path = Path::from(key.as_str());
    let sink = sink(address, "back").build().unwrap();
    let handle = stage(&sink, &txn(), &[2]).await.unwrap();
    assert_eq!(handle.keys(), [key.as_str()]);
    let committer = sink.committer().await.unwrap();
    assert_eq!(committer.commit(&txn(), &handle).await.unwrap(), Committed::Now);
    assert_eq!(committer.commit(&txn(), &handle).await.unwrap(), Committed::Already);
    store.delete(&path).await.unwrap();
    let error = committer.commit(&txn(), &handle).await.unwrap_err().to_string();
    assert!(error.contains(&format!("{key} is lost: it is neither staged nor visible")), "{error}");
    store.put(&path, "2\n".into()).await.unwrap();
    let error = committer.commit(&txn(), &handle).await.unwrap_err().to_string();
    let why = "it has no mark of this sink in its metadata";
    assert!(error.contains(&format!("{key} is not the object that was staged: {why}")), "{error}");
    store.delete(&path).await.unwrap();
}

/// Aborts the upload of a staged transaction, as another program would. Returns the errors of two commits: one while
/// the upload's marker exists, and one after it was deleted.
async fn commit_after_external_abort(address: SocketAddr) -> [SinkError; 2] {
    let sink = sink(address, "aborted").build().unwrap();
    let handle = stage(&sink, &txn(), &[2]).await.unwrap();
    let store = bucket(address);
    let path = Path::from(handle.keys().remove(0));
    let encoded = serde_json::to_value(&handle).unwrap();
    let id = encoded["files"][0]["upload"]["id"].as_str().unwrap().to_owned();
    store.abort_multipart(&path, &id).await.unwrap();
    let committer = sink.committer().await.unwrap();
    let marked = committer.commit(&txn(), &handle).await.unwrap_err();
    store.delete(&Path::from(format!("aborted/_ratified/{}/{ID}/00000", client()))).await.unwrap();
    [marked, committer.commit(&txn(), &handle).await.unwrap_err()]
}

fn lost(error: &SinkError) -> bool {
    let key = format!("aborted/even/00000-{ID}-{:08x}-00000.jsonl", crc32fast::hash(b"shop.sink.0"));
    matches!(error, SinkError::Rejected(cause) if cause.to_string().starts_with(&format!("{key} is lost")))
}

/// Asserts that a file of several parts contains exactly the records that were written.
async fn assert_parts_are_joined(address: SocketAddr) {
    let store = bucket(address);
    let sink = ObjectStoreSink::multipart(store, target("texts"), JsonLines::new().max_record_bytes(13 << 20));
    let sink = sink.prefix("parts").part_bytes(MIN_PART_BYTES).build().unwrap();
    let text: String = "0123456789".chars().cycle().take(12 << 20).collect();
    let mut writer = sink.writer().await.unwrap();
    let mut handle = writer.begin(&txn()).await.unwrap();
    writer.write(&txn(), &mut handle, vec![text.clone(), "end".to_owned()]).await.unwrap();
    writer.pre_commit(&txn(), &mut handle).await.unwrap();
    let encoded = serde_json::to_value(&handle).unwrap();
    assert_eq!(encoded["files"][0]["upload"]["parts"].as_array().unwrap().len(), 3);
    assert_eq!(sink.committer().await.unwrap().commit(&txn(), &handle).await.unwrap(), Committed::Now);
    assert!(visible(address, "parts", &["texts"]).await.unwrap() == format!("\"{text}\"\n\"end\"\n"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn seaweedfs_commits_are_verified_by_the_object_and_not_by_the_response() {
    let server = SeaweedFs::start();
    server.make_bucket(BUCKET);
    let address = server.address();
    assert_eq!(
        completion_responses(address).await,
        [Response::Success, Response::NoSuchUpload, Response::NoSuchUpload]
    );
    assert_external_changes_are_reported(address).await;
    let [marked, unmarked] = commit_after_external_abort(address).await;
    assert!(lost(&marked) && lost(&unmarked), "{marked}, {unmarked}");
    assert_parts_are_joined(address).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn moto_commits_are_verified_by_the_object_and_not_by_the_response() {
    let server = Moto::start();
    server.make_bucket(BUCKET);
    let address = server.address();
    assert_eq!(
        completion_responses(address).await,
        [Response::Success, Response::SomethingElse, Response::SomethingElse]
    );
    assert_external_changes_are_reported(address).await;
    // Moto returns 500 for a missing upload, which looks temporary. The sink reports a loss only once the marker is
    // gone.
    let [marked, unmarked] = commit_after_external_abort(address).await;
    assert!(matches!(marked, SinkError::Retry { .. }) && lost(&unmarked), "{marked}, {unmarked}");
    assert_parts_are_joined(address).await;
}

/// Runs one transaction and kills the server before the n-th step. Returns whether that step was reached, and whether
/// the transaction was decided by then.
async fn with_a_crash_at(server: &Arc<Mutex<SeaweedFs>>, nth: usize) -> (bool, bool) {
    let address = server.lock().unwrap().address();
    let prefix = format!("crash/{nth}");
    let steps = Arc::new(AtomicUsize::new(0));
    let killed = server.clone();
    let counted = steps.clone();
    let watch = move |_: &ObjectStep<'_>| {
        if counted.fetch_add(1, Ordering::SeqCst) == nth {
            tally::fault("SIGKILL SeaweedFS");
            tokio::task::block_in_place(|| killed.lock().unwrap().crash());
        }
        Ok(())
    };
    let sink = sink(address, &prefix).on_step(watch).build().unwrap();
    let committer = sink.committer().await.unwrap();
    let mut context = txn();
    // A transaction that failed while it was written is aborted, and its records are read again under the next id.
    let mut next = 0..;
    let handle = loop {
        match stage(&sink, &context, &[1, 2, 3, 4]).await {
            Ok(handle) => break handle,
            Err(error) => {
                println!("step {nth}: {error}");
                until_done(|| committer.abort(&context, None)).await;
                context.txn_id =
                    format!("0190f2c4-7a61-7c3e-9d0a-0d0f6b1c00{:02x}", next.next().unwrap()).parse().unwrap();
            }
        }
    };
    let undecided = steps.load(Ordering::SeqCst);
    let _ = until_done(|| committer.commit(&context, &handle)).await;
    // After a restart, SeaweedFS serves requests before it has found its volumes.
    let read = || async { visible(address, &prefix, &["odd", "even"]).await.map_err(SinkError::indeterminate) };
    assert_eq!(until_done(read).await, "1\n3\n2\n4\n", "step {nth}");
    assert_eq!(committer.commit(&context, &handle).await.unwrap(), Committed::Already, "step {nth}");
    assert_eq!(committer.list_staged(&client()).await.unwrap(), [], "step {nth}");
    (steps.load(Ordering::SeqCst) > nth, nth >= undecided)
}

/// Retries temporary errors, as the runtime does.
async fn until_done<T, F: Future<Output = Result<T, SinkError>>>(call: impl Fn() -> F) -> T {
    let end = Instant::now() + WAIT_TIMEOUT;
    loop {
        match call().await {
            Ok(done) => return done,
            Err(SinkError::Retry { cause, .. }) => assert!(Instant::now() < end, "{cause}"),
            Err(error) => panic!("{error}"),
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_killed_and_restarted_at_any_step_loses_and_duplicates_nothing() {
    let server = SeaweedFs::start();
    server.make_bucket(BUCKET);
    let server = Arc::new(Mutex::new(server));
    let mut decided = 0;
    for nth in 0.. {
        let (is_reached, is_decided) = with_a_crash_at(&server, nth).await;
        if !is_reached {
            // Each of the two files has three steps before the decision (create, marker, part) and one completion after
            // it. The commit and its repetition each remove the markers.
            assert_eq!((nth, decided), (10, 4));
            return;
        }
        decided += usize::from(is_decided);
    }
}

/// Runs one transaction through connections that are cut once `side` has sent `bytes`. Returns whether the cut
/// happened.
async fn with_a_cut_at(address: SocketAddr, side: Side, bytes: u64) -> bool {
    let txn = txn();
    let prefix = format!("cut/{side:?}/{bytes}");
    let cutter = Cutter::start(address);
    let direct = sink(address, &prefix);
    let cut = sink(cutter.address(), &prefix);
    let direct = direct.build().unwrap().committer().await.unwrap();
    let cut = cut.build().unwrap();
    cutter.cut_after(side, bytes);
    let expected = match stage(&cut, &txn, &[1, 2, 3, 4]).await {
        Ok(handle) => {
            let committer = cut.committer().await.unwrap();
            let _ = until_done(|| committer.commit(&txn, &handle)).await;
            assert_eq!(direct.commit(&txn, &handle).await.unwrap(), Committed::Already, "{side:?} {bytes}");
            "1\n3\n2\n4\n"
        }
        Err(error) => {
            assert!(matches!(error, SinkError::Retry { .. }), "{side:?} {bytes}: {error}");
            direct.abort(&txn, None).await.unwrap();
            ""
        }
    };
    assert_eq!(visible(address, &prefix, &["odd", "even"]).await.unwrap(), expected, "{side:?} {bytes}");
    assert_eq!(direct.list_staged(&client()).await.unwrap(), [], "{side:?} {bytes}");
    cutter.has_cut()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_connection_cut_in_the_middle_of_any_request_or_response_loses_and_duplicates_nothing() {
    let server = SeaweedFs::start();
    server.make_bucket(BUCKET);
    for side in [Side::Caller, Side::Server] {
        let mut cuts = 0;
        while with_a_cut_at(server.address(), side, 1 + cuts * 397).await {
            cuts += 1;
        }
        println!("{cuts} cuts of what the {side:?} sends");
        assert!(cuts > 8, "{cuts} cuts of what the {side:?} sends");
    }
}

fn assert_permanent(error: &SinkError, remedy: &str) {
    assert!(matches!(error, SinkError::Rejected(_)) && error.to_string().contains(remedy), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_missing_bucket_and_invalid_parts_are_permanent_and_foreign_keys_are_harmless() {
    let server = Moto::start();
    let address = server.address();
    let sink = sink(server.address(), "shop").build().unwrap();
    let committer = sink.committer().await.unwrap();
    assert_permanent(&committer.list_visible(&client()).await.unwrap_err(), "create the bucket");
    assert_permanent(&stage(&sink, &txn(), &[1]).await.unwrap_err(), "create the bucket");

    server.make_bucket(BUCKET);
    let handle = stage(&sink, &txn(), &[1]).await.unwrap();
    let mut altered = serde_json::to_value(&handle).unwrap();
    altered["files"][0]["upload"]["parts"][0] = "0".repeat(32).into();
    let error = committer.commit(&txn(), &serde_json::from_value(altered).unwrap()).await.unwrap_err();
    assert_permanent(&error, "InvalidPart");
    assert_eq!(committer.commit(&txn(), &handle).await.unwrap(), Committed::Now);

    for key in ["/x", "exports//notes.txt", "odd/", "odd//x", "odd/tmp//x", "z//y"] {
        server.put_empty(BUCKET, &format!("shop/{key}"));
    }
    assert_eq!(committer.list_visible(&client()).await.unwrap(), Some(vec![txn().txn_id]));
    assert_eq!(visible(address, "shop", &["odd"]).await.unwrap(), "1\n");
    let wrapped = ratified_object_store::store::prefix::PrefixStore::new(bucket(address), "shop");
    let wrapped = ObjectStoreSink::<u64>::multipart(wrapped, target("odd"), JsonLines::new()).build().unwrap();
    assert_eq!(wrapped.committer().await.unwrap().list_visible(&client()).await.unwrap(), None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wrong_credentials_and_missing_permissions_are_permanent() {
    let server = SeaweedFs::with_identities(
        r#"{"identities": [
            {"name": "anonymous", "actions": ["Admin"]},
            {"name": "reader", "credentials": [{"accessKey": "tester", "secretKey": "secret"}],
             "actions": ["Read", "List"]}
        ]}"#,
    );
    server.make_bucket(BUCKET);
    let reader = || client_of(server.address());
    for (store, remedy) in [
        (reader().with_access_key_id("other"), "renew the credentials"),
        (reader().with_secret_access_key("other"), "renew the credentials"),
        (reader().with_allow_http(false), "with_allow_http"),
    ] {
        let sink = ObjectStoreSink::<u64>::multipart(store.build().unwrap(), target("odd"), JsonLines::new());
        let committer = sink.build().unwrap().committer().await.unwrap();
        assert_permanent(&committer.list_visible(&client()).await.unwrap_err(), remedy);
    }
    let read_only = sink(server.address(), "shop").build().unwrap();
    assert_permanent(&stage(&read_only, &txn(), &[1]).await.unwrap_err(), "grant read, write");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hundreds_of_partitions_commit_through_a_manifest() {
    let server = SeaweedFs::start();
    server.make_bucket(BUCKET);
    let sink = sink(server.address(), "days").route(|number| target(&(number % 200).to_string())).build().unwrap();
    let handle = stage(&sink, &txn(), &(0..600).collect::<Vec<_>>()).await.unwrap();
    let committer = sink.committer().await.unwrap();
    assert_eq!(committer.commit(&txn(), &handle).await.unwrap(), Committed::Now);
    assert_eq!(committer.list_staged(&client()).await.unwrap(), []);
    assert_eq!(committer.commit(&txn(), &handle).await.unwrap(), Committed::Already);
    assert_eq!(visible(server.address(), "days", &["199"]).await.unwrap(), "199\n399\n599\n");
}
