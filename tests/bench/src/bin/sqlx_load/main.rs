//! The programs that `compare-sqlx` measures. The arguments are `DRIVER URL INPUT WRITER MODE`.
//!
//! The input is a JSON Lines file, `kafka://BROKERS/TOPIC` or a WebSocket's URL. The writers `each` and `batch` add
//! payments to the table `balances`, and `table` inserts them into `payments`.
//!
//! | Mode | Runs |
//! |---|---|
//! | `job` | A job, up to the end of its input |
//! | `per-input` | The same job with a transaction per input |
//! | `checked` | The same job, whose batch handler names overdrafts as its rejects |
//! | `follow` | The same job on a growing input |
//! | `loop RECORDS_PER_COMMIT RECORDS_PER_CALL` | A hand-written loop |
//! | `checked-loop RECORDS_PER_COMMIT RECORDS_PER_CALL` | A loop that writes dead letters. See `letters.rs` |
//! | `follow-loop` | A loop that commits the records that are ready |
//!
//! A job has default settings, unless the variables `BENCH_STATE_DIR`, `BENCH_COORDINATOR` or `BENCH_INTERVAL_MS` are
//! set.

mod drivers;
mod input;
mod letters;
mod loops;
mod work;

use std::{env, slice, time::Duration};

use deadpool_postgres::tokio_postgres::NoTls;
use futures_util::StreamExt as _;
use ratified::{
    TwoPhaseSink,
    job::{JobBuilder, JobSource, Page},
    prelude::*,
    sinks::sql::TokioPostgres,
};
use serde::{Deserialize, Serialize};
use tokio_tungstenite::connect_async;

use self::{
    drivers::Statements,
    input::topic_of,
    letters::{Sizes, checked_loop, naming_sink},
};

const USAGE: &str = "run this through compare-sqlx";
const END_OF_FEED: &str = "the feed has closed";

#[derive(Clone, Serialize, Deserialize)]
struct Payment {
    id: i64,
    account: i64,
    cents: i64,
    currency: String,
    paid_at_ms: i64,
    reference: String,
}

/// Runs the job that `$complete` builds from a pipeline. Each kind of input has a pipeline of another type.
macro_rules! run_job {
    ($input:expr, $follows:expr, |$pipeline:ident| $complete:expr) => {{
        let job = Job::named("payments");
        if let Some((brokers, topic)) = topic_of($input) {
            // Each round reads the topic again, and a new job would stop at the offsets of an earlier one.
            let group = format!("{topic}-{}", std::process::id());
            let source = KafkaSource::new(Brokers::new(brokers)?, topic, &group)?;
            let source = if $follows { source } else { source.until_end() };
            let $pipeline = job.source(source.json::<Payment>());
            run_to_end($complete).await
        } else if is_websocket($input) {
            let $pipeline = job.source(feed($input));
            run_to_end($complete).await
        } else {
            let $pipeline = job.source(JsonLinesSource::<Payment>::new($input).follow($follows));
            run_to_end($complete).await
        }
    }};
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let args: Vec<_> = env::args().skip(1).collect();
    let args: Vec<_> = args.iter().map(String::as_str).collect();
    match args.as_slice() {
        ["mariadb", url, rest @ ..] => run(&sqlx::MySqlPool::connect(url).await?, rest).await,
        ["postgres", url, input, "table", "follow"] => {
            let sink = PostgresSink::table(&Database::new(url)?, "payments");
            run_job!(input, true, |pipeline| pipeline.sink(sink))
        }
        ["postgres", url, input, "table", "follow-loop"] => loops::follow_into_table(url, input).await,
        ["postgres", url, input, handler, "checked-loop", per_commit, per_call] => {
            let sizes = Sizes { per_commit: per_commit.parse()?, per_call: per_call.parse()? };
            checked_loop(&sqlx::PgPool::connect(url).await?, input, *handler == "batch", sizes).await
        }
        ["postgres", url, input, "batch", "checked"] => {
            let pool = sqlx::PgPool::connect(url).await?;
            job(&pool, input, false, naming_sink(&pool)).await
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
    match mode {
        ["job" | "per-input" | "follow"] => {
            let sink = sink(pool, is_batch).transaction_per_input(mode == ["per-input"]);
            job(pool, input, mode == ["follow"], sink).await
        }
        ["loop", per_commit, per_call] => loops::backlog(pool, input, per_commit.parse()?, per_call.parse()?).await,
        ["follow-loop"] if is_websocket(input) => loops::websocket(pool, input, is_batch).await,
        ["follow-loop"] => loops::follow(pool, input).await,
        _ => Err(USAGE.into()),
    }
}

fn sink<D: Statements>(pool: &D, is_batch: bool) -> SqlSink<D, Payment> {
    if is_batch {
        SqlSink::batch(pool, "balances", |db, payments: &[Payment]| {
            work::count_call();
            D::add(db, payments)
        })
    } else {
        SqlSink::each(pool, "balances", |db, payment: &Payment| {
            work::count_call();
            D::add(db, slice::from_ref(payment))
        })
    }
}

async fn job<D: Statements>(pool: &D, input: &str, follows: bool, sink: SqlSink<D, Payment>) -> Result<(), BoxError> {
    run_job!(input, follows, |pipeline| pipeline.sink(sink).dead_letters(SqlSink::dead_letters(pool, "rejects")))
}

async fn run_to_end(job: JobBuilder<impl JobSource, impl TwoPhaseSink>) -> Result<(), BoxError> {
    let mut job = job.require_position(false);
    if let Ok(dir) = env::var("BENCH_STATE_DIR") {
        job = job.state_dir(dir);
    }
    if let Ok(url) = env::var("BENCH_COORDINATOR") {
        job = job.coordinator(url);
    }
    if let Ok(millis) = env::var("BENCH_INTERVAL_MS") {
        job = job.checkpoint_interval(Duration::from_millis(millis.parse()?));
    }
    match job.run().await {
        Err(error) if error.to_string().contains(END_OF_FEED) => {}
        result => work::print(result?.commits),
    }
    Ok(())
}

fn is_websocket(input: &str) -> bool {
    input.starts_with("ws://")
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
