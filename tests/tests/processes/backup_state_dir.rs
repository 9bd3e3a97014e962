//! Follows the manual's procedure to back up a running job's state directory, and to restore it.
//!
//! The state directory holds the job's embedded coordinator and its state snapshots.

use std::{fs, path::Path, process::Command};

use ratified::{
    job::{ChannelSender, ChannelSource, Command as JobCommand, CommandOptions, JobBuilder, SeekTarget, channel},
    prelude::*,
};
use ratified_tests::binary;

type Sums = JobBuilder<CustomSource<ChannelSource<u64, u64>>, FileSink<u64>>;

/// Returns a job that writes the running total at every tenth number, and the sender of its input. The padding makes
/// the state too large for a commit's payload, so the job writes snapshots.
fn sums(dir: &Path) -> (ChannelSender<u64, u64>, Sums) {
    let add = |(sum, padding): &mut (u64, String), number: u64, emit: &mut Vec<u64>| {
        *sum += number;
        *padding = "x".repeat(20_000);
        if number.is_multiple_of(10) {
            emit.push(*sum);
        }
        Ok(())
    };
    let (sender, source) = channel(1);
    let job = Job::named("sums").source(CustomSource::new(source)).stateful(State::version(1), add);
    let job = job.sink(FileSink::json(dir.join("out"))).state_dir(dir.join("job"));
    (sender, job.checkpoint_records(1).stop_on_signals(false))
}

/// Sends the numbers from `first` to `last`, and waits until they are durable.
async fn send_through(sender: &mut ChannelSender<u64, u64>, first: u64, last: u64) {
    for number in first..=last {
        sender.send(number, number).await.unwrap();
    }
    sender.until_durable(&last).await.unwrap();
}

/// Runs a program in `dir`. Returns its exit code, and its stdout followed by its stderr.
fn run(dir: &Path, program: &Path, arguments: &str) -> (Option<i32>, String) {
    let output = Command::new(program).args(arguments.split(' ')).current_dir(dir).output().unwrap();
    (output.status.code(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_state_directory_is_restored_from_an_online_backup() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    let back_up = || run(dir, binary::ratify(), "backup job.rbk --state-dir job");
    let (mut sender, job) = sums(dir);
    let running = tokio::spawn(job.run());
    send_through(&mut sender, 1, 12).await;
    let page = format!("files/.{:032x}", 7);
    fs::create_dir(dir.join("job/files")).unwrap();
    fs::write(dir.join("job").join(&page), "index").unwrap();
    let (code, text) = back_up();
    assert!(code == Some(0) && text.contains("job.rbk.state: 1 snapshots"), "{text}");
    send_through(&mut sender, 13, 18).await;
    drop(sender);
    running.await.unwrap().unwrap();
    let (code, text) = back_up();
    assert!(code == Some(2) && text.contains("copy the whole directory"), "{text}");

    fs::remove_dir_all(dir.join("job")).unwrap();
    let restored = run(dir, binary::ratifyd(), "restore --from job.rbk --data-dir job/coordinator");
    assert_eq!(restored.0, Some(0), "{}", restored.1);
    assert_eq!(run(dir, Path::new("cp"), "-Rn job.rbk.state/. job").0, Some(0));
    assert_eq!(fs::read_to_string(dir.join("job").join(page)).unwrap(), "index");
    sums(dir).1.execute(JobCommand::Seek(SeekTarget::Destination), CommandOptions::default()).await.unwrap();
    let (mut sender, job) = sums(dir);
    let running = tokio::spawn(job.run());
    assert_eq!(sender.resume_after().await.unwrap(), Some(12));
    send_through(&mut sender, 13, 20).await;
    drop(sender);
    running.await.unwrap().unwrap();
    let files = fs::read_dir(dir.join("out")).unwrap().map(|entry| entry.unwrap().path()).filter(|path| path.is_file());
    let mut rows: Vec<_> = files.map(|file| fs::read_to_string(file).unwrap()).collect();
    rows.sort();
    assert_eq!(rows, ["210\n", "55\n"]);
}
