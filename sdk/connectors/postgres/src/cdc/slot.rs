//! Creates, inspects, advances and drops the job's replication slot. A *gap* is a loss of changes that the source can
//! no longer send. `follows_gap` is set once an operator has accepted that loss.

use std::{pin::pin, time::Duration};

use ratified_runtime::{Cause, author::escaped};
use serde::Deserialize;
use tokio::time::{Instant, sleep, timeout};
use tokio_postgres::{error::SqlState, types::Type};

use super::{
    APPLICATION_NAME, Lsn,
    gap::gap,
    publication::{Control, WAL_END, query_json},
    settings::Settings,
    wire::{Connection, has_state},
};
use crate::database::{Session, identifier};

const POLL: Duration = Duration::from_millis(10);
const MAX_POLL: Duration = Duration::from_millis(500);
const REPORT_INTERVAL: Duration = Duration::from_secs(10);
const STATE: &str = "active_pid, (wal_status = 'lost' OR to_jsonb(slot) ->> 'conflicting' = 'true') IS TRUE AS \
    is_lost, (plugin = 'pgoutput' AND database = current_database() AND NOT two_phase) IS TRUE AS is_suitable, \
    (to_jsonb(slot) ->> 'failover' = 'false') IS TRUE AS lacks_failover, current_setting('synchronous_standby_names') \
    AS synchronous_names, coalesce(confirmed_flush_lsn - '0/0', 0) AS confirmed, wal_end - '0/0' AS wal_end, \
    coalesce(wal_end - restart_lsn, 0) AS retained_bytes";
/// Describes the cluster's oldest transaction that has written, and selects whether it is prepared.
const OLDEST_WRITER: &str = "SELECT json_build_array(name, is_prepared)::text FROM ( SELECT format('prepared \
    transaction %L in database %I, which may belong to a stopped job', gid, database), true, transaction FROM \
    pg_prepared_xacts UNION ALL SELECT format('the transaction of process %s (%L) in database %L', pid, \
    application_name, datname), false, backend_xid FROM pg_stat_activity WHERE backend_xid IS NOT NULL) AS open (name, \
    is_prepared, id) ORDER BY age(id) DESC LIMIT 1";

/// No slot can be created before the transaction with this id has ended.
#[derive(Debug, thiserror::Error)]
#[error("transaction {0} of the source is still open")]
pub(super) struct Postponed(pub(super) u32);

#[derive(Debug, Deserialize)]
pub(super) struct Slot {
    active_pid: Option<i32>,
    is_lost: bool,
    lacks_failover: bool,
    synchronous_names: String,
    pub(super) is_suitable: bool,
    pub(super) confirmed: Lsn,
    pub(super) wal_end: Lsn,
    pub(super) retained_bytes: f64,
}

impl Slot {
    pub(super) async fn read(session: &Session, name: &str) -> Result<Option<Self>, Cause> {
        let sql = format!(
            "SELECT to_json(state)::text FROM (SELECT {STATE} FROM pg_replication_slots AS slot, \
             (SELECT {WAL_END}) AS wal (wal_end) WHERE slot_name = $1) AS state"
        );
        query_json(session, &sql, &[(&name, Type::NAME)]).await
    }

    /// Whether the source's commits would wait for a client that reports its flushed position.
    pub(super) fn may_be_synchronous(&self) -> bool {
        let mut names = self.synchronous_names.split(|c: char| c.is_whitespace() || matches!(c, ',' | '(' | ')' | '"'));
        names.any(|name| name == "*" || name.eq_ignore_ascii_case(APPLICATION_NAME))
    }

    /// Lets standbys synchronize the slot, on PostgreSQL 17 and later.
    pub(super) async fn enable_failover(
        &self,
        name: &str,
        control: &Control,
        connection: &mut Connection,
    ) -> Result<(), Cause> {
        if self.lacks_failover && !control.server.is_standby {
            connection.query(&format!("ALTER_REPLICATION_SLOT {} (FAILOVER true)", identifier(name))).await?;
        }
        Ok(())
    }

