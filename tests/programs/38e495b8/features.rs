//! Programs that use the features of 0.6.0.

use std::{env, time::Duration};

use ratified::{
    Client, Recovered,
    job::Page,
    prelude::*,
    testkit::{NetworkFault, Operation, TestCoordinator},
};
use serde::Deserialize;
use tokio::sync::mpsc;

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    match env::args().nth(1).as_deref() {
        Some("client") => client().await,
        Some("standby") => standby().await,
        Some("sqlx") => balances().await,
        _ => Err("usage: features client|standby|sqlx".into()),
    }
}

/// Leaves a transaction in each state, and prints what a second client recovers.
async fn client() -> Result<(), BoxError> {
    let coordinator = TestCoordinator::start().await;
    let open = || Client::named("batches").coordinator(coordinator.url()).pending_dir("pending").open();
    coordinator.inject(Operation::Commit, NetworkFault::LoseResponse);
    let client = open().await?;
    drop(client.begin().await?.commit(&1).await?);
    drop(client.begin().await?.prepare(&2).await?);
    drop(client.begin().await?);
    drop(client);

    let client = open().await?;
    for txn in client.recover().await? {
        match txn {
            Recovered::Committed(txn) => {
                println!("committed {}", txn.payload::<u32>()?);
                txn.finish().await?;
            }
            Recovered::Prepared(txn) => {
                println!("prepared {}", txn.payload::<u32>()?);
                txn.commit().await?.finish().await?;
            }
            Recovered::Aborted(txn) => {
                println!("aborted");
                txn.finish().await?;
            }
        }
    }
    println!("last {}", client.last_commit().map_or(Ok(0), |last| last.payload::<u32>())?);
    Ok(())
}

/// A page of up to three numbers below `end`.
fn page(cursor: Option<u64>, end: u64) -> Page<u64, u64> {
    let start = cursor.unwrap_or(0);
    let numbers: Vec<_> = (start..end).take(3).collect();
    let next = (numbers.len() == 3).then_some(start + 3);
    Page::new(numbers, next)
}

/// The owner follows an API with five numbers. When it stops, its standby finds ten.
async fn standby() -> Result<(), BoxError> {
    let (reads, mut has_read) = mpsc::unbounded_channel();
    let replica = |end: u64, follows: bool| {
        let source = PagedSource::new(move |cursor| async move { Ok(page(cursor, end)) });
        let reads = reads.clone();
        Job::named("numbers")
            .source(source.id(|number| *number).follow(follows).poll_interval(Duration::from_millis(50)))
            .map(move |number| {
                let _ = reads.send(number);
                number
            })
            .sink(FileSink::json("out"))
            .state_in_destination()
            .durable_dir(".")
            .standby(true)
            .standby_timeout(Duration::from_secs(15))
    };
    let owner = replica(5, true);
    let stop = owner.stop_handle();
    let waiting = replica(10, false);
    let readiness = waiting.readiness();
    let take_over = async {
        while has_read.recv().await != Some(4) {}
        waiting.run().await
    };
    let hand_over = async {
        while !readiness.is_ready() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        stop.stop();
        Ok(())
    };
    tokio::try_join!(owner.run(), take_over, hand_over)?;
    Ok(())
}

#[derive(Deserialize)]
struct Payment {
    customer: String,
    cents: i64,
}

async fn balances() -> Result<(), BoxError> {
    let pool = sqlx::PgPool::connect(&env::var("DATABASE_URL")?).await?;
    let sink = SqlxSink::each(&pool, "balances", |db, payment: &Payment| {
        Box::pin(async move {
            let update = sqlx::query("UPDATE balances SET cents = cents + $1 WHERE customer = $2");
            let updated = update.bind(payment.cents).bind(&payment.customer).execute(db).await?;
            if updated.rows_affected() == 0 {
                return Err(Cause::invalid_record("unknown customer").into());
            }
            Ok(())
        })
    });
    Job::named("payments")
        .source(CsvSource::<Payment>::new("payments.csv"))
        .sink(sink)
        .dead_letters(SqlxSink::dead_letters(&pool, "rejects"))
        .state_in_destination()
        .require_position(false)
        .run()
        .await?;
    Ok(())
}
