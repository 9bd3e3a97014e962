//! A lifecycle rule removes the upload of a decided commit. Each test follows the runbook's "Staged data is lost".

use std::{
    fs,
    net::SocketAddr,
    ops::Range,
    sync::{Arc, Mutex},
};

use futures_util::future::join_all;
use ratified::{
    RuntimeError,
    job::{Command, CommandOptions, JobBuilder, SeekTarget},
    prelude::*,
};
use ratified_object_store::{ObjectStoreSink, committed_objects, store::ObjectStoreExt as _};
use ratified_servers::{
    SeaweedFs,
    process::WAIT_TIMEOUT,
    proxy::{HttpProxy, Request, Response},
};
use tempfile::TempDir;

use crate::s3::{BUCKET, bucket, sink, target, visible};

const RETURN: Command = Command::Seek(SeekTarget::Destination);

/// The status and the code for an upload that is gone.
type Gone = (u16, &'static str);

const S3: Gone = (404, "NoSuchUpload");
/// With this status, the S3 client returns the generic error that the GCS client returns for a 404.
const GCS: Gone = (400, "NoSuchUpload");
const AZURE: Gone = (400, "InvalidBlockList");

struct Site {
    server: SocketAddr,
    proxy: HttpProxy,
    /// An upload with this text in its key is removed just before its completion.
    expiring: Arc<Mutex<Option<&'static str>>>,
    dir: TempDir,
    prefix: String,
    has_disk: bool,
}

fn server() -> SeaweedFs {
    let server = SeaweedFs::start();
    server.make_bucket(BUCKET);
    server
}

impl Site {
    fn new(server: &SeaweedFs, (status, code): Gone, has_disk: bool) -> Self {
        let server = server.address();
        let expiring = Arc::new(Mutex::new(None::<&str>));
        let rule = expiring.clone();
        let proxy = HttpProxy::start(move |request| {
            let is_upload = request.path.contains("uploadId=");
            let expires = rule.lock().unwrap().is_some_and(|text| request.path.contains(text));
            if is_upload && expires && request.method == "POST" {
                Request::new("DELETE", &request.path, "").send(server)?;
            }
            let response = request.send(server)?;
            if is_upload && response.status == 404 {
                return Ok(Response::new(status, "application/xml", format!("<Error><Code>{code}</Code></Error>")));
            }
            Ok(response)
        });
        let prefix = uuid::Uuid::new_v4().to_string();
        Self { server, proxy, expiring, dir: tempfile::tempdir().unwrap(), prefix, has_disk }
    }

    fn expire(&self, keys: Option<&'static str>) {
        *self.expiring.lock().unwrap() = keys;
    }

    fn sink(&self) -> ObjectStoreSink<u64> {
        sink(self.proxy.address(), &self.prefix).build().unwrap()
    }

    fn job(&self) -> JobBuilder<JsonLinesSource<u64>, ObjectStoreSink<u64>> {
        let source = JsonLinesSource::<u64>::new(self.dir.path().join("in.jsonl"));
        let job = Job::named("load").source(source).sink(self.sink()).with_commands().stop_on_signals(false);
        if self.has_disk { job.state_dir(self.dir.path().join("state")) } else { job.state_in_destination() }
    }

    /// Runs the job on the numbers below `end`.
    async fn load(&self, end: u64) -> Result<(), String> {
        let lines: String = (0..end).map(|number| number.to_string() + "\n").collect();
        fs::write(self.dir.path().join("in.jsonl"), lines).unwrap();
        let ended =
            tokio::time::timeout(WAIT_TIMEOUT, Box::pin(self.job().run())).await.expect("the job retries forever");
        ended.map(drop).map_err(|error| error.to_string())
    }

    /// Commits the earlier numbers, and then loses uploads of these. Returns the job's error.
    async fn lose(&self, numbers: Range<u64>, keys: &'static str) -> String {
        if numbers.start > 0 {
            self.load(numbers.start).await.unwrap();
        }
        self.expire(Some(keys));
        let error = self.load(numbers.end).await.unwrap_err();
        self.expire(None);
        assert!(error.contains("is lost"), "{error}");
        error
    }

    async fn execute(&self, command: Command) -> Result<(), String> {
        let report = Box::pin(self.job().execute(command, CommandOptions::default())).await;
        assert!(report.map_err(|error| error.to_string())?.is_applied);
        Ok(())
    }

    async fn rows(&self) -> Vec<u64> {
        let text = visible(self.server, &self.prefix, &["even", "odd"]).await.unwrap();
        let mut rows: Vec<u64> = text.lines().map(|line| line.parse().unwrap()).collect();
        rows.sort_unstable();
        rows
    }
}

fn commands(error: &str) -> Vec<&str> {
    error.split('`').skip(1).step_by(2).collect()
}

async fn seek_writes_the_rows_again(site: Site, first_lost: u64) {
    let error = site.lose(first_lost..4, "/").await;
    assert_eq!(commands(&error), ["seek --to destination", "accept"], "{error}");
    site.execute(RETURN).await.unwrap();
    site.load(6).await.unwrap();
    assert_eq!(site.rows().await, [0, 1, 2, 3, 4, 5]);
}

async fn accept_loses_only_that_commit(site: Site) {
    site.lose(2..4, "/").await;
    site.execute(Command::Accept).await.unwrap();
    site.load(6).await.unwrap();
    assert_eq!(site.rows().await, [0, 1, 4, 5]);
}

async fn the_state_may_be_lost_too(site: Site, first_lost: u64, command: Command) {
    site.lose(first_lost..4, "/").await;
    fs::remove_dir_all(site.dir.path().join("state")).unwrap();
    site.execute(command).await.unwrap();
    site.load(6).await.unwrap();
    assert_eq!(site.rows().await, [0, 1, 2, 3, 4, 5]);
}

async fn the_earlier_position_needs_its_own_confirmation(site: Site) {
    site.lose(2..4, "/").await;
    let options = CommandOptions::default().confirm(|preview| !preview.to_string().contains("is read again"));
    assert!(!Box::pin(site.job().execute(RETURN, options)).await.unwrap().is_applied);
    assert!(site.load(6).await.unwrap_err().contains("is lost"));
    assert_eq!(site.rows().await, [0, 1]);
}

async fn an_own_loop_opens_from_the_destination(site: Site, first_lost: u64) {
    let named = || {
        let named = JobSink::named("load", site.sink());
        if site.has_disk { named.state_dir(site.dir.path().join("state")) } else { named.state_in_destination() }
    };
    let load = async |mut sink: JobSink<ObjectStoreSink<u64>>, end: u64| -> Result<(), RuntimeError> {
        for number in sink.committed_position()?.unwrap_or(0)..end {
            sink.write(number).await?;
        }
        let committed = sink.commit_position(&end).await;
        committed.and(sink.close().await)
    };
    load(named().open().await.unwrap(), first_lost).await.unwrap();
    site.expire(Some("/"));
    load(named().open().await.unwrap(), 4).await.unwrap_err();
    site.expire(None);
    load(named().open_from_destination().await.unwrap(), 6).await.unwrap();
    assert_eq!(site.rows().await, [0, 1, 2, 3, 4, 5]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_commit_whose_uploads_have_expired_is_written_again() {
    let server = server();
    let site = |has_disk| Site::new(&server, S3, has_disk);
    let cases = [(true, 0), (true, 2), (false, 0), (false, 2)];
    let repairs = [(0, RETURN), (2, RETURN), (2, Command::Accept)];
    tokio::join!(
        join_all(cases.map(|(has_disk, first)| seek_writes_the_rows_again(site(has_disk), first))),
        join_all([GCS, AZURE].map(|gone| seek_writes_the_rows_again(Site::new(&server, gone, false), 2))),
        join_all(cases.map(|(has_disk, first)| an_own_loop_opens_from_the_destination(site(has_disk), first))),
        join_all(repairs.map(|(first, command)| the_state_may_be_lost_too(site(true), first, command))),
        join_all([true, false].map(|has_disk| accept_loses_only_that_commit(site(has_disk)))),
        join_all([true, false].map(|has_disk| the_earlier_position_needs_its_own_confirmation(site(has_disk)))),
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_partly_published_commit_is_written_again_only_after_its_objects_are_deleted() {
    let server = server();
    let case = async |(has_disk, deletes): (bool, bool)| {
        let site = Site::new(&server, S3, has_disk);
        let stop = site.lose(2..4, "/odd/").await;
        assert_eq!(site.rows().await, [0, 1, 2]);
        for error in [stop, site.execute(RETURN).await.unwrap_err()] {
            assert_eq!(commands(&error), ["accept"], "{error}");
        }
        if deletes {
            let store = bucket(site.server);
            let published = committed_objects(&store, &site.prefix, &target("even")).await.unwrap();
            store.delete(&published[1].location).await.unwrap();
        }
        site.execute(if deletes { RETURN } else { Command::Accept }).await.unwrap();
        site.load(6).await.unwrap();
        assert_eq!(site.rows().await, Vec::from_iter((0..6).filter(|number| deletes || *number != 3)));
    };
    join_all([(true, true), (true, false), (false, true), (false, false)].map(case)).await;
}
