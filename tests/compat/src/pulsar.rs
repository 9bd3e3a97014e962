//! A Pulsar broker whose data directory can be saved and started again.

use std::{fs, path::Path};

use ratified_servers::Pulsar;
use ratified_tests::process::copy_dir;

use crate::job::Job;

/// A restored bookie takes its port from the id in its data, so port 0 lets it choose a free one.
const SETTINGS: [&str; 1] = ["bookieId=127.0.0.1:0"];
/// Transactions then end inside a batch.
const MESSAGES_PER_BATCH: usize = 3;

pub(crate) fn start() -> Pulsar {
    Pulsar::start(&SETTINGS)
}

pub(crate) fn load(path: &Path) -> Pulsar {
    Pulsar::start_from(path, &SETTINGS)
}

pub(crate) fn save(server: &mut Pulsar, path: &Path) {
    server.kill(0);
    copy_dir(&server.dir().join("data"), path);
    // RocksDB's text logs describe the machine.
    for file in crate::job::files(path).iter().filter(|file| file.ends_with("LOG")) {
        fs::remove_file(file).unwrap();
    }
}

/// Creates the input, and an output for each job.
pub(crate) fn set_up(server: &Pulsar, jobs: &[Job], rows: &[String]) {
    for name in jobs.iter().map(|job| job.name.as_str()).chain(["input"]) {
        server.create_named_topic(&topic(name), 0);
        // A broker deletes the messages of a topic without subscriptions.
        server.topic_admin("PUT", &topic(name), "/subscription/keep", "");
    }
    server.produce(&topic("input"), MESSAGES_PER_BATCH, rows);
}

pub(crate) fn topic(name: &str) -> String {
    format!("public/default/{name}")
}
