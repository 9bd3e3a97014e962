//! A Pulsar broker whose data directory can be saved and started again.

use std::{fs, path::Path};

use ratified_servers::Pulsar;
use ratified_tests::process::copy_dir;
use serde_json::json;

use crate::{avro, job::Job};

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
    let names = jobs.iter().map(|job| if reads_avro(job) { "avro" } else { job.name.as_str() });
    for name in names.chain(["input"]) {
        server.create_named_topic(&topic(name), 0);
        // A broker deletes the messages of a topic without subscriptions.
        server.topic_admin("PUT", &topic(name), "/subscription/keep", "");
    }
    server.produce(&topic("input"), MESSAGES_PER_BATCH, rows);
    if jobs.iter().any(reads_avro) {
        produce_avro(server, 1, rows);
    }
}

pub(crate) fn reads_avro(job: &Job) -> bool {
    job.kind() == "pulsar-avro-state"
}

/// Makes this version the schema of the topic `avro`, and writes the rows with it.
pub(crate) fn produce_avro(server: &Pulsar, version: u32, rows: &[String]) {
    let message = |row| json!({"value": json!({"line": row, "document": null}).to_string()});
    let messages: Vec<_> = rows.iter().map(message).collect();
    let schema = json!({"type": "AVRO", "definition": avro::schema(version)});
    server.call(&json!({"command": "produce", "topic": topic("avro"), "schema": schema, "messages": messages}));
    let newest = server.admin("GET", &format!("v2/schemas/{}/schema", topic("avro")), "");
    assert_eq!(newest["version"], version - 1);
}

pub(crate) fn topic(name: &str) -> String {
    format!("public/default/{name}")
}
