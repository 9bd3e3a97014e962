//! Injects storage errors into a running coordinator.
//!
//! After a failed write or sync, the coordinator must acknowledge nothing more, print the cause and exit with code 3.
//! After a restart, every acknowledged request must still be in effect. `Load` checks that with a reference model.
//!
//! `TEST_SEED` sets the seed. `TEST_FAULTS` and `TEST_KILLS` set the number of faults in each test.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, clippy::panic, reason = "a failure here is a failed test")]

use std::{
    fs::{self, File},
    io::{self, BufRead, BufReader, Read, Seek, SeekFrom, Write},
    net::TcpStream,
    os::unix::process::ExitStatusExt,
    path::PathBuf,
    process::ExitStatus,
};

use rand::{RngExt, SeedableRng, rngs::StdRng};
use ratified_tests::{
    config::Config,
    fiu::{Errno, Fiu, Times},
    from_environment,
    load::{Load, Mix},
    poll,
    process::{Ratifyd, exit_message},
    process_wrapper::ProcessWrapper,
    session::Session,
    strace::{Progress, Strace},
    tally,
};
use rustix::process::{Pid, Resource, Rlimit, Signal, prlimit};
use serde_json::json;
use tokio::task::JoinSet;

/// Reads and prints the test's seed. Returns the seed and a generator for it.
fn seeded(test: &str, default: u64) -> (u64, StdRng) {
    let seed = from_environment("TEST_SEED", default);
    tally::seed(test, seed);
    (seed, StdRng::seed_from_u64(seed))
}

/// Cycles endlessly through all errors, each as a single and as a permanent fault.
fn every_error() -> impl Iterator<Item = (Errno, Times)> {
    Errno::ALL.into_iter().flat_map(|errno| Times::ALL.map(|times| (errno, times))).cycle()
}

/// Waits for the coordinator to exit because its store failed, and returns its exit message.
async fn wait_for_store_failure(ratifyd: &mut Ratifyd, log_start: usize) -> String {
    let status = ratifyd.wait_for_exit().await;
    assert_store_failure(ratifyd, status, log_start)
}

