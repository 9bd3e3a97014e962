//! tokio-postgres, with connections that the driver opens and keeps itself.

use std::{
    error::Error,
    fmt,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use ratified_runtime::BoxError;
use self_cell::{MutBorrow, self_cell};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    task::JoinSet,
};
use tokio_postgres::{Client, Config, Transaction, config::Host};

use super::tokio_common;
use crate::{Driver, DriverError, dialect::Postgres};

const DEFAULT_POOL_SIZE: usize = 4;

/// The [`Driver`] for tokio-postgres 0.7. It opens its own connections, so the program may use any pool or none.
///
/// ```no_run
/// use ratified::{prelude::*, sinks::sql::TokioPostgres};
/// use tokio_postgres::{NoTls, Transaction};
///
/// async fn credit(db: &Transaction<'_>, cents: i64) -> Result<(), BoxError> {
///     db.execute("UPDATE balances SET cents = cents + $1", &[&cents]).await?;
///     Ok(())
/// }
///
/// let config = std::env::var("DATABASE_URL")?.parse()?;
/// let database = TokioPostgres::new(config, |config| async move { config.connect(NoTls).await });
/// let sink = SqlSink::each(&database, "balances", |db, cents: &i64| Box::pin(credit(db, *cents)));
/// # Ok::<(), BoxError>(())
/// ```
///
/// A handler gets a `&Transaction`. For a function that takes a `&Client`, pass `db.client()`. For a nested
/// transaction, run `SAVEPOINT` statements.
///
/// Do not keep a prepared `Statement` between calls, because the next call may get another connection. `query_typed`
/// saves the round trip that prepares one.
#[derive(Clone)]
pub struct TokioPostgres {
    address: String,
    connect: Arc<Connect>,
    pool: Arc<Pool>,
}

type Connect = dyn Fn() -> BoxFuture<'static, Result<(Client, JoinSet<()>), BoxError>> + Send + Sync;

impl TokioPostgres {
    /// Calls `connect` with a copy of `config` for each new connection. The function chooses the TLS backend, and may
    /// set a fresh password. It returns both results of [`Config::connect`], and the driver spawns the second.
    ///
    /// `config` must name the host and the database, which identify the destination.
    pub fn new<F, C, E>(config: Config, connect: impl Fn(Config) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<(Client, C), E>> + Send + 'static,
        C: Future + Send + 'static,
        E: Into<BoxError>,
    {
        let address = address_of(&config);
        let connect: Arc<Connect> = Arc::new(move || {
            let connecting = connect(config.clone());
            Box::pin(async move {
                let (client, socket) = connecting.await.map_err(Into::<BoxError>::into)?;
                let mut task = JoinSet::new();
                // The client's next call reports a failure of the connection.
                task.spawn(async move { drop(socket.await) });
                Ok((client, task))
            })
        });
        Self { address, connect, pool: Pool::new(DEFAULT_POOL_SIZE) }
    }

    /// The most connections that the driver and its later clones open. The sink needs two. Default: 4.
    #[must_use]
    pub fn pool_size(self, size: usize) -> Self {
        Self { pool: Pool::new(size), ..self }
    }

    async fn open_session(&self) -> Result<Session, BoxError> {
        let (client, task) = (self.connect)().await?;
        let handle =
            Handle::try_new(MutBorrow::new(client), async |client| client.borrow_mut().transaction().await).await?;
        handle.borrow_dependent().batch_execute("COMMIT").await?; // Ends the BEGIN, and keeps the `Handle`.
        Ok(Session { _task: task, handle })
    }
}

impl fmt::Debug for TokioPostgres {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("TokioPostgres").field(&self.address).finish()
    }
}

fn address_of(config: &Config) -> String {
    let host = match config.get_hosts().first() {
        Some(Host::Tcp(name)) => name.clone(),
        #[cfg(unix)]
        Some(Host::Unix(path)) => path.display().to_string(),
        None => config.get_hostaddrs().first().map(ToString::to_string).unwrap_or_default(),
    };
    let port = config.get_ports().first().unwrap_or(&5432);
    format!("{host}:{port}/{}", config.get_dbname().or(config.get_user()).unwrap_or_default())
}

