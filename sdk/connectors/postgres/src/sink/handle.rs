//! The handle, with which any process can commit or abort a transaction's rows, and the staging modes.

use ratified_runtime::spi::VersionUpTo;
use serde::{Deserialize, Serialize};

/// How rows are kept invisible until the commit, if the sink does not commit directly.
///
/// A job can change its method between runs, even with commits pending. Finish its prepared transactions before you
/// move it behind a transaction pooler.
///
/// # Leftover transactions
/// A direct commit leaves nothing to clean up. If the sink stages, alert on transactions that are older than a few
/// checkpoints:
///
/// ```sql
/// SELECT gid, prepared FROM pg_prepared_xacts WHERE gid LIKE 'ratified:%';
/// SELECT client, txn_id, staged_at FROM ratified.staged WHERE id > 0;
/// ```
///
/// Restart the job to finish them. With `Mode::AtLeastOnce`, the job needs its original `FileStore` for that. To retire
/// a job, run its `reset` command, which finishes them too.
///
/// If the program no longer exists, finish each transaction manually:
///
/// 1. Take the client and the transaction id from the `gid`, which has the form
///    `ratified:<sink>:<database>:<txnId>:<client>`. A long client name is shortened and ends in a hash.
/// 2. Request its state from the coordinator: `curl "$RATIFY_URL/v1/clients/CLIENT/txns/ID"`.
/// 3. Act on that state as this table says.
///
/// | State | `Prepared` | `Ledger` |
/// |---|---|---|
/// | COMMITTED, COMMITTING | `COMMIT PREPARED` | Start the job |
/// | ABORTED, ABORTING, 404, 410 | `ROLLBACK PREPARED` | Delete the `ratified.staged` row, and the staged rows with its id |
/// | PREPARED | Resolve it first, as `docs/operations/backup.md` in the repository describes | The same |
/// | OPEN | Wait for its timeout | The same |
///
/// # When the sink stages
///
/// * The program calls `staging(..)`, or the job has `direct_commit(false)`.
/// * The sink is used by an engine, for half messages, or for dead letters that cannot join the output's transaction.
/// * An earlier member of its `Composite` commits directly.
/// * It appends to a table with row security, which needs `Ledger`.
///
/// # The two methods
///
/// | | `Prepared` | `Ledger` |
/// |---|---|---|
/// | Method | `PREPARE TRANSACTION` | Staging tables, from which the commit moves the rows |
/// | Speed | Writes each row once | Much slower: writes each row twice and deletes it once |
/// | While undecided | Holds locks, blocks `ALTER TABLE`, delays vacuum | Holds nothing |
/// | Needs | `max_prepared_transactions` on the primary and its standbys: 17 per job by default | `CREATE` on the control schema, `SELECT` on the target |
/// | Unsupported | Transaction poolers; row security; triggers that use `NOTIFY` or temporary tables | Insert rules; keyed writes |
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Staging {
    /// `PREPARE TRANSACTION`. Rows are written once. Needs `max_prepared_transactions` above 0. An undecided
    /// transaction holds its locks and delays vacuum, even across restarts.
    ///
    /// A job needs up to `max_pending` + 1 prepared transactions, which is 17 by default. An engine needs one per
    /// incomplete checkpoint.
    Prepared,
    /// Staging tables, from which the commit moves the rows. Slower, but needs no server setting and holds no locks. A
    /// conflict that arises after the decision stops the job until an operator resolves it.
    ///
    /// After the decision, rows can no longer become dead letters. A target may reject rows that its staging table
    /// accepts, for example because of a unique index. For such a target, the sink first makes a trial insert and rolls
    /// it back. The trial runs triggers and advances sequences. With engines and half messages, it reports only
    /// duplicate keys.
    ///
    /// Another writer or a schema change can still cause a conflict after the decision. The job then stops with
    /// `move staged rows to ...`. Fix the target and restart the job. Alternatively, set the offending rows aside with
    /// the statement from the error:
    ///
    /// ```sql
    /// UPDATE ratified.staged_0123456789abcdef SET ratified_id = -42 WHERE ratified_id = 42 AND id = 7;
    /// ```
    ///
    /// Restart the job, and delete those rows only after it has committed.
    ///
    /// When a target changes, the sink creates a new staging table. You can drop an old one once it is empty.
    Ledger,
}