    pub(super) async fn await_released(session: &Session, settings: &Settings) -> Result<Option<Self>, Cause> {
        let name = &settings.slot;
        let started = Instant::now();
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

    pub(super) async fn read_usable(session: &Session, name: &str) -> Result<Self, Cause> {
        Self::usable(Self::read(session, name).await?, name)
    }

    pub(super) fn usable(slot: Option<Self>, name: &str) -> Result<Self, Cause> {
        match slot {
            None => Err(gap(format!(
                "replication slot {name} does not exist. A slot survives a failover only on PostgreSQL 17 and later, \
                 with sync_replication_slots on the standby. If another server has the slot, connect to that"
            ))),
            Some(Self { is_lost: true, .. }) => Err(gap(format!(
                "replication slot {name} has lost its WAL (see max_slot_wal_keep_size). If another server has an \
                 intact slot, connect to that"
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

/// Creates a slot and returns its consistent point. The server first waits for all open writers in the cluster. With
/// `max_wait`, it fails with `Postponed` if it is blocked after that time.
pub(super) async fn create(
    connection: &mut Connection,
    control: &Control,
    name: &str,
    options: &str,
    max_wait: Option<Duration>,
) -> Result<Lsn, Cause> {
    let pid = connection.pid;
    let limit = control.publication.database.timeout / 2;
    let command = format!("CREATE_REPLICATION_SLOT {} {options}", identifier(name));
    let mut created = pin!(connection.query_without_limit(&command));
    let mut last_blocker = None;
    let mut blocked_since = Instant::now();
    loop {
        if let Ok(row) = timeout(max_wait.unwrap_or(limit.min(REPORT_INTERVAL)), &mut created).await {
            return row?.get(1);
        }
        if max_wait.is_some() && control.is_true(&format!("cardinality(pg_blocking_pids({pid})) > 0")).await? {
            let oldest = control.reading().await?.oldest;
            // The server process would outlive its connection for as long as it waits.
            control.is_true(&format!("pg_terminate_backend({pid})")).await?;
            return Err(Cause::temporary(Postponed(oldest)));
        }
        if !control.is_true(&format!("EXISTS (SELECT FROM pg_stat_activity WHERE pid = {pid})")).await? {
            return Err(Cause::temporary("the source ended the connection that was creating a replication slot"));
        }
        let oldest: Option<(String, bool)> = query_json(&control.session, OLDEST_WRITER, &[]).await?;
        let (blocker, is_prepared) = oldest.unzip();
        if last_blocker.is_some() && last_blocker != blocker {
            blocked_since = Instant::now();
        }
        // Nothing ends a prepared transaction by itself.
        let is_stuck = is_prepared == Some(true) && blocked_since.elapsed() >= limit;
        if is_stuck && let Some(blocker) = &blocker {
            control.is_true(&format!("pg_terminate_backend({pid})")).await?;
            return Err(Cause::temporary(format!(
                "creating a replication slot timed out waiting for {blocker}; start its job, or commit or roll it back"
            )));
        }
        let unnamed = if control.server.is_standby {
            "the primary; if that is idle, run SELECT pg_log_standby_snapshot() on it"
        } else {
            "the server to read its WAL"
        };
        tracing::warn!(waits_for = blocker.as_deref().unwrap_or(unnamed), "still creating a replication slot");
        last_blocker = blocker;
    }
}

/// Creates the job's slot, unless a snapshot that did not finish has left it. A named job has checked in `seek` that an
/// existing slot is its own. After a gap, the old slot is of no use and is replaced.
pub(super) async fn ensure(settings: &Settings, control: &Control, connection: &mut Connection) -> Result<(), Cause> {
    let name = &settings.slot;
    let mut existing = Slot::await_released(&control.session, settings).await?;
    if settings.follows_gap && existing.take().is_some() {
        remove(&control.session, name).await?;
    }
    // The snapshot needs a temporary slot beside the job's.
    control.require_slots(if existing.is_some() { 1 } else { 2 }).await?;
    if existing.is_some() {
        if settings.job_key.is_none() {
            tracing::warn!(
                slot = name,
                "the snapshot reuses an existing slot; no other job can resume from it afterwards"
            );
        }
        return Slot::usable(existing, name).map(drop);
    }
    tracing::info!(slot = name, "creating the replication slot; this waits for open transactions");
    let has_failover = control.server.version >= 17 && !control.server.is_standby;
    let options = if has_failover { "(SNAPSHOT 'nothing', FAILOVER true)" } else { "NOEXPORT_SNAPSHOT" };
    create(connection, control, name, &format!("LOGICAL pgoutput {options}"), None).await.map(drop)
}

/// Moves a slot whose connection was just closed. A failure only retains WAL until the next call.
pub(super) async fn advance(session: &Session, settings: &Settings, lsn: Lsn) {
    let advanced = async {
        if Slot::await_released(session, settings).await?.is_none_or(|slot| slot.confirmed >= lsn) {
            return Ok(());
        }
        let sql = format!("SELECT FROM pg_replication_slot_advance($1, '{lsn}')");
        session.query_typed("advance the slot", &sql, &[(&settings.slot, Type::NAME)]).await?;
        Ok::<_, Cause>(())
    };
    if let Err(error) = advanced.await {
        tracing::warn!(error = %escaped(&error), "the replication slot was not advanced");
    }
}

/// Fails if the slot exists: a snapshot would discard the changes that it holds for its owner.
pub(super) async fn check_unused(settings: &Settings) -> Result<(), Cause> {
    let control = Control::open(&settings.publication).await?;
    let name = &settings.slot;
    if Slot::read(&control.session, name).await?.is_none() {
        return Ok(());
    }
    Err(Cause::new(format!(
        "replication slot {name} exists, but this job did not create it; use another slot name. If nothing needs its \
         changes, take it over with `accept`, or run SELECT pg_drop_replication_slot('{name}')"
    )))
}

pub(super) async fn retire(settings: &Settings) -> Result<bool, Cause> {
    let session = Session::connect(&settings.publication.database, APPLICATION_NAME).await?;
    if Slot::await_released(&session, settings).await?.is_none() {
        return Ok(false);
    }
    remove(&session, &settings.slot).await.map(|()| true)
}

pub(super) async fn remove(session: &Session, name: &str) -> Result<(), Cause> {
    let sql = "SELECT FROM pg_drop_replication_slot($1)";
    session.query_typed("drop the slot", sql, &[(&name, Type::NAME)]).await.map(drop).map_err(Cause::from)
}
