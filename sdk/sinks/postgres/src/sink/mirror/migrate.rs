//! Runs a migration in the target, or tells the operator what to run.

use std::{collections::BTreeMap, sync::Arc};

use ratified_runtime::SinkError;
use tokio_postgres::error::SqlState;

use super::{
    Mirrored, Notes, connect_aside,
    model::Model,
    reconcile::{Changes, Need, Step, reconcile},
    source_error,
};
use crate::{
    cdc::{
        TableSchema,
        catalog::Catalog,
        migration::{Migration, Scope},
    },
    database::{Failure, Session, identifier, qualified},
    sink::config::Settings,
};

/// An error names at most this many differences. Its statements are always complete.
const MAX_REASONS: usize = 10;
const COPY_COMMAND: &str = "use pg-mirror's copy command or MirrorSink::copy_again";

#[derive(Debug, Clone, Default)]
pub(super) struct Policy {
    pub(super) adds_columns: bool,
    pub(super) follows_schema: bool,
    pub(super) follows_drops: bool,
    pub(super) extra_columns: Vec<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Run,
    Skip,
    Stop,
}

impl Policy {
    fn verdict(&self, need: Need, migration: &Migration) -> Verdict {
        let (is_allowed, otherwise) = match need {
            Need::Nothing => (true, Verdict::Stop),
            Need::AddColumns => (self.adds_columns || self.follows_schema, Verdict::Stop),
            Need::FollowSchema => (self.follows_schema, Verdict::Stop),
            Need::Optional => (self.follows_schema, Verdict::Skip),
            Need::FollowDrops => (self.follows_drops, Verdict::Stop),
            Need::OptionalDrop => (self.follows_drops, Verdict::Skip),
            Need::Removal(is_dropped) if self.follows_schema || self.follows_drops || migration.token.is_none() => {
                (is_dropped && self.follows_drops, Verdict::Skip)
            }
            Need::Removal(_) | Need::Operator => (false, Verdict::Stop),
        };
        if is_allowed { Verdict::Run } else { otherwise }
    }
}

pub(super) struct Migrator {
    pub(super) settings: Arc<Settings>,
    pub(super) mirrored: Mirrored,
    pub(super) notes: Notes,
}

impl Migrator {
    pub(super) fn new(settings: Arc<Settings>, mirrored: &Mirrored) -> Self {
        Self { notes: Notes::new(settings.clone(), mirrored), settings, mirrored: mirrored.clone() }
    }

    async fn plan(&self, session: &Session, migration: &Migration) -> Result<Changes, SinkError> {
        let (doing, policy) = ("read the target's catalog", &self.mirrored.policy);
        let tables = migration.previous.tables.iter().chain(&migration.current.tables);
        let (schemas, names): (Vec<_>, Vec<_>) = tables.map(|table| table.key()).unzip();
        let types: Vec<_> = migration.current.types.iter().map(|kind| &kind.name).collect();
        let row = session.query_one(doing, include_str!("model.sql"), &[&schemas, &names, &types]).await?;
        let json = row.try_get(0).map_err(|error| Failure::new(doing, error))?;
        let model: Model = serde_json::from_str(json).map_err(|error| Failure::permanent(doing, error.to_string()))?;
        let mut changes = reconcile(migration, &model, &policy.extra_columns);
        for step in changes.steps.iter_mut().filter(|step| policy.verdict(step.need, migration) != Verdict::Skip) {
            if let Some(guard) = &step.guard
                && session.query_opt("look for rows in the target", guard, &[]).await?.is_some()
            {
                step.need = if migration.is_first { Need::Operator } else { Need::FollowDrops };
            }
        }
        Ok(changes)
    }

    /// Checks before the first snapshot that the target has the tables, or may get them. Returns whether it is complete.
    pub(super) async fn check_start(&self, session: &Session, current: Arc<Catalog>) -> Result<bool, SinkError> {
        let replaced = current.published().map(|table| (table.oid, Scope::Whole)).collect();
        let migration = Migration { current, is_first: true, replaced, ..Migration::default() };
        let mut changes = self.plan(session, &migration).await?;
        // Only the snapshot needs empty tables. The job may already be past it.
        changes.steps.retain(|step| step.guard.is_none());
        self.require_allowed(&changes.steps, &migration)?;
        let verdict = |step: &Step| self.mirrored.policy.verdict(step.need, &migration);
        Ok(changes.steps.iter().all(|step| step.need == Need::Nothing || verdict(step) == Verdict::Skip))
    }

