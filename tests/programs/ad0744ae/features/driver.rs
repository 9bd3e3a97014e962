//! A custom `Driver` with only the required items, its check, and a job on it.

use std::{env, error::Error};

use deadpool_postgres::{
    Client, Manager, Pool,
    tokio_postgres::{self, NoTls, SimpleQueryMessage},
};
use ratified::{
    prelude::*,
    sinks::sql::{Driver, DriverError, ServerError, dialect},
    testkit::check_driver,
};
use serde::Deserialize;

#[derive(Clone)]
struct Custom(Pool);

impl Custom {
    fn new() -> Result<Self, BoxError> {
        let manager = Manager::new(env::var("DATABASE_URL")?.parse()?, NoTls);
        Ok(Self(Pool::builder(manager).max_size(4).build()?))
    }
}

#[async_trait::async_trait]
impl Driver for Custom {
    type Dialect = dialect::Postgres;
    type Connection = Client;
    type Db<'a> = &'a Client;

    fn address(&self) -> String {
        "localhost:5432/shop".to_owned()
    }

    fn is_same_pool(&self, other: &Self) -> bool {
        std::ptr::eq(self.0.manager(), other.0.manager())
    }

    fn max_connections(&self) -> usize {
        self.0.status().max_size
    }

    async fn acquire(&self) -> Result<Client, BoxError> {
        Ok(self.0.get().await.map_err(Cause::temporary)?)
    }

    fn close(db: Client) {
        drop(Client::take(db));
    }

    fn lend(db: &mut Client) -> &Client {
        db
    }

    async fn begin(db: &mut Client, sql: &str) -> Result<(), BoxError> {
        Self::execute(db, sql).await
    }

    async fn execute(db: &mut Client, sql: &str) -> Result<(), BoxError> {
        Ok(db.batch_execute(sql).await?)
    }

    async fn query(db: &mut Client, sql: &str) -> Result<Vec<String>, BoxError> {
        // Like a driver that prepares its queries, this rejects several statements in one request.
        db.prepare(sql).await?;
        let mut values = Vec::new();
        for message in db.simple_query(sql).await? {
            let SimpleQueryMessage::Row(row) = message else { continue };
            for column in 0..row.len() {
                values.push(row.try_get(column)?.ok_or("a column is NULL")?.to_owned());
            }
        }
        Ok(values)
    }

    async fn commit(db: &mut Client) -> Result<(), BoxError> {
        Self::execute(db, "COMMIT").await
    }

    fn classify(error: &(dyn Error + 'static)) -> Option<DriverError> {
        let error: &tokio_postgres::Error = error.downcast_ref()?;
        let Some(details) = error.as_db_error() else {
            let is_lost = error.is_closed() || error.source().is_some_and(|source| source.is::<std::io::Error>());
            return is_lost.then_some(DriverError::Unavailable);
        };
        let mut error = ServerError::new(details.code().code(), details.message());
        error.table = details.table().map(Into::into);
        error.column = details.column().map(Into::into);
        Some(error.into())
    }
}

#[derive(Deserialize)]
struct Amount {
    cents: i64,
}

pub async fn run() -> Result<(), BoxError> {
    check_driver(&Custom::new()?, |db, sql| Box::pin(async move { Ok(db.batch_execute(sql).await?) })).await?;

    let pool = Custom::new()?;
    let sink = SqlSink::batch(&pool, "amounts", |db, amounts: &[Amount]| {
        Box::pin(async move {
            let cents: Vec<_> = amounts.iter().map(|amount| amount.cents).collect();
            db.execute("INSERT INTO amounts SELECT unnest($1::bigint[])", &[&cents]).await?;
            Ok(())
        })
    });
    Job::named("amounts")
        .source(CsvSource::<Amount>::new("amounts.csv"))
        .sink(sink.overwrites(false))
        .dead_letters(SqlSink::dead_letters(&pool, "rejects"))
        .state_in_destination()
        .run()
        .await?;
    Ok(())
}
