//! The replication slot.

use std::time::Duration;

use ratified_runtime::Cause;
use serde::Deserialize;
use tokio::time::{Instant, sleep};
use tokio_postgres::{error::SqlState, types::Type};

use super::{
    APPLICATION, Lsn, START_OVER,
    publication::{Control, query_json},
    source::Settings,
    wire::{Connection, has_state},
};
use crate::database::{Failure, Session, identifier};

const POLL: Duration = Duration::from_millis(10);
const MAX_POLL: Duration = Duration::from_millis(500);
const STATE: &str = "SELECT to_json(slot)::text FROM (SELECT active_pid, (wal_status = 'lost') IS TRUE AS is_lost, \
       (plugin = 'pgoutput' AND database = current_database() AND NOT two_phase) IS TRUE AS is_suitable, \
       coalesce(confirmed_flush_lsn - '0/0', 0) AS confirmed, pg_current_wal_lsn() - '0/0' AS wal_end, \
       coalesce(pg_current_wal_lsn() - restart_lsn, 0) AS retained_bytes FROM pg_replication_slots WHERE slot_name = $1) AS slot";
const OLDEST_WRITER: &str = "SELECT to_json(name)::text FROM ( \
       SELECT format('prepared transaction %L in database %I, which may belong to a stopped job', gid, database), transaction \
       FROM pg_prepared_xacts UNION ALL \
       SELECT format('the transaction of process %s (%L) in database %L', pid, application_name, datname), backend_xid \
       FROM pg_stat_activity WHERE backend_xid IS NOT NULL) AS open (name, id) ORDER BY age(id) DESC LIMIT 1";

#[derive(Debug, Deserialize)]
pub(super) struct Slot {
    active_pid: Option<i32>,
    is_lost: bool,
    pub(super) is_suitable: bool,
    pub(super) confirmed: Lsn,
    pub(super) wal_end: Lsn,
    pub(super) retained_bytes: f64,
}

impl Slot {
    pub(super) async fn read(session: &Session, name: &str) -> Result<Option<Self>, Cause> {
        query_json(session, STATE, &[(&name, Type::NAME)]).await
    }

    /// Waits until no process streams from the slot.
    pub(super) async fn released(session: &Session, settings: &Settings) -> Result<Option<Self>, Cause> {
        let (name, started) = (&settings.slot, Instant::now());
        loop {
            match Self::read(session, name).await? {
                Some(Self { is_suitable: false, .. }) => {
                    return Err(Cause::new(format!(
                        "replication slot {name} is not a plain pgoutput slot of this database; use another slot name"
                    )));
                }
                Some(Self { active_pid: Some(pid), .. }) if started.elapsed() >= settings.timeout() / 2 => {
                    return Err(Cause::temporary(format!(
                        "replication slot {name} is in use by server process {pid}; stop the job that holds it, or run \
                         SELECT pg_terminate_backend({pid})"
                    )));
                }
                Some(Self { active_pid: Some(_), .. }) => sleep(started.elapsed().clamp(POLL, MAX_POLL)).await,
                slot => return Ok(slot),
            }
        }
    }

    pub(super) fn usable(slot: Option<Self>, name: &str) -> Result<Self, Cause> {
        match slot {
            None => Err(Cause::new(format!("replication slot {name} does not exist; {START_OVER}"))),
            Some(Self { is_lost: true, .. }) => Err(Cause::new(format!(
                "replication slot {name} has lost its WAL (see max_slot_wal_keep_size); {START_OVER}"
            ))),
            Some(slot) => Ok(slot),
        }
    }

    /// Gives the server time to process a status update, which closing the connection could discard.
    pub(super) async fn await_confirmed(session: &Session, name: &str, lsn: Lsn) {
        let started = Instant::now();
        while started.elapsed() < MAX_POLL
            && matches!(Self::read(session, name).await, Ok(Some(slot)) if slot.confirmed < lsn)
        {
            sleep(POLL).await;
        }
    }
}

pub(super) async fn connect(settings: &Settings, control: &Control) -> Result<Connection, Cause> {
    Connection::open(&settings.publication.database, &control.session).await.map_err(|error| {
        if has_state(&error, &SqlState::INSUFFICIENT_PRIVILEGE) {
            return Cause::new(format!("{error}; run ALTER ROLE {} REPLICATION", control.server.role));
        }
        error
    })
}

/// Creates a slot and returns its consistent point. The server first waits for all open writers in the cluster.
pub(super) async fn create(
    connection: &mut Connection,
    session: &Session,
    name: &str,
    options: &str,
) -> Result<Lsn, Cause> {
    match connection.query_one(&format!("CREATE_REPLICATION_SLOT {} {options}", identifier(name))).await {
        Err(error) if has_state(&error, &SqlState::LOCK_NOT_AVAILABLE) => {
            let blocker: Option<String> = query_json(session, OLDEST_WRITER, &[]).await?;
            Err(Cause::temporary(format!(
                "creating a replication slot timed out waiting for {}; let it finish, or raise Database::timeout",
                blocker.as_deref().unwrap_or("an open transaction")
            )))
        }
        created => created?.get(1),
    }
}

/// Fails if the slot exists: a snapshot would discard the changes that it holds for its owner.
pub(super) async fn check_unused(settings: &Settings) -> Result<(), Cause> {
    let (control, name) = (Control::open(&settings.publication).await?, &settings.slot);
    if Slot::read(&control.session, name).await?.is_none() {
        return Ok(());
    }
    Err(Cause::new(format!(
        "replication slot {name} exists, but this job did not create it; use another slot name. If nothing needs its \
         changes, take it over with `accept`, or run SELECT pg_drop_replication_slot('{name}')"
    )))
}

pub(super) async fn retire(settings: &Settings) -> Result<bool, Cause> {
    let session = Session::connect(&settings.publication.database, APPLICATION).await.map_err(Failure::into_cause)?;
    if Slot::released(&session, settings).await?.is_none() {
        return Ok(false);
    }
    remove(&session, &settings.slot).await.map(|()| true)
}

pub(super) async fn remove(session: &Session, name: &str) -> Result<(), Cause> {
    let sql = "SELECT FROM pg_drop_replication_slot($1)";
    session.query_typed("drop the slot", sql, &[(&name, Type::NAME)]).await.map(drop).map_err(Failure::into_cause)
}
