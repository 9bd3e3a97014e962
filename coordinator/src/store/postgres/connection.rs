//! A blocking PostgreSQL connection. It connects on first use, and again after [`Connection::disconnect`].

use std::{sync::Arc, time::Duration};

use ratified_postgres_connect::{Connected, cancel, connect};
use tokio::{
    runtime::{Builder, Runtime},
    task::JoinHandle,
    time::timeout,
};
use tokio_postgres::{
    Client, Error, Row,
    types::{ToSql, Type},
};

use super::{attempt_error::AttemptError, options::PostgresOptions};
use crate::store::StoreError;

const CANCEL_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) type Parameters<'a> = &'a [(&'a (dyn ToSql + Sync), Type)];

/// A connection with its own Tokio runtime. It does its I/O on the calling thread, so that a write does not wait for
/// the tasks of the coordinator's HTTP server.
#[derive(Debug)]
pub(super) struct Connection {
    options: Arc<PostgresOptions>,
    session: Option<Session>,
    /// `None` only while dropping.
    runtime: Option<Runtime>,
}

#[derive(Debug)]
struct Session {
    client: Client,
    /// The task that drives the client's socket.
    task: JoinHandle<()>,
}

impl Drop for Session {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Connection {
    /// Creates the runtime, but does not connect yet.
    pub(super) fn new(options: Arc<PostgresOptions>) -> Result<Self, StoreError> {
        let runtime = Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| StoreError::rejected("starting the PostgreSQL client", error))?;
        Ok(Self { options, session: None, runtime: Some(runtime) })
    }

    /// Runs one unnamed statement as a transaction, in one round trip.
    pub(super) fn query(&mut self, sql: &str, parameters: Parameters<'_>) -> Result<Vec<Row>, AttemptError> {
        self.call(async |client| client.query_typed(sql, parameters).await)
    }

    /// Runs statements without parameters as one transaction.
    pub(super) fn run(&mut self, sql: &str) -> Result<(), AttemptError> {
        self.call(async |client| client.batch_execute(sql).await)
    }

    /// Makes the next call connect again, possibly to another server.
    pub(super) fn disconnect(&mut self) {
        self.session = None;
        // The aborted task closes its socket only when the runtime runs.
        if let Some(runtime) = &self.runtime {
            runtime.block_on(tokio::task::yield_now());
        }
    }

    /// Connects if necessary and runs `call`. Each of the two steps has the request timeout.
    fn call<T>(&mut self, call: impl AsyncFnOnce(&Client) -> Result<T, Error>) -> Result<T, AttemptError> {
        let runtime = self.runtime.as_ref().ok_or_else(|| AttemptError::Setup("the store is closed".to_owned()))?;
        let limit = self.options.request_timeout;
        runtime.block_on(async {
            let session = match &mut self.session {
                Some(session) => session,
                no_session => no_session.insert(with_timeout(limit, open(&self.options)).await??),
            };
            let result = with_timeout(limit, call(&session.client)).await;
            let has_timed_out = result.is_err();
            if has_timed_out {
                // Cancel the statement. A blocked PostgreSQL backend does not notice a closed socket, so retries would
                // otherwise use up the database's connections.
                let cancelling = cancel(&session.client, self.options.tls().ok().flatten());
                let _best_effort = timeout(CANCEL_TIMEOUT, cancelling).await;
            }
            let response = result?;
            response.map_err(AttemptError::from)
        })
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        // Dropping a runtime blocks, which panics in an async task.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

async fn open(options: &PostgresOptions) -> Result<Session, AttemptError> {
    let (driver, missing_password_reason) = options.login().map_err(AttemptError::Setup)?;
    let tls = options.tls().map_err(AttemptError::Setup)?;
    let connected = connect(&driver, tls).await;
    let Connected { client, task, unsupported } =
        connected.map_err(|error| AttemptError::from_connect_error(&error, missing_password_reason.as_deref()))?;
    // Dropping the session closes the connection to an unsupported server.
    let session = Session { client, task };
    match unsupported {
        Some(reason) => Err(AttemptError::Setup(reason.to_owned())),
        None => Ok(session),
    }
}

async fn with_timeout<T>(limit: Duration, future: impl Future<Output = T>) -> Result<T, AttemptError> {
    timeout(limit, future).await.map_err(|_| {
        let ms = limit.as_millis();
        AttemptError::Temporary(format!(
            "no response within {ms} ms; check the server, or raise postgres_request_timeout_ms"
        ))
    })
}
