//! The drivers behind one interface, so that each test is written once.

use std::{
    cell::Cell,
    collections::BTreeSet,
    error::Error,
    sync::{Arc, Mutex},
};

use diesel_async::pooled_connection::AsyncDieselConnectionManager;
use futures_util::future::BoxFuture;
use ratified::BoxError;
use ratified_servers::SqlServer;
use ratified_sqlx::{Driver, DriverError, HandlerFuture, TokioPostgres};

use crate::bank::Server;

pub(crate) trait Db: Sized + Send + Sync + 'static {
    type Driver: Driver<Connection = Self::Connection>;
    type Connection: Send + 'static;
    const IS_POSTGRES: bool;
    /// The example driver has no `LOGIN_SETTING`, and cannot recognize its errors inside those of anyhow.
    const IS_BUILT_IN: bool = true;

    fn driver(url: &str, size: u32) -> Self::Driver;
    /// Runs a statement that the driver prepares and caches.
    fn prepared(db: &mut Self::Connection, sql: String, values: Vec<i64>) -> HandlerFuture<'_>;
    /// Runs a statement in a nested transaction, and commits or abandons that.
    fn nested<'a>(db: <Self::Driver as Driver>::Db<'a>, sql: &'a str, commits: bool) -> HandlerFuture<'a>;

    fn start() -> Server {
        Arc::new(Mutex::new(if Self::IS_POSTGRES { SqlServer::postgres() } else { SqlServer::mariadb() }))
    }

    fn exec(db: &mut Self::Connection, sql: String) -> HandlerFuture<'_> {
        Box::pin(async move { Self::Driver::execute(db, &sql).await })
    }

    /// Runs a prepared statement that continues with `VALUES` and these rows.
    fn insert(db: &mut Self::Connection, start: String, rows: Vec<Vec<i64>>) -> HandlerFuture<'_> {
        let mut marks = (1..).map(|number| if Self::IS_POSTGRES { format!("${number}::int8") } else { "?".to_owned() });
        let lists = Vec::from_iter(rows.iter().map(|row| Vec::from_iter(marks.by_ref().take(row.len())).join(", ")));
        Self::prepared(db, format!("{start} VALUES ({})", lists.join("), (")), rows.concat())
    }

    fn number(db: &mut Self::Connection, sql: String) -> BoxFuture<'_, Result<i64, BoxError>> {
        let sql = if Self::IS_POSTGRES { format!("WITH q (n) AS ({sql}) SELECT n::text FROM q") } else { sql };
        Box::pin(async move { Ok(Self::Driver::query(db, &sql).await?.concat().parse()?) })
    }
}

macro_rules! sqlx_db {
    ($name:ident, $sqlx:ident, $db:ident, $is_postgres:expr, $raw:path) => {
        pub(crate) struct $name;

        impl Db for $name {
            type Driver = $sqlx::Pool<$sqlx::$db>;
            type Connection = $sqlx::pool::PoolConnection<$sqlx::$db>;
            const IS_POSTGRES: bool = $is_postgres;

            fn driver(url: &str, size: u32) -> Self::Driver {
                $sqlx::pool::PoolOptions::new().max_connections(size).connect_lazy(url).unwrap()
            }

            fn prepared(db: &mut Self::Connection, sql: String, values: Vec<i64>) -> HandlerFuture<'_> {
                Box::pin(async move {
                    let query = values.into_iter().fold($sqlx::query($raw(sql.as_str())), $sqlx::query::Query::bind);
                    Ok(query.execute(&mut **db).await.map(drop)?)
                })
            }

            fn nested<'a>(db: <Self::Driver as Driver>::Db<'a>, sql: &'a str, commits: bool) -> HandlerFuture<'a> {
                Box::pin(async move {
                    let mut nested = $sqlx::Connection::begin(db).await?;
                    $sqlx::Executor::execute(&mut *nested, $raw(sql)).await?;
                    if commits {
                        nested.commit().await?;
                    }
                    Ok(())
                })
            }
        }
    };
}

sqlx_db!(Postgres, sqlx, Postgres, true, sqlx::AssertSqlSafe);
sqlx_db!(MySql, sqlx, MySql, false, sqlx::AssertSqlSafe);
sqlx_db!(Postgres08, sqlx08, Postgres, true, std::convert::identity);
sqlx_db!(MySql08, sqlx08, MySql, false, std::convert::identity);

