//! The steps that all commands share: inspect the job, reject the command if the job runs, and open conditionally.

use std::sync::{Arc, Mutex, PoisonError, atomic::AtomicBool};

use ratified_protocol::{ClientName, Escaped};

use super::{
    Command, CommandOptions, CommandReport, SeekTarget, SharedPositions,
    consent::{Consent, Effect},
    exports::Exported,
    replicas::{Copies, why_copies_must_stop},
    skip::Rehearsed,
};
use crate::{
    boxed::boxed,
    commit::{
        Action, DynSinkBuilder, Inspection, Inspector, Liveness, Repair, RuntimeError, lacks_state,
        rows_without_position,
    },
    connector::{
        erased::{DynSink, DynSource, Position, PositionDecoder},
        position::Checkpoint,
    },
    job::{
        JobError, Split,
        advice::{self, Advisor},
        checks::{
            renames::{OtherName, other_name},
            required_position::{has_position, no_position},
        },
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

/// One client of the job.
pub(super) struct Part {
    pub(super) client: ClientName,
    pub(super) split: Option<Split>,
    /// `None` for the client of `redrive`.
    pub(super) source: Option<Box<dyn DynSource>>,
    pub(super) found: Inspection,
    /// The part's own checkpoint, if the stored one is shared with other parts.
    pub(super) resolved: Option<Vec<u8>>,
    /// Whether the stored checkpoint holds the positions of other parts.
    pub(super) is_lead: bool,
    /// The job keeps its state in the destination, which has output and no state.
    pub(super) lacks_state: bool,
    /// The job's latest position is stored under this other name.
    pub(super) other_name: Option<OtherName>,
    /// The part's state in another kind of sink, with which it has run since.
    pub(super) other_sink: Option<Inspection>,
    /// The position of the destination's last commit, if only the destination knows it.
    pub(super) reached: Option<Position>,
    decode_position: PositionDecoder,
}

impl Part {
    fn new(
        client: ClientName,
        split: Option<Split>,
        source: Option<Box<dyn DynSource>>,
        decode_position: PositionDecoder,
    ) -> Self {
        Self {
            client,
            split,
            source,
            found: Inspection::default(),
            resolved: None,
            is_lead: false,
            lacks_state: false,
            other_name: None,
            other_sink: None,
            reached: None,
            decode_position,
        }
    }

    pub(super) fn encoded(&self) -> Option<&[u8]> {
        self.resolved.as_deref().or(self.found.position.as_deref())
    }

    /// Whether the destination has output that the part's state lacks.
    pub(super) fn is_behind(&self) -> bool {
        matches!(self.found.problem, Some(RuntimeError::SinkAhead { .. }))
    }

    pub(super) fn checkpoint(&self) -> Result<Option<Checkpoint<'_>>, JobError> {
        Ok(Checkpoint::of_commit(self.encoded())?)
    }

    pub(super) fn position(&self) -> Result<Option<Position>, JobError> {
        self.decode(self.encoded())
    }

    pub(super) fn decode(&self, checkpoint: Option<&[u8]>) -> Result<Option<Position>, JobError> {
        Ok(Checkpoint::of_commit(checkpoint)?.map(|stored| (self.decode_position)(stored.position)).transpose()?)
    }
}

pub(in crate::job) struct Operator {
    pub(super) job: Arc<Definition>,
    advisor: Arc<Advisor>,
    pub(super) request: Arc<Request>,
    pub(super) report: CommandReport,
    pub(super) shared: Option<Arc<dyn SharedPositions<Position>>>,
    pub(super) copies: Option<Copies>,
    pub(super) consent: Consent,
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
        let mut this = Self {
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
        let parts = this.renewed(parts);
        match &request.command {
            Command::Status => this.status(parts).await?,
            command => {
                let changed = boxed(this.change_beside_copies(command, parts)).await;
                this.release_job().await;
                changed?;
            }
        }
        let is_applied = this.report.is_applied;
        request.report.lock().unwrap_or_else(PoisonError::into_inner).merge(this.report);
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
            let found = self.glance().await?;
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

    /// Reads the state of each part, and checks that the command may change it.
    pub(super) async fn inspect_parts(
        &mut self,
        inspector: &Inspector,
        parts: &mut Vec<Part>,
        command: &Command,
    ) -> Result<(), JobError> {
        for part in &mut *parts {
            part.resolved = None;
            part.is_lead = false;
            part.found = inspector.inspect(&part.client).await?;
            // `other_job` is set if the stored position belongs to other tables or topics than this sink's. Only
            // `accept --force` may carry it over, and only to a sink that passes its start checks.
            let is_move = *command == Command::Accept && self.request.options.is_forced;
            if let Some(reason) = part.found.other_job.clone().filter(|_| !is_move) {
                return Err(JobError::Command(format!("nothing was changed: {}", advice::other_targets(&reason))));
            }
            if part.found.other_job.is_some() {
                self.job.sink_builder(None).check_start(&part.client).await?;
            }
            if self.is_beside_owner(part) {
                // The owner's commits move between the reads of an inspection, and it finishes them itself.
                part.found.problem = None;
                part.found.pending = 0;
                part.found.undecided = None;
            } else {
                self.reject_if_running(&part.client, &part.found)?;
                self.settle(inspector, part).await?;
                // This opens the pending file, which an owner on this host would have locked.
                let builder = self.job.sink_builder(part.split.as_ref());
                part.found.has_other_store |= builder.authority.was_replaced(&builder, &part.client).await?;
            }
            self.check_name(part, command).await?;
            if let Some(source) = &mut part.source {
                source.restore_sample(part.found.lineage.notes.sample.as_ref());
            }
            self.check_other_sink(part, command).await?;
            self.check_state(part, command).await?;
        }
        self.check_required_position(parts, command).await?;
        if matches!(command, Command::Redrive(_)) {
            return Ok(());
        }
        let has_state = |part: &Part| part.found.item.is_some() || part.other_sink.is_some();
        parts.retain(|part| part.source.is_some() || has_state(part) || part.found.problem.is_some());
        // `reset` removes all positions, so it needs none of them resolved.
        self.resolve_shared(parts).or_else(|error| if *command == Command::Reset { Ok(()) } else { Err(error) })
    }

    /// The error with which the job would stop for lack of a position.
    pub(super) async fn missing_position(&mut self, parts: &mut [Part]) -> Result<Option<RuntimeError>, JobError> {
        let mut has_any_position = false;
        let mut has_traces = false;
        for Part { found, .. } in parts.iter().filter(|part| part.source.is_some()) {
            has_any_position |= has_position(found);
            has_traces |= found.has_run();
        }
        let builder = self.job.sink_builder(None);
        let name = &self.job.name;
        Ok(match self.job.settings.requires_position {
            Some(true) if !has_any_position => Some(no_position(name)),
            None if !has_traces && builder.guards_rows() && builder.needs_position().await? => {
                Some(rows_without_position(name))
            }
            _ => None,
        })
    }

    /// Only a command that says where to continue may give a job its required position.
    async fn check_required_position(&mut self, parts: &mut [Part], command: &Command) -> Result<(), JobError> {
        let Some(error) = self.missing_position(parts).await? else { return Ok(()) };
        for part in parts.iter_mut().filter(|part| part.source.is_some()) {
            part.lacks_state = true;
        }
        let is_elsewhere = |part: &Part| part.other_name.is_some() || part.other_sink.is_some() || part.is_behind();
        match command {
            Command::Accept if parts.iter().any(is_elsewhere) => Ok(()),
            Command::Accept | Command::Skip | Command::Redrive(_) | Command::Seek(SeekTarget::Next) => {
                Err(error.into())
            }
            Command::Seek(_) | Command::Reset | Command::Status | Command::Pause | Command::Resume => Ok(()),
        }
    }

    /// Only a command that says where to continue may give state to a renamed job.
    async fn check_name(&mut self, part: &mut Part, command: &Command) -> Result<(), JobError> {
        let Some(source) = part.source.as_deref_mut().filter(|_| part.client == self.job.name) else {
            return Ok(());
        };
        part.other_name = boxed(other_name(&self.job, source)).await?;
        match (&part.other_name, command) {
            (
                Some(other),
                Command::Skip | Command::Redrive(_) | Command::Seek(SeekTarget::Next | SeekTarget::Initial),
            ) => Err(other.error(&part.client).into()),
            _ => Ok(()),
        }
    }

    /// Only a command that says where to continue may give state to a job that has output without it.
    async fn check_state(&mut self, part: &mut Part, command: &Command) -> Result<(), JobError> {
        let settings = &self.job.options.settings;
        let may_repeat = part.source.as_ref().is_some_and(|source| !source.capabilities().states_its_start());
        // A failover can lose all head records, but leave that of a direct commit.
        let is_known = part.found.item.is_some() || part.found.last.is_some() || part.lacks_state;
        // A table has a rule of its own, which the program can waive.
        let has_rule = self.job.sink_builder(None).guards_rows() || self.job.settings.requires_position == Some(false);
        if self.job.has_coordinator() || settings.first_start || has_rule || is_known || !may_repeat {
            return Ok(());
        }
        let capabilities = self.job.sinks.capabilities();
        let has_output = capabilities.services.has_output().await;
        part.lacks_state = has_output.map_err(|error| RuntimeError::Sink { call: "sink.has_output", error })?;
        if part.lacks_state && part.found.problem.is_none() && !matches!(command, Command::Seek(_) | Command::Reset) {
            return Err(lacks_state(&part.client, &capabilities.described().join(", ")).into());
        }
        Ok(())
    }

    /// Fails with the error that would stop the part's job, if there is one.
    pub(super) async fn check_problem(&mut self, part: &mut Part) -> Result<(), JobError> {
        let Some(problem) = part.found.problem.clone() else { return Ok(()) };
        let source = part.source.as_deref_mut().filter(|_| part.client == self.job.name);
        Err(self.advisor.examine(problem.into(), &part.client, source.map(|source| source as _)).await)
    }

    /// Settles a direct commit that a crash left undecided, as the next start would. The preview needs its outcome.
    async fn settle(&mut self, inspector: &Inspector, part: &mut Part) -> Result<(), JobError> {
        let Some(txn) = part.found.undecided else { return Ok(()) };
        if self.is_preview() {
            self.report
                .notes
                .push(format!("{txn} is undecided; the position moves if the destination has committed it"));
            return Ok(());
        }
        // An `open` that records a commit fails, because the client has changed. The command meets any other error
        // again.
        let failure = match self.conditional(part, "settle", None).await?.open(part.client.clone()).await {
            Ok(opened) => opened.close().await.err(),
            Err(error) => Some(error),
        };
        part.found = inspector.inspect(&part.client).await?;
        if let Some(error) = failure.filter(|_| part.found.undecided.is_some()) {
            self.report.notes.push(format!(
                "{txn} is still undecided: {}. If this command cannot settle it, its input is read again and may be \
                 duplicated",
                advice::fact(&error)
            ));
        }
        Ok(())
    }

    pub(super) fn reject_if_running(&self, client: &ClientName, found: &Inspection) -> Result<(), JobError> {
        match &found.holder {
            _ if self.overrides_claim(client) => Ok(()),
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
