//! The kill matrix: connector x API x kill point. Each connector's module has its independent reader and its tests.
//!
//! `TEST_SEED` and `TEST_KILLS` set the schedule of the random kills.
#![allow(clippy::unwrap_used, clippy::panic, clippy::indexing_slicing, reason = "a failure here is a failed test")]

mod case;
mod scenarios;

mod files;
mod kafka;
mod lake;
mod objects;
mod postgres;
mod topics;
