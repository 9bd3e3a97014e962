//! TODO

pub mod bad_records;
pub mod chaos;
