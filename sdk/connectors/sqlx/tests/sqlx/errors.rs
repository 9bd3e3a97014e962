//! Rejections become dead letters, outages are retried, and a faulty handler never advances the position without its
//! rows.

use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use ratified::{
    SinkError, TxnId,
    prelude::*,
    testkit::{MemoryHooks, MemorySink, SinkCall},
};
use tokio::sync::Notify;

use ratified_sqlx::Driver as _;

use crate::bank::{Bank, Db, Payment, Sink, book, booking, payments, until};
use crate::drivers::MySql;

on_every_driver!(rejections:
    a_rejection_undoes_its_statements_and_costs_few_calls,
    a_batch_is_split_until_the_record_is_found,
    a_handler_sees_its_earlier_writes,
    late_rejections_divide_their_checkpoint,
    a_deferred_constraint_rejects_only_its_record,
);
on_every_driver!(faulty_handlers:
    a_panic_stops_the_job,
    a_missing_table_stops_the_job,
    an_unfit_table_of_dead_letters_stops_the_start,
    a_swallowed_error_loses_no_row,
    a_rollback_commits_nothing,
    a_commit_is_prevented_or_reported,
    a_nested_transaction_is_a_savepoint,
);
on_every_driver!(outages: a_deadlock_is_retried, a_crash_of_the_server_is_waited_out);

/// One percent is invalid: by a constraint, by its range, or by the handler's own rule.
fn with_bad_records() -> Vec<Payment> {
    let mut input = payments(0..1500);
    for (payment, cents) in input.iter_mut().skip(50).step_by(100).zip([-1, 1 << 40, 13].into_iter().cycle()) {
        payment.cents = cents;
    }
    input
}

async fn book_unless_unlucky<DB: Db>(db: &mut DB::Connection, payment: &Payment) -> Result<(), BoxError> {
    book::<DB>(db, payment).await?;
    if payment.cents == 13 { Err(Cause::invalid_record("unlucky").into()) } else { Ok(()) }
}

async fn a_rejection_undoes_its_statements_and_costs_few_calls<DB: Db>(bank: Bank<DB>) {
    let calls = Arc::new(AtomicUsize::new(0));
    let counted = calls.clone();
    let sink = SqlSink::each(&bank.pool, "ledger", move |db, payment| {
        counted.fetch_add(1, Relaxed);
        Box::pin(book_unless_unlucky::<DB>(db, payment))
    });
    bank.job(with_bad_records(), sink).run().await.unwrap();
    assert_eq!((bank.totals(), bank.letters()), ([1485; 3], 15));
    assert_eq!(bank.sql("SELECT count(*) FROM rejects WHERE reason LIKE '%unlucky%'"), "5");
    assert_eq!(bank.sql("SELECT count(*) FROM rejects WHERE reason LIKE '%at line%'"), "0");
    assert!(calls.load(Relaxed) <= 3 * 1500, "{calls:?}");
}

async fn a_batch_is_split_until_the_record_is_found<DB: Db>(bank: Bank<DB>) {
    let sink = SqlSink::batch(&bank.pool, "ledger", |db, batch: &[Payment]| {
        Box::pin(async move {
            for payment in batch {
                book_unless_unlucky::<DB>(db, payment).await?;
            }
            Ok(())
        })
    });
    bank.job(with_bad_records(), sink).run().await.unwrap();
    assert_eq!((bank.totals(), bank.letters()), ([1485; 3], 15));
}

