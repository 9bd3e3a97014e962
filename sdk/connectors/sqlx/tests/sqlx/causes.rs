//! An error counts as its real cause, whatever the handler, the pool or another job has made of it.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use ratified::{direct::DirectSink as _, prelude::*};
use ratified_sqlx::{Driver as _, Isolation, TokioPostgres};
use tokio::sync::Barrier;

use crate::{
    bank::{Bank, Db, Payment, book, booking, payments, until},
    drivers::{Pool, Postgres, Tokio},
};

driver_tests!(run: on_postgresql Postgres, on_mariadb MySql);
#[cfg(feature = "_driver-tests")]
driver_tests!(run: slow_with_sqlx08_on_postgresql Postgres08, slow_with_tokio_postgres Tokio);
#[cfg(feature = "_driver-tests")]
driver_tests!(run: slow_with_sqlx08_on_mariadb MySql08, slow_with_deadpool Deadpool);

async fn run<DB: Db>() {
    let server = DB::start();
    a_wrapped_conflict_is_retried(Bank::<DB>::new(&server, "wrapped")).await;
    a_verdict_that_resembles_an_outage_stands(Bank::<DB>::new(&server, "verdict")).await;
    a_stop_explains_how_to_keep_the_error_of_the_driver(Bank::<DB>::new(&server, "flattened")).await;
    a_transaction_left_in_the_pool_stops_nothing(Bank::<DB>::new(&server, "cancelled")).await;
    serializable_jobs_do_not_abort_each_other(Bank::<DB>::new(&server, "isolated")).await;
    the_first_letter_is_finished_under_another_address(Bank::<DB>::new(&server, "first_letter")).await;
}

/// Ten payments, of which the sixth is invalid.
fn one_invalid() -> Vec<Payment> {
    (0..10).map(|id| Payment { id, cents: i64::from(id != 5) }).collect()
}

async fn a_wrapped_conflict_is_retried<DB: Db>(bank: Bank<DB>) {
    let conflict = if DB::IS_POSTGRES {
        "DO $$ BEGIN RAISE deadlock_detected USING MESSAGE = 'deadlock detected'; END $$"
    } else {
        "SIGNAL SQLSTATE 'HY000' SET MYSQL_ERRNO = 1205"
    };
    let wrappers: [fn(BoxError) -> BoxError; 6] = [
        |error| Cause::invalid_record(error).into(),
        |error| anyhow::Error::from(Cause::invalid_record(error)).context("booking").into(),
        |error| Cause::invalid_record(io::Error::other(error)).into(),
        |error| Cause::invalid_record(format!("booking: {}", Cause::new(error))).into(),
        |error| Cause::invalid_record(format!("{error:?}")).into(),
        |error| format!("{error:?}").into(),
    ];
    for (number, wrap) in wrappers.into_iter().enumerate() {
        let sink = SqlSink::each(&bank.pool, "ledger", move |db, _: &Payment| {
            Box::pin(async move { DB::exec(db, conflict.to_owned()).await.map_err(wrap) })
        });
        let written = sink.write(&mut sink.begin("job").await.unwrap(), &payments(0..1)).await;
        let tried = sink.try_write(&mut sink.begin("job").await.unwrap(), &payments(0..1)).await;
        for result in [written.map(Ok), tried] {
            assert!(matches!(result, Err(ratified::SinkError::Retry { .. })), "wrapper {number}: {result:?}");
        }
    }
}

async fn a_verdict_that_resembles_an_outage_stands<DB: Db>(bank: Bank<DB>) {
    let sink = SqlSink::each(&bank.pool, "ledger", |db, payment: &Payment| {
        Box::pin(async move {
            let verdict = match payment.id {
                3 => Cause::invalid_record("unknown log line: deadlock detected"),
                4 => Cause::invalid_record(io::Error::from(io::ErrorKind::UnexpectedEof)),
                5 => Cause::invalid_record("connection closed by the customer"),
                _ => return book::<DB>(db, payment).await,
            };
            Err(verdict.into())
        })
    });
    bank.job(payments(0..40), sink).run().await.unwrap();
    assert_eq!((bank.totals(), bank.letters()), ([37; 3], 3));
}

async fn a_stop_explains_how_to_keep_the_error_of_the_driver<DB: Db>(bank: Bank<DB>) {
    let sink = SqlSink::each(&bank.pool, "ledger", |db, payment| {
        Box::pin(async move { book::<DB>(db, payment).await.map_err(|error| format!("booking: {error}").into()) })
    });
    let error = bank.job(one_invalid(), sink).run().await.unwrap_err().to_string();
    assert!(error.contains("booking: ") && error.contains("#[source]"), "{error}");
    bank.sql("DROP TABLE balances");
    let error = bank.job(one_invalid(), booking(&bank.pool)).run().await.unwrap_err().to_string();
    assert!(!error.contains("#[source]"), "{error}");
}

