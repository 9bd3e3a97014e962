//! Stores the runtime's claims, the small records by which a job owns its output and finds its last commit, as
//! [notes](super::notes). Each call of a running job is one statement, and one round trip.

use std::sync::{Mutex, MutexGuard, PoisonError};

use async_trait::async_trait;
use ratified_runtime::{
    ClientName, SinkError,
    author::{ClaimStore, Claims},
};
use tokio_postgres::{Row, types::Type};

use super::{
    committer::PostgresCommitter,
    control::{self, or_empty},
    fence::Owners,
    identity, markers,
    notes::{Kind, NOT_STAGED},
};
use crate::database::{TypedValues, value_at};

/// The next prepare or commit flushes and replicates all earlier WAL, so a claim need not wait for that itself.
const WITHOUT_FLUSH: &str = "set_config('synchronous_commit', 'off', true)";

/// The prefixes of a transaction's id in its two keys: that of its commit, and that of its completed publication.
const COMMIT: &str = "commit_";
const DONE: &str = "done_";

fn txn_of(key: &str) -> Option<&str> {
    key.strip_prefix(COMMIT).or_else(|| key.strip_prefix(DONE))
}

pub(super) struct ClaimRows {
    committer: PostgresCommitter,
    client: ClientName,
    table: String,
    sink: String,
    /// The oldest transaction in the last listing. The next listing starts there, because the deleted keys before it
    /// remain as dead rows while any session holds a snapshot.
    oldest: Mutex<String>,
}

impl ClaimRows {
    pub(super) fn new(committer: &PostgresCommitter, client: &ClientName) -> Self {
        let table = committer.settings.own("staged");
        let sink = Kind::Claims.of(&committer.settings, client);
        Self { committer: committer.clone(), client: client.clone(), table, sink, oldest: Mutex::default() }
    }

    async fn query(&self, doing: &str, sql: &str, values: TypedValues<'_>) -> Result<Vec<Row>, SinkError> {
        let lease = self.committer.lease().await?;
        let rows = or_empty(lease.session().query_typed(doing, sql, values).await)?;
        lease.release(); // Returns the connection to the pool. `or_empty` has treated a missing table as empty.
        Ok(rows)
    }

    fn oldest(&self) -> MutexGuard<'_, String> {
        self.oldest.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// All keys, except those of transactions before this one. Keys sort by their bytes, so it reads three ranges: what
    /// precedes `commit_`, the commits from `txn` on, and everything from the `done_` key of `txn` on.
    async fn list_from(&self, txn: &str) -> Result<Vec<String>, SinkError> {
        let keys = format!("SELECT client FROM {} WHERE sink = $1 AND client", self.table);
        let sql = format!("{keys} < '{COMMIT}' UNION ALL {keys} >= $2 AND client < '{DONE}' UNION ALL {keys} >= $3");
        let doing = "list the claims";
        let commits = format!("{COMMIT}{txn}");
        let dones = format!("{DONE}{txn}");
        let rows =
            self.query(doing, &sql, &[(&self.sink, Type::TEXT), (&commits, Type::TEXT), (&dones, Type::TEXT)]).await?;
        rows.iter().map(|row| Ok(value_at(row, 0, doing)?)).collect()
    }

    fn removal(&self) -> String {
        format!("WITH removed AS (DELETE FROM {} WHERE sink = $1 AND client = $2 RETURNING 1)", self.table)
    }
}

#[async_trait]
impl ClaimStore for ClaimRows {
    async fn list(&self) -> Result<Vec<String>, SinkError> {
        let oldest = self.oldest().clone();
        let mut keys = self.list_from(&oldest).await?;
        // No commit from there on: a restored database may have only older ones.
        if !oldest.is_empty() && !keys.iter().any(|key| key.starts_with(COMMIT)) {
            keys = self.list_from("").await?;
        }
        *self.oldest() = keys.iter().filter_map(|key| txn_of(key)).min().unwrap_or_default().to_owned();
        Ok(keys)
    }

    async fn get(&self, key: &str) -> Result<Option<Vec<u8>>, SinkError> {
        let doing = "read a claim";
        let sql = format!("SELECT decode(parts, 'escape') FROM {} WHERE sink = $1 AND client = $2", self.table);
        let rows = self.query(doing, &sql, &[(&self.sink, Type::TEXT), (&key, Type::TEXT)]).await?;
        Ok(rows.first().map(|row| value_at(row, 0, doing)).transpose()?)
    }

    async fn put(&self, key: &str, value: &[u8]) -> Result<(), SinkError> {
        if txn_of(key).is_some_and(|txn| txn < self.oldest().as_str()) {
            self.oldest().clear();
        }
        // Decisions and a job's pause must be durable when this returns.
        let durability = if Claims::needs_flush(key) { "NULL" } else { WITHOUT_FLUSH };
        // The role may lack UPDATE. The count makes the deletion run first, and a conflict is a concurrent `put`.
        let sql = format!(
            "{} INSERT INTO {} (sink, client, txn_id, parts, id, staged_at) \
             SELECT $1, $2, '{}', encode($3, 'escape'), {NOT_STAGED} \
             FROM (SELECT count(*), {durability} FROM removed) AS earlier ON CONFLICT DO NOTHING",
            self.removal(),
            self.table,
            uuid::Uuid::nil()
        );
        let values: TypedValues<'_> = &[(&self.sink, Type::TEXT), (&key, Type::TEXT), (&value, Type::BYTEA)];
        let lease = self.committer.lease().await?;
        control::write(lease.session(), &self.committer.settings, "write a claim", &sql, values).await?;
        lease.release();
        Ok(())
    }

    async fn delete(&self, key: &str) -> Result<(), SinkError> {
        let sql = format!("{} SELECT {WITHOUT_FLUSH}", self.removal());
        self.query("remove a claim", &sql, &[(&self.sink, Type::TEXT), (&key, Type::TEXT)]).await.map(drop)
    }

    async fn forget_epoch(&self) -> Result<(), SinkError> {
        let mut lease = self.committer.lease().await?;
        Owners::of(lease.session(), &self.committer.settings, &self.client).forget().await?;
        lease.seen().forget(&self.client);
        lease.release();
        Ok(())
    }

    async fn forget_commits(&self) -> Result<(), SinkError> {
        let mut lease = self.committer.lease().await?;
        let settings = &self.committer.settings;
        lease.seen().forget(&self.client);
        identity::forget(lease.session(), settings, &self.client).await?;
        markers::forget(lease.session(), settings, &self.client).await?;
        lease.release();
        Ok(())
    }
}
