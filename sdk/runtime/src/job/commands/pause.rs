//! `pause` and `resume`. They change only the job's flags, so they work while its source is down.

use ratified_protocol::TxnId;

use super::{
    consent::{Consent, Effect},
    operator::Operator,
    replicas::{Copies, Owner, describe_command},
};
use crate::{
    commit::{Interruption, Pause, Role, RuntimeError},
    job::{
        JobError,
        checks::required_position::{check_required_position, has_reset_partition, is_reset},
    },
};

const PAUSE_EFFECT: &str = "pause: no copy commits or holds a lock until `resume`, also after restarts and deploys. \
    Meanwhile a replication slot keeps growing, and other unread input can expire";
const NEVER_RAN: &str =
    "has never run here. To pause a job that is running, use its working directory and its configuration";
const UNFINISHED: &str = "a command has not finished; if it has ended, run it again, and then `resume`";

impl Operator {
    fn required_copies(&self) -> Result<&Copies, JobError> {
        let why = "only a job with standby(true) or park_on_error(true), and a sink with claims, can pause and resume; \
            stop or start its process instead";
        self.copies.as_ref().ok_or_else(|| JobError::Command(why.to_owned()))
    }

    /// Repeating it completes a pause that was interrupted. `obstacle` is why no copy can give the job up.
    pub(super) async fn pause(&mut self, obstacle: Option<&str>) -> Result<(), JobError> {
        let name = self.job.name.clone();
        if let Some(why) = obstacle {
            return Err(JobError::Command(format!("{name} cannot pause, because {why}; stop all its copies instead")));
        }
        let owners = self.required_copies()?.replicas.alive(Role::Owner);
        let found = self.job.glance().await?;
        self.reject_if_running(&name, &found)?; // Passes if the running copies yield to commands.
        self.report.changes.push(format!("{name}: {PAUSE_EFFECT}"));
        // A job can also wait or park before its first `open`.
        if found.item.is_none() && owners.is_empty() && self.required_copies()?.flags.stop.is_none() {
            self.report.notes.push(format!("{name} {NEVER_RAN}"));
        }
        if !self.is_confirmed().await {
            return Ok(());
        }
        // Other commands and copies may have started during the question.
        self.wait_for_other_commands().await?;
        self.reject_if_running(&name, &self.job.glance().await?)?;
        self.request_job().await?; // Keeps other copies from taking the job, and makes the owner commit and give it up.
        self.store_pause("no reason was given").await?;
        let owner = self.wait_for_owner().await?;
        self.report.is_applied = true;
        let found = self.job.glance().await?;
        // A job that was never opened has no transaction, and its first `open` sees the pause.
        if found.item.is_none() {
            return Ok(());
        }
        let Err(error) = self.fence_owner().await else { return Ok(()) };
        // The error that has stopped the job can fail this `open` too. A difference from the destination shows only
        // after the owner has lost its epoch.
        let is_fenced = error.is_loss() || matches!(error, RuntimeError::SinkAhead { .. });
        if is_fenced || (!error.is_temporary() && matches!(owner, Owner::Absent | Owner::Released)) {
            if found.pending > 0 {
                self.report.notes.push(format!("{} pending commits may still hold locks: {error}", found.pending));
            }
            return Ok(());
        }
        Err(JobError::Command(format!(
            "{name} is marked as paused, but a copy may still commit: {error}. Run `pause` again"
        )))
    }

    /// Keeps an earlier pause unless the command has a reason of its own.
    pub(super) async fn store_pause(&self, default_reason: &str) -> Result<(), JobError> {
        let copies = self.required_copies()?;
        let owner = &self.job.options.settings.owner;
        let earlier = copies.flags.paused().filter(|pause| pause.cause != UNFINISHED);
        let pause = match (self.request.options.reason.as_str(), earlier) {
            ("", Some(earlier)) => earlier.clone(),
            ("", None) => Interruption::now(owner, default_reason),
            (reason, _) => Interruption::now(owner, reason),
        };
        Ok(copies.replicas.flags().set_pause(&Pause::Paused(pause)).await?)
    }

