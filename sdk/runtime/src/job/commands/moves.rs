//! `seek`, `accept` and `reset`: commits without output that give a job another position.

use ratified_protocol::{ClientName, TxnId};

use super::{
    Command, SeekTarget,
    consent::{Effect, MoveKind},
    delivered::Memory,
    operator::{Operator, Part},
    shared::{Gaps, has_diverged, write_back},
};
use crate::{
    boxed::boxed,
    commit::{Inspector, Loss, Notes, Published, Repair, RuntimeError},
    connector::{
        Replay,
        erased::{DynSink as _, Position},
        position::{Checkpoint, RecentRejections},
    },
    job::{
        JobError, Relocate, Relocation,
        advice::{
            self,
            diagnosis::{loss_of, published, replay},
        },
        checks::{
            required_position::RESET,
            restores::{check_restore, gone_since_restore},
        },
        state::CommittedState,
    },
};

pub(super) const IN_DOUBT: &str =
    "a dead letter that may have been redriven before is sent only with `redrive --again`";

pub(super) struct Move {
    /// The new checkpoint; empty for the start.
    position: Vec<u8>,
    pub(super) effect: String,
    pub(super) repair: Option<Repair>,
    /// Whether committed input is read again although the destination may have its output.
    repeats: bool,
    /// `Some` if the input of the commits after this one is read again, which outdates their dead letters. `Some(None)`
    /// means all commits.
    pub(super) replays_after: Option<Option<TxnId>>,
    /// Whether the old position accounts for input that may be gone. The new one need not.
    forgets_input: bool,
    /// Only the operator's `--forward` says that the move repeats nothing.
    pub(super) is_declared_forward: bool,
    /// The notes of the job under its other name.
    pub(super) notes: Option<Box<Notes>>,
}

impl Move {
    pub(super) fn new(position: Vec<u8>, effect: impl Into<String>, repair: Option<Repair>) -> Self {
        let effect = effect.into();
        Self {
            position,
            effect,
            repair,
            repeats: false,
            replays_after: None,
            forgets_input: false,
            is_declared_forward: false,
            notes: None,
        }
    }

    fn kind(&self, part: &Part) -> MoveKind {
        let replays = self.repeats || self.replays_after.is_some();
        MoveKind {
            replays,
            lacks_input: replays && self.forgets_input,
            accepts_difference: part.found.problem.is_some(),
            declared_forward_from: self.is_declared_forward.then(|| unchanged(part)),
        }
    }
}

/// The move of each part, in the order of the parts.
struct Plan {
    moves: Vec<Option<Move>>,
    is_shared_return: bool,
}

enum Applied {
    All,
    /// This client was to continue after a staged commit, none of which can be published.
    UntilLostCommit(ClientName),
}

