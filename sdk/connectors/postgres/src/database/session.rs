//! One database connection. Every call on it has a timeout, and takes a phrase `doing` that its error starts with.

use std::{
    future::poll_fn,
    pin::pin,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    task::Poll,
    time::Duration,
};

use bytes::BytesMut;
use futures_util::future::{BoxFuture, join3, maybe_done};
use tokio::{
    task::{AbortHandle, JoinHandle},
    time::timeout,
};
use tokio_postgres::{
    Client, Error, Row,
    error::SqlState,
    types::{FromSqlOwned, ToSql, Type},
};

use super::{Database, Failure, silence::warn_if_slow, value_at};

pub(crate) type Values<'a> = &'a [&'a (dyn ToSql + Sync)];

pub(crate) type TypedValues<'a> = &'a [(&'a (dyn ToSql + Sync), Type)];

/// A connection. When it is dropped the server undoes whatever was not committed or prepared.
pub(crate) struct Session {
    client: Arc<Client>,
    connection: JoinHandle<()>,
    /// The hosts and the database, for errors and warnings.
    address: String,
    timeout: Duration,
    /// Set by `allow_slow_calls`: the server process whose activity extends the timeout, and how to reach it.
    worker: Mutex<Option<Box<(Database, i32)>>>,
    /// The statements that begin each transaction; empty if calls run as they are.
    prelude: String,
    is_in_transaction: AtomicBool,
}

impl Drop for Session {
    fn drop(&mut self) {
        // A request that is queued but not yet sent must not reach the server later.
        self.connection.abort();
    }
}

impl Session {
    pub(crate) fn connect<'a>(database: &'a Database, application: &'a str) -> BoxFuture<'a, Result<Self, Failure>> {
        Box::pin(async move {
            let address = database.address();
            let doing = &format!("connect to the database {address}");
            let (mut config, missing) = database.current_config().await?; // `missing` says why there is no password.
            config.application_name(application);
            let tls = database.load_tls().map_err(|why| Failure::permanent(doing, why))?;
            let connecting = pin!(ratified_postgres_connect::connect(&config, tls));
            let connected = timeout(database.timeout, warn_if_slow(&address, "connect", connecting))
                .await
                .map_err(|_| Failure::timeout("connect to the database", &address, database.timeout))?
                .map_err(|error| Failure::of_connect(doing, error, missing.as_deref(), database.may_be_rotating()))?;
            if let Some(why) = connected.unsupported {
                return Err(Failure::permanent(doing, why));
            }
            if let Some(password) = &database.password {
                password.note_login(); // From here on, a rejected password counts as a rotation in progress.
            }
            Ok(Self {
                client: Arc::new(connected.client),
                connection: connected.task,
                address,
                timeout: database.timeout,
                worker: Mutex::new(None),
                prelude: String::new(),
                is_in_transaction: AtomicBool::new(false),
            })
        })
    }

    /// The driver's client, for calls inside of [`within`](Self::within). A call that outlives its caller clones it.
    pub(crate) fn client(&self) -> &Arc<Client> {
        &self.client
    }

    /// Closes the connection from another task.
    pub(crate) fn closer(&self) -> AbortHandle {
        self.connection.abort_handle()
    }

    pub(crate) fn is_open(&self) -> bool {
        !self.client.is_closed()
    }

    pub(crate) fn timeout_ms(&self) -> u128 {
        self.timeout.as_millis()
    }

    /// Waits for a call until the timeout. With a `worker`, waits again for as long as that process is busy.
    pub(crate) async fn within<T>(
        &self,
        doing: &str,
        call: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Failure> {
        let call = pin!(call);
        let mut call = pin!(warn_if_slow(&self.address, doing, call));
        let mut wait = self.timeout;
        loop {
            if let Ok(result) = timeout(wait, &mut call).await {
                return result.map_err(|error| Failure::of_call(doing, &self.address, error));
            }
            let was_last_wait = wait < self.timeout;
            let worker = self.worker.lock().unwrap_or_else(PoisonError::into_inner).clone();
            let Some((database, pid)) = worker.as_deref() else { break };
            if was_last_wait {
                break;
            }
            if !is_working(database, *pid, doing).await {
                // The server may just have finished, so its response gets one last, short wait.
                wait /= 10;
            }
        }
        // The server may still be running the call. Close the connection, since its state is unknown.
        self.connection.abort();
        Err(Failure::timeout(doing, &self.address, self.timeout))
    }

    /// Lets the calls of the open transaction exceed the timeout while the server is working on them.
    #[cfg(feature = "cdc")]
    pub(crate) async fn allow_slow_calls(&self, database: &Database) -> Result<(), Failure> {
        let pid = self.query_value("identify the server process", "SELECT pg_backend_pid()", &[]).await?;
        *self.worker.lock().unwrap_or_else(PoisonError::into_inner) = Some(Box::new((database.clone(), pid)));
        Ok(())
    }

    /// Adds statements to the start of every later transaction. The first must be `BEGIN`.
    ///
    /// A transaction pooler keeps no session state, so settings are `SET LOCAL` here. From now on, a call outside
    /// [`begin`](Self::begin) gets a transaction of its own, and such calls must not overlap.
    pub(crate) fn extend_prelude(&mut self, statements: &str) {
        self.prelude += statements;
        self.prelude += "; ";
    }

    pub(crate) fn clear_prelude(&mut self) {
        self.prelude.clear();
    }

    /// Runs the prelude and `statements`. `of_prelude` recognizes that the server behind a pooler has changed.
    pub(crate) fn begin<'a>(&'a self, statements: &'a str) -> BoxFuture<'a, Result<(), Failure>> {
        Box::pin(async move {
            self.is_in_transaction.store(true, Ordering::Relaxed);
            let statements = format!("{}{statements}", self.prelude);
            self.within("begin", self.client.batch_execute(&statements)).await.map_err(Failure::of_prelude)
        })
    }

    /// Like [`begin`](Self::begin), for a transaction that keeps one snapshot from now on.
    #[cfg(feature = "cdc")]
    pub(crate) async fn begin_repeatable_read(&self, statements: &str) -> Result<(), Failure> {
        self.is_in_transaction.store(true, Ordering::Relaxed);
        let statements =
            format!("{}{statements}; SELECT", self.prelude.replacen("READ COMMITTED", "REPEATABLE READ", 1));
        self.within("begin", self.client.batch_execute(&statements)).await.map_err(Failure::of_prelude)
    }

    /// Runs statements without the prelude, after which no transaction is open: `COMMIT`, or `COMMIT PREPARED`.
    pub(crate) fn end<'a>(&'a self, doing: &'a str, statements: &'a str) -> BoxFuture<'a, Result<(), Failure>> {
        Box::pin(async move {
            self.within(doing, self.client.batch_execute(statements)).await?;
            self.is_in_transaction.store(false, Ordering::Relaxed);
            *self.worker.lock().unwrap_or_else(PoisonError::into_inner) = None;
            Ok(())
        })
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
        begun.map_err(|error| Failure::of_call(doing, &self.address, error).of_prelude())?;
        let result = result.and_then(|value| ended.map(|()| value));
        if result.as_ref().is_err_and(|error| error.code() == Some(&SqlState::READ_ONLY_SQL_TRANSACTION)) {
            Box::pin(self.discard()).await;
        }
        result.map_err(|error| Failure::of_call(doing, &self.address, error))
    }

    /// Ends the server's session, which keeps a read-only default of its database or role after that is lifted. A
    /// pooler closes its own connection only if the client leaves a transaction open.
    async fn discard(&self) {
        self.is_in_transaction.store(true, Ordering::Relaxed);
        let _best_effort = self.within("begin", self.client.batch_execute("BEGIN")).await;
        self.connection.abort();
    }

    pub(crate) async fn query(&self, doing: &str, sql: &str, values: Values<'_>) -> Result<Vec<Row>, Failure> {
        self.query_typed(doing, sql, &with_types(values)).await
    }

    /// No call here leaves a named statement, which a pooler's server session would keep.
    pub(crate) fn query_typed<'a>(
        &'a self,
        doing: &'a str,
        sql: &'a str,
        values: TypedValues<'a>,
    ) -> BoxFuture<'a, Result<Vec<Row>, Failure>> {
        Box::pin(async move { self.call(doing, self.client.query_typed(sql, values)).await })
    }

    pub(crate) async fn query_typed_one(
        &self,
        doing: &str,
        sql: &str,
        values: TypedValues<'_>,
    ) -> Result<Row, Failure> {
        let mut rows = self.query_typed(doing, sql, values).await?;
        rows.pop().ok_or_else(|| Failure::permanent(doing, "the query returned no row"))
    }

    pub(crate) async fn query_one(&self, doing: &str, sql: &str, values: Values<'_>) -> Result<Row, Failure> {
        self.query_typed_one(doing, sql, &with_types(values)).await
    }

    pub(crate) async fn query_opt(&self, doing: &str, sql: &str, values: Values<'_>) -> Result<Option<Row>, Failure> {
        Ok(self.query(doing, sql, values).await?.pop())
    }

    pub(crate) async fn query_value<T>(&self, doing: &str, sql: &str, values: Values<'_>) -> Result<T, Failure>
    where
        T: FromSqlOwned,
    {
        value_at(&self.query_one(doing, sql, values).await?, 0, doing)
    }

    /// How many rows a statement has changed.
    pub(crate) fn execute<'a>(
        &'a self,
        doing: &'a str,
        sql: &'a str,
        values: Values<'a>,
    ) -> BoxFuture<'a, Result<u64, Failure>> {
        Box::pin(async move { self.call(doing, self.client.execute_typed(sql, &with_types(values))).await })
    }

    pub(crate) fn run<'a>(&'a self, doing: &'a str, statements: &'a str) -> BoxFuture<'a, Result<(), Failure>> {
        Box::pin(async move { self.call(doing, self.client.batch_execute(statements)).await })
    }
}

