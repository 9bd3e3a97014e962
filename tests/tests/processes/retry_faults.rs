//! Runs jobs through a proxy that loses, repeats, delays and corrupts requests and responses. The SDK's retries must
//! find the true outcome of every transaction, and write every record once.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, clippy::panic, reason = "a failure here is a failed test")]

use ratified_crash::{
    check::check_exactly_once,
    job::{Api, JobSpec, Workload},
};
use ratified_tests::{
    config::Config,
    process::Ratifyd,
    proxy::{Fault, FaultProxy, Policy, seeded},
    tally,
};
use serde_json::json;

/// Runs a job through a proxy with this fault policy, and checks its output and its transactions. Returns the proxy,
/// which has counted the faults.
async fn run(api: Api, policy: Policy) -> FaultProxy {
    let ratifyd = Ratifyd::start(Config::new()).await;
    let proxy = FaultProxy::start(ratifyd.address(), policy);
    let dir = tempfile::tempdir().unwrap();
    let job = JobSpec { records: 40, ..JobSpec::new("", api, proxy.url(), dir.path(), "pipeline") };
    Workload::in_process(job.clone()).run_files().await.unwrap();
    check_exactly_once(&job.out(), job.records).unwrap();
    // A late duplicate may still be in flight, but it cannot change a decided outcome.
    let raw = ratifyd.raw();
    let unfinished = raw.get("/v1/txns").await.ok(200);
    assert_eq!(unfinished["items"], json!([]), "a transaction is unfinished");
    let committed = raw.get("/v1/txns?state=COMMITTED").await.ok(200);
    assert_eq!(committed["items"].as_array().unwrap().len(), 4);
    assert_eq!(raw.get("/v1/txns?state=ABORTED").await.ok(200)["items"], json!([]));
    proxy
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn jobs_write_every_record_once_under_mixed_network_faults() {
    let mut injected = std::collections::BTreeMap::<Fault, u64>::new();
    for seed in 1..=12 {
        let api = if seed % 2 == 0 { Api::Named } else { Api::Engine };
        tally::seed(&format!("mixed network faults, {api:?}"), seed);
        let proxy = run(api, seeded(seed, 35)).await;
        for (fault, count) in proxy.injected() {
            *injected.entry(fault).or_default() += count;
        }
    }
    println!("injected: {injected:?}");
    for fault in Fault::ALL {
        assert!(
            injected.get(&fault).is_some_and(|count| *count >= 2),
            "{fault:?} was injected too rarely: {injected:?}"
        );
    }
}
