//! Turns validated requests into state machine requests, and their results into responses.

pub(super) mod backup;
pub(super) mod batch;
pub(super) mod check_back;
pub(super) mod clients;
pub(super) mod monitoring;
pub(super) mod operators;
pub(super) mod participants;
pub(super) mod preserver;
pub(super) mod server_info;
pub(super) mod submit;
pub(super) mod transactions;