    fn require_allowed(&self, steps: &[Step], migration: &Migration) -> Result<(), SinkError> {
        let policy = &self.mirrored.policy;
        let stops: Vec<_> = steps.iter().filter(|step| policy.verdict(step.need, migration) == Verdict::Stop).collect();
        if stops.is_empty() {
            return Ok(());
        }
        let has = |is_wanted: fn(Need) -> bool| stops.iter().any(|step| is_wanted(step.need));
        let mut options = Vec::new();
        if has(|need| matches!(need, Need::AddColumns | Need::FollowSchema | Need::Removal(_))) {
            options.push("follow_schema(true) (--follow-schema)");
        }
        options.extend(has(|need| need == Need::FollowDrops).then_some("follow_drops(true) (--follow-drops)"));
        let mut remedy = if has(|need| need == Need::Operator) {
            String::new()
        } else {
            format!("Set {} to let the job do this. ", options.join(" and "))
        };
        if let Some(token) = migration.token.as_ref().filter(|_| has(|need| matches!(need, Need::Removal(_)))) {
            remedy += &format!("To keep removed tables, use `accept` or resume with accept({token:?}). ");
        }
        let is_shown = |step: &&Step| match step.need {
            Need::Nothing | Need::OptionalDrop => false,
            Need::Removal(_) => policy.verdict(step.need, migration) != Verdict::Skip,
            _ => true,
        };
        Err(stop(&stops, &remedy, &steps.iter().filter(is_shown).collect::<Vec<_>>()))
    }

    /// Alters the target as part of the open transaction, and returns the new names of renamed tables.
    pub(super) async fn apply(&self, session: &Session, migration: &Migration) -> Result<Vec<String>, SinkError> {
        let mut changes = self.plan(session, migration).await?;
        if let Err(error) = self.require_allowed(&changes.steps, migration) {
            // The source may revert its change after the operator has followed it. The doubt must outlast that.
            let copied = migration
                .replaced
                .iter()
                .filter(|(oid, scope)| **scope == Scope::Whole && migration.previous.table(**oid).is_some());
            changes
                .unproven
                .extend(copied.map(|(oid, _)| (*oid, "the job stopped before it could copy the table".to_owned())));
            self.notes.request_copies(&changes.unproven).await.map_err(source_error)?;
            return Err(error);
        } else if !changes.unproven.is_empty() {
            return Err(self.copy_and_retry(&changes.unproven).await);
        }
        let verdict = |step: &&Step| self.mirrored.policy.verdict(step.need, migration);
        let (separate, steps): (Vec<_>, Vec<_>) =
            changes.steps.iter().filter(|step| verdict(step) == Verdict::Run).partition(|step| step.is_separate);
        if !separate.is_empty() {
            run(&connect_aside(&self.settings).await?, &separate).await?;
        }
        run(session, &steps).await?;
        for step in
            changes.steps.iter().filter(|step| matches!(step.need, Need::Removal(_)) && verdict(step) == Verdict::Skip)
        {
            tracing::warn!(reason = step.reason, "the target keeps a table that is no longer mirrored");
        }
        self.notes.record(session, migration).await?;
        Ok(changes.renamed)
    }

    /// Makes the job start again from its last commit, with a copy of these tables.
    pub(super) async fn copy_and_retry(&self, reasons: &BTreeMap<u32, String>) -> SinkError {
        if let Err(error) = self.notes.request_copies(reasons).await {
            return source_error(error);
        }
        let reason = reasons.values().next().map_or("", String::as_str);
        SinkError::determinate(format!("{reason}; the job copies the affected tables when it resumes"))
    }

    /// Finds out why a target table did not fit, although no migration is pending that the job knows of.
    pub(super) async fn explain_mismatch(&self, version: &TableSchema, mismatch: String) -> SinkError {
        let explained = async {
            let (migration, mut changes) = self.drift().await?;
            let now = migration.current.table(version.oid).map(|table| TableSchema::of(table, &migration.current));
            let shape = |table: &TableSchema| {
                (
                    table.to_string(),
                    table
                        .columns
                        .iter()
                        .map(|column| (column.name.clone(), column.type_name.clone()))
                        .collect::<Vec<_>>(),
                )
            };
            if now.is_none_or(|now| shape(&now) != shape(version)) {
                return Err(SinkError::determinate(format!("{mismatch}; the source's table has just been altered")));
            } else if let Err(error) = self.require_allowed(&changes.steps, &migration) {
                self.notes.request_copies(&changes.unproven).await.map_err(source_error)?;
                return Err(error);
            }
            changes.unproven.insert(version.oid, mismatch.clone());
            Ok(self.copy_and_retry(&changes.unproven).await)
        };
        explained.await.unwrap_or_else(|error| error)
    }

