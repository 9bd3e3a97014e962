//! Lets a named job take its replication slot from an earlier copy that is frozen, cut off or blocked by its sink.
//!
//! 1. Each connection that uses the job's slot holds a shared advisory lock, whose key is derived from the job's name.
//! 2. In `seek`, the job terminates the process that has the slot, if that process holds this lock.
//!
//! `application_name` cannot carry the job's name, because `synchronous_standby_names` refers to it.

use std::time::Duration;

use ratified_runtime::{Cause, ClientName, author::escaped};
use sha2::{Digest as _, Sha256};
use tokio::time::{Instant, sleep};
use tokio_postgres::{error::SqlState, types::Type};

use super::{Lsn, publication::Control, settings::Settings, wire::Connection};

const POLL: Duration = Duration::from_millis(100);
const LOCK: &str = "pg_try_advisory_lock_shared";

/// The two halves of the job's advisory lock key. Copies of different releases must agree on them.
#[derive(Debug, Clone, Copy)]
pub(super) struct JobKey(u32, u32);

impl JobKey {
    pub(super) fn of(job: &ClientName) -> Self {
        let [a, b, c, d, e, f, g, h, ..]: [u8; 32] = Sha256::digest(format!("ratified-cdc {job}")).into();
        // The lock function takes signed integers, and pg_locks shows unsigned ones, in rows with `objsubid = 2`.
        Self(u32::from_be_bytes([a, b, c, d]) >> 1, u32::from_be_bytes([e, f, g, h]) >> 1)
    }
}

/// Marks a connection as this job's, so that a successor may terminate it.
pub(super) async fn label(settings: &Settings, control: &Control, connection: &mut Connection) -> Result<(), Cause> {
    let Some(JobKey(high, low)) = settings.job_key else { return Ok(()) };
    if control.is_true(&format!("has_function_privilege('{LOCK}(int, int)', 'EXECUTE')")).await? {
        connection.query(&format!("SELECT {LOCK}({high}, {low})")).await?;
    }
    Ok(())
}

/// Terminates this job's earlier connection to the slot. Any other holder is left alone.
///
/// A job confirms only committed positions. A slot that is past `committed` therefore belongs to a newer copy, or to
/// another job of the same name. Before the first snapshot is committed, there is no position to compare.
pub(super) async fn evict(settings: &Settings, control: &Control, committed: Option<Lsn>) -> Result<(), Cause> {
    let Some(JobKey(high, low)) = settings.job_key else { return Ok(()) };
    let is_not_ahead = committed.map(|lsn| format!("AND confirmed_flush_lsn <= '{lsn}'")).unwrap_or_default();
    let sql = format!(
        "SELECT active_pid, pg_terminate_backend(active_pid) FROM pg_replication_slots WHERE slot_name = $1 AND \
         database = current_database() {is_not_ahead} AND active_pid IN ( SELECT pid FROM pg_locks WHERE locktype = \
         'advisory' AND classid = {high} AND objid = {low} AND objsubid = 2)"
    );
    let slot = &settings.slot;
    let started = Instant::now();
    let mut logged = None;
    // A process with a full send buffer blocks while it reports the first signal, and needs a second.
    while started.elapsed() < settings.timeout() / 2 {
        let rows = match control.session.query_typed("take over the slot", &sql, &[(slot, Type::NAME)]).await {
            Ok(rows) => rows,
            Err(error) if error.is(&SqlState::INSUFFICIENT_PRIVILEGE) => {
                let error = escaped(&error);
                tracing::warn!(%error, slot, "cannot end the job's earlier connection; use one role for all copies");
                break;
            }
            Err(error) => return Err(error.into()),
        };
        let Some(row) = rows.first() else { break };
        let process: i32 = row.try_get(0).map_err(Cause::new)?;
        if logged.replace(process) != Some(process) {
            tracing::info!(slot, process, "ending the job's earlier connection to the replication slot");
        }
        sleep(POLL).await;
    }
    Ok(())
}
