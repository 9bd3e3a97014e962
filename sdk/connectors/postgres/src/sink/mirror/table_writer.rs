//! Buffers the changes of one table, and applies them to the target with a few statements.
//!
//! A `TableWriter` serves one version of the source's table. Creating it checks that the target's table fits.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use ratified_runtime::SinkError;

use super::{
    migrate::Migrator,
    net::{NetChanges, fill_unchanged, has_unchanged},
    statements::{Layout, Statements},
};
use crate::{
    cdc::{Change, Operation, TableSchema},
    database::{Failure, Session, value_at},
    sink::{
        Staging,
        columns::Column,
        copy::Connection,
        fitness,
        keyed::{self, Index, locks},
        table::Table,
        targets, text,
    },
};

pub(super) struct TableWriter {
    pub(super) version: Arc<TableSchema>,
    pub(super) table: Table,
    /// The columns that identify a row: the key, or else all under a full identity. Empty without a replica identity.
    key: Vec<usize>,
    pub(super) statements: Statements,
    /// The statements skip changes of the copied partitions' rows, so missing rows are no error.
    has_copied_partitions: bool,
    /// An update or delete has arrived for a table without a replica identity.
    lacks_key: bool,
    changes: NetChanges, // The net effect on each row. Its `stored_key` is `None` for a new row.
}

/// Rows in COPY's text format. In the order of these fields, no unique value is taken before it is free.
#[derive(Default)]
struct Batches {
    is_truncated: bool,
    deletes: Vec<u8>,
    updates: Vec<u8>, // Applied in place. The last cell, unless NULL, has `u` for each large value that was not sent.
    replacements: Vec<u8>, // Deleted and inserted again, as after a change of the key. This needs a unique key.
    inserts: Vec<u8>,
}

enum Applied {
    All,
    MissingRows { found: u64, expected: u64 },
}

/// The target's column for each of the source's, or else a description of the mismatch.
fn counterparts<'a>(version: &TableSchema, target: &'a [Column], extra: &[String]) -> Result<Vec<&'a Column>, String> {
    let is_sent = |own: &Column| version.columns.iter().any(|column| column.name == own.name);
    if let Some(own) = target.iter().find(|own| !is_sent(own) && !own.is_generated && !extra.contains(&own.name)) {
        return Err(format!("table {version} has no column {:?} in the source", own.name));
    }
    let find = |column: &crate::cdc::Column| {
        let own =
            target.iter().find(|own| own.name == column.name && own.type_name == column.type_name && !own.is_generated);
        own.ok_or_else(|| {
            format!("table {version} has no column {:?} of type {} in the target", column.name, column.type_name)
        })
    };
    version.columns.iter().map(find).collect()
}

impl TableWriter {
    pub(super) async fn new(
        migrator: &Migrator,
        session: &Session,
        version: &Arc<TableSchema>,
    ) -> Result<Self, SinkError> {
        let mut table = Table::named(Some(&version.schema), &version.name);
        let doing = "find the target table";
        let query = "SELECT relkind = 'p' FROM pg_class WHERE oid = to_regclass($1)";
        let row = session.query_opt(doing, query, &[&table.quoted()]).await?;
        let columns = Column::read_all(session, &table).await?;
        let Some(row) = row else {
            let mismatch = format!("table {version} does not exist in the target");
            return Err(Box::pin(migrator.explain_mismatch(version, mismatch)).await);
        };
        let filled = match counterparts(version, &columns, &migrator.mirrored.policy.extra_columns) {
            Ok(filled) => filled,
            Err(mismatch) => return Err(Box::pin(migrator.explain_mismatch(version, mismatch)).await),
        };
        let is_partitioned = value_at(&row, 0, doing)?;
        let own_rows = if is_partitioned { table.quoted() } else { format!("ONLY {table}") };
        let is_key =
            |column: &crate::cdc::Column| if version.has_full_identity { column.is_key } else { column.is_identity };
        let key: Vec<_> =
            version.columns.iter().zip(&filled).filter(|(column, _)| is_key(column)).map(|(_, own)| *own).collect();
        table.columns = filled.iter().map(|own| own.name.clone()).collect();
        table.key = key.iter().map(|own| own.name.clone()).collect();
        targets::find(session, &table).await?;
        keyed::check_hazards(session, &migrator.settings, &table, &["INSERT", "UPDATE", "DELETE"]).await?;
        fitness::check(session, &table, Staging::Prepared).await?;
        let indexes = Index::read_all(session, &table).await?;
        let extra = columns.iter().filter(|own| !own.is_generated && !table.columns.contains(&own.name)).collect();
        // The copy of a partition already includes the changes that the stream has for it.
        let outside_copy = |prefix: &str| {
            let migration = version.migration.as_ref()?;
            let copied =
                migration.replaced.get(&version.oid)?.condition(migration.current.table(version.oid)?, prefix)?;
            Some(format!("{copied} IS NOT TRUE"))
        };
        let layout = Layout { table: &table, own_rows: &own_rows, filled, key, extra, outside_copy: &outside_copy };
        let (statements, key) = match Index::of_key(&indexes, &table) {
            Ok(index) => (layout.by_key(index, indexes.len() == 1), table.key_indexes()),
            // Without a usable index, a full identity matches whole rows. A table with no identity only takes inserts.
            Err(_) if version.has_full_identity => (layout.by_whole_row(), (0..version.columns.len()).collect()),
            Err(_) if table.key.is_empty() => (layout.by_whole_row(), Vec::new()),
            Err(error) => return Err(error),
        };
        let has_copied_partitions = outside_copy("").is_some();
        let changes = NetChanges::default();
        Ok(Self { version: version.clone(), table, key, statements, has_copied_partitions, lacks_key: false, changes })
    }