/// Describes a transaction. Its rows, or its marker, are found by client and transaction id.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Stored", into = "Stored")]
pub struct PostgresHandle {
    pub(super) sink: String,
    pub(super) method: Method,
    pub(super) rows: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Method {
    Staged(Staging),
    /// The origin identifies the cluster, database and table that hold the marker.
    Direct {
        origin: String,
    },
}

/// Version 1 has a staging. Version 2 has an origin, and earlier releases reject it.
#[derive(Serialize, Deserialize)]
struct Stored {
    version: VersionUpTo<2>,
    sink: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    staging: Option<Staging>,
    #[serde(skip_serializing_if = "Option::is_none")]
    origin: Option<String>,
    rows: u64,
}

impl From<PostgresHandle> for Stored {
    fn from(PostgresHandle { sink, method, rows }: PostgresHandle) -> Self {
        let (version, staging, origin) = match method {
            Method::Staged(staging) => (1, Some(staging), None),
            Method::Direct { origin } => (2, None, Some(origin)),
        };
        Self { version: VersionUpTo::clamped(version), sink, staging, origin, rows }
    }
}

impl TryFrom<Stored> for PostgresHandle {
    type Error = &'static str;

    fn try_from(Stored { version, sink, staging, origin, rows }: Stored) -> Result<Self, Self::Error> {
        let method = match (version.get(), staging, origin) {
            (1, Some(staging), _) => Method::Staged(staging),
            (2, None, Some(origin)) => Method::Direct { origin },
            _ => return Err("a PostgreSQL handle needs `staging` in version 1, and `origin` instead in version 2"),
        };
        Ok(Self { sink, method, rows })
    }
}

impl PostgresHandle {
    pub(super) fn new(sink: &str, method: Method) -> Self {
        Self { sink: sink.to_owned(), method, rows: 0 }
    }

    /// How it was staged. A [direct commit](Self::is_direct) stages nothing, and returns [`Staging::Prepared`].
    pub fn staging(&self) -> Staging {
        match self.method {
            Method::Staged(staging) => staging,
            Method::Direct { .. } => Staging::Prepared,
        }
    }

    /// Whether it is an ordinary transaction, whose `COMMIT` is the decision.
    pub fn is_direct(&self) -> bool {
        matches!(self.method, Method::Direct { .. })
    }

    /// How many rows it has; known from `pre_commit` on.
    pub fn rows(&self) -> u64 {
        self.rows
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_handle_round_trips_and_other_versions_are_rejected() {
        for (staging, code) in [(Staging::Prepared, "prepared"), (Staging::Ledger, "ledger")] {
            let handle = PostgresHandle { rows: 7, ..PostgresHandle::new("main", Method::Staged(staging)) };
            let json = serde_json::to_string(&handle).unwrap();
            assert_eq!(json, format!("{{\"version\":1,\"sink\":\"main\",\"staging\":\"{code}\",\"rows\":7}}"));
            assert_eq!(serde_json::from_str::<PostgresHandle>(&json).unwrap(), handle);
            for wrong in [json.replace(":1,", ":2,"), json.replace(code, "guessed")] {
                assert!(serde_json::from_str::<PostgresHandle>(&wrong).is_err(), "{wrong}");
            }
        }
    }

    #[test]
    fn a_direct_handle_has_a_version_of_its_own() {
        let handle = PostgresHandle::new("main", Method::Direct { origin: "7 5 9".to_owned() });
        let json = serde_json::to_string(&handle).unwrap();
        assert_eq!(json, r#"{"version":2,"sink":"main","origin":"7 5 9","rows":0}"#);
        assert_eq!(serde_json::from_str::<PostgresHandle>(&json).unwrap(), handle);
        for version in [":1,", ":3,"] {
            assert!(serde_json::from_str::<PostgresHandle>(&json.replace(":2,", version)).is_err(), "{version}");
        }
    }
}
