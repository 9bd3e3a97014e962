//! `seek`, `accept` and `reset`: commits without output that give a job another position.

use ratified_protocol::{ClientName, describe_position};

use super::{
    Command, SeekTarget,
    delivered::Memory,
    operator::{Operator, Part},
    shared::{has_diverged, write_back},
};
use crate::{
    connector::erased::Position,
    job::{
        JobError, Relocate, Relocation,
        api::advice,
        position::Checkpoint,
        rejects::{RecentRejections, without_letters},
        state::CommittedState,
    },
    runtime::{Inspector, Published, Repair, RuntimeError},
};

const IN_DOUBT: &str = "a dead letter that may have been redriven before is sent only with `redrive --again`";
const AFTER_RESTORE: &str = "continues after the restored commit; later input is read only if its files are present";

/// The change to one client.
pub(super) struct Move {
    /// The new checkpoint; empty for the start.
    position: Vec<u8>,
    pub(super) effect: String,
    repair: Option<Repair>,
    /// Whether committed input is read again although the destination may have its output.
    repeats: bool,
}

impl Move {
    pub(super) fn new(position: Vec<u8>, effect: impl Into<String>, repair: Option<Repair>) -> Self {
        Self { position, effect: effect.into(), repair, repeats: false }
    }
}

pub(super) fn repair(part: &Part, discards_pending: bool, adopts: Option<Published>) -> Option<Repair> {
    Some(Repair::of(&part.found, discards_pending, adopts))
}

impl Operator {
    pub(super) async fn relocate(
        &mut self,
        inspector: &Inspector,
        mut parts: Vec<Part>,
        command: &Command,
    ) -> Result<(), JobError> {
        let mut moves: Vec<Option<Move>> = Vec::new();
        let is_restored = self.splits.has_restore_note().await?;
        let has_records = parts.iter().any(|part| part.found.newest_record.is_some());
        let is_return = *command == Command::Seek(SeekTarget::Destination);
        let shared = if is_return { self.plan_shared_return(inspector, &mut parts, has_records).await? } else { None };
        let (is_shared_return, mut shared) = (shared.is_some(), shared.into_iter().flatten());
        for part in &mut parts {
            let planned = match command {
                _ if is_shared_return && part.source.is_some() => shared.next().flatten(),
                Command::Seek(SeekTarget::Destination) => self.plan_return(inspector, part, has_records).await?,
                Command::Reset => Some(plan_reset(part)),
                _ if part.source.is_none() && part.found.other_job.is_none() => {
                    plan_doubt(part, moves.iter().flatten().any(|planned| planned.repeats))?
                }
                Command::Seek(target) => self.plan_seek(part, target).await?,
                _ => self.plan_accept(inspector, part).await?,
            };
            let is_held = is_restored && part.source.is_some();
            let planned = planned.or_else(|| is_held.then(|| Move::new(unchanged(part), AFTER_RESTORE, None)));
            self.report.changes.extend(planned.iter().map(|planned| format!("{}: {}", part.client, planned.effect)));
            moves.push(planned);
        }
        if self.report.changes.is_empty() {
            let why = if *command == Command::Accept { "nothing is lost" } else { "the job is already there" };
            self.report.notes.push(why.to_owned());
        }
        if !self.confirm(inspector, &mut parts).await? {
            return Ok(());
        }
        // The letters go first: once the job has moved, a repeated command no longer sees a replay.
        let mut planned: Vec<_> = parts.into_iter().zip(moves).collect();
        // A repeated command needs the leads' positions, or for a shared return a part that still differs.
        let is_last = |part: &Part| (is_shared_return && has_diverged(part), part.is_lead);
        planned.sort_by_key(|(part, _)| (part.source.is_some(), is_last(part)));
        for (mut part, planned) in planned {
            let Some(planned) = planned.or_else(|| write_back(&part)) else { continue };
            self.apply(&mut part, planned, *command == Command::Reset).await?;
        }
        if is_restored { self.splits.remove_restore_note().await } else { Ok(()) }
    }

