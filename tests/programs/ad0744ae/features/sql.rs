//! The handler of the README follows a stream, and keeps the cursor row of an earlier program.

use std::{env, time::Duration};

use futures_util::{StreamExt as _, stream};
use ratified::{
    job::{Page, StreamPosition},
    prelude::*,
    sinks::sql::{CursorMove, Isolation},
};

struct Payment {
    customer: String,
    cents: i64,
}

fn balances(pool: &sqlx::PgPool) -> SqlSink<sqlx::PgPool, Payment> {
    SqlSink::each(pool, "balances", |db, payment: &Payment| {
        Box::pin(async move {
            let add = sqlx::query("UPDATE balances SET cents = cents + $1 WHERE customer = $2");
            add.bind(payment.cents).bind(&payment.customer).execute(db).await?;
            Ok(())
        })
    })
}

async fn cursor_row(pool: &sqlx::PgPool) -> sqlx::Result<i64> {
    sqlx::query_scalar("SELECT cursor FROM progress").fetch_one(pool).await
}

/// Event N pays N cents. The job stops once it has committed `LAST_EVENT`.
pub async fn run() -> Result<(), BoxError> {
    let pool = sqlx::PgPool::connect(&env::var("DATABASE_URL")?).await?;
    let last: i64 = env::var("LAST_EVENT")?.parse()?;
    let feed = StreamSource::new(move |cursor: Option<i64>| async move {
        let pages = (cursor.unwrap_or(0) + 1..=last).map(|id| Ok::<_, Cause>(Page::new(vec![id], id)));
        Ok(stream::iter(pages).chain(stream::pending()))
    });
    let sink = balances(&pool).cursor_row(|db, moved: &CursorMove<StreamPosition<i64>>| {
        Box::pin(async move {
            let previous = moved.previous.as_ref().and_then(StreamPosition::cursor).unwrap_or(&0);
            let update = sqlx::query("UPDATE progress SET cursor = $1 WHERE cursor = $2");
            Ok(update.bind(moved.next.cursor()).bind(previous).execute(db).await?.rows_affected() == 1)
        })
    });
    let job = Job::named("payments")
        .source(feed.start_at(cursor_row(&pool).await?))
        .map(|cents| Payment { customer: "a".to_owned(), cents })
        .sink(sink.isolation(Isolation::ReadCommitted).transaction_per_input(true).ordered(true))
        .state_in_destination();
    let stop = job.stop_handle();
    let watch = async {
        while cursor_row(&pool).await? < last {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        stop.stop();
        Ok::<_, BoxError>(())
    };
    tokio::try_join!(async { Ok(job.run().await?) }, watch)?;
    Ok(())
}
