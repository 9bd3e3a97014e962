//! How long one caller waits for a commit, next to what one write and fdatasync takes on the same disk, and to a call that does
//! nothing.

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
/// About what one commit writes to the log.
const BYTES: [u8; 512] = [7; 512];

/// Median latencies, one sample of each after the other.
pub(crate) async fn measure(ratifyd: &Ratifyd) -> Vec<Figure> {
    let api = CoordinatorApi::new(&ratifyd.url()).expect("a client");
    let caller = Caller::new(&api, "bench-latency".to_owned()).await;
    let echo = EchoServer::start();
    let echoing = Caller::new(&connect(&echo.url().await, false), "bench-latency".to_owned()).await;
    // Beside the store, not in it.
    let mut file = File::create(ratifyd.data_dir().with_extension("fdatasync")).expect("a file beside the store");
    let (mut commits, mut syncs, mut calls) = (Vec::new(), Vec::new(), Vec::new());
    for _ in 0..SAMPLES {
        let id = new_id();
        caller.begin(id, BeginRequest::default()).await;
        caller.prepare(id).await;
        let began = Instant::now();
        caller.commit(id).await;
        commits.push(milliseconds(began.elapsed()));
        let began = Instant::now();
        file.write_all(&BYTES).and_then(|()| file.sync_data()).expect("fdatasync");
        syncs.push(milliseconds(began.elapsed()));
        let began = Instant::now();
        echoing.commit(id).await;
        calls.push(milliseconds(began.elapsed()));
    }
    let (commit, sync, call) = (median(commits), median(syncs), median(calls));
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
