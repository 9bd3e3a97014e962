//! sqlx 0.9.

use sqlx::{AssertSqlSafe, SqlSafeStr as _, SqlStr};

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
