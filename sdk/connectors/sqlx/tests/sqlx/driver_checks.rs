//! Each driver passes the testkit's check, lends its own type, and continues the job of any other.

use ratified::{prelude::*, testkit::check_driver};
use ratified_sqlx::Driver;

use crate::{
    bank::{Bank, Payment, booking, payments},
    drivers::{Db, Deadpool, Diesel, MySql, MySql08, Pool, Postgres, Postgres08, Tokio},
};

/// Checks the driver, and starts a copy that takes over from the running one, and books the next payment.
async fn deploy<DB: Db>(bank: &Bank<impl Db>) {
    let pool = Pool::<DB>::new(&bank.url());
    assert_eq!(pool.address(), bank.pool.address());
    check_driver(&pool.driver, |db, sql| DB::nested(db, sql, true)).await.unwrap();

    let [count, ..] = bank.totals();
    let (mut sender, source) = ratified::job::channel(2);
    let job = Job::named("payments")
        .source(source)
        .sink(booking(&pool))
        .dead_letters(SqlSink::dead_letters(&pool, "rejects"));
    let job = job.dead_letter_budget(DeadLetterBudget::unlimited()).state_in_destination().stop_on_signals(false);
    tokio::spawn(job.run());
    assert_eq!(sender.resume_after().await.unwrap().unwrap_or(0), 2 * count);
    sender.send(2 * count + 1, Payment { id: count, cents: 1 }).await.unwrap();
    sender.send(2 * count + 2, Payment { id: -1, cents: -1 }).await.unwrap();
    sender.until_durable(&(2 * count + 2)).await.unwrap();
    assert_eq!((bank.totals(), bank.letters() as i64), ([count + 1; 3], count + 1));
    // The copy keeps running.
    std::mem::forget(sender);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_drivers_replace_each_other_on_postgresql() {
    let bank = Bank::<Postgres>::new(&Postgres::start(), "drivers");
    deploy::<Postgres>(&bank).await;
    deploy::<Postgres08>(&bank).await;
    deploy::<Deadpool>(&bank).await;
    deploy::<Tokio>(&bank).await;
    deploy::<Diesel>(&bank).await;

    // This is what tokio-postgres's own `transaction` would send.
    let pool = Deadpool::driver(&bank.url(), 2);
    let commits = check_driver(&pool, |db, sql| {
        Box::pin(async move { Ok(db.batch_execute(&format!("BEGIN; {sql}; COMMIT")).await?) })
    });
    assert!(commits.await.unwrap_err().to_string().starts_with("nested transactions"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_drivers_replace_each_other_on_mariadb() {
    let bank = Bank::<MySql>::new(&MySql::start(), "drivers");
    deploy::<MySql08>(&bank).await;
    deploy::<MySql>(&bank).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_handler_gets_the_type_of_its_driver() {
    use diesel_async::RunQueryDsl as _;

    const INSERT: &str = "INSERT INTO ledger (id, cents) VALUES ($1, 1)";
    let bank = Bank::<Postgres>::new(&Postgres::start(), "lent");
    let job = |count| Job::named("payments").source(MemorySource::new(payments(0..count)));

    let sink = SqlSink::each(&Postgres08::driver(&bank.url(), 2), "ledger", |db, payment: &Payment| {
        Box::pin(async move { Ok(sqlx08::query(INSERT).bind(payment.id).execute(db).await.map(drop)?) })
    });
    job(1).sink(sink).state_in_destination().run().await.unwrap();
    let sink = SqlSink::each(&Deadpool::driver(&bank.url(), 2), "ledger", |db, payment: &Payment| {
        Box::pin(async move { Ok(db.execute(&db.prepare_cached(INSERT).await?, &[&payment.id]).await.map(drop)?) })
    });
    let sink = sink.start_check(|db| Box::pin(async move { Ok(db.prepare(INSERT).await.map(drop)?) }));
    job(2).sink(sink).state_in_destination().run().await.unwrap();
    let sink = SqlSink::each(&Diesel::driver(&bank.url(), 2), "ledger", |db, payment: &Payment| {
        let insert = diesel::sql_query(INSERT).bind::<diesel::sql_types::BigInt, _>(payment.id);
        Box::pin(async move { Ok(insert.execute(db).await.map(drop)?) })
    });
    job(3).sink(sink).state_in_destination().run().await.unwrap();
    assert_eq!(bank.totals(), [0, 3, 3]);
}
