//! Detects a pooler that shares server sessions between its clients.

use std::sync::atomic::Ordering;

use futures_util::future::BoxFuture;
use tokio_postgres::SimpleQueryMessage;

use super::{Database, Failure, Session};

const DOING: &str = "check the connection for a pooler";
const SERVER_SESSION_ID: &str = "SELECT concat(pg_backend_pid(), ' ', extract(epoch FROM pg_postmaster_start_time()))";
/// A busy pool can return the same server session by chance.
const ROUNDS: usize = 3;

impl Session {
    /// Fails behind a transaction pooler. Call it before changing any session setting.
    ///
    /// Such a pooler either lends this connection's server session to a second connection, or moves this connection to
    /// another one. The probe itself leaves no state, and runs once per [`Database`].
    pub(crate) fn require_dedicated<'a>(&'a self, database: &'a Database) -> BoxFuture<'a, Result<(), Failure>> {
        Box::pin(async move {
            if database.is_dedicated.load(Ordering::Relaxed) {
                return Ok(());
            }
            let other = Self::connect(database, "ratified-setup").await?;
            let own = self.first_value(DOING, SERVER_SESSION_ID).await?;
            for _ in 0..ROUNDS {
                let is_shared = other.first_value(DOING, SERVER_SESSION_ID).await? == own;
                if is_shared || self.first_value(DOING, SERVER_SESSION_ID).await? != own {
                    return Err(Failure::permanent(
                        DOING,
                        "the URL leads to a transaction pooler, but this connector needs its own server sessions; use \
                         the database's direct URL or a session pool (PgBouncer: pool_mode = session)",
                    ));
                }
            }
            database.is_dedicated.store(true, Ordering::Relaxed);
            Ok(())
        })
    }

    /// The first value that these statements return, as text. Prepares nothing on the server.
    pub(crate) async fn first_value(&self, doing: &str, statements: &str) -> Result<Option<String>, Failure> {
        let messages = self.within(doing, self.client().simple_query(statements)).await?;
        Ok(messages.iter().find_map(|message| match message {
            SimpleQueryMessage::Row(row) => row.get(0).map(str::to_owned),
            _ => None,
        }))
    }
}
