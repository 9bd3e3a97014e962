//! Applies a migration to the target, or stops the job with the statements that an operator must run.
//!
//! `reconcile` plans the steps. The mirror's options then decide for each whether the job runs it, skips it or stops.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use ratified_runtime::{Cause, SinkError};
use tokio_postgres::error::SqlState;

use super::{
    Notes,
    model::Model,
    reconcile::{Changes, Need, Step, reconcile},
    settings::{Mirrored, SchemaPolicy, connect_separately, source_error},
};
use crate::{
    cdc::{
        catalog::Catalog,
        migration::{Migration, Scope},
    },
    database::{Failure, Session, value_at},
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

impl SchemaPolicy {
    fn verdict(&self, need: Need, migration: &Migration) -> Verdict {
        let awaits_accept = migration.token.is_some(); // An operator has yet to accept the removal of tables.
        let may_keep_removed = self.follows_schema || self.follows_drops || !awaits_accept;
        match need {
            Need::Nothing => Verdict::Run, // The step is part of copying a table.
            Need::AddColumns if self.adds_columns => Verdict::Run,
            Need::AddColumns | Need::FollowSchema | Need::Optional if self.follows_schema => Verdict::Run,
            Need::FollowDrops | Need::OptionalDrop | Need::DroppedTable if self.follows_drops => Verdict::Run,
            Need::Optional | Need::OptionalDrop => Verdict::Skip, // No other step relies on these.
            Need::DroppedTable | Need::UnpublishedTable if may_keep_removed => Verdict::Skip,
            _ => Verdict::Stop, // The option is not set, or no option allows the step (`Need::Operator`).
        }
    }
}

/// What the open transaction has done to the target so far.
#[derive(Default)]
pub(super) struct Effects {
    /// Another connection cannot see those changes.
    has_altered_types: bool,
    /// The quoted names of the tables that have received rows, or got a new name.
    pub(super) filled_tables: BTreeSet<String>,
}

pub(super) struct Migrator {
    pub(super) settings: Arc<Settings>,
    pub(super) mirrored: Mirrored,
    pub(super) notes: Notes, // The mirror's records in the target: its history, and requests to copy tables.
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
        let json = value_at(&row, 0, doing)?;
        let model: Model = serde_json::from_str(json).map_err(|error| Failure::permanent(doing, error.to_string()))?;
        let mut changes = reconcile(migration, &model, policy);
        if policy.follows_schema {
            changes.include_optional(); // Adds the table copies that the optional steps make necessary.
        }
        for step in changes.steps.iter_mut().filter(|step| policy.verdict(step.need, migration) != Verdict::Skip) {
            let Some(guard) = &step.guard else { continue };
            // A guard that finds a row shows that the step would discard data.
            if session.query_opt("look for rows in the target", guard, &[]).await.map_err(suggest_grant)?.is_some() {
                step.need = if migration.is_first { Need::Operator } else { Need::FollowDrops };
            }
        }
        Ok(changes)
    }

    /// Checks before the first snapshot that the target has the tables or may get them. Returns the steps it needs.
    pub(super) async fn check_start(&self, session: &Session, current: Arc<Catalog>) -> Result<Vec<Step>, SinkError> {
        let replaced = current.published().map(|table| (table.oid, Scope::Whole)).collect(); // Rows to discard.
        let migration = Migration { current, is_first: true, replaced, ..Migration::default() };
        let mut changes = self.plan(session, &migration).await?;
        // Only the snapshot needs empty tables. The job may already be past it.
        changes.steps.retain(|step| step.guard.is_none());
        self.require_allowed(&changes.steps, &migration)?;
        let verdict = |step: &Step| self.mirrored.policy.verdict(step.need, &migration);
        changes.steps.retain(|step| step.need != Need::Nothing && verdict(step) != Verdict::Skip);
        Ok(changes.steps)
    }

    /// Fails with instructions for an operator if the options forbid a step, or if an object blocks one.
    pub(super) fn require_allowed(&self, steps: &[Step], migration: &Migration) -> Result<(), SinkError> {
        let policy = &self.mirrored.policy;
        let steps_to = |verdict| steps.iter().filter(move |step| policy.verdict(step.need, migration) == verdict);
        let stops: Vec<_> = steps_to(Verdict::Stop).collect();
        let blocked: Vec<_> =
            steps_to(Verdict::Run).chain(steps_to(Verdict::Stop)).filter(|step| !step.obstacles.is_empty()).collect();
        if stops.is_empty() && blocked.is_empty() {
            return Ok(());
        }
        let stops_for = |is_wanted: fn(Need) -> bool| stops.iter().any(|step| is_wanted(step.need));
        let mut options = Vec::new();
        if stops_for(|need| matches!(need, Need::AddColumns | Need::FollowSchema) || need.is_removal()) {
            options.push("follow_schema(true) (--follow-schema)");
        }
        if stops_for(|need| need == Need::FollowDrops) {
            options.push("follow_drops(true) (--follow-drops)");
        }
        let mut remedy = if !blocked.is_empty() {
            "Views, triggers or policies of the target are in the way; the statements drop them, so recreate them \
             afterwards. "
                .to_owned()
        } else if stops_for(|need| need == Need::Operator) {
            String::new()
        } else {
            format!("Set {} to let the job do this. ", options.join(" and "))
        };
        if let Some(token) = migration.token.as_ref().filter(|_| stops_for(Need::is_removal)) {
            remedy +=
                &format!("To keep removed tables, use `accept` or resume with accept({token:?}) (--accept {token}). ");
        }
        let is_shown = |step: &&Step| match step.need {
            Need::Nothing => false,
            need if need.is_removal() || need == Need::OptionalDrop => policy.verdict(need, migration) != Verdict::Skip,
            _ => true,
        };
        let reasons = stops.iter().chain(&blocked).map(|step| step.reason.as_str()).collect();
        Err(operator_error(reasons, &remedy, &steps.iter().filter(is_shown).collect::<Vec<_>>()))
    }

    /// Alters the target in the open transaction, and records the migration there.
    pub(super) async fn apply(
        &self,
        session: &Session,
        migration: &Migration,
        effects: &mut Effects,
    ) -> Result<(), SinkError> {
        let mut changes = self.plan(session, migration).await?;
        if let Err(error) = self.require_allowed(&changes.steps, migration) {
            changes.include_optional();
            // The copies are stored as requests, in case the source reverts a change that the operator has followed.
            for (&oid, scope) in &migration.replaced {
                if *scope == Scope::Whole && migration.previous.table(oid).is_some() {
                    changes.copies.insert(oid, "the job stopped before it could copy the table".to_owned());
                }
            }
            self.notes.request_copies(&changes.copies).await.map_err(source_error)?;
            return Err(error);
        } else if !changes.copies.is_empty() {
            return Err(self.copy_and_retry(&changes.copies).await);
        }
        let verdict = |step: &&Step| self.mirrored.policy.verdict(step.need, migration);
        let (separate, steps): (Vec<_>, Vec<_>) =
            changes.steps.iter().filter(|step| verdict(step) == Verdict::Run).partition(|step| step.is_separate);
        // Separate steps commit first, on another connection, and stay if the job's transaction fails.
        if !separate.is_empty() {
            if effects.has_altered_types {
                let reason = "a type changed twice within one commit; the job resumes with both changes";
                return Err(SinkError::determinate(reason));
            }
            run(&connect_separately(&self.settings).await?, &separate).await?;
        }
        effects.has_altered_types |= steps.iter().any(|step| step.sql.starts_with("ALTER TYPE"));
        run(session, &steps).await?;
        for step in changes.steps.iter().filter(|step| verdict(step) == Verdict::Skip) {
            if step.need.is_removal() && step.sql.starts_with("DROP TABLE") {
                tracing::warn!(reason = step.reason, "the target keeps a table that is no longer mirrored");
            }
        }
        self.notes.record(session, migration).await?;
        effects.filled_tables.extend(changes.renamed);
        Ok(())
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

fn suggest_grant(failure: Failure) -> SinkError {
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
            return Err(failure.into()); // Only a temporary failure has a certainty.
        }
        let reason = format!("the job cannot change the target: {failure}");
        if !failure.is(&SqlState::INSUFFICIENT_PRIVILEGE) {
            return Err(SinkError::unusable(format!("{reason}. Remove that cause in the target, and restart the job")));
        }
        let shown: Vec<_> = steps.iter().copied().filter(|other| other.need != Need::Nothing).collect();
        let remedy = "The job's role must own the tables and types that it alters. ";
        return Err(operator_error(vec![&reason], remedy, &shown));
    }
    Ok(())
}

/// Stops the job. The error ends with the steps as a script that an operator can paste.
pub(super) fn operator_error(mut reasons: Vec<&str>, remedy: &str, steps: &[&Step]) -> SinkError {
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