/// Asserts that the coordinator exited because its store failed, and returns its exit message. Only the log from byte
/// `log_start` on is read.
fn assert_store_failure(ratifyd: &Ratifyd, status: ExitStatus, log_start: usize) -> String {
    let log = ratifyd.log()[log_start..].to_owned();
    assert_eq!(status.code(), Some(3), "{log}");
    let line = exit_message(&log).to_owned();
    assert!(line.starts_with("the store failed: "), "{line}");
    line
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_sync_under_load_exits_and_loses_nothing_acknowledged() {
    let (seed, mut rng) = seeded("failed syncs under load", 31);
    let mut ratifyd = Ratifyd::stopped(&Config::keeping_every_outcome());
    let fiu = Fiu::new(ratifyd.scratch_dir());
    ratifyd.run_inside(fiu.around());
    ratifyd.start_again().await;
    let mut load = Load::start(ratifyd.raw(), Mix { seed, clients: 4, contested: 1, keep: None });
    let rounds = usize::try_from(from_environment("TEST_FAULTS", 12)).unwrap();
    for (errno, times) in every_error().take(rounds) {
        let n = rng.random_range(0..150);
        load.until_responses(n).await;
        let log_start = ratifyd.log().len();
        let fault = fiu.fail(ratifyd.pid(), "posix/io/sync/fdatasync", errno, times);
        let line = wait_for_store_failure(&mut ratifyd, log_start).await;
        tally::fault(&fault);
        let os_error = if errno == Errno::Eio { "Input/output error" } else { "No space left on device" };
        assert!(line.contains(os_error), "{line}");
        ratifyd.start_again().await;
        load.verify_newest().await;
    }
    load.until_responses(100).await;
    load.stop().await;
    load.verify().await;
    let counts = load.counts();
    assert!(counts.acknowledged > 500 && counts.unknown >= rounds as u64, "the run covered too little: {counts:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn request_that_hits_a_failed_sync_is_not_acknowledged_and_has_a_stable_result() {
    let mut ratifyd = Ratifyd::stopped(&Config::new());
    let fiu = Fiu::new(ratifyd.scratch_dir());
    ratifyd.run_inside(fiu.around());
    ratifyd.start_again().await;
    let mut c = Session::open(&ratifyd.raw(), "c", 1).await;
    for (round, (errno, times)) in (0..).zip(every_error().take(4)) {
        let first = round * 100 + 1;
        c.begin(first, json!({})).await.ok(201);
        c.commit(first, json!({})).await.ok(200);
        c.begin(first + 1, json!({})).await.ok(201);
        let log_start = ratifyd.log().len();
        let fault = fiu.fail(ratifyd.pid(), "posix/io/sync/fdatasync", errno, times);
        let mut calls = JoinSet::new();
        for n in first + 1..first + 40 {
            let c = c.clone();
            calls.spawn(async move {
                let body = json!({"epoch": c.epoch});
                let (path, method) = if n == first + 1 { (c.path(n) + "/commit", "POST") } else { (c.path(n), "PUT") };
                (n, c.raw.try_call(method, &path, Some(&body)).await)
            });
        }
        for (n, response) in calls.join_all().await {
            let Ok(response) = response else { continue };
            assert!(matches!(response.code(), "STORAGE_UNAVAILABLE" | "SHUTTING_DOWN"), "{n}: {}", response.text);
            response.rejected("STORAGE_UNAVAILABLE");
        }
        wait_for_store_failure(&mut ratifyd, log_start).await;
        tally::fault(&fault);
        ratifyd.start_again().await;
        assert_eq!(c.get(first).await.ok(200)["state"], "COMMITTED");
        // Each failed request may or may not have taken effect, but its result must not change with another restart.
        let mut states = Vec::new();
        for n in first + 1..first + 40 {
            let response = c.get(n).await;
            let state = response.json["state"].as_str().unwrap_or("none").to_owned();
            assert!(
                matches!(state.as_str(), "OPEN" | "COMMITTED") || response.code() == "TXN_NOT_FOUND",
                "{}",
                response.text
            );
            states.push(state);
        }
        assert!(matches!(states[0].as_str(), "OPEN" | "COMMITTED"), "an acknowledged begin was lost: {states:?}");
        ratifyd.crash().await;
        for (n, state) in (first + 1..).zip(&states) {
            assert_eq!(c.get(n).await.json["state"].as_str().unwrap_or("none"), state, "{n}");
        }
        c = Session::open(&ratifyd.raw(), "c", round + 2).await;
    }
}

/// strace counts calls per thread. The startup thread and the segment allocator make fewer calls of each kind than
/// this, so a fault at this count or later hits the thread that writes requests.
const FIRST_CALL_AFTER_STARTUP: u64 = 8;

/// Simulates a power loss by zeroing a file's unsynced bytes. Depending on the round, it zeroes all of them, a suffix,
/// or random sectors. Returns the number of zeroed bytes.
fn discard_unsynced(path: &PathBuf, progress: Progress, round: u64, rng: &mut StdRng) -> u64 {
    const SECTOR: u64 = 512;
    let Progress { written, synced, .. } = progress;
    let Ok(mut file) = File::options().write(true).open(path) else { return 0 };
    let mut wipe = |from: u64, to: u64| {
        file.seek(SeekFrom::Start(from)).unwrap();
        file.write_all(&vec![0; usize::try_from(to - from).unwrap()]).unwrap();
        to - from
    };
    match round % 3 {
        0 => wipe(synced, written),
        1 => wipe(rng.random_range(synced..=written), written),
        _ => {
            let mut lost_bytes = 0;
            let mut from = synced;
            while from < written {
                let to = ((from / SECTOR + 1) * SECTOR).min(written);
                if rng.random_bool(0.5) {
                    lost_bytes += wipe(from, to);
                }
                from = to;
            }
            lost_bytes
        }
    }
}

/// How one run of the coordinator ends.
#[derive(Debug, Clone, Copy)]
enum Ending {
    /// The named system call fails, and the process exits.
    Failure(&'static str, Errno, Times),
    /// SIGKILL between a write and its sync.
    KillBeforeSync,
    /// SIGKILL after a random number of responses.
    KillAnywhere,
}

/// Runs one round for each ending, all on the same data:
///
/// 1. Run the load against a coordinator under strace, until the ending stops the process.
/// 2. Discard the bytes that were written but not synced.
/// 3. Restart the coordinator, and check that no acknowledged request was lost.
async fn run_with_power_losses(test: &str, default_seed: u64, config: &Config, endings: impl Iterator<Item = Ending>) {
    let (seed, mut rng) = seeded(test, default_seed);
    let mut ratifyd = Ratifyd::stopped(config);
    let trace = ratifyd.scratch_dir().join("trace");
    let mut load: Option<Load> = None;
    let mut lost_bytes = 0;
    for (round, ending) in (0..).zip(endings) {
        let strace = Strace::watch(&trace, "pwrite64,fdatasync", Vec::new());
        let nth = rng.random_range(FIRST_CALL_AFTER_STARTUP..60);
        let strace = match ending {
            Ending::Failure(call, errno, times) => strace.failing(call, errno, nth, times),
            Ending::KillBeforeSync => strace.killing_before("fdatasync", nth),
            Ending::KillAnywhere => strace,
        };
        ratifyd.run_inside(strace.around());
        let log_start = ratifyd.log().len();
        ratifyd.spawn();
        let pid = ratifyd.pid();
        // The load keeps running between rounds, so it may trigger the fault before the coordinator is seen as ready.
        let early_exit = ratifyd.until_ready_or_exited().await;
        let load =
            load.get_or_insert_with(|| Load::start(ratifyd.raw(), Mix { seed, clients: 4, contested: 1, keep: None }));
        match ending {
            Ending::Failure(..) => {
                let status = exit_status(&mut ratifyd, early_exit).await;
                assert_store_failure(&ratifyd, status, log_start);
                assert!(strace.injected(pid).await > 0, "round {round}: ratifyd exited without an injected fault");
            }
            Ending::KillBeforeSync => {
                let status = exit_status(&mut ratifyd, early_exit).await;
                assert_eq!(status.signal(), Some(Signal::KILL.as_raw()), "round {round}: {status}");
                tally::fault("SIGKILL coordinator");
                let files = strace.progress(pid).await;
                let has_unsynced = files.values().any(|file| file.written > file.synced);
                assert!(has_unsynced, "round {round}: everything was synced: {files:?}");
            }
            Ending::KillAnywhere => {
                assert_eq!(early_exit, None, "round {round}: {}", ratifyd.log());
                load.until_responses(rng.random_range(1..120)).await;
                ratifyd.kill();
            }
        }
        for (path, progress) in strace.progress(pid).await {
            lost_bytes += discard_unsynced(&path, progress, round, &mut rng);
        }
        ratifyd.run_inside(ProcessWrapper::none());
        ratifyd.start_again().await;
        load.verify_newest().await;
        ratifyd.kill();
    }
    ratifyd.start_again().await;
    let mut load = load.unwrap();
    load.stop().await;
    load.verify().await;
    println!("{test}: {lost_bytes} bytes lost, {:?}", load.counts());
    assert!(lost_bytes > 100, "too little unsynced data was discarded: {lost_bytes} bytes");
}

/// Returns the exit status if it is already known, and otherwise waits for it.
async fn exit_status(ratifyd: &mut Ratifyd, known: Option<ExitStatus>) -> ExitStatus {
    match known {
        Some(status) => status,
        None => ratifyd.wait_for_exit().await,
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_log_write_or_sync_loses_nothing_acknowledged_when_unsynced_data_is_lost() {
    let rounds = usize::try_from(from_environment("TEST_FAULTS", 20)).unwrap();
    let endings = every_error()
        .flat_map(|(errno, times)| ["pwrite64", "fdatasync"].map(|call| Ending::Failure(call, errno, times)));
    // Keep the default segment size. With small segments, the allocator thread would reach the fault's call count too.
    let config = Config::keeping_every_outcome();
    run_with_power_losses("failing segments, unsynced bytes lost", 41, &config, endings.take(rounds)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn power_loss_that_discards_unsynced_data_loses_nothing_acknowledged() {
    let rounds = usize::try_from(from_environment("TEST_KILLS", 20)).unwrap();
    let endings = [Ending::KillBeforeSync, Ending::KillAnywhere].into_iter().cycle();
    let config = Config::keeping_every_outcome().with("log_segment_bytes", 65_536);
    run_with_power_losses("power cuts, unsynced bytes lost", 51, &config, endings.take(rounds)).await;
}

/// Returns the paths of the coordinator's log segments, oldest first.
fn segments(ratifyd: &Ratifyd) -> Vec<PathBuf> {
    let names = fs::read_dir(ratifyd.data_dir().join("log")).unwrap().map(|entry| entry.unwrap().path());
    let mut found: Vec<_> = names.filter(|path| path.extension().is_some_and(|extension| extension == "seg")).collect();
    found.sort();
    found
}

/// Returns the end of the data in the newest segment. Segments are zero-filled in advance, and batches are aligned to
/// 512 bytes.
fn log_position(ratifyd: &Ratifyd) -> u64 {
    let bytes = fs::read(segments(ratifyd).last().unwrap()).unwrap();
    let used = bytes.iter().rposition(|byte| *byte != 0).unwrap() + 1;
    used.next_multiple_of(512) as u64
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn file_size_limit_tears_a_batch_and_loses_nothing_acknowledged() {
    let (seed, mut rng) = seeded("segments that are written no further", 81);
    let mut ratifyd = Ratifyd::stopped(&Config::keeping_every_outcome());
    // The size limit also applies to the file that receives stderr, so keep that file small.
    ratifyd.run_inside(ProcessWrapper::none().with("RUST_LOG", "error"));
    ratifyd.start_again().await;
    let mut load = Load::start(ratifyd.raw(), Mix { seed, clients: 4, contested: 1, keep: None });
    for _ in 0..from_environment("TEST_FAULTS", 10) {
        load.until_responses(rng.random_range(100..200)).await;
        let log_start = ratifyd.log().len();
        // Each round adds an exit message to stderr, which must have room for one more below the limit.
        let position = poll::until_some("the segment to outgrow stderr", || {
            Some(log_position(&ratifyd)).filter(|position| *position > log_start as u64 + 1000)
        })
        .await;
        let limit = position + rng.random_range(1..2000);
        let pid = Pid::from_raw(i32::try_from(ratifyd.pid()).unwrap());
        prlimit(pid, Resource::Fsize, Rlimit { current: Some(limit), maximum: None }).unwrap();
        let line = wait_for_store_failure(&mut ratifyd, log_start).await;
        assert!(line.contains("File too large"), "{line}");
        tally::fault("EFBIG write");
        ratifyd.start_again().await;
        load.verify_newest().await;
    }
    load.stop().await;
    load.verify().await;
}

/// This many payloads of 60,000 bytes do not fit in the space that the log has already allocated.
const MORE_THAN_THE_RESERVE: u64 = 60;

/// A full disk first shows when the next segment is allocated in advance. The coordinator then keeps the remaining
/// space for existing transactions, and exits when that space runs out.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_segment_allocation_rejects_new_transactions_and_lets_existing_ones_finish() {
    for (call, errno) in [("pwrite64", Errno::Enospc), ("openat", Errno::Eio), ("fsync", Errno::Enospc)] {
        let mut ratifyd = Ratifyd::start(Config::new()).await;
        let c = Session::open(&ratifyd.raw(), "c", 1).await;
        for n in 1..=MORE_THAN_THE_RESERVE {
            c.begin(n, json!({"timeoutMs": 600_000})).await.ok(201);
        }
        ratifyd.kill();
        let trace = ratifyd.scratch_dir().join("trace");
        // `openat` uses the name relative to the directory, while later calls show the full path, so strace needs both.
        let next = ["next".into(), ratifyd.data_dir().join("log/next")];
        let strace = Strace::watch(&trace, call, next.into());
        ratifyd.run_inside(strace.failing(call, errno, 1, Times::Always).around());
        let log_start = ratifyd.log().len();
        ratifyd.spawn();
        assert_eq!(ratifyd.until_ready_or_exited().await, None, "{}", ratifyd.log());
        poll::until_some("the next segment to fail", || {
            ratifyd.log()[log_start..].contains("cannot allocate the next segment").then_some(())
        })
        .await;
        let begun = c.raw.put(&c.path(1000), json!({"epoch": c.epoch})).await;
        begun.rejected("OVERLOADED");
        let body = json!({"incarnation": "6ba7b810-9dad-41d1-80b4-00c04fd430c9", "create": true});
        c.raw.post("/v1/clients/other/open", body).await.rejected("OVERLOADED");
        c.begin(1, json!({"timeoutMs": 600_000})).await.ok(200);
        c.commit(1, json!({})).await.ok(200);
        let payload = "A".repeat(80_000);
        let mut acknowledged = 1;
        for n in 2..=MORE_THAN_THE_RESERVE {
            let body = json!({"epoch": c.epoch, "payload": payload});
            let prepared = c.raw.try_call("POST", &(c.path(n) + "/prepare"), Some(&body)).await;
            if !prepared.is_ok_and(|reply| reply.status == 200) {
                break;
            }
            acknowledged = n;
        }
        let context = format!("{call} {errno:?}, {acknowledged} acknowledged");
        println!("{context}");
        assert!((10..MORE_THAN_THE_RESERVE).contains(&acknowledged), "{context}");
        let line = wait_for_store_failure(&mut ratifyd, log_start).await;
        let next = ratifyd.data_dir().join("log/next");
        assert!(line.starts_with(&format!("the store failed: allocate {}: ", next.display())), "{line}");
        tally::fault(&format!("{} {call} of the next segment", errno.name()));
        ratifyd.run_inside(ProcessWrapper::none());
        ratifyd.start_again().await;
        assert_eq!(c.get(1).await.ok(200)["state"], "COMMITTED");
        for n in 2..=acknowledged {
            let txn = c.get(n).await.ok(200);
            assert_eq!((&txn["state"], &txn["payload"]), (&json!("PREPARED"), &json!(payload)), "{context}: {n}");
        }
        c.begin(1000, json!({})).await.ok(201);
    }
}

/// Prepares a transaction on an open connection, and returns whether that was acknowledged.
fn prepare_on(mut connection: &TcpStream, c: &Session, n: u64, payload: &str) -> io::Result<bool> {
    let body = json!({"epoch": c.epoch, "payload": payload}).to_string();
    let head = format!("POST {}/prepare HTTP/1.1\r\nhost: localhost\r\ncontent-length: {}", c.path(n), body.len());
    connection.write_all(format!("{head}\r\n\r\n{body}").as_bytes())?;
    let mut reader = BufReader::new(connection);
    let mut head = String::new();
    while reader.read_line(&mut head)? > "\r\n".len() {}
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    reader.read_exact(&mut vec![0; length.unwrap_or(0)])?;
    Ok(head.starts_with("HTTP/1.1 200"))
}

/// Switching to the preallocated segment opens no file. Only allocating the one after it needs a new descriptor.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn process_without_file_descriptors_uses_the_preallocated_segment_before_it_exits() {
    let mut ratifyd = Ratifyd::start(Config::new().with("log_segment_bytes", 65_536)).await;
    let c = Session::open(&ratifyd.raw(), "c", 1).await;
    for n in 1..=20 {
        c.begin(n, json!({"timeoutMs": 600_000})).await.ok(201);
    }
    let next = ratifyd.data_dir().join("log/next");
    poll::until_some("the next segment", || {
        fs::metadata(&next).is_ok_and(|metadata| metadata.len() == 65_536).then_some(())
    })
    .await;
    // A client with a pool may switch to a new connection, which the coordinator could not accept.
    let connection = TcpStream::connect(ratifyd.address().current().unwrap()).unwrap();
    assert!(prepare_on(&connection, &c, 1, "").unwrap());
    let before = segments(&ratifyd).len();
    let log_start = ratifyd.log().len();
    // Open descriptors stay valid. With a limit of zero, even a closed connection frees none for reuse.
    let pid = Pid::from_raw(i32::try_from(ratifyd.pid()).unwrap());
    prlimit(pid, Resource::Nofile, Rlimit { current: Some(0), maximum: Some(0) }).unwrap();
    let payload = "A".repeat(26_000);
    let acknowledged =
        (2..=20).take_while(|n| prepare_on(&connection, &c, *n, &payload).unwrap_or(false)).last().unwrap();
    let line = wait_for_store_failure(&mut ratifyd, log_start).await;
    let names_the_cause =
        line.starts_with(&format!("the store failed: allocate {}: Too many open files", next.display()));
    assert!(names_the_cause, "{line}");
    assert_eq!(segments(&ratifyd).len(), before + 1, "{acknowledged} acknowledged");
    tally::fault("EMFILE of the next segment");
    ratifyd.start_again().await;
    for n in 1..=acknowledged {
        assert_eq!(c.get(n).await.ok(200)["state"], "PREPARED", "{n} of {acknowledged}");
    }
}
