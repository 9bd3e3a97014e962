//! Fencing: ends the open transactions of a client's older owners. See the [crate](crate).

use std::time::Duration;

use ratified_runtime::{ClientName, Epoch, SinkError, TxnContext};
use tokio::time::{Instant, sleep};
use tokio_postgres::{error::SqlState, types::Type};

use super::{
    config::Settings,
    control,
    names::{session_name, session_prefix},
};
use crate::database::{Failure, Session, TypedValues, literal};

/// The interval between checks for whether a terminated session has gone.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Begins a transaction under the owner's name, by which a newer owner finds and ends it. The server ends it too, once
/// it has been idle for this long; 0 means never.
pub(super) async fn begin_as_owner(
    session: &Session,
    settings: &Settings,
    txn: &TxnContext,
    idle_timeout_ms: u128,
) -> Result<(), Failure> {
    let name = literal(&session_name(&settings.sink, &txn.client, txn.epoch));
    let local = format!(
        "SET LOCAL application_name = {name}; SET LOCAL idle_in_transaction_session_timeout = {idle_timeout_ms}"
    );
    session.begin(&local).await
}

/// Rejects an owner that a newer one has fenced. A writer calls it in its transaction, after it has set its name: a
/// later owner finds the session by that name.
pub(super) async fn check_owner(
    session: &Session,
    settings: &Settings,
    client: &ClientName,
    epoch: Epoch,
) -> Result<(), SinkError> {
    let query = format!("SELECT epoch::text FROM {} WHERE sink = $1 AND client = $2", settings.own("owner"));
    let doing = "read the owner's epoch";
    let found = session.query_opt(doing, &query, &[&settings.sink.as_str(), &client.as_str()]).await;
    let found = if session.is_in_transaction() { found } else { control::or_empty(found) };
    match found.map_err(Failure::into_determinate)? {
        None => Ok(()),
        Some(row) => reject_older(client, epoch, row.try_get(0).map_err(|error| Failure::new(doing, error))?),
    }
}

/// Locks the client's row in the owner table until the open transaction ends, so that [`fence`] waits for it.
pub(super) async fn lock_owner(session: &Session, settings: &Settings, txn: &TxnContext) -> Result<(), Failure> {
    // The conflict locks the row, and the condition leaves no dead version of it.
    let lock = format!(
        "INSERT INTO {} AS o (sink, client, epoch) VALUES ($1, $2, 0) ON CONFLICT (sink, client) \
         DO UPDATE SET since = o.since WHERE false",
        settings.own("owner")
    );
    session.execute("lock the commit record", &lock, &[&settings.sink.as_str(), &txn.client.as_str()]).await.map(drop)
}

/// Raises the client's epoch, and ends the writing sessions of older ones; when it returns none is left.
pub(super) async fn fence(
    session: &Session,
    settings: &Settings,
    client: &ClientName,
    epoch: Epoch,
) -> Result<(), SinkError> {
    check_owner(session, settings, client, epoch).await?;
    // A frozen owner may hold the row.
    await_older(session, settings, client, epoch).await?;
    let raise = format!(
        "INSERT INTO {} AS o (sink, client, epoch) VALUES ($1, $2, $3::text::numeric) ON CONFLICT (sink, client) \
         DO UPDATE SET epoch = greatest(o.epoch, excluded.epoch), \
         since = CASE WHEN excluded.epoch > o.epoch THEN now() ELSE o.since END RETURNING epoch::text",
        settings.own("owner")
    );
    let doing = "raise the owner's epoch";
    let sink = settings.sink.as_str();
    let name = client.as_str();
    let own = epoch.to_string();
    let values: TypedValues<'_> = &[(&sink, Type::TEXT), (&name, Type::TEXT), (&own, Type::TEXT)];
    for row in control::write(session, settings, doing, &raise, values).await? {
        reject_older(client, epoch, row.try_get(0).map_err(|error| Failure::new(doing, error))?)?;
    }
    await_older(session, settings, client, epoch).await
}

