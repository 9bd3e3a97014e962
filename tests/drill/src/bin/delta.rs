//! The crash test of the Delta Lake sink.

#[tokio::main]
async fn main() -> std::process::ExitCode {
    ratified_drill::matrix::start_lake("delta").await
}