/// The checkpoint grows while records cost nothing. Each rejection then takes a quarter of its write time.
async fn late_rejections_divide_their_checkpoint<DB: Db>(bank: Bank<DB>) {
    let sink = SqlSink::batch(&bank.pool, "ledger", |db, batch: &[Payment]| {
        Box::pin(async move {
            if let Some(index) = batch.iter().position(|payment| payment.id > 3000 && payment.id % 100 == 0) {
                let pause = if batch.len() == 1 { 125 } else { 0 };
                tokio::time::sleep(Duration::from_millis(pause)).await;
                return Err(Cause::invalid_record(format!("record {index} is round")).into());
            }
            DB::exec(db, format!("UPDATE balances SET cents = cents + {} WHERE id = 1", batch.len())).await?;
            Ok(())
        })
    });
    let letters = Arc::new(Mutex::new(Vec::new()));
    let dead_letters = MemorySink::new().hooks(CountLetters(letters.clone()));
    let job = Job::named("payments").source(MemorySource::new(payments(0..5001))).sink(sink).batch_records(100);
    job.dead_letters(dead_letters).state_in_destination().run().await.unwrap();
    assert_eq!(bank.totals()[0], 4981);
    let mut letters = letters.lock().unwrap().clone();
    letters.sort_unstable();
    letters.dedup();
    // After eight rejections, the transaction has taken twice its write time.
    let sizes: Vec<usize> = letters.chunk_by(|one, next| one.0 == next.0).map(<[_]>::len).collect();
    assert!(letters.len() >= 20 && sizes.iter().all(|size| *size <= 10), "{sizes:?}");
}

/// Notes the transaction and position of each dead letter, which may be checked more than once.
struct CountLetters(Arc<Mutex<Vec<(TxnId, String)>>>);

impl MemoryHooks<DeadLetter> for CountLetters {
    fn check_records(&self, call: SinkCall<'_>, letters: &[DeadLetter]) -> Result<(), SinkError> {
        self.0.lock().unwrap().extend(letters.iter().map(|letter| (call.txn.unwrap().txn_id, letter.position.clone())));
        Ok(())
    }
}

async fn a_handler_sees_its_earlier_writes<DB: Db>(bank: Bank<DB>) {
    let sink = SqlSink::each(&bank.pool, "ledger", |db, payment: &Payment| {
        Box::pin(async move {
            let sql = format!("UPDATE balances SET cents = cents + 1 WHERE id = 1 AND cents = {}", payment.id);
            DB::exec(db, sql).await?;
            Ok(())
        })
    });
    bank.job(payments(0..300), sink).run().await.unwrap();
    assert_eq!(bank.totals()[0], 300);
}

async fn a_deferred_constraint_rejects_only_its_record<DB: Db>(bank: Bank<DB>) {
    let deferred = if DB::IS_POSTGRES { "DEFERRABLE INITIALLY DEFERRED" } else { "" };
    bank.sql(&format!("ALTER TABLE ledger ADD UNIQUE (id) {deferred}"));
    bank.job([payments(0..50), payments(49..100)].concat(), booking(&bank.pool)).run().await.unwrap();
    assert_eq!((bank.totals(), bank.letters()), ([100; 3], 1));
}

/// Runs this statement before the payment 5, in the transaction of the earlier payments, and ignores its result.
fn with_statement<DB: Db>(bank: &Bank<DB>, sql: &'static str) -> Sink<DB> {
    SqlSink::each(&bank.pool, "ledger", move |db, payment: &Payment| {
        Box::pin(async move {
            if payment.id == 5 {
                let _ = DB::exec(db, sql.to_owned()).await;
            }
            book::<DB>(db, payment).await
        })
    })
    .transaction_per_input(false)
}

async fn failure<DB: Db>(bank: &Bank<DB>, sink: Sink<DB>) -> String {
    let error = bank.job(payments(0..10), sink).run().await.unwrap_err().to_string();
    assert_eq!(bank.letters(), 0);
    error
}

async fn a_panic_stops_the_job<DB: Db>(bank: Bank<DB>) {
    let sink = SqlSink::each(&bank.pool, "ledger", |db, payment: &Payment| {
        Box::pin(async move {
            book::<DB>(db, payment).await?;
            assert_ne!(payment.id, 5, "a bug");
            Ok(())
        })
    });
    let error = failure(&bank, sink).await;
    assert!(error.contains("the handler panicked") && error.contains("a bug"), "{error}");
    bank.finish(10).await;
}

async fn a_missing_table_stops_the_job<DB: Db>(bank: Bank<DB>) {
    let mistyped = SqlSink::each(&bank.pool, "ledg'er", |db, payment| Box::pin(book::<DB>(db, payment)));
    let error = failure(&bank, mistyped).await;
    assert!(error.contains("\"ledg'er\" does not exist"), "{error}");
    bank.sql("ALTER TABLE balances RENAME TO moved");
    let error = failure(&bank, booking(&bank.pool)).await;
    assert!(error.contains("balances"), "{error}");
    bank.sql("ALTER TABLE moved RENAME TO balances");
    bank.finish(10).await;
}

