//! Moves a store between a data directory and PostgreSQL, and resumes it after PostgreSQL has lost writes.
//!
//! These functions block, so do not call them in an async task.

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

fn open(config: &Config) -> Result<PostgresStore, MoveError> {
    Ok(PostgresStore::new(PostgresOptions::new(config)?)?)
}

fn new_nonce() -> LoadNonce {
    LoadNonce::new(Uuid::new_v4())
}

/// The owner of a store that must exist.
fn require_owner(owner: Option<Owner>, place: &str) -> Result<Owner, MoveError> {
    owner.ok_or_else(|| {
        MoveError::Refused(format!("no store exists in {place}; check postgres_url and postgres_schema"))
    })
}
