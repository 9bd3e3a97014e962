//! The programs that `compare-latency` measures: `follow job|loop FILE DATABASE_URL [INTERVAL_MS]`. Both copy a growing
//! JSON Lines file to the table `events`.

use std::{fs::File, io::Read as _, thread, time::Duration};

use anyhow::{Result, bail};
use ratified::{
    postgres::tokio_postgres::{self, NoTls},
    prelude::*,
};
use serde::{Deserialize, Serialize};

const INSERT: &str = "WITH moved AS (UPDATE offsets SET position = $1) \
     INSERT INTO events SELECT * FROM unnest($2::int8[], $3::int8[], $4::text[])";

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
    match args[..] {
        ["job", file, url] => job(file, url, None).await,
        ["job", file, url, interval] => job(file, url, Some(Duration::from_millis(interval.parse()?))).await,
        ["loop", file, url] => by_hand(file, url).await,
        _ => bail!("run this through compare-latency"),
    }
}

async fn job(file: &str, url: &str, interval: Option<Duration>) -> Result<()> {
    let mut job = Job::named("follow")
        .source(JsonLinesSource::<Event>::new(file).follow(true))
        .sink(PostgresSink::table(&Database::new(url)?, "events"))
        .dead_letters(FileSink::json("rejects"))
        .state_dir("state");
    if let Some(interval) = interval {
        job = job.checkpoint_interval(interval);
    }
    println!("{}", job.run().await?);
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
