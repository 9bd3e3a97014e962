//! Measures the commit latency of a single client, against two baselines: a write and fdatasync on the same disk, and
//! an HTTP call to a server that does no work.

use std::{
    fs::File,
    io::Write,
    time::{Duration, Instant},
};

use ratified::{CoordinatorApi, protocol::BeginRequest};
use ratified_tests::process::Ratifyd;

use super::{
    callers::{Caller, connect, new_id},
    echo::EchoServer,
    median,
    report::{Figure, Target},
};

const SAMPLES: usize = 400;
/// Roughly as many bytes as one commit appends to the coordinator's log.
const BYTES: [u8; 512] = [7; 512];

/// Prints the median latencies, and returns their ratios. The samples are interleaved, so noise affects all alike.
pub(crate) async fn measure(ratifyd: &Ratifyd) -> Vec<Figure> {
    let api = CoordinatorApi::new(&ratifyd.url()).expect("a client");
    let caller = Caller::new(&api, "bench-latency".to_owned()).await;
    let echo = EchoServer::start();
    let echo_caller = Caller::new(&connect(&echo.url().await, false), "bench-latency".to_owned()).await;
    // The file is on the same disk as the store, but outside its directory.
    let mut file = File::create(ratifyd.data_dir().with_extension("fdatasync")).expect("a file beside the store");
    let mut commits = Vec::new();
    let mut syncs = Vec::new();
    let mut calls = Vec::new();
    for _ in 0..SAMPLES {
        let id = new_id();
        caller.begin(id, BeginRequest::default()).await;
        caller.prepare(id).await;
        let started = Instant::now();
        caller.commit(id).await;
        commits.push(milliseconds(started.elapsed()));
        let started = Instant::now();
        file.write_all(&BYTES).and_then(|()| file.sync_data()).expect("fdatasync");
        syncs.push(milliseconds(started.elapsed()));
        let started = Instant::now();
        echo_caller.commit(id).await;
        calls.push(milliseconds(started.elapsed()));
    }
    let commit = median(commits);
    let sync = median(syncs);
    let call = median(calls);
    println!("latency of one caller, {SAMPLES} samples, medians:");
    println!("  commit                 {commit:>9.3} ms");
    println!("  write + fdatasync      {sync:>9.3} ms");
    println!("  a call without work    {call:>9.3} ms");
    println!("  ratio                  {:>9.2}", commit / sync);
    println!("  to both together       {:>9.2}", commit / (sync + call));
    vec![
        Figure::new("a lone caller's commit against write + fdatasync", commit / sync, Target::AtMost(1.5)),
        Figure::new("the same against write + fdatasync and a call without work", commit / (sync + call), Target::None),
    ]
}

fn milliseconds(time: Duration) -> f64 {
    time.as_secs_f64() * 1000.0
}
