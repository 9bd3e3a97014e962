//! `skip`: finds the input that stops the job, and runs the job past it.

use std::{
    collections::HashSet,
    hash::{BuildHasher as _, RandomState},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use tokio::time::{Instant, sleep};

use super::{
    moves::{Move, refused},
    operator::{Operator, Part},
};
use crate::{
    beginning::beginning,
    connector::erased::{Batch, DynRead, DynSource},
    error::{Cause, ErrorScope},
    job::{
        DeadLetter, DeadLetterBudget, JobError, Relocate, StopHandle,
        api::outcome::reason,
        driver::Driver,
        progress::Reporter,
        rejects::{FindLetters, rejected_inputs},
        step::{EmittedBatch, Failure, NoRefetch},
    },
    runtime::Inspector,
};

const BATCH: usize = 512;
/// No job reads this far past its last commit.
const MAX_INPUTS: usize = 10_000_000;
/// How long a source that reports no lag may be idle before it counts as caught up.
const IDLE_TIME: Duration = Duration::from_secs(3);
const SHOWN_BYTES: usize = 200;

struct Culprit {
    letter: DeadLetter,
    /// The inputs between the last commit and this one.
    preceding: usize,
}

enum Skip {
    Input(Culprit),
    File(Move),
}

impl Operator {
    pub(super) async fn skip(&mut self, inspector: &Inspector, mut parts: Vec<Part>) -> Result<(), JobError> {
        parts.retain(|part| part.source.is_some());
        let mut skips = Vec::new();
        for part in &mut parts {
            if let Some(problem) = part.found.problem.clone() {
                return Err(problem.into());
            }
            let skip = match self.find(inspector, part).await {
                Err(JobError::Source(error)) if !error.is_temporary() && !error.is_lost() => {
                    Some(Skip::File(self.plan_aside(part).await?.ok_or(JobError::Source(error))?))
                }
                found => found?.map(Skip::Input),
            };
            let effect = skip.as_ref().map(|skip| format!("{}: {}", part.client, self.effect(skip)));
            self.report.changes.extend(effect);
            skips.push(skip);
        }
        if self.report.changes.is_empty() {
            self.report.notes.push("no input after the last commit stops the job".to_owned());
        }
        if !self.confirm(inspector, &mut parts).await? {
            return Ok(());
        }
        self.dissolve(inspector, &mut parts).await?;
        for (mut part, skip) in parts.into_iter().zip(skips) {
            match skip {
                Some(Skip::File(planned)) => self.apply(&mut part, planned, false).await?,
                Some(Skip::Input(culprit)) => self.run_past(part, culprit).await?,
                None => {}
            }
        }
        Ok(())
    }

    fn effect(&self, skip: &Skip) -> String {
        match skip {
            Skip::File(planned) => planned.effect.clone(),
            Skip::Input(culprit) => self.effect_of(culprit),
        }
    }

    fn effect_of(&self, Culprit { letter, .. }: &Culprit) -> String {
        let fate = if self.splits.sinks.has_letters() {
            "becomes a dead letter"
        } else {
            "is dropped, as the job has no dead-letter sink"
        };
        let input = if letter.position.is_empty() { "an input" } else { &letter.position };
        format!("skip: {input} {fate}: {}. Its content is {:?}", letter.reason, beginning(&letter.content, SHOWN_BYTES))
    }

    async fn plan_aside(&mut self, part: &mut Part) -> Result<Option<Move>, JobError> {
        let committed = part.position()?;
        let Some(source) = &mut part.source else { return Ok(None) };
        let relocation = source.relocate(&Relocate::PastFailure, committed.as_ref()).await.map_err(refused)?;
        self.plan_move(part, "skip", relocation, false).await
    }

    /// Reads and transforms from the last commit, and drops the outputs.
    async fn find(&mut self, inspector: &Inspector, part: &mut Part) -> Result<Option<Culprit>, JobError> {
        let (committed, stored) = (part.position()?, part.checkpoint()?.map(|stored| stored.state.to_vec()));
        let (mut step, has_letters) = (self.splits.transformation().step, self.splits.sinks.has_letters());
        self.load_state(part, stored.as_deref()).await?.restore(step.states()).map_err(JobError::State)?;
        let Some(source) = &mut part.source else { return Ok(None) };
        if source.capabilities().has_boundaries {
            return Err(JobError::Command(
                "a change cannot be skipped apart from its transaction; use `accept`".to_owned(),
            ));
        }
        source.split_records(true);
        source.seek(committed.as_ref()).await.map_err(JobError::Source)?;
        let (mut preceding, mut unnamed, hasher) = (0, HashSet::new(), RandomState::new());
        let dead_letter = self.splits.source_type.dead_letter;
        while let Some(records) = next_batch(&mut part.source, preceding).await? {
            let mut letters: Vec<_> = records.iter().map(|record| dead_letter(record, String::new())).collect();
            let failure = match step.apply(records, &mut NoRefetch).await {
                Err(Failure { cause, .. }) if cause.is_temporary() => return Err(JobError::Transform(cause)),
                Err(Failure { input, cause }) => Some((input, cause.to_string())),
                Ok(_) if has_letters => None,
                Ok(emitted) => match first_rejection(&emitted, self.splits.sinks.items.find_letters) {
                    // A job stops directly before an input that the sink rejects.
                    None if preceding == 0 => {
                        self.try_sink(inspector, part, emitted.records).await?.map(|why| (0, why))
                    }
                    rejection => rejection,
                },
            };
            let (count, before) = (letters.len(), failure.as_ref().map_or(letters.len(), |(input, _)| *input));
            let nameless = letters.iter().take(before).filter(|letter| letter.position.is_empty());
            unnamed.extend(nameless.map(|letter| hasher.hash_one(&letter.content)));
            if let Some((input, reason)) = failure.filter(|(input, _)| *input < count) {
                let letter = DeadLetter { reason, ..letters.swap_remove(input) };
                if unnamed.contains(&hasher.hash_one(&letter.content)) {
                    let why =
                        "the failing input has no position, and an earlier input has the same content; use `seek`";
                    return Err(JobError::Command(why.to_owned()));
                }
                return Ok(Some(Culprit { letter, preceding: preceding + input }));
            }
            preceding += count;
            if preceding / (BATCH * 1000) > (preceding - count) / (BATCH * 1000) {
                tracing::warn!(client = %part.client, "still looking for the failing input after {preceding} inputs");
            }
        }
        Ok(None)
    }

    /// Stages one input's outputs and aborts them. Returns the sink's reason if it rejects them.
    async fn try_sink(
        &mut self,
        inspector: &Inspector,
        part: &mut Part,
        mut outputs: Batch,
    ) -> Result<Option<String>, JobError> {
        if outputs.is_empty() || part.found.item.is_none() {
            return Ok(None);
        }
        let mut sink = self.conditional(part, "", None).await?.open(part.client.clone()).await?;
        let mut tried = sink.stage(&mut outputs, true).await;
        if tried.is_ok() {
            tried = sink.seal().await;
        }
        sink.discard().await?;
        sink.close().await?;
        part.found = inspector.inspect(&part.client).await?;
        match tried {
            Err(error) if error.staging_scope().is_some_and(|scope| scope != ErrorScope::Sink) => {
                Ok(Some(reason(&error)))
            }
            tried => Ok(tried.map(|()| None)?),
        }
    }

    /// Runs the job until the culprit, which bypasses the transform, and commits directly after it.
    async fn run_past(&mut self, mut part: Part, culprit: Culprit) -> Result<(), JobError> {
        let effect = self.effect_of(&culprit);
        let builder = self.conditional(&mut part, &effect, None).await?;
        let Some(source) = part.source else { return Ok(()) };
        let mut config = self.splits.settings.config.clone();
        (config.reads_ahead, config.budget) = (false, DeadLetterBudget::unlimited());
        (config.reads_singly_after, config.splits_records) = (culprit.preceding, true);
        let (stop, is_passed) = (StopHandle::default(), Arc::new(AtomicBool::new(false)));
        let (stopper, passed, has_letters, mut seen) =
            (stop.clone(), is_passed.clone(), self.splits.sinks.has_letters(), 0);
        let dead_letter = self.splits.source_type.dead_letter;
        let from_letter = self.splits.sinks.items.from_letter;
        let mut transformation = self.splits.transformation();
        transformation.step = transformation.step.diverting(move |record| {
            let (letter, wanted) = (dead_letter(record, culprit.letter.reason.clone()), &culprit.letter);
            let is_culprit = (&letter.position, &letter.content) == (&wanted.position, &wanted.content);
            seen += 1;
            if is_culprit || seen > MAX_INPUTS {
                stopper.stop();
            }
            passed.fetch_or(is_culprit, Ordering::Relaxed);
            is_culprit.then(|| if has_letters { from_letter(letter.or_position("skipped")) } else { Batch::default() })
        });
        let mut driver = Driver::new(part.client, source, transformation, builder, config, Reporter::default(), stop);
        Box::pin(driver.open()).await?.run().await?;
        if is_passed.load(Ordering::Relaxed) {
            return Ok(());
        }
        Err(JobError::Source(Cause::new("the failing input did not appear again, so nothing was skipped")))
    }
}

/// The next inputs, starting with a single one. `None` once the source has caught up.
async fn next_batch(source: &mut Option<Box<dyn DynSource>>, read: usize) -> Result<Option<Batch>, JobError> {
    let deadline = Instant::now() + IDLE_TIME;
    while let Some(source) = source.as_mut().filter(|_| read < MAX_INPUTS && Instant::now() < deadline) {
        match source.read(if read == 0 { 1 } else { BATCH }).await.map_err(JobError::Source)? {
            DynRead::Records(records) if !records.is_empty() => return Ok(Some(records)),
            DynRead::End => break,
            _ if source.progress().lag_records.or(source.progress().lag_bytes) == Some(0) => break,
            _ => sleep(Duration::from_millis(20)).await,
        }
    }
    Ok(None)
}

/// The first input that is unreadable or that a step rejects, and the reason.
pub(super) fn first_rejection(emitted: &EmittedBatch, find_letters: FindLetters) -> Option<(usize, String)> {
    rejected_inputs(emitted, find_letters).into_iter().next().map(|input| (input.index, input.reason))
}
