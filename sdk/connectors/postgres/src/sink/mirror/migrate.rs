//! Runs a migration in the target, or tells the operator what to run.

use std::{collections::BTreeMap, sync::Arc};

use ratified_runtime::{Cause, SinkError};
use tokio_postgres::error::SqlState;

use super::{
    Notes,
    model::Model,
    reconcile::{Changes, Need, Step, reconcile},
    settings::{Mirrored, Policy, connect_aside, source_error},
};
use crate::{
    cdc::{
        catalog::Catalog,
        migration::{Migration, Scope},
    },
    database::{Failure, Session},
    sink::config::Settings,
};

/// An error names at most this many differences. Its statements are always complete.
const MAX_REASONS: usize = 10;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Run,
    Skip,
    Stop,
}

impl Policy {
    /// `need` is the option that allows a step. `migration.token` is set while removed tables await `accept`.
    fn verdict(&self, need: Need, migration: &Migration) -> Verdict {
        let passes_removal = self.follows_schema || self.follows_drops || migration.token.is_none();
        match need {
            Need::Nothing => Verdict::Run,
            Need::AddColumns if self.adds_columns => Verdict::Run,
            Need::AddColumns | Need::FollowSchema | Need::Optional if self.follows_schema => Verdict::Run,
            Need::FollowDrops | Need::OptionalDrop | Need::Removal(true) if self.follows_drops => Verdict::Run,
            Need::Optional | Need::OptionalDrop => Verdict::Skip,
            Need::Removal(_) if passes_removal => Verdict::Skip,
            _ => Verdict::Stop,
        }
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

    pub(super) async fn plan(&self, session: &Session, migration: &Migration) -> Result<Changes, SinkError> {
        let doing = "read the target's catalog";
        let policy = &self.mirrored.policy;
        let tables = migration.previous.tables.iter().chain(&migration.current.tables);
        let (schemas, names): (Vec<_>, Vec<_>) = tables.map(|table| table.key()).unzip();
        let types: Vec<_> =
            migration.previous.types.iter().chain(&migration.current.types).map(|kind| &kind.name).collect();
        let needed: Vec<_> =
            migration.current.tables.iter().flat_map(|table| &table.prerequisites).map(|needed| &needed.name).collect();
        let row = session.query_one(doing, include_str!("model.sql"), &[&schemas, &names, &types, &needed]).await?;
        let json = row.try_get(0).map_err(|error| Failure::new(doing, error))?;
        let model: Model = serde_json::from_str(json).map_err(|error| Failure::permanent(doing, error.to_string()))?;
        let mut changes = reconcile(migration, &model, policy);
        if policy.follows_schema {
            changes.include_optional();
        }
        for step in changes.steps.iter_mut().filter(|step| policy.verdict(step.need, migration) != Verdict::Skip) {
            // A guard that finds a row shows that the step would discard data.
            if let Some(guard) = &step.guard
                && session.query_opt("look for rows in the target", guard, &[]).await.map_err(without_access)?.is_some()
            {
                step.need = if migration.is_first { Need::Operator } else { Need::FollowDrops };
            }
        }
        Ok(changes)
    }

    /// Checks before the first snapshot that the target has the tables or may get them. Returns whether it has all.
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

    pub(super) fn require_allowed(&self, steps: &[Step], migration: &Migration) -> Result<(), SinkError> {
        let policy = &self.mirrored.policy;
        let with = |verdict| steps.iter().filter(move |step| policy.verdict(step.need, migration) == verdict);
        let stops: Vec<_> = with(Verdict::Stop).collect();
        let blocked: Vec<_> =
            with(Verdict::Run).chain(with(Verdict::Stop)).filter(|step| !step.obstacles.is_empty()).collect();
        if stops.is_empty() && blocked.is_empty() {
            return Ok(());
        }
        let has = |is_wanted: fn(Need) -> bool| stops.iter().any(|step| is_wanted(step.need));
        let mut options = Vec::new();
        if has(|need| matches!(need, Need::AddColumns | Need::FollowSchema | Need::Removal(_))) {
            options.push("follow_schema(true) (--follow-schema)");
        }
        if has(|need| need == Need::FollowDrops) {
            options.push("follow_drops(true) (--follow-drops)");
        }
        let mut remedy = if !blocked.is_empty() {
            "Views, triggers or policies of the target are in the way; the statements drop them, so recreate them \
             afterwards. "
                .to_owned()
        } else if has(|need| need == Need::Operator) {
            String::new()
        } else {
            format!("Set {} to let the job do this. ", options.join(" and "))
        };
        if let Some(token) = migration.token.as_ref().filter(|_| has(|need| matches!(need, Need::Removal(_)))) {
            remedy +=
                &format!("To keep removed tables, use `accept` or resume with accept({token:?}) (--accept {token}). ");
        }
        let is_shown = |step: &&Step| match step.need {
            Need::Nothing => false,
            Need::Removal(_) | Need::OptionalDrop => policy.verdict(step.need, migration) != Verdict::Skip,
            _ => true,
        };
        let reasons = stops.iter().chain(&blocked).map(|step| step.reason.as_str()).collect();
        Err(stop(reasons, &remedy, &steps.iter().filter(is_shown).collect::<Vec<_>>()))
    }

    /// Alters the target in the open transaction, and returns the new names of renamed tables. `is_altered` records
    /// whether that transaction has altered a type, which another connection cannot see. This call updates it.
    pub(super) async fn apply(
        &self,
        session: &Session,
        migration: &Migration,
        is_altered: &mut bool,
    ) -> Result<Vec<String>, SinkError> {
        let mut changes = self.plan(session, migration).await?;
        if let Err(error) = self.require_allowed(&changes.steps, migration) {
            changes.include_optional();
            // The source may revert its change after the operator has followed it. The doubt must outlast that.
            for (&oid, scope) in &migration.replaced {
                if *scope == Scope::Whole && migration.previous.table(oid).is_some() {
                    changes.unproven.insert(oid, "the job stopped before it could copy the table".to_owned());
                }
            }
            self.notes.request_copies(&changes.unproven).await.map_err(source_error)?;
            return Err(error);
        } else if !changes.unproven.is_empty() {
            return Err(self.copy_and_retry(&changes.unproven).await);
        }
        let verdict = |step: &&Step| self.mirrored.policy.verdict(step.need, migration);
        let (separate, steps): (Vec<_>, Vec<_>) =
            changes.steps.iter().filter(|step| verdict(step) == Verdict::Run).partition(|step| step.is_separate);
        // Separate steps commit first, on another connection, and stay if the job's transaction fails.
        if !separate.is_empty() {
            if *is_altered {
                let reason = "a type changed twice within one commit; the job resumes with both changes";
                return Err(SinkError::determinate(reason));
            }
            run(&connect_aside(&self.settings).await?, &separate).await?;
        }
        *is_altered |= steps.iter().any(|step| step.sql.starts_with("ALTER TYPE"));
        run(session, &steps).await?;
        for step in changes.steps.iter().filter(|step| verdict(step) == Verdict::Skip) {
            if matches!(step.need, Need::Removal(_)) && step.sql.starts_with("DROP TABLE") {
                tracing::warn!(reason = step.reason, "the target keeps a table that is no longer mirrored");
            }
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
}

fn without_access(failure: Failure) -> SinkError {
    if !failure.is(&SqlState::INSUFFICIENT_PRIVILEGE) {
        return failure.into();
    }
    SinkError::unusable(format!("{failure}; grant the job's role SELECT, INSERT, UPDATE and DELETE on the table"))
}

async fn run(session: &Session, steps: &[&Step]) -> Result<(), SinkError> {
    for step in steps {
        tracing::info!(statement = step.sql, "changing the target");
        let Err(failure) = session.run(&step.sql, &step.sql).await else { continue };
        if failure.certainty().is_some() {
            return Err(failure.into());
        }
        let reason = format!("the job cannot change the target: {failure}");
        if !failure.is(&SqlState::INSUFFICIENT_PRIVILEGE) {
            return Err(SinkError::unusable(format!("{reason}. Remove that cause in the target, and restart the job")));
        }
        let shown: Vec<_> = steps.iter().copied().filter(|other| other.need != Need::Nothing).collect();
        return Err(stop(vec![&reason], "The job's role must own the tables and types that it alters. ", &shown));
    }
    Ok(())
}

/// An error that ends with the statements for an operator.
pub(super) fn stop(mut reasons: Vec<&str>, remedy: &str, steps: &[&Step]) -> SinkError {
    reasons.dedup();
    let omitted = reasons.len().saturating_sub(MAX_REASONS);
    let more = if omitted > 0 { format!("; and {omitted} more") } else { String::new() };
    reasons.truncate(MAX_REASONS);
    let script = |is_separate: bool| -> String {
        let steps = steps.iter().filter(|step| step.is_separate == is_separate);
        steps.flat_map(|step| step.obstacles.iter().chain([&step.sql])).map(|sql| format!(" {sql};")).collect()
    };
    let first = script(true);
    let mut rest = script(false);
    if steps.iter().any(|step| step.sql.starts_with("DELETE")) {
        // Foreign keys must not pass the deletion on to other tables.
        rest.insert_str(0, " SET LOCAL session_replication_role = replica;");
    }
    if rest.matches(';').count() > 1 {
        rest = format!(" BEGIN;{rest} COMMIT;");
    }
    let run = if steps.is_empty() { "" } else { "To fix it by hand, run this in the target and restart the job:" };
    let cause = Cause::new(format!("{}{more}. {remedy}{run}", reasons.join("; ")));
    SinkError::unusable(cause.with_instructions(format!("{first}{rest}")))
}