    /// Pauses the job during a command of several steps. Returns whether that pause is new.
    pub(super) async fn hold_copies(&self) -> Result<bool, JobError> {
        let Some(copies) = self.copies.as_ref().filter(|copies| copies.flags.paused().is_none()) else {
            return Ok(false);
        };
        let pause = Interruption::now(&self.job.options.settings.owner, UNFINISHED);
        copies.replicas.flags().set_pause(&Pause::Paused(pause)).await?;
        Ok(true)
    }

    pub(super) async fn release_copies(&self) -> Result<(), JobError> {
        Ok(self.required_copies()?.replicas.flags().set_pause(&Pause::Resumed(None)).await?)
    }

    /// Whether running copies would load the input again right after a `reset`. A job that was stopped for it needs no
    /// `resume`.
    pub(super) fn pauses_at_reset(&self) -> bool {
        let was_promised = matches!(&self.consent, Consent::Given(effects) if effects.contains(&Effect::Pause));
        let Some(copies) = &self.copies else { return was_promised };
        let is_running = self.is_preview() && !copies.replicas.alive(Role::Owner).is_empty();
        // When this command started, a copy had the job, or another command was holding the copies back.
        let has_waiting_copies = copies.yield_to_commands && (copies.had_owner || copies.follows_command || is_running);
        was_promised || self.job.settings.parks || copies.flags.paused().is_some() || has_waiting_copies
    }

    pub(super) async fn resume(&mut self) -> Result<(), JobError> {
        let Some(previewed) = self.plan_resume().await? else {
            let note = match self.required_copies()?.replicas.alive(Role::Command).first() {
                Some(beat) => format!("{} holds the job, which continues when that ends", describe_command(beat)),
                None => "the job is neither paused nor parked".to_owned(),
            };
            self.report.notes.push(note);
            return Ok(());
        };
        self.report.changes.push(format!("{}: resume: {}", self.job.name, previewed.effect));
        if !self.is_confirmed().await {
            return Ok(());
        }
        self.read_copies_again().await?;
        let Some(plan) = self.plan_resume().await? else {
            self.report.changes.clear();
            self.report.notes.push("the job has continued since the preview".to_owned());
            return Ok(());
        };
        let reason = |plan: &Resumption| plan.pause.as_ref().map(|pause| (pause.owner.clone(), pause.cause.clone()));
        if plan.effect != previewed.effect || reason(&plan) != reason(&previewed) {
            let why = "the job was paused or reset since the preview, so nothing was changed; see `status`";
            return Err(JobError::Command(why.to_owned()));
        }
        let store = self.required_copies()?.replicas.flags();
        store.note_command().await?;
        store.set_pause(&Pause::Resumed(plan.last_commit)).await?;
        self.report.is_applied = true;
        Ok(())
    }

    /// `None` if nothing keeps the job from running.
    async fn plan_resume(&self) -> Result<Option<Resumption>, JobError> {
        let flags = &self.required_copies()?.flags;
        let found = self.job.glance().await?;
        let was_reset = match found.last_txn() {
            None => flags.paused().is_some() && has_reset_partition(&self.job).await?,
            last => is_reset(&found) && !flags.was_resumed_after(last),
        };
        let effect = if was_reset {
            "the job was reset, so it writes all input again"
        } else if flags.paused().is_some() {
            "a copy continues from the last commit"
        } else if flags.parked().is_some() {
            "the parked copies try again now"
        } else {
            return Ok(None);
        };
        // Each copy would otherwise fail at once.
        check_required_position(&self.job).await?;
        Ok(Some(Resumption { effect, pause: flags.paused().cloned(), last_commit: found.last_txn() }))
    }
}

struct Resumption {
    effect: &'static str,
    /// The pause that it ends.
    pause: Option<Interruption>,
    last_commit: Option<TxnId>,
}
