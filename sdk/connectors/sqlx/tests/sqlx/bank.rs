//! A schema with a balance and a ledger, and jobs that book payments into both.

use std::{
    ops::Range,
    sync::{Arc, Mutex},
    time::Duration,
};

use ratified::{
    job::{JobBuilder, JobSource},
    prelude::*,
};
use ratified_servers::SqlServer;
use serde::{Deserialize, Serialize};

pub(crate) use crate::drivers::Db;
use crate::drivers::Pool;

pub(crate) type Server = Arc<Mutex<SqlServer>>;
pub(crate) type Sink<DB> = SqlSink<Pool<DB>, Payment>;

const TABLES: &str = "CREATE TABLE balances (id int PRIMARY KEY, cents bigint); INSERT INTO balances VALUES (1, 0), \
    (2, 0); CREATE TABLE ledger (seq serial, id bigint, cents int CHECK (cents > 0)); CREATE TABLE rejects (position \
    text, content text, reason text)";

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Payment {
    pub(crate) id: i64,
    pub(crate) cents: i64,
}

/// Payments of one cent.
pub(crate) fn payments(ids: Range<i64>) -> Vec<Payment> {
    ids.map(|id| Payment { id, cents: 1 }).collect()
}

/// The ledger's CHECK can fail only after the balance has changed.
pub(crate) async fn book<DB: Db>(db: &mut DB::Connection, payment: &Payment) -> Result<(), BoxError> {
    let Payment { id, cents } = payment;
    DB::exec(db, format!("UPDATE balances SET cents = cents + {cents} WHERE id = 1")).await?;
    DB::exec(db, format!("INSERT INTO ledger (id, cents) VALUES ({id}, {cents})")).await?;
    Ok(())
}

pub(crate) fn booking<DB: Db>(pool: &Pool<DB>) -> Sink<DB> {
    SqlSink::each(pool, "ledger", |db, payment| Box::pin(book::<DB>(db, payment))).transaction_per_input(false)
}

pub(crate) async fn until(mut holds: impl FnMut() -> bool) {
    while !holds() {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

pub(crate) struct Bank<DB: Db> {
    pub(crate) server: Server,
    pub(crate) schema: String,
    pub(crate) pool: Pool<DB>,
    pub(crate) dir: tempfile::TempDir,
}

impl<DB: Db> Bank<DB> {
    pub(crate) fn new(server: &Server, name: &str) -> Self {
        println!("case {name}");
        let schema: String = name.chars().take(60).collect();
        let text = if DB::IS_POSTGRES { "text" } else { "longtext" };
        server.lock().unwrap().create(&schema, &TABLES.replace("text", text));
        let pool = Pool::new(&server.lock().unwrap().url(&schema));
        Self { server: server.clone(), schema, pool, dir: tempfile::tempdir().unwrap() }
    }

    pub(crate) fn url(&self) -> String {
        self.server.lock().unwrap().url(&self.schema)
    }

    pub(crate) fn sql(&self, statements: &str) -> String {
        self.server.lock().unwrap().sql(&self.schema, statements)
    }

    /// The balance, the ledger's rows and their distinct ids.
    pub(crate) fn totals(&self) -> [i64; 3] {
        let row =
            self.sql("SELECT (SELECT cents FROM balances WHERE id = 1), count(*), count(DISTINCT id) FROM ledger");
        Vec::from_iter(row.split('|').map(|number| number.parse().unwrap())).try_into().unwrap()
    }

    pub(crate) fn letters(&self) -> usize {
        self.sql("SELECT count(*) FROM rejects").parse().unwrap()
    }

    /// A job without a disk.
    pub(crate) fn job_from<J>(&self, source: J, sink: Sink<DB>) -> JobBuilder<J, Direct<Sink<DB>>>
    where
        J: JobSource<Value = Payment>,
    {
        let job = Job::named("payments").source(source).sink(sink).stop_on_signals(false);
        job.dead_letters(SqlSink::dead_letters(&self.pool, "rejects")).state_in_destination()
    }

    pub(crate) fn job(
        &self,
        input: Vec<Payment>,
        sink: Sink<DB>,
    ) -> JobBuilder<MemorySource<Payment>, Direct<Sink<DB>>> {
        self.job_from(MemorySource::new(input), sink)
    }

    /// Runs the correct job on this many payments, and checks that each is booked once.
    pub(crate) async fn finish(&self, count: i64) {
        self.job(payments(0..count), booking(&self.pool)).run().await.unwrap();
        assert_eq!(self.totals(), [count; 3]);
    }
}
