//! Ends a copy that blocks another session, or whose client has vanished.
//!
//! A copy holds a shared lock on its tables for as long as the sink takes. DDL waits for that lock, and every later
//! query of the table waits behind the DDL.
//!
//! TCP cannot detect a vanished client here. Keepalives do not run while the server has rows to send, and
//! `tcp_user_timeout` would also end a copy behind a slow sink. The polls for blocked sessions therefore double as a
//! heartbeat. A guard, which is a loop on the server, terminates the copy when they stop.

use std::{convert::Infallible, time::Duration};

use ratified_runtime::{Cause, author::escaped};
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};

use super::{
    APPLICATION_NAME,
    publication::{Control, query_json},
    session_settings,
    task::Task,
};
use crate::{
    Database,
    database::{Failure, Session, detect_dead_client, literal},
};

const POLL: Duration = Duration::from_millis(250);
const START_POLL: Duration = Duration::from_millis(5);
/// A short copy ends by itself within this time.
const GRACE_PERIOD: &str = "500 ms";
/// The server ends the copy after `Database::timeout` without a poll, within these bounds.
const MIN_SILENCE: Duration = Duration::from_secs(5);
const MAX_SILENCE: Duration = Duration::from_secs(60);

type GuardAttempted = watch::Sender<bool>;

/// Watches the server process of a copy until the task is dropped.
///
/// Returns when the guard runs or has failed to start. A client that took its locks earlier could vanish unguarded.
pub(super) async fn watch(database: &Database, control: &Control, pid: i32) -> Task<Infallible> {
    let attempted = GuardAttempted::new(false);
    let task = Task::spawn(keep_polling(database.clone(), pid, attempted.clone()));
    let is_running = format!(
        "EXISTS (SELECT FROM pg_stat_activity WHERE application_name = {} AND wait_event = 'PgSleep')",
        literal(&application("guard", pid))
    );
    let deadline = Instant::now() + max_silence(database);
    while matches!(control.is_true(&is_running).await, Ok(false)) && !*attempted.borrow() && Instant::now() < deadline {
        sleep(START_POLL).await;
    }
    task
}

async fn keep_polling(database: Database, pid: i32, attempted: GuardAttempted) -> Result<Infallible, Cause> {
    let mut guard_task = None;
    loop {
        if let Err(error) = poll(&database, pid, &mut guard_task, &attempted).await {
            attempted.send_replace(true);
            tracing::warn!(error = %escaped(&error), "cannot check whether the copy blocks another session");
            sleep(retry_delay(&database)).await;
        }
    }
}

fn max_silence(database: &Database) -> Duration {
    database.timeout.clamp(MIN_SILENCE, MAX_SILENCE)
}

/// Leaves time for several attempts before the guard ends the copy.
fn retry_delay(database: &Database) -> Duration {
    max_silence(database) / 6
}

/// The `application_name` of the `guard` or the `watchdog` of a copy. The guard finds the polling session by it.
fn application(role: &str, pid: i32) -> String {
    format!("{APPLICATION_NAME} {role} {pid}")
}

async fn keep_guard_running(database: Database, pid: i32, attempted: GuardAttempted) -> Result<(), Cause> {
    loop {
        let result = run_guard(&database, pid).await;
        attempted.send_replace(true);
        let Err(error) = result else { return Ok(()) };
        tracing::warn!(error = %escaped(&error), "if this host vanishes, the source may keep the locks of the copy");
        let is_permanent = error.certainty().is_none();
        if is_permanent {
            return Ok(());
        }
        sleep(retry_delay(&database)).await;
    }
}

async fn run_guard(database: &Database, pid: i32) -> Result<(), Failure> {
    let doing = "guard the copy";
    let session = Session::connect(database, &application("guard", pid)).await?;
    // The statement must outlive its client.
    session.run(doing, &format!("{}; SET client_connection_check_interval = 0", session_settings())).await?;
    // Without track_activities there is no state_change, and the existence of the session has to suffice.
    let block = format!(
        "DECLARE seen timestamptz := clock_timestamp(); started timestamptz := (SELECT backend_start FROM \
         pg_stat_activity WHERE pid = {pid} AND backend_type = 'walsender'); BEGIN WHILE EXISTS (SELECT FROM \
         pg_stat_activity WHERE pid = {pid} AND backend_start = started) LOOP seen := greatest(seen, (SELECT \
         max(coalesce(state_change, clock_timestamp())) FROM pg_stat_activity WHERE application_name = {})); IF \
         clock_timestamp() - seen > interval '{} ms' THEN PERFORM pg_terminate_backend({pid}); END IF; PERFORM \
         pg_sleep({}); PERFORM pg_stat_clear_snapshot(); END LOOP; END",
        literal(&application("watchdog", pid)),
        max_silence(database).as_millis(),
        POLL.as_secs_f64()
    );
    // It runs for as long as the copy does, so it has no timeout.
    session.client().batch_execute(&format!("DO {}", literal(&block))).await.map_err(|error| Failure::new(doing, error))
}

async fn poll(
    database: &Database,
    pid: i32,
    guard_task: &mut Option<Task<()>>,
    attempted: &GuardAttempted,
) -> Result<(), Cause> {
    let session = Session::connect(database, &application("watchdog", pid)).await?;
    session.run("set up the session", &detect_dead_client("SET")).await?;
    // The guard starts second, so that it cannot take the last connection that the role is allowed.
    if guard_task.is_none() {
        *guard_task = Some(Task::spawn(keep_guard_running(database.clone(), pid, attempted.clone())));
    }
    let sql = format!(
        "SELECT json_build_array(blocked, pg_terminate_backend(pid))::text FROM pg_stat_activity, LATERAL ( SELECT \
         min(waiting.pid) FROM pg_locks AS waiting WHERE locktype = 'relation' AND NOT granted AND waitstart < now() - \
         interval '{GRACE_PERIOD}' AND {pid} = ANY (pg_blocking_pids(waiting.pid))) AS found (blocked) WHERE pid = \
         {pid} AND backend_type = 'walsender' AND blocked IS NOT NULL"
    );
    loop {
        if let Some((process, true)) = query_json::<(i32, bool)>(&session, &sql, &[]).await? {
            tracing::warn!(
                process,
                "the copy gives way to a session of the source that waits for its lock, and starts again"
            );
        }
        sleep(POLL).await;
    }
}
