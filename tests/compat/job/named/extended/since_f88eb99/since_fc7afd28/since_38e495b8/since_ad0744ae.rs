//! The programs that store the formats which release ad0744ae added.

mod since_97c6e4c1;

use std::{env, future::pending, time::Duration};

use futures_util::{StreamExt as _, stream};
// The parent module needs it too, and release 38e495b8 has another name for it.
pub(super) use ratified::prelude::SqlSink;
use ratified::{
    Client, TxnError,
    job::{Command, CommandOptions, JobState, Page},
    prelude::*,
};
use sqlx::{PgPool, postgres::PgConnectOptions};

use crate::{
    batch, coordinator, files, is_first_start, name,
    named::{
        configure,
        extended::{launch, since_f88eb99::without_disk},
        finish, identifier, is_diskless, lines, rows_of, schedule,
    },
    paths::CauseExt as _,
    rows, variable,
};

pub(super) async fn run(case: &str) {
    match case {
        "seen" => finish(rows_of(overlapping_pages(), String::clone).sink(files())).await,
        "stream" => follow_feed().await,
        "paused" | "resumed" => park().await,
        "direct-sqlx-tenant" => insert("tenant,public").await,
        "direct-sqlx-clean" | "direct-sqlx-moved" => insert(env::var("SCHEMA").as_deref().unwrap_or("public")).await,
        "standby-client" => standby_client().await.unwrap_or_else(|error| panic!("{error}")),
        other => since_97c6e4c1::run(other).await,
    }
}

/// The rows of one transaction, and the number of the next page.
fn page(number: usize) -> (Vec<String>, Option<usize>) {
    let rows = rows();
    let mut pages = rows.chunks(batch()).skip(number);
    (pages.next().unwrap().to_vec(), pages.next().map(|_| number + 1))
}

/// Each page repeats the first row of the input, which only the stored ids identify.
fn overlapping_pages() -> PagedSource<String, usize> {
    let source = PagedSource::new(async |cursor: Option<usize>| {
        let (mut records, next) = page(cursor.unwrap_or(0));
        records.insert(1, rows().remove(0));
        Ok(Page::new(records, next))
    });
    source.skip_seen(String::clone)
}

/// A connection repeats the page of its cursor, which must match the stored digest.
fn inclusive_feed() -> StreamSource<String, usize> {
    StreamSource::new(async |cursor: Option<usize>| {
        let numbers = cursor.unwrap_or(0)..rows().len().div_ceil(batch());
        let pages = numbers.map(|number| Ok::<_, Cause>(Page::new(page(number).0, number)));
        Ok(stream::iter(pages).chain(stream::pending()))
    })
}

async fn follow_feed() {
    let mut job = configure(rows_of(inclusive_feed(), String::clone).sink(files()));
    if !is_first_start() {
        // The feed never ends, and its last page may be too short to fill a transaction.
        job = job.checkpoint_interval(Duration::from_millis(100));
    }
    launch(job).await;
}

/// The first start parks at the third page. A paused job fails with its state instead of waiting.
async fn park() {
    let source = PagedSource::new(async |cursor: Option<usize>| {
        if is_first_start() && cursor == Some(2) {
            return Err(Cause::new("the login has expired").after_commit());
        }
        let (records, next) = page(cursor.unwrap_or(0));
        Ok(Page::new(records, next))
    });
    let job = configure(rows_of(source, String::clone).sink(files()));
    let job = job.park_on_error(true).standby_timeout(Duration::from_secs(2)).with_commands();
    let job = if is_diskless() { without_disk(job) } else { job.coordinator_api(coordinator()) };
    if let Ok(command) = env::var("COMMAND") {
        let command = match command.as_str() {
            "pause" => Command::Pause,
            "resume" => Command::Resume,
            "status" => Command::Status,
            other => panic!("unknown COMMAND {other}"),
        };
        let report = job.execute(command, CommandOptions::default().force(true).reason("fixture")).await.unwrap();
        println!("{report}");
        return;
    }
    let health = job.health();
    tokio::select! {
        biased;
        result = job.run() => drop(result.unwrap()),
        state = health.wait_for(|state| matches!(state, JobState::Paused(_))) => panic!("{state}"),
    }
}

async fn insert(search_path: &str) {
    let options: PgConnectOptions = variable("SERVER").parse().unwrap();
    let pool = PgPool::connect_with(options.options([("search_path", search_path)])).await.unwrap();
    let sink = SqlSink::each(&pool, "output", |db, row: &String| {
        Box::pin(async move {
            sqlx::query("INSERT INTO output (job, line) VALUES ($1, $2)").bind(name()).bind(row).execute(db).await?;
            Ok(())
        })
    });
    let letters = SqlSink::dead_letters(&pool, &format!("public.{}", identifier()));
    launch(schedule(lines().sink(sink).dead_letters(letters))).await;
}

/// Executes one step of `src/client.rs`.
async fn standby_client() -> Result<(), TxnError> {
    let step = variable("COMMAND");
    // No test waits for an hour, so `close` succeeds only on a client that is marked as free.
    let timeout = Duration::from_secs(if step == "close" { 3600 } else { 1 });
    let options = Client::named(name()).coordinator(variable("COORDINATOR")).pending_dir("pending");
    let client = options.standby(true).standby_timeout(timeout).open().await?;
    assert!(client.recover().await?.is_empty());
    match step.as_str() {
        "beat" => pending().await,
        "close" | "take-over" => client.close().await,
        other => panic!("unknown COMMAND {other}"),
    }
}
