//! The programs that `compare-latency` measures: `follow MODE FILE ADDRESS [INTERVAL_MS]`. Each copies a growing JSON
//! Lines file to the table or the topic `events`.

use std::{collections::HashMap, fs::File, io::Read as _, thread, time::Duration};

use anyhow::{Result, bail};
use ratified::{
    TwoPhaseSink,
    job::{JobBuilder, JobSource},
    postgres::tokio_postgres::{self, NoTls},
    prelude::*,
};
use serde::{Deserialize, Serialize};

const INSERT: &str = "WITH moved AS (UPDATE offsets SET position = $1) \
     INSERT INTO events SELECT * FROM unnest($2::int8[], $3::int8[], $4::text[])";

const TOTALS: i64 = 20_000;

#[derive(Debug, Serialize, Deserialize)]
struct Event {
    id: i64,
    written_us: i64,
    note: String,
}

#[tokio::main]
async fn main() -> Result<()> {
    let args: Vec<_> = std::env::args().skip(1).collect();
    let args: Vec<_> = args.iter().map(String::as_str).collect();
    let [mode, file, address, interval @ ..] = &args[..] else { bail!("run this through compare-latency") };
    let interval = interval.first().map(|ms| ms.parse().map(Duration::from_millis)).transpose()?;
    let events = Job::named("follow").source(JsonLinesSource::<Event>::new(file).follow(true));
    let table = || anyhow::Ok(PostgresSink::table(&Database::new(address)?, "events"));
    match *mode {
        "job" => run(events.sink(table()?).dead_letters(FileSink::json("rejects")).state_dir("state"), interval).await,
        "totals" => {
            run(events.stateful(State::version(1), add_to_total).sink(table()?).state_in_destination(), interval).await
        }
        #[cfg(feature = "kafka")]
        "kafka" => {
            run(events.sink(KafkaSink::json(Brokers::new(address)?, "events")).state_in_destination(), interval).await
        }
        "loop" => by_hand(file, address).await,
        _ => bail!("run this through compare-latency"),
    }
}

async fn run(job: JobBuilder<impl JobSource, impl TwoPhaseSink>, interval: Option<Duration>) -> Result<()> {
    println!("{}", interval.into_iter().fold(job, JobBuilder::checkpoint_interval).run().await?);
    Ok(())
}

/// The state has its full size from the first event on.
fn add_to_total(totals: &mut HashMap<String, u64>, event: Event, emit: &mut Vec<Event>) -> Result<(), BoxError> {
    let customer = |id: i64| format!("customer-{}", id % TOTALS);
    if totals.is_empty() {
        totals.extend((0..TOTALS).map(|id| (customer(id), 0)));
    }
    *totals.entry(customer(event.id)).or_default() += event.note.len() as u64;
    emit.push(event);
    Ok(())
}

/// Inserts the new lines and moves an offset in one prepared statement.
async fn by_hand(file: &str, url: &str) -> Result<()> {
    let (client, connection) = tokio_postgres::connect(url, NoTls).await?;
    tokio::spawn(connection);
    let insert = client.prepare(INSERT).await?;
    let mut file = File::open(file)?;
    let mut unread = Vec::new();
    let mut position = 0;
    loop {
        file.read_to_end(&mut unread)?;
        let Some(last) = unread.iter().rposition(|byte| *byte == b'\n') else {
            thread::sleep(Duration::from_micros(100));
            continue;
        };
        let lines: Vec<u8> = unread.drain(..=last).collect();
        position += i64::try_from(lines.len())?;
        let events: Vec<Event> = serde_json::Deserializer::from_slice(&lines).into_iter().collect::<Result<_, _>>()?;
        let ids: Vec<i64> = events.iter().map(|event| event.id).collect();
        let times: Vec<i64> = events.iter().map(|event| event.written_us).collect();
        let notes: Vec<&str> = events.iter().map(|event| event.note.as_str()).collect();
        client.execute(&insert, &[&position, &ids, &times, &notes]).await?;
    }
}
