//! Checks a target table against one version of its source table, and applies changes of that version.

use std::sync::Arc;

use bytes::Bytes;
use ratified_runtime::SinkError;

use super::{
    alter,
    mapping::{Policy, counterpart},
    net::{NetChanges, fill_unchanged, has_unchanged},
    source_error,
    statements::{Layout, Statements},
};
use crate::{
    cdc::{Change, Operation, Publication, Row, TableSchema},
    database::{Failure, Session},
    sink::{
        Staging,
        columns::Column,
        config::Settings,
        copy::Line,
        fitness,
        keyed::{self, Index, locks},
        table::Table,
        targets, text,
    },
};

pub(super) struct Planner {
    pub(super) settings: Arc<Settings>,
    pub(super) publication: Publication,
    pub(super) policy: Policy,
}

impl Planner {
    pub(super) async fn plan_all(&self, session: &Session) -> Result<Vec<Plan>, SinkError> {
        let mut plans = Vec::new();
        for version in self.publication.tables().await.map_err(source_error)? {
            plans.push(self.plan(session, &version).await?);
        }
        Ok(plans)
    }

    pub(super) async fn plan(&self, session: &Session, version: &Arc<TableSchema>) -> Result<Plan, SinkError> {
        let mut table = Table::named(Some(&version.schema), &version.name);
        let own_rows = own_rows(session, &table).await?;
        let columns = self.matching_columns(session, &table, version).await?;
        let (mut sent, mut filled, mut key) = (Vec::new(), Vec::new(), Vec::new());
        for (at, column) in version.columns.iter().enumerate() {
            let Some(own) = counterpart(column, &columns) else { continue };
            sent.push(at);
            filled.push(own);
            key.extend(if version.has_full_identity { column.is_key } else { column.is_identity }.then_some(own));
        }
        [table.columns, table.key] =
            [&filled, &key].map(|columns| columns.iter().map(|own| own.name.clone()).collect());
        targets::find(session, &table).await?;
        keyed::check_hazards(session, &self.settings, &table, &["INSERT", "UPDATE", "DELETE"]).await?;
        fitness::check(session, &table, Staging::Prepared).await?;
        let indexes = Index::read_all(session, &table).await?;
        let extra = columns.iter().filter(|own| !own.is_generated && !table.columns.contains(&own.name)).collect();
        let layout = Layout { table: &table, own_rows: &own_rows, filled, key, extra };
        let (statements, key) = match Index::of_key(&indexes, &table) {
            Ok(index) => (layout.by_key(index, indexes.len() == 1), table.key_indexes()),
            Err(_) if version.has_full_identity => (layout.by_whole_row(), (0..sent.len()).collect()),
            Err(_) if table.key.is_empty() => (layout.by_whole_row(), Vec::new()),
            Err(error) => return Err(error),
        };
        let sent = (sent.len() < version.columns.len()).then_some(sent);
        Ok(Plan {
            version: version.clone(),
            table,
            is_used: false,
            own_rows,
            sent,
            key,
            statements,
            changes: NetChanges::default(),
        })
    }

    /// Like [`plan`](Self::plan), at the point in the stream where the table was altered.
    pub(super) async fn alter(&self, session: &Session, version: &Arc<TableSchema>) -> Result<Plan, SinkError> {
        alter::check_renamed(session, version).await?;
        let plan = self.plan(session, version).await?;
        alter::backfill(session, version, &plan.table, &plan.own_rows).await?;
        Ok(plan)
    }

    /// The target's columns, after adding those that the policy allows.
    async fn matching_columns(
        &self,
        session: &Session,
        table: &Table,
        version: &TableSchema,
    ) -> Result<Vec<Column>, SinkError> {
        let columns = Column::read_all(session, table).await?;
        let mut compared = self.policy.compare(version, &[], &columns);
        if compared.is_err() {
            let tables = self.publication.tables().await.map_err(source_error)?;
            if let Some(latest) = tables.iter().find(|latest| is_same_table(latest, version)) {
                compared = self.policy.compare(version, &latest.columns, &columns);
            }
        }
        let additions = compared.map_err(SinkError::unusable)?;
        if additions.is_empty() {
            return Ok(columns);
        }
        for statement in additions {
            tracing::info!(?statement, "adding a column to the mirror");
            session.execute(&statement, &statement, &[]).await?;
        }
        Column::read_all(session, table).await
    }
}

pub(super) fn is_same_table(left: &TableSchema, right: &TableSchema) -> bool {
    (&left.name, &left.schema) == (&right.name, &right.schema)
}

pub(super) async fn own_rows(session: &Session, table: &Table) -> Result<String, SinkError> {
    let (doing, query) = ("find the target table", "SELECT relkind = 'p' FROM pg_class WHERE oid = to_regclass($1)");
    let row = session.query_opt(doing, query, &[&table.quoted()]).await?.ok_or_else(|| {
        SinkError::unusable(format!(
            "table {} does not exist in the target; create it, for example with pg_dump --schema-only",
            table.unquoted()
        ))
    })?;
    let is_partitioned = row.try_get(0).map_err(|error| Failure::new(doing, error))?;
    Ok(if is_partitioned { table.quoted() } else { format!("ONLY {table}") })
}

/// A target table and its buffered changes.
pub(super) struct Plan {
    pub(super) version: Arc<TableSchema>,
    pub(super) table: Table,
    /// The table has received a change.
    pub(super) is_used: bool,
    own_rows: String,
    /// The source columns that the target has; `None` if it has all.
    sent: Option<Vec<usize>>,
    /// The columns that identify a row, among those that the target has.
    key: Vec<usize>,
    pub(super) statements: Statements,
    changes: NetChanges,
}

