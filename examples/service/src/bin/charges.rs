//! Charges each order once through an API with idempotency keys, and keeps a table of receipts.

use std::{env, process::ExitCode, time::Duration};

use ratified::prelude::*;
use serde::{Deserialize, Serialize};

#[derive(Deserialize, Serialize)]
struct Order {
    id: i64,
    cents: i64,
}

#[derive(Serialize)]
struct Receipt {
    order_id: i64,
    charge_id: String,
}

async fn charge(request: reqwest::RequestBuilder, order: Order) -> Result<Receipt, BoxError> {
    // The key depends only on the record, so every retry and every restart repeats it.
    let request = request.header("Idempotency-Key", format!("order-{}", order.id)).json(&order);
    let response = request.timeout(Duration::from_secs(30)).send().await.map_err(Cause::temporary)?;
    let status = response.status().as_u16();
    let body = response.text().await.map_err(Cause::temporary)?;
    match status {
        200..300 => Ok(Receipt { order_id: order.id, charge_id: body }),
        402 | 422 => Err(Cause::invalid_record(body).into()),
        408 | 409 | 429 | 500.. => Err(Cause::temporary(format!("HTTP {status}")).into()),
        _ => Err(format!("HTTP {status}: {body}").into()),
    }
}

#[tokio::main]
async fn main() -> anyhow::Result<ExitCode> {
    ratified::install_tls_provider();
    let http = reqwest::Client::new();
    let url = env::var("CHARGES_URL")?;
    let database = Database::new(&env::var("DATABASE_URL")?)?;
    let job = Job::named("charges")
        .source(JsonLinesSource::<Order>::new("orders.jsonl"))
        .map_async(16, move |order| charge(http.post(&url), order))
        .sink(PostgresSink::table(&database, "receipts"))
        .dead_letters(PostgresSink::table(&database, "rejects"))
        .state_in_destination();
    Ok(job.run_cli().await)
}
