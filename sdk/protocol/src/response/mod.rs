//! TODO

pub(crate) mod cluster;
pub(crate) mod operator_enums;
pub(crate) mod problem;
pub(crate) mod status;
pub(crate) mod txn;
