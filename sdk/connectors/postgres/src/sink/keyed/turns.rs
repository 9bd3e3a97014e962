//! Keeps writers that change the same rows from deadlocking repeatedly.
//!
//! Each transaction holds a shared advisory lock on its keyed tables. After a deadlock, a sink takes that lock
//! exclusively for a while, and so writes only when no other transaction holds row locks. Writers of distinct keys
//! never wait.

use std::{
    sync::{Mutex, PoisonError},
    time::Duration,
};

use tokio::time::Instant;
use tokio_postgres::{error::SqlState, types::Oid};

use crate::database::{Failure, Session};

const DOING: &str = "wait for other writers of the same keys";
const EXCLUSIVE_FOR: Duration = Duration::from_secs(10 * 60);
const MAX_CONTENDED_TIME: Duration = Duration::from_millis(500);

/// The last deadlock of a sink's writers.
#[derive(Debug, Default)]
pub(in crate::sink) struct Contention(Mutex<Option<Instant>>);

impl Contention {
    pub(in crate::sink) fn note(&self, failure: &Failure) {
        if failure.is(&SqlState::T_R_DEADLOCK_DETECTED) {
            *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
        }
    }

    fn is_recent(&self) -> bool {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).is_some_and(|at| at.elapsed() < EXCLUSIVE_FOR)
    }

    /// Locks the tables for the open transaction. Returns the time by which it should commit, if there is contention.
    pub(in crate::sink) async fn take_turn(
        &self,
        session: &Session,
        tables: &[Oid],
    ) -> Result<Option<Instant>, Failure> {
        if !self.is_recent() {
            let missed =
                format!("SELECT FROM unnest($1::oid[]) t WHERE NOT {}", lock("pg_try_advisory_xact_lock_shared"));
            if session.execute(DOING, &missed, &[&tables]).await? == 0 {
                return Ok(None);
            }
        }
        self.await_turn(session, tables).await?;
        Ok(Some(Instant::now() + MAX_CONTENDED_TIME))
    }

    /// Locks the tables in one statement, for a transaction that commits at once.
    pub(in crate::sink) async fn await_turn(&self, session: &Session, tables: &[Oid]) -> Result<(), Failure> {
        let function = if self.is_recent() { "pg_advisory_xact_lock" } else { "pg_advisory_xact_lock_shared" };
        let each = format!("SELECT {} FROM unnest($1::oid[]) t", lock(function));
        session.execute(DOING, &each, &[&tables]).await.map(drop)
    }
}

fn lock(function: &str) -> String {
    format!("{function}(hashtext('ratified turn'), t::int)")
}
