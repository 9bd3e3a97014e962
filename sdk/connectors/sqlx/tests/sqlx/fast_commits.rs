//! A commit that follows another omits its reads, and keeps all guards.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use ratified::{SinkCommitter as _, TwoPhaseSink as _, prelude::*};

use crate::{
    bank::{Bank, Db, Payment, Sink, book, booking, payments},
    drivers::{Postgres, REQUESTS},
};

on_every_driver!(guards: a_clean_commit_is_one_transaction, a_handler_cannot_end_its_transaction,
    a_changed_destination_is_noticed, a_reader_finds_what_it_has_listed_and_a_takeover_needs_no_pause);

async fn commit<DB: Db>(sink: &mut JobSink<Direct<Sink<DB>>>, id: i64) -> Result<(), BoxError> {
    sink.write(Payment { id, cents: 1 }).await?;
    sink.commit_position(&id).await?;
    Ok(())
}

async fn after_two_commits<DB: Db>(name: &str, sink: Sink<DB>) -> JobSink<Direct<Sink<DB>>> {
    let named = JobSink::named(name, sink).sink_options(|options| options.first_start(true));
    let mut sink = named.state_in_destination().open().await.unwrap();
    for id in 0..2 {
        commit(&mut sink, id).await.unwrap();
    }
    sink
}

async fn a_clean_commit_is_one_transaction<DB: Db>(bank: Bank<DB>) {
    after_two_commits("loop", booking(&bank.pool)).await;
    assert_eq!(bank.totals(), [2; 3]);
    if DB::IS_POSTGRES && DB::IS_BUILT_IN {
        let shared = "SELECT DISTINCT id FROM ledger l JOIN ratified_sqlx_markers m ON l.xmin = m.xmin";
        assert_eq!(bank.sql(shared), "1");
    }
}

