//! The databases for which the sink has statements.

use crate::statements::Statements;

/// The SQL and the error codes of a [`Driver`](crate::Driver)'s database.
pub trait Dialect: Statements {
    /// The statements that create the sink's control tables, for your migrations. The job needs SELECT, INSERT, UPDATE
    /// and DELETE on them.
    fn control_tables() -> &'static str {
        Self::CONTROL_TABLES
    }
}

/// PostgreSQL.
#[derive(Debug)]
pub enum Postgres {}

/// MySQL and MariaDB.
#[derive(Debug)]
pub enum MySql {}

impl Dialect for Postgres {}
impl Dialect for MySql {}
