//! Ends a copy that is in the way of another session.
//!
//! A copy holds a shared lock on its tables for as long as the sink takes. DDL waits for that lock, and every later query
//! of the table waits behind the DDL.

use std::{convert::Infallible, time::Duration};

use ratified_runtime::Cause;
use tokio::time::sleep;

use super::{APPLICATION, publication::query_json, task::Task};
use crate::{
    Database,
    database::{Failure, Session},
};

const POLL: Duration = Duration::from_millis(250);
/// A short copy ends by itself within this time.
const PATIENCE: &str = "500 ms";

/// Watches the server process of a copy until the task is dropped.
pub(super) fn watch(database: Database, pid: i32) -> Task<Infallible> {
    Task::spawn(async move {
        loop {
            if let Err(error) = poll(&database, pid).await {
                tracing::warn!(%error, "cannot check whether the copy blocks another session");
                sleep(database.timeout.min(40 * POLL)).await;
            }
        }
    })
}

async fn poll(database: &Database, pid: i32) -> Result<(), Cause> {
    sleep(POLL).await;
    let session = Session::connect(database, APPLICATION).await.map_err(Failure::into_cause)?;
    let sql = format!(
        "SELECT json_build_array(blocked, pg_terminate_backend(pid))::text FROM pg_stat_activity, LATERAL ( \
           SELECT min(waiting.pid) FROM pg_locks AS waiting WHERE locktype = 'relation' AND NOT granted \
             AND waitstart < now() - interval '{PATIENCE}' AND {pid} = ANY (pg_blocking_pids(waiting.pid))) AS found (blocked) \
         WHERE pid = {pid} AND backend_type = 'walsender' AND blocked IS NOT NULL"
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
