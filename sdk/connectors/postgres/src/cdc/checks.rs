//! Requirements on the server and the published tables. Each error gives the statement that fixes it.

use std::{collections::BTreeSet, time::Duration};

use serde::Deserialize;

use super::{
    catalog::{Attribute, Catalog, Table},
    settings::Settings,
};
use crate::{database::identifier, hypertable};

#[derive(Debug, Default, Deserialize)]
pub(super) struct Server {
    pub(super) version: u32,
    pub(super) database: u32,
    pub(super) role: String,
    pub(super) free_slots: i64,
    pub(super) max_slots: i64,
    max_senders: i64,
    wal_level: String,
    pub(super) is_standby: bool,
    has_feedback: bool,
    writer_delay_ms: u64,
    keeps_all_wal: bool,
}

impl Server {
    pub(super) const QUERY: &str = "SELECT to_json(server)::text FROM (SELECT oid::int8 AS database, \
        current_setting('server_version_num')::int / 10000 AS version, quote_ident(current_user) AS role, slots AS \
        max_slots, slots - (SELECT count(*) FROM pg_replication_slots) AS free_slots, \
        current_setting('max_wal_senders')::int AS max_senders, current_setting('wal_level') AS wal_level, \
        current_setting('hot_standby_feedback')::bool AS has_feedback, (SELECT setting::int FROM pg_settings WHERE \
        name = 'wal_writer_delay') AS writer_delay_ms, pg_is_in_recovery() AS is_standby, \
        (current_setting('max_slot_wal_keep_size', true) = '-1') IS TRUE AS keeps_all_wal FROM pg_database, \
        CAST(current_setting('max_replication_slots') AS int) AS slots WHERE datname = current_database()) AS server";

    /// The time within which an asynchronous commit is flushed.
    pub(super) fn async_commit_delay(&self) -> Duration {
        Duration::from_millis(3 * self.writer_delay_ms)
    }

    pub(super) fn check(&self) -> Result<(), String> {
        let set = |name: &str, found: &str, needed: &str| {
            Err(format!(
                "{name} is {found} on the source; run ALTER SYSTEM SET {name} = {needed} and restart the server"
            ))
        };
        match self {
            Self { version: ..14, .. } => {
                Err(format!("the source runs PostgreSQL {}; upgrade to 14 or later", self.version))
            }
            Self { is_standby: true, version: ..16, .. } => {
                Err("the source is a standby, which needs PostgreSQL 16 or later; use the primary's URL".to_owned())
            }
            Self { is_standby: true, has_feedback: false, .. } => Err("the source is a standby without \
                hot_standby_feedback, so vacuum on the primary would invalidate the slot; run ALTER SYSTEM SET \
                hot_standby_feedback = on; SELECT pg_reload_conf()"
                .to_owned()),
            Self { wal_level, is_standby: false, .. } if wal_level != "logical" => {
                set("wal_level", wal_level, "logical")
            }
            Self { max_senders: 0, .. } => set("max_wal_senders", "0", "10"),
            _ => Ok(()),
        }
    }
}

fn key(table: &Table) -> BTreeSet<&str> {
    table.columns.iter().filter(|column| column.is_key()).map(|column| column.name.as_str()).collect()
}

/// The remedy of REPLICA IDENTITY FULL. The server then rejects updates unless every column is published.
pub(super) fn set_full(catalog: &Catalog, table: &Table) -> String {
    let is_stored = |column: &&Attribute| column.generated.as_ref().is_some_and(|clause| clause.ends_with("STORED"));
    let generated = table.columns.iter().filter(|column| column.generated.is_some() && !column.is_published);
    let obstacle = match generated.filter(|_| catalog.restricts_generated).min_by_key(is_stored) {
        _ if table.has_column_list => "a publication has a column list for it; remove that list first".to_owned(),
        Some(column) if is_stored(&column) => format!(
            "generated column {:?} is not published; set publish_generated_columns = stored in all its publications \
             first",
            column.name
        ),
        Some(column) => format!("virtual column {:?} cannot be published; drop it first", column.name),
        None => return format!("run ALTER TABLE {} REPLICA IDENTITY FULL", table.quoted()),
    };
    format!(
        "table {table} needs a full replica identity, but with that the source would reject updates and deletes, \
         because {obstacle}"
    )
}

pub(super) fn warn(server: &Server, catalog: &Catalog) {
    if server.keeps_all_wal {
        tracing::warn!(
            "a stopped job can fill the source's disk with WAL; set a limit, for example with ALTER SYSTEM SET \
             max_slot_wal_keep_size = '50GB'"
        );
    }
    for table in catalog.published().filter(|table| !table.has_full_identity && key(table).is_empty()) {
        if catalog.needs_identity {
            tracing::warn!(
                table = ?table.to_string(),
                "the table has no replica identity, so the source rejects UPDATE and DELETE on it; unless it is \
                 append-only, add a primary key or set REPLICA IDENTITY FULL"
            );
        }
    }
}

