//! TODO

pub mod coordinator;
pub mod disk;
pub mod rng;
pub mod scheduler;
pub mod sink;
pub mod world;
