//! Proves from a partition's rows that it was empty when it was attached, so that the stream has all of them.

use serde::Deserialize;

/// Rows that predate the attachment are at the start of the file.
const SAMPLE_PAGES: u32 = 100;

/// The statement that made a table a partition.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub(super) struct Attachment {
    /// Its transaction.
    version: u32,
    /// Its number among the writing commands of that transaction.
    command: u32,
    /// The number of the command that created the table, if that was in the same transaction.
    created_by: Option<u32>,
}

/// A query for the transaction that wrote the first row of partition `oid`, as JSON.
pub(super) fn first_writer(oid: u32, rows: &str) -> String {
    format!(
        "SELECT xmin::text FROM {rows} WHERE tableoid = {oid}::oid AND ctid < '({SAMPLE_PAGES},0)' ORDER BY ctid LIMIT \
         1"
    )
}

impl Attachment {
    /// Whether other transactions could write while the statement waited for its lock. Their ids are then newer than
    /// the statement's, so the [proof](Self::proof) holds only if the stream has the [`first_writer`].
    pub(super) fn may_have_waited(&self) -> bool {
        self.created_by.is_none()
    }

    /// A query that is true if no row of partition `oid` is older. `rows` is the partition or a table that contains it.
    pub(super) fn proof(&self, oid: u32, rows: &str) -> Option<String> {
        let Self { version, command, .. } = self;
        let may_be_older = match self.created_by {
            // Only that transaction could write. A subtransaction has another id, but the same sequence of commands.
            Some(created) => {
                format!("command <= {command} AND (xmin = '{version}'::xid OR is_first AND command > {created})")
            }
            None if self.command == 0 => format!("age(xmin) NOT BETWEEN 0 AND age('{version}'::xid)"),
            None => return None,
        };
        Some(format!(
            "SELECT (count(*) > 0 OR pg_relation_size({oid}::oid) <= {SAMPLE_PAGES} * \
             current_setting('block_size')::int) AND bool_or({may_be_older}) IS NOT TRUE FROM (SELECT xmin, \
             cmin::text::int8 AS command, ctid = min(ctid) OVER () AS is_first FROM {rows} WHERE tableoid = {oid}::oid \
             AND ctid < '({SAMPLE_PAGES},0)') AS sample"
        ))
    }
}