    /// Buffers a change from the stream, and returns its estimated memory.
    pub(super) fn add(&mut self, change: &Change) -> usize {
        let before = change.before().map(|row| row.copy_text());
        let mut after = change.after().map(|row| row.copy_text().to_vec());
        if let Some((new, old)) = after.as_mut().zip(before).filter(|(new, _)| has_unchanged(new)) {
            *new = fill_unchanged(new, old);
        }
        let old_key = match change.operation() {
            Operation::Alter => return 0,
            Operation::Truncate => {
                self.changes.truncate();
                return 0;
            }
            Operation::Snapshot | Operation::Insert => None,
            Operation::Update | Operation::Delete => {
                self.lacks_key |= self.key.is_empty();
                before.or(after.as_deref()).map(|row| text::project(row, &self.key))
            }
        };
        self.changes.add(&self.key, old_key, after)
    }

    /// Returns `None` if a new row lacks a large value, as one does that has moved from another partition.
    fn batches(&self, changes: NetChanges) -> Option<Batches> {
        let mut batches = Batches { is_truncated: changes.is_truncated, ..Batches::default() };
        let push = |batch: &mut Vec<u8>, parts: &[&[u8]]| parts.iter().for_each(|part| batch.extend_from_slice(part));
        for row in changes.rows {
            match (row.stored_key, row.values) {
                (Some(key), Some(values)) if self.statements.replace.is_some() => {
                    let is_in_place = self.statements.update.is_some() && key == text::project(&values, &self.key);
                    let marks = text::cells(&values).map(|cell| if cell == text::UNCHANGED { b'u' } else { b'-' });
                    let mask = has_unchanged(&values).then(|| marks.collect::<Vec<_>>());
                    let batch = if is_in_place { &mut batches.updates } else { &mut batches.replacements };
                    push(batch, &[&key, b"\t", &values, b"\t", mask.as_deref().unwrap_or(text::NULL), b"\n"]);
                }
                (_, Some(values)) if has_unchanged(&values) => return None,
                (key, values) => {
                    if let Some(key) = key {
                        push(&mut batches.deletes, &[&key, b"\n"]);
                    }
                    if let Some(values) = values {
                        push(&mut batches.inserts, &[&values, b"\n"]);
                    }
                }
            }
        }
        Some(batches)
    }

    pub(super) async fn flush(&mut self, conn: &mut Connection, migrator: &Migrator) -> Result<(), SinkError> {
        let changes = std::mem::take(&mut self.changes);
        let Some(batches) = self.batches(changes).filter(|_| !self.lacks_key) else {
            let version = &self.version;
            let reason = format!(
                "the source did not send a key or a large value of table {version}; a full replica identity avoids that"
            );
            return Err(Box::pin(migrator.copy_and_retry(&BTreeMap::from([(version.oid, reason)]))).await);
        };
        match self.apply(conn, batches).await {
            Ok(Applied::All) => Ok(()),
            Ok(Applied::MissingRows { found, expected }) => {
                Err(Box::pin(migrator.explain_missing_rows(&self.version, found, expected)).await)
            }
            Err(failure) => Err(self.explain(migrator, failure).await),
        }
    }

    pub(super) async fn explain(&self, migrator: &Migrator, failure: Failure) -> SinkError {
        match locks::name_blockers(&migrator.settings, &self.table.quoted(), &failure).await {
            Some(error) => error,
            None => Box::pin(migrator.explain_rejection(&self.version, failure)).await,
        }
    }

    async fn apply(&self, conn: &mut Connection, batches: Batches) -> Result<Applied, Failure> {
        let Statements { insert, truncate, delete, update, replace, .. } = &self.statements;
        if batches.is_truncated {
            conn.queue(truncate.clone());
        }
        let mut statements = vec![(delete.as_str(), Bytes::from(batches.deletes))];
        statements.extend(update.as_deref().zip(Some(batches.updates.into())));
        statements.extend(replace.as_deref().zip(Some(batches.replacements.into())));
        statements.retain(|(_, rows)| !rows.is_empty());
        let expected: u64 = statements.iter().map(|(_, rows)| text::lines(rows).count() as u64).sum();
        let found: u64 = conn.execute(&statements).await.map_err(|(_, failure)| failure)?.iter().sum();
        if found != expected && !self.has_copied_partitions {
            return Ok(Applied::MissingRows { found, expected });
        }
        if !batches.inserts.is_empty() {
            conn.send_and_finish(insert, batches.inserts.into()).await?;
        }
        Ok(Applied::All)
    }
}
