//! What a coordinator over an etcd takes to load many clients, what these take in etcd, and how long a store takes to move there and
//! back.

use std::{
    fs,
    path::Path,
    process::{Command, Stdio},
    sync::atomic::{AtomicU64, Ordering},
    time::{Duration, Instant},
};

use ratified::{
    CoordinatorApi,
    protocol::{BatchItem, BatchOp, BatchRequest, BeginRequest, CommitRequest},
};
use ratified_servers::Etcd;
use ratified_tests::{binary, config::Config, process::Ratifyd};

use super::{
    Opened, client,
    cluster::{MEMBERS, in_use, shared, until_serving},
    new_id,
    table::{self, Aim, Figure},
};

/// What is kept of each client by default.
const OUTCOMES: usize = 64;
/// As many as are wanted, if they can be made in time, and at least as many as have a million outcomes.
const MOST_CLIENTS: u64 = 100_000;
const LEAST_CLIENTS: u64 = 15_625;
/// How long clients are made.
const MAKING: Duration = Duration::from_secs(45);
const MAKERS: u64 = 32;
const PARTITIONS: usize = 16;
const PREFIX: &str = "bench-load";

/// Makes the clients in a store on a disk, moves it to an etcd, loads it there, and moves it back.
pub(crate) async fn measure() -> Vec<Figure> {
    let mut ratifyd = Ratifyd::start(Config::new()).await;
    let before = resident(ratifyd.pid());
    let clients = fill(&client(&ratifyd.url(), false)).await;
    assert!(ratifyd.terminate().await.success(), "{}", ratifyd.log());
    let (etcd, count) = (Etcd::start(MEMBERS), f64::from(u32::try_from(clients).expect("some clients")));
    let millions = count * OUTCOMES as f64 / 1e6;
    println!("{clients} clients with {OUTCOMES} outcomes each, {PARTITIONS} partitions, {MEMBERS} members of etcd:");

    let empty = in_use(&etcd);
    let there = relocate(&etcd, "--to-etcd", &ratifyd.data_dir());
    let bytes = (in_use(&etcd) - empty) / count;
    println!("  moved to etcd in {there:.1} s; {bytes:.0} bytes of etcd for each client");

    let (mut node, began) = (Ratifyd::stopped(&shared(&etcd, PREFIX, PARTITIONS)), Instant::now());
    node.start_again().await;
    until_serving(&node, PARTITIONS).await;
    let loaded = began.elapsed().as_secs_f64();
    let memory = (resident(node.pid()) - before) / count;
    println!("  loaded in {loaded:.1} s, from the start of the process; {memory:.0} bytes of memory for each client");
    assert!(node.terminate().await.success(), "{}", node.log());

    let back = relocate(&etcd, "--to-dir", &ratifyd.side_dir().join("back"));
    println!("  moved back to a directory in {back:.1} s");

    let (there, back) = (there / millions, back / millions);
    table::print_for_docs(&[
        (
            format!("load of {clients} clients with {OUTCOMES} outcomes each, by one coordinator"),
            String::new(),
            format!("{loaded:.1} s"),
        ),
        (
            "the same for 100,000 clients, in proportion".to_owned(),
            String::new(),
            format!("{:.1} s", loaded * 1e5 / count),
        ),
        ("memory of a client with them".to_owned(), String::new(), format!("{:.1} KB", memory / 1e3)),
        ("room in etcd of a client with them".to_owned(), String::new(), format!("{:.1} KB", bytes / 1e3)),
        ("`ratifyd move --to-etcd`, 1,000,000 outcomes".to_owned(), String::new(), format!("{there:.1} s")),
        ("`ratifyd move --to-dir`, 1,000,000 outcomes".to_owned(), String::new(), format!("{back:.1} s")),
    ]);
    vec![
        Figure::new(
            "seconds that a load of 100,000 clients with 64 outcomes takes, over an etcd",
            loaded * 1e5 / count,
            Aim::None,
        ),
        Figure::new("bytes of memory of a client with 64 outcomes", memory, Aim::None),
        Figure::new("bytes of etcd of a client with 64 outcomes", bytes, Aim::None),
        Figure::new("seconds that 1,000,000 outcomes take to an etcd", there, Aim::None),
        Figure::new("seconds that 1,000,000 outcomes take from there to a directory", back, Aim::None),
    ]
}

/// Makes as many clients as there is time for; how many.
async fn fill(api: &CoordinatorApi) -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    let began = Instant::now();
    let goes_on = move |number| number < LEAST_CLIENTS || (number < MOST_CLIENTS && began.elapsed() < MAKING);
    let makers: Vec<_> = (0..MAKERS)
        .map(|_| {
            let api = api.clone();
            tokio::spawn(async move {
                let mut made = 0;
                loop {
                    let number = NEXT.fetch_add(1, Ordering::Relaxed);
                    if !goes_on(number) {
                        return made;
                    }
                    decide(&Opened::new(&api, format!("load-{number}")).await).await;
                    made += 1;
                    if number % 5_000 == 4_999 {
                        println!("  {} clients made in {:.0} s", number + 1, began.elapsed().as_secs_f64());
                    }
                }
            })
        })
        .collect();
    let mut made = 0;
    for maker in makers {
        made += maker.await.expect("all clients are made");
    }
    made
}

/// All outcomes of a client, in one durable write.
async fn decide(opened: &Opened) {
    let epoch = Some(opened.epoch);
    let decided = |_| {
        let txn_id = new_id();
        let begin = BatchOp::Begin(BeginRequest { epoch, ..Default::default() });
        let commit = BatchOp::Commit(CommitRequest { epoch, ..Default::default() });
        [BatchItem { txn_id, op: begin }, BatchItem { txn_id, op: commit }]
    };
    let items: Vec<_> = (0..OUTCOMES).flat_map(decided).collect();
    let answer = opened.client.batch(&opened.name, &BatchRequest::new(&items, true)).await.expect("batch");
    assert_eq!((answer.results.len(), answer.stopped_at), (items.len(), None));
}

/// Moves the store, and says how far it is; how many seconds it took.
fn relocate(etcd: &Etcd, direction: &str, data_dir: &Path) -> f64 {
    let mut command = Command::new(binary::ratifyd());
    command.args(["move", direction, "--data-dir"]).arg(data_dir);
    for (key, value) in [
        ("etcd_endpoints", etcd.endpoints()),
        ("etcd_prefix", PREFIX.to_owned()),
        ("partitions", PARTITIONS.to_string()),
    ] {
        command.args(["--set", &format!("{key}={value}")]);
    }
    let began = Instant::now();
    let status = command.stdin(Stdio::null()).stdout(Stdio::null()).status().expect("ratifyd runs");
    assert!(status.success(), "the move ended with {status}");
    began.elapsed().as_secs_f64()
}

/// The memory that a process has now, in bytes.
fn resident(pid: u32) -> f64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).expect("the process runs");
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).expect("how much memory it has");
    line.trim().trim_end_matches(" kB").parse::<f64>().expect("a number") * 1024.0
}
