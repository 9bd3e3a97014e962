//! Gets a command confirmed without holding a job that could run.
//!
//! 1. Preview the command. Beside a working owner, that is a dry run. Otherwise the command has the job while it plans.
//! 2. Release the job, and prompt for confirmation.
//! 3. Take the job, and plan again.
//! 4. Apply the plan if its effects are of the confirmed kind. Otherwise apply nothing.
//!
//! A job without copies that wait is stopped anyway, and `--yes` needs no person. These commands plan only once. That
//! is `Consent::Inline`. Step 1 is `Preview` as a dry run, and otherwise `Pending`. From step 3 on it is `Given`.

use std::{mem, sync::atomic::Ordering};

use super::{
    Command, CommandReport,
    consent::{Consent, is_covered},
    operator::Operator,
    part::Part,
};
use crate::{
    boxed::boxed,
    commit::{Inspection, Inspector},
    job::JobError,
    span::traced_blocking,
};

const HEALTHY: &str =
    "the job is running, and no input has stopped it. To search its next input anyway, `pause` it first";

impl Operator {
    pub(super) async fn change_with_consent(
        &mut self,
        command: &Command,
        mut parts: Vec<Part>,
    ) -> Result<(), JobError> {
        let options = &self.request.options;
        let waits_for_person = options.confirm.is_some() && !options.is_unattended && !options.is_dry_run;
        if *command == Command::Skip && boxed(self.is_healthy()).await? {
            self.report.notes.push(HEALTHY.to_owned());
            return Ok(());
        }
        if waits_for_person && self.copies.is_some() {
            // Only a rehearsal finds the input that `skip` passes, and it needs the job.
            let can_plan_beside = *command != Command::Skip && self.has_working_owner();
            self.consent = if can_plan_beside { Consent::Preview } else { Consent::Pending };
        }
        let mut inspector = boxed(Inspector::for_command(&self.job.sink_builder(None))).await?;
        loop {
            self.take_job(command).await?;
            boxed(self.change(command, &mut inspector, &mut parts)).await?;
            let has_plan = !self.report.changes.is_empty();
            self.consent = match self.consent {
                Consent::Preview | Consent::Pending if has_plan => {
                    self.release_job_and_sources(&mut parts).await;
                    if !self.is_confirmed().await {
                        return Ok(());
                    }
                    Consent::Given(mem::take(&mut self.effects))
                }
                // A preview cannot compare the job with its destination, which is what the other commands may resolve.
                Consent::Preview if !matches!(command, Command::Redrive(_)) => Consent::Pending,
                _ => return Ok(()),
            };
            self.report = CommandReport::default();
            self.effects.clear();
            parts = self.renewed(parts); // Keeps their sources, and forgets their inspections.
            self.read_copies_again().await?;
        }
    }

    /// A source can hold what a copy needs, such as a replication slot. Its cached pages may be old after the question.
    async fn release_job_and_sources(&mut self, parts: &mut [Part]) {
        for source in parts.iter_mut().filter_map(|part| part.source.as_mut()) {
            source.disconnect();
            source.clear_cache();
        }
        self.release_job().await;
    }

    /// Whether the command only plans, and must disturb no copy.
    pub(super) fn is_preview(&self) -> bool {
        self.request.options.is_dry_run || self.consent == Consent::Preview
    }

    /// Shows the preview, unless there is nothing to apply.
    pub(super) async fn is_confirmed(&self) -> bool {
        let options = &self.request.options;
        if self.report.changes.is_empty() || options.is_dry_run {
            return false;
        }
        let Some(confirm) = options.confirm.clone() else { return true };
        let preview = self.report.clone();
        self.request.is_at_prompt.store(!options.is_unattended, Ordering::Relaxed);
        let answer = tokio::task::spawn_blocking(traced_blocking(move || confirm(&preview))).await;
        self.request.is_at_prompt.store(false, Ordering::Relaxed);
        answer.unwrap_or(false)
    }

    /// Returns `true` if the plan is confirmed, and no part has changed since it was inspected.
    pub(super) async fn confirm(&mut self, inspector: &Inspector, parts: &mut [Part]) -> Result<bool, JobError> {
        let is_confirmed = match &self.consent {
            Consent::Inline => self.is_confirmed().await,
            Consent::Preview | Consent::Pending => false,
            Consent::Given(confirmed) if is_covered(&self.effects, confirmed) => !self.report.changes.is_empty(),
            Consent::Given(_) => return Err(outdated_preview(&self.report)),
        };
        if !is_confirmed {
            return Ok(false);
        }
        for part in &mut *parts {
            let now = inspector.inspect(&part.client).await?;
            self.reject_if_running(&part.client, &now)?;
            let last_txn = |found: &Inspection| found.last.as_ref().map(|last| last.txn_id);
            if last_txn(&now) != last_txn(&part.found) || now.newest_record != part.found.newest_record {
                return Err(part.changed_since_preview());
            }
            part.found.item = now.item;
        }
        self.fence_leads(parts).await?; // A *lead* is a part whose checkpoint also holds other parts' positions.
        self.report.is_applied = true;
        Ok(true)
    }

    /// Makes the next plan need a confirmation of its own.
    pub(super) fn discard_plan(&mut self) {
        self.report.changes.clear();
        self.report.is_applied = false;
        self.effects.clear();
        if matches!(self.consent, Consent::Given(_)) {
            self.consent = Consent::Pending;
        }
    }
}

fn outdated_preview(plan: &CommandReport) -> JobError {
    JobError::Command(format!(
        "the job has moved since the preview, so nothing was changed. The effect would now be: {}. If you want that, \
         run the command again. To keep the job from moving meanwhile, `pause` it first",
        plan.changes.join("; ")
    ))
}
