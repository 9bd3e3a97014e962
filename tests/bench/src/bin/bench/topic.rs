//! What transactional topics and half messages cost, over a log in a directory.

use std::{
    future::Future,
    path::Path,
    process::Command,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use futures_util::future::join_all;
use ratified::{
    ClientName, CoordinatorApi, Epoch, ParticipantName, SinkCommitter, SinkWriter, TwoPhaseSink, TxnContext,
    half::HalfMessages,
    job::{Read, Source},
    protocol::{BatchItem, BatchOp, BatchRequest, BeginRequest, CheckBack, PrepareRequest, TimeoutMs},
    topic::{LocalLog, Log, Message, Topic},
};
use ratified_tests::{config::Config, process::Ratifyd};

use super::{
    Opened, client, median, new_id, single,
    table::{Aim, Figure},
};

const KIB: usize = 1024;
/// Messages of a transaction.
const MESSAGES: usize = 10_000;
/// A transaction has so many parts on their way to the log. As many callers publish at once, so that frames are shared alike.
const UNDER_WAY: usize = 8;
const FEW_ENTRIES: usize = 10_000;
const MANY_ENTRIES: usize = 1_000_000;
/// A load begins at a checkpoint, which is due every 10,000 entries: it is measured at so many places between two.
const PLACES: usize = 11;
const BETWEEN_PLACES: usize = 1000;
/// More than a reader keeps of what it has read, with or without open transactions.
const READ: usize = 30_000;
/// How many publish at once: a lane takes no more at a time.
const PUBLISHERS: usize = 1000;
const OPEN: usize = 10_000;
/// Who leaves them open, and under how many names: one client may have no more than 10,000.
const WRITERS: usize = 500;
const CLIENTS: usize = 10;
const SENDERS: usize = 64;
const UNDECIDED: usize = 100_000;
const UNDECIDED_PER_CLIENT: usize = 500;
/// A hundred checks are told at a time: so each of them every 30 seconds, as is usual.
const ASKED_EVERY: Duration = Duration::from_millis(30);

/// All of it, within two minutes.
pub(crate) async fn measure(ratifyd: &Ratifyd, round: Duration, rounds: u64) -> Vec<Figure> {
    let mut figures = vec![throughput(rounds).await];
    figures.extend(cold_load().await);
    figures.push(open_transactions(rounds).await);
    figures.push(appends(ratifyd, round).await);
    figures.push(undecided(round / 2, rounds).await);
    figures
}

/// Messages per second in transactions and without, one after the other in every round, all synced.
async fn throughput(rounds: u64) -> Figure {
    let dir = tempfile::tempdir().expect("a directory");
    let (topic, client) = (open(dir.path()).await, name("bench"));
    let (mut ours, mut theirs, mut ratios) = (Vec::new(), Vec::new(), Vec::new());
    for _ in 0..rounds * 3 {
        let (inside, outside) = (in_transaction(&topic, &client).await, published(&topic, &client).await);
        ours.push(inside);
        theirs.push(outside);
        ratios.push(inside / outside);
    }
    println!("{MESSAGES} messages of 1 KiB into a topic, {} rounds, medians:", rounds * 3);
    println!("  in a transaction       {:>9.0} messages/s", median(ours));
    println!("  without                {:>9.0} messages/s", median(theirs));
    let ratio = median(ratios);
    println!("  ratio                  {ratio:>9.2}");
    Figure::new("messages per second into a topic, in a transaction against without", ratio, Aim::AtLeast(0.9))
}

async fn in_transaction(topic: &Topic, client: &ClientName) -> f64 {
    let (messages, sink) = (messages(MESSAGES, KIB), topic.sink());
    let (mut writer, committer) =
        (sink.writer().await.expect("a writer"), sink.committer().await.expect("a committer"));
    let txn = TxnContext::new(client.clone(), new_id(), Epoch::FIRST);
    let began = Instant::now();
    let mut handle = writer.begin(&txn).await.expect("begin");
    writer.write(&txn, &mut handle, messages).await.expect("write");
    writer.pre_commit(&txn, &mut handle).await.expect("pre_commit");
    let _ = committer.commit(&txn, &handle).await.expect("commit");
    rate(MESSAGES, began)
}

async fn published(topic: &Topic, client: &ClientName) -> f64 {
    let parts: Vec<_> = (0..UNDER_WAY).map(|_| messages(MESSAGES / UNDER_WAY, KIB)).collect();
    let began = Instant::now();
    for part in join_all(parts.into_iter().map(|part| topic.publish(client, part))).await {
        part.expect("published");
    }
    rate(MESSAGES, began)
}

/// How long a new process takes to know what it may write, with few and with many entries in the topic.
async fn cold_load() -> Vec<Figure> {
    let (few, many) = (tempfile::tempdir().expect("a directory"), tempfile::tempdir().expect("a directory"));
    grow(few.path(), FEW_ENTRIES).await;
    grow(many.path(), MANY_ENTRIES).await;
    let (mut short, mut long) = ((Vec::new(), Vec::new()), (Vec::new(), Vec::new()));
    for _ in 0..PLACES {
        for (dir, (opened, loaded)) in [(&few, &mut short), (&many, &mut long)] {
            grow(dir.path(), BETWEEN_PLACES).await;
            let times = load(dir.path()).await;
            opened.push(times.0);
            loaded.push(times.1);
        }
    }
    let (opened, loaded) = ([median(short.0), median(long.0)], [median(short.1), median(long.1)]);
    println!("a topic until a new process may write to it, {PLACES} samples of each, medians:");
    for (nth, entries) in [FEW_ENTRIES, MANY_ENTRIES].into_iter().enumerate() {
        println!("  after {entries:>9} entries {:>8.2} ms, and {:.2} ms to open the log", loaded[nth], opened[nth]);
    }
    let ratio = loaded[1] / loaded[0];
    println!("  ratio                  {ratio:>9.2}");
    vec![
        Figure::new("load of a client's lane after 1,000,000 entries against after 10,000", ratio, Aim::AtMost(2.0)),
        Figure::new("opening the directory of a log after 1,000,000 entries, ms", opened[1], Aim::None),
    ]
}

/// Publishes so many messages, each as an entry of its own.
async fn grow(dir: &Path, entries: usize) {
    let topic = open(dir).await;
    at_once(PUBLISHERS, |_| {
        let (topic, client, entry) = (topic.clone(), name("bench"), messages(1, 100));
        async move {
            for _ in 0..entries / PUBLISHERS {
                topic.publish(&client, entry.clone()).await.expect("published");
            }
        }
    })
    .await;
}

/// Milliseconds until the directory is open, and from then on until the client's lane is known.
async fn load(dir: &Path) -> (f64, f64) {
    let began = Instant::now();
    let topic = open(dir).await;
    let opened = Instant::now();
    let committer = topic.sink().committer().await.expect("a committer");
    let staged = committer.list_staged(&name("bench")).await.expect("the lane can be read");
    assert_eq!(staged, []);
    ((opened - began).as_secs_f64() * 1000.0, opened.elapsed().as_secs_f64() * 1000.0)
}

/// How much more memory a reader takes that passes open transactions, each in a process of its own.
async fn open_transactions(rounds: u64) -> Figure {
    let (with, without) = (tempfile::tempdir().expect("a directory"), tempfile::tempdir().expect("a directory"));
    leave_open(&open(with.path()).await).await;
    for dir in [&with, &without] {
        open(dir.path()).await.publish(&name("plain"), messages(READ, KIB)).await.expect("published");
    }
    let (mut beside, mut alone) = (Vec::new(), Vec::new());
    for _ in 0..rounds {
        beside.push(memory_of_a_reader(with.path()));
        alone.push(memory_of_a_reader(without.path()));
    }
    let (beside, alone) = (median(beside), median(alone));
    println!("memory of a process that reads {READ} messages of 1 KiB, {rounds} rounds, medians:");
    println!("  past {OPEN} open transactions {beside:>9.1} MiB");
    println!("  past none              {alone:>9.1} MiB");
    let what = "MiB that a reader takes more past 10,000 open transactions than past none";
    Figure::new(what, beside - alone, Aim::AtMost(8.0))
}

async fn leave_open(topic: &Topic) {
    at_once(WRITERS, |writer| {
        let (sink, client) = (topic.sink(), name(&format!("open.{}", writer % CLIENTS)));
        async move {
            let mut writer = sink.writer().await.expect("a writer");
            for _ in 0..OPEN / WRITERS {
                let txn = TxnContext::new(client.clone(), new_id(), Epoch::FIRST);
                let mut handle = writer.begin(&txn).await.expect("begin");
                writer.write(&txn, &mut handle, messages(1, KIB)).await.expect("write");
                writer.pre_commit(&txn, &mut handle).await.expect("pre_commit");
            }
        }
    })
    .await;
}

/// MiB, at most at any time.
fn memory_of_a_reader(dir: &Path) -> f64 {
    let program = std::env::current_exe().expect("this program");
    let output = Command::new(program).arg("read").arg(dir).output().expect("a reader runs");
    let told = String::from_utf8_lossy(&output.stdout);
    told.trim().parse::<f64>().expect("its memory in KiB") / 1024.0
}

/// Reads a topic to its end and prints how much memory that took: what [`memory_of_a_reader`] starts.
pub(crate) async fn read(dir: &str) {
    let mut reader = open(Path::new(dir)).await.reader().until_end();
    reader.seek(None).await.expect("its beginning");
    let mut all = 0;
    loop {
        match reader.read(1000).await.expect("messages") {
            Read::Records(read) => all += read.len(),
            Read::Idle => {}
            Read::End => break,
        }
    }
    assert_eq!(all, READ, "what is open is not read");
    let status = std::fs::read_to_string("/proc/self/status").expect("this process");
    let highest = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).expect("how much memory it took");
    println!("{}", highest.trim_end_matches("kB").trim());
}

