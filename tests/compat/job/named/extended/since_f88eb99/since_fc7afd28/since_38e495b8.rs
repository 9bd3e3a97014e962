//! The programs that store the formats which release 38e495b8 added.

mod since_ad0744ae;

use std::time::Duration;

use ratified::{Client, Recovered, TxnError, job::Page, prelude::*};
use serde_json::Value;
use sqlx::{Executor as _, PgPool, postgres::PgConnectOptions};

use self::since_ad0744ae::SqlSink;
use super::{LARGE, line};
use crate::{
    batch, files, is_first_start, name,
    named::{extended::launch, finish, identifier, lines, numbered, rows_of, schedule},
    rows, variable,
};

pub(super) async fn run(case: &str) {
    match case {
        "joined" => finish(rows_of(JsonLinesSource::<Value>::new("../joined.json"), line).sink(files())).await,
        "paged" => finish(rows_of(PagedSource::new(fetch), String::clone).sink(files())).await,
        "standby" => finish(lines().sink(files()).standby(true).standby_timeout(Duration::from_secs(2))).await,
        "direct-sqlx" | "direct-sqlx-state" | "direct-sqlx-escaped" => insert_with_sqlx(case).await,
        "client" => client().await.unwrap_or_else(|error| panic!("{error}")),
        other => since_ad0744ae::run(other).await,
    }
}

/// At the first start, the second page lacks its last row. The position then has a cursor, a count and a digest.
async fn fetch(cursor: Option<usize>) -> Result<Page<String, usize>, Cause> {
    let mut rows = rows();
    if is_first_start() {
        rows.truncate(2 * batch() - 1);
    }
    let start = cursor.unwrap_or(0);
    let page: Vec<_> = rows.into_iter().skip(start).take(batch()).collect();
    let next = (page.len() == batch()).then_some(start + batch());
    Ok(Page::new(page, next))
}

async fn insert_with_sqlx(case: &str) {
    let escapes = case == "direct-sqlx-escaped" && is_first_start();
    let mut options: PgConnectOptions = variable("SERVER").parse().unwrap();
    if escapes {
        // The sink records that a handler has ended its transaction only behind a pooler, which this setting implies.
        options = options.extra_float_digits(None);
    }
    let pool = PgPool::connect_with(options).await.unwrap();
    let sink = SqlSink::each(&pool, "output", move |db, row: &String| {
        Box::pin(async move {
            if escapes {
                db.execute("ROLLBACK").await?;
            } else {
                sqlx::query("INSERT INTO output (job, line) VALUES ($1, $2)")
                    .bind(name())
                    .bind(row)
                    .execute(db)
                    .await?;
            }
            Ok(())
        })
    });
    let rows = if case == "direct-sqlx-state" { numbered(lines(), LARGE) } else { lines() };
    launch(schedule(rows.sink(sink).dead_letters(SqlSink::dead_letters(&pool, &identifier())))).await;
}

/// Executes one step of `src/client.rs`.
async fn client() -> Result<(), TxnError> {
    let client = Client::named(name()).coordinator(variable("COORDINATOR")).pending_dir("pending").open().await?;
    match variable("COMMAND").as_str() {
        "open" => {}
        "prepare" => drop(client.begin().await?.prepare("undecided").await?),
        "commit" => {
            client.begin().await?.commit("first").await?.finish().await?;
            drop(client.begin().await?.commit("second").await?);
        }
        "recover" => match client.recover().await {
            Err(TxnError::OutcomeLost { id, .. }) => {
                println!("outcome lost");
                client.forget(id).await?;
            }
            recovered => {
                for txn in recovered? {
                    let Recovered::Committed(txn) = txn else { panic!("recovered {txn:?}") };
                    println!("committed {}", txn.payload::<String>()?);
                    txn.finish().await?;
                }
            }
        },
        other => panic!("unknown COMMAND {other}"),
    }
    Ok(())
}
