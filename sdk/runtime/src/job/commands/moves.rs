//! Runs `seek`, `accept` and `reset`. Each plans a move for every part, gets that confirmed, and commits the moves.
//!
//! The part without a source belongs to `redrive`. A *lead* part stores the positions of others (`shared.rs`), so a
//! *shared return* moves all parts to the destination's commits at once. Each commit carries the job's *notes* forward.
//! A part `is_behind` if the destination has output that its state lacks. It `has_diverged` if they differ in any way.

use ratified_protocol::ClientName;

use super::{
    Command, SeekTarget,
    consent::Effect,
    delivered::{Deliveries, plan_doubt},
    operator::Operator,
    part::Part,
    planned::{History, Move, Replayed, describe_gone_input, resolve_in_place},
    shared::store_own_position,
    shared_return::LostCommits,
};
use crate::{
    boxed::boxed,
    commit::{Inspector, LastPublished, Loss, RuntimeError},
    connector::erased::DynSink as _,
    job::{
        JobError, Relocate,
        advice::diagnosis::loss_of,
        checks::{
            required_position::RESET,
            restores::{check_restore, gone_since_restore},
        },
    },
};

/// The move of each part, in the order of the parts.
struct Plan {
    moves: Vec<Option<Move>>,
    /// The moves come from `shared_return.rs`.
    is_shared_return: bool,
}

enum Applied {
    All,
    /// This client was to continue after a staged commit, none of which can be published.
    UntilLostCommit(ClientName),
}

impl Operator {
    pub(super) async fn relocate(
        &mut self,
        inspector: &mut Inspector,
        parts: &mut Vec<Part>,
        command: &Command,
    ) -> Result<(), JobError> {
        let pauses = *command == Command::Reset && self.pauses_at_reset();
        loop {
            let plan = self.plan_all(inspector, parts, command).await?;
            if pauses {
                self.report.changes.push(format!("{}: stays paused until `resume`", self.job.name));
                self.effects.push(Effect::Pause);
            }
            if !self.confirm(inspector, parts).await? {
                return Ok(());
            }
            let moved_sources =
                parts.iter().zip(&plan.moves).filter(|(part, plan)| part.source.is_some() && plan.is_some()).count();
            // Parked copies would otherwise continue with only some of the partitions moved.
            let needs_pause = pauses || (self.job.settings.parks && moved_sources > 1);
            if needs_pause && !self.has_paused {
                self.has_paused = self.hold_copies().await?; // Pauses the job. `false` if it was paused already.
            }
            let Applied::UntilLostCommit(client) = self.apply_all(inspector, parts, plan).await? else {
                break;
            };
            // The job must go further back than the operator has confirmed, so that gets its own preview.
            self.discard_plan();
            let note = format!("the last commit of {client} has lost its staged data, so its input is read again");
            self.report.notes.push(note);
            boxed(self.inspect_parts(inspector, parts, command)).await?;
        }
        if pauses {
            self.store_pause("the job was reset").await?;
        } else if self.has_paused {
            self.release_copies().await?;
        }
        Ok(())
    }

