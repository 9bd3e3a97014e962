//! Turns a failed write to the target into the error that leads to its repair. `table_writer` calls this.
//!
//! The error is temporary if the job can repair the table by copying it again. Otherwise it stops the job, with the
//! statements that an operator must run.

use std::{collections::BTreeMap, sync::Arc};

use ratified_runtime::SinkError;
use tokio_postgres::error::{DbError, SqlState};

use super::{
    migrate::{Migrator, operator_error},
    reconcile::{Changes, Need, Step},
    settings::{connect_separately, source_error},
};
use crate::{
    cdc::{
        TableSchema,
        migration::{Migration, Scope},
    },
    database::{Failure, identifier, qualified},
};

const COPY_COMMAND: &str = "use pg-mirror's copy command or MirrorSink::copy_again";
/// The statement that drops constraint or unique index `$2` of table `$1`, in the parent if it is inherited.
const DROP_CONSTRAINT: &str = "WITH index AS (SELECT coalesce(pg_partition_root(indexrelid)::oid, indexrelid) AS oid \
    FROM pg_index JOIN pg_class ON oid = indexrelid WHERE indrelid = to_regclass($1) AND relname = $2) SELECT \
    format('ALTER TABLE %s DROP CONSTRAINT %I', conrelid::regclass, conname) FROM pg_constraint WHERE contype <> 'f' \
    AND conindid IN (TABLE index) OR contype = 'c' AND conname = $2 AND coninhcount = 0 AND conrelid IN (SELECT \
    pg_partition_ancestors(to_regclass($1))) UNION ALL SELECT format('DROP INDEX %s', oid::regclass) FROM index LIMIT \
    1";
/// The statement that drops the own or inherited primary key of table `$1`, if that has column `$2`.
const DROP_KEY: &str = "SELECT format('ALTER TABLE %s DROP CONSTRAINT %I; ', conrelid::regclass, conname) FROM \
    pg_constraint JOIN pg_attribute ON attrelid = conrelid AND attnum = ANY (conkey) WHERE contype = 'p' AND \
    conparentid = 0 AND attname = $2 AND conrelid IN (SELECT to_regclass($1) UNION SELECT \
    pg_partition_ancestors(to_regclass($1)))";
/// The highest table above partition `$1` in which column `$2` is NOT NULL. Only that table can drop the constraint.
const NOT_NULL_PARENT: &str = "SELECT relid::text FROM pg_partition_ancestors(to_regclass($1)) WITH ORDINALITY AS \
    above (relid, height) JOIN pg_attribute ON attrelid = relid WHERE height > 1 AND attname = $2 AND attnotnull ORDER \
    BY height DESC LIMIT 1";

/// Whether the failed commit replaces the whole table, so that its rows come from a snapshot and not from the stream.
fn is_copied(version: &TableSchema) -> bool {
    version.migration.as_ref().is_some_and(|migration| migration.replaced.get(&version.oid) == Some(&Scope::Whole))
}

fn name_and_columns(table: &TableSchema) -> (String, Vec<(&str, &str)>) {
    (table.to_string(), table.columns.iter().map(|column| (&*column.name, &*column.type_name)).collect())
}

impl Migrator {
    /// Finds out why a target table did not fit, although no migration is pending that the job knows of.
    pub(super) async fn explain_mismatch(&self, version: &TableSchema, mismatch: String) -> SinkError {
        let (migration, mut changes) = match self.plan_against_source().await {
            Ok(planned) => planned,
            Err(error) => return error,
        };
        let now = migration.current.table(version.oid).map(|table| TableSchema::of(table, &migration.current));
        // DDL has run since this change was read. The job retries from its last commit, and then finds the migration.
        if now.is_none_or(|now| name_and_columns(&now) != name_and_columns(version)) {
            return SinkError::determinate(format!("{mismatch}; the source's table has just been altered"));
        }
        // The job may not fix the target, so the error lists statements for an operator, optional ones included.
        // Those can invalidate rows, so stored requests make the job copy such tables after the restart.
        if let Err(error) = self.require_allowed(&changes.steps, &migration) {
            changes.include_optional();
            return self.notes.request_copies(&changes.copies).await.map_or_else(source_error, |()| error);
        }
        changes.copies.insert(version.oid, mismatch);
        self.copy_and_retry(&changes.copies).await
    }

    /// How the target's committed schema differs from the source's present one.
    async fn plan_against_source(&self) -> Result<(Migration, Changes), SinkError> {
        let current = Arc::new(self.mirrored.catalog().await?);
        let migration = Migration { previous: current.clone(), current, ..Migration::default() };
        let changes = self.plan(&connect_separately(&self.settings).await?, &migration).await?;
        Ok((migration, changes))
    }

    pub(super) async fn explain_rejection(&self, version: &TableSchema, failure: Failure) -> SinkError {
        // Class 22 is invalid data, and class 23 a violated constraint.
        let is_about_rows = |error: &&DbError| ["22", "23"].iter().any(|class| error.code().code().starts_with(class));
        let Some(error) = failure.db_error().filter(is_about_rows) else { return failure.into() };
        let reason = format!("the target rejects a row of table {version}: {failure}");
        self.remedy(version, error, &reason).await.unwrap_or_else(|error| error)
    }