    /// How the target's committed schema differs from the source's present one.
    async fn drift(&self) -> Result<(Migration, Changes), SinkError> {
        let current = Arc::new(self.mirrored.publication.catalog().await.map_err(source_error)?);
        let migration = Migration { previous: current.clone(), current, ..Migration::default() };
        let changes = self.plan(&connect_aside(&self.settings).await?, &migration).await?;
        Ok((migration, changes))
    }

    /// Gives the remedy for rows that the target has rejected.
    pub(super) async fn explain_rejection(&self, version: &TableSchema, failure: Failure) -> SinkError {
        let is_about_rows = |error: &&tokio_postgres::error::DbError| {
            ["22", "23"].iter().any(|class| error.code().code().starts_with(class))
        };
        let Some(error) = failure.db_error().filter(is_about_rows) else { return failure.into() };
        let table = error.table().map(|table| qualified(error.schema(), table));
        let is_duplicate = failure.is(&SqlState::UNIQUE_VIOLATION);
        if version
            .migration
            .as_ref()
            .is_some_and(|migration| migration.replaced.get(&version.oid) != Some(&Scope::Whole))
            && (is_duplicate || (error.constraint().is_none() && self.mirrored.policy.follows_schema))
        {
            return self.copy_and_retry(&BTreeMap::from([(version.oid, failure.to_string())])).await;
        }
        let sql = match (table, error.constraint().map(identifier), error.column(), error.datatype()) {
            (None, Some(name), _, Some(domain)) => {
                format!("ALTER DOMAIN {} DROP CONSTRAINT {name}", qualified(error.schema(), domain))
            }
            (None, None, _, Some(domain)) if failure.is(&SqlState::NOT_NULL_VIOLATION) => {
                format!("ALTER DOMAIN {} DROP NOT NULL", qualified(error.schema(), domain))
            }
            (Some(table), Some(name), ..) => {
                match self.rule_to_drop(&table, &name, error.constraint().unwrap_or_default()).await {
                    Ok(sql) => sql,
                    Err(error) => return error,
                }
            }
            (_, None, Some(column), _) => format!(
                "ALTER TABLE {} ALTER COLUMN {} DROP NOT NULL",
                qualified(Some(&version.schema), &version.name),
                identifier(column)
            ),
            _ => return self.explain_drift(version, &failure).await,
        };
        let foreign = if is_duplicate {
            format!("If something else has written to the table, {COPY_COMMAND}. ")
        } else {
            String::new()
        };
        let step = Step {
            sql,
            need: Need::Operator,
            reason: format!("the target rejects a row of table {version}: {failure}"),
            guard: None,
            is_separate: false,
        };
        stop(&[&step], &foreign, &[&step])
    }

    /// The statement that removes a constraint or unique index, or the one of a parent from which it comes.
    async fn rule_to_drop(&self, table: &str, quoted: &str, name: &str) -> Result<String, SinkError> {
        let sql = "WITH index AS (SELECT coalesce(pg_partition_root(indexrelid)::oid, indexrelid) AS oid FROM pg_index \
               JOIN pg_class ON oid = indexrelid WHERE indrelid = to_regclass($1) AND relname = $2) \
             SELECT format('ALTER TABLE %s DROP CONSTRAINT %I', conrelid::regclass, conname) FROM pg_constraint \
             WHERE contype <> 'f' AND conindid IN (TABLE index) \
               OR contype = 'c' AND conname = $2 AND coninhcount = 0 AND conrelid IN (SELECT pg_partition_ancestors(to_regclass($1))) \
             UNION ALL SELECT format('DROP INDEX %s', oid::regclass) FROM index LIMIT 1";
        let row = connect_aside(&self.settings).await?.query_opt("find a constraint", sql, &[&table, &name]).await?;
        Ok(row
            .and_then(|row| row.try_get(0).ok())
            .unwrap_or_else(|| format!("ALTER TABLE {table} DROP CONSTRAINT {quoted}")))
    }

