//! TODO

pub(crate) mod id;
pub(crate) mod load_nonce;
