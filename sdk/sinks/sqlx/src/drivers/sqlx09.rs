//! sqlx 0.9.

use sqlx::{AssertSqlSafe, SqlSafeStr as _, SqlStr};

use crate::{SqlSink, SqlTransaction, dialect::Dialect as _};

/// A [`SqlSink`] on a pool of sqlx 0.9.
pub type SqlxSink<DB, R> = SqlSink<Pool<DB>, R>;

/// A transaction of a [`SqlxSink`].
pub type SqlxTransaction<DB> = SqlTransaction<Pool<DB>>;

/// `sqlx::Postgres` with the feature `sqlx-postgres`, or `sqlx::MySql` with `sqlx-mysql`.
pub trait SqlxDatabase: Backend {}

impl<DB: Backend> SqlxDatabase for DB {}

/// [`Dialect::control_tables`](crate::dialect::Dialect::control_tables) for a database of sqlx 0.9.
pub fn control_tables<DB: SqlxDatabase>() -> &'static str {
    DB::Dialect::control_tables()
}

super::sqlx_common::driver!();
#[cfg(feature = "postgres")]
super::sqlx_common::postgres!(sqlx::Postgres, sqlx::postgres::PgDatabaseError);
#[cfg(feature = "mysql")]
super::sqlx_common::mysql!(sqlx::MySql, sqlx::mysql::MySqlDatabaseError);

const fn raw(sql: &str) -> AssertSqlSafe<&str> {
    AssertSqlSafe(sql)
}

fn begin_statement(sql: &str) -> SqlStr {
    raw(sql).into_sql_str()
}
