//! deadpool-postgres.

use std::error::Error;

use async_trait::async_trait;
use deadpool_postgres::{
    Client, Pool, PoolError,
    tokio_postgres::{SimpleQueryMessage, error::DbError, types::WrongType},
};
use ratified_runtime::BoxError;

use crate::{Driver, DriverError, ServerError, dialect::Postgres};

/// tokio-postgres shows the kind of an error only in its text.
const OUTAGES: [&str; 4] = [
    "connection closed",
    "error communicating with the server",
    "error connecting to server",
    "timeout waiting for server",
];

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
        let mut values = Vec::new();
        for message in connection.simple_query(sql).await? {
            let SimpleQueryMessage::Row(row) = message else { continue };
            for column in 0..row.len() {
                values.push(row.try_get(column)?.unwrap_or_default().to_owned());
            }
        }
        Ok(values)
    }

    async fn commit(connection: &mut Client) -> Result<(), BoxError> {
        Self::execute(connection, "COMMIT").await
    }

    fn classify(error: &(dyn Error + 'static)) -> Option<DriverError> {
        if let Some(error) = error.downcast_ref::<DbError>() {
            let fields = [error.routine(), error.where_(), error.schema(), error.table(), error.column()];
            let [routine, context, schema, table, column] = fields.map(|field| field.map(str::to_owned));
            let required = ServerError::new(error.code().code(), error.message());
            return Some(ServerError { routine, context, schema, table, column, ..required }.into());
        }
        let text = error.to_string();
        if OUTAGES.iter().any(|outage| text.starts_with(outage))
            || matches!(error.downcast_ref(), Some(PoolError::Timeout(_)))
        {
            return Some(DriverError::Unavailable);
        }
        let source = error.source()?;
        if text.starts_with("error serializing parameter") {
            // A parameter of the wrong type would reject every record.
            return (!source.is::<WrongType>()).then_some(DriverError::InvalidValue);
        }
        // The count overflows in the request, or already in the server's description of the statement.
        let details = source.to_string();
        (details.contains("value too large to transmit") || details.contains("parameters is not drained"))
            .then_some(DriverError::TooManyParameters)
    }
}