impl Plan {
    pub(super) fn append(&self, row: Row<'_>, out: &mut Vec<u8>) {
        match &self.sent {
            Some(sent) => out.extend(text::project(row.copy_text(), sent)),
            None => out.extend_from_slice(row.copy_text()),
        }
    }

    /// Buffers a change from the stream, and returns its estimated memory.
    pub(super) fn add(&mut self, change: &Change) -> Result<usize, SinkError> {
        let [before, mut after] = [change.before(), change.after()].map(|row| {
            let mut line = Vec::new();
            self.append(row?, &mut line);
            Some(line)
        });
        if let Some((new, old)) = after.as_mut().zip(before.as_ref()).filter(|(new, _)| has_unchanged(new)) {
            *new = fill_unchanged(new, old);
        }
        let old_key = match change.operation() {
            Operation::Alter => return Ok(0),
            Operation::Truncate => {
                self.changes.truncate();
                return Ok(0);
            }
            Operation::Snapshot | Operation::Insert => None,
            Operation::Update | Operation::Delete if self.key.is_empty() => {
                return Err(self.lacks("the key of a changed row"));
            }
            Operation::Update | Operation::Delete => {
                before.as_ref().or(after.as_ref()).map(|row| text::project(row, &self.key))
            }
        };
        Ok(self.changes.add(&self.key, old_key, after))
    }

    fn lacks(&self, what: &str) -> SinkError {
        SinkError::unusable(format!(
            "the source did not send {what} of table {}; run ALTER TABLE {} REPLICA IDENTITY FULL there, and take a new snapshot",
            self.version, self.table
        ))
    }

    /// The rows to delete, update, replace and insert. In this order no unique value is taken before it is free.
    fn batches(&self, changes: NetChanges) -> Result<[Bytes; 4], SinkError> {
        let [mut deletes, mut updates, mut replacements, mut inserts]: [Vec<u8>; 4] = Default::default();
        let push = |batch: &mut Vec<u8>, parts: &[&[u8]]| parts.iter().for_each(|part| batch.extend_from_slice(part));
        for row in changes.rows {
            match (row.stored_key, row.values) {
                (Some(key), Some(values)) if self.statements.replace.is_some() => {
                    let stays = self.statements.update.is_some() && key == text::project(&values, &self.key);
                    let marks = text::cells(&values).map(|cell| if cell == text::UNCHANGED { b'u' } else { b'-' });
                    let mask = has_unchanged(&values).then(|| marks.collect::<Vec<_>>());
                    let batch = if stays { &mut updates } else { &mut replacements };
                    push(batch, &[&key, b"\t", &values, b"\t", mask.as_deref().unwrap_or(text::NULL), b"\n"]);
                }
                (_, Some(values)) if has_unchanged(&values) => return Err(self.lacks("a large value of a new row")),
                (key, values) => {
                    key.iter().for_each(|key| push(&mut deletes, &[key, b"\n"]));
                    values.iter().for_each(|values| push(&mut inserts, &[values, b"\n"]));
                }
            }
        }
        Ok([deletes, updates, replacements, inserts].map(Bytes::from))
    }

    pub(super) async fn flush(&mut self, line: &mut Line, settings: &Settings) -> Result<(), SinkError> {
        let changes = std::mem::take(&mut self.changes);
        let (is_truncated, batches) = (changes.is_truncated, self.batches(changes)?);
        let Err(failure) = self.apply(line, is_truncated, batches).await else { return Ok(()) };
        Err(locks::name_blockers(settings, &self.table.quoted(), &failure).await.unwrap_or_else(|| failure.into()))
    }

    async fn apply(&self, line: &mut Line, is_truncated: bool, batches: [Bytes; 4]) -> Result<(), Failure> {
        if is_truncated {
            // TRUNCATE would block readers until the transaction commits.
            line.queue(format!("DELETE FROM {}", self.own_rows));
        }
        let (Statements { copy, delete, update, replace }, [deletes, updates, replacements, inserts]) =
            (&self.statements, batches);
        let mut statements = vec![(delete.as_str(), deletes)];
        statements.extend(update.as_deref().zip(Some(updates)));
        statements.extend(replace.as_deref().zip(Some(replacements)));
        statements.retain(|(_, rows)| !rows.is_empty());
        let expected: u64 = statements.iter().map(|(_, rows)| text::lines(rows).count() as u64).sum();
        let found: u64 = line.execute(&statements).await.map_err(|(_, failure)| failure)?.iter().sum();
        if found != expected {
            let why = format!(
                "the target has only {found} of {expected} rows that the source updated or deleted, so it was changed \
                 outside this job, restored or failed over; restore the missing rows, or run the job's `reset` command, \
                 empty the target and take a new snapshot"
            );
            return Err(Failure::permanent(&format!("mirror table {}", self.version), why));
        }
        if !inserts.is_empty() {
            line.send(copy, inserts).await?;
            line.finish().await?;
        }
        Ok(())
    }

    pub(super) async fn check_empty(&self, session: &Session) -> Result<(), SinkError> {
        let query = format!("SELECT FROM {} LIMIT 1", self.own_rows);
        if session.query_opt("check that the target is empty", &query, &[]).await?.is_none() {
            return Ok(());
        }
        Err(SinkError::unusable(format!(
            "table {} is not empty in the target, so the snapshot would not make it equal to the source; run TRUNCATE {} \
             in the target",
            self.version, self.table
        )))
    }
}
