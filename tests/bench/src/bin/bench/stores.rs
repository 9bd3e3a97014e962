//! One coordinator on PostgreSQL against one on etcd: rate and peak memory, under the load of 512 callers.

use std::time::{Duration, Instant};

use ratified_servers::{Etcd, Postgres};
use ratified_tests::{config::Config, process::Ratifyd};

use super::{
    callers,
    deployment::{Deployment, ETCD_MEMBERS},
    median,
    report::{self, Figure, Target},
};

/// The number of decisions after which memory is compared.
const WORK: f64 = 100_000.0;
const STEP: Duration = Duration::from_millis(200);

/// The two take turns in every round. Memory is compared after the same number of transactions, since it grows with them.
pub(crate) async fn measure(round: Duration, rounds: u64) -> Vec<Figure> {
    let etcd = Etcd::start(ETCD_MEMBERS);
    let postgres = Postgres::start_with(&[("max_prepared_transactions", "0")]);
    let config = Config::new().with("store", "\"postgres\"").with("postgres_url", format!("{:?}", postgres.url()));
    let on_postgres = Deployment::new(Ratifyd::start(config).await).await;
    let on_etcd = Deployment::start_on_etcd(&etcd).await;
    println!("decisions of one coordinator, on PostgreSQL and on {ETCD_MEMBERS} members of etcd:");
    let postgres_mb = peak_mb_after_fixed_work(&on_postgres).await;
    let etcd_mb = peak_mb_after_fixed_work(&on_etcd).await;
    println!("  peak memory after {WORK} decisions: {postgres_mb:.0} MB on PostgreSQL, {etcd_mb:.0} MB on etcd");
    let mut ratios = Vec::new();
    for number in 1..=rounds.max(1) {
        let postgres_rate = callers::measure_throughput(&on_postgres.callers, round).await;
        let etcd_rate = callers::measure_throughput(&on_etcd.callers, round).await;
        println!("  round {number}: {postgres_rate:>7.0} decisions/s on PostgreSQL, {etcd_rate:>7.0} on etcd");
        ratios.push(postgres_rate / etcd_rate);
    }
    let rate = median(ratios);
    let memory = postgres_mb / etcd_mb;
    let row = |what: &str, ratio: f64| (format!("{what} on PostgreSQL"), "on etcd".to_owned(), format!("{ratio:.2}"));
    report::print_for_docs(&[row("decisions per second", rate), row("peak memory of the coordinator", memory)]);
    vec![
        Figure::new("decisions per second on PostgreSQL against etcd", rate, Target::AtLeast(1.0)),
        Figure::new("peak memory on PostgreSQL against etcd", memory, Target::AtMost(1.0)),
    ]
}

async fn peak_mb_after_fixed_work(site: &Deployment) -> f64 {
    let mut decisions = 0.0;
    while decisions < WORK {
        let began = Instant::now();
        decisions += callers::measure_throughput(&site.callers, STEP).await * began.elapsed().as_secs_f64();
    }
    let status = std::fs::read_to_string(format!("/proc/{}/status", site.node.pid())).expect("it runs");
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.split_whitespace().next());
    peak.and_then(|kib| kib.parse::<f64>().ok()).expect("a peak in KiB") * 1024.0 / 1e6
}
