//! Compares a coordinator on PostgreSQL with one on etcd: their throughput and peak memory, each under 512 clients.
//!
//! The report calls a committed transaction a "decision".

use std::time::{Duration, Instant};

use ratified_servers::{Etcd, Postgres};
use ratified_tests::{config::Config, process::Ratifyd};

use super::{
    callers,
    deployment::{Deployment, ETCD_MEMBERS},
    median,
    report::{self, Figure, Target},
};

/// The number of transactions after which memory is compared.
const MEMORY_TRANSACTIONS: f64 = 100_000.0;
/// How long the load runs between two checks of that number.
const STEP: Duration = Duration::from_millis(200);

/// Measures both coordinators in turn in every round. Memory grows with the number of transactions, so it is compared
/// first, after the same number on each.
pub(crate) async fn measure(round_time: Duration, rounds: u64) -> Vec<Figure> {
    let etcd = Etcd::start(ETCD_MEMBERS);
    let postgres = Postgres::start_with(&[("max_prepared_transactions", "0")]);
    let config = Config::new().with("store", "\"postgres\"").with("postgres_url", format!("{:?}", postgres.url()));
    let on_postgres = Deployment::new(Ratifyd::start(config).await).await;
    let on_etcd = Deployment::start_on_etcd(&etcd).await;
    println!("decisions of one coordinator, on PostgreSQL and on {ETCD_MEMBERS} members of etcd:");
    let postgres_mb = peak_mb_after_fixed_work(&on_postgres).await;
    let etcd_mb = peak_mb_after_fixed_work(&on_etcd).await;
    println!(
        "  peak memory after {MEMORY_TRANSACTIONS} decisions: {postgres_mb:.0} MB on PostgreSQL, {etcd_mb:.0} MB on \
         etcd"
    );
    let mut ratios = Vec::new();
    for number in 1..=rounds.max(1) {
        let postgres_rate = callers::measure_throughput(&on_postgres.callers, round_time).await;
        let etcd_rate = callers::measure_throughput(&on_etcd.callers, round_time).await;
        println!("  round {number}: {postgres_rate:>7.0} decisions/s on PostgreSQL, {etcd_rate:>7.0} on etcd");
        ratios.push(postgres_rate / etcd_rate);
    }
    let rate = median(ratios);
    let memory = postgres_mb / etcd_mb;
    let row = |label: &str, ratio: f64| (format!("{label} on PostgreSQL"), "on etcd".to_owned(), format!("{ratio:.2}"));
    report::print_for_docs(&[row("decisions per second", rate), row("peak memory of the coordinator", memory)]);
    vec![
        Figure::new("decisions per second on PostgreSQL against etcd", rate, Target::AtLeast(1.0)),
        Figure::new("peak memory on PostgreSQL against etcd", memory, Target::AtMost(1.0)),
    ]
}

/// Runs about [`MEMORY_TRANSACTIONS`] transactions, and returns the coordinator's peak resident memory in MB.
async fn peak_mb_after_fixed_work(deployment: &Deployment) -> f64 {
    let mut transactions = 0.0;
    while transactions < MEMORY_TRANSACTIONS {
        let started = Instant::now();
        transactions += callers::measure_throughput(&deployment.callers, STEP).await * started.elapsed().as_secs_f64();
    }
    let status =
        std::fs::read_to_string(format!("/proc/{}/status", deployment.node.pid())).expect("the coordinator has exited");
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.split_whitespace().next());
    peak.and_then(|kib| kib.parse::<f64>().ok()).expect("a peak in KiB") * 1024.0 / 1e6
}
