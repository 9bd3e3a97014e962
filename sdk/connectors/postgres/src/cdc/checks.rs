//! Requirements on the server and the published tables. Each error gives the statement that fixes it. The publication
//! `needs_identity` if it publishes updates or deletes, and `takes_new_tables` if it is of all tables or of a schema.
//! With `whole_rows`, the user requires that no update omits a large value.

use std::collections::BTreeSet;

use super::{
    catalog::{Attribute, Catalog, Table},
    server::Server,
    settings::Settings,
};
use crate::{database::identifier, hypertable};

fn key(table: &Table) -> BTreeSet<&str> {
    table.key_columns().map(|column| column.name.as_str()).collect()
}

fn lacks_identity(table: &Table) -> bool {
    !table.has_full_identity && key(table).is_empty()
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
    for table in catalog.published().filter(|table| catalog.needs_identity && lacks_identity(table)) {
        tracing::warn!(
            table = ?table.to_string(),
            "the table has no replica identity, so the source rejects UPDATE and DELETE on it; unless it is \
             append-only, add a primary key or set REPLICA IDENTITY FULL"
        );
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
        if let Some(table) = catalog.tables.iter().find(|table| !table.is_partitioned && lacks_identity(table)) {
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
            let is_partition = table.parent != 0;
            check_identity(catalog, table, settings.whole_rows && !is_partition)?;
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
    if let Some(column) = published.key_columns().find(|column| !column.is_published) {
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

pub(super) fn check_for_snapshot(table: &Table, role: &str) -> Result<(), String> {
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