    async fn plan_all(
        &mut self,
        inspector: &Inspector,
        parts: &mut [Part],
        command: &Command,
    ) -> Result<Plan, JobError> {
        let mut moves: Vec<Option<Move>> = Vec::new();
        let has_records = parts.iter().any(|part| part.found.newest_record.is_some());
        let has_started = parts.iter().any(|part| part.source.is_some() && matches!(part.position(), Ok(Some(_))));
        let shared = match command {
            Command::Seek(SeekTarget::Destination) => {
                self.plan_shared_return(inspector, parts, has_records, LostCommits::Rewrite).await?
            }
            Command::Accept if parts.iter().any(Part::is_behind) => {
                self.plan_shared_return(inspector, parts, has_records, LostCommits::Accept).await?
            }
            _ => None,
        };
        let is_shared_return = shared.is_some();
        let mut shared = shared.into_iter().flatten();
        for part in &mut *parts {
            self.prepare_move(inspector, part, command).await?;
            let takes_over = matches!(command, Command::Accept | Command::Seek(SeekTarget::Destination));
            // A position under another name or sink comes first, if the command takes it over.
            let other_name = part.other_name.take_if(|_| takes_over);
            let other_sink = part.other_sink.take_if(|_| takes_over && other_name.is_none());
            let planned = match (command, other_name, other_sink) {
                (_, Some(other), _) => Some(self.plan_rename(inspector, part, other).await?),
                (_, _, Some(other)) => Some(self.plan_other_sink(part, &other).await?),
                _ if is_shared_return && part.source.is_some() => shared.next().flatten(),
                (Command::Seek(SeekTarget::Destination), ..) => self.plan_return(inspector, part, has_records).await?,
                (Command::Reset, ..) => Some(plan_reset(part).await),
                // The part of `redrive` is last. If another move repeats input, its delivered letters are in doubt.
                _ if part.source.is_none() && part.found.other_job.is_none() => {
                    let is_replay = moves.iter().flatten().any(|planned| planned.repeats);
                    plan_doubt(part, if is_replay { Deliveries::InDoubt } else { Deliveries::Trusted })?
                }
                (Command::Seek(SeekTarget::Initial), ..) => self.plan_initial(part, has_started).await?,
                (Command::Seek(target), ..) => self.plan_seek(part, target).await?,
                _ => self.plan_accept(inspector, part).await?,
            };
            let planned = self.plan_after_restore(part, planned).await?;
            if let Some(planned) = &planned {
                self.report.changes.push(format!("{}: {}", part.client, planned.effect));
                self.effects.push(Effect::Move(part.client.clone(), planned.kind(part)));
            }
            moves.push(planned);
        }
        if self.report.changes.is_empty() {
            if *command == Command::Seek(SeekTarget::Destination)
                && let Some(part) = parts.iter().find(|part| part.lacks_state)
            {
                let why = format!("the destination has no commit of {}, so give seek a position", part.client);
                return Err(JobError::Command(why));
            }
            let why = match command {
                Command::Accept => "found no loss to accept; if the job stops again, use the remedy in its error",
                Command::Seek(SeekTarget::Initial) if has_started => "the job already has a position",
                _ => "the job is already there",
            };
            self.report.notes.push(why.to_owned());
        }
        Ok(Plan { moves, is_shared_return })
    }

    async fn apply_all(
        &mut self,
        inspector: &mut Inspector,
        parts: &mut [Part],
        plan: Plan,
    ) -> Result<Applied, JobError> {
        let Plan { moves, is_shared_return } = plan;
        let mut planned: Vec<_> = parts.iter_mut().zip(moves).collect();
        // The order lets the command be repeated after a crash. `false` sorts first.
        planned.sort_by_key(|(part, _)| {
            // `redrive`'s part goes first: once the job has moved, a repeated command sees no replay. A shared return
            // is planned again only while a part still differs, and any command needs the positions in the leads.
            (part.source.is_some(), is_shared_return && part.has_diverged(), part.is_lead)
        });
        for (part, planned) in planned {
            let Some(planned) = planned.or_else(|| store_own_position(part)) else { continue };
            let Err(error) = self.apply(part, planned).await else { continue };
            if loss_of(&error) == Some(Loss::PartlyPublished)
                && boxed(inspector.disregard_lost_commit(&part.client)).await?
            {
                return Ok(Applied::UntilLostCommit(part.client.clone()));
            }
            return Err(error);
        }
        Ok(Applied::All)
    }