/// How many frames are appended for a half message, from its sending to its commit, with many senders.
async fn appends(ratifyd: &Ratifyd, time: Duration) -> Figure {
    let dir = tempfile::tempdir().expect("a directory");
    let log = LocalLog::open(dir.path()).await.expect("a log");
    let topic = Topic::new(log.clone()).expect("a topic");
    let group: ParticipantName = "bench-half".parse().expect("a name");
    let half = HalfMessages::builder(group, "a", topic.sink(), client(&ratifyd.url(), true));
    let half = Arc::new(half.writers(SENDERS).open().await.expect("it opens"));
    let (began, sent) = (Instant::now(), Arc::new(AtomicU64::new(0)));
    at_once(SENDERS, |_| {
        let (half, sent) = (half.clone(), sent.clone());
        async move {
            while began.elapsed() < time {
                half.send(messages(1, KIB)).await.expect("sent").commit().await.expect("committed");
                sent.fetch_add(1, Ordering::Relaxed);
            }
        }
    })
    .await;
    half.until_idle().await.expect("all of them are visible");
    let (frames, sent) = (frames(&log).await, sent.load(Ordering::Relaxed));
    let ratio = frames as f64 / sent as f64;
    println!("half messages, {SENDERS} senders, {time:?}: {sent} messages in {frames} frames");
    println!("  frames / messages      {ratio:>9.3}");
    Figure::new("appends to a topic for each half message, 64 senders", ratio, Aim::AtMost(0.2))
}