    pub(super) async fn apply(&mut self, part: &mut Part, planned: Move, is_reset: bool) -> Result<(), JobError> {
        let builder = self.conditional(part, &planned.effect, planned.repair).await?;
        let mut sink = builder.open(part.client.clone()).await?;
        // While the position is stored, a repeated command can still recognize what belongs to the job.
        let committed = part.position().ok().flatten();
        if let Some(source) = part.source.as_mut().filter(|_| is_reset)
            && let Err(error) = source.release(committed.as_ref()).await
        {
            sink.close().await?;
            return Err(JobError::Source(error));
        }
        let mut result = sink.commit_action(&planned.position).await;
        if is_reset && result.is_ok() {
            result = sink.forget().await;
            if let Ok(state) = self.load_state(part, Some(&[])).await {
                state.clean_up(sink.next_sequence()).await;
            }
        }
        result.and(sink.close().await)?;
        Ok(())
    }

    pub(super) fn load_state<'a>(
        &self,
        part: &Part,
        stored: Option<&'a [u8]>,
    ) -> impl Future<Output = Result<CommittedState, JobError>> + use<'a> {
        let loading =
            CommittedState::load(part.client.to_string(), self.splits.settings.config.state_store.clone(), stored);
        async move { loading.await.map_err(JobError::State) }
    }

    async fn plan_seek(&mut self, part: &mut Part, target: &SeekTarget) -> Result<Option<Move>, JobError> {
        let request = match target {
            SeekTarget::End => Relocate::End,
            SeekTarget::Time(time) => Relocate::Time(*time),
            SeekTarget::At(text) => Relocate::At(text.clone()),
            SeekTarget::Start | SeekTarget::Destination => Relocate::Start,
        };
        // Another kind of source may have stored the position. Any move may then repeat input.
        let (committed, is_start) = (part.position().ok(), request == Relocate::Start);
        let mut relocation = match &mut part.source {
            Some(source) => {
                source.relocate(&request, committed.as_ref().and_then(Option::as_ref)).await.map_err(refused)?
            }
            None => None,
        };
        if is_start && relocation.is_none() && (committed.is_none() || part.found.problem.is_some()) {
            relocation = Some(Relocation::back(None, "starts from the beginning"));
        }
        if committed.is_none() {
            relocation.iter_mut().for_each(|relocation| relocation.repeats = true);
        }
        let planned = self.plan_move(part, "seek", relocation, is_start).await?;
        Ok(resolving(part, planned, is_start))
    }

    /// Continues after a commit that only the destination knows, and that some of the job's sinks may never get.
    async fn plan_partial_commit(&mut self, inspector: &Inspector, part: &mut Part) -> Result<Option<Move>, JobError> {
        let mut planned = match self.plan_return(inspector, part, true).await {
            Err(JobError::Command(_)) => None,
            planned => planned?,
        };
        let Some(Move { effect, repair: Some(repair), .. }) = &mut planned else { return Ok(None) };
        repair.accepts_loss = repair.adopts.as_ref().is_some_and(|last| last.is_visible && !last.is_done);
        let place = effect.trim_start_matches("seek: ");
        *effect = format!("accept: {place}, without any of that commit's dead letters or other output that is lost");
        let is_partial = repair.accepts_loss;
        Ok(planned.filter(|_| is_partial))
    }

    async fn plan_accept(&mut self, inspector: &Inspector, part: &mut Part) -> Result<Option<Move>, JobError> {
        if part.found.other_job.is_some() {
            let effect = "accept: keeps the position, and writes later output to this job's tables or topics";
            return Ok(resolving(part, Some(Move::new(unchanged(part), effect, None)), false));
        }
        if matches!(part.found.problem, Some(RuntimeError::SinkAhead { .. }))
            && let Some(planned) = self.plan_partial_commit(inspector, part).await?
        {
            return Ok(Some(planned));
        }
        // A job meets the destination first, so no error has named a loss of input yet.
        let asks_source = part.source.is_some() && part.found.problem.is_none();
        let committed = if asks_source { part.position()? } else { None };
        let relocation = match part.source.as_mut().filter(|_| asks_source) {
            Some(source) => source.relocate(&Relocate::PastLoss, committed.as_ref()).await.map_err(refused)?,
            None => None,
        };
        let planned = self.plan_move(part, "accept", relocation, false).await?;
        let planned = resolving(part, planned, false);
        // A commit that has lost only a part of its data shows that when it is published.
        let effect = format!("accept: publishes {} pending commits, without any data that is lost", part.found.pending);
        let finishing = || Move::new(unchanged(part), effect, repair(part, false, None));
        Ok(planned.or_else(|| (part.found.pending > 0).then(finishing)))
    }

    /// Encodes a source's move, together with the state that belongs to the new position.
    pub(super) async fn plan_move(
        &mut self,
        part: &mut Part,
        command: &str,
        relocation: Option<Relocation<Position>>,
        starts_over: bool,
    ) -> Result<Option<Move>, JobError> {
        let Some(Relocation { position, effect, repeats }) = relocation else { return Ok(None) };
        let mut step = self.splits.transformation().step;
        let is_stateful = step.properties.is_stateful && part.source.is_some();
        let Some((position, source)) = position.zip(part.source.as_ref()) else {
            let cleared = if is_stateful { ", and clears the transform's state" } else { "" };
            return Ok(Some(Move { repeats, ..Move::new(Vec::new(), format!("{command}: {effect}{cleared}"), None) }));
        };
        let description = source.describe(&position);
        let kept = part.checkpoint().ok().flatten().filter(|_| !starts_over).map(|stored| stored.state.to_vec());
        if is_stateful && repeats && kept.is_some() {
            return Err(JobError::Command(format!(
                "this {effect}, but the transform's state already includes that input; use `seek --to start`, which also \
                 clears the state"
            )));
        }
        let state = match kept {
            None if is_stateful => {
                let empty = self.load_state(part, None).await?;
                empty.save(step.states(), (0, 0)).await.map_err(JobError::State)?.encode()
            }
            kept => kept.unwrap_or_default(),
        };
        let checkpoint =
            Checkpoint { position: &position.encode()?, recent: RecentRejections::default(), state: &state };
        let effect = format!("{command}: {effect}; continues after {description}");
        Ok(Some(Move { repeats, ..Move::new(checkpoint.encode(&description), effect, None) }))
    }

    /// The part's last commit in the destination, or why that is unknown. `has_records`: whether the destination has
    /// records of any of the job's clients.
    pub(super) async fn published(
        inspector: &Inspector,
        part: &mut Part,
        has_records: bool,
    ) -> Result<Result<Option<Published>, String>, JobError> {
        // Dead letters may be elsewhere, and then survive a restore of the output.
        let output = inspector.narrowed(without_letters);
        Ok(match output.published(&part.client).await? {
            // The rows may have been restored without the records.
            Ok(None) if !has_records && part.found.has_published => Err("it has no record of any commit".to_owned()),
            published => published,
        })
    }

    async fn plan_return(
        &mut self,
        inspector: &Inspector,
        part: &mut Part,
        has_records: bool,
    ) -> Result<Option<Move>, JobError> {
        if part.found.problem.is_none() && part.found.pending == 0 {
            return Ok(resolving(part, None, false));
        }
        let published = match Self::published(inspector, part, has_records).await? {
            Err(_) if part.source.is_none() => return plan_doubt(part, true),
            Err(why) => return Err(lacks_position(&part.client, &why)),
            Ok(None) if part.source.is_none() => {
                let effect = "forgets all redriven dead letters, which the destination lacks; redrive them again";
                return Ok(Some(Move::new(Vec::new(), effect, repair(part, true, None))));
            }
            Ok(None) => {
                let planned = self.plan_seek(part, &SeekTarget::Start).await?;
                return Ok(planned.map(|planned| Move { repair: repair(part, true, None), ..planned }));
            }
            Ok(Some(published)) => published,
        };
        let stored = Checkpoint::of_commit(Some(&published.position))?;
        match self.load_state(part, stored.as_ref().map(|stored| stored.state)).await {
            Err(JobError::State(why)) if !why.is_temporary() && part.source.is_none() => {
                let position = Memory::LOST.checkpoint(&[], "dead letters in doubt")?;
                return Ok(Some(Move::new(position, IN_DOUBT, repair(part, true, Some(published)))));
            }
            Err(JobError::State(why)) if !why.is_temporary() => {
                return Err(JobError::Command(format!(
                    "cannot load the state of the destination's last commit: {why}. Without it, empty the destination and \
                     use `seek --to start`, or write the output after the job's own last commit again with `accept`"
                )));
            }
            loaded => drop(loaded?),
        }
        if let Some((source, stored)) = part.source.as_mut().zip(stored) {
            match source.seek(Some(&source.position_decoder()(stored.position)?)).await {
                Err(error) if error.is_lost() && !source.capabilities().has_boundaries => {
                    self.report.notes.push(format!("the job will stop again, until you accept this loss: {error}"));
                }
                sought => sought.map_err(|error| {
                    JobError::Command(format!(
                        "the source cannot return to the destination's last commit: {error}. Empty the destination and \
                         use `reset`, or continue as it is with `accept`"
                    ))
                })?,
            }
        }
        let described = describe_position(published.payload.as_bytes()).unwrap_or_default();
        let effect = match part.source {
            Some(_) => format!(
                "seek: continues after {described}, where the destination's commit {} ends",
                published.write.txn
            ),
            None => format!("remembers the {described} that the destination has; redrive any others again"),
        };
        Ok(Some(Move::new(published.position.clone(), effect, repair(part, true, Some(published)))))
    }
}