pub(crate) struct Deadpool;

impl Db for Deadpool {
    type Driver = deadpool_postgres::Pool;
    type Connection = deadpool_postgres::Client;
    const IS_POSTGRES: bool = true;

    fn driver(url: &str, size: u32) -> Self::Driver {
        let manager = deadpool_postgres::Manager::new(url.parse().unwrap(), deadpool_postgres::tokio_postgres::NoTls);
        Self::Driver::builder(manager).max_size(size as usize).build().unwrap()
    }

    fn prepared(db: &mut Self::Connection, sql: String, values: Vec<i64>) -> HandlerFuture<'_> {
        Box::pin(async move { Ok(db.execute_raw(&db.prepare_cached(&sql).await?, values).await.map(drop)?) })
    }

    fn nested<'a>(db: <Self::Driver as Driver>::Db<'a>, sql: &'a str, commits: bool) -> HandlerFuture<'a> {
        let end = if commits { "RELEASE" } else { "ROLLBACK TO" };
        Box::pin(async move { Ok(db.batch_execute(&format!("SAVEPOINT own; {sql}; {end} own")).await?) })
    }
}

pub(crate) struct Tokio;

impl Db for Tokio {
    type Driver = TokioPostgres;
    type Connection = <Self::Driver as Driver>::Connection;
    const IS_POSTGRES: bool = true;

    fn driver(url: &str, size: u32) -> Self::Driver {
        TokioPostgres::new(url.parse().unwrap(), |config| async move { config.connect(tokio_postgres::NoTls).await })
            .pool_size(size as usize)
    }

    fn prepared(db: &mut Self::Connection, sql: String, values: Vec<i64>) -> HandlerFuture<'_> {
        let db = TokioPostgres::lend(db);
        Box::pin(async move {
            // The driver has no cache, and would close a dropped statement.
            let statement = std::mem::ManuallyDrop::new(db.prepare(&sql).await?);
            Ok(db.execute_raw(&*statement, values).await.map(drop)?)
        })
    }

    fn nested<'a>(db: <Self::Driver as Driver>::Db<'a>, sql: &'a str, commits: bool) -> HandlerFuture<'a> {
        let end = if commits { "RELEASE" } else { "ROLLBACK TO" };
        Box::pin(async move { Ok(db.batch_execute(&format!("SAVEPOINT own; {sql}; {end} own")).await?) })
    }
}

pub(crate) struct Diesel;

impl Db for Diesel {
    type Driver = diesel_driver::Diesel;
    type Connection = <Self::Driver as Driver>::Connection;
    const IS_BUILT_IN: bool = false;
    const IS_POSTGRES: bool = true;

    fn driver(url: &str, size: u32) -> Self::Driver {
        let pool = diesel_async::pooled_connection::deadpool::Pool::builder(AsyncDieselConnectionManager::new(url));
        diesel_driver::Diesel(pool.max_size(size as usize).build().unwrap(), Deadpool::driver(url, 1).address())
    }

    fn prepared(db: &mut Self::Connection, sql: String, values: Vec<i64>) -> HandlerFuture<'_> {
        Box::pin(async move { Ok(diesel_async::RunQueryDsl::execute(Cached(sql, values), db).await.map(drop)?) })
    }

    fn nested<'a>(db: <Self::Driver as Driver>::Db<'a>, sql: &'a str, commits: bool) -> HandlerFuture<'a> {
        use diesel_async::{AnsiTransactionManager as Manager, SimpleAsyncConnection as _, TransactionManager as _};

        Box::pin(async move {
            Manager::begin_transaction(db).await?;
            db.batch_execute(sql).await?;
            Ok(if commits { Manager::commit_transaction(db).await } else { Manager::rollback_transaction(db).await }?)
        })
    }
}

/// A statement that diesel caches, as it does those of its query builder.
struct Cached(String, Vec<i64>);

impl diesel::query_dsl::RunQueryDslSupport for Cached {}

impl diesel::query_builder::QueryId for Cached {
    type QueryId = ();
    const HAS_STATIC_QUERY_ID: bool = false;
}

