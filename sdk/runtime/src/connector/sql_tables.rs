//! Where the two kinds of SQL sink keep a job's records in PostgreSQL.
//!
//! Each reads the other's for [`Capabilities::other_records`](crate::spi::CapabilitiesExt::other_records), so that a
//! job which changes its sink does not start over. In each function, `client` is an SQL expression, such as `$1`.

/// The table of `SqlSink` that has each client's [marker](crate::direct::Marker), in the columns `name` and `value`.
pub const MARKERS: &str = "ratified_sqlx_markers";

/// Precedes the name of a marker in that of its [commit row](super::commit_row).
pub const COMMIT_ROW: &str = "at/";

/// A query that returns a row if the marker table is in the search path and readable, and one for the two
/// [parts](crate::spi::MarkerRows) of a client's marker.
pub fn marker_queries(client: &str) -> [String; 2] {
    [
        format!("SELECT WHERE has_table_privilege(to_regclass('{MARKERS}'), 'SELECT')"),
        format!(
            "SELECT convert_from(value, 'UTF8'), (SELECT value FROM {MARKERS} WHERE name = '{COMMIT_ROW}' || {client}) \
             FROM {MARKERS} WHERE name = {client}"
        ),
    ]
}

/// A query that returns another for each readable table `staged` of `PostgresSink`. Those return the key and the Base64
/// value of each record of a client, which is stored under the `sink` `claims:<name>:<client>`. The caller
/// [resolves](super::commit_row::resolve) their commit row.
pub fn staged_queries(client: &str) -> String {
    format!(
        "SELECT format('SELECT client::text, encode(decode(parts, ''escape''), ''base64'') FROM %s \
         WHERE substring(sink FROM %L) = %L', oid::regclass, '^claims:[^:]*:(.*)', {client}) \
         FROM pg_class c WHERE relname = 'staged' AND relkind = 'r' \
         AND has_schema_privilege(relnamespace, 'USAGE') AND has_table_privilege(oid, 'SELECT') \
         AND ARRAY(SELECT attname::text FROM pg_attribute WHERE attrelid = c.oid) @> '{{sink,client,txn_id,parts}}'"
    )
}
