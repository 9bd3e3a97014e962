//! A driver for diesel-async on PostgreSQL. Copy it, and pass `&Diesel(pool, address)` to `SqlSink::each`.
//! An `anyhow::Error` hides diesel's error unless it has a `context`, and then stops the job.

use diesel::{QueryableByName, pg::Pg, result::DatabaseErrorKind as Kind, result::Error, row::Field, row::NamedRow};
use diesel_async::pooled_connection::deadpool::{Object, Pool};
use diesel_async::{AnsiTransactionManager, AsyncPgConnection, RunQueryDsl, SimpleAsyncConnection, TransactionManager};
use ratified::sinks::sql::{Driver, DriverError, ServerError, dialect};
use ratified::{BoxError, Cause};

/// A pool, and its `HOST:PORT/DATABASE`.
#[derive(Clone)]
pub struct Diesel(pub Pool<AsyncPgConnection>, pub String);

struct Texts(Vec<String>);

impl QueryableByName<Pg> for Texts {
    fn build<'a>(row: &impl NamedRow<'a, Pg>) -> Result<Self, BoxError> {
        let text = |at| String::from_utf8(diesel::row::Row::get(row, at)?.value()?.as_bytes().to_vec()).ok();
        Ok(Self((0..row.field_count()).map(text).collect::<Option<_>>().ok_or("a column is not text")?))
    }
}

#[async_trait::async_trait]
impl Driver for Diesel {
    type Dialect = dialect::Postgres;
    type Connection = Object<AsyncPgConnection>;
    type Db<'a> = &'a mut AsyncPgConnection;

    fn address(&self) -> String {
        self.1.clone()
    }
    fn is_same_pool(&self, other: &Self) -> bool {
        std::ptr::eq(self.0.manager(), other.0.manager())
    }
    fn max_connections(&self) -> usize {
        self.0.status().max_size
    }
    fn busy_connections(&self) -> usize {
        let status = self.0.status();
        status.size.saturating_sub(status.available)
    }
    async fn acquire(&self) -> Result<Self::Connection, BoxError> {
        // diesel's error does not tell an outage from a wrong password.
        Ok(self.0.get().await.map_err(Cause::temporary)?)
    }
    fn close(db: Self::Connection) {
        drop(Object::take(db));
    }
    fn lend(db: &mut Self::Connection) -> &mut AsyncPgConnection {
        db
    }
    async fn begin(db: &mut Self::Connection, sql: &str) -> Result<(), BoxError> {
        Ok(AnsiTransactionManager::begin_transaction_sql(&mut **db, sql).await?)
    }
    async fn execute(db: &mut Self::Connection, sql: &str) -> Result<(), BoxError> {
        Ok(db.batch_execute(sql).await?)
    }
    async fn query(db: &mut Self::Connection, sql: &str) -> Result<Vec<String>, BoxError> {
        Ok(diesel::sql_query(sql).load::<Texts>(db).await?.into_iter().flat_map(|row| row.0).collect())
    }
    async fn commit(db: &mut Self::Connection) -> Result<(), BoxError> {
        Ok(AnsiTransactionManager::commit_transaction(&mut **db).await?)
    }
    fn classify(error: &(dyn std::error::Error + 'static)) -> Option<DriverError> {
        match error.downcast_ref()? {
            // diesel gives this kind to every error of tokio-postgres that is not the server's.
            Error::DatabaseError(Kind::UnableToSendCommand, details) => Some(match details.message() {
                "connection closed" | "error communicating with the server" => DriverError::Unavailable,
                // The task of the connection has ended.
                text if text.starts_with("channel") => DriverError::Unavailable,
                "error encoding message to server" | "error parsing response from server" => {
                    DriverError::TooManyParameters
                }
                _ => DriverError::Other,
            }),
            Error::DatabaseError(_, details) => {
                let mut error = ServerError::new(details.sqlstate()?.to_string(), details.message());
                error.table = details.table_name().map(Into::into);
                error.column = details.column_name().map(Into::into);
                Some(error.into())
            }
            Error::SerializationError(_) => Some(DriverError::InvalidValue),
            Error::RollbackErrorOnCommit { commit_error, .. } => Self::classify(&**commit_error),
            _ => Some(DriverError::Other),
        }
    }
}
