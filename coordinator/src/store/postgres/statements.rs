//! The SQL of one store.

use ratified_postgres_connect::{identifier, qualified};

/// The version of the tables and of the encoding of batches.
pub(super) const FORMAT: i32 = 1;
/// A page of the log ends with the batch that reaches this size.
const PAGE_BYTES: usize = 2 << 20;
const PAGE_BATCHES: usize = 2048;
/// Obsolete batches are deleted a few at a time, because the next write waits.
const TRIM_BATCHES: usize = 256;

/// Makes the transaction's commit wait for the disk and the synchronous standbys, whatever the role's default is.
const DURABLE: &str = "set_config('synchronous_commit', \
     CASE current_setting('synchronous_commit') WHEN 'remote_apply' THEN 'remote_apply' ELSE 'on' END, true)";

pub(super) const HAS_SCHEMA: &str = "SELECT FROM pg_catalog.pg_namespace WHERE nspname::text = $1";
pub(super) const IS_STANDBY: &str = "SELECT WHERE pg_is_in_recovery()";

#[derive(Debug)]
pub(super) struct Statements {
    pub(super) create_schema: String,
    pub(super) create_tables: String,
    /// Takes the batch whose nonce is wanted.
    pub(super) observe: String,
    /// Takes the new owner.
    pub(super) first_owner: String,
    /// Takes the new owner and the expected one.
    pub(super) replace_owner: String,
    /// Takes the store's ID.
    pub(super) halt: String,
    /// Takes the owner, the batch's number, the oldest needed batch and the changes.
    pub(super) append: String,
    /// These take the first and the last batch of a range.
    pub(super) oldest_page: String,
    pub(super) newest_page: String,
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
            observe: format!(
                "SELECT pg_is_in_recovery(), o.format, o.store_id, o.state, o.loads, o.nonce, \
                 n.batch, n.needs_from, n.nonce, (SELECT nonce FROM {log} WHERE batch = $1) \
                 FROM (SELECT) AS one LEFT JOIN {owner} AS o ON true LEFT JOIN ({newest}) AS n ON true"
            ),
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
            // The row lock makes a new claim wait for this commit, and leaves no dead row. It also writes WAL, so a retry
            // that finds its batch already there still waits for the synchronous standbys.
            append: format!(
                "WITH held AS (SELECT {DURABLE} FROM {owner} WHERE {claim} = ($1, $2, $3, $4) \
                 AND (SELECT coalesce(max(batch), 0) FROM {log}) IN ($5 - 1, $5) FOR SHARE), \
                 added AS (INSERT INTO {log} (batch, needs_from, nonce, changes) SELECT $5, $6, $4, $7 FROM held \
                 ON CONFLICT DO NOTHING) SELECT * FROM held"
            ),
            oldest_page: page(&log, "ASC"),
            newest_page: page(&log, "DESC"),
            // The log's own end sets the limit too, so this is safe on a server that has lost the compaction.
            trim: format!(
                "DELETE FROM {log} WHERE batch = ANY (ARRAY(SELECT batch FROM {log} WHERE batch BETWEEN $1 AND $2 \
                 AND batch < (SELECT needs_from FROM ({newest}) AS n) ORDER BY batch LIMIT {TRIM_BATCHES})) \
                 RETURNING batch"
            ),
        }
    }
}

/// `EXTERNAL` turns off compression, which would delay every large write.
fn create_tables(owner: &str, log: &str) -> String {
    format!(
        "CREATE TABLE IF NOT EXISTS {owner} (id boolean PRIMARY KEY DEFAULT true CHECK (id), format integer NOT NULL, \
         store_id uuid NOT NULL, state text NOT NULL, loads bigint NOT NULL, nonce uuid NOT NULL); \
         CREATE TABLE IF NOT EXISTS {log} (batch bigint PRIMARY KEY, needs_from bigint NOT NULL, nonce uuid NOT NULL, \
         changes bytea NOT NULL); \
         ALTER TABLE {log} ALTER changes SET STORAGE EXTERNAL"
    )
}

fn page(log: &str, order: &str) -> String {
    format!(
        "SELECT batch, changes FROM (SELECT batch, changes, \
         sum(octet_length(changes)) OVER (ORDER BY batch {order}) - octet_length(changes) AS preceding_bytes \
         FROM (SELECT batch, changes FROM {log} WHERE batch BETWEEN $1 AND $2 ORDER BY batch {order} \
         LIMIT {PAGE_BATCHES}) AS candidates) AS sized WHERE preceding_bytes < {PAGE_BYTES} ORDER BY batch {order}"
    )
}
