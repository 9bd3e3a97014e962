//! The SQL statements of the PostgreSQL store, for one schema. Each is its own transaction, and is safe to repeat.
//!
//! The table `ratifyd_owner` has one row, which names the only coordinator that may write. Each start of a coordinator
//! stores a fencing token there: the next *load number* (`loads`), which is like a Raft term, and a random *nonce*.
//!
//! The table `ratifyd_log` has one row per batch of changes. Its `needs_from` is the oldest batch that recovery must
//! replay, because compaction has made the earlier ones obsolete. Its `nonce` identifies the start that wrote it. That
//! matters if PostgreSQL loses writes in a failover, after which the same batch numbers are used again.

use ratified_postgres_connect::{identifier, qualified};

/// The version of the tables and of the encoding of batches.
pub(super) const FORMAT: i32 = 1;
/// The log is read in pages. A page ends with the batch that takes it to this size.
const PAGE_BYTES: usize = 2 << 20;
/// The maximum number of batches in a page.
const PAGE_BATCHES: usize = 2048;
/// The maximum number of obsolete batches that one statement deletes. It is small, because the next write waits.
const TRIM_BATCHES: usize = 256;

/// An expression that makes the commit wait for the disk and the synchronous standbys, whatever the role's default is.
const DURABLE: &str = "set_config('synchronous_commit', \
     CASE current_setting('synchronous_commit') WHEN 'remote_apply' THEN 'remote_apply' ELSE 'on' END, true)";

pub(super) const HAS_SCHEMA: &str = "SELECT FROM pg_catalog.pg_namespace WHERE nspname::text = $1";
pub(super) const IS_STANDBY: &str = "SELECT WHERE pg_is_in_recovery()";

/// An owner is passed as four parameters: the store's ID, its state, the load number and the nonce.
#[derive(Debug)]
pub(super) struct Statements {
    pub(super) create_schema: String,
    pub(super) create_tables: String,
    /// Returns one row, with nulls for whatever is absent. Its columns are:
    ///
    /// - 0: whether the server is a standby
    /// - 1 to 5: the owner row's format, store ID, state, load number and nonce
    /// - 6 to 8: the newest batch's number, `needs_from` and nonce
    /// - 9: the nonce of batch `$1`
    pub(super) observe: String,
    /// Inserts the owner `$1`-`$4`. Returns a row on success, also if an earlier attempt inserted it.
    pub(super) first_owner: String,
    /// Sets the owner to `$1`-`$4` if it is that already, or is `$5`-`$8`. Returns a row on success.
    pub(super) replace_owner: String,
    /// Marks the store with the ID `$1` as halted, if it is ready. A halted store has lost writes, and is not served.
    pub(super) halt: String,
    /// Inserts batch `$5` with `needs_from` `$6` and the changes `$7`, if the owner is `$1`-`$4` and the log ends at
    /// the previous batch. Returns a row on success, also if an earlier attempt inserted it.
    pub(super) append: String,
    /// Returns a page from the start of the batches `$1` to `$2`, oldest first.
    pub(super) oldest_page: String,
    /// Returns a page from the end of the batches `$1` to `$2`, newest first.
    pub(super) newest_page: String,
    /// Deletes the oldest `TRIM_BATCHES` obsolete batches among `$1` to `$2`, and returns their numbers.
    pub(super) trim: String,
}