async fn frames(log: &LocalLog) -> usize {
    let (mut from, mut frames) = (log.bounds().await.expect("bounds").first, 0);
    loop {
        let read = log.read(from, None, KIB * KIB, Duration::ZERO).await.expect("frames");
        let Some((last, ..)) = read.last() else { return frames };
        from = last.next();
        frames += read.len();
    }
}

/// Decisions per second beside messages that nobody decides and whose group is asked for them, and beside nothing.
async fn undecided(round: Duration, rounds: u64) -> Figure {
    let (alone, beside) = (Ratifyd::start(Config::new()).await, Ratifyd::start(Config::new()).await);
    let (api, group) = (client(&beside.url(), false), "asked".parse::<ParticipantName>().expect("a name"));
    for number in 0..UNDECIDED / UNDECIDED_PER_CLIENT {
        leave_undecided(&api, &group, number).await;
    }
    let told = Arc::new(AtomicU64::new(0));
    let asked = tokio::spawn(ask(api.clone(), group, told.clone()));
    let few = single::callers(&client(&alone.url(), false), "bench").await;
    let many = single::callers(&api, "bench").await;
    let (mut with, mut without, mut ratios) = (Vec::new(), Vec::new(), Vec::new());
    for _ in 0..rounds {
        let (ours, usual) = (single::decide_for(&many, round).await, single::decide_for(&few, round).await);
        with.push(ours);
        without.push(usual);
        ratios.push(ours / usual);
    }
    asked.abort();
    println!("decisions, {} callers, {rounds} rounds of {round:?}, medians:", single::CALLERS);
    println!("  beside {UNDECIDED} undecided messages, of which {} checks were told", told.load(Ordering::Relaxed));
    println!("                         {:>9.0} decisions/s", median(with));
    println!("  beside none            {:>9.0} decisions/s", median(without));
    let ratio = median(ratios);
    println!("  ratio                  {ratio:>9.3}");
    Figure::new("decisions per second beside 100,000 undecided checks against none", ratio, Aim::AtLeast(0.9))
}