    async fn prepare_move(
        &mut self,
        inspector: &Inspector,
        part: &mut Part,
        command: &Command,
    ) -> Result<(), JobError> {
        match command {
            // A scheduler runs this command, so it must resolve no other stop.
            Command::Seek(SeekTarget::Next) => {
                self.check_problem(part).await?;
                let Some(source) = part.source.as_deref_mut() else { return Ok(()) };
                check_restore(&self.job, source, &part.client).await
            }
            // Only the destination knows how far the job has come. The preview must say if that input is gone.
            Command::Reset | Command::Seek(SeekTarget::Start) if part.is_behind() => {
                let LastPublished::Commit(last) = inspector.of_main_sink().published(&part.client).await? else {
                    return Ok(());
                };
                part.reached = part.decode(Some(&last.position)).ok().flatten();
                let notes = last.notes();
                if let Some(source) = &mut part.source {
                    source.restore_sample(notes.sample.as_ref());
                }
                part.found.lineage.notes.adopt(notes);
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// Any commit after a restore accepts the input that is gone since, so the preview must name that input.
    async fn plan_after_restore(&mut self, part: &mut Part, planned: Option<Move>) -> Result<Option<Move>, JobError> {
        let Some(source) = part.source.as_deref_mut() else { return Ok(planned) };
        let Some(input) = gone_since_restore(&self.job, source, &part.found).await? else { return Ok(planned) };
        let mut planned = planned.unwrap_or_else(|| Move::in_place(part, "continues after the restored commit"));
        planned.effect += &format!("; the source no longer has {input}, whose output the restore may have removed");
        Ok(Some(planned))
    }

    /// Opens the part, which fences its owner, and commits the move. A `reset` also removes what the part has stored.
    pub(super) async fn apply(&mut self, part: &mut Part, planned: Move) -> Result<(), JobError> {
        let is_reset = self.request.command == Command::Reset;
        let builder = self.conditional(part, &planned.effect, planned.repair).await?;
        let mut sink = builder.open(part.client.clone()).await?;
        if let Some(from) = planned.notes.as_ref().and_then(|notes| notes.earlier_names.first()) {
            for copy in self.job.sinks.capabilities().services.on_rename {
                if let Err(error) = copy(from.clone(), part.client.clone()).await {
                    sink.close().await?;
                    return Err(RuntimeError::Sink { call: "sink.on_rename", error }.into());
                }
            }
        }
        // While the position is stored, a repeated command can still recognize what belongs to the job.
        let committed = part.position().ok().flatten();
        if is_reset
            && let Some(source) = &mut part.source
            && let Err(error) = source.release(committed.as_ref()).await
        {
            sink.close().await?;
            return Err(JobError::Source(error));
        }
        let notes = sink.notes();
        if let Some(earlier) = planned.notes {
            notes.adopt(*earlier);
        }
        notes.failing_input = None; // The input at which a temporary error has blocked the job.
        notes.sample = part.source.as_mut().and_then(|source| source.line_sample().cloned());
        // Once the output may have rows whose input is gone, no later move clears that mark.
        notes.has_other_input = notes.has_other_input.max(Some(planned.forgets_input));
        let newest = part.found.last_txn().max(part.found.newest_record).max(part.found.newest_visible);
        match (planned.replayed, newest) {
            (Replayed::All, Some(newest)) => notes.replay(None, newest), // Outdates those commits' dead letters.
            (Replayed::After(txn), Some(newest)) => notes.replay(Some(txn), newest),
            (Replayed::Nothing, _) | (_, None) => {}
        }
        let mut result = sink.commit_action(&planned.checkpoint).await;
        if is_reset && result.is_ok() {
            result = sink.forget().await;
            if let Ok(state) = self.job.load_state(&part.client, Some(&[])).await {
                state.clean_up(sink.next_sequence()).await;
            }
        }
        result.and(sink.close().await)?;
        for call in self.job.sinks.capabilities().services.after_reset.into_iter().filter(|_| is_reset) {
            call(part.client.clone()).await.map_err(|error| RuntimeError::Sink { call: "reset", error })?;
        }
        Ok(())
    }

    async fn plan_accept(&mut self, inspector: &Inspector, part: &mut Part) -> Result<Option<Move>, JobError> {
        if part.found.other_job.is_some() {
            let effect = "accept: keeps the position, and writes later output to this job's tables or topics";
            return Ok(Some(Move::in_place(part, effect).resolving(part, History::Keep)));
        }
        if part.is_behind()
            && let Some(planned) = self.plan_catch_up(inspector, part).await?
        {
            return Ok(Some(planned));
        }
        // A job meets the destination first, so no error has named a loss of input yet.
        let consults_source = part.source.is_some() && part.found.problem.is_none();
        if consults_source && let Some(planned) = self.plan_past(part, "accept", Relocate::PastLoss).await? {
            return Ok(Some(planned.resolving(part, History::Keep)));
        }
        let resolved = resolve_in_place(part);
        if resolved.is_some() || part.found.pending == 0 {
            return Ok(resolved);
        }
        // A commit that has lost only a part of its data shows that when it is published.
        let effect = format!("accept: publishes {} pending commits, without any data that is lost", part.found.pending);
        Ok(Some(Move::in_place(part, effect).with_repair(part.repair_keeping_pending())))
    }
}

async fn plan_reset(part: &mut Part) -> Move {
    let effect = format!(
        "{RESET} removes the position, state, claims, markers and slots. The output stays, and the next run writes all \
         input again"
    );
    let gone = describe_gone_input(part, None).await;
    let planned = Move::new(Vec::new(), format!("{effect}{gone}")).with_repair(part.repair_keeping_pending());
    let replayed = if part.source.is_some() { Replayed::All } else { Replayed::Nothing };
    Move { replayed, forgets_input: !gone.is_empty(), ..planned }
}