/// `discards_pending` drops the decided commits that are unpublished, because their input is read again. `adopts` is
/// the destination's commit that the job continues from.
pub(super) fn repair(part: &Part, discards_pending: bool, adopts: Option<Published>) -> Option<Repair> {
    Some(Repair::of(&part.found, discards_pending, adopts))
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
            // Parked copies would otherwise continue with only some of the partitions moved.
            let moved_sources = parts
                .iter()
                .zip(&plan.moves)
                .filter(|(part, planned)| part.source.is_some() && planned.is_some())
                .count();
            if !self.has_paused && (pauses || (self.job.settings.parks && moved_sources > 1)) {
                self.has_paused = self.hold_copies().await?;
            }
            let Applied::UntilLostCommit(client) = self.apply_all(inspector, parts, plan, command).await? else {
                break;
            };
            // The job must go further back than the operator has confirmed, so that gets its own preview.
            self.discard_plan();
            self.report
                .notes
                .push(format!("the last commit of {client} has lost its staged data, so its input is read again"));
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
        let gaps = match command {
            Command::Seek(SeekTarget::Destination) => Some(Gaps::Filled),
            Command::Accept if parts.iter().any(Part::is_behind) => Some(Gaps::Kept),
            _ => None,
        };
        let shared = match gaps {
            Some(gaps) => self.plan_shared_return(inspector, parts, has_records, gaps).await?,
            None => None,
        };
        let is_shared_return = shared.is_some();
        let mut shared = shared.into_iter().flatten();
        for part in &mut *parts {
            self.prepare_move(inspector, part, command).await?;
            let takes_over = matches!(command, Command::Accept | Command::Seek(SeekTarget::Destination));
            let other_name = part.other_name.take_if(|_| takes_over);
            let other_sink = part.other_sink.take_if(|_| takes_over && other_name.is_none());
            let planned = match (command, other_name, other_sink) {
                (_, Some(other), _) => self.plan_rename(inspector, part, other).await?,
                (_, _, Some(other)) => Some(self.plan_other_sink(part, &other).await?),
                _ if is_shared_return && part.source.is_some() => shared.next().flatten(),
                (Command::Seek(SeekTarget::Destination), ..) => self.plan_return(inspector, part, has_records).await?,
                (Command::Reset, ..) => Some(plan_reset(part).await),
                _ if part.source.is_none() && part.found.other_job.is_none() => {
                    plan_doubt(part, moves.iter().flatten().any(|planned| planned.repeats))?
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
            if let Some(part) =
                parts.iter().find(|part| part.lacks_state && *command == Command::Seek(SeekTarget::Destination))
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
        command: &Command,
    ) -> Result<Applied, JobError> {
        let Plan { moves, is_shared_return } = plan;
        let mut planned: Vec<_> = parts.iter_mut().zip(moves).collect();
        // The letters go first: once the job has moved, a repeated command no longer sees a replay.
        // A repeated command needs the leads' positions, or for a shared return a part that still differs.
        let is_last = |part: &Part| (is_shared_return && has_diverged(part), part.is_lead);
        planned.sort_by_key(|(part, _)| (part.source.is_some(), is_last(part)));
        for (part, planned) in planned {
            let Some(planned) = planned.or_else(|| write_back(part)) else { continue };
            let Err(error) = self.apply(part, planned, *command == Command::Reset).await else { continue };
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
            Command::Reset | Command::Seek(SeekTarget::Start) if part.is_behind() => {
                let Ok(Some(last)) = published(inspector, &part.client, &part.found, true).await? else {
                    return Ok(());
                };
                part.reached = part.decode(Some(&last.position)).ok().flatten();
                let notes = last.notes();
                part.source.iter_mut().for_each(|source| source.restore_sample(notes.sample.as_ref()));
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
        let mut planned =
            planned.unwrap_or_else(|| Move::new(unchanged(part), "continues after the restored commit", None));
        planned.effect += &format!("; the source no longer has {input}, whose output the restore may have removed");
        Ok(Some(planned))
    }

    pub(super) async fn apply(&mut self, part: &mut Part, planned: Move, is_reset: bool) -> Result<(), JobError> {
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
        if let Some(source) = part.source.as_mut().filter(|_| is_reset)
            && let Err(error) = source.release(committed.as_ref()).await
        {
            sink.close().await?;
            return Err(JobError::Source(error));
        }
        let notes = sink.notes();
        planned.notes.into_iter().for_each(|other| notes.adopt(*other));
        notes.failing_input = None;
        notes.sample = part.source.as_mut().and_then(|source| source.line_sample().cloned());
        // Once the output may have rows whose input is gone, no later move clears that mark.
        notes.has_other_input = notes.has_other_input.max(Some(planned.forgets_input));
        let newest = part.found.last_txn().max(part.found.newest_record).max(part.found.newest_visible);
        planned.replays_after.zip(newest).into_iter().for_each(|(after, through)| notes.replay(after, through));
        let mut result = sink.commit_action(&planned.position).await;
        if is_reset && result.is_ok() {
            result = sink.forget().await;
            if let Ok(state) = self.load_state(part, Some(&[])).await {
                state.clean_up(sink.next_sequence()).await;
            }
        }
        result.and(sink.close().await)?;
        for call in self.job.sinks.capabilities().services.after_reset.into_iter().filter(|_| is_reset) {
            call(part.client.clone()).await.map_err(|error| RuntimeError::Sink { call: "reset", error })?;
        }
        Ok(())
    }

    pub(super) fn load_state<'a>(
        &self,
        part: &Part,
        stored: Option<&'a [u8]>,
    ) -> impl Future<Output = Result<CommittedState, JobError>> + use<'a> {
        let loading =
            CommittedState::load(part.client.to_string(), self.job.settings.config.state_store.clone(), stored);
        async move { loading.await.map_err(JobError::State) }
    }

    async fn plan_accept(&mut self, inspector: &Inspector, part: &mut Part) -> Result<Option<Move>, JobError> {
        if part.found.other_job.is_some() {
            let effect = "accept: keeps the position, and writes later output to this job's tables or topics";
            return Ok(resolving(part, Some(Move::new(unchanged(part), effect, None)), false));
        }
        if part.is_behind()
            && let Some(planned) = self.plan_catch_up(inspector, part).await?
        {
            return Ok(Some(planned));
        }
        // A job meets the destination first, so no error has named a loss of input yet.
        let consults_source = part.source.is_some() && part.found.problem.is_none();
        let committed = if consults_source { part.position()? } else { None };
        let relocation = match part.source.as_mut().filter(|_| consults_source) {
            Some(source) => source.relocate(&Relocate::PastLoss, committed.as_ref()).await.map_err(move_error)?,
            None => None,
        };
        let planned = self.plan_move(part, "accept", relocation, false).await?;
        let planned = resolving(part, planned, false);
        // A commit that has lost only a part of its data shows that when it is published.
        let effect = format!("accept: publishes {} pending commits, without any data that is lost", part.found.pending);
        let finishing = || Move::new(unchanged(part), effect, repair(part, false, None));
        Ok(planned.or_else(|| (part.found.pending > 0).then(finishing)))
    }

    /// Encodes a source's move, together with the state that belongs to the new position. `starts_over` drops the
    /// stored state, as `seek --to start` does.
    pub(super) async fn plan_move(
        &mut self,
        part: &mut Part,
        command: &str,
        relocation: Option<Relocation<Position>>,
        starts_over: bool,
    ) -> Result<Option<Move>, JobError> {
        let Some(Relocation { position, mut effect, repeats, is_unordered, .. }) = relocation else { return Ok(None) };
        if repeats || starts_over {
            effect += &gone_before(part, position.as_ref().filter(|_| !starts_over)).await;
        }
        let replays_after = repeats.then_some(None);
        let forgets_input = part.client == self.job.name && !gone_before(part, None).await.is_empty();
        let mut step = self.job.transformation().step;
        let is_stateful = step.properties.is_stateful && part.source.is_some();
        let Some((position, source)) = position.zip(part.source.as_ref()) else {
            let cleared = if is_stateful { "; clears the transform's state" } else { "" };
            // A position may now mean another input.
            let planned = Move::new(Vec::new(), format!("{command}: {effect}{cleared}"), None);
            return Ok(Some(Move { repeats: repeats || starts_over, replays_after, forgets_input, ..planned }));
        };
        let description = source.describe(&position);
        let kept = part.checkpoint().ok().flatten().filter(|_| !starts_over).map(|stored| stored.state.to_vec());
        if is_stateful && repeats && kept.is_some() {
            return Err(would_count_twice(&effect, is_unordered));
        }
        if repeats && is_unordered {
            effect += "; without --forward, it counts as a replay";
        }
        let state = match kept {
            None if is_stateful => {
                effect += "; the transform's state starts empty";
                let empty = self.load_state(part, None).await?;
                // The sequence only names a stored snapshot. (0, 0) precedes every commit, so a later cleanup can
                // remove it.
                empty.save(step.states(), (0, 0)).await.map_err(JobError::State)?.encode()
            }
            kept => kept.unwrap_or_default(),
        };
        let checkpoint =
            Checkpoint { position: &position.encode()?, recent: RecentRejections::default(), state: &state };
        let effect = format!("{command}: {effect}; continues after {description}");
        Ok(Some(Move {
            repeats,
            replays_after,
            forgets_input,
            ..Move::new(checkpoint.encode(&description), effect, None)
        }))
    }
}

fn would_count_twice(effect: &str, is_unordered: bool) -> JobError {
    let problem = if is_unordered {
        format!(
            "{effect}. The transform's state would count repeated input twice. If the target is after all committed \
             input, add --forward. Otherwise"
        )
    } else {
        format!("this {effect}, but the transform's state already includes that input;")
    };
    JobError::Command(format!("{problem} use `seek --to start`, which also clears the state"))
}

/// For a preview: the committed input after `from` that cannot be read again.
pub(super) async fn gone_before(part: &mut Part, from: Option<&Position>) -> String {
    let committed = part.reached.clone().map_or_else(|| part.position(), |reached| Ok(Some(reached)));
    let has_input = !matches!(committed, Ok(None)) || part.is_behind();
    let has_other_input = from.is_none() && part.found.lineage.has_other_input();
    let Some(source) = part.source.as_deref_mut().filter(|_| has_input) else { return String::new() };
    match replay(source, from, committed.ok().flatten().as_ref()).await {
        Replay::Complete if has_other_input => "; the destination may have rows that the input lacks".to_owned(),
        Replay::Complete => String::new(),
        Replay::Gone(input) => format!("; the source no longer has {input}"),
        Replay::Unknown => "; any input that the source has discarded is not read again".to_owned(),
    }
}

async fn plan_reset(part: &mut Part) -> Move {
    let effect = format!(
        "{RESET} removes the position, state, claims, markers and slots. The output stays, and the next run writes all \
         input again"
    );
    let gone = gone_before(part, None).await;
    let planned = Move::new(Vec::new(), format!("{effect}{gone}"), repair(part, false, None));
    Move { replays_after: part.source.as_ref().map(|_| None), forgets_input: !gone.is_empty(), ..planned }
}

fn unchanged(part: &Part) -> Vec<u8> {
    part.encoded().unwrap_or_default().to_vec()
}

/// Makes a move also resolve the difference between the job and its destination, if there is one.
pub(super) fn resolving(part: &Part, planned: Option<Move>, starts_over: bool) -> Option<Move> {
    let Some(problem) = &part.found.problem else {
        if !part.found.has_other_store {
            // A new start does not need unfinished commits. They may have lost their data, or would reach an emptied
            // table.
            let is_unfinished = part.found.pending > 0 || part.found.is_mid_commit;
            let repair = if starts_over && is_unfinished { repair(part, true, None) } else { None };
            return planned.map(|planned| Move { repair: planned.repair.or(repair), ..planned });
        }
        let effect = "accepts the restored or replaced coordinator, which agrees with the destination".to_owned();
        let planned = planned.unwrap_or_else(|| Move::new(unchanged(part), effect, None));
        return Some(Move { repair: repair(part, false, None), ..planned });
    };
    let consequence = match problem {
        _ if starts_over => "",
        RuntimeError::SinkAhead { .. } => "; they stay as they are",
        _ => "; the lost output is not written again",
    };
    let planned = planned.unwrap_or_else(|| Move::new(unchanged(part), "accept", None));
    let effect = format!("{}: {}{consequence}", planned.effect, advice::fact(problem));
    Some(Move { effect, repair: repair(part, starts_over, None), ..planned })
}

/// The move of `redrive`'s client, when it can no longer tell which letters the destination has.
pub(super) fn plan_doubt(part: &Part, is_replay: bool) -> Result<Option<Move>, JobError> {
    let stored = part.checkpoint()?;
    let problem = part.found.problem.as_ref();
    if problem.is_none() && !(is_replay && stored.is_some()) {
        return Ok(resolving(part, None, false));
    }
    let mut memory = Memory::of(stored.as_ref())?;
    memory.replays = memory.replays.saturating_add(1);
    memory.has_gaps |= matches!(problem, Some(RuntimeError::SinkAhead { .. }));
    let position = memory.checkpoint(stored.map_or(&[][..], |stored| stored.state), "dead letters in doubt")?;
    let is_repair = problem.is_some() || part.found.has_other_store;
    Ok(Some(Move::new(position, IN_DOUBT, repair(part, false, None).filter(|_| is_repair))))
}

/// Converts the error of a source that cannot move. A changed input has a remedy of its own.
pub(super) fn move_error(why: crate::error::Cause) -> JobError {
    if why.replacement().is_some() { JobError::Source(why) } else { JobError::Command(why.to_string()) }
}
