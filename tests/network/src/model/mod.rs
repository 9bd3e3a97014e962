//! TODO

pub mod clock;
pub mod coordinator;
pub mod disk;
pub mod entropy;
pub mod pending_store;
pub mod sink;
pub mod transport;
pub mod world;
