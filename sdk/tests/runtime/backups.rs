//! Online backups of a job whose state is too large for a commit.

use std::{
    fs,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use async_trait::async_trait;
use ratified::{
    job::{Command, CommandOptions, JobBackup, JobBuilder, Pipeline, SeekTarget, StateDirectory, StateStore},
    prelude::*,
    protocol::AcceptRequest,
};
use ratified_coordinator::backup::restore;

use crate::support::{
    World,
    numbers::{Kind, Numbers},
    sink::TestSink,
};

/// The superseded snapshots that a job keeps.
const SPARES: usize = 32;

const ENDLESS: u64 = u64::MAX;

/// Emits each multiple of `every` with the sum of the numbers up to it.
fn running_sums(end: u64, every: u64) -> Pipeline<CustomSource<Numbers>, String, false> {
    let add = move |(sum, padding): &mut (u64, String), number: u64, emit: &mut Vec<String>| {
        *sum += number;
        *padding = "x".repeat(20_000);
        emit.extend(number.is_multiple_of(every).then(|| format!("{number}:{sum}")));
        Ok(())
    };
    let source = CustomSource::new(Numbers { max_read: 1, ..Numbers::below(end, Kind::Rewinds) });
    Job::named("sums").source(source).stateful(State::version(1), add)
}

fn sums(end: u64, sink: &TestSink) -> JobBuilder<CustomSource<Numbers>, TestSink> {
    running_sums(end, 1).sink(sink.clone()).checkpoint_records(1).stop_on_signals(false)
}

fn expected(end: u64) -> Vec<String> {
    (0..end).map(|number| format!("{number}:{}", number * (number + 1) / 2)).collect()
}

async fn until_more_rows(sink: &TestSink, count: usize) {
    let target = sink.visible().len() + count;
    while sink.visible().len() < target {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

fn files(dir: &Path) -> Vec<PathBuf> {
    fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect()
}

/// Reads a snapshot only after the job has superseded it many times.
struct SlowStore(StateDirectory, TestSink);

#[async_trait]
impl StateStore for SlowStore {
    async fn put(&self, name: &str, bytes: Vec<u8>) -> Result<(), Cause> {
        self.0.put(name, bytes).await
    }

    async fn get(&self, name: &str) -> Result<Option<Vec<u8>>, Cause> {
        until_more_rows(&self.1, 20).await;
        self.0.get(name).await
    }

    async fn list(&self) -> Result<Vec<String>, Cause> {
        self.0.list().await
    }

    async fn delete(&self, name: &str) -> Result<(), Cause> {
        self.0.delete(name).await
    }
}

async fn restore_coordinator(world: &mut World, file: &Path) {
    restore_unaccepted(world, file).await;
    accept(world).await;
}

async fn restore_unaccepted(world: &mut World, file: &Path) {
    world.stop_coordinator().await;
    let data = world.dir.path().join("data");
    fs::remove_dir_all(&data).unwrap();
    restore(file, &data).unwrap();
    world.start_coordinator().await;
}

async fn accept(world: &World) {
    let request = AcceptRequest::new("disk lost".to_owned().try_into().unwrap());
    world.api().accept(&"sums".parse().unwrap(), &request).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_restores_the_state_long_after_the_job_has_deleted_it() {
    let mut world = World::start().await;
    let file = world.dir.path().join("backup.rbk");
    let live = world.dir.path().join("snapshots");
    let job = |world: &World, end, store: &Path| {
        sums(end, &world.sink).coordinator_api(world.api()).state_store(StateDirectory::new(store))
    };
    let running = job(&world, ENDLESS, &live);
    let stop = running.stop_handle();
    let running = tokio::spawn(running.run());
    until_more_rows(&world.sink, 3).await;
    let bare = JobBackup::default().write(&world.api(), &file).await.unwrap();
    assert_eq!(bare.incomplete, ["sums"]);
    let backup = JobBackup::default().state_store(SlowStore(StateDirectory::new(&live), world.sink.clone()));
    for _ in 0..2 {
        assert_eq!(backup.write(&world.api(), &file).await.unwrap().snapshots, 1);
    }
    let wrong = JobBackup::default().state_store(StateDirectory::new(world.dir.path().join("other")));
    let error = wrong.write(&world.api(), &file).await.unwrap_err();
    assert!(error.to_string().contains("of job sums is missing"), "{error}");
    until_more_rows(&world.sink, 20).await;
    stop.stop();
    running.await.unwrap().unwrap();
    let saved = world.dir.path().join("backup.rbk.state/state");
    assert_eq!((files(&live).len(), files(&saved).len()), (1 + SPARES, 1), "old snapshots and holds are removed");

    let written = world.sink.visible().len();
    restore_coordinator(&mut world, &file).await;
    let client = world.api().clients(&Default::default()).await.unwrap().items.remove(0);
    world.sink.restore_to(client.last_committed.unwrap().txn_id);
    let kept = world.sink.visible().len();
    assert!(kept > 2 && kept + 20 <= written, "{kept} of {written}");
    let summary = job(&world, written as u64 + 2, &saved).run().await.unwrap();
    assert_eq!((summary.resumed, summary.records_in), (true, (written + 2 - kept) as u64));
    assert_eq!(world.sink.visible(), expected(written as u64 + 2));
}

fn rows(dir: &Path) -> Vec<String> {
    let mut files = files(dir);
    files.retain(|file| file.extension().is_some_and(|extension| extension == "jsonl"));
    files.sort();
    let text: String = files.iter().map(|file| fs::read_to_string(file).unwrap()).collect();
    text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_job_adopts_the_state_of_its_destination_or_names_the_alternative() {
    for has_lost_store in [false, true] {
        let mut world = World::start().await;
        let [file, store, out] = ["backup.rbk", "snapshots", "out"].map(|name| world.dir.path().join(name));
        let job = |world: &World, end| {
            let job = running_sums(end, 50).sink(FileSink::json(&out)).checkpoint_records(1).stop_on_signals(false);
            job.coordinator_api(world.api()).state_store(StateDirectory::new(&store))
        };
        job(&world, 3).run().await.unwrap();
        JobBackup::default().state_store(StateDirectory::new(&store)).write(&world.api(), &file).await.unwrap();
        // The last output is that of 50. Commits without output and a restart follow it.
        for end in [58, 100] {
            job(&world, end).run().await.unwrap();
        }
        assert_eq!(files(&store).len(), 2 + SPARES);
        restore_coordinator(&mut world, &file).await;
        if has_lost_store {
            fs::remove_dir_all(&store).unwrap();
            fs::rename(world.dir.path().join("backup.rbk.state/state"), &store).unwrap();
        }
        let error = job(&world, 101).with_commands().run().await.unwrap_err();
        assert_eq!(error.to_string().contains("`seek --to destination`"), !has_lost_store, "{error}");
        for command in [Command::Seek(SeekTarget::Destination), Command::Accept] {
            let result = job(&world, 101).execute(command, CommandOptions::default()).await;
            assert_eq!(result.is_err(), has_lost_store, "{result:?}");
        }
        if has_lost_store {
            assert!(error.to_string().contains("empty the destination and use `seek --to start`"), "{error}");
            fs::remove_dir_all(&out).unwrap();
            job(&world, 101).execute(Command::Seek(SeekTarget::Start), CommandOptions::default()).await.unwrap();
        }
        job(&world, 101).run().await.unwrap();
        let expected = ["0:0", "50:1275", "100:5050"];
        assert_eq!((rows(&out), files(&store).len()), (expected.iter().map(ToString::to_string).collect(), 1 + SPARES));
    }
}

#[tokio::test]
async fn a_hold_keeps_snapshots_only_until_it_expires() {
    let world = World::start().await;
    let store = world.dir.path().join("snapshots");
    let run = |end| sums(end, &world.sink).coordinator_api(world.api()).state_store(StateDirectory::new(&store)).run();
    run(1).await.unwrap();
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap().as_secs();
    let hold = store.join(format!("{}.hold", now + 3600));
    fs::write(&hold, "").unwrap();
    run(40).await.unwrap();
    assert_eq!(files(&store).len(), 41);
    fs::rename(hold, store.join(format!("{}.hold", now - 1))).unwrap();
    run(41).await.unwrap();
    assert_eq!((files(&store).len(), world.sink.visible()), (1 + SPARES, expected(41)));
}

#[tokio::test]
async fn the_first_advice_after_a_restore_is_enough_for_a_job_that_has_written_nothing_since() {
    let mut world = World::start().await;
    let [file, store] = ["backup.rbk", "snapshots"].map(|name| world.dir.path().join(name));
    let job = |world: &World, end| {
        sums(end, &world.sink).coordinator_api(world.api()).state_store(StateDirectory::new(&store)).with_commands()
    };
    job(&world, 3).run().await.unwrap();
    JobBackup::default().state_store(StateDirectory::new(&store)).write(&world.api(), &file).await.unwrap();
    restore_unaccepted(&mut world, &file).await;
    let error = job(&world, 5).run().await.unwrap_err().to_string();
    assert!(error.lines().nth(1).unwrap().contains("ratify accept"), "{error}");
    accept(&world).await;
    job(&world, 5).run().await.unwrap();
    assert_eq!(world.sink.visible(), expected(5));
}
