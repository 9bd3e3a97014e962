//! The driver for both versions of sqlx. Their types are unrelated, so macros stand in for generics.
//!
//! The caller names its version's crate `sqlx_core`, and defines the functions `raw` and `begin_statement`.
#![allow(unused_imports, unused_macros, reason = "each database is optional")]

use crate::DriverError;

/// The source of a decoding error can be an unexpected end of file, which is no outage here.
const WRONG_RESULTS: [&str; 4] = [
    "error occurred while decoding",
    "no rows returned by a query",
    "no column found for name",
    "column index out of bounds",
];

/// anyhow and `#[error(transparent)]` hide the type of sqlx's error, but neither its text nor its source.
pub(super) fn classify_text(text: &str, [protocol, timed_out, io, encode]: [String; 4]) -> Option<DriverError> {
    match text.strip_prefix(&protocol) {
        Some(details) if details.contains("too many arguments") => Some(DriverError::TooManyParameters),
        // After a missing `bind` in MySQL, sqlx waits for a response that never comes.
        Some(details) if details.contains("parameters") => Some(DriverError::Misuse),
        Some(_) => Some(DriverError::Unavailable),
        None if text == timed_out || text.starts_with(&io) => Some(DriverError::Unavailable),
        None if WRONG_RESULTS.iter().any(|start| text.starts_with(start)) => Some(DriverError::Other),
        None => text.starts_with(&encode).then_some(DriverError::InvalidValue),
    }
}

macro_rules! driver {
    () => {
        use std::error::Error;

        use futures_util::future::BoxFuture;
        use ratified_runtime::BoxError;
        use sqlx_core::{
            database::Database,
            error::{DatabaseError, Error as SqlxError},
            pool::{Pool, PoolConnection},
            transaction::TransactionManager as _,
        };

        use crate::{Driver, DriverError, ServerError};

        /// What differs between the databases of sqlx.
        #[allow(unreachable_pub, reason = "a sealed trait")]
        pub trait Backend: Database {
            type Dialect: crate::dialect::Dialect;
            fn address(pool: &Pool<Self>) -> String;
            fn server_error(error: &(dyn Error + 'static)) -> Option<ServerError>;
            fn query<'a>(db: &'a mut Self::Connection, sql: &'a str) -> BoxFuture<'a, Result<Vec<String>, SqlxError>>;
        }

        #[async_trait::async_trait]
        impl<DB: Backend> Driver for Pool<DB> {
            type Dialect = DB::Dialect;
            type Connection = PoolConnection<DB>;
            type Db<'a> = &'a mut DB::Connection;

            const QUERIES_SEVERAL: bool = true;
            const LOGIN_SETTING: Option<&'static str> = Some("extra_float_digits");

            fn address(&self) -> String {
                DB::address(self)
            }

            fn is_same_pool(&self, other: &Self) -> bool {
                std::ptr::eq(self.options(), other.options())
            }

            fn max_connections(&self) -> usize {
                self.options().get_max_connections() as usize
            }

            fn busy_connections(&self) -> usize {
                (self.size() as usize).saturating_sub(self.num_idle())
            }

            async fn acquire(&self) -> Result<PoolConnection<DB>, BoxError> {
                Pool::acquire(self).await.map_err(|error| match error {
                    // sqlx also retries a refused connection until then.
                    SqlxError::PoolTimedOut => {
                        let why =
                            "no connection within the pool's acquire_timeout; check the server and max_connections";
                        ratified_runtime::Cause::temporary(why).into()
                    }
                    other => other.into(),
                })
            }

            fn close(connection: PoolConnection<DB>) {
                drop(connection.detach());
            }

            fn lend(connection: &mut PoolConnection<DB>) -> &mut DB::Connection {
                connection
            }

            async fn begin(connection: &mut PoolConnection<DB>, sql: &str) -> Result<(), BoxError> {
                Ok(DB::TransactionManager::begin(connection, Some(begin_statement(sql))).await?)
            }

            async fn execute(connection: &mut PoolConnection<DB>, sql: &str) -> Result<(), BoxError> {
                Ok(DB::query(connection, sql).await.map(drop)?)
            }

            async fn query(connection: &mut PoolConnection<DB>, sql: &str) -> Result<Vec<String>, BoxError> {
                Ok(DB::query(connection, sql).await?)
            }

            async fn commit(connection: &mut PoolConnection<DB>) -> Result<(), BoxError> {
                Ok(DB::TransactionManager::commit(connection).await?)
            }

            fn classify(error: &(dyn Error + 'static)) -> Option<DriverError> {
                let samples = [
                    SqlxError::Protocol(String::new()),
                    SqlxError::PoolTimedOut,
                    SqlxError::Io(std::io::Error::other("")),
                    SqlxError::Encode("".into()),
                ];
                let unboxed = error.downcast_ref::<Box<dyn DatabaseError>>().map_or(error, |boxed| boxed.as_error());
                super::sqlx_common::classify_text(&error.to_string(), samples.map(|sample| sample.to_string()))
                    .or_else(|| DB::server_error(unboxed).map(Into::into))
            }
        }
    };
}

/// The method `Backend::query`. A request without parameters returns every type as text.
macro_rules! query {
    () => {
        fn query<'a>(db: &'a mut Self::Connection, sql: &'a str) -> BoxFuture<'a, Result<Vec<String>, SqlxError>> {
            use sqlx_core::{executor::Executor as _, row::Row as _};

            Box::pin(async move {
                let mut values = Vec::new();
                for row in db.fetch_all(raw(sql)).await? {
                    for column in 0..row.len() {
                        values.push(row.try_get_unchecked::<Option<String>, _>(column)?.unwrap_or_default());
                    }
                }
                Ok(values)
            })
        }
    };
}

macro_rules! postgres {
    ($database:ty, $error:ty) => {
        impl Backend for $database {
            type Dialect = crate::dialect::Postgres;

            fn address(pool: &Pool<Self>) -> String {
                let options = pool.connect_options();
                let database = options.get_database().unwrap_or(options.get_username());
                format!("{}:{}/{database}", options.get_host(), options.get_port())
            }

            fn server_error(error: &(dyn Error + 'static)) -> Option<ServerError> {
                let error: &$error = error.downcast_ref()?;
                let fields = [error.routine(), error.r#where(), error.schema(), error.table(), error.column()];
                let [routine, context, schema, table, column] = fields.map(|field| field.map(str::to_owned));
                Some(ServerError {
                    routine,
                    context,
                    schema,
                    table,
                    column,
                    ..ServerError::new(error.code(), error.message())
                })
            }

            super::sqlx_common::query!();
        }
    };
}

macro_rules! mysql {
    ($database:ty, $error:ty) => {
        impl Backend for $database {
            type Dialect = crate::dialect::MySql;

            fn address(pool: &Pool<Self>) -> String {
                let options = pool.connect_options();
                format!("{}:{}/{}", options.get_host(), options.get_port(), options.get_database().unwrap_or_default())
            }

            fn server_error(error: &(dyn Error + 'static)) -> Option<ServerError> {
                let error: &$error = error.downcast_ref()?;
                Some(ServerError {
                    number: error.number(),
                    ..ServerError::new(error.code().unwrap_or_default(), error.message())
                })
            }

            super::sqlx_common::query!();
        }
    };
}

pub(super) use {driver, mysql, postgres, query};
