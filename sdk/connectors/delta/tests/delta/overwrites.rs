//! A writer without conditional writes replaces a job's commit in S3 with its `OPTIMIZE`.

use std::{
    fs,
    io::Write as _,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use object_store::{ObjectStoreExt as _, path::Path};
use ratified_coordinator::{Config, Coordinator, Handle};
use ratified_delta::DeltaSink;
use ratified_files::JsonLinesSource;
use ratified_lake::{Storage, format::TableFormat as _};
use ratified_runtime::{
    SinkCommitter as _, TwoPhaseSink as _,
    job::{Command, CommandOptions, Job, JobBuilder, SeekTarget},
    spi::ProcessOptions as _,
};
use ratified_servers::table_tool::TableTool;
use serde_json::json;
use tempfile::TempDir;
use tokio::sync::{Notify, watch};

use crate::{
    Delta,
    suite::{Lake, Row, row},
};

/// Commit `n` has the row `n`, and is version `n` of the table.
struct Site {
    lake: Lake<Delta>,
    /// The other writer, which works on a local copy of the table.
    optimizer: TableTool,
    /// `None` if the job keeps its state in the table.
    coordinator: Option<Handle>,
    dir: TempDir,
    _coordinator_dir: TempDir,
}

impl Site {
    async fn start(has_disk: bool) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let coordinator_dir = tempfile::tempdir().unwrap();
        let mut coordinator = None;
        if has_disk {
            coordinator = Some(Coordinator::start(Config::local(coordinator_dir.path())).await.unwrap());
        }
        let optimizer = TableTool::start("delta", json!({"uri": dir.path()}));
        Self { lake: Lake::start(true), optimizer, coordinator, dir, _coordinator_dir: coordinator_dir }
    }

    /// Starts over with a new table and job, which commits the rows up to `last`.
    async fn load(&mut self, last: u64) {
        self.lake.next_table();
        self.dir = tempfile::tempdir().unwrap();
        (1..=last).for_each(|id| self.send(id));
        self.run().await.unwrap();
    }

    fn send(&self, id: u64) {
        let mut input = fs::OpenOptions::new().create(true).append(true).open(self.dir.path().join("in")).unwrap();
        input.write_all(format!("{}\n", json!(row(id))).as_bytes()).unwrap();
    }

    fn job(&self, sink: DeltaSink<Row>, follows: bool) -> JobBuilder<JsonLinesSource<Row>, DeltaSink<Row>> {
        let source = JsonLinesSource::new(self.dir.path().join("in")).follow(follows);
        let job = Job::named(self.lake.name()).source(source).sink(sink);
        let job = match &self.coordinator {
            Some(coordinator) => {
                let mut job = job.coordinator(coordinator.base_url());
                job.set_state_dir(self.dir.path().into(), None);
                job
            }
            None => job.state_in_destination(),
        };
        job.batch_records(1).checkpoint_records(1).stop_on_signals(false).with_commands()
    }

    async fn run(&self) -> Result<(), String> {
        Box::pin(self.job(self.lake.sink(), false).run()).await.map(drop).map_err(|error| error.to_string())
    }

    /// Overwrites a version once the running job has committed the row 4, and then sends the row 5.
    async fn overwrite_while_running(&self, version: u64) -> Result<(), String> {
        let (sender, mut commits) = watch::channel(0);
        let job = self.job(self.lake.sink(), true);
        let job = job.on_progress(move |progress| sender.send_modify(|commits| *commits = progress.commits));
        let stop = job.stop_handle();
        let others = async {
            self.send(4);
            commits.wait_for(|count| *count == 1).await.unwrap();
            self.overwrite(version).await;
            self.send(5);
            while self.lake.ids() != [1, 2, 3, 4, 5] {
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
            stop.stop();
            std::future::pending().await
        };
        tokio::select! {
            ended = Box::pin(job.run()) => ended.map(drop).map_err(|error| error.to_string()),
            never = others => never,
        }
    }

    async fn storage(&self) -> Storage {
        self.lake.table().load().await.unwrap().unwrap().storage().clone()
    }

    /// Compacts the table as it was before this version, and writes the result as this version without a condition.
    async fn overwrite(&self, version: u64) {
        let storage = self.storage().await;
        let copy = tempfile::tempdir().unwrap();
        fs::create_dir(copy.path().join("_delta_log")).unwrap();
        let log_file = |version| format!("_delta_log/{version:020}.json");
        let data_files = data_files(&storage).await;
        for name in (0..version).map(log_file).chain(data_files.clone()) {
            fs::write(copy.path().join(&name), read(&storage, &name).await).unwrap();
        }
        self.optimizer.call("open", json!([{"uri": copy.path()}]));
        self.optimizer.call("compact", json!([]));
        let names = fs::read_dir(copy.path()).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
        let compacted = names.filter(|name| name.ends_with(".parquet") && !data_files.contains(name));
        for name in compacted.chain([log_file(version)]) {
            storage.store().put(&storage.path(&name), fs::read(copy.path().join(&name)).unwrap().into()).await.unwrap();
        }
    }

    /// Follows the advice for a lost head.
    async fn seek(&self, error: &str) {
        assert_eq!(error.split('`').nth(1), Some("seek --to destination"), "{error}");
        let seek = Command::Seek(SeekTarget::Destination);
        let sought = Box::pin(self.job(self.lake.sink(), false).execute(seek, CommandOptions::default())).await;
        assert!(sought.unwrap().is_applied);
    }

    /// Follows the advice for a commit before the head.
    async fn append_missing_files(&self, error: &str) {
        let between = |start, end| error.split_once(start).expect(error).1.split_once(end).expect(error).0;
        let storage = self.storage().await;
        let stem = between("files named ", "*");
        for name in data_files(&storage).await.into_iter().filter(|name| name.starts_with(stem)) {
            let file = self.dir.path().join(&name);
            fs::write(&file, read(&storage, &name).await).unwrap();
            self.lake.tool.call("append_file", json!([file]));
        }
        let receipt = Path::parse(between("empty the file s3://lake/", " ")).unwrap();
        storage.store().put(&receipt, "".into()).await.unwrap();
    }
}

async fn data_files(storage: &Storage) -> Vec<String> {
    let listing = storage.store().list_with_delimiter(Some(&storage.path(""))).await.unwrap();
    listing.objects.iter().map(|object| object.location.filename().unwrap().to_owned()).collect()
}

async fn read(storage: &Storage, name: &str) -> bytes::Bytes {
    storage.store().get(&storage.path(name)).await.unwrap().bytes().await.unwrap()
}

/// The commit of row 3 is overwritten before the job has read the table again.
async fn at_once(site: &mut Site, last: u64) {
    site.load(2).await;
    (3..=last).for_each(|id| site.send(id));
    let appends = Arc::new(AtomicU64::new(0));
    let appended = Arc::new(Notify::new());
    let overwritten = Arc::new(Notify::new());
    let shared = (appended.clone(), overwritten.clone());
    let sink = site.lake.sink().on_request(move |request| {
        let (appended, overwritten) = shared.clone();
        let is_first = appends.fetch_add(1, Ordering::Relaxed) == 0;
        Box::pin(async move {
            let response = request.await;
            if is_first {
                appended.notify_one();
                overwritten.notified().await;
            }
            response
        })
    });
    let (ended, ()) = tokio::join!(Box::pin(site.job(sink, false).run()), async {
        appended.notified().await;
        site.overwrite(3).await;
        overwritten.notify_one();
    });
    ended.unwrap();
    assert_eq!(site.lake.ids(), Vec::from_iter(1..=last));
}

async fn an_overwritten_head_is_written_again(has_disk: bool) {
    let mut site = Site::start(has_disk).await;
    at_once(&mut site, 3).await;
    at_once(&mut site, 4).await;

    site.load(3).await;
    let error = site.overwrite_while_running(4).await.unwrap_err();
    assert_eq!(site.lake.ids(), [1, 2, 3]);
    if has_disk {
        site.seek(&error).await;
    } else {
        assert!(error.contains("restart the job") && !error.contains('`'), "{error}");
    }
    site.run().await.unwrap();
    assert_eq!(site.lake.ids(), [1, 2, 3, 4, 5]);

    site.load(3).await;
    site.overwrite(3).await;
    assert_eq!(site.lake.ids(), [1, 2]);
    if has_disk {
        site.seek(&site.run().await.unwrap_err()).await;
    }
    site.run().await.unwrap();
    assert_eq!(site.lake.ids(), [1, 2, 3]);
}

async fn an_overwritten_earlier_commit_stops_the_job(has_disk: bool) {
    let mut site = Site::start(has_disk).await;
    site.load(3).await;
    let error = site.overwrite_while_running(3).await.unwrap_err();
    site.append_missing_files(&error).await;
    site.run().await.unwrap();
    assert_eq!(site.lake.ids(), [1, 2, 3, 4, 5]);

    site.load(4).await;
    site.overwrite(3).await;
    assert_eq!(site.lake.ids(), [1, 2, 4]);
    site.append_missing_files(&site.run().await.unwrap_err()).await;
    site.send(5);
    site.run().await.unwrap();
    assert_eq!(site.lake.ids(), [1, 2, 3, 4, 5]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn with_a_disk_an_overwritten_head_is_written_again() {
    Box::pin(an_overwritten_head_is_written_again(true)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_disk_an_overwritten_head_is_written_again() {
    Box::pin(an_overwritten_head_is_written_again(false)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn with_a_disk_an_overwritten_earlier_commit_stops_the_job() {
    Box::pin(an_overwritten_earlier_commit_stops_the_job(true)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_disk_an_overwritten_earlier_commit_stops_the_job() {
    Box::pin(an_overwritten_earlier_commit_stops_the_job(false)).await;
}

#[tokio::test]
async fn a_commit_that_only_a_checkpoint_shows_is_not_taken_for_overwritten() {
    let lake = Lake::<Delta>::start(false);
    let first = lake.append(1).await;
    lake.run("checkpoint");
    lake.foreign_append(2);
    lake.foreign_append(3);
    // This gives the head a receipt with a later version than the checkpoint's.
    let claims = lake.sink().committer().await.unwrap().claims(&first.0.client).remove(0);
    claims.store().forget_commits().await.unwrap();
    lake.append(4).await;
    lake.append(5).await;
    assert_eq!(lake.ids(), [1, 2, 3, 4, 5]);
}
