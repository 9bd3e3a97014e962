//! The crash test of the Iceberg sink.

#[tokio::main]
async fn main() -> std::process::ExitCode {
    ratified_drill::matrix::start_lake("iceberg").await
}
