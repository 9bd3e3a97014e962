//! The public methods of [`CoordinatorApi`](super::CoordinatorApi), one for each route of the HTTP API.
//!
//! Each method describes its request (`../request.rs`) and passes it to the retry loop (`../retry.rs`). Only a backup
//! is sent directly.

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
