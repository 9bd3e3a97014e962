//! `SqlSink` on real servers with default settings. Their command-line clients read the results.
#![allow(clippy::unwrap_used, clippy::panic, clippy::indexing_slicing, reason = "test code")]

/// Runs generic cases on every driver. Starting a server is slow, so the cases of one test share it. CI compiles only
/// those of sqlx 0.9, and `scripts/campaign drivers` runs the others.
macro_rules! on_every_driver {
    ($name:ident: $($case:ident),+ $(,)?) => {
        mod $name {
            use crate::{bank::Bank, drivers::Db};

            async fn run<DB: Db>() {
                let server = DB::start();
                $(super::$case(Bank::<DB>::new(&server, stringify!($case))).await;)+
            }

            driver_tests!(run: on_postgresql Postgres, on_mariadb MySql);
            #[cfg(feature = "_driver-tests")]
            driver_tests!(run: slow_with_sqlx08_on_postgresql Postgres08,
                slow_with_sqlx08_on_mariadb MySql08, slow_with_deadpool Deadpool, slow_with_diesel Diesel,
                    slow_with_tokio_postgres Tokio);
        }
    };
}

macro_rules! driver_tests {
    ($run:ident: $($test:ident $db:ident),+) => {
        $(#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn $test() {
            $run::<crate::drivers::$db>().await;
        })+
    };
}

mod adoption;
mod apis;
mod bank;
mod callbacks;
mod causes;
mod check_handler;
mod conformance;
mod contract;
mod defaults;
mod driver_checks;
mod drivers;
mod errors;
mod fast_commits;
mod handlers;
mod kafka;
mod letters;
mod migrations;
mod named_rejects;
mod outbox;
mod providers;
mod rebuilds;
mod replacing;
mod sharing;
mod stuck_records;
mod switch;