/// A request that is cancelled while it begins leaves a transaction of which the driver knows nothing.
async fn a_transaction_left_in_the_pool_stops_nothing<DB: Db>(bank: Bank<DB>) {
    let pool = Pool::<DB>::of(DB::driver(&bank.url(), 2));
    let (mut sender, source) = ratified::job::channel::<Payment, i64>(10);
    let job = tokio::spawn(bank.job_from(source, booking(&pool).isolation(Isolation::Serializable)).run());
    sender.resume_after().await.unwrap();
    for (id, later_request) in (0..).zip(["SELECT missing", "SELECT * FROM balances", "SELECT missing"]) {
        for mut connection in [pool.connection().await, pool.connection().await] {
            let _ = DB::exec(&mut connection, format!("BEGIN; {later_request}")).await;
        }
        sender.send(id, Payment { id, cents: 1 }).await.unwrap();
        sender.until_durable(&id).await.unwrap();
    }
    drop(sender);
    assert_eq!((job.await.unwrap().unwrap().restarts, bank.totals()), (0, [3; 3]));
}

async fn serializable_jobs_do_not_abort_each_other<DB: Db>(bank: Bank<DB>) {
    bank.finish(1).await;
    // With statistics, PostgreSQL scans such a small table instead of its index.
    bank.sql(if DB::IS_POSTGRES { "ANALYZE ratified_sqlx_markers" } else { "DO 0" });
    let both_open = Arc::new(Barrier::new(2));
    let jobs = ["one", "two"].map(|name| {
        bank.sql(&format!("CREATE TABLE {name} (cents int CHECK (cents > 0))"));
        let both_open = both_open.clone();
        let seen = AtomicUsize::new(0);
        let sink = SqlSink::each(&bank.pool, name, move |db, payment: &Payment| {
            let both_open = both_open.clone();
            let is_first_call = seen.fetch_or(1 << payment.id, Relaxed) & (1 << payment.id) == 0;
            Box::pin(async move {
                if is_first_call {
                    both_open.wait().await;
                }
                DB::exec(db, format!("INSERT INTO {name} VALUES ({})", payment.cents)).await
            })
        });
        let sink = sink.isolation(Isolation::Serializable).transaction_per_input(true).on_invalidate(|| {});
        let job = Job::named(name).source(MemorySource::new(one_invalid())).sink(sink);
        tokio::spawn(job.dead_letters(SqlSink::dead_letters(&bank.pool, "rejects")).state_in_destination().run())
    });
    for job in jobs {
        let summary = job.await.unwrap().unwrap();
        assert_eq!((summary.restarts, summary.records_out), (0, 9));
    }
}

