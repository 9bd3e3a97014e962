//! The sink shares the database and the pool with the rest of a service.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use async_trait::async_trait;
use ratified::{
    job::{Read, Source, SourceCapabilities},
    prelude::*,
};
use ratified_servers::SqlServer;
use ratified_sqlx::{Driver, dialect::Dialect as _};
use sqlx::postgres::PgConnectOptions;

use crate::drivers::{Pool, Postgres};
use tokio::sync::Notify;

use crate::bank::{Bank, Db, Payment, book, booking, payments};

on_every_driver!(pools:
    a_pool_of_one_is_rejected_and_two_suffice,
    one_free_connection_is_enough_for_letters_and_state,
    connections_return_to_the_pool_clean,
    a_restricted_role_gets_the_sql_for_its_migration,
);
on_every_driver!(locks: no_lock_is_held_while_the_source_is_slow, a_frozen_owner_does_not_block_its_successor);

fn with_pool<DB: Db>(bank: Bank<DB>, size: u32, url: &str) -> Bank<DB> {
    Bank { pool: Pool::of(DB::driver(url, size)), ..bank }
}

fn with_one_bad_record() -> Vec<Payment> {
    [payments(0..200), vec![Payment { id: -1, cents: -1 }]].concat()
}

async fn a_pool_of_one_is_rejected_and_two_suffice<DB: Db>(bank: Bank<DB>) {
    let url = bank.url();
    let bank = with_pool(bank, 1, &url);
    let error = bank.job(Vec::new(), booking(&bank.pool)).run().await.unwrap_err();
    assert!(error.to_string().contains("max_connections(1); raise it to at least 2"), "{error}");
    let bank = with_pool(bank, 2, &url);
    bank.job(with_one_bad_record(), booking(&bank.pool)).run().await.unwrap();
    assert_eq!((bank.totals(), bank.letters()), ([200; 3], 1));
}

async fn one_free_connection_is_enough_for_letters_and_state<DB: Db>(bank: Bank<DB>) {
    let url = bank.url();
    let bank = with_pool(bank, 2, &url);
    let _request = bank.pool.connection().await;
    let remember = |seen: &mut String, payment: Payment, emit: &mut Vec<Payment>| {
        seen.push_str(&"x".repeat(20_000));
        emit.push(payment);
        Ok(())
    };
    let input = bank.dir.path().join("in.jsonl");
    // These letters fill more than one frame of their spool.
    let unreadable = format!("{}\n", "x".repeat(800_000)).repeat(4);
    let rejected = "{\"id\":1,\"cents\":1}\n{\"id\":2,\"cents\":0}\n";
    for text in [format!("{rejected}{unreadable}"), format!("{rejected}{unreadable}{rejected}")] {
        std::fs::write(&input, text).unwrap();
        let job = Job::named("payments")
            .source(JsonLinesSource::<Payment>::new(&input))
            .stateful(State::version(1), remember);
        let job = job.sink(booking(&bank.pool)).dead_letters(SqlSink::dead_letters(&bank.pool, "rejects"));
        let no_restart = RetryPolicy::default().max_restarts_without_progress(0);
        job.retry_policy(no_restart).state_in_destination().run().await.unwrap();
    }
    assert_eq!((bank.totals()[0], bank.letters()), (2, 6));
}

async fn connections_return_to_the_pool_clean<DB: Db>(bank: Bank<DB>) {
    let url = bank.url();
    let bank = with_pool(bank, 2, &url);
    bank.job(with_one_bad_record(), booking(&bank.pool)).run().await.unwrap();
    let mut connections = [bank.pool.connection().await, bank.pool.connection().await];
    for (count, connection) in (1..).zip(&mut connections) {
        let has_default_timeout = if DB::IS_POSTGRES {
            "current_setting('idle_in_transaction_session_timeout') = '0'"
        } else {
            "@@SESSION.wait_timeout = @@GLOBAL.wait_timeout"
        };
        let update = format!("UPDATE balances SET cents = cents + 1 WHERE id = 2 AND {has_default_timeout}");
        DB::exec(connection, update).await.unwrap();
        assert_eq!(bank.sql("SELECT cents FROM balances WHERE id = 2"), count.to_string());
    }
}

async fn a_restricted_role_gets_the_sql_for_its_migration<DB: Db>(bank: Bank<DB>) {
    let schema = bank.schema.clone();
    let (role, url) = if DB::IS_POSTGRES {
        bank.sql(&format!(
            "CREATE ROLE app LOGIN; GRANT USAGE ON SCHEMA {schema} TO app; GRANT USAGE ON ledger_seq_seq TO app"
        ));
        ("app", bank.url().replace("tester", "app"))
    } else {
        bank.sql("CREATE USER app@'127.0.0.1'");
        ("app@'127.0.0.1'", bank.url().replace("root@", "app@"))
    };
    let bank = with_pool(bank, 4, &url);
    let grant = |table: &str| bank.sql(&format!("GRANT SELECT, INSERT, UPDATE, DELETE ON {table} TO {role}"));
    let stop = async || bank.job(payments(0..10), booking(&bank.pool)).run().await.unwrap_err().to_string();
    grant("ledger");
    grant("rejects");
    let error = stop().await;
    assert!(
        <DB::Driver as Driver>::Dialect::control_tables().lines().all(|statement| error.contains(statement)),
        "{error}"
    );

    bank.sql(<DB::Driver as Driver>::Dialect::control_tables());
    grant("ratified_sqlx_markers");
    grant("ratified_sqlx_state");
    let error = stop().await;
    assert!(error.contains("denied") && bank.letters() == 0, "{error}");
    grant("balances");
    bank.finish(10).await;
}