impl diesel::query_builder::QueryFragment<diesel::pg::Pg> for Cached {
    fn walk_ast<'b>(
        &'b self,
        mut pass: diesel::query_builder::AstPass<'_, 'b, diesel::pg::Pg>,
    ) -> diesel::QueryResult<()> {
        pass.push_sql(&self.0);
        self.1.iter().try_for_each(|value| pass.push_bind_param_value_only::<diesel::sql_types::BigInt, _>(value))
    }
}

thread_local! {
    /// The requests that sinks on this thread have sent through a [`Pool`], without those of their handlers.
    pub(crate) static REQUESTS: Cell<usize> = const { Cell::new(0) };
}

/// A driver that lends its whole connection, which generic code can use for several statements.
pub(crate) struct Pool<DB: Db> {
    pub(crate) driver: DB::Driver,
    /// A statement for each new session, and the sessions that have run it.
    setup: Option<(&'static str, Arc<Mutex<BTreeSet<i64>>>)>,
}

impl<DB: Db> Pool<DB> {
    pub(crate) fn new(url: &str) -> Self {
        Self::of(DB::driver(url, 10))
    }

    pub(crate) fn of(driver: DB::Driver) -> Self {
        Self { driver, setup: None }
    }

    pub(crate) fn after_connect(self, sql: &'static str) -> Self {
        Self { setup: Some((sql, Arc::default())), ..self }
    }

    pub(crate) async fn connection(&self) -> DB::Connection {
        self.acquire().await.unwrap()
    }
}

impl<DB: Db> Clone for Pool<DB> {
    fn clone(&self) -> Self {
        Self { driver: self.driver.clone(), setup: self.setup.clone() }
    }
}

#[async_trait::async_trait]
impl<DB: Db> Driver for Pool<DB> {
    type Dialect = <DB::Driver as Driver>::Dialect;
    type Connection = DB::Connection;
    type Db<'a> = &'a mut DB::Connection;

    const QUERIES_SEVERAL: bool = DB::Driver::QUERIES_SEVERAL;
    const TRACKS_TRANSACTIONS: bool = DB::Driver::TRACKS_TRANSACTIONS;
    const LOGIN_SETTING: Option<&'static str> = DB::Driver::LOGIN_SETTING;

    fn address(&self) -> String {
        self.driver.address()
    }
    fn is_same_pool(&self, other: &Self) -> bool {
        self.driver.is_same_pool(&other.driver)
    }
    fn max_connections(&self) -> usize {
        self.driver.max_connections()
    }
    fn busy_connections(&self) -> usize {
        self.driver.busy_connections()
    }
    async fn acquire(&self) -> Result<DB::Connection, BoxError> {
        let mut db = self.driver.acquire().await?;
        if let Some((sql, sessions)) = &self.setup {
            let query = if DB::IS_POSTGRES { "SELECT pg_backend_pid()" } else { "SELECT CONNECTION_ID()" };
            let id = DB::number(&mut db, query.to_owned()).await?;
            if sessions.lock().unwrap().insert(id) {
                Self::execute(&mut db, sql).await?;
            }
        }
        Ok(db)
    }
    fn close(db: DB::Connection) {
        DB::Driver::close(db);
    }
    fn lend(db: &mut DB::Connection) -> &mut DB::Connection {
        db
    }
    async fn begin(db: &mut DB::Connection, sql: &str) -> Result<(), BoxError> {
        REQUESTS.set(REQUESTS.get() + 1);
        DB::Driver::begin(db, sql).await
    }
    async fn execute(db: &mut DB::Connection, sql: &str) -> Result<(), BoxError> {
        REQUESTS.set(REQUESTS.get() + 1);
        DB::Driver::execute(db, sql).await
    }
    async fn query(db: &mut DB::Connection, sql: &str) -> Result<Vec<String>, BoxError> {
        REQUESTS.set(REQUESTS.get() + 1);
        DB::Driver::query(db, sql).await
    }
    async fn commit(db: &mut DB::Connection) -> Result<(), BoxError> {
        REQUESTS.set(REQUESTS.get() + 1);
        DB::Driver::commit(db).await
    }
    fn classify(error: &(dyn Error + 'static)) -> Option<DriverError> {
        DB::Driver::classify(error)
    }
}
