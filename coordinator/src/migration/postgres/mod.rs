//! Migrates a store between a data directory and PostgreSQL, and resumes it after PostgreSQL has lost writes.
//!
//! These functions block, so do not call them in an async task.

// A store in PostgreSQL is a schema with a log table and an *owner row*. That row holds the store's id and state, and
// identifies the only process that may write. Each command here replaces the row first, which fences a running
// coordinator.

mod accept_restore;
mod from_dir;
mod to_dir;

use ratified_protocol::LoadNonce;
use uuid::Uuid;

pub use self::{accept_restore::accept_restore, from_dir::from_dir, to_dir::to_dir};
use super::MoveError;
use crate::{
    config::Config,
    store::postgres::{Owner, PostgresOptions, PostgresStore},
};

fn open_postgres(config: &Config) -> Result<PostgresStore, MoveError> {
    Ok(PostgresStore::new(PostgresOptions::new(config)?)?)
}

/// Returns a random value for the owner row, which distinguishes this command from every other owner.
fn new_nonce() -> LoadNonce {
    LoadNonce::new(Uuid::new_v4())
}

/// Returns the owner row, or an error if there is none, which means that no store exists at `location`.
fn require_owner(owner: Option<Owner>, location: &str) -> Result<Owner, MoveError> {
    owner.ok_or_else(|| {
        MoveError::Rejected(format!("no store exists in {location}; check postgres_url and postgres_schema"))
    })
}