/// Prepares transactions of a client that their group is asked for at once.
async fn leave_undecided(api: &CoordinatorApi, group: &ParticipantName, number: usize) {
    let opened = Opened::new(api, format!("asked~{number}")).await;
    let epoch = Some(opened.epoch);
    let mut check_back = CheckBack::new(group.clone());
    check_back.after_ms = TimeoutMs::try_from(1).expect("a time");
    let mut items = Vec::new();
    for _ in 0..UNDECIDED_PER_CLIENT {
        let txn_id = new_id();
        let prepare = PrepareRequest { epoch, check_back: Some(check_back.clone()), ..Default::default() };
        items.push(BatchItem { txn_id, op: BatchOp::Begin(BeginRequest { epoch, ..Default::default() }) });
        items.push(BatchItem { txn_id, op: BatchOp::Prepare(prepare) });
    }
    let answer = api.batch(&opened.name, &BatchRequest::new(&items, true)).await.expect("batch");
    assert_eq!((answer.results.len(), answer.stopped_at), (items.len(), None));
}

/// An instance of the group that hears of its checks and knows no answer.
async fn ask(api: CoordinatorApi, group: ParticipantName, told: Arc<AtomicU64>) {
    loop {
        let answer = api.checks(&group, None, None).await.expect("checks");
        told.fetch_add(answer.checks.len() as u64, Ordering::Relaxed);
        tokio::time::sleep(ASKED_EVERY).await;
    }
}

/// Runs so many tasks at once, to their end.
async fn at_once<F: Future<Output = ()> + Send + 'static>(count: usize, task: impl Fn(usize) -> F) {
    let tasks: Vec<_> = (0..count).map(|number| tokio::spawn(task(number))).collect();
    for task in tasks {
        task.await.expect("a task ends");
    }
}

async fn open(dir: &Path) -> Topic {
    Topic::new(LocalLog::open(dir).await.expect("a log")).expect("a topic")
}

fn name(name: &str) -> ClientName {
    name.parse().expect("a name")
}

fn messages(count: usize, bytes: usize) -> Vec<Message> {
    vec![Message::new(vec![b'm'; bytes]); count]
}

fn rate(count: usize, began: Instant) -> f64 {
    count as f64 / began.elapsed().as_secs_f64()
}
