//! Runs `drill-cluster`: real coordinators on a real etcd must keep jobs exactly-once through more than 200 faults.
//!
//! The program injects faults into a cluster while jobs write, and prints a report. `numbers(report, label)` returns
//! the numbers in the report's row with that label.
#![allow(clippy::unwrap_used, reason = "test code")]

use std::thread;

use ratified_servers::program::{numbers, run, text};

const PROGRAM: &str = env!("CARGO_BIN_EXE_drill-cluster");

/// The faults that end quickly, by their command-line names. A "node" is a coordinator, and the "leader" is etcd's.
///
/// - `killed`, `ended`, `stopped`: the process gets SIGKILL, SIGTERM or SIGSTOP, respectively.
/// - `answers-lost`: etcd's responses to a coordinator are lost.
/// - `unheard-by-others`: a coordinator's responses to its peers are delayed.
/// - `deaf-to-others`: its peers' requests to it are delayed.
const SHORT_FAULTS: &str = "node-killed,node-ended,leader-killed,leader-stopped,lease-revoked,\
    clock-jumped,answers-lost,unheard-by-others,deaf-to-others,cut-off-from-others";
/// The faults that take longer.
///
/// - `disk-lost`: an etcd member loses its disk, and joins as a new member.
/// - `deaf-to-etcd`: etcd's responses to a coordinator are delayed.
/// - `unheard-by-etcd`: a coordinator's requests to etcd are delayed.
/// - `token-expired`, `token-revoked`: the authentication tokens for etcd become invalid.
const LONG_FAULTS: &str = "node-stopped,all-restarted,disk-lost,etcd-full,etcd-compacted,\
    deaf-to-etcd,unheard-by-etcd,cut-off-from-etcd,token-expired,token-revoked";
/// The number of clusters that run in parallel, since most of a fault's time is spent waiting.
const CLUSTERS: u64 = 5;
const FAULTS_PER_CLUSTER: u64 = 40;

/// Injects `faults` faults into one cluster, each of `kinds` equally often, and checks the report. `security` is
/// `["--secure"]` to run etcd with authentication and TLS, and is otherwise empty.
fn assert_survives(seed: u64, faults: u64, kinds: &str, security: &[&str]) {
    let dir = tempfile::tempdir().unwrap();
    let faults_text = faults.to_string();
    let seed = seed.to_string();
    // Run one job, which pauses for 1000 ms (`--pace`) between commits.
    let light_load = ["--jobs", "1", "--pace", "1000", "--seed", &seed];
    let output =
        run(PROGRAM, dir.path(), &[&["--faults", &faults_text, "--kinds", kinds], &light_load[..], security].concat());
    let report = text(&output);
    assert_eq!(output.status.code(), Some(0), "{report}");
    assert_eq!(numbers(&report, "faults survived"), [faults], "{report}");
    assert_eq!((numbers(&report, "lost"), numbers(&report, "duplicated")), (vec![0], vec![0]), "{report}");
    // The jobs reject one input record in a hundred, and store it separately as a *dead letter*. A count above zero
    // shows that the run has also tested those.
    assert!(numbers(&report, "dead letters").iter().any(|count| *count > 0), "{report}");
    // A job "reopens" when it restarts itself after an error. The SDK's retries must hide every fault from it.
    assert_eq!(numbers(&report, "reopens of the jobs"), [0], "a failover must not interrupt a job: {report}");
    // The report states its overall result.
    assert!(report.contains("exactly once; "), "{report}");
    // The report must have the median failover latency. That line also says whether etcd ran with authentication and
    // TLS, which shows that `--secure` took effect.
    let failover = report.lines().find(|line| line.starts_with("failover p50 ")).unwrap();
    assert_eq!(failover.contains("with authentication and TLS"), !security.is_empty(), "{report}");
    println!("{failover}");
}

#[test]
fn slow_jobs_write_each_record_once_while_processes_links_and_clocks_fail() {
    thread::scope(|scope| {
        for seed in 1..=CLUSTERS {
            // Only one cluster uses TLS and authentication, for two reasons. They double the CPU time. They also weaken
            // the fault `answers-lost`: the TCP proxy that injects it cannot see which encrypted request is a write, so
            // it drops an arbitrary response instead of the response to a write.
            let security: &[_] = if seed == 1 { &["--secure"] } else { &[] };
            scope.spawn(move || assert_survives(seed, FAULTS_PER_CLUSTER, SHORT_FAULTS, security));
        }
    });
}

#[test]
fn slow_jobs_write_each_record_once_while_etcd_is_lost_full_or_cut_off_and_tokens_expire() {
    // Random seed 6, and ten faults: one of each kind.
    assert_survives(6, 10, LONG_FAULTS, &["--secure"]);
}
