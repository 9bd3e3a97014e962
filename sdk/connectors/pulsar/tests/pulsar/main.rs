//! The sink and the source against real brokers. Apache's Java client is the independent producer and reader.
//!
//! Tests whose names start with `slow_` have brokers of their own, and run in the campaign.
#![allow(clippy::unwrap_used, clippy::indexing_slicing, clippy::panic, reason = "a failure here is a failed test")]

mod costs;
mod documents;
mod dropped;
mod failures;
mod moves;
mod operations;
mod proxy;
mod schemas;
mod security;
mod sink;
mod source;

use std::path::Path;

use ratified::{
    direct::Direct,
    job::{JobBuilder, JobSource},
    prelude::*,
};
use ratified_servers::Pulsar as Broker;

fn connect(broker: &Broker) -> Pulsar {
    Pulsar::new(&broker.url(), &broker.admin_url()).unwrap()
}

/// A job that writes these records, with its state and dead letters in a directory.
fn write<R>(
    records: Vec<R>,
    sink: PulsarSink<R>,
    dir: &Path,
) -> JobBuilder<impl JobSource + use<R>, Direct<PulsarSink<R>>>
where
    R: Clone + std::fmt::Debug + Send + Sync + 'static,
{
    let job = Job::named("writer").source(MemorySource::new(records)).sink(sink);
    job.dead_letters(FileSink::json(dir.join("rejects"))).state_dir(dir.join("state"))
}

fn numbers(broker: &Broker, topic: &str) -> Vec<u64> {
    let mut numbers: Vec<_> = broker.values(topic).iter().map(|value| value.parse().unwrap()).collect();
    numbers.sort_unstable();
    numbers
}

/// The JSON lines of the published files in a directory.
fn lines(dir: &Path) -> Vec<serde_json::Value> {
    let mut files: Vec<_> = std::fs::read_dir(dir).into_iter().flatten().map(|entry| entry.unwrap().path()).collect();
    files.retain(|file| file.extension().is_some_and(|extension| extension == "jsonl"));
    files.sort();
    let text: String = files.iter().map(|file| std::fs::read_to_string(file).unwrap()).collect();
    text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}
