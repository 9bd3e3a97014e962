//! The state of a transform.

mod store;

pub use store::StateStore;