/// The requirements for the first snapshot. Later, a new partition that could omit values does not stop the job.
pub(super) fn check_start(catalog: &Catalog, settings: &Settings) -> Result<(), String> {
    if catalog.tables.is_empty() && !catalog.takes_new_tables {
        return Err("the publication has no tables; add them with ALTER PUBLICATION ... ADD TABLE".to_owned());
    }
    let mut stored = catalog.tables.iter().filter(|table| !table.is_partitioned && catalog.needs_identity);
    stored.try_for_each(|table| check_identity(catalog, table, settings.whole_rows))?;
    check_tables(catalog, settings)
}

/// The requirements for streaming.
pub(super) fn check_tables(catalog: &Catalog, settings: &Settings) -> Result<(), String> {
    if settings.feeds_mirror() && !catalog.publishes_all {
        if let Some(table) = catalog
            .tables
            .iter()
            .find(|table| !table.is_partitioned && !table.has_full_identity && key(table).is_empty())
        {
            return Err(format!(
                "a mirror needs every operation, and the source rejects published updates and deletes of a table \
                 without a replica identity; add a primary key to table {table}, or {}",
                set_full(catalog, table)
            ));
        }
        return Err(format!(
            "a mirror needs every operation; run ALTER PUBLICATION {} SET (publish = 'insert, update, delete, \
             truncate')",
            identifier(&settings.publication.name)
        ));
    }
    for table in catalog.tables.iter().filter(|table| !table.is_partitioned) {
        if hypertable::is_chunk(&table.schema, &table.name) && !catalog.takes_new_tables {
            return Err(format!(
                "table {table} is a chunk of a hypertable, whose later chunks would not be published; remove the \
                 hypertable from the publication, and read it with PostgresSource"
            ));
        }
        if !table.is_logged {
            return Err(format!(
                "partition {table} is unlogged or foreign, so its changes are not in the WAL; detach it, or run ALTER \
                 TABLE {} SET LOGGED",
                table.quoted()
            ));
        }
        if catalog.needs_identity {
            // A partition does not inherit its replica identity. An update that does omit a value still stops the job.
            check_identity(catalog, table, settings.whole_rows && table.parent == 0)?;
            if let Err(advice) = check_identity(catalog, table, settings.whole_rows) {
                tracing::warn!(advice, "an update of this partition may stop the job");
            }
        }
    }
    Ok(())
}

/// The WAL holds the identity of `table`, but the stream labels it as that of the published table.
fn check_identity(catalog: &Catalog, table: &Table, whole_rows: bool) -> Result<(), String> {
    let published = catalog.table(table.published_as).unwrap_or(table);
    let own_key = key(table);
    let published_key = key(published);
    let is_compatible = match (table.has_full_identity, published.has_full_identity) {
        (true, is_full) => is_full || !published_key.is_empty(),
        (false, _) => own_key.is_empty() || own_key == published_key,
    };
    if !is_compatible {
        return Err(format!(
            "partition {table} and table {published} have different replica identities; {} and {}",
            set_full(catalog, table),
            set_full(catalog, published)
        ));
    }
    if table.has_full_identity || own_key.is_empty() {
        return Ok(());
    }
    if let Some(column) = published.columns.iter().find(|column| column.is_key() && !column.is_published) {
        return Err(format!(
            "key column {:?} of table {published} is not published; add it to the column list or, if it is generated, \
             {}",
            column.name,
            set_full(catalog, published)
        ));
    }
    match table.published_columns().find(|column| whole_rows && column.can_be_large && !column.is_key()) {
        Some(column) => Err(format!(
            "whole_rows is set, but an update of table {table} can omit a large value of column {:?}; {}",
            column.name,
            set_full(catalog, table)
        )),
        None => Ok(()),
    }
}

/// The additional requirements for a snapshot.
pub(super) fn check_readable(table: &Table, role: &str) -> Result<(), String> {
    if !table.published_columns().all(|column| column.is_readable) {
        return Err(format!(
            "the snapshot cannot read table {table}; run GRANT USAGE ON SCHEMA {} TO {role}; GRANT SELECT ON {} TO \
             {role}",
            identifier(&table.schema),
            table.quoted()
        ));
    }
    if table.has_row_security {
        return Err(format!(
            "row-level security would hide rows of table {table} from the snapshot; run ALTER ROLE {role} BYPASSRLS"
        ));
    }
    Ok(())
}

/// Whether `synchronous_standby_names` lets the job's connection count as a synchronous standby.
pub(super) fn may_be_synchronous(names: &str) -> bool {
    let mut names = names.split(|c: char| c.is_whitespace() || matches!(c, ',' | '(' | ')' | '"'));
    names.any(|name| name == "*" || name.eq_ignore_ascii_case(super::APPLICATION))
}
