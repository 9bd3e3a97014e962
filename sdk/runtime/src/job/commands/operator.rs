//! The `Operator` runs one command. This file holds its state, its entry point and the checks that all commands use.
//!
//! Every command but `status`, `pause` and `resume` takes the job from its copies (`replicas.rs`), inspects the parts
//! (`inspect.rs`), plans, gets a confirmation (`confirmation.rs`) and applies the plan.

use std::sync::{Arc, Mutex, PoisonError, atomic::AtomicBool};

use ratified_protocol::{ClientName, Escaped};

use super::{
    Command, CommandOptions, CommandReport, SharedPositions,
    consent::{Consent, Effect},
    exports::Exported,
    part::Part,
    replicas::{Copies, why_copies_must_stop},
    skip::Rehearsed,
};
use crate::{
    boxed::boxed,
    commit::{Action, DynSinkBuilder, Inspection, Inspector, Liveness, Repair},
    connector::erased::{DynSource, Position},
    job::{
        JobError, Split,
        advice::Advisor,
        definition::{Definition, clients::redrive_client},
    },
};

pub(in crate::job) struct Request {
    pub(in crate::job) command: Command,
    pub(in crate::job) options: CommandOptions,
    /// Another process has the state directory, and the command uses that process's coordinator.
    pub(in crate::job) is_attached: bool,
    /// The command is waiting for a person's confirmation.
    pub(in crate::job) is_at_prompt: Arc<AtomicBool>,
    pub(in crate::job) report: Mutex<CommandReport>,
}

pub(in crate::job) struct Operator {
    pub(super) job: Arc<Definition>,
    advisor: Arc<Advisor>,
    pub(super) request: Arc<Request>,
    pub(super) report: CommandReport,
    pub(super) shared: Option<Arc<dyn SharedPositions<Position>>>, // Set if a split can commit others' positions.
    pub(super) copies: Option<Copies>, // `None` unless the job keeps records about its copies.
    pub(super) consent: Consent,       // Whether the command only plans, or may also apply its plan.
    /// The kinds of the changes in the report.
    pub(super) effects: Vec<Effect>,
    /// The command has paused the job for its own duration.
    pub(super) has_paused: bool,
    /// The input of `redrive`, once it is read.
    pub(super) letters: Option<Vec<Exported>>,
    /// What the preview of `skip` has found.
    pub(super) rehearsed: Vec<Rehearsed>,
    /// A rehearsal has shown that the inputs cannot share a transaction.
    pub(super) separates_inputs: bool,
}

impl Operator {
    /// Runs the command on all these sources together. Returns whether it changed something.
    pub(in crate::job) async fn operate(
        job: Arc<Definition>,
        advisor: Arc<Advisor>,
        request: Arc<Request>,
        sources: Vec<(Box<dyn DynSource>, Option<Split>)>,
        shared: Option<Arc<dyn SharedPositions<Position>>>,
    ) -> Result<bool, JobError> {
        let name = job.name.clone();
        let decode_position = job.source_type.decode_position;
        let mut parts = Vec::new();
        for (mut source, split) in sources {
            source.exclude(&job.own_files());
            let client = split.as_ref().map_or(&name, |split| &split.client).clone();
            parts.push(Part::new(client, split, Some(source), decode_position));
        }
        let mut operator = Self {
            job,
            advisor,
            request: request.clone(),
            report: CommandReport::default(),
            shared,
            copies: None,
            consent: Consent::default(),
            effects: Vec::new(),
            has_paused: false,
            letters: None,
            rehearsed: Vec::new(),
            separates_inputs: false,
        };
        let parts = operator.renewed(parts);
        match &request.command {
            Command::Status => operator.status(parts).await?,
            command => {
                let changed = boxed(operator.change_beside_copies(command, parts)).await;
                operator.release_job().await;
                changed?;
            }
        }
        let is_applied = operator.report.is_applied;
        request.report.lock().unwrap_or_else(PoisonError::into_inner).merge(operator.report);
        Ok(is_applied)
    }

