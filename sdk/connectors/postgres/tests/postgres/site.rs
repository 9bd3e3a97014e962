//! Shared fixtures: test tables in a PostgreSQL server, and sinks that write to them.

use std::sync::{
    Arc,
    atomic::{AtomicU32, Ordering},
};

use ratified::{Cause, ClientName, Epoch, SinkError, SinkWriter, TwoPhaseSink, TxnContext, TxnId};

use ratified_postgres::{
    CopyRow, Database, PgRecord, PostgresSink, PostgresSinkBuilder, Staging, Table,
    spi::{PostgresHandle, PostgresWriter},
};
use ratified_servers::Postgres;

/// A number, which goes to the first table, or to the second if it is at least 1000 and there is one.
pub(crate) struct Number {
    pub(crate) n: u64,
    pub(crate) table: usize,
}

impl PgRecord for Number {
    fn table(&self) -> usize {
        self.table
    }

    fn fill(&self, row: &mut CopyRow<'_>) -> Result<(), Cause> {
        row.value(self.n);
        Ok(())
    }
}

pub(crate) fn number(n: u64) -> Number {
    Number { n, table: 0 }
}

/// Two tables, `low` and `high`, in a schema of their own, and a sink of that name.
pub(crate) struct Place {
    pub(crate) server: Arc<Postgres>,
    pub(crate) name: String,
}

impl Place {
    pub(crate) fn in_server(server: Arc<Postgres>) -> Self {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let name = format!("place{}", COUNT.fetch_add(1, Ordering::SeqCst));
        let table = |table: &str| {
            format!(
                "CREATE TABLE {name}.{table} (seq bigint GENERATED ALWAYS AS IDENTITY, n bigint NOT NULL CHECK (n >= \
                 0));"
            )
        };
        server.sql(&format!("CREATE SCHEMA {name}; {} {}", table("low"), table("high")));
        Self { server, name }
    }

    /// Creates the tables in a server of their own. No test kills that server, so it runs without fsync.
    pub(crate) fn new() -> Self {
        Self::in_server(Arc::new(Postgres::start_with(&[("fsync", "off")])))
    }

    pub(crate) fn table(&self, name: &str) -> Table {
        Table::new(name, ["n"]).unwrap().in_schema(&self.name).unwrap()
    }

    pub(crate) fn builder(&self, staging: Staging) -> PostgresSinkBuilder<Number> {
        self.builder_at(&self.server.url(), staging)
    }

    pub(crate) fn builder_at(&self, url: &str, staging: Staging) -> PostgresSinkBuilder<Number> {
        self.builder_on(Database::new(url).unwrap(), staging)
    }

    pub(crate) fn builder_on(&self, database: Database, staging: Staging) -> PostgresSinkBuilder<Number> {
        let tables = [self.table("low"), self.table("high")];
        PostgresSink::builder(database, tables).name(&self.name).schema("own").staging(staging)
    }

    pub(crate) fn sink(&self, staging: Staging) -> PostgresSink<Number> {
        self.builder(staging).build().unwrap()
    }

    /// Returns the numbers in `low` and then those in `high`, each in insertion order.
    pub(crate) fn visible(&self) -> Vec<u64> {
        let both = ["low", "high"].map(|table| format!("SELECT n FROM {}.{table} ORDER BY seq;", self.name));
        self.server.sql(&both.concat()).lines().map(|line| line.parse().unwrap()).collect()
    }

    pub(crate) fn prepared(&self) -> String {
        self.server.sql("SELECT gid FROM pg_prepared_xacts ORDER BY gid")
    }
}

pub(crate) const STAGINGS: [Staging; 2] = [Staging::Prepared, Staging::Ledger];

pub(crate) fn client() -> ClientName {
    "shop.sink.0".parse().unwrap()
}

/// The n-th transaction of the client.
pub(crate) fn txn(n: u32) -> TxnContext {
    let id: TxnId = format!("0190f2c4-7a61-7c3e-9d0a-0d0f{n:08x}").parse().unwrap();
    TxnContext::new(client(), id, Epoch::FIRST)
}

/// Stages these numbers in the first table, including `pre_commit`.
pub(crate) async fn stage(writer: &mut PostgresWriter<Number>, txn: &TxnContext, numbers: &[u64]) -> PostgresHandle {
    let mut handle = writer.begin(txn).await.unwrap();
    let records = numbers.iter().map(|n| number(*n)).collect();
    writer.write(txn, &mut handle, records).await.unwrap();
    writer.pre_commit(txn, &mut handle).await.unwrap();
    handle
}

/// Waits until a query returns this text.
pub(crate) async fn until(server: &Postgres, query: &str, expected: &str) {
    for _ in 0..3000 {
        if server.sql(query) == expected {
            return;
        }
        tokio::time::sleep(std::time::Duration::from_millis(40)).await;
    }
    panic!("{query} returns {}, not {expected}", server.sql(query));
}

/// The text of an error that must be a loss.
#[track_caller]
pub(crate) fn loss<T: std::fmt::Debug>(result: Result<T, SinkError>) -> String {
    match result {
        Err(SinkError::Rejected(cause)) if cause.is_lost() => cause.to_string(),
        other => panic!("not a loss: {other:?}"),
    }
}

/// Creates a committer and then a writer, in the same order as the runtime.
pub(crate) async fn open(
    sink: &PostgresSink<Number>,
) -> (ratified_postgres::spi::PostgresCommitter, PostgresWriter<Number>) {
    let committer = sink.committer().await.unwrap();
    (committer, sink.writer().await.unwrap())
}