fn plan_reset(part: &Part) -> Move {
    let effect = "reset: removes the position, state, claims, markers and slots. The output stays, and the next run writes all input again";
    Move::new(Vec::new(), effect, repair(part, false, None))
}

fn unchanged(part: &Part) -> Vec<u8> {
    part.encoded().unwrap_or_default().to_vec()
}

/// Makes a move also resolve the difference between the job and its destination, if there is one.
pub(super) fn resolving(part: &Part, planned: Option<Move>, starts_over: bool) -> Option<Move> {
    let Some(problem) = &part.found.problem else {
        if !part.found.has_other_store {
            // Pending commits may have lost their data, and a new start does not need them.
            let repair = repair(part, true, None).filter(|_| starts_over && part.found.pending > 0);
            return planned.map(|planned| Move { repair: planned.repair.or(repair), ..planned });
        }
        let effect = "accepts the restored or replaced coordinator, which agrees with the destination".to_owned();
        let planned = planned.unwrap_or_else(|| Move::new(unchanged(part), effect, None));
        return Some(Move { repair: repair(part, false, None), ..planned });
    };
    let consequence = match problem {
        RuntimeError::SinkAhead { .. } => "their input may be written a second time",
        _ if starts_over => "output that the destination still has is written a second time",
        _ => "the lost output is not written again",
    };
    let planned = planned.unwrap_or_else(|| Move::new(unchanged(part), "accept", None));
    let effect = format!("{}: {}; {consequence}", planned.effect, advice::fact(problem));
    Some(Move { effect, repair: repair(part, starts_over, None), ..planned })
}

/// The move of `redrive`'s client, when it can no longer tell which letters the destination has.
fn plan_doubt(part: &Part, is_replay: bool) -> Result<Option<Move>, JobError> {
    let (stored, problem) = (part.checkpoint()?, part.found.problem.as_ref());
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

pub(super) fn refused(why: crate::error::Cause) -> JobError {
    JobError::Command(why.to_string())
}

pub(super) fn lacks_position(client: &ClientName, why: &str) -> JobError {
    JobError::Command(format!(
        "cannot tell how far the destination of {client} has come: {why}. Empty it and use `seek --to start`, or continue \
         as it is with `accept`"
    ))
}