impl Statements {
    pub(super) fn new(schema: &str) -> Self {
        let owner = qualified(Some(schema), "ratifyd_owner");
        let log = qualified(Some(schema), "ratifyd_log");
        let newest = format!("SELECT batch, needs_from, nonce FROM {log} ORDER BY batch DESC LIMIT 1");
        let claim = "(store_id, state, loads, nonce)";
        Self {
            create_schema: format!("CREATE SCHEMA {}", identifier(schema)),
            create_tables: create_tables(&owner, &log),
            // `(SELECT)` is one row without columns, so the result has a row even if both tables are empty.
            observe: format!(
                "SELECT pg_is_in_recovery(), o.format, o.store_id, o.state, o.loads, o.nonce, \
                 n.batch, n.needs_from, n.nonce, (SELECT nonce FROM {log} WHERE batch = $1) \
                 FROM (SELECT) AS one LEFT JOIN {owner} AS o ON true LEFT JOIN ({newest}) AS n ON true"
            ),
            // The update changes nothing. It only makes a retry return the row that its first attempt inserted.
            first_owner: format!(
                "INSERT INTO {owner} AS o (format, store_id, state, loads, nonce) VALUES ({FORMAT}, $1, $2, $3, $4) \
                 ON CONFLICT (id) DO UPDATE SET nonce = $4 WHERE o.nonce = $4 RETURNING {DURABLE}"
            ),
            replace_owner: format!(
                "UPDATE {owner} SET {claim} = ($1, $2, $3, $4) \
                 WHERE {claim} IN (($1, $2, $3, $4), ($5, $6, $7, $8)) RETURNING {DURABLE}"
            ),
            halt: format!(
                "UPDATE {owner} SET state = 'halted' WHERE store_id = $1 AND state = 'ready' RETURNING {DURABLE}"
            ),
            // `held` has a row only if the owner matches and the log ends at the previous batch or, for a retry, at
            // this batch. `added` inserts the batch once per row of `held`.
            //
            // `FOR SHARE` makes a new owner wait for this commit. Unlike an update, it leaves no dead row. It still
            // writes WAL, so a retry that finds its batch already there waits for the synchronous standbys too.
            append: format!(
                "WITH held AS (SELECT {DURABLE} FROM {owner} WHERE {claim} = ($1, $2, $3, $4) \
                 AND (SELECT coalesce(max(batch), 0) FROM {log}) IN ($5 - 1, $5) FOR SHARE), \
                 added AS (INSERT INTO {log} (batch, needs_from, nonce, changes) SELECT $5, $6, $4, $7 FROM held \
                 ON CONFLICT DO NOTHING) SELECT * FROM held"
            ),
            oldest_page: page(&log, "ASC"),
            newest_page: page(&log, "DESC"),
            // The statement reads `needs_from` from the table instead of trusting the caller. If a failover has lost a
            // compaction, the older batches are needed again, and are not deleted.
            trim: format!(
                "DELETE FROM {log} WHERE batch = ANY (ARRAY(SELECT batch FROM {log} WHERE batch BETWEEN $1 AND $2 \
                 AND batch < (SELECT needs_from FROM ({newest}) AS n) ORDER BY batch LIMIT {TRIM_BATCHES})) \
                 RETURNING batch"
            ),
        }
    }
}

/// Returns the DDL of both tables. `EXTERNAL` turns off compression, which would delay every large write.
fn create_tables(owner: &str, log: &str) -> String {
    format!(
        "CREATE TABLE IF NOT EXISTS {owner} (id boolean PRIMARY KEY DEFAULT true CHECK (id), format integer NOT NULL, \
         store_id uuid NOT NULL, state text NOT NULL, loads bigint NOT NULL, nonce uuid NOT NULL); \
         CREATE TABLE IF NOT EXISTS {log} (batch bigint PRIMARY KEY, needs_from bigint NOT NULL, nonce uuid NOT NULL, \
         changes bytea NOT NULL); \
         ALTER TABLE {log} ALTER changes SET STORAGE EXTERNAL"
    )
}

/// Returns the query for a page of the log. `order` is `ASC` or `DESC`.
///
/// The innermost query takes up to `PAGE_BATCHES` rows. The middle one adds up the sizes of the rows before each row.
/// The outer one keeps the rows for which that sum is below `PAGE_BYTES`, so a page has at least the first row.
fn page(log: &str, order: &str) -> String {
    format!(
        "SELECT batch, changes FROM (SELECT batch, changes, \
         sum(octet_length(changes)) OVER (ORDER BY batch {order}) - octet_length(changes) AS preceding_bytes \
         FROM (SELECT batch, changes FROM {log} WHERE batch BETWEEN $1 AND $2 ORDER BY batch {order} \
         LIMIT {PAGE_BATCHES}) AS candidates) AS sized WHERE preceding_bytes < {PAGE_BYTES} ORDER BY batch {order}"
    )
}
