//! A web service with a job that books the payments of a paged API into balances. Run any number of replicas.

#[cfg(test)]
mod tests;

use std::{net::SocketAddr, process::ExitCode, time::Duration};

use axum::{
    Json, Router,
    extract::{Path, State},
    http::StatusCode,
    routing::get,
};
use clap::Parser;
use ratified::{
    TwoPhaseSink,
    job::{JobBuilder, JobCommand, JobSource, Page},
    prelude::*,
};
use reqwest::{Client, Url};
use serde::Deserialize;
use serde_json::{Value, json};
use sqlx::{PgConnection, PgPool};
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

#[derive(Parser)]
struct Args {
    #[arg(long, env, hide_env_values = true)]
    database_url: String,
    /// Returns {"items": [...], "next": CURSOR} for ?cursor=CURSOR
    #[arg(long, env, hide_env_values = true)]
    payments_url: Url,
    #[arg(long, env, default_value = "127.0.0.1:8080")]
    listen: SocketAddr,
    /// Where to serve /metrics, such as 0.0.0.0:9464
    #[arg(long, env)]
    metrics_listen: Option<SocketAddr>,
    /// How long the active replica may be silent before another takes over
    #[arg(long, env, default_value_t = 30)]
    takeover_seconds: u64,
    #[command(subcommand)]
    command: Option<JobCommand>,
}

/// The items stay untyped, so that a bad one is a dead letter and does not fail its page.
#[derive(Deserialize)]
struct Response {
    items: Vec<Value>,
    next: Option<String>,
}

#[derive(Deserialize)]
struct Payment {
    customer: String,
    cents: i64,
}

async fn fetch(http: Client, mut url: Url, cursor: Option<String>) -> Result<Page<Value>, Cause> {
    url.query_pairs_mut().extend_pairs(cursor.map(|cursor| ("cursor", cursor)));
    let response = http.get(url).send().await.map_err(Cause::temporary)?;
    let retry_after = || response.headers().get("retry-after")?.to_str().ok()?.parse().ok();
    match response.status().as_u16() {
        200 => {}
        410 => return Err(Cause::lost("the cursor has expired")),
        429 => return Err(Cause::rate_limited(Duration::from_secs(retry_after().unwrap_or(5)))),
        status @ (408 | 500..) => return Err(Cause::temporary(format!("HTTP {status}"))),
        status => return Err(Cause::new(format!("HTTP {status}"))),
    }
    let body = response.bytes().await.map_err(Cause::temporary)?;
    let Response { items, next } = serde_json::from_slice(&body).map_err(Cause::new)?;
    Ok(Page::new(items, next))
}

/// Runs in the transaction that also stores the cursor.
async fn book(db: &mut PgConnection, payment: &Payment) -> Result<(), BoxError> {
    let add = "INSERT INTO balances VALUES ($1, $2) ON CONFLICT (customer) DO UPDATE SET cents = balances.cents + $2";
    sqlx::query(add).bind(&payment.customer).bind(payment.cents).execute(db).await?;
    Ok(())
}

fn balances(pool: &PgPool) -> SqlSink<PgPool, Payment> {
    SqlSink::each(pool, "balances", |db, payment: &Payment| Box::pin(book(db, payment))).overwrites(false)
}

fn job(pool: &PgPool, http: Client, url: Url) -> JobBuilder<impl JobSource + use<>, impl TwoPhaseSink + use<>> {
    let pages = PagedSource::new(move |cursor| fetch(http.clone(), url.clone(), cursor));
    // The last page is fetched again. Comparing only these fields lets the API add others.
    let pages = pages.id(|item| json!({"customer": item.get("customer"), "cents": item.get("cents")}));
    Job::named("payments")
        .source(pages.follow(true).poll_interval(Duration::from_secs(1)))
        .parse(|item| Ok(Payment::deserialize(item)?))
        .sink(balances(pool))
        .dead_letters(SqlSink::dead_letters(pool, "rejects"))
        .state_in_destination()
        .require_position(true) // the first deploy runs `seek --to initial`
        .standby(true)
        .park_on_error(true)
}

async fn balance(State(pool): State<PgPool>, Path(customer): Path<String>) -> Result<Json<i64>, StatusCode> {
    let query = sqlx::query_scalar("SELECT cents FROM balances WHERE customer = $1").bind(customer);
    let cents = query.fetch_optional(&pool).await.map_err(|_| StatusCode::SERVICE_UNAVAILABLE)?;
    cents.map(Json).ok_or(StatusCode::NOT_FOUND)
}

#[tokio::main]
async fn main() -> anyhow::Result<ExitCode> {
    ratified::install_tls_provider();
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    let args = Args::parse();
    let pool = PgPool::connect_lazy(&args.database_url)?;
    let mut job =
        job(&pool, Client::new(), args.payments_url).standby_timeout(Duration::from_secs(args.takeover_seconds));
    if let Some(address) = args.metrics_listen {
        job = job.serve_metrics(address);
    }
    if !matches!(args.command, None | Some(JobCommand::Run)) {
        return Ok(job.run_command(args.command).await);
    }

    // A signal, or the end of either part, stops everything. An error parks the job, which then does not end.
    let shutdown = CancellationToken::new();
    let mut terminate = signal(SignalKind::terminate())?;
    let stop = job.stop_handle();
    let signals = async {
        tokio::select! {
            _ = terminate.recv() => shutdown.cancel(),
            _ = tokio::signal::ctrl_c() => shutdown.cancel(),
            () = shutdown.cancelled() => {}
        }
        stop.stop();
    };

    let readiness = job.readiness();
    let ready = async move || if readiness.is_ready() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    let health = job.health();
    // The cause may quote a record, so keep this route private.
    let state = async move || format!("{}\n", health.state());
    let routes = Router::new()
        .route("/balances/{customer}", get(balance))
        .route("/readyz", get(ready))
        .route("/jobz", get(state));
    let listener = tokio::net::TcpListener::bind(args.listen).await?;
    let server = async {
        let _stop_all = shutdown.drop_guard_ref();
        axum::serve(listener, routes.with_state(pool)).with_graceful_shutdown(shutdown.clone().cancelled_owned()).await
    };
    let worker = async {
        let _stop_all = shutdown.drop_guard_ref();
        job.with_commands().stop_on_signals(false).run().await
    };

    let ((), served, report) = tokio::join!(signals, server, worker);
    served?;
    println!("{}", report?);
    Ok(ExitCode::SUCCESS)
}
