//! The kill matrix: connector x API x kill point, and changes around the job. Each connector's module has its independent reader and its tests.
//!
//! A test whose name starts with `slow_` runs only in `scripts/campaign`. CI always runs [`main_points`].
//!
//! `TEST_SEED` and `TEST_KILLS` set the schedule of the random kills. `TEST_STRIDE=1` makes every change at every step,
//! and kills the commands, with all connectors.
#![allow(clippy::unwrap_used, clippy::panic, clippy::indexing_slicing, reason = "a failure here is a failed test")]

mod case;
mod changes;
mod commands;
mod direct;
mod diskless;
mod main_points;
mod schedules;

mod columnar;
mod files;
mod kafka;
mod lake;
mod objects;
mod postgres;
mod pulsar;
mod sqlite;
mod topics;
