//! One file for each command. It sends the requests and prints the result.
//!
//! Terms that the commands share:
//!
//! - A *client* is the stable name under which a job runs its transactions, like Kafka's `transactional.id`. Its
//!   *owner* is the process that opened it last. Each open raises the client's *epoch*, which fences earlier owners.
//! - A *participant* stages data for a transaction. It polls for the decision, applies it and acknowledges it.
//! - The *preserver* is the coordinator's table of finished transactions' outcomes.
//! - An *operator action* is a manual change that the audit log records. `confirm.rs` describes its steps.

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
