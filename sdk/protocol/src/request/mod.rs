//! TODO

pub(crate) mod batch;
pub(crate) mod batch_fast_path;
pub(crate) mod decode;
pub(crate) mod transaction;