struct Pool {
    size: usize,
    permits: Arc<Semaphore>,
    idle: Mutex<Vec<Arc<Session>>>,
}

impl Pool {
    fn new(size: usize) -> Arc<Self> {
        let permits = Arc::new(Semaphore::new(size.min(Semaphore::MAX_PERMITS)));
        Arc::new(Self { size, permits, idle: Mutex::default() })
    }

    fn idle(&self) -> MutexGuard<'_, Vec<Arc<Session>>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn take_idle(&self) -> Option<Arc<Session>> {
        let mut idle = self.idle();
        idle.retain(|session| !session.handle.borrow_dependent().client().is_closed());
        idle.pop()
    }
}

self_cell!(
    /// A `Transaction` only forwards statements to its client. One value therefore serves all transactions of a
    /// session, which the sink begins and ends with its own statements. A new value for each would cost two round
    /// trips.
    struct Handle {
        owner: MutBorrow<Client>,
        #[covariant, async_builder]
        dependent: Transaction,
    }
);

struct Session {
    /// Dropping the task closes the socket, even while the server owes a response.
    _task: JoinSet<()>,
    handle: Handle,
}

/// A connection of [`TokioPostgres`].
pub struct TokioPostgresConnection {
    session: Arc<Session>,
    /// `None` if the session must not be used again.
    pool: Option<Arc<Pool>>,
    _permit: OwnedSemaphorePermit,
}

impl Drop for TokioPostgresConnection {
    fn drop(&mut self) {
        if let Some(pool) = &self.pool {
            pool.idle().push(self.session.clone());
        }
    }
}

impl fmt::Debug for TokioPostgresConnection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TokioPostgresConnection").finish_non_exhaustive()
    }
}

#[async_trait]
impl Driver for TokioPostgres {
    type Dialect = Postgres;
    type Connection = TokioPostgresConnection;
    type Db<'a> = &'a Transaction<'a>;

    const QUERIES_SEVERAL: bool = true;
    const TRACKS_TRANSACTIONS: bool = false;
    const LOGIN_SETTING: Option<&'static str> = Some("client_encoding");

    fn address(&self) -> String {
        self.address.clone()
    }

    fn is_same_pool(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.pool, &other.pool)
    }

    fn max_connections(&self) -> usize {
        self.pool.size
    }

    async fn acquire(&self) -> Result<Self::Connection, BoxError> {
        let permit = self.pool.permits.clone().acquire_owned().await?;
        let session = match self.pool.take_idle() {
            Some(session) => session,
            None => Arc::new(self.open_session().await?),
        };
        Ok(TokioPostgresConnection { session, pool: Some(self.pool.clone()), _permit: permit })
    }

    fn close(mut connection: Self::Connection) {
        connection.pool = None;
    }

    fn lend(connection: &mut Self::Connection) -> &Transaction<'_> {
        connection.session.handle.borrow_dependent()
    }

    async fn begin(connection: &mut Self::Connection, sql: &str) -> Result<(), BoxError> {
        Self::execute(connection, sql).await
    }

    async fn execute(connection: &mut Self::Connection, sql: &str) -> Result<(), BoxError> {
        Ok(Self::lend(connection).batch_execute(sql).await?)
    }

    async fn query(connection: &mut Self::Connection, sql: &str) -> Result<Vec<String>, BoxError> {
        tokio_common::query(Self::lend(connection).client(), sql).await
    }

    async fn commit(connection: &mut Self::Connection) -> Result<(), BoxError> {
        Self::execute(connection, "COMMIT").await
    }

    fn classify(error: &(dyn Error + 'static)) -> Option<DriverError> {
        tokio_common::classify(error)
    }
}
