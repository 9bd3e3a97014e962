//! What the sink needs from a SQL driver.

use std::{any::TypeId, error::Error};

use async_trait::async_trait;
use ratified_runtime::BoxError;

use crate::dialect::{Dialect, Postgres};

pub(crate) fn is_postgres<D: Driver>() -> bool {
    TypeId::of::<D::Dialect>() == TypeId::of::<Postgres>()
}

/// A connection pool of a SQL driver. The sink has all statements and rules, and the driver only carries them out.
///
/// | Feature | Pool | A handler gets |
/// |---|---|---|
/// | `sqlx-postgres`, `sqlx-mysql` | That of sqlx 0.9 | `&mut PgConnection` or `&mut MySqlConnection` |
/// | `sqlx08-postgres`, `sqlx08-mysql` | That of sqlx 0.8.4 or a later 0.8 | The same |
/// | `deadpool-postgres` | That of deadpool-postgres 0.15 | `&deadpool_postgres::Client` |
/// | `tokio-postgres` | `TokioPostgres`, which takes a connect function | `&tokio_postgres::Transaction` |
///
/// For another driver, copy `examples/diesel-driver`, and test it with `ratified::testkit::check_driver`.
///
/// The sink sets its own timeouts, and [closes](Self::close) the connection after any cancelled call. Its statements
/// have no parameters, and should not be cached.
#[async_trait]
#[allow(clippy::missing_errors_doc, reason = "each method returns the driver's own error, which `classify` reads")]
pub trait Driver: Clone + Send + Sync + 'static {
    /// [`Postgres`] or [`MySql`](crate::dialect::MySql).
    type Dialect: Dialect;
    /// A connection. Dropping it returns it to the pool.
    type Connection: Send + 'static;
    /// What a handler gets. It must offer no nested transaction that sends a real `COMMIT`.
    type Db<'a>;

    /// Whether [`query`](Self::query) can run several statements in one request. Otherwise the sink sends them
    /// separately.
    const QUERIES_SEVERAL: bool = false;
    /// Whether the driver counts its nested transactions. If not, the sink sends `COMMIT` with its last statement, and
    /// never calls [`commit`](Self::commit).
    const TRACKS_TRANSACTIONS: bool = true;
    /// For PostgreSQL: a setting that the driver sends at login, and that a pooler does not. With it, the sink
    /// recognizes a direct connection. It then prevents, and not only detects, writes after a handler's own `ROLLBACK`.
    const LOGIN_SETTING: Option<&'static str> = None;

    /// `HOST:PORT/DATABASE`, without credentials. It must differ between two databases.
    fn address(&self) -> String;

    /// Whether both are clones of one pool.
    fn is_same_pool(&self, other: &Self) -> bool;

    /// The pool's limit. The sink needs two connections.
    fn max_connections(&self) -> usize;

    /// The number of connections that are in use. With it, the sink notices a handler that writes through the pool.
    fn busy_connections(&self) -> usize {
        0
    }

    /// Takes a connection from the pool.
    async fn acquire(&self) -> Result<Self::Connection, BoxError>;

    /// Removes the connection from its pool and closes it, without waiting. That rolls its transaction back.
    fn close(connection: Self::Connection);

    /// Lends the connection to a handler.
    fn lend(connection: &mut Self::Connection) -> Self::Db<'_>;

    /// Runs statements that begin a transaction, so that the driver's nested transactions become savepoints.
    async fn begin(connection: &mut Self::Connection, sql: &str) -> Result<(), BoxError>;

    /// Runs several statements in one request, and ignores their rows.
    async fn execute(connection: &mut Self::Connection, sql: &str) -> Result<(), BoxError>;

    /// Returns all columns of all rows as text, in order. None is NULL. In MySQL, some are numbers or binary strings.
    async fn query(connection: &mut Self::Connection, sql: &str) -> Result<Vec<String>, BoxError>;

    /// Commits the transaction of [`begin`](Self::begin).
    async fn commit(connection: &mut Self::Connection) -> Result<(), BoxError>;

    /// Recognizes one of the driver's errors. The sink calls this for an error and each of its sources. If all give
    /// `None`, the job stops.
    fn classify(error: &(dyn Error + 'static)) -> Option<DriverError>;
}

/// What an error of a [`Driver`] means.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub enum DriverError {
    /// The server has returned an error.
    Server(Box<ServerError>),
    /// The connection is lost, or the pool has none. The job retries.
    Unavailable,
    /// A record's value cannot be encoded. Its input becomes a dead letter.
    InvalidValue,
    /// A statement has more parameters than the protocol allows. The sink splits the batch.
    TooManyParameters,
    /// A mistake of the program has left the connection unusable. The job stops.
    Misuse,
    /// Any other error of the driver, such as a missing row. The job stops, whatever the sources of this error are.
    Other,
}

/// The fields of a server's error. Set those that the driver reports.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct ServerError {
    /// The five characters of the SQLSTATE.
    pub sqlstate: String,
    /// The primary message.
    pub message: String,
    /// Required for MySQL: the error's number.
    pub number: u16,
    /// For PostgreSQL: the routine. Without it, the sink recognizes a missing partition only by its English message,
    /// and retries an internal error of the server as if a gateway had reported an outage.
    pub routine: Option<String>,
    /// For PostgreSQL: the field `Where`.
    pub context: Option<String>,
    /// For PostgreSQL: the schema of the table.
    pub schema: Option<String>,
    /// For PostgreSQL: the table. With the column, it shows that a handler omits a required column.
    pub table: Option<String>,
    /// For PostgreSQL: the column.
    pub column: Option<String>,
}

impl ServerError {
    /// An error without the optional fields.
    pub fn new(sqlstate: impl Into<String>, message: impl Into<String>) -> Self {
        Self { sqlstate: sqlstate.into(), message: message.into(), ..Self::default() }
    }
}

impl From<ServerError> for DriverError {
    fn from(error: ServerError) -> Self {
        Self::Server(Box::new(error))
    }
}
