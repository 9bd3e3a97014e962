//! sqlx 0.8.

use std::borrow::Cow;

use sqlx08_core as sqlx_core;

super::sqlx_common::driver!();
#[cfg(feature = "sqlx08-postgres")]
super::sqlx_common::postgres!(sqlx08_postgres::Postgres, sqlx08_postgres::PgDatabaseError);
#[cfg(feature = "sqlx08-mysql")]
super::sqlx_common::mysql!(sqlx08_mysql::MySql, sqlx08_mysql::MySqlDatabaseError);

const fn raw(sql: &str) -> &str {
    sql
}

fn begin_statement(sql: &str) -> Cow<'static, str> {
    sql.to_owned().into()
}
