//! The drill of a cluster: real coordinators over a real etcd, under jobs and more than 200 faults.
#![allow(clippy::unwrap_used, reason = "test code")]

use std::thread;

use ratified_servers::program::{numbers, run, text};

const DRILL: &str = env!("CARGO_BIN_EXE_drill-cluster");

/// Those that end soon, of each family: processes, leases, clocks, members of etcd, and links.
const SHORT: &str = "node-killed,node-ended,leader-killed,leader-stopped,lease-revoked,clock-jumped,answers-lost,\
                     unheard-by-others,deaf-to-others,cut-off-from-others";
/// The others.
const LONG: &str = "node-stopped,all-restarted,disk-lost,etcd-full,etcd-compacted,deaf-to-etcd,unheard-by-etcd,cut-off-from-etcd,\
                    token-expired,token-revoked";
/// So many clusters side by side: most of a fault is waiting.
const CLUSTERS: u64 = 5;
const FAULTS: u64 = 40;

/// A cluster under so many faults of these kinds, each as often as the others.
fn survives(seed: u64, faults: u64, kinds: &str, security: &[&str]) {
    let dir = tempfile::tempdir().unwrap();
    let (faults_text, seed) = (faults.to_string(), seed.to_string());
    let patient = ["--jobs", "1", "--pace", "1000", "--seed", &seed];
    let output =
        run(DRILL, dir.path(), &[&["--faults", &faults_text, "--kinds", kinds], &patient[..], security].concat());
    let told = text(&output);
    assert_eq!(output.status.code(), Some(0), "{told}");
    assert_eq!(numbers(&told, "faults survived"), [faults], "{told}");
    assert_eq!((numbers(&told, "lost"), numbers(&told, "duplicated")), (vec![0], vec![0]), "{told}");
    assert!(numbers(&told, "dead letters").iter().any(|count| *count > 0), "{told}");
    assert_eq!(numbers(&told, "reopens of the jobs"), [0], "a failover must not interrupt a job: {told}");
    assert!(told.contains("exactly once; "), "{told}");
    let failover = told.lines().find(|line| line.starts_with("failover p50 ")).unwrap();
    assert_eq!(failover.contains("with authentication and TLS"), !security.is_empty(), "{told}");
    println!("{failover}");
}

#[test]
fn slow_jobs_write_each_record_once_while_processes_links_and_clocks_fail() {
    thread::scope(|scope| {
        for seed in 1..=CLUSTERS {
            // TLS and logins double the CPU time, and hide from the proxy which responses belong to writes.
            let security: &[_] = if seed == 1 { &["--secure"] } else { &[] };
            scope.spawn(move || survives(seed, FAULTS, SHORT, security));
        }
    });
}

#[test]
fn slow_jobs_write_each_record_once_while_etcd_is_lost_full_or_cut_off_and_tokens_expire() {
    survives(6, 10, LONG, &["--secure"]);
}
