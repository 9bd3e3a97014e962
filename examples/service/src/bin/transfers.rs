//! Moves money between two PostgreSQL databases exactly once, with `Client` and `PREPARE TRANSACTION`.
//!
//! Both need `max_prepared_transactions` above 0, and one row in `account (cents bigint)`. Transfer `n` moves `n`
//! cents.

use std::{path::PathBuf, time::Duration};

use clap::Parser;
use ratified::{Client, Recovered, TxnError, TxnId};
use sqlx::{AssertSqlSafe, Connection as _, Executor as _, PgConnection};

const UNDEFINED_OBJECT: &str = "42704";
const RETRY_DELAY: Duration = Duration::from_millis(100);

#[derive(Parser)]
struct Args {
    coordinator: String,
    pending_dir: PathBuf,
    from_url: String,
    to_url: String,
    transfers: i64,
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let args = Args::parse();
    // A wrong address must fail before this copy fences another.
    connect(&args).await?;
    let client =
        Client::named("transfers").coordinator(&args.coordinator).pending_dir(&args.pending_dir).open().await?;
    while let Err(error) = run(&client, &args).await {
        if !is_temporary(&error) {
            // A fenced copy rolls back what it has prepared since its successor looked.
            recover(&client, &mut connect(&args).await?).await?;
            return Err(error);
        }
        eprintln!("retrying after an error: {error}");
        tokio::time::sleep(RETRY_DELAY).await;
    }
    Ok(client.close().await?)
}

fn is_temporary(error: &anyhow::Error) -> bool {
    match error.downcast_ref::<sqlx::Error>() {
        Some(sqlx::Error::Io(_)) => true,
        // The classes of lost connections, deadlocks, exhausted resources, busy objects and shutdowns.
        Some(sqlx::Error::Database(error)) => {
            matches!(error.code().unwrap_or_default().get(..2), Some("08" | "40" | "53" | "55" | "57"))
        }
        _ => error.downcast_ref().is_some_and(TxnError::is_temporary),
    }
}

async fn run(client: &Client, args: &Args) -> anyhow::Result<()> {
    let mut banks = connect(args).await?;
    recover(client, &mut banks).await?;
    for number in client.last_commit().map_or(Ok(0), |last| last.payload())? + 1..=args.transfers {
        let txn = client.begin().await?;
        for (bank, cents) in banks.iter_mut().zip([-number, number]) {
            bank.prepare(txn.id(), cents).await?;
        }
        apply(Recovered::Committed(txn.commit(&number).await?), &mut banks).await?;
    }
    Ok(())
}

async fn recover(client: &Client, banks: &mut [Bank]) -> anyhow::Result<()> {
    for txn in client.recover().await? {
        apply(txn, banks).await?;
    }
    for bank in banks {
        for id in client.discardable(bank.prepared().await?).await? {
            bank.end("ROLLBACK", id).await?;
        }
    }
    Ok(())
}

async fn apply(txn: Recovered, banks: &mut [Bank]) -> anyhow::Result<()> {
    let verb = match txn {
        Recovered::Committed(_) => "COMMIT",
        Recovered::Aborted(_) => "ROLLBACK",
        Recovered::Prepared(_) => anyhow::bail!("{} is undecided; use `ratify resolve`", txn.id()),
    };
    for bank in banks {
        bank.end(verb, txn.id()).await?;
    }
    Ok(txn.finish().await?)
}

struct Bank {
    db: PgConnection,
    /// The databases of one server share the names of prepared transactions.
    prefix: &'static str,
}

async fn connect(args: &Args) -> sqlx::Result<[Bank; 2]> {
    Ok([
        Bank { db: PgConnection::connect(&args.from_url).await?, prefix: "transfers.from." },
        Bank { db: PgConnection::connect(&args.to_url).await?, prefix: "transfers.to." },
    ])
}

impl Bank {
    async fn prepare(&mut self, id: TxnId, cents: i64) -> sqlx::Result<()> {
        // A dead copy's prepared transaction may hold the lock. The error leads to `recover`, which rolls that back.
        self.db.execute("BEGIN; SET LOCAL lock_timeout = '500ms'").await?;
        sqlx::query("UPDATE account SET cents = cents + $1").bind(cents).execute(&mut self.db).await?;
        self.db.execute(AssertSqlSafe(format!("PREPARE TRANSACTION '{}{id}'", self.prefix))).await.map(drop)
    }

    async fn end(&mut self, verb: &str, id: TxnId) -> sqlx::Result<()> {
        match self.db.execute(AssertSqlSafe(format!("{verb} PREPARED '{}{id}'", self.prefix))).await {
            // It was never prepared, or an earlier attempt has ended it.
            Err(sqlx::Error::Database(error)) if error.code().as_deref() == Some(UNDEFINED_OBJECT) => Ok(()),
            result => result.map(drop),
        }
    }

    async fn prepared(&mut self) -> sqlx::Result<Vec<TxnId>> {
        let query = sqlx::query_scalar("SELECT gid FROM pg_prepared_xacts WHERE database = current_database()");
        let names: Vec<String> = query.fetch_all(&mut self.db).await?;
        Ok(names.iter().filter_map(|name| name.strip_prefix(self.prefix)?.parse().ok()).collect())
    }
}
