//! TODO

pub mod chaos;
pub mod mix;
pub mod network;
