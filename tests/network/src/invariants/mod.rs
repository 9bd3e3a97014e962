//! TODO

pub mod responses;
