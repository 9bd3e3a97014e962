//! Fencing: ends the open transactions of a client's older owners.
//!
//! Each process that takes a client over has a higher epoch. The control table `owner` holds the highest, and each
//! writing session shows its epoch in `application_name`.

use std::time::Duration;

use ratified_runtime::{ClientName, Epoch, SinkError, TxnContext};
use tokio::time::{Instant, sleep};
use tokio_postgres::{error::SqlState, types::Type};

use super::{
    config::Settings,
    control,
    names::{session_name, session_prefix},
};
use crate::database::{Failure, Session, TypedValues, literal, value_at};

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

/// Locks the client's row in the owner table until the open transaction ends, so that [`Owners::fence`] waits for it.
pub(super) async fn lock_owner(session: &Session, settings: &Settings, txn: &TxnContext) -> Result<(), Failure> {
    // The conflict locks the row, and the condition leaves no dead version of it.
    let lock = format!(
        "INSERT INTO {} AS o (sink, client, epoch) VALUES ($1, $2, 0) ON CONFLICT (sink, client) \
         DO UPDATE SET since = o.since WHERE false",
        settings.own("owner")
    );
    session.execute("lock the commit record", &lock, &[&settings.sink.as_str(), &txn.client.as_str()]).await.map(drop)
}

/// Ends the transactions up to the caller's own epoch: a connection that it has lost may still be open at the server.
pub(super) async fn await_own(session: &Session, settings: &Settings, txn: &TxnContext) -> Result<(), SinkError> {
    Owners::of(session, settings, &txn.client).await_older(Epoch::new(txn.epoch.as_u64().saturating_add(1))).await
}

#[derive(Clone, Copy)]
pub(super) struct Owners<'a> {
    session: &'a Session,
    settings: &'a Settings,
    client: &'a ClientName,
}

impl<'a> Owners<'a> {
    pub(super) fn of(session: &'a Session, settings: &'a Settings, client: &'a ClientName) -> Self {
        Self { session, settings, client }
    }

    /// Rejects an owner that a newer one has fenced. A writer calls it in its transaction, after it has set its name: a
    /// later owner finds the session by that name.
    pub(super) async fn check(self, epoch: Epoch) -> Result<(), SinkError> {
        let Self { session, settings, client } = self;
        let query = format!("SELECT epoch::text FROM {} WHERE sink = $1 AND client = $2", settings.own("owner"));
        let doing = "read the owner's epoch";
        let found = session.query_opt(doing, &query, &[&settings.sink.as_str(), &client.as_str()]).await;
        let found = if session.is_in_transaction() { found } else { control::or_empty(found) };
        let Some(row) = found.map_err(Failure::into_determinate)? else { return Ok(()) };
        reject_older(client, epoch, value_at(&row, 0, doing)?)
    }

    /// Raises the client's epoch, and ends the writing sessions of older ones; when it returns none is left.
    pub(super) async fn fence(self, epoch: Epoch) -> Result<(), SinkError> {
        let Self { session, settings, client } = self;
        self.check(epoch).await?;
        // A frozen owner may hold the row's lock. A session that begins before the new epoch is stored is ended below.
        self.await_older(epoch).await?;
        let raise = format!(
            "INSERT INTO {} AS o (sink, client, epoch) VALUES ($1, $2, $3::text::numeric) ON CONFLICT (sink, client) \
             DO UPDATE SET epoch = greatest(o.epoch, excluded.epoch), \
             since = CASE WHEN excluded.epoch > o.epoch THEN now() ELSE o.since END RETURNING epoch::text",
            settings.own("owner")
        );
        let doing = "raise the owner's epoch";
        let values: TypedValues<'_> =
            &[(&settings.sink.as_str(), Type::TEXT), (&client.as_str(), Type::TEXT), (&epoch.to_string(), Type::TEXT)];
        for row in control::write(session, settings, doing, &raise, values).await? {
            reject_older(client, epoch, value_at(&row, 0, doing)?)?;
        }
        self.await_older(epoch).await
    }

    /// Resets an epoch that another coordinator has issued. Later epochs may be lower, so all sessions are ended.
    pub(super) async fn forget(self) -> Result<(), SinkError> {
        let Self { session, settings, client } = self;
        self.await_older(Epoch::new(u64::MAX)).await?;
        // The role may lack DELETE.
        let reset =
            format!("UPDATE {} SET epoch = 0, since = now() WHERE sink = $1 AND client = $2", settings.own("owner"));
        let updated =
            session.execute("reset the owner's epoch", &reset, &[&settings.sink.as_str(), &client.as_str()]).await;
        control::or_empty(updated).map_err(Failure::into_determinate)?;
        self.await_older(Epoch::new(u64::MAX)).await
    }

    /// Ends the transactions of sessions with a smaller epoch.
    async fn await_older(self, epoch: Epoch) -> Result<(), SinkError> {
        let timeout = Duration::from_millis(u64::try_from(self.session.timeout_ms()).unwrap_or(u64::MAX));
        let deadline = Instant::now() + timeout;
        loop {
            let left = self.signal_and_count_older(epoch).await.map_err(Failure::into_determinate)?;
            if left == 0 {
                return Ok(());
            }
            if Instant::now() > deadline {
                return Err(SinkError::determinate(format!(
                    "{left} sessions of older owners of {} did not terminate in time; check pg_stat_activity. To end \
                     those of another login, the role needs pg_signal_backend",
                    self.client
                )));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn signal_and_count_older(self, epoch: Epoch) -> Result<usize, Failure> {
        let Self { session, settings, client } = self;
        let doing = "end the sessions of older owners";
        let prefix = session_prefix(&settings.sink, client);
        let query = "SELECT pid, application_name FROM pg_stat_activity \
             WHERE datname = current_database() AND starts_with(application_name, $1)";
        // The pid may have been reused, so the name is checked again. CASE keeps the planner from reordering that.
        let terminate = "SELECT CASE WHEN EXISTS (SELECT FROM pg_stat_activity WHERE pid = $1 AND application_name = \
            $2) THEN pg_terminate_backend($1) END";
        let mut older = 0;
        for row in session.query(doing, query, &[&prefix]).await? {
            let pid: i32 = value_at(&row, 0, doing)?;
            let name: String = value_at(&row, 1, doing)?;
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
