//! A commit that follows another omits its reads, and keeps all guards.

use ratified::prelude::*;

use crate::{
    bank::{Bank, Db, Payment, Sink, book, booking},
    drivers::{Postgres, REQUESTS},
};

on_every_driver!(guards: a_clean_commit_is_one_transaction, a_handler_cannot_end_its_transaction, a_changed_destination_is_noticed);

async fn commit<DB: Db>(sink: &mut JobSink<Direct<Sink<DB>>>, id: i64) -> Result<(), BoxError> {
    sink.write(Payment { id, cents: 1 }).await?;
    sink.commit_position(&id).await?;
    Ok(())
}

async fn after_two_commits<DB: Db>(name: &str, sink: Sink<DB>) -> JobSink<Direct<Sink<DB>>> {
    let mut sink = JobSink::named(name, sink).state_in_destination().open().await.unwrap();
    for id in 0..2 {
        commit(&mut sink, id).await.unwrap();
    }
    sink
}

async fn a_clean_commit_is_one_transaction<DB: Db>(bank: Bank<DB>) {
    after_two_commits("loop", booking(&bank.pool)).await;
    assert_eq!(bank.totals(), [2; 3]);
    if DB::IS_POSTGRES && DB::IS_BUILT_IN {
        let shared = "SELECT id FROM ledger l JOIN ratified_sqlx_markers m ON l.xmin = m.xmin";
        assert_eq!(bank.sql(shared), "1");
    }
}

#[tokio::test]
async fn a_clean_commit_without_callbacks_takes_three_requests() {
    let bank = Bank::<Postgres>::new(&Postgres::start(), "requests");
    let mut sink = after_two_commits("loop", booking(&bank.pool)).await;
    REQUESTS.set(0);
    commit(&mut sink, 2).await.unwrap();
    assert_eq!(REQUESTS.get(), 3);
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
