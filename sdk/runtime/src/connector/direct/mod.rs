//! Exactly-once sinks for destinations that have atomic transactions but no prepare step, such as SQLite, MariaDB or
//! Redis.
//!
//! Implement [`DirectSink`] and wrap it in [`Direct`], which is a [`TwoPhaseSink`](crate::TwoPhaseSink). In a job, the
//! destination's own commit then decides each checkpoint. Engines, half messages and a job's second sinks need a
//! [write-ahead spool](Direct::write_ahead).
//!
//! The sink stores one [`Marker`] per client. The SDK keeps everything else in that marker: the recent commits, the
//! current owner and the last position. `docs/guides/custom-sinks.md` has a complete example.
//!
//! # Why a marker is enough
//!
//! A transaction can commit only while the marker is the one that it began with. After a crash or a lost response, the
//! SDK changes the marker and then reads it. Either the old commit came first and is listed there, or it can never
//! succeed. The same comparison stops a frozen process that wakes, and a second copy of the job.
//!
//! Idempotency keys that expire are not a substitute. A job can be down for longer than any expiry, and would then
//! write its last checkpoint twice. For the same reason, a marker must have no TTL and must never be evicted.
//!
//! # MariaDB and MySQL
//!
//! `SqlSink` does all of this for any async driver. In a sink of your own, use InnoDB for the output and the markers.
//! Binary columns make the comparisons exact:
//!
//! ```sql
//! CREATE TABLE IF NOT EXISTS ratified_markers (name VARBINARY(200) PRIMARY KEY, value MEDIUMBLOB NOT NULL)
//!     ENGINE = InnoDB;
//! ```
//!
//! * `begin`: `START TRANSACTION` on a new connection, which is the `Transaction`.
//! * `write`: `INSERT`. Keep the default strict `sql_mode`, so that invalid values are rejected instead of changed.
//! * `commit`: Without `previous`, `INSERT` the marker; error 1062 is a conflict. Otherwise run
//!   `UPDATE ratified_markers SET value = ? WHERE name = ? AND value = ?`; zero affected rows are a conflict. Then
//!   `COMMIT`.
//! * `marker`: A plain `SELECT` on another connection, in autocommit mode.
//!
//! | Error code | Return |
//! |---|---|
//! | 1048, 1062, 1264, 1265, 1292, 1366, 1406, 1452, and 4025 (MariaDB) or 3819 (MySQL) for a `CHECK` | `invalid_record` |
//! | A lost connection, 1040, 1053, 1205, 1213, 1927 | `indeterminate` |
//! | Any other | `unusable` |
//!
//! Keep `innodb_flush_log_at_trx_commit = 1`, or a crash of the server loses commits. `max_allowed_packet` must hold
//! your largest `INSERT`, and an `UPDATE` with two marker values. Create tables when you open the sink, because DDL
//! commits an open transaction.
//!
//! To end a frozen owner's session, take a named lock in `begin` with `GET_LOCK(MD5(CONCAT(DATABASE(), '/', ?)), 10)`,
//! where the parameter is the key. In `evict`, `KILL` the connection that `IS_USED_LOCK` returns for that name.
//!
//! To detect a recreated table, keep a random token in the table's `COMMENT` and return it from `target_id`.
//!
//! # Redis
//!
//! Redis holds no lock before the commit, so the `Transaction` is a `Vec` of buffered records. `marker` is a `GET`.
//! `commit` runs one script, which compares the marker before it writes:
//!
//! ```lua
//! -- KEYS: the marker, the output. ARGV: the previous value or '', the new value, the records.
//! if (redis.call('GET', KEYS[1]) or '') ~= ARGV[1] then return 0 end -- marker.conflict()
//! local kind = redis.call('TYPE', KEYS[2]).ok
//! if kind ~= 'list' and kind ~= 'none' then return redis.error_reply('WRONGTYPE the output is not a list') end
//! for i = 3, #ARGV do redis.call('RPUSH', KEYS[2], ARGV[i]) end
//! redis.call('SET', KEYS[1], ARGV[2])
//! return 1
//! ```
//!
//! `WATCH`, `GET`, `MULTI` and `EXEC` on a dedicated connection work too. Redis does not roll back after a failed
//! command, so validate records in `write`, and check key types before the first write of a script. Set
//! `appendonly yes`, `appendfsync always` and `maxmemory-policy noeviction`. In a cluster, the marker and the output
//! need the same hash tag.
//!
//! Connection errors, `LOADING`, `BUSY`, `OOM` and `READONLY` are `indeterminate`. Other errors, such as `WRONGTYPE`,
//! `NOAUTH` and `NOPERM`, are `unusable`.

