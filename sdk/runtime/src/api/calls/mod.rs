//! The public methods of [`CoordinatorApi`](super::CoordinatorApi), one for each route of the HTTP API.
//!
//! Each method describes its request (`../request.rs`) and passes it to the retry loop (`../retry.rs`). Only a backup
//! is sent directly. The request has a predicate, `is_matching`, which checks that a response belongs to it. The loop
//! discards any other response and retries. `&|_| true` accepts any response that decodes.
//!
//! A *client* is a named writer, like Kafka's `transactional.id`, whose *epoch* fences earlier processes. A
//! *participant*, such as a sink, must apply a transaction's outcome and acknowledge it.

mod backup;
mod clients;
mod listings;
mod monitoring;
mod operator_actions;
mod participants;
mod transactions;

pub use self::{
    backup::{Backup, BackupError},
    listings::{ClientQuery, TxnQuery},
    monitoring::{AuditStart, EventQuery, ParticipantQuery, StuckQuery},
    operator_actions::DryRun,
};
