//! One file for each command.

pub(crate) mod accept;
pub(crate) mod audit;
pub(crate) mod backup;
pub(crate) mod clients;
pub(crate) mod completions;
pub(crate) mod config;
pub(crate) mod decisions;
pub(crate) mod forget;
pub(crate) mod outcome;
pub(crate) mod participants;
pub(crate) mod register;
pub(crate) mod reinstate;
pub(crate) mod resolve;
pub(crate) mod retire;
pub(crate) mod show;
pub(crate) mod status;
pub(crate) mod stuck;
pub(crate) mod top;
pub(crate) mod txns;
pub(crate) mod watch;