mod adapter;
mod claims;
mod committer;
pub(crate) mod markers;
pub(crate) mod positions;
pub(crate) mod rows;
mod state;
mod write_ahead;
pub(crate) mod writer;

use self::{markers::MarkerSummary, rows::Stored};
use async_trait::async_trait;

pub use self::{
    adapter::{Direct, DirectHandle},
    committer::DirectCommitter,
};
pub(crate) use self::{
    positions::{CommittedPosition, Positions},
    writer::DirectWriter,
};
pub use super::author::spool::Spool;
use crate::{
    connector::{Capabilities, DirectHooks},
    error::SinkError,
};

/// A compare-and-set of one stored text. It is part of the transaction that [`DirectSink::commit`] commits.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct Marker<'a> {
    /// The client's name: up to 200 ASCII characters, case-sensitive.
    pub key: &'a str,
    /// The value that must be stored under the key. `None` means that the key must not exist.
    pub previous: Option<&'a str>,
    /// The new value: ASCII text, usually a few KiB and at most 1 MiB.
    pub value: &'a str,
    /// Set if the transaction decides a checkpoint, and the sink tracks the position.
    pub positions: Option<&'a Positions>,
}

impl<'a> Marker<'a> {
    /// A marker without positions, for a test that calls [`DirectSink::commit`] itself.
    pub const fn new(key: &'a str, previous: Option<&'a str>, value: &'a str) -> Self {
        Self { key, previous, value, positions: None }
    }

    /// `None` unless this is the value of a marker.
    pub fn summary_of(value: &str) -> Option<MarkerSummary> {
        let state = Stored::state_in(value)?;
        Some(MarkerSummary {
            id: state.id.as_u128(),
            commits: state.txns(),
            has_earlier_commits: state.has_pruned(),
            targets: state.targets(),
            target_id: state.target,
        })
    }

    /// The error of a commit that found another value than [`previous`](Self::previous), and so changed nothing.
    pub fn conflict(&self) -> SinkError {
        SinkError::determinate(format!("another process changed the marker of {}", self.key))
    }

    /// Describes the source position of the newest commit in a marker's value, for an error message. `None` if it has
    /// no commit with a position.
    pub fn position_in(value: &str) -> Option<String> {
        Stored::state_in(value)?.position()
    }

    /// The job's records in the value of a marker, for another kind of sink that takes the job over.
    ///
    /// # Errors
    /// The value is not the marker of this key.
    pub fn records_in(key: &str, value: &str) -> Result<Vec<(String, Vec<u8>)>, SinkError> {
        let state = Stored::decode(key, value.to_owned())?.state;
        let record = |key: String| state.claim(&key).map(|value| (key, value.unwrap_or_default()));
        state.claim_keys().into_iter().map(record).collect()
    }
}

