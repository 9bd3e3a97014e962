//! The simulated environment. Everything runs on one thread, and all randomness comes from the seed.
//!
//! - [`world`] holds the state of one run, and executes its events. The other modules add methods to its `World`.
//! - [`scheduler`] provides simulated time, processes and tasks.
//! - [`coordinator`] runs the real state machine and group commit as a process that can crash.
//! - [`disk`] is the coordinator's store. A crash may lose its unsynced writes.
//! - [`sink`] is the jobs' destination. It counts how often each record becomes visible.
//! - [`rng`] is the seeded random number generator.

pub mod coordinator;
pub mod disk;
pub mod rng;
pub mod scheduler;
pub mod sink;
pub mod world;