async fn the_first_letter_is_finished_under_another_address<DB: Db>(mut bank: Bank<DB>) {
    bank.sql("ALTER TABLE rejects ADD CONSTRAINT closed CHECK (reason = '')");
    // On a pool of their own, the letters are spooled.
    let letters = SqlSink::dead_letters(&Pool::<DB>::new(&bank.url()), "rejects");
    let job = Job::named("payments").source(MemorySource::new(one_invalid())).sink(booking(&bank.pool));
    job.dead_letters(letters).stop_on_signals(false).run().await.unwrap_err();
    assert_eq!((bank.totals(), bank.letters()), ([9; 3], 0));
    bank.sql("ALTER TABLE rejects DROP CONSTRAINT closed");
    let first_address = bank.pool.address();
    bank.pool = Pool::new(&bank.url().replace("127.0.0.1", "localhost"));
    assert_ne!(bank.pool.address(), first_address);
    bank.job(one_invalid(), booking(&bank.pool)).run().await.unwrap();
    assert_eq!((bank.totals(), bank.letters()), ([9; 3], 1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pipelined_statement_is_rejected_for_its_own_error() {
    let bank = Bank::<Tokio>::new(&Tokio::start(), "pipelined");
    let calls = AtomicUsize::new(0);
    let sink = SqlSink::batch(&bank.pool, "ledger", move |db, batch: &[Payment]| {
        let db: &tokio_postgres::Transaction<'_> = TokioPostgres::lend(db);
        // `try_join!` returns either error. Here it is mostly the consequence.
        let returns_cause = batch.len() == 1 && calls.fetch_add(1, Relaxed).is_multiple_of(4);
        Box::pin(async move {
            let rows = Vec::from_iter(batch.iter().map(|Payment { id, cents }| format!("({id}, {cents})")));
            let insert = format!("INSERT INTO ledger (id, cents) VALUES {}", rows.join(", "));
            let update = format!("UPDATE balances SET cents = cents + {} WHERE id = 1", batch.len());
            let (first, second) =
                futures_util::future::join(db.batch_execute(&insert), db.batch_execute(&update)).await;
            Ok(if returns_cause { first.and(second) } else { second.and(first) }?)
        })
    });
    bank.job(one_invalid(), sink).run().await.unwrap();
    assert_eq!((bank.totals(), bank.letters()), ([9; 3], 1));
    assert!(bank.sql("SELECT reason FROM rejects").contains("ledger_cents_check"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dropped_copy_keeps_the_verdict_of_the_handler() {
    let bank = Bank::<Postgres>::new(&Postgres::start(), "dropped_copy");
    let copying = |finishes: bool| {
        SqlSink::batch(&bank.pool, "ledger", move |db, batch: &[Payment]| {
            Box::pin(async move {
                let mut copy = db.copy_in_raw("COPY ledger (id, cents) FROM STDIN").await?;
                for Payment { id, cents } in batch {
                    if *cents == 0 {
                        return Err(Cause::invalid_record("no amount").into());
                    }
                    copy.send(format!("{id}\t{cents}\n").into_bytes()).await?;
                }
                if finishes {
                    copy.finish().await?;
                }
                Ok(())
            })
        })
    };
    let error = bank.job(payments(0..3), copying(false)).run().await.unwrap_err().to_string();
    assert!(error.contains("finish()"), "{error}");
    assert_eq!(bank.job(one_invalid(), copying(true)).run().await.unwrap().restarts, 0);
    assert_eq!((bank.totals(), bank.letters()), ([0, 9, 9], 1));
    assert!(bank.sql("SELECT reason FROM rejects").contains("no amount"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deadlock_behind_the_bare_text_of_tokio_postgres_makes_no_letter() {
    let server = Tokio::start();
    let bank = Bank::<Tokio>::new(&server, "bare_text");
    let calls = AtomicUsize::new(0);
    let sink = SqlSink::each(&bank.pool, "ledger", move |db, payment: &Payment| {
        let deadlocks = payment.id == 7 && calls.fetch_add(1, Relaxed) < 3;
        Box::pin(async move {
            let result = match deadlocks {
                true => Tokio::exec(db, "DO $$ BEGIN RAISE deadlock_detected; END $$".to_owned()).await,
                false => book::<Tokio>(db, payment).await,
            };
            result.map_err(|error| Cause::invalid_record(format!("{error} while booking")).into())
        })
    });
    bank.job(one_invalid(), sink).run().await.unwrap();
    assert_eq!((bank.totals(), bank.letters()), ([9; 3], 1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deadlock_on_the_lock_of_an_earlier_record_is_not_blamed_on_a_record() {
    let server = Tokio::start();
    a_deadlock_is_retried(Bank::new(&server, "as_text"), |error| Cause::invalid_record(error.to_string())).await;
    a_deadlock_is_retried(Bank::new(&server, "discarded"), |_| Cause::invalid_record("cannot book")).await;
}

fn lock(id: i64) -> String {
    format!("UPDATE balances SET cents = cents WHERE id = {id}")
}

async fn a_deadlock_is_retried(bank: Bank<Tokio>, verdict: fn(BoxError) -> Cause) {
    let sink = SqlSink::each(&bank.pool, "ledger", move |db, payment: &Payment| {
        Box::pin(async move {
            let result = Tokio::exec(db, lock(payment.id)).await;
            result.map_err(|error| verdict(error).into())
        })
    });
    let mut transaction = sink.begin("job").await.unwrap();
    sink.try_write(&mut transaction, &payments(1..2)).await.unwrap().unwrap();
    let mut other = bank.pool.connection().await;
    // This session never looks for the deadlock, so the sink's is the victim.
    let request = format!("BEGIN; SET LOCAL deadlock_timeout = '1h'; {}; {}; ROLLBACK", lock(2), lock(1));
    let other = tokio::spawn(async move { Tokio::exec(&mut other, request).await });
    until(|| bank.sql("SELECT count(*) FROM pg_locks WHERE NOT granted") == "1").await;

    let result = sink.try_write(&mut transaction, &payments(2..3)).await;
    assert!(matches!(result, Err(ratified::SinkError::Retry { .. })), "{result:?}");
    other.await.unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_serialization_failure_behind_the_bare_text_is_not_blamed_on_a_record() {
    let bank = Bank::<Tokio>::new(&Tokio::start(), "stale_snapshot");
    let sink = SqlSink::each(&bank.pool, "ledger", |db, payment: &Payment| {
        let statement = if payment.id == 0 { "SELECT 1 / 0".to_owned() } else { lock(payment.id) };
        Box::pin(async move {
            Tokio::exec(db, statement).await.map_err(|error| Cause::invalid_record(error.to_string()).into())
        })
    });
    let sink = sink.isolation(Isolation::RepeatableRead);
    let mut transaction = sink.begin("job").await.unwrap();
    sink.try_write(&mut transaction, &payments(1..2)).await.unwrap().unwrap();
    sink.try_write(&mut transaction, &payments(0..1)).await.unwrap().unwrap_err();

    bank.sql(&lock(2));
    let result = sink.try_write(&mut transaction, &payments(2..3)).await;
    let Err(error @ ratified::SinkError::Retry { .. }) = result else { panic!("{result:?}") };
    assert!(error.to_string().contains("may be a serialization failure"), "{error}");
}
