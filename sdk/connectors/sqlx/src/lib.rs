//! Runs your own SQL exactly once on PostgreSQL, MySQL or MariaDB, with the [driver](Driver) that you already have. See
//! [`SqlSink`].
#![cfg_attr(docsrs, feature(doc_cfg))]

// Terms of this crate:
// * A *marker* is a row of a control table that holds a client's position. Each commit replaces it by compare-and-set.
// * The *guard* is the SQL that prevents or detects a handler's own COMMIT or ROLLBACK.
// * Rows have *escaped* if a handler has committed them without the marker. An `escaped` row then stops every start.
// * The *flush* follows the handler's last call. It runs deferred checks, and restores the session's role.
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
mod joining;
mod lease;
mod letters;
mod marker_rows;
mod mysql;
mod on_begin;
mod pipelined;
mod pool_use;
mod postgres;
mod rebuilds;
mod rejects;
mod sharing;
mod sink;
mod statements;
mod store;
mod survey;
mod table_token;
mod transaction;

#[cfg(feature = "tokio-postgres")]
pub use self::drivers::tokio_client::TokioPostgres;
pub use self::{
    cursor_row::CursorMove,
    driver::{Driver, DriverError, ServerError},
    handler::HandlerFuture,
    rejects::Rejects,
    sink::SqlSink,
    statements::Isolation,
};

/// What other crates of this project and its tests need. Nothing here is promised.
pub mod spi {
    #[cfg(feature = "tokio-postgres")]
    pub use crate::drivers::tokio_client::TokioPostgresConnection;
    pub use crate::{
        check::check_driver,
        check_handler::{HandlerCheck, HandlerMistake, check_handler},
        cursor_row::CursorFuture,
        handler::StartCheck,
        transaction::SqlTransaction,
    };
}
pub(crate) use self::{handler::StartCheck, transaction::SqlTransaction};
