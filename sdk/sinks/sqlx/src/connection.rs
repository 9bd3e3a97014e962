//! A connection of the user's pool that returns to it only in a known state.

use std::time::Duration;

use crate::{
    Driver,
    failure::Failure,
    statements::{Kind, Reply, split},
};

/// For the sink's own statements.
pub(crate) const CONTROL_TIMEOUT: Duration = Duration::from_secs(30);

/// Dropping it closes the socket, which rolls back and frees its place in the pool even if the server is silent.
pub(crate) struct Connection<D: Driver>(Option<D::Connection>);

impl<D: Driver> Connection<D> {
    pub(crate) async fn acquire(pool: &D) -> Result<Self, Failure> {
        // Some pools wait without limit.
        let late =
            |_| Failure::new(Kind::Temporary, "no connection within a minute; check the server and the pool's size");
        let connection = within(Duration::from_secs(60), pool.acquire()).await.map_err(late)?;
        connection.map(|connection| Self(Some(connection))).map_err(Failure::of::<D>)
    }

    pub(crate) fn inner(&mut self) -> Result<&mut D::Connection, Failure> {
        self.0.as_mut().ok_or_else(|| Failure::new(Kind::Temporary, "the connection is closed"))
    }

    pub(crate) async fn begin(&mut self, sql: &str) -> Result<(), Failure> {
        within(CONTROL_TIMEOUT, D::begin(self.inner()?, sql)).await?.map_err(Failure::of::<D>)
    }

    /// Takes one request with any driver.
    pub(crate) async fn execute(&mut self, sql: &str) -> Result<(), Failure> {
        within(CONTROL_TIMEOUT, D::execute(self.inner()?, sql)).await?.map_err(Failure::of::<D>)
    }

    pub(crate) async fn run(&mut self, sql: impl AsRef<str> + Send) -> Result<Reply, Failure> {
        self.run_within(CONTROL_TIMEOUT, sql.as_ref()).await
    }

    pub(crate) async fn run_within(&mut self, limit: Duration, sql: &str) -> Result<Reply, Failure> {
        let connection = self.inner()?;
        let run = async {
            if D::QUERIES_SEVERAL {
                return D::query(connection, sql).await;
            }
            let mut values = Vec::new();
            for (request, is_query) in split(sql) {
                if is_query {
                    values.extend(D::query(connection, &request).await?);
                } else {
                    D::execute(connection, &request).await?;
                }
            }
            Ok(values)
        };
        within(limit, run).await?.map(Reply).map_err(Failure::of::<D>)
    }

    /// Ends the transaction of `begin`, and returns the connection to its pool.
    pub(crate) async fn commit(mut self) -> Result<(), Failure> {
        within(CONTROL_TIMEOUT, D::commit(self.inner()?)).await?.map_err(Failure::of::<D>)?;
        self.release();
        Ok(())
    }

    pub(crate) fn close(&mut self) {
        if let Some(connection) = self.0.take() {
            D::close(connection);
        }
    }

    /// Call this only outside a transaction, with the session as it was found.
    pub(crate) fn release(mut self) {
        self.0 = None;
    }
}

impl<D: Driver> Drop for Connection<D> {
    fn drop(&mut self) {
        self.close();
    }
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