    /// The parts with these sources and that of `redrive`, before any inspection.
    pub(super) fn renewed(&self, parts: Vec<Part>) -> Vec<Part> {
        let decode_position = self.job.source_type.decode_position;
        let with_source = parts.into_iter().filter(|part| part.source.is_some());
        let mut parts: Vec<_> =
            with_source.map(|part| Part::new(part.client, part.split, part.source, decode_position)).collect();
        if let Some(client) = redrive_client(&self.job.name) {
            let split = Some(Split::new(client.clone(), Default::default()));
            parts.push(Part::new(client, split, None, decode_position));
        }
        parts
    }

    async fn change_beside_copies(&mut self, command: &Command, parts: Vec<Part>) -> Result<(), JobError> {
        let obstacle = why_copies_must_stop(&self.job.name, &parts);
        self.read_copies(obstacle.is_none()).await?;
        match command {
            Command::Pause => return self.pause(obstacle).await,
            Command::Resume => return self.resume().await,
            _ => {}
        }
        if self.copies.is_some()
            && let Some(why) = obstacle
        {
            let found = self.job.glance().await?;
            let explain = |error| JobError::Command(format!("{error}. Stop all other copies too, because {why}"));
            self.reject_if_running(&self.job.name, &found).map_err(explain)?;
        }
        boxed(self.change_with_consent(command, parts)).await?;
        let was_paused = self.copies.as_ref().is_some_and(|copies| copies.flags.paused().is_some());
        if self.report.is_applied && was_paused && !self.has_paused {
            self.report.notes.push("the job is still paused; use `resume` to continue".to_owned());
        }
        Ok(())
    }

    /// Plans the command, and applies it if [`confirm`](Self::confirm) agrees.
    pub(super) async fn change(
        &mut self,
        command: &Command,
        inspector: &mut Inspector,
        parts: &mut Vec<Part>,
    ) -> Result<(), JobError> {
        boxed(self.inspect_parts(inspector, parts, command)).await?;
        match command {
            Command::Redrive(path) => Box::pin(self.redrive(inspector, parts, path)).await,
            Command::Skip => Box::pin(self.skip(inspector, parts)).await,
            _ => Box::pin(self.relocate(inspector, parts, command)).await,
        }
    }

    /// Fails with the error that would stop the part's job, if there is one.
    pub(super) async fn check_problem(&mut self, part: &mut Part) -> Result<(), JobError> {
        let Some(problem) = part.found.problem.clone() else { return Ok(()) };
        let source = part.source.as_deref_mut().filter(|_| part.client == self.job.name);
        Err(self.advisor.examine(problem.into(), &part.client, source.map(|source| source as _)).await)
    }

    pub(super) fn reject_if_running(&self, client: &ClientName, found: &Inspection) -> Result<(), JobError> {
        match &found.holder {
            _ if self.overrides_claim(client) => Ok(()), // The job's copies yield to commands.
            Some((Liveness::Running, owner)) => {
                Err(JobError::Command(format!("{client} is running as {}; stop it first", Escaped(owner))))
            }
            Some((_, owner)) if !self.request.options.is_forced => Err(JobError::Command(format!(
                "{client} may be running as {}; stop it first. If that process has crashed, add --force",
                Escaped(owner)
            ))),
            _ => Ok(()),
        }
    }

    /// Options that open a part only if it is as it was inspected, and record this effect with its next commit.
    pub(super) async fn conditional(
        &mut self,
        part: &mut Part,
        effect: &str,
        repair: Option<Repair>,
    ) -> Result<DynSinkBuilder, JobError> {
        let mut builder = self.job.sink_builder(part.split.as_ref());
        boxed(builder.require_unchanged(&part.client, &mut part.found, repair)).await?;
        let settings = &mut builder.settings;
        settings.action = Some(Action::now(settings.owner.to_string(), effect, &self.request.options.reason));
        settings.generation = None;
        Ok(builder)
    }
}
