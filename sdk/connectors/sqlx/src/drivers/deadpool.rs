//! deadpool-postgres.

use std::error::Error;

use async_trait::async_trait;
use deadpool_postgres::{Client, Pool, PoolError};
use ratified_runtime::BoxError;

use super::tokio_common;
use crate::{Driver, DriverError, dialect::Postgres};

#[async_trait]
impl Driver for Pool {
    type Dialect = Postgres;
    type Connection = Client;
    /// `Client::transaction` would send a real `COMMIT`, and does not compile on a shared reference.
    type Db<'a> = &'a Client;

    const QUERIES_SEVERAL: bool = true;
    const TRACKS_TRANSACTIONS: bool = false;
    const LOGIN_SETTING: Option<&'static str> = Some("client_encoding");

    /// The manager shows its configuration only through `Debug`, which hides the password.
    fn address(&self) -> String {
        let config = format!("{:?}", self.manager());
        let field =
            |start: &str, end: &[char]| config.split_once(start)?.1.split(end).next().filter(|value| !value.is_empty());
        let host =
            field("host: [Tcp(\"", &['"']).or(field("host: [Unix(\"", &['"'])).or(field("hostaddr: [", &[',', ']']));
        let port = field("port: [", &[',', ']']).unwrap_or("5432");
        let database = field("dbname: Some(\"", &['"']).or(field("user: Some(\"", &['"']));
        format!("{}:{port}/{}", host.unwrap_or_default(), database.unwrap_or_default())
    }

    fn is_same_pool(&self, other: &Self) -> bool {
        std::ptr::eq(self.manager(), other.manager())
    }

    fn max_connections(&self) -> usize {
        self.status().max_size
    }

    fn busy_connections(&self) -> usize {
        let status = self.status();
        status.size.saturating_sub(status.available)
    }

    async fn acquire(&self) -> Result<Client, BoxError> {
        Ok(self.get().await?)
    }

    fn close(connection: Client) {
        drop(Client::take(connection));
    }

    fn lend(connection: &mut Client) -> &Client {
        connection
    }

    async fn begin(connection: &mut Client, sql: &str) -> Result<(), BoxError> {
        Self::execute(connection, sql).await
    }

    async fn execute(connection: &mut Client, sql: &str) -> Result<(), BoxError> {
        Ok(connection.batch_execute(sql).await?)
    }

    async fn query(connection: &mut Client, sql: &str) -> Result<Vec<String>, BoxError> {
        tokio_common::query(connection, sql).await
    }

    async fn commit(connection: &mut Client) -> Result<(), BoxError> {
        Self::execute(connection, "COMMIT").await
    }

    fn classify(error: &(dyn Error + 'static)) -> Option<DriverError> {
        match error.downcast_ref() {
            Some(PoolError::Timeout(_)) => Some(DriverError::Unavailable),
            _ => tokio_common::classify(error),
        }
    }
}
