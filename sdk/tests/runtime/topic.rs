//! Kills processes while they write to one topic in a directory. Every transaction that a process reported as committed
//! is read once and completely. Any other transaction is read completely or not at all.
#![cfg(all(unix, feature = "topic"))]
#![allow(clippy::unwrap_used, clippy::panic, clippy::indexing_slicing, reason = "a test that cannot go on must panic")]

use std::{
    collections::BTreeMap,
    env,
    io::{BufRead as _, BufReader, Write as _},
    os::unix::process::ExitStatusExt as _,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::Duration,
};

use ratified::{
    Committed, Epoch, SinkCommitter as _, SinkWriter as _, TwoPhaseSink as _, TxnContext,
    job::{Read, Source as _},
    spi::Position,
    topic::{LocalLog, Log as _, Message, Topic},
};
use ratified_servers::tally;
use ratified_topic_core::{Frame, Invariants};
use tempfile::TempDir;

const DIR: &str = "TOPIC_DIR";
const LIFE: &str = "TOPIC_LIFE";
const WRITERS: u64 = 3;
const LIVES: u64 = 30;
const MESSAGES: usize = 3;

fn txn(life: u64, number: u64) -> TxnContext {
    let client = format!("writer.{}", life % WRITERS).parse().unwrap();
    let id = format!("0190f2c4-7a61-7c3e-9d0a-{life:04x}{number:08x}").parse().unwrap();
    TxnContext::new(client, id, Epoch::new(life + 1))
}

/// Commits transactions in a loop and prints each one. There is no coordinator, so each run (a "life") aborts the
/// transactions that the previous one left staged.
#[tokio::test]
#[ignore = "run as a process of its own by the other test"]
async fn child() {
    let dir = PathBuf::from(env::var_os(DIR).unwrap());
    let life = env::var(LIFE).unwrap().parse().unwrap();
    let sink = Topic::new(LocalLog::open(dir).await.unwrap()).unwrap().sink();
    let mut writer = sink.writer().await.unwrap();
    let committer = sink.committer().await.unwrap();
    let own = txn(life, 0);
    committer.fence(&own.client, own.epoch).await.unwrap();
    for txn_id in committer.list_staged(&own.client).await.unwrap() {
        committer.abort(&TxnContext::new(own.client.clone(), txn_id, own.epoch), None).await.unwrap();
    }
    for number in 0.. {
        let txn = txn(life, number);
        let mut handle = writer.begin(&txn).await.unwrap();
        for part in 0..MESSAGES {
            let message = Message::new(format!("{life}.{number} {part}"));
            writer.write(&txn, &mut handle, vec![message]).await.unwrap();
        }
        writer.pre_commit(&txn, &mut handle).await.unwrap();
        assert_eq!(committer.commit(&txn, &handle).await.unwrap(), Committed::Now);
        writeln!(std::io::stdout(), "\ncommitted {life}.{number}").unwrap();
    }
}

/// Starts a writer process and kills it after a few commits. Returns the commits that it reported.
fn run_until_killed(dir: &Path, life: u64) -> Vec<String> {
    let mut child = Command::new(env::current_exe().unwrap())
        .args(["topic::child", "--exact", "--ignored", "--nocapture"])
        .env(DIR, dir)
        .env(LIFE, life.to_string())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let lines = BufReader::new(child.stdout.take().unwrap()).lines().map_while(Result::ok);
    let mut reported = lines.filter_map(|line| line.strip_prefix("committed ").map(str::to_owned));
    let enough = 1 + usize::try_from(life * 7 % 5).unwrap();
    let mut committed: Vec<_> = reported.by_ref().take(enough).collect();
    assert_eq!(committed.len(), enough, "the process ended by itself");
    child.kill().unwrap();
    assert_eq!(child.wait().unwrap().signal(), Some(9), "the process ended before the kill");
    tally::fault("SIGKILL writer of a topic");
    // Add the commits that the process printed before it died.
    committed.extend(reported);
    committed
}

async fn read(topic: &Topic) -> BTreeMap<String, Vec<String>> {
    let mut reader = topic.reader().until_end();
    reader.seek(None).await.unwrap();
    let mut by_txn: BTreeMap<String, Vec<String>> = BTreeMap::new();
    loop {
        match reader.read(100).await.unwrap() {
            Read::End => return by_txn,
            Read::Idle => {}
            Read::Records(read) => {
                for read in read {
                    let text = String::from_utf8(read.message.payload.to_vec()).unwrap();
                    let (txn, part) = text.split_once(' ').unwrap();
                    by_txn.entry(txn.to_owned()).or_default().push(part.to_owned());
                }
            }
        }
    }
}

#[tokio::test]
async fn commits_of_killed_writers_are_read_once_and_completely() {
    let dir = TempDir::new().unwrap();
    let place = dir.path().join("topic");
    let writers = (0..WRITERS).map(|writer| {
        let place = place.clone();
        std::thread::spawn(move || {
            (writer..LIVES)
                .step_by(WRITERS as usize)
                .flat_map(|life| run_until_killed(&place, life))
                .collect::<Vec<_>>()
        })
    });
    let writers: Vec<_> = writers.collect();
    let committed: Vec<_> = writers.into_iter().flat_map(|writer| writer.join().unwrap()).collect();
    assert!(committed.len() >= 60, "{}", committed.len());

    let log = LocalLog::open(&place).await.unwrap();
    let read = read(&Topic::new(log.clone()).unwrap()).await;
    let missing: Vec<_> = committed.iter().filter(|txn| !read.contains_key(*txn)).collect();
    assert!(missing.is_empty(), "lost: {missing:?}");
    assert!(read.values().all(|parts| parts == &["0", "1", "2"]), "doubled or torn: {read:?}");
    // Each process may have died between one commit and its report.
    assert!(read.len() <= committed.len() + LIVES as usize, "{} of {}", read.len(), committed.len());

    let mut invariants = Invariants::default();
    let mut from = Position::new(1);
    loop {
        let frames = log.read(from, None, 1 << 20, Duration::ZERO).await.unwrap();
        let Some((last, ..)) = frames.last() else { break };
        from = last.next();
        for (at, lane, frame) in frames {
            invariants.check_frame(at, &lane, &Frame::decode(&frame).unwrap()).unwrap();
        }
    }
}
