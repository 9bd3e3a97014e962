//! Runs your own SQL exactly once on PostgreSQL, MySQL or MariaDB, with the [driver](Driver) that you already have. See [`SqlSink`].
#![cfg_attr(docsrs, feature(doc_cfg))]

mod after_commit;
mod attachments;
mod check;
mod check_handler;
mod connection;
mod control;
mod cursor_row;
pub mod dialect;
mod direct;
mod driver;
mod drivers;
mod failure;
mod handler;
mod home;
mod identity;
mod inserts;
mod invalidation;
mod lease;
mod letters;
mod mysql;
mod on_begin;
mod pipelined;
mod pool_use;
mod postgres;
mod rebuilds;
mod sharing;
mod sink;
mod statements;
mod store;
mod survey;
mod transaction;

#[cfg(feature = "sqlx")]
pub use self::drivers::sqlx09::{SqlxDatabase, SqlxSink, SqlxTransaction, control_tables};
#[cfg(feature = "tokio-postgres")]
pub use self::drivers::tokio_client::{TokioPostgres, TokioPostgresConnection};
pub use self::{
    check::check_driver,
    check_handler::{HandlerCheck, HandlerMistake, check_handler},
    cursor_row::{CursorFuture, CursorMove},
    driver::{Driver, DriverError, ServerError},
    handler::{HandlerFuture, StartCheck},
    sink::SqlSink,
    statements::Isolation,
    transaction::SqlTransaction,
};
