//! The beginning of a text that may be long.

pub use ratified_protocol::beginning;