/// Defines a struct, and its function `from_row`, which reads each field from the column of the same name.
macro_rules! row_struct {
    ($(#[$meta:meta])* $vis:vis struct $name:ident { $($(#[$doc:meta])* $field_vis:vis $field:ident: $kind:ty,)* }) => {
        $(#[$meta])* $vis struct $name { $($(#[$doc])* $field_vis $field: $kind,)* }

        impl $name {
            fn from_row(row: &tokio_postgres::Row) -> Result<Self, tokio_postgres::Error> {
                Ok(Self { $($field: row.try_get(stringify!($field))?,)* })
            }
        }
    };
}
pub(crate) use row_struct;

/// Runs calls in one round trip. The driver sends requests in the order in which they are first polled.
pub(crate) async fn pipeline<F: Future>(calls: impl IntoIterator<Item = F>) -> Vec<F::Output> {
    let mut calls: Vec<_> = calls.into_iter().map(|call| Box::pin(maybe_done(call))).collect();
    poll_fn(|context| {
        // Counting polls every call, also those after the first that is pending.
        let pending = calls.iter_mut().map(|call| call.as_mut().poll(context)).filter(Poll::is_pending).count();
        if pending == 0 { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
    calls.iter_mut().filter_map(|call| call.as_mut().take_output()).collect()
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

/// Whether a server process is running a statement, according to a new connection. Logs that it is.
pub(crate) fn is_working<'a>(database: &'a Database, pid: i32, doing: &'a str) -> BoxFuture<'a, bool> {
    Box::pin(async move {
        let sql = "SELECT extract(epoch FROM now() - query_start)::int8, coalesce(wait_event, '') FROM \
            pg_stat_activity WHERE pid = $1 AND state = 'active' AND wait_event_type IS DISTINCT FROM 'Client'";
        let Ok(session) = Session::connect(database, "ratified-progress").await else { return false };
        let Ok(Some(row)) = session.query_opt("check a slow statement", sql, &[&pid]).await else { return false };
        let seconds = row.try_get::<_, i64>(0).ok();
        let waits_for = row.try_get::<_, &str>(1).ok();
        tracing::info!(doing, seconds, waits_for, "the database is still working");
        true
    })
}
