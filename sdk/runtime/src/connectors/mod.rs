//! The connectors that need no driver. The others are separate crates.

pub(crate) mod channel;
pub mod composite;
pub(crate) mod file;
pub(crate) mod memory;
