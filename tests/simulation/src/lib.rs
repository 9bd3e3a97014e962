//! A deterministic simulation of the coordinator's real state machine and group commit. The disk, the clock and the
//! network are simulated: the disk and the network lose data, and the clock jumps.
//!
//! Each seed determines one run. `run.rs` executes these steps:
//!
//! 1. The seed chooses the actors, the coordinator's limits and the fault rates (`faults/mix.rs`).
//! 2. The actors start (`actors/mod.rs`), and one event queue drives them all (`model/scheduler.rs`).
//! 3. Each request crosses a lossy network (`faults/network.rs`). The coordinator applies it, writes and syncs a batch,
//!    and replies. It may crash between any two of these actions (`model/coordinator/`).
//! 4. Each state change, batch and response is checked against a reference model (`invariants/oracle.rs`).
//! 5. The faults stop (`faults/chaos.rs`). Every transaction must then end (`invariants/convergence.rs`), and each
//!    source record must be visible once (`invariants/exactly_once.rs`).
//!
//! | Folder | Contents |
//! |---|---|
//! | [`model`] | The simulated time, processes, coordinator host, disk and sink |
//! | [`actors`] | The jobs, participants, operators and random clients that call the coordinator |
//! | [`faults`] | The failures that a correct coordinator must survive |
//! | [`invariants`] | What must hold in every run |
//! | [`coverage`](mod@coverage) | Counters that prove that the seeds reach each rare path |
//! | [`model_checking`] | A separate, exhaustive search of the same state machine, for one and two transactions |
//! | [`defects`] | Deliberate bugs, which prove that the tests can fail |
//!
//! ```sh
//! # Run the seeds in seeds.txt and some new ones, and check that each deliberate bug in this crate is found
//! cargo test -p ratified-simulation
//! # Run one seed and print its trace
//! cargo run -p ratified-simulation -F programs --bin simulate -- --trace 42
//! ```
//!
//! A seed always gives the same run. Add a failing seed to `seeds.txt`, so that every later test run repeats it. For
//! long runs, add `--config .config/campaign.toml`, which optimizes the simulation and keeps its assertions and
//! overflow checks.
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
