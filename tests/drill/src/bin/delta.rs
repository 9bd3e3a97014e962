//! The crash test of the Delta Lake sink.
//!
//! 1. Append rows to a table, while another writer appends to it too.
//! 2. Kill the job and its coordinator, lose responses, and compact the table between restarts.
//! 3. Check every row with independent readers.
//!
//! This program only passes its options to the test in `tests/crash/tests/matrix/drills/lake.rs`.

#[tokio::main]
async fn main() -> std::process::ExitCode {
    ratified_drill::matrix::start_lake("delta").await
}