/// Returns full reads, as a backlog does. Before each, it needs the row that the job updates.
struct Paged<DB: Db> {
    pool: Pool<DB>,
    next: i64,
    was_blocked: Arc<AtomicBool>,
}

#[async_trait]
impl<DB: Db> Source for Paged<DB> {
    type Record = Payment;
    type Position = i64;

    async fn seek(&mut self, position: Option<&i64>) -> Result<(), Cause> {
        self.next = position.copied().unwrap_or(0);
        Ok(())
    }

    async fn read(&mut self, max_records: usize) -> Result<Read<Payment>, Cause> {
        tokio::time::sleep(Duration::from_millis(30)).await;
        // The reader runs ahead of the writer, so this may wait. But the lock must be released without further input.
        let mut db = self.pool.connection().await;
        let update = DB::exec(&mut db, "UPDATE balances SET cents = cents WHERE id = 1".to_owned());
        if tokio::time::timeout(Duration::from_secs(40), update).await.is_err() {
            self.was_blocked.store(true, Relaxed);
        }
        let page = self.next..(self.next + i64::try_from(max_records).unwrap()).min(600);
        self.next = page.end;
        Ok(if page.is_empty() { Read::End } else { Read::Records(payments(page)) })
    }

    fn position(&self) -> i64 {
        self.next
    }

    fn capabilities(&self) -> SourceCapabilities {
        SourceCapabilities::default().bounded(true)
    }
}

async fn no_lock_is_held_while_the_source_is_slow<DB: Db>(bank: Bank<DB>) {
    let was_blocked = Arc::new(AtomicBool::new(false));
    let source = CustomSource::new(Paged { pool: bank.pool.clone(), next: 0, was_blocked: was_blocked.clone() });
    let job = bank.job_from(source, booking(&bank.pool)).batch_records(100).checkpoint_records(300);
    let summary = job.checkpoint_interval(Duration::from_secs(3600)).run().await.unwrap();
    assert!(!was_blocked.load(Relaxed));
    // A job that had begun its transaction would have had to commit it early.
    assert!(summary.commits <= 2, "{summary}");
    assert_eq!(bank.totals(), [600; 3]);
}

async fn a_frozen_owner_does_not_block_its_successor<DB: Db>(bank: Bank<DB>) {
    let [is_frozen, may_wake] = [(); 2].map(|()| Arc::new(Notify::new()));
    let signals = (is_frozen.clone(), may_wake.clone());
    let freezing = SqlSink::each(&bank.pool, "ledger", move |db, payment: &Payment| {
        let (is_frozen, may_wake) = signals.clone();
        Box::pin(async move {
            book::<DB>(db, payment).await?;
            if payment.id == 9 {
                is_frozen.notify_one();
                may_wake.notified().await;
            }
            Ok(())
        })
    });
    let frozen = tokio::spawn(bank.job(payments(0..10), freezing.timeout(Duration::from_secs(3600))).run());
    is_frozen.notified().await;
    bank.finish(20).await;
    may_wake.notify_one();
    let error = frozen.await.unwrap().unwrap_err();
    assert!(error.is_fenced(), "{error}");
    assert_eq!(bank.totals(), [20; 3]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_works_through_pgbouncer_and_leaves_its_sessions_unchanged() {
    let server = Postgres::start();
    let bank = Bank::<Postgres>::new(&server, "pooled");
    bank.sql("ALTER DATABASE postgres SET search_path = pooled");
    let pooler = match &*server.lock().unwrap() {
        SqlServer::Postgres(server) => server.pooler("pool_mode = transaction\ndefault_pool_size = 3"),
        SqlServer::MariaDb(_) => unreachable!(),
    };
    let options = pooler.url().parse::<PgConnectOptions>().unwrap().extra_float_digits(None);
    let bank = Bank { pool: Pool::of(sqlx::Pool::connect_lazy_with(options)), ..bank };
    bank.job(with_one_bad_record(), booking(&bank.pool)).checkpoint_records(50).run().await.unwrap();
    assert_eq!((bank.totals(), bank.letters()), ([200; 3], 1));

    let mut transactions = Vec::new();
    for _ in 0..3 {
        let mut transaction = bank.pool.connection().await;
        Postgres::exec(&mut transaction, "BEGIN; INSERT INTO rejects DEFAULT VALUES".to_owned()).await.unwrap();
        transactions.push(transaction);
    }
    assert_eq!(bank.sql("SELECT count(*) FROM pg_locks WHERE locktype = 'advisory'"), "0");
}
