//! Who grants epochs and keeps outcomes.

pub(crate) mod heads;
