//! The target tables as the catalog describes them. They are read before anything is written, and again after a change.

use std::collections::BTreeSet;

use futures_util::future::BoxFuture;
use ratified_runtime::SinkError;
use tokio_postgres::types::Oid;

pub(super) use super::definition::find;
use super::{
    catalog::{Behaviour, Fingerprint},
    columns::Column,
    config::Settings,
    fitness,
    handle::Staging,
    keyed::{self, Keyed},
    order::Dependencies,
    stage::ensure_stage,
    table::Table,
};
use crate::database::{Failure, Session};

/// A table together with one way to write to it. A table has further targets for its deletes, and for each set of
/// columns that records fill.
#[derive(Debug, Clone)]
pub(super) struct Target {
    pub(super) index: usize,
    /// The table, quoted and with its schema.
    pub(super) table: String,
    /// The columns that a record fills, quoted.
    pub(super) columns: String,
    /// Their bare names.
    pub(super) filled: Vec<String>,
    /// The bare name of the table that rows are staged in; empty except for [`Staging::Ledger`].
    pub(super) stage: String,
    pub(super) behaviour: Behaviour, // What the catalog says about its partitions, keys, triggers and sequences.
    /// Absent if rows are appended by COPY.
    pub(super) keyed: Option<Keyed>,
    /// Appends a [batch](keyed::batch) in a direct commit. Absent if the result could differ from that of COPY.
    pub(super) insert: Option<String>,
}

impl Target {
    pub(super) fn copy(&self) -> String {
        format!("COPY {} ({}) FROM STDIN", self.table, self.columns)
    }

    pub(super) fn copy_to_stage(&self, settings: &Settings) -> String {
        format!("COPY {} (ratified_id, ratified_seq, {}) FROM STDIN", settings.own(&self.stage), self.columns)
    }

    /// Whether this is the bare name of the table, one of its partitions or its staging table.
    pub(super) fn is_named(&self, name: &str) -> bool {
        self.stage == name || self.behaviour.names.iter().any(|own| own == name)
    }

    /// Whether its rows must reach the server after the earlier rows of `other`, as for a foreign key or a trigger.
    fn follows(&self, other: &Self) -> bool {
        let is_keyed = self.keyed.is_some() || other.keyed.is_some();
        self.behaviour.follows(&other.behaviour)
            || (is_keyed && self.behaviour.interacts_with(&other.behaviour))
            || (self.table == other.table && self.behaviour.numbers_rows)
            // Runs in one staging table are identified by ranges of row numbers, so they must not interleave.
            || (!self.stage.is_empty() && self.stage == other.stage)
    }
}

#[derive(Debug, Clone)]
pub(super) struct Targets {
    pub(super) tables: Vec<Target>,
    pub(super) order: Dependencies,
    pub(super) fingerprint: Fingerprint, // Changes when one of the tables is altered.
}

impl Targets {
    /// Finds every table, and creates the staging tables for [`Staging::Ledger`].
    pub(super) async fn find(session: &Session, settings: &Settings, tables: &[Table]) -> Result<Self, SinkError> {
        // Read first, so that a change during the rest is noticed later.
        let fingerprint = Fingerprint::read(session, settings).await.map_err(Failure::into_determinate)?;
        let mut targets = Self { tables: Vec::new(), order: Dependencies::default(), fingerprint };
        targets.extend(session, settings, tables).await?;
        Ok(targets)
    }

    /// Adds the tables that were appended to the list since the last call.
    pub(super) fn extend<'a>(
        &'a mut self,
        session: &'a Session,
        settings: &'a Settings,
        tables: &'a [Table],
    ) -> BoxFuture<'a, Result<(), SinkError>> {
        Box::pin(async move {
            for (index, table) in tables.iter().enumerate().skip(self.tables.len()) {
                let found = find(session, table).await?;
                if table.is_keyed() {
                    keyed::check_hazards(session, settings, table, table.mode.events()).await?;
                }
                fitness::check(session, table, settings.staging).await?;
                let needs_stage = settings.staging == Staging::Ledger && !table.columns.is_empty();
                let stage = if needs_stage { ensure_stage(session, settings, &found).await? } else { String::new() };
                let name = found.table;
                let behaviour = Behaviour::read(session, table).await.map_err(Failure::into_determinate)?;
                let keyed = if table.is_keyed() {
                    Some(Keyed::plan(session, settings, table, &name, &behaviour).await?)
                } else {
                    None
                };
                // Dead letters may join the output's direct commit.
                let may_insert = settings.is_direct || !settings.guards_tables;
                let insert = if may_insert && keyed.is_none() && !behaviour.has_insert_rules {
                    plan_insert(table, &name, &Column::read_all(session, table).await?)
                } else {
                    None
                };
                let columns = table.column_list();
                let filled = table.columns().to_vec();
                self.tables.push(Target { index, table: name, columns, filled, stage, behaviour, keyed, insert });
            }
            self.order = Dependencies::new(&self.tables, Target::follows);
            Ok(())
        })
    }

    pub(super) fn missing(&self, index: usize) -> SinkError {
        no_such_table(index, self.tables.len())
    }

    pub(super) fn get(&self, index: usize) -> Result<&Target, SinkError> {
        self.tables.get(index).ok_or_else(|| self.missing(index))
    }

    /// The tables of deleted keys that the targets do without until another writer creates them.
    pub(super) fn awaited(&self) -> Vec<&str> {
        self.tables.iter().filter_map(|target| target.keyed.as_ref()?.awaited.as_deref()).collect()
    }

    /// Whether an `awaited` table exists by now, so that the planned statements would ignore another writer's deletes.
    pub(super) async fn misses_deletes(&self, session: &Session, settings: &Settings) -> Result<bool, Failure> {
        let awaited = self.awaited();
        Ok(!awaited.is_empty() && keyed::deleted::any_exists_at_commit(session, settings, &awaited).await?)
    }

    /// The OIDs of the keyed tables, sorted so that all writers lock them in the same order.
    pub(super) fn keyed_tables(&self) -> Vec<Oid> {
        let keyed = self.tables.iter().filter(|target| target.keyed.is_some());
        let tables: BTreeSet<Oid> = keyed.filter_map(|target| target.behaviour.family.first().copied()).collect();
        tables.into_iter().collect()
    }

    /// Whether all rows can be validated by a [COPY filter](Behaviour::screen).
    pub(super) fn can_screen(&self) -> bool {
        // A target without columns stands for a table whose records have not been seen yet.
        let mut written = self.tables.iter().filter(|target| !target.filled.is_empty() || target.keyed.is_some());
        written.all(|target| target.keyed.is_none() && target.behaviour.screen().is_some())
    }
}

fn plan_insert(table: &Table, name: &str, columns: &[Column]) -> Option<String> {
    let cast_type = |name: &String| {
        let column = columns.iter().find(|column| column.name == *name)?;
        column.casts_like_copy.then_some(column.cast_type.as_str())
    };
    let types: Vec<_> = table.columns.iter().map(cast_type).collect::<Option<_>>()?;
    Some(keyed::insert(table, name, &keyed::values(0..types.len()), &keyed::batch(types)))
}

pub(super) fn no_such_table(index: usize, count: usize) -> SinkError {
    SinkError::unusable(format!("PgRecord::table returned {index}, but the sink has {count} tables, numbered from 0"))
}
