//! `status`: reads a job's state and compares it with the destination. It fences nothing.

use std::{collections::BTreeSet, time::Duration};

use super::{ClientStatus, operator::Operator, part::Part, report::Claim};
use crate::{
    boxed::boxed,
    commit::{Conflict, Inspection, Inspector, LACKS_CLAIMS, Liveness, RuntimeError},
    connector::erased::DynSink as _,
    job::{
        JobError, SourceProgress,
        advice::{
            self,
            diagnosis::{described, diagnose},
        },
        checks::renames::other_name,
    },
};

/// `status` is needed most while the destination is down.
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);

impl Operator {
    pub(super) async fn status(&mut self, mut parts: Vec<Part>) -> Result<(), JobError> {
        let mut builder = self.job.sink_builder(None);
        builder.settings.open_deadline = STATUS_TIMEOUT;
        let mut inspector = boxed(Inspector::new(&builder)).await;
        for part in &mut parts {
            let inspected = match &inspector {
                Ok(inspector) => inspector.inspect(&part.client).await,
                Err(error) => Err(error.clone()),
            };
            part.found = match (inspected, builder.authority.coordinator()) {
                (Err(error @ RuntimeError::Sink { .. }), Some(coordinator)) => {
                    inspector = Err(error); // The sink has failed, so only the coordinator is read.
                    let coordinator = coordinator.with_deadline(tokio::time::Instant::now() + STATUS_TIMEOUT);
                    boxed(Inspection::of(&coordinator, &part.client)).await?
                }
                (inspected, _) => inspected?,
            };
        }
        // The default depends on the table, and `status` must not wait for a destination that is down.
        if (inspector.is_ok() || self.job.settings.requires_position.is_some())
            && let Ok(Some(error)) = self.missing_position(&mut parts).await
            && let Some(first) = parts.first_mut()
        {
            first.found.problem.get_or_insert(error);
        }
        if parts.iter().any(|part| part.found.lacks_claims) {
            self.report.notes.push(LACKS_CLAIMS.to_owned());
        }
        let note = parts.iter().find_map(|part| part.found.other_job.as_deref().map(advice::other_targets));
        self.report.notes.extend(note);
        let unresolved = self.resolve_shared(&mut parts).err(); // One part may store the others' positions.
        self.report.notes.extend(unresolved.map(|error| error.to_string()));
        parts.retain(|part| part.source.is_some() || part.found.item.is_some());
        self.note_choices(&mut parts, inspector.is_ok()).await;
        if inspector.is_ok()
            && let Err(error) = self.read_copies(false).await
        {
            self.report.notes.push(format!("cannot read the heartbeats, or whether the job is paused: {error}"));
        }
        for part in parts {
            let mut status = self.status_of(inspector.as_ref().ok(), part).await;
            if self.report.clients.is_empty() {
                self.describe_copies(&mut status);
            }
            self.report.clients.push(status);
        }
        self.report.notes.extend(inspector.err().map(|error| format!("cannot check the destination: {error}")));
        Ok(())
    }

    /// Reports the behaviour that the source and the sink keep from earlier runs.
    async fn note_choices(&mut self, parts: &mut [Part], is_sink_reachable: bool) {
        let mut choices = BTreeSet::new();
        for part in parts {
            if let (Ok(Some(position)), Some(source)) = (part.position(), &mut part.source) {
                choices.extend(source.restore_choices(Some(&position)));
            }
        }
        if is_sink_reachable {
            match self.job.sinks.capabilities().services.recorded_choices(&self.job.name).await {
                Ok(of_sink) => choices.extend(of_sink),
                Err(error) => self.report.notes.push(format!("cannot read the sink's recorded options: {error}")),
            }
        }
        self.report.notes.extend(choices);
    }

