//! One connection, and the calls on it, each within its time.

use std::{
    future::Future,
    sync::atomic::{AtomicBool, Ordering},
};

use bytes::BytesMut;
use futures_util::future::join3;
use tokio::{task::JoinHandle, time::timeout};
use tokio_postgres::{
    Client, Error, NoTls, Row,
    types::{ToSql, Type},
};
use tokio_postgres_rustls::MakeRustlsConnect;

use super::{Database, Failure};
use ratified_runtime::Cause;

/// Parameters of a statement.
pub(crate) type Values<'a> = &'a [&'a (dyn ToSql + Sync)];

/// Parameters with their types.
pub(crate) type TypedValues<'a> = &'a [(&'a (dyn ToSql + Sync), Type)];

/// A connection. When it is dropped the server undoes whatever was not committed or prepared.
pub(crate) struct Session {
    client: Client,
    connection: JoinHandle<()>,
    timeout: std::time::Duration,
    /// The statements that begin each transaction; empty if calls run as they are.
    prelude: String,
    is_in_transaction: AtomicBool,
}

impl Drop for Session {
    fn drop(&mut self) {
        // Nothing that was said and not yet sent may arrive later.
        self.connection.abort();
    }
}

impl Session {
    /// Connects as this application.
    pub(crate) async fn connect(database: &Database, application: &str) -> Result<Self, Failure> {
        let doing = "connect to the database";
        let mut config = database.config.clone();
        config.application_name(application);
        if config.get_connect_timeout().is_none() {
            config.connect_timeout(database.timeout);
        }
        let tls = database.load_tls().map_err(|why| Failure::permanent(doing, why))?;
        let connect = async {
            let Some(tls) = tls else {
                let (client, connection) = config.connect(NoTls).await?;
                return Ok((client, tokio::spawn(watch(connection))));
            };
            let (client, connection) = config.connect(MakeRustlsConnect::new(tls)).await?;
            Ok((client, tokio::spawn(watch(connection))))
        };
        match timeout(database.timeout, connect).await {
            Ok(Ok((client, connection))) => Ok(Self {
                client,
                connection,
                timeout: database.timeout,
                prelude: String::new(),
                is_in_transaction: AtomicBool::new(false),
            }),
            Ok(Err(error)) => Err(Failure::of_connect(doing, error)),
            Err(_) => Err(Failure::timeout(doing, database.timeout)),
        }
    }

    /// The driver's client, for calls inside of [`within`](Self::within).
    pub(crate) fn client(&self) -> &Client {
        &self.client
    }

    /// Whether the server may still be there.
    pub(crate) fn is_open(&self) -> bool {
        !self.client.is_closed()
    }

    /// How long a call may take, in milliseconds, as the server's settings have it.
    pub(crate) fn timeout_ms(&self) -> u128 {
        self.timeout.as_millis()
    }

    /// Waits for a call, but not for ever.
    pub(crate) async fn within<T>(
        &self,
        doing: &str,
        call: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Failure> {
        match timeout(self.timeout, call).await {
            Ok(result) => result.map_err(|error| Failure::new(doing, error)),
            Err(_) => {
                // Whatever the server still does is its own; this connection tells nothing more about it.
                self.connection.abort();
                Err(Failure::timeout(doing, self.timeout))
            }
        }
    }

    /// Adds statements to the start of every later transaction. The first must be `BEGIN`.
    ///
    /// A transaction pooler keeps no session state, so settings are `SET LOCAL` here. From now on, a call outside
    /// [`begin`](Self::begin) gets a transaction of its own, and such calls must not overlap.
    pub(crate) fn extend_prelude(&mut self, statements: &str) {
        self.prelude += statements;
        self.prelude += "; ";
    }

    /// Begins a transaction with the prelude and these statements.
    pub(crate) async fn begin(&self, statements: &str) -> Result<(), Failure> {
        self.is_in_transaction.store(true, Ordering::Relaxed);
        let statements = format!("{}{statements}", self.prelude);
        self.within("begin", self.client.batch_execute(&statements)).await.map_err(Failure::of_prelude)
    }

    /// Runs statements without the prelude, after which no transaction is open: `COMMIT`, or `COMMIT PREPARED`.
    pub(crate) async fn end(&self, doing: &str, statements: &str) -> Result<(), Failure> {
        self.within(doing, self.client.batch_execute(statements)).await?;
        self.is_in_transaction.store(false, Ordering::Relaxed);
        Ok(())
    }

    pub(crate) fn is_in_transaction(&self) -> bool {
        self.is_in_transaction.load(Ordering::Relaxed)
    }

    /// Runs a call in the open transaction, or in one of its own. Either takes one round trip.
    async fn call<T>(&self, doing: &str, call: impl Future<Output = Result<T, Error>>) -> Result<T, Failure> {
        if self.prelude.is_empty() || self.is_in_transaction() {
            return self.within(doing, call).await;
        }
        // The driver sends requests in the order in which they are first polled. After an error, END rolls back.
        let all = Box::pin(join3(self.client.batch_execute(&self.prelude), call, self.client.batch_execute("END")));
        let (begun, result, ended) = self.within(doing, async { Ok(all.await) }).await?;
        begun.map_err(|error| Failure::new(doing, error).of_prelude())?;
        result.and_then(|value| ended.map(|()| value)).map_err(|error| Failure::new(doing, error))
    }

    /// All rows of a query.
    pub(crate) async fn query(&self, doing: &str, sql: &str, values: Values<'_>) -> Result<Vec<Row>, Failure> {
        self.query_typed(doing, sql, &with_types(values)).await
    }

    /// All rows of a query. No call here leaves a named statement, which a pooler's server session would keep.
    pub(crate) async fn query_typed(
        &self,
        doing: &str,
        sql: &str,
        values: TypedValues<'_>,
    ) -> Result<Vec<Row>, Failure> {
        self.call(doing, self.client.query_typed(sql, values)).await
    }

    /// The same for a query that returns one row.
    pub(crate) async fn query_typed_one(
        &self,
        doing: &str,
        sql: &str,
        values: TypedValues<'_>,
    ) -> Result<Row, Failure> {
        self.query_typed(doing, sql, values)
            .await?
            .pop()
            .ok_or_else(|| Failure::permanent(doing, "the query returned no row"))
    }

    /// The row of a query that has exactly one.
    pub(crate) async fn query_one(&self, doing: &str, sql: &str, values: Values<'_>) -> Result<Row, Failure> {
        self.query_typed_one(doing, sql, &with_types(values)).await
    }

    /// The row of a query that has at most one.
    pub(crate) async fn query_opt(&self, doing: &str, sql: &str, values: Values<'_>) -> Result<Option<Row>, Failure> {
        Ok(self.query(doing, sql, values).await?.pop())
    }

    /// How many rows a statement has changed.
    pub(crate) async fn execute(&self, doing: &str, sql: &str, values: Values<'_>) -> Result<u64, Failure> {
        self.call(doing, self.client.execute_typed(sql, &with_types(values))).await
    }

    /// Runs statements without parameters.
    pub(crate) async fn run(&self, doing: &str, statements: &str) -> Result<(), Failure> {
        self.call(doing, self.client.batch_execute(statements)).await
    }
}

/// Pairs each value with the type that it converts to. Asking the server would need a named statement.
fn with_types<'a>(values: Values<'a>) -> Vec<(&'a (dyn ToSql + Sync), Type)> {
    const TYPES: [Type; 8] =
        [Type::TEXT, Type::UUID, Type::TEXT_ARRAY, Type::INT8, Type::INT4, Type::FLOAT8, Type::BOOL, Type::OID_ARRAY];
    let type_of = |value: &(dyn ToSql + Sync)| {
        // For any other value, the driver reports the mismatch.
        TYPES.into_iter().find(|kind| value.to_sql_checked(kind, &mut BytesMut::new()).is_ok()).unwrap_or(Type::TEXT)
    };
    values.iter().map(|value| (*value, type_of(*value))).collect()
}

async fn watch(connection: impl Future<Output = Result<(), Error>>) {
    if let Err(error) = connection.await {
        tracing::debug!(error = %Cause::new(error), "a database connection ended");
    }
}
