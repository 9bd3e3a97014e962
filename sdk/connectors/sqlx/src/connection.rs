//! A connection of the user's pool that returns to it only in a known state.

use std::time::Duration;

use ratified_runtime::BoxError;

use crate::{
    Driver,
    failure::Failure,
    statements::{Kind, Reply, split},
};

/// For the sink's own statements.
pub(crate) const CONTROL_TIMEOUT: Duration = Duration::from_secs(30);

/// Dropping it closes the socket, which rolls back and frees its place in the pool even if the server is silent.
pub(crate) struct Connection<D: Driver> {
    inner: Option<D::Connection>,
    /// Set until the first request, which shows whether the connection's last user has left a transaction open.
    pool: Option<D>,
}

#[derive(Clone, Copy)]
enum Request {
    Begin,
    Execute,
    Query,
}

impl<D: Driver> Connection<D> {
    pub(crate) async fn acquire(pool: &D) -> Result<Self, Failure> {
        // Some pools wait without limit.
        let late =
            |_| Failure::new(Kind::Temporary, "no connection within a minute; check the server and the pool's size");
        let connection = within(Duration::from_secs(60), pool.acquire()).await.map_err(late)?;
        Ok(Self { inner: Some(connection.map_err(Failure::of::<D>)?), pool: Some(pool.clone()) })
    }

    pub(crate) fn inner(&mut self) -> Result<&mut D::Connection, Failure> {
        self.pool = None;
        self.inner.as_mut().ok_or_else(|| Failure::new(Kind::Temporary, "the connection is closed"))
    }

    pub(crate) async fn begin(&mut self, sql: &str) -> Result<(), Failure> {
        self.request(Request::Begin, CONTROL_TIMEOUT, sql).await.map(drop)
    }

    /// Takes one request with any driver.
    pub(crate) async fn execute(&mut self, sql: &str) -> Result<(), Failure> {
        self.request(Request::Execute, CONTROL_TIMEOUT, sql).await.map(drop)
    }

    pub(crate) async fn run(&mut self, sql: impl AsRef<str> + Send) -> Result<Reply, Failure> {
        self.run_within(CONTROL_TIMEOUT, sql.as_ref()).await
    }

    pub(crate) async fn run_within(&mut self, limit: Duration, sql: &str) -> Result<Reply, Failure> {
        self.request(Request::Query, limit, sql).await
    }

    /// A cancelled request of the program can return its connection to the pool inside a transaction. The first
    /// statement then fails, so all can be sent again on another connection.
    async fn request(&mut self, request: Request, limit: Duration, sql: &str) -> Result<Reply, Failure> {
        let mut replaced = 0;
        loop {
            let pool = self.pool.take();
            let failure = match within(limit, send::<D>(self.inner()?, request, sql)).await? {
                Ok(values) => return Ok(Reply(values)),
                Err(error) => Failure::of::<D>(error),
            };
            let Some(pool) = pool.filter(|_| failure.is_in_transaction) else { return Err(failure) };
            if replaced == pool.max_connections() {
                return Err(Failure { kind: Kind::Temporary, ..failure });
            }
            tracing::warn!("closing a connection that the program returned to its pool inside a transaction");
            self.close();
            *self = Box::pin(Self::acquire(&pool)).await?;
            replaced += 1;
        }
    }

    /// Ends the transaction of `begin`, and returns the connection to its pool.
    pub(crate) async fn commit(mut self) -> Result<(), Failure> {
        within(CONTROL_TIMEOUT, D::commit(self.inner()?)).await?.map_err(Failure::of::<D>)?;
        self.release();
        Ok(())
    }

    pub(crate) fn close(&mut self) {
        if let Some(connection) = self.inner.take() {
            D::close(connection);
        }
    }

    pub(crate) const fn is_closed(&self) -> bool {
        self.inner.is_none()
    }

    /// Call this only outside a transaction, with the session as it was found.
    pub(crate) fn release(mut self) {
        self.inner = None;
    }
}

impl<D: Driver> Drop for Connection<D> {
    fn drop(&mut self) {
        self.close();
    }
}

async fn send<D: Driver>(connection: &mut D::Connection, request: Request, sql: &str) -> Result<Vec<String>, BoxError> {
    let mut values = Vec::new();
    match request {
        Request::Begin => D::begin(connection, sql).await?,
        Request::Execute => D::execute(connection, sql).await?,
        Request::Query if D::QUERIES_SEVERAL => values = D::query(connection, sql).await?,
        Request::Query => {
            for (part, is_query) in split(sql) {
                if is_query {
                    values.extend(D::query(connection, &part).await?);
                } else {
                    D::execute(connection, &part).await?;
                }
            }
        }
    }
    Ok(values)
}

pub(crate) async fn within<T>(limit: Duration, work: impl Future<Output = T>) -> Result<T, Failure> {
    let late = |_| {
        Failure::new(
            Kind::Temporary,
            format!("no response within {limit:?}; check the network and other sessions' locks"),
        )
    };
    tokio::time::timeout(limit, work).await.map_err(late)
}
