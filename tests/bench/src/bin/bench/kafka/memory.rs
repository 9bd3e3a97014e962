//! How much memory a job takes while it writes five million rows: a process of its own, looked at in each tenth.

use std::{fs, process::Command};

use ratified::{Barrier, CheckpointId, CoordinatorApi, EngineSinkBuilder};
use ratified_kafka::Staging;
use ratified_servers::Kafka;
use ratified_tests::process::Ratifyd;

use super::{
    row, sink,
    table::{Aim, Figure},
};

const ROWS: u64 = 5_000_000;
const ROWS_PER_CHECKPOINT: u64 = 50_000;
const TENTHS: u64 = 10;
const TOPIC: &str = "many";

/// How much more the second half takes than the first.
pub(crate) fn measure(kafka: &Kafka, ratifyd: &Ratifyd) -> Figure {
    kafka.create_topic(TOPIC, 1, &[]);
    let program = std::env::current_exe().expect("this program");
    let output = Command::new(program).args(["kafka-rows", &kafka.brokers(), &ratifyd.url()]).output();
    let output = output.expect("a job runs");
    let told = String::from_utf8_lossy(&output.stdout);
    let tenths: Vec<f64> = told.split_whitespace().map(|kib| kib.parse::<f64>().expect("KiB") / 1024.0).collect();
    assert_eq!(tenths.len() as u64, TENTHS, "{told}{}", String::from_utf8_lossy(&output.stderr));
    println!("memory of a job that writes {ROWS} rows to Kafka, in MiB, after each tenth:");
    println!("  {}", tenths.iter().map(|mib| format!("{mib:.0}")).collect::<Vec<_>>().join(" "));
    let (first, second) = tenths.split_at(tenths.len() / 2);
    let most = |half: &[f64]| half.iter().copied().fold(0.0, f64::max);
    let what = "MiB that the second half of 5,000,000 rows into Kafka takes more than the first";
    Figure::new(what, most(second) - most(first), Aim::AtMost(8.0))
}

/// The job, which prints KiB: what [`measure`] starts.
pub(crate) async fn write_rows(brokers: &str, url: &str) {
    let api = CoordinatorApi::new(url).expect("a client");
    let builder = EngineSinkBuilder::new(sink(brokers, TOPIC, Staging::Topic), api).first_start(true);
    let name = "bench-kafka-memory".parse().expect("a name");
    let mut job = builder.open(name, Some(CheckpointId::new(0)), []).await.expect("it opens");
    let row = row(TOPIC);
    for id in 1..=ROWS {
        job.write(row(id)).await.expect("write");
        if id.is_multiple_of(ROWS_PER_CHECKPOINT) {
            let checkpoint = CheckpointId::new(id / ROWS_PER_CHECKPOINT);
            let _ = job.pre_commit(Barrier::checkpoint(checkpoint)).await.expect("pre_commit");
            job.checkpoint_completed(checkpoint).expect("commit");
        }
        if id.is_multiple_of(ROWS / TENTHS) {
            println!("{}", resident());
        }
    }
    job.flush_commits().await.expect("committed");
    job.close().await.expect("close");
}

fn resident() -> String {
    let status = fs::read_to_string("/proc/self/status").expect("this process");
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).expect("how much memory it takes");
    line.trim_end_matches("kB").trim().to_owned()
}
