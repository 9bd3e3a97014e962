//! Reads an `AUTO_INCREMENT` outbox exactly. The guide to custom sources refers to `TABLES` and `fetch`.

use ratified::{job::Page, prelude::*};
use sqlx::{MySqlPool, query, query_as, query_scalar};

use crate::{
    bank::{Bank, Db as _, Payment, booking},
    drivers::MySql,
};

const TABLES: &str = "CREATE TABLE outbox (id bigint AUTO_INCREMENT PRIMARY KEY, cents bigint, seq bigint UNIQUE); \
    CREATE TABLE outbox_counter (id int PRIMARY KEY, seq bigint); INSERT INTO outbox_counter VALUES (1, 0)";

/// Numbers the rows that have committed, and returns those after the cursor.
async fn fetch(pool: &MySqlPool, cursor: Option<i64>) -> sqlx::Result<Page<Payment, i64>> {
    let mut db = pool.begin().await?;
    // This lock makes the numbers visible in order, also with several readers.
    let mut seq: i64 = query_scalar("SELECT seq FROM outbox_counter FOR UPDATE").fetch_one(&mut *db).await?;
    let ids: Vec<i64> =
        query_scalar("SELECT id FROM outbox WHERE seq IS NULL ORDER BY id LIMIT 500").fetch_all(&mut *db).await?;
    for id in ids {
        seq += 1;
        query("UPDATE outbox SET seq = ? WHERE id = ?").bind(seq).bind(id).execute(&mut *db).await?;
    }
    query("UPDATE outbox_counter SET seq = ?").bind(seq).execute(&mut *db).await?;
    db.commit().await?;

    let select = query_as("SELECT seq, id, cents FROM outbox WHERE seq > ? ORDER BY seq LIMIT 500");
    let rows: Vec<(i64, i64, i64)> = select.bind(cursor.unwrap_or(0)).fetch_all(pool).await?;
    let next = rows.last().map(|(seq, ..)| *seq);
    Ok(Page::new(rows.into_iter().map(|(_, id, cents)| Payment { id, cents }).collect(), next))
}

#[tokio::test]
async fn the_row_of_a_slower_transaction_is_read_once() {
    const INSERT: &str = "INSERT INTO outbox (cents) VALUES (1)";
    let bank = Bank::<MySql>::new(&MySql::start(), "outbox");
    bank.sql(TABLES);
    let pool = MySqlPool::connect(&bank.url()).await.unwrap();
    let run = || {
        let pool = pool.clone();
        let source = PagedSource::new(move |cursor| {
            let pool = pool.clone();
            async move { fetch(&pool, cursor).await.map_err(Cause::temporary) }
        });
        bank.job_from(source, booking(&bank.pool)).run()
    };
    let mut slow = pool.begin().await.unwrap();
    query(INSERT).execute(&mut *slow).await.unwrap();
    bank.sql(INSERT);
    run().await.unwrap();
    slow.commit().await.unwrap();
    bank.sql(INSERT);
    // Two copies of a job can overlap during a deploy.
    tokio::try_join!(fetch(&pool, None), fetch(&pool, None)).unwrap();
    run().await.unwrap();
    assert_eq!(bank.sql("SELECT id FROM ledger ORDER BY seq"), "2\n1\n3");
}