async fn an_unfit_table_of_dead_letters_stops_the_start<DB: Db>(bank: Bank<DB>) {
    bank.sql("ALTER TABLE rejects RENAME COLUMN reason TO why");
    let error = failure(&bank, booking(&bank.pool)).await;
    assert!(error.contains("reason"), "{error}");
    bank.sql("ALTER TABLE rejects RENAME COLUMN why TO reason");
    if !DB::IS_POSTGRES {
        bank.sql("ALTER TABLE rejects MODIFY content text, MODIFY reason longtext CHARACTER SET latin1");
        let error = failure(&bank, booking(&bank.pool)).await;
        bank.sql(&error[error.find("ALTER TABLE").unwrap()..error.rfind(';').unwrap()]);
    }
    assert_eq!(bank.totals(), [0; 3]);
    let input = bank.dir.path().join("in.jsonl");
    std::fs::write(&input, format!("{{\"id\":1,\"cents\":1}}\n{}\n", "日本😀".repeat(10_000))).unwrap();
    bank.job_from(JsonLinesSource::<Payment>::new(input), booking(&bank.pool)).run().await.unwrap();
    assert_eq!(bank.sql("SELECT count(*) FROM rejects WHERE content = repeat('日本😀', 10000)"), "1");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn on_mariadb_a_table_without_transactions_or_a_missing_parameter_stops_the_job() {
    let bank = Bank::<MySql>::new(&MySql::start(), "mistakes");
    let unbound = SqlSink::each(&bank.pool, "ledger", |db, _: &Payment| {
        MySql::prepared(db, "UPDATE balances SET cents = ?".to_owned(), Vec::new())
    });
    let error = failure(&bank, unbound).await;
    assert!(error.contains("parameters"), "{error}");

    bank.sql("CREATE TABLE audit (n int) ENGINE = MyISAM");
    // Only MariaDB has sequences.
    if bank.sql("SELECT VERSION()").contains("MariaDB") {
        bank.sql("CREATE SEQUENCE numbers");
    }
    let audited = || with_statement(&bank, "INSERT INTO audit VALUES (1 /*M! + NEXT VALUE FOR numbers */)");
    let error = failure(&bank, audited()).await;
    assert!(error.contains("cannot roll back"), "{error}");
    bank.sql("DELETE FROM audit; ALTER TABLE audit ENGINE = InnoDB");
    bank.job(payments(0..10), audited()).run().await.unwrap();
    assert_eq!((bank.totals(), bank.sql("SELECT count(*) FROM audit")), ([10; 3], "1".to_owned()));
}

async fn a_swallowed_error_loses_no_row<DB: Db>(bank: Bank<DB>) {
    let sink = with_statement(&bank, "INSERT INTO balances VALUES (1, 0)");
    // MySQL undoes only the failed statement.
    if DB::IS_POSTGRES {
        let error = failure(&bank, sink).await;
        assert!(error.contains("ignored a failed statement"), "{error}");
    } else {
        bank.job(payments(0..10), sink).run().await.unwrap();
    }
    bank.finish(10).await;
}

async fn undo_as_advised<DB: Db>(bank: &Bank<DB>) {
    // Nothing repeats the committed statements until an operator has followed the advice.
    assert_eq!(bank.totals(), [5; 3]);
    let error = failure(bank, booking(&bank.pool)).await;
    assert_eq!(bank.totals(), [5; 3]);
    let advice = &error[error.find("DELETE FROM").unwrap()..=error.rfind('\'').unwrap()];
    bank.sql(&format!("DELETE FROM ledger; UPDATE balances SET cents = 0; {advice}"));
}

async fn a_rollback_commits_nothing<DB: Db>(bank: Bank<DB>) {
    let error = failure(&bank, with_statement(&bank, "ROLLBACK")).await;
    if DB::IS_BUILT_IN {
        assert!(error.contains("ended its transaction, so nothing was written"), "{error}");
    } else {
        undo_as_advised(&bank).await;
    }
    assert_eq!(bank.totals(), [0; 3]);
    bank.finish(10).await;
}

async fn a_commit_is_prevented_or_reported<DB: Db>(bank: Bank<DB>) {
    let sql = if DB::IS_POSTGRES { "COMMIT" } else { "CREATE TABLE IF NOT EXISTS other (n int)" };
    let error = failure(&bank, with_statement(&bank, sql)).await;
    assert!(error.contains("ended its transaction"), "{error}");
    if !DB::IS_POSTGRES || !DB::IS_BUILT_IN {
        undo_as_advised(&bank).await;
    }
    bank.finish(10).await;
}

async fn a_nested_transaction_is_a_savepoint<DB: Db>(bank: Bank<DB>) {
    let sink = SqlSink::each(&bank.pool, "ledger", |db: &mut DB::Connection, payment: &Payment| {
        Box::pin(async move {
            let undone = DB::nested(DB::Driver::lend(db), "DELETE FROM ledger", false);
            undone.await?;
            let insert = format!("INSERT INTO ledger (id, cents) VALUES ({}, 1)", payment.id);
            let kept = DB::nested(DB::Driver::lend(db), &insert, true);
            kept.await?;
            DB::exec(db, "UPDATE balances SET cents = cents + 1 WHERE id = 1".to_owned()).await
        })
    });
    bank.job(payments(0..10), sink).run().await.unwrap();
    bank.finish(10).await;
}

async fn a_deadlock_is_retried<DB: Db>(bank: Bank<DB>) {
    let mut other = bank.pool.connection().await;
    // PostgreSQL aborts the session that notices the deadlock, and InnoDB the one that has written less.
    let setup = if DB::IS_POSTGRES { "SET deadlock_timeout = '10min'; BEGIN" } else { "BEGIN" };
    let ballast = vec!["('')"; 200].join(", ");
    let begin =
        format!("{setup}; INSERT INTO rejects (reason) VALUES {ballast}; UPDATE balances SET cents = 1 WHERE id = 2");
    DB::exec(&mut other, begin).await.unwrap();

    let [has_first_row, may_continue] = [(); 2].map(|()| Arc::new(Notify::new()));
    let calls = Arc::new(AtomicUsize::new(0));
    let shared = (has_first_row.clone(), may_continue.clone(), calls.clone());
    let sink = SqlSink::each(&bank.pool, "ledger", move |db, payment: &Payment| {
        let (has_first_row, may_continue, calls) = shared.clone();
        Box::pin(async move {
            book::<DB>(db, payment).await?;
            if calls.fetch_add(1, Relaxed) == 0 {
                has_first_row.notify_one();
                may_continue.notified().await;
            }
            DB::exec(db, "UPDATE balances SET cents = 2 WHERE id = 2".to_owned()).await?;
            Ok(())
        })
    });
    let job = tokio::spawn(bank.job(payments(0..1), sink).run());
    has_first_row.notified().await;
    may_continue.notify_one();
    DB::exec(&mut other, "UPDATE balances SET cents = 7 WHERE id = 1; ROLLBACK".to_owned()).await.unwrap();
    job.await.unwrap().unwrap();
    assert_eq!((bank.totals(), bank.letters()), ([1; 3], 0));
    assert!(calls.load(Relaxed) > 1);
}

async fn a_crash_of_the_server_is_waited_out<DB: Db>(bank: Bank<DB>) {
    let (mut sender, source) = ratified::job::channel::<Payment, i64>(1000);
    let job = tokio::spawn(bank.job_from(source, booking(&bank.pool)).run());
    sender.resume_after().await.unwrap();
    for payment in payments(0..400) {
        if payment.id == 200 {
            until(|| bank.totals()[0] > 0).await;
            bank.server.lock().unwrap().crash(|| {});
        }
        sender.send(payment.id, payment).await.unwrap();
    }
    drop(sender);
    job.await.unwrap().unwrap();
    assert_eq!((bank.totals(), bank.letters()), ([400; 3], 0));
}
