//! Jobs that use the features of 0.3.0. The argument names a group, which checks its own results.

mod batches;
mod commands;
mod memory;
mod numbers;
mod servers;
mod wrapper;

use std::env;

use ratified::prelude::*;

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let group = env::args().nth(1).unwrap_or_default();
    match group.as_str() {
        "custom" => commands::run().await,
        "postgres" => {
            let url = env::var("DATABASE_URL")?;
            let database = Database::new(&url)?;
            batches::run(&database).await?;
            servers::mirror(&database, &Database::new(&url.replace("/postgres?", "/mirror?"))?).await
        }
        "pulsar" => servers::pulsar().await,
        "avro" => servers::avro_to_delta().await,
        other => Err(format!("unknown group {other:?}").into()),
    }
}
