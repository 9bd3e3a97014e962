//! Tries to make the coordinator give a wrong answer.
//!
//! Two kinds of tests of the same core. The seeded simulation ([`run`]) drives the real state machine and the real pipeline of
//! group commit on a disk, a clock and a network that fail, with clients that follow the SDK's rules, zombies of them,
//! operators, and strangers that follow none; an [`oracle`] outside checks every change, every batch and every answer.
//!
//! [`model_checking`] takes the same core through every order of everything, for one and two transactions.
//! The [`switchboard`] proves that neither is blind: it seeds defects, and each must be found. Those of the core are no
//! part of it: they are listed in `defects.toml` and seeded in a [`copy`] of the workspace. So are defects of what is around
//! the core, each of which has to be [`caught`] by a test that the list names.
//!
//! ```sh
//! # The kept seeds, fresh ones, and the defects of the models
//! cargo test -p ratified-simulation
//! # One seed with its trace
//! cargo run -p ratified-simulation -F programs --bin simulate -- --trace 42
//! # Every defect of the core is found
//! cargo run -p ratified-simulation -F programs --bin seeded -- test --test core_defects
//! # Every defect as a table, and one defect alone
//! cargo run -p ratified-simulation -F programs --bin seeded -- run -p ratified-simulation -F programs --bin switchboard
//! cargo run -p ratified-simulation -F programs --bin seeded -- run -p ratified-simulation -F programs --bin simulate -- --fault SharedN
//! # Every other defect is caught by its test
//! cargo run -p ratified-simulation -F programs --bin caught
//! ```
//!
//! Same seed, same run: a failing seed is kept in `seeds.txt` and run first from then on. For long runs, add
//! `--config .config/campaign.toml`, which optimizes the simulation and keeps its assertions and overflow checks.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "a test harness: a failure here is a failed test"
)]

pub mod actors;
pub mod coverage;
pub mod defects;
pub mod faults;
pub mod invariants;
pub mod model;
pub mod model_checking;
pub mod run;
