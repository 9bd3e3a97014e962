//! Copies input.csv to JSON Lines files in out/, exactly once.

use std::{collections::BTreeMap, process::ExitCode};

use ratified::prelude::*;

#[tokio::main]
async fn main() -> ExitCode {
    let mut job = Job::named("first-job")
        .source(CsvSource::<BTreeMap<String, String>>::new("input.csv"))
        .sink(FileSink::json("out"))
        .dead_letters(FileSink::json("rejects"))
        .state_dir("first-job.state");
    // Optional: a shared coordinator instead of the embedded one.
    if let Ok(url) = std::env::var("RATIFY_URL") {
        job = job.coordinator(url);
    }
    job.run_cli().await
}