/// A destination with atomic transactions. Wrap it in [`Direct`] to use it as a sink.
///
/// Any call may be cancelled, and several transactions may be open at once. A destination that allows one writer may
/// make the others wait, but every call needs a timeout, reported as [`SinkError::Retry`].
///
/// Never return a connection to a pool with its transaction open.
///
/// Each key has one marker, so there is nothing to prune. All sinks and jobs of a database may share one marker table.
/// The SDK also commits transactions without records, to update a marker. Once per process, it attempts two commits
/// that must conflict, and stops if either succeeds.
///
/// A job never notices a truncated table. Its `reset` command makes it write everything again.
#[async_trait]
pub trait DirectSink: Send + Sync + 'static {
    /// The record type.
    type Record: Send + Sync + 'static;
    /// An open transaction, such as a connection or a buffer of commands. **Dropping it must roll it back.**
    type Transaction: Send + 'static;

    /// The destination as operators name it, such as "table orders in db.internal/shop". It must be the same at each
    /// start, differ between the sinks of one job, and contain no credentials.
    fn destination(&self) -> String;

    /// Opens a transaction. `key` is that of its marker; only a sink that implements [`evict`](Self::evict) needs it.
    ///
    /// # Errors
    /// [`SinkError::Retry`] is retried.
    async fn begin(&self, key: &str) -> Result<Self::Transaction, SinkError>;

    /// Adds a batch, which is never empty. Readers must not see it before the commit.
    ///
    /// # Errors
    /// Any error drops the transaction. [`SinkError::invalid_record`] makes the record's input a dead letter.
    async fn write(&self, transaction: &mut Self::Transaction, records: &[Self::Record]) -> Result<(), SinkError>;

    /// Commits the records and the marker together, atomically and durably. If the stored marker is not
    /// [`Marker::previous`], commits nothing and returns [`Marker::conflict`]. The transaction may have no records.
    ///
    /// # Errors
    /// After any error, the SDK reads the marker to find the outcome. Do not retry the commit.
    async fn commit(&self, transaction: Self::Transaction, marker: Marker<'_>) -> Result<(), SinkError>;

    /// Reads the last committed value of a marker, or `None` if it has none. This must not wait for an open
    /// transaction, and must not use a cache, an old snapshot or a replica.
    ///
    /// # Errors
    /// [`SinkError::Retry`] is retried. Never return `None` for a failed read.
    async fn marker(&self, key: &str) -> Result<Option<String>, SinkError>;

    /// Like [`write`](Self::write), inside a savepoint. A job calls this after a rejection, and then finds each
    /// rejected record without repeating its transaction. The default calls `write`.
    ///
    /// # Errors
    /// The inner error rejects a record, after a rollback of the whole batch to the savepoint. The outer error drops
    /// the transaction.
    async fn try_write(
        &self,
        transaction: &mut Self::Transaction,
        records: &[Self::Record],
    ) -> Result<Result<(), SinkError>, SinkError> {
        self.write(transaction, records).await.map(Ok)
    }

    /// Sends buffered records and runs deferred checks, before the commit. A record that is rejected here can still
    /// become a dead letter; one that `commit` rejects stops the job. The default does nothing.
    ///
    /// # Errors
    /// As for `write`.
    async fn flush(&self, transaction: &mut Self::Transaction) -> Result<(), SinkError> {
        let _ = transaction;
        Ok(())
    }

    /// Ends the open transactions that were begun with this key, so that a frozen process cannot block its successor
    /// with its locks. Exactly once does not depend on this. The default does nothing, and the successor waits.
    ///
    /// # Errors
    /// [`SinkError::Retry`] is retried.
    async fn evict(&self, key: &str) -> Result<(), SinkError> {
        let _ = key;
        Ok(())
    }

    /// Whether the transaction is close to a limit of its size or age. A job then commits after the current batch.
    /// Default: `false`.
    fn is_full(&self, transaction: &Self::Transaction) -> bool {
        let _ = transaction;
        false
    }

    /// An id that changes when the table is dropped and created again, such as its creation time. A job stops if it
    /// changes between two commits. The default, `None`, is correct only if the markers are removed with the table.
    ///
    /// # Errors
    /// [`SinkError::Retry`] is retried.
    async fn target_id(&self) -> Result<Option<String>, SinkError> {
        Ok(None)
    }

    /// The sink's ordering and preferred checkpoint size. [`Direct`] adds the [`destination`](Self::destination), and
    /// [prompt](crate::CheckpointHint::is_prompt) commits unless the hint has an interval.
    fn capabilities(&self) -> Capabilities {
        Capabilities::default()
    }

    /// For the built-in sinks. Leave the default.
    fn hooks(&self) -> Option<&dyn DirectHooks<Record = Self::Record, Transaction = Self::Transaction>> {
        None
    }
}
