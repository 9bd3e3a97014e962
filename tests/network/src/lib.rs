//! A deterministic simulation of the whole system: the coordinator's real HTTP router and group commit, and the SDK's
//! real runtime and client. Sockets (with the crate turmoil), disks and clocks are simulated, and they fail.
//!
//! Each random seed determines one run (`run.rs`):
//!
//! 1. The seed replaces the thread's randomness and clocks (`model/entropy.rs`, `model/clock.rs`).
//! 2. The coordinator (`model/coordinator.rs`) and each of the [`actors`] start on hosts of their own.
//! 3. Hosts crash and restart, links drop or delay messages, and disks fail. A job may start on a second host while it
//!    still runs on the first (`faults/chaos.rs`).
//! 4. Each HTTP response must agree with all earlier ones (`invariants/responses.rs`). The sink must apply only one
//!    outcome per transaction, and publish no record twice (`invariants/sink.rs`).
//! 5. The faults stop. Every actor must then finish, with each record visible once (`invariants/convergence.rs`).
//!
//! | Module | Contents |
//! |---|---|
//! | [`model`] | The simulated clocks, randomness, transport, disks, sink and coordinator process |
//! | [`actors`] | The jobs, client and participants that call the coordinator |
//! | [`faults`] | The failures that a correct system must survive |
//! | [`invariants`] | What must hold in every run |
//! | [`defects`] | Deliberate bugs, which prove that the simulation can fail |
//! | [`job`] | A second simulation, of whole jobs and their commands |
//!
//! `cargo run -p ratified-network -- --seeds 300` runs seeds, and `--trace 17` replays one. A seed always gives the
//! same trace.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "a test harness: a failure here is a failed test"
)]

pub mod actors;
pub mod defects;
pub mod faults;
pub mod invariants;
pub mod job;
pub mod model;
pub mod run;
