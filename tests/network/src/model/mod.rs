//! The simulated environment. All hosts run on one thread, and all randomness comes from the seed.
//!
//! - [`world`] holds what the hosts share: the time, the trace, and all state that survives a crash.
//! - [`clock`] and [`entropy`] replace the operating system's clocks and randomness.
//! - [`transport`] carries the SDK's HTTP requests over simulated sockets.
//! - [`coordinator`] runs the real router and group commit, and [`disk`] is its store.
//! - [`pending_store`] is a job's local disk, which holds the ids of its unfinished transactions.
//! - [`sink`] is the jobs' destination.

pub mod clock;
pub mod coordinator;
pub mod disk;
pub mod entropy;
pub mod pending_store;
pub mod sink;
pub mod transport;
pub mod world;
