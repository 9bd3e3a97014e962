//! TODO

pub(crate) mod backup;
pub(crate) mod clients;
pub(crate) mod listings;
pub(crate) mod operator_actions;
pub(crate) mod transactions;