    /// `Ok` is the error that explains the rejection, and `Err` one that came up first.
    async fn remedy(&self, version: &TableSchema, error: &DbError, reason: &str) -> Result<SinkError, SinkError> {
        let mut copies = self.require_optional_steps(version, reason).await?;
        let is_duplicate = *error.code() == SqlState::UNIQUE_VIOLATION;
        // A migration gives the target the source's present keys, NOT NULLs, types and partitions. Changes from before
        // the DDL may not fit those, such as a duplicate that was deleted before a key was added. All but the key fail
        // without a constraint name. The job adds no CHECK to a table, so that is the operator's.
        let may_predate_ddl = version.migration.is_some() && (is_duplicate || error.constraint().is_none());
        // A copy skips those old changes. A second copy helps only if a type has changed.
        let copy_may_help = may_predate_ddl && !is_copied(version);
        match self.drop_constraint_sql(version, error).await? {
            Some(sql) if !copy_may_help => {
                let hint = format!("If something else has written to the table, {COPY_COMMAND}. ");
                let step = Step::new(Need::Operator, sql, String::new());
                Ok(operator_error(vec![reason], if is_duplicate { &hint } else { "" }, &[&step]))
            }
            None if is_copied(version) && !self.has_newer_types(version).await? => Ok(SinkError::unusable(format!(
                "{reason}. Alter the target so that it takes the row, and restart the job"
            ))),
            // The row may predate the DDL, or there is no constraint to drop, as for an invalid value.
            _ => {
                copies.insert(version.oid, reason.to_owned());
                Ok(self.copy_and_retry(&copies).await)
            }
        }
    }

    /// Whether a type has changed since the copy's snapshot. A query in an old snapshot still prints values with the
    /// type's present definition, so a copied row can have a renamed enum label that the target lacks.
    async fn has_newer_types(&self, version: &TableSchema) -> Result<bool, SinkError> {
        let Some(migration) = &version.migration else { return Ok(false) };
        Ok(self.mirrored.catalog().await?.types != migration.current.types)
    }

    /// Without `follow_schema`, the job skips `Need::Optional` statements, such as one that adds a partition. If it has
    /// skipped any, they may explain the rejected row: this requests the copies that they need, and fails with the
    /// statements for an operator. Otherwise it returns the tables to copy, as reasons by source OID.
    async fn require_optional_steps(
        &self,
        version: &TableSchema,
        reason: &str,
    ) -> Result<BTreeMap<u32, String>, SinkError> {
        // The failed transaction is rolled back, so its migration is still to be done.
        let mut changes = match &version.migration {
            Some(migration) => self.plan(&connect_separately(&self.settings).await?, migration).await?,
            None => self.plan_against_source().await?.1,
        };
        changes.include_optional();
        if self.mirrored.policy.follows_schema || changes.steps.iter().all(|step| step.need != Need::Optional) {
            return Ok(changes.copies);
        }
        self.notes.request_copies(&changes.copies).await.map_err(source_error)?;
        let is_shown = |step: &&Step| matches!(step.need, Need::Optional | Need::FollowSchema | Need::AddColumns);
        let steps: Vec<_> = changes.steps.iter().filter(is_shown).collect();
        let reasons = [reason].into_iter().chain(steps.iter().map(|step| step.reason.as_str())).collect();
        Err(operator_error(reasons, "Set follow_schema(true) (--follow-schema) to let the job do this. ", &steps))
    }

    async fn drop_constraint_sql(&self, version: &TableSchema, error: &DbError) -> Result<Option<String>, SinkError> {
        let find = async |sql: &str, table: &str, name: &str| {
            let row =
                connect_separately(&self.settings).await?.query_opt("find a constraint", sql, &[&table, &name]).await?;
            Ok::<_, SinkError>(row.and_then(|row| row.try_get::<_, String>(0).ok()))
        };
        let named = |name: Option<&str>| name.map(|name| qualified(error.schema(), name));
        Ok(match (named(error.table()), named(error.datatype()), error.constraint(), error.column()) {
            (None, Some(domain), Some(name), _) => {
                Some(format!("ALTER DOMAIN {domain} DROP CONSTRAINT {}", identifier(name)))
            }
            (None, Some(domain), ..) => Some(format!("ALTER DOMAIN {domain} DROP NOT NULL")),
            (Some(table), _, Some(name), _) => {
                let plain = || format!("ALTER TABLE {table} DROP CONSTRAINT {}", identifier(name));
                Some(find(DROP_CONSTRAINT, &table, name).await?.unwrap_or_else(plain))
            }
            (.., Some(column)) => {
                let table = qualified(Some(&version.schema), &version.name);
                let key = find(DROP_KEY, &table, column).await?.unwrap_or_default();
                let table = find(NOT_NULL_PARENT, &table, column).await?.unwrap_or(table);
                Some(format!("{key}ALTER TABLE {table} ALTER COLUMN {} DROP NOT NULL", identifier(column)))
            }
            _ => None,
        })
    }

    pub(super) async fn explain_missing_rows(&self, version: &TableSchema, found: u64, expected: u64) -> SinkError {
        let reason = format!(
            "the target has only {found} of {expected} rows of table {version} that the source updated or deleted"
        );
        // During a migration, DDL in the source may explain the missing rows, and a copy repairs that.
        if version.migration.is_some() {
            return self.copy_and_retry(&BTreeMap::from([(version.oid, reason)])).await;
        }
        SinkError::unusable(format!(
            "{reason}, so it was changed outside this job. To copy the table again, {COPY_COMMAND}, and restart the \
             job. Then verify the other tables"
        ))
    }
}
