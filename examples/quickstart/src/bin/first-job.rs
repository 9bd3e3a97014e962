//! Copies input.csv to JSON Lines files in out/, exactly once.

use std::collections::BTreeMap;

use ratified::prelude::*;

#[tokio::main]
async fn main() -> Result<(), RunError> {
    let mut job = Job::named("first-job")
        .source(CsvSource::<BTreeMap<String, String>>::new("input.csv"))
        .sink(FileSink::json("out"))
        .dead_letters(FileSink::json("rejects"))
        .state_dir("first-job.state");
    if let Ok(url) = std::env::var("RATIFY_URL") {
        job = job.coordinator(url);
    }
    println!("{}", job.run().await?);
    Ok(())
}
