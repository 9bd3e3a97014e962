//! The programs that `compare-sqlx` measures. Each adds payments to the table `balances`. The arguments are
//! `DRIVER URL INPUT each|batch MODE`.
//!
//! | Input | Mode | Runs |
//! |---|---|---|
//! | A JSON Lines file | `job` | A job, which prints its commits and handler calls |
//! | | `follow` | The same job on a growing file |
//! | | `per-input` | The same job with a transaction per input |
//! | | `checked` | The same job, whose batch handler names overdrafts as its rejects |
//! | | `loop RECORDS_PER_COMMIT RECORDS_PER_CALL` | A hand-written loop |
//! | | `checked-loop RECORDS_PER_COMMIT RECORDS_PER_CALL` | A loop that writes dead letters. See `letters.rs` |
//! | A WebSocket | `feed-job` | A job |
//! | | `feed-prompt` | A job with an interval of 1 ms |
//! | | `feed-loop` | A hand-written loop that commits the messages that are ready |

mod drivers;
mod letters;

use std::{
    fs::File,
    io::{BufRead as _, BufReader},
    iter, slice,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use deadpool_postgres::tokio_postgres::NoTls;
use futures_util::{StreamExt as _, TryStreamExt as _};
use ratified::{
    job::{JobBuilder, JobSource, Page},
    prelude::*,
    sinks::sql::TokioPostgres,
};
use serde::{Deserialize, Serialize};
use tokio_tungstenite::connect_async;

use self::{
    drivers::Statements,
    letters::{Sizes, checked_loop, naming_sink},
};

const USAGE: &str = "run this through compare-sqlx";
const END_OF_FEED: &str = "the feed has closed";
const MAX_READY_MESSAGES: usize = 5000;

static HANDLER_CALLS: AtomicU64 = AtomicU64::new(0);

#[derive(Clone, Serialize, Deserialize)]
struct Payment {
    id: i64,
    account: i64,
    cents: i64,
    currency: String,
    paid_at_ms: i64,
    reference: String,
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let args: Vec<_> = std::env::args().skip(1).collect();
    let args: Vec<_> = args.iter().map(String::as_str).collect();
    match args.as_slice() {
        ["mariadb", url, rest @ ..] => run(&sqlx::MySqlPool::connect(url).await?, rest).await,
        ["postgres", url, input, handler, "checked-loop", per_commit, per_call] => {
            let sizes = Sizes { per_commit: per_commit.parse()?, per_call: per_call.parse()? };
            checked_loop(&sqlx::PgPool::connect(url).await?, input, *handler == "batch", sizes).await
        }
        ["postgres", url, input, "batch", "checked"] => {
            let pool = sqlx::PgPool::connect(url).await?;
            let summary = job(&pool, JsonLinesSource::new(input), naming_sink(&pool)).run().await?;
            println!("{} {}", summary.commits, HANDLER_CALLS.load(Relaxed));
            Ok(())
        }
        ["postgres", url, rest @ ..] => run(&sqlx::PgPool::connect(url).await?, rest).await,
        ["sqlx08", url, rest @ ..] => run(&sqlx08::PgPool::connect(url).await?, rest).await,
        ["deadpool", url, rest @ ..] => {
            let manager = deadpool_postgres::Manager::new(url.parse()?, NoTls);
            run(&deadpool_postgres::Pool::builder(manager).build()?, rest).await
        }
        ["tokio-postgres", url, rest @ ..] => {
            run(&TokioPostgres::new(url.parse()?, |config| async move { config.connect(NoTls).await }), rest).await
        }
        _ => Err(USAGE.into()),
    }
}

async fn run<D: Statements>(pool: &D, args: &[&str]) -> Result<(), BoxError> {
    let [input, handler, mode @ ..] = args else { return Err(USAGE.into()) };
    let is_batch = *handler == "batch";
    let sink = sink(pool, is_batch).transaction_per_input(mode == ["per-input"]);
    let result = match mode {
        ["job" | "per-input" | "follow"] => {
            job(pool, JsonLinesSource::new(input).follow(mode == ["follow"]), sink).run().await
        }
        ["feed-job"] => job(pool, feed(input), sink).run().await,
        ["feed-prompt"] => job(pool, feed(input), sink).checkpoint_interval(Duration::from_millis(1)).run().await,
        ["loop", per_commit, per_call] => return file_loop(pool, input, per_commit.parse()?, per_call.parse()?).await,
        ["feed-loop"] => return feed_loop(pool, input, is_batch).await,
        _ => return Err(USAGE.into()),
    };
    match result {
        Err(error) if error.to_string().contains(END_OF_FEED) => {}
        result => println!("{} {}", result?.commits, HANDLER_CALLS.load(Relaxed)),
    }
    Ok(())
}

fn sink<D: Statements>(pool: &D, is_batch: bool) -> SqlSink<D, Payment> {
    if is_batch {
        SqlSink::batch(pool, "balances", |db, payments: &[Payment]| {
            HANDLER_CALLS.fetch_add(1, Relaxed);
            D::add(db, payments)
        })
    } else {
        SqlSink::each(pool, "balances", |db, payment: &Payment| {
            HANDLER_CALLS.fetch_add(1, Relaxed);
            D::add(db, slice::from_ref(payment))
        })
    }
}

fn job<D: Statements, J: JobSource<Value = Payment>>(
    pool: &D,
    source: J,
    sink: SqlSink<D, Payment>,
) -> JobBuilder<J, Direct<SqlSink<D, Payment>>> {
    Job::named("payments")
        .source(source)
        .sink(sink)
        .dead_letters(SqlSink::dead_letters(pool, "rejects"))
        .require_position(false)
        .state_in_destination()
}

/// The server accepts one connection, so the cursor is not needed.
fn feed(url: &str) -> StreamSource<Payment, i64> {
    let url = url.to_owned();
    StreamSource::new(move |_| {
        let connecting = connect_async(url.clone());
        async move {
            Ok(connecting.await.map_err(Cause::new)?.0.map(|message| {
                let message = message.map_err(Cause::new)?;
                if message.is_close() {
                    return Err(Cause::new(END_OF_FEED));
                }
                let payment: Payment = serde_json::from_slice(&message.into_data()).map_err(Cause::new)?;
                let cursor = payment.id;
                Ok(Page::new(vec![payment], cursor))
            }))
        }
    })
}

async fn feed_loop(pool: &impl Statements, url: &str, is_batch: bool) -> Result<(), BoxError> {
    let messages = connect_async(url).await?.0.try_take_while(|message| std::future::ready(Ok(!message.is_close())));
    let mut chunks = messages.try_ready_chunks(MAX_READY_MESSAGES);
    while let Some(ready) = chunks.try_next().await? {
        let calls = ready.chunks(if is_batch { MAX_READY_MESSAGES } else { 1 }).map(|messages| {
            let payments = messages.iter().map(|message| Ok(serde_json::from_str(message.to_text()?)?));
            let payments = payments.collect::<Result<Vec<Payment>, BoxError>>()?;
            let offset = payments.last().map_or(0, |payment| payment.id);
            Ok((payments, offset))
        });
        pool.by_hand(calls).await?;
    }
    Ok(())
}

async fn file_loop(pool: &impl Statements, file: &str, per_commit: usize, per_call: usize) -> Result<(), BoxError> {
    let mut lines = BufReader::new(File::open(file)?).lines().peekable();
    let mut offset = 0;
    while lines.peek().is_some() {
        let mut lines = lines.by_ref().take(per_commit);
        let mut next_call = || {
            let mut payments = Vec::with_capacity(per_call);
            for line in lines.by_ref().take(per_call) {
                let line = line?;
                offset += i64::try_from(line.len())? + 1;
                payments.push(serde_json::from_str(&line)?);
            }
            Ok((!payments.is_empty()).then_some((payments, offset)))
        };
        pool.by_hand(iter::from_fn(|| next_call().transpose())).await?;
    }
    Ok(())
}
