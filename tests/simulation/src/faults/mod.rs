//! TODO

pub mod chaos;
pub mod mix;
