//! Programs that use the features of 0.4.0. The argument names a group.

mod brokers;
mod local;
mod postgres;

use std::env;

use ratified::prelude::*;

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let group = env::args().nth(1).unwrap_or_default();
    match group.as_str() {
        "local" => local::run().await,
        "postgres" => postgres::run(&env::var("DATABASE_URL")?).await,
        "pulsar" => brokers::pulsar().await,
        "kafka" => brokers::kafka(),
        other => Err(format!("unknown group {other:?}").into()),
    }
}
