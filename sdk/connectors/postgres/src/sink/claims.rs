//! Stores the runtime's claims, the small records by which a job owns its output and finds its last commit, as
//! [notes](super::notes). Each call of a running job is one statement, and one round trip.
//!
//! Listings and reads resolve the [commit row](super::commit_row). A change to the records of a commit folds it first.

use std::sync::{Mutex, MutexGuard, PoisonError};

use async_trait::async_trait;
use ratified_runtime::{
    ClientName, SinkError,
    author::{ClaimStore, Claims},
    spi::{
        commit_row::{CommitRow, ROW_KEY, base_among, resolve},
        records_of_commit,
    },
};
use tokio_postgres::{Row, types::Type};

use super::{
    commit_row,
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
    /// The commit row in the last listing. A job can commit faster than a reader lists its records and reads them.
    listed_row: Mutex<Option<CommitRow>>,
}

impl ClaimRows {
    pub(super) fn new(committer: &PostgresCommitter, client: &ClientName) -> Self {
        let table = committer.settings.own("staged");
        let sink = Kind::Claims.of(&committer.settings, client);
        Self {
            committer: committer.clone(),
            client: client.clone(),
            table,
            sink,
            oldest: Mutex::default(),
            listed_row: Mutex::default(),
        }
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

    fn listed_row(&self) -> MutexGuard<'_, Option<CommitRow>> {
        self.listed_row.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The commit row, and all other keys except those of transactions before this one. Keys sort by their bytes, so it
    /// reads three ranges: what precedes `commit_`, the commits from `txn` on, and all from the `done_` key of `txn` on.
    async fn list_from(&self, txn: &str) -> Result<(Option<CommitRow>, Vec<String>), SinkError> {
        let columns = format!("client, CASE client WHEN '{ROW_KEY}' THEN parts END");
        let keys = format!("SELECT {columns} FROM {} WHERE sink = $1 AND client", self.table);
        let sql = format!("{keys} < '{COMMIT}' UNION ALL {keys} >= $2 AND client < '{DONE}' UNION ALL {keys} >= $3");
        let doing = "list the claims";
        let commits = format!("{COMMIT}{txn}");
        let dones = format!("{DONE}{txn}");
        let rows =
            self.query(doing, &sql, &[(&self.sink, Type::TEXT), (&commits, Type::TEXT), (&dones, Type::TEXT)]).await?;
        let mut commit_row = None;
        let mut keys = Vec::new();
        for row in &rows {
            match value_at(row, 1, doing)? {
                Some(text) => commit_row = Some(CommitRow::from_stored(text)?),
                None => keys.push(value_at(row, 0, doing)?),
            }
        }
        Ok((commit_row, keys))
    }

    /// Reads a `commit_` or `done_` key.
    async fn get_of_commit(&self, key: &str) -> Result<Option<Vec<u8>>, SinkError> {
        let lease = self.committer.lease().await?;
        let condition = format!("client BETWEEN '{COMMIT}' AND '{DONE}g' OR client = '{ROW_KEY}'");
        let mut records =
            commit_row::read_claims(lease.session(), &self.committer.settings, &self.client, &condition).await?;
        lease.release();
        let has_key =
            |row: &CommitRow| row.txn().is_some_and(|txn| records_of_commit(txn).iter().any(|own| own == key));
        let listed = self.listed_row().clone().filter(|row| has_key(row) && base_among(row, records.keys()).is_some());
        records.extend(listed.map(|row| (ROW_KEY.to_owned(), row.to_text().into_bytes())));
        // The base stays readable for a caller that has listed it before the row moved on.
        let stored = records.get(key).cloned();
        resolve(&mut records)?;
        Ok(records.remove(key).or(stored))
    }

    /// The start of a statement that removes the key `$2`. `free` has no row, and nothing is removed, if that is the key
    /// of a commit and the client has a commit row.
    fn removal(&self, key: &str) -> String {
        let table = &self.table;
        let has_row = format!("EXISTS (SELECT FROM {table} WHERE sink = $1 AND client = '{ROW_KEY}')");
        format!(
            "WITH free AS (SELECT WHERE NOT {}), \
             removed AS (DELETE FROM {table} USING free WHERE sink = $1 AND client = $2 RETURNING 1)",
            if txn_of(key).is_some() { &has_row } else { "false" }
        )
    }

    async fn fold(&self) -> Result<(), SinkError> {
        let lease = self.committer.lease().await?;
        commit_row::fold(lease.session(), &self.committer.settings, &self.client, None).await?;
        lease.release();
        Ok(())
    }

    /// Returns `false` if the commit row is in the way.
    async fn try_put(&self, key: &str, value: &[u8]) -> Result<bool, SinkError> {
        // Decisions and a job's pause must be durable when this returns.
        let durability = if Claims::needs_flush(key) { "NULL" } else { WITHOUT_FLUSH };
        // The role may lack UPDATE. The count makes the deletion run first, and a conflict is a concurrent `put`.
        let sql = format!(
            "{}, added AS (INSERT INTO {} (sink, client, txn_id, parts, id, staged_at) \
             SELECT $1, $2, '{}', encode($3, 'escape'), {NOT_STAGED} \
             FROM free, (SELECT count(*), {durability} FROM removed) AS earlier ON CONFLICT DO NOTHING) TABLE free",
            self.removal(key),
            self.table,
            uuid::Uuid::nil()
        );
        let values: TypedValues<'_> = &[(&self.sink, Type::TEXT), (&key, Type::TEXT), (&value, Type::BYTEA)];
        let lease = self.committer.lease().await?;
        let free = control::write(lease.session(), &self.committer.settings, "write a claim", &sql, values).await?;
        lease.release();
        Ok(!free.is_empty())
    }

    /// Returns `false` if the commit row is in the way.
    async fn try_delete(&self, key: &str) -> Result<bool, SinkError> {
        let doing = "remove a claim";
        let sql = format!("{} SELECT EXISTS (TABLE free), {WITHOUT_FLUSH}", self.removal(key));
        let rows = self.query(doing, &sql, &[(&self.sink, Type::TEXT), (&key, Type::TEXT)]).await?;
        Ok(rows.first().map_or(Ok(true), |row| value_at(row, 0, doing))?)
    }
}

#[async_trait]
impl ClaimStore for ClaimRows {
    async fn list(&self) -> Result<Vec<String>, SinkError> {
        let oldest = self.oldest().clone();
        let (mut row, mut keys) = self.list_from(&oldest).await?;
        // No commit from there on: a restored database may have only older ones.
        if !oldest.is_empty() && !keys.iter().any(|key| key.starts_with(COMMIT)) {
            (row, keys) = self.list_from("").await?;
        }
        *self.oldest() = keys.iter().filter_map(|key| txn_of(key)).min().unwrap_or_default().to_owned();
        if let Some((last, base)) = row.as_ref().and_then(|row| row.txn().zip(base_among(row, &keys))) {
            let replaced = records_of_commit(base);
            keys.retain(|key| !replaced.contains(key));
            keys.extend(records_of_commit(last));
        }
        *self.listed_row() = row;
        Ok(keys)
    }