#[tokio::test]
async fn a_clean_commit_takes_two_requests_and_three_beside_a_deferrable_constraint() {
    let bank = Bank::<Postgres>::new(&Postgres::start(), "requests");
    let requests = async |sink: &mut JobSink<_>, id| {
        REQUESTS.set(0);
        commit::<Postgres>(sink, id).await.unwrap();
        REQUESTS.get()
    };
    let mut sink = after_two_commits("plain", booking(&bank.pool)).await;
    // One of them may repeat the search for such constraints.
    assert_eq!(requests(&mut sink, 2).await.min(requests(&mut sink, 3).await), 2);

    bank.sql("DELETE FROM ledger; ALTER TABLE ledger ADD UNIQUE (id) DEFERRABLE INITIALLY DEFERRED");
    let mut sink = after_two_commits("deferred", booking(&bank.pool)).await;
    assert_eq!(requests(&mut sink, 2).await, 3);
    sink.write(Payment { id: 2, cents: 1 }).await.unwrap();
    let error = sink.commit_position(&3).await.unwrap_err();
    assert!(!error.is_temporary() && error.to_string().contains("duplicate key"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deferred_constraint_that_is_added_during_the_run_rejects_only_its_record() {
    let bank = Bank::<Postgres>::new(&Postgres::start(), "migrated");
    let server = bank.server.clone();
    let is_migrated = AtomicBool::new(false);
    let sink = SqlSink::each(&bank.pool, "ledger", move |db, payment: &Payment| {
        if payment.id == 3 && !is_migrated.swap(true, Relaxed) {
            server.lock().unwrap().sql("migrated", "ALTER TABLE ledger ADD UNIQUE (id) DEFERRABLE INITIALLY DEFERRED");
        }
        Box::pin(book::<Postgres>(db, payment))
    });
    let input = [payments(0..4), payments(3..6)].concat();
    bank.job(input, sink.transaction_per_input(true)).run().await.unwrap();
    assert_eq!((bank.totals(), bank.letters()), ([6; 3], 1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_error_that_the_handler_ignores_once_is_retried() {
    let bank = Bank::<Postgres>::new(&Postgres::start(), "ignored");
    let has_failed = AtomicBool::new(false);
    let sink = SqlSink::each(&bank.pool, "ledger", move |db, payment: &Payment| {
        let fails = payment.id == 3 && !has_failed.swap(true, Relaxed);
        Box::pin(async move {
            book::<Postgres>(db, payment).await?;
            if fails {
                Postgres::exec(db, "SELECT missing".to_owned()).await.unwrap_err();
            }
            Ok(())
        })
    });
    bank.job(payments(0..5), sink.transaction_per_input(true)).run().await.unwrap();
    assert_eq!((bank.totals(), bank.letters()), ([5; 3], 0));
}

#[tokio::test]
async fn a_commit_logs_one_narrow_row_with_and_without_a_disk_and_after_a_restart() {
    let bank = Bank::<Postgres>::new(&Postgres::start(), "logged");
    let log_bytes = || bank.sql("SELECT pg_current_wal_insert_lsn() - '0/0'").parse::<i64>().unwrap();
    for (name, run) in [("diskless", 0), ("diskless", 1), ("disk", 0), ("disk", 1)] {
        let sink = SqlSink::each(&bank.pool, "ledger", |_, _: &Payment| Box::pin(async { Ok(()) }));
        let named = JobSink::named(name, sink);
        let named = if name == "disk" { named.state_dir(bank.dir.path()) } else { named.state_in_destination() };
        let mut sink = named.open().await.unwrap();
        assert_eq!(sink.committed_position::<i64>().unwrap(), (run == 1).then_some(19));
        let mut logged = Vec::new();
        for id in run * 20..run * 20 + 20 {
            let before = log_bytes();
            commit::<Postgres>(&mut sink, id).await.unwrap();
            logged.push(log_bytes() - before);
        }
        logged.sort_unstable();
        assert!(logged[10] < 250, "{name}: {logged:?}");
        sink.close().await.unwrap();
    }
}

async fn a_reader_finds_what_it_has_listed_and_a_takeover_needs_no_pause<DB: Db>(bank: Bank<DB>) {
    let mut sink = after_two_commits("loop", booking(&bank.pool)).await;
    commit(&mut sink, 2).await.unwrap();
    let committer = Direct::new(booking::<DB>(&bank.pool)).committer().await.unwrap();
    let claims = committer.claims(&"loop".parse().unwrap()).remove(0);
    let keys = claims.store().list().await.unwrap();
    let key = keys.iter().find(|key| key.starts_with("commit_")).unwrap();
    let value = claims.store().get(key).await.unwrap();
    commit(&mut sink, 3).await.unwrap();
    assert!(value.is_some() && claims.store().get(key).await.unwrap() == value);

    // This replaces the base under the owner's commit row.
    claims.store().put("note", b"").await.unwrap();
    commit(&mut sink, 4).await.unwrap();
    let successor = JobSink::named("loop", booking::<DB>(&bank.pool)).state_in_destination().open().await.unwrap();
    assert_eq!(successor.committed_position::<i64>().unwrap(), Some(4));
    assert!(commit(&mut sink, 5).await.is_err());
    assert_eq!(bank.totals(), [5; 3]);
}

async fn a_handler_cannot_end_its_transaction<DB: Db>(bank: Bank<DB>) {
    let write = "INSERT INTO ledger (id, cents) VALUES (9, 1)";
    let mistakes = [
        "ROLLBACK".to_owned(),
        format!("ROLLBACK; {write}"),
        "ROLLBACK; SELECT missing".to_owned(),
        "COMMIT".to_owned(),
    ];
    for (number, mistake) in (1..).zip(mistakes) {
        let sink = SqlSink::each(&bank.pool, "ledger", move |db, payment: &Payment| {
            if payment.id == 2 { DB::exec(db, mistake.clone()) } else { Box::pin(book::<DB>(db, payment)) }
        });
        let error = commit(&mut after_two_commits(&format!("loop{number}"), sink).await, 2).await.unwrap_err();
        assert!(error.to_string().contains("the handler ended its transaction"), "{number}: {error}");
        if !DB::IS_BUILT_IN {
            bank.sql("DELETE FROM ledger WHERE id = 9");
        }
        assert_eq!(bank.totals(), [2 * number, 2 * number, 2]);
    }
}

async fn a_changed_destination_is_noticed<DB: Db>(bank: Bank<DB>) {
    let mut changes = vec![
        ("escaped", "INSERT INTO ratified_sqlx_markers VALUES ('escaped/escaped/ledger', '')", "ended its transaction"),
        ("lost", "DELETE FROM ratified_sqlx_markers WHERE name = 'lost'", "restored"),
        ("cut", "DELETE FROM ratified_sqlx_markers WHERE name = 'at/cut'", "the commit row of cut is missing"),
    ];
    if DB::IS_POSTGRES {
        changes.push(("rebuilt", "DROP TABLE ledger; CREATE TABLE ledger (id bigint, cents int)", "recreated"));
    }
    for (name, change, cause) in changes {
        let mut sink = after_two_commits(name, booking(&bank.pool)).await;
        bank.sql(change);
        let error = commit(&mut sink, 2).await.unwrap_err();
        assert!(error.to_string().contains(cause), "{name}: {error}");
        assert_eq!(bank.sql("SELECT count(*) FROM ledger WHERE id = 2"), "0");
    }
}
