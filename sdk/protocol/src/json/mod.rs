//! TODO

pub(crate) mod from_str;
pub(crate) mod maybe_known;
pub(crate) mod unique_keys;