    /// The error with which the part would stop at its next start.
    async fn find_problem(&mut self, inspector: Option<&Inspector>, part: &mut Part) -> Option<RuntimeError> {
        let Part { client, found, source, .. } = part;
        // While the job runs, its commits move between the reads of an inspection.
        let mut problem = found.problem.clone().filter(|_| !found.is_held_by_owner());
        let Some(inspector) = inspector else { return problem };
        // A job that restarts or changes its owner has no claim for a moment. `glance` reads its state again.
        if problem.is_some()
            && let Ok(latest) = inspector.glance(client).await
            && (latest.last_txn() != found.last_txn() || latest.pending < found.pending)
        {
            problem = None;
        }
        // The other checks apply only to the job's own client.
        let Some(source) = source.as_deref_mut().filter(|_| *client == self.job.name) else { return problem };
        // A job whose destination is new may start over by itself, and then has no problem.
        let may_start_over = self.job.settings.requires_position != Some(true)
            && problem.as_ref().and_then(Conflict::of) != Some(Conflict::HasRows);
        if problem.is_some() && may_start_over {
            let builder = self.job.sink_builder(None);
            let starts_over = boxed(builder.starts_over(inspector, client, found)).await;
            problem.take_if(|_| starts_over.unwrap_or(false));
        }
        // A position under another sink or name explains any other problem, so it replaces that.
        if let Ok(Some(other_sink)) = self.other_sink(client).await {
            problem = other_sink.check(client, found.item.as_ref().map(|item| item.epoch)).err().or(problem);
        }
        if let Ok(Some(renamed)) = boxed(other_name(&self.job, source)).await {
            problem = Some(renamed.error(client));
        }
        problem
    }

    /// Explains the part's problem, or else the input that it keeps retrying.
    async fn describe_problem(&mut self, inspector: Option<&Inspector>, part: &mut Part) -> Option<String> {
        let Some(problem) = self.find_problem(inspector, part).await else {
            let input = part.found.lineage.notes.failing_input.as_ref()?;
            let first = if self.job.settings.can_wait() { "" } else { "stop the job and " };
            let skip = self.job.settings.usage.quote("skip");
            return Some(format!("{input}. If only this input is at fault, {first}use {skip}"));
        };
        let has_ids = matches!(problem, RuntimeError::SinkAhead { .. }) || problem.is_loss();
        let details = if has_ids { format!(". Details: {}", advice::fact(&problem)) } else { String::new() };
        let problem = JobError::from(problem);
        let source = part.source.as_deref_mut().filter(|_| part.client == self.job.name);
        let facts = boxed(diagnose(&self.job, &problem, &part.client, source.map(|source| source as _))).await;
        Some(advice::explain(&problem, &facts).on_one_line(self.job.settings.usage.job.as_ref()) + &details)
    }

    async fn status_of(&mut self, inspector: Option<&Inspector>, mut part: Part) -> ClientStatus {
        let problem = self.describe_problem(inspector, &mut part).await;
        let position = part.position().ok();
        let Part { client, mut source, found, .. } = part;
        let described_by_source = match (&mut source, &position) {
            (Some(source), Some(Some(position))) => Some(source.describe_in_full(position)),
            _ => None,
        };
        let mut lag = SourceProgress::default();
        if let Some((probe, position)) = source.and_then(|mut source| source.lag_probe()).zip(position) {
            match tokio::time::timeout(STATUS_TIMEOUT, probe.lag(position.as_ref())).await {
                Ok(Ok(measured)) => lag = measured,
                Ok(Err(error)) => self.report.notes.push(format!("cannot measure the lag of {client}: {error}")),
                Err(_) => {
                    self.report.notes.push(format!("cannot measure the lag of {client}: the source does not respond"))
                }
            }
        }
        let claim = match &found.holder {
            Some((Liveness::Running, _)) => Claim::Live,
            Some(_) => Claim::Unconfirmed,
            None if inspector.is_none() || found.lacks_claims => Claim::Unknown,
            None if self.request.is_attached && client == self.job.name => Claim::DirectoryOnly,
            None => Claim::Absent,
        };
        ClientStatus {
            client,
            position: described_by_source.or_else(|| described(&found)),
            lag,
            last_commit: found.last.map(|last| (last.txn_id, last.end_time)),
            pending: found.pending,
            owner: found.item.and_then(|item| Some((item.owner?, item.epoch))),
            active: None,
            heartbeats: Vec::new(),
            held_by: None,
            pause: None,
            is_parked: false,
            last_stop: None,
            claimed_by: found.holder.map(|(_, owner)| owner),
            destination: Some(found.lineage.destination).filter(|destination| !destination.is_empty()),
            problem,
            actions: found.lineage.actions,
            claim,
            stop_summary: None,
        }
    }
}