    /// A missing partition or enum value stops the job only when a row needs it.
    async fn explain_drift(&self, version: &TableSchema, failure: &Failure) -> SinkError {
        let explained = async {
            // The failed transaction is rolled back, so its migration is still to be done.
            let changes = match &version.migration {
                Some(migration) => self.plan(&connect_aside(&self.settings).await?, migration).await?,
                None => self.drift().await?.1,
            };
            let steps: Vec<_> = changes
                .steps
                .iter()
                .filter(|step| matches!(step.need, Need::Optional | Need::FollowSchema | Need::AddColumns))
                .collect();
            let is_copied = version
                .migration
                .as_ref()
                .is_some_and(|migration| migration.replaced.get(&version.oid) == Some(&Scope::Whole));
            let mut unproven = changes.unproven.clone();
            if !self.mirrored.policy.follows_schema && steps.iter().any(|step| step.need == Need::Optional) {
                self.notes.request_copies(&unproven).await.map_err(source_error)?;
                let cause = Step {
                    reason: format!("the target rejects a row of table {version}: {failure}"),
                    ..steps.first().copied().cloned().ok_or_else(|| SinkError::unusable(failure.to_string()))?
                };
                let reasons: Vec<_> = [&cause].into_iter().chain(steps.iter().copied()).collect();
                return Err(stop(
                    &reasons,
                    "Set follow_schema(true) (--follow-schema) to let the job do this. ",
                    &steps,
                ));
            } else if is_copied {
                return Err(SinkError::unusable(format!(
                    "the target rejects a row of table {version}: {failure}. Alter the target so that it takes the row, and restart the job"
                )));
            }
            // The row may need a partition or an enum value that the source no longer has.
            unproven.insert(version.oid, failure.to_string());
            Ok(self.copy_and_retry(&unproven).await)
        };
        explained.await.unwrap_or_else(|error| error)
    }

    /// The error for updates or deletes of rows that the target lacks.
    pub(super) async fn explain_missing_rows(&self, version: &TableSchema, found: u64, expected: u64) -> SinkError {
        let reason = format!(
            "the target has only {found} of {expected} rows of table {version} that the source updated or deleted"
        );
        if version.migration.is_some() {
            return self.copy_and_retry(&BTreeMap::from([(version.oid, reason)])).await;
        }
        SinkError::unusable(format!(
            "{reason}, so it was changed outside this job. To copy the table again, {COPY_COMMAND}, and restart the job. Then \
             verify the other tables"
        ))
    }
}

async fn run(session: &Session, steps: &[&Step]) -> Result<(), SinkError> {
    for step in steps {
        tracing::info!(statement = step.sql, "changing the target");
        let Err(failure) = session.run(&step.sql, &step.sql).await else { continue };
        if failure.certainty().is_some() {
            return Err(failure.into());
        }
        let cause = Step { reason: format!("the job cannot change the target: {failure}"), ..(*step).clone() };
        let shown: Vec<_> = steps.iter().copied().filter(|other| other.need != Need::Nothing).collect();
        return Err(stop(
            &[&cause],
            "Remove the cause; the job's role must own the tables and types that it alters. ",
            &shown,
        ));
    }
    Ok(())
}

fn stop(causes: &[&Step], remedy: &str, steps: &[&Step]) -> SinkError {
    let mut reasons: Vec<_> = causes.iter().map(|step| step.reason.as_str()).collect();
    reasons.dedup();
    let more =
        reasons.len().checked_sub(MAX_REASONS + 1).map(|count| format!("; and {} more", count + 1)).unwrap_or_default();
    reasons.truncate(MAX_REASONS);
    let mut script: String = steps.iter().map(|step| format!(" {};", step.sql)).collect();
    if steps.iter().any(|step| step.sql.starts_with("DELETE")) {
        // Foreign keys must not pass the deletion on to other tables.
        script.insert_str(0, " SET session_replication_role = replica;");
    }
    let run = if script.is_empty() {
        String::new()
    } else {
        format!("To fix it by hand, run this in the target and restart the job:{script}")
    };
    SinkError::unusable(format!("{}{more}. {remedy}{run}", reasons.join("; ")))
}
