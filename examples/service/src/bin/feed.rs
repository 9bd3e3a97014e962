//! Follows a chain over a WebSocket, and keeps each account's balance. Create the tables of `schema.sql`, then run:
//!
//! `DATABASE_URL=postgres://... FEED_URL=ws://localhost:9000 cargo run -p service --bin feed`
//!
//! If `balances` already has rows, first run it once with `-- seek --to initial`.
//!
//! At `/CURSOR`, the feed sends a JSON message for each block after that cursor. After a fork, it first sends an undo.

use std::{env, process::ExitCode};

use futures_util::{Stream, TryStreamExt as _};
use ratified::{job::Page, prelude::*};
use serde::{Deserialize, Serialize};
use sqlx::{PgConnection, PgPool};
use tokio_tungstenite::{
    connect_async,
    tungstenite::{Message, protocol::frame::coding::CloseCode},
};

#[derive(Clone, Serialize, Deserialize)]
enum Event {
    Deposit { block: i64, customer: String, cents: i64 },
    Undo { last_valid_block: i64 },
}

#[tokio::main]
async fn main() -> Result<ExitCode, BoxError> {
    let pool = PgPool::connect_lazy(&env::var("DATABASE_URL")?)?;
    let job = Job::named("feed")
        .source(StreamSource::new(connect).never_reject(|event| matches!(event, Event::Undo { .. })))
        .sink(SqlSink::each(&pool, "balances", |db, event| Box::pin(apply(db, event))))
        .dead_letters(SqlSink::dead_letters(&pool, "rejects"))
        .state_in_destination();
    Ok(job.run_cli().await)
}

#[derive(Deserialize)]
struct Block {
    cursor: String,
    events: Vec<Event>,
}

async fn connect(cursor: Option<String>) -> Result<impl Stream<Item = Result<Page<Event>, BoxError>>, Cause> {
    let feed = env::var("FEED_URL").map_err(|_| Cause::new("FEED_URL is not set"))?;
    let (socket, _) = connect_async(feed + "/" + &cursor.unwrap_or_default()).await.map_err(Cause::temporary)?;
    Ok(socket.err_into().try_filter_map(async |message| match message {
        Message::Close(Some(frame)) if frame.code != CloseCode::Normal => Err(format!("closed: {frame}").into()),
        // A proxy can send pings while the feed behind it is dead, so they are no heartbeats.
        Message::Ping(_) | Message::Pong(_) | Message::Close(_) => Result::<_, BoxError>::Ok(None),
        message => {
            let block: Block = serde_json::from_slice(&message.into_data()).map_err(Cause::new)?;
            Ok(Some(Page::new(block.events, block.cursor)))
        }
    }))
}

const DEPOSIT: &str = "WITH added AS (INSERT INTO deposits VALUES ($1, $2, $3)) \
    INSERT INTO balances VALUES ($2, $3) ON CONFLICT (customer) DO UPDATE SET cents = balances.cents + $3";
const UNDO: &str = "WITH removed AS (DELETE FROM deposits WHERE block > $1 RETURNING *) UPDATE balances SET cents = \
    cents - total FROM (SELECT customer, sum(cents) AS total FROM removed GROUP BY 1) AS undone WHERE \
    balances.customer = undone.customer";

async fn apply(db: &mut PgConnection, event: &Event) -> Result<(), BoxError> {
    let query = match event {
        Event::Deposit { block, customer, cents } => sqlx::query(DEPOSIT).bind(block).bind(customer).bind(cents),
        Event::Undo { last_valid_block } => sqlx::query(UNDO).bind(last_valid_block),
    };
    query.execute(db).await?;
    Ok(())
}