/// Drops the epoch of another coordinator, and ends that owner's sessions, which no later epoch may exceed.
pub(super) async fn forget(session: &Session, settings: &Settings, client: &ClientName) -> Result<(), SinkError> {
    await_older(session, settings, client, Epoch::new(u64::MAX)).await?;
    // The role may lack DELETE.
    let reset =
        format!("UPDATE {} SET epoch = 0, since = now() WHERE sink = $1 AND client = $2", settings.own("owner"));
    let updated =
        session.execute("reset the owner's epoch", &reset, &[&settings.sink.as_str(), &client.as_str()]).await;
    control::or_empty(updated).map_err(Failure::into_determinate)?;
    await_older(session, settings, client, Epoch::new(u64::MAX)).await
}

/// Ends the transactions up to the caller's own epoch: a connection that it has lost may still be open at the server.
pub(super) async fn await_own(session: &Session, settings: &Settings, txn: &TxnContext) -> Result<(), SinkError> {
    await_older(session, settings, &txn.client, Epoch::new(txn.epoch.as_u64().saturating_add(1))).await
}

/// Ends the transactions of sessions with a smaller epoch.
async fn await_older(
    session: &Session,
    settings: &Settings,
    client: &ClientName,
    epoch: Epoch,
) -> Result<(), SinkError> {
    let end = Instant::now() + Duration::from_millis(u64::try_from(session.timeout_ms()).unwrap_or(u64::MAX));
    loop {
        match end_older(session, settings, client, epoch).await.map_err(Failure::into_determinate)? {
            0 => return Ok(()),
            left if Instant::now() > end => {
                return Err(SinkError::determinate(format!(
                    "{left} sessions of older owners of {client} did not \
                     terminate in time; check pg_stat_activity. To end those of another login, the role needs \
                     pg_signal_backend"
                )));
            }
            _ => sleep(POLL_INTERVAL).await,
        }
    }
}

/// Signals the older sessions to end, and returns their number.
async fn end_older(
    session: &Session,
    settings: &Settings,
    client: &ClientName,
    epoch: Epoch,
) -> Result<usize, Failure> {
    let doing = "end the sessions of older owners";
    let prefix = session_prefix(&settings.sink, client);
    let query = "SELECT pid, application_name FROM pg_stat_activity \
         WHERE datname = current_database() AND starts_with(application_name, $1)";
    // Terminate the process only if it still runs that session. CASE is needed because the planner may reorder
    // conditions.
    let terminate = "SELECT CASE WHEN EXISTS (SELECT FROM pg_stat_activity WHERE pid = $1 AND application_name = $2) \
         THEN pg_terminate_backend($1) END";
    let read = |error| Failure::new(doing, error);
    let mut older = 0;
    for row in session.query(doing, query, &[&prefix]).await? {
        let (pid, name): (i32, String) = (row.try_get(0).map_err(read)?, row.try_get(1).map_err(read)?);
        if is_older(&name, &prefix, epoch) {
            match session.query_one(doing, terminate, &[&pid, &name]).await {
                // A session of another login ends its transaction by itself, unless its process is frozen.
                Err(failure) if failure.is(&SqlState::INSUFFICIENT_PRIVILEGE) && !session.is_in_transaction() => {}
                terminated => drop(terminated?),
            }
            older += 1;
        }
    }
    Ok(older)
}

fn is_older(session_name: &str, prefix: &str, epoch: Epoch) -> bool {
    let of_session = session_name.strip_prefix(prefix).and_then(|digits| digits.parse::<u64>().ok());
    of_session.is_some_and(|of_session| of_session < epoch.as_u64())
}

fn reject_older(client: &ClientName, epoch: Epoch, newest: &str) -> Result<(), SinkError> {
    // The column is a numeric, read here as text. An epoch that does not fit a u64 is newer than all others.
    if newest.parse::<u64>().is_ok_and(|newest| newest <= epoch.as_u64()) {
        return Ok(());
    }
    Err(SinkError::rejected(format!(
        "a newer owner of {client} has fenced this one with epoch {newest}, while this one has epoch {epoch}; stop \
         this instance, or check that it uses the same coordinator as that owner"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_sessions_of_smaller_epochs_are_older() {
        for (name, older) in [
            ("p:9", true),
            ("p:10", false),
            ("p:11", false),
            ("p:", false),
            ("p:9x", false),
            ("p:-1", false),
            ("q:9", false),
        ] {
            assert_eq!(is_older(name, "p:", Epoch::new(10)), older, "{name}");
        }
    }
}
