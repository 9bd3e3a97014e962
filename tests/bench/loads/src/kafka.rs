//! The programs that `compare-kafka-load` runs.
//!
//! `kafka_load fill|load BROKERS TOPIC ROWS COORDINATOR JOB [DATABASE]`

use std::{
    env,
    sync::{Arc, OnceLock},
};

use ratified::{job::StopHandle, prelude::*};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Serialize, Deserialize)]
struct Payment {
    id: u64,
    account: String,
    merchant: String,
    cents: u64,
    currency: String,
    rate: f64,
    approved: bool,
    note: Option<String>,
}

fn payment(id: u64) -> Payment {
    let mixed = id.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 20;
    Payment {
        id,
        account: format!("account-{:08}", mixed % 1_000_003),
        merchant: format!("Merchant {}", mixed % 9973),
        cents: mixed % 50_000,
        currency: if mixed.is_multiple_of(3) { "USD" } else { "EUR" }.to_owned(),
        rate: (mixed % 20_000) as f64 / 10_000.0,
        approved: !mixed.is_multiple_of(50),
        note: mixed.is_multiple_of(4).then(|| format!("invoice {mixed}")),
    }
}

/// Runs a group until it has read all rows.
async fn load(group: KafkaGroup, rows: u64, [name, coordinator, url]: [&str; 3]) -> Result<u64, BoxError> {
    let sink = PostgresSink::table(&Database::new(url)?, "payments");
    let stop = Arc::new(OnceLock::<StopHandle>::new());
    let stopper = stop.clone();
    let job = Job::named(name).source(group.json::<Payment>()).sink(sink).coordinator(coordinator);
    let job = job.on_progress(move |progress| {
        stopper.get().filter(|_| progress.rows_in >= rows).into_iter().for_each(StopHandle::stop)
    });
    stop.get_or_init(|| job.stop_handle());
    Ok(job.run().await?.records_in)
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let args: Vec<_> = env::args().skip(1).collect();
    let [mode, brokers, topic, rows, coordinator, name, url @ ..] = &args[..] else {
        return Err("run this through compare-kafka-load".into());
    };
    let brokers = Brokers::new(brokers)?;
    let rows = rows.parse()?;
    let count = match (mode.as_str(), url.first()) {
        ("load", Some(url)) => load(KafkaGroup::new(brokers, [topic])?, rows, [name, coordinator, url]).await?,
        _ => {
            let sink = KafkaSink::json(brokers, topic);
            let job = Job::named(name).source(MemorySource::new(0..rows)).map(payment);
            job.sink(sink.key(|payment: &Payment| payment.id.to_string()))
                .coordinator(coordinator)
                .run()
                .await?
                .records_in
        }
    };
    if count == rows { Ok(()) } else { Err(format!("{count} records instead of {rows}").into()) }
}
