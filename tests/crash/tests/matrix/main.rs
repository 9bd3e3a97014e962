//! The kill matrix: connector x API x kill point, and changes around the job. Each connector's module has its
//! independent reader and its tests.
//!
//! Each connector but the file sink needs its feature, and `connectors` enables them all.
//!
//! A test whose name starts with `slow_` runs only in `scripts/campaign`. CI always runs [`main_points`].
//!
//! `TEST_SEED` and `TEST_KILLS` set the schedule of the random kills. `TEST_STRIDE=1` makes every change at every step,
//! and kills the commands, with all connectors. `TEST_SQL_DRIVER` chooses the driver of `SqlSink`, and `TEST_POOLER=1`
//! puts PgBouncer in front of PostgreSQL.
#![allow(clippy::unwrap_used, clippy::panic, clippy::indexing_slicing, reason = "a failure here is a failed test")]
#![cfg_attr(not(feature = "connectors"), allow(dead_code, reason = "the other connectors use the rest of the harness"))]

mod case;
mod changes;
mod commands;
mod direct;
mod diskless;
#[cfg(feature = "drills")]
mod drills;
mod main_points;
mod schedules;
mod standby;
mod wrong_copies;

#[cfg(feature = "parquet")]
mod columnar;
mod files;
#[cfg(feature = "kafka")]
mod kafka;
#[cfg(any(feature = "delta", feature = "iceberg"))]
mod lake;
#[cfg(feature = "object-store")]
mod objects;
#[cfg(feature = "postgres")]
mod postgres;
#[cfg(feature = "pulsar")]
mod pulsar;
#[cfg(feature = "sqlite")]
mod sqlite;
#[cfg(feature = "sqlx")]
mod sqlx;
#[cfg(feature = "topics")]
mod topics;