    async fn get(&self, key: &str) -> Result<Option<Vec<u8>>, SinkError> {
        if txn_of(key).is_some() {
            return self.get_of_commit(key).await;
        }
        let doing = "read a claim";
        let sql = format!("SELECT decode(parts, 'escape') FROM {} WHERE sink = $1 AND client = $2", self.table);
        let rows = self.query(doing, &sql, &[(&self.sink, Type::TEXT), (&key, Type::TEXT)]).await?;
        Ok(rows.first().map(|row| value_at(row, 0, doing)).transpose()?)
    }

    async fn put(&self, key: &str, value: &[u8]) -> Result<(), SinkError> {
        if txn_of(key).is_some_and(|txn| txn < self.oldest().as_str()) {
            self.oldest().clear();
        }
        while !self.try_put(key, value).await? {
            self.fold().await?;
        }
        Ok(())
    }

    async fn delete(&self, key: &str) -> Result<(), SinkError> {
        while !self.try_delete(key).await? {
            self.fold().await?;
        }
        Ok(())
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
        commit_row::fold(lease.session(), settings, &self.client, None).await?;
        identity::forget(lease.session(), settings, &self.client).await?;
        markers::forget(lease.session(), settings, &self.client).await?;
        lease.release();
        Ok(())
    }
}
