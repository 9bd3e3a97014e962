//! Reads each part's stored state before a command plans, and rejects a command that must not run in that state.
//!
//! A job whose position is missing, or is stored under another name or sink, would repeat all its input if a command
//! gave it an empty state. Only a command that says where to continue, such as `seek`, may run then. Such a job
//! `lacks_state`. `found.item` is the client's entry at the coordinator, and `found.last` is its last commit.

use super::{Command, SeekTarget, operator::Operator, part::Part};
use crate::{
    boxed::boxed,
    commit::{Inspector, RuntimeError, lacks_state, rows_without_position},
    connector::erased::DynSink as _,
    job::{
        JobError, advice,
        checks::{
            renames::other_name,
            required_position::{has_position, no_position},
        },
    },
};

impl Operator {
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
            let may_change_targets = *command == Command::Accept && self.request.options.is_forced;
            if let Some(reason) = part.found.other_job.clone().filter(|_| !may_change_targets) {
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
        // One part may store the positions of others, so each gets its own here. `reset` removes all, and needs none.
        self.resolve_shared(parts).or_else(|error| if *command == Command::Reset { Ok(()) } else { Err(error) })
    }

    /// The error with which the job would stop for lack of a position.
    pub(super) async fn missing_position(&mut self, parts: &mut [Part]) -> Result<Option<RuntimeError>, JobError> {
        let has_any_position = parts.iter().any(|part| part.source.is_some() && has_position(&part.found));
        let has_run = parts.iter().any(|part| part.source.is_some() && part.found.has_run());
        let builder = self.job.sink_builder(None);
        let name = &self.job.name;
        Ok(match self.job.settings.requires_position {
            Some(true) if !has_any_position => Some(no_position(name)),
            // By default, a job needs a position only if its table has rows, and no setting waives that rule.
            None if !has_run && builder.guards_rows() && builder.needs_position().await? => {
                Some(rows_without_position(name))
            }
            _ => None,
        })
    }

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

    async fn check_name(&mut self, part: &mut Part, command: &Command) -> Result<(), JobError> {
        let Some(source) = part.source.as_deref_mut().filter(|_| part.client == self.job.name) else {
            return Ok(());
        };
        part.other_name = boxed(other_name(&self.job, source)).await?;
        let Some(other) = &part.other_name else { return Ok(()) };
        match command {
            Command::Skip | Command::Redrive(_) | Command::Seek(SeekTarget::Next | SeekTarget::Initial) => {
                Err(other.error(&part.client).into())
            }
            _ => Ok(()),
        }
    }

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

    /// Settles a direct commit that a crash left undecided, as the next start would. The preview needs its outcome.
    async fn settle(&mut self, inspector: &Inspector, part: &mut Part) -> Result<(), JobError> {
        let Some(txn) = part.found.undecided else { return Ok(()) };
        if self.is_preview() {
            let note = format!("{txn} is undecided; the position moves if the destination has committed it");
            self.report.notes.push(note);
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
}
