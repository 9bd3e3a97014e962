//! `skip`: runs the ordinary driver without committing to find what stops the job, and then again to skip it.
//!
//! A run that commits nothing is a *rehearsal*. `Permissions` lists the inputs that a run may skip, which makes them
//! dead letters. Each rehearsal that fails adds its input to the list, until one succeeds. `failures_from` instead
//! allows the first failure from an input on, and all others before the next boundary. A source can repeat its input
//! `after_restart` if it can seek, and `in_parts` if it has no transactions that a checkpoint could split.

use std::{collections::BTreeSet, sync::Arc};

use ratified_protocol::{ClientName, beginning};
use tokio::sync::Mutex;

use super::{consent::Effect, operator::Operator, part::Part, planned::Move};
use crate::{
    boxed::boxed,
    commit::Inspector,
    error::{Cause, ErrorScope},
    job::{
        Blamed, DeadLetter, JobError, Relocate, StopHandle,
        driver::Driver,
        progress::{Reporter, Totals},
        rejection::{Identity, blamed},
        rejects::{Allowance, Permissions, Rehearsal},
        repeat::Repeatability,
    },
};

const SHOWN_BYTES: usize = 200;
const SHOWN_OTHERS: usize = 20;
/// Each rehearsal finds one more input: an earlier one, or one of the same transaction.
const MAX_REHEARSALS: usize = 100;

enum Skip {
    Inputs(InputSkip),
    File(Move),
}

#[derive(Clone)]
struct InputSkip {
    permissions: Permissions,
    effect: String,
}

/// What the rehearsals of one part have found after this checkpoint.
pub(super) struct Rehearsed {
    client: ClientName,
    checkpoint: Option<Vec<u8>>,
    found: Option<InputSkip>,
}

struct Run {
    result: Result<(), JobError>,
    allowance: Arc<Allowance>,
    committed: Totals,
}

impl Operator {
    pub(super) async fn skip(&mut self, inspector: &Inspector, parts: &mut Vec<Part>) -> Result<(), JobError> {
        parts.retain(|part| part.source.is_some());
        // A rehearsal would fence the owner, which has recorded any input that it keeps retrying.
        if let Some(part) = parts.iter().find(|part| self.is_beside_owner(part)) {
            match &part.found.lineage.notes.failing_input {
                Some(input) => self.report.changes.push(format!("{}: skip: {input}. It {}", part.client, self.fate())),
                None => self.report.notes.push("the job is running, and no input has stopped it".to_owned()),
            }
            return Ok(());
        }
        let mut skips = Vec::new();
        for part in &mut *parts {
            self.check_problem(part).await?; // Fails if the part disagrees with its destination.
            let skip = match self.plan_once(inspector, part).await {
                Err(JobError::Source(error)) if !error.is_temporary() && !error.is_lost() => {
                    let past_file = self.plan_past(part, "skip", Relocate::PastFailure).await?;
                    Some(Skip::File(past_file.ok_or(JobError::Source(error))?))
                }
                planned => planned?.map(Skip::Inputs),
            };
            if let Some(Skip::Inputs(InputSkip { effect, .. }) | Skip::File(Move { effect, .. })) = &skip {
                self.report.changes.push(format!("{}: {effect}", part.client));
                self.effects.push(Effect::Skip(part.client.clone(), effect.clone()));
            }
            skips.push(skip);
        }
        if self.report.changes.is_empty() {
            self.report.notes.push("no input near the last commit stops the job".to_owned());
        }
        if !self.confirm(inspector, parts).await? {
            return Ok(());
        }
        self.store_own_positions(inspector, parts).await?; // One part's checkpoint may hold those of others.
        for (part, skip) in parts.iter_mut().zip(skips) {
            match skip {
                Some(Skip::File(planned)) => self.apply(part, planned).await?,
                Some(Skip::Inputs(skip)) => self.skip_inputs(inspector, part, skip).await?,
                None => {}
            }
        }
        self.resolve_stop().await;
        Ok(())
    }

    /// Reuses the preview's result if the part has not moved, because a rehearsal repeats the transform's side effects.
    async fn plan_once(&mut self, inspector: &Inspector, part: &mut Part) -> Result<Option<InputSkip>, JobError> {
        let checkpoint = part.encoded().map(<[u8]>::to_vec);
        let is_current = |earlier: &Rehearsed| earlier.client == part.client && earlier.checkpoint == checkpoint;
        if let Some(index) = self.rehearsed.iter().position(is_current) {
            return Ok(self.rehearsed.swap_remove(index).found);
        }
        let found = self.plan_skip(inspector, part).await?;
        self.rehearsed.push(Rehearsed { client: part.client.clone(), checkpoint, found: found.clone() });
        Ok(found)
    }

    async fn plan_skip(&mut self, inspector: &Inspector, part: &mut Part) -> Result<Option<InputSkip>, JobError> {
        let can_repeat = repeatability(part);
        let mut permissions = Permissions::default();
        // A rehearsal would use up the input of a channel, so the real run skips the first input that fails.
        if !can_repeat.after_restart() {
            permissions.failures_from = Some(0);
            permissions.skips_timer_outputs = true;
            let effect = format!("skip: runs the job, and the first input that stops it {}", self.fate());
            return Ok(Some(InputSkip { permissions, effect }));
        }
        if let Some(txn) = part.found.undecided {
            let why = format!("{txn} is undecided, so the next input is unknown; run the job first");
            return Err(JobError::Command(why));
        }
        let mut ignores_boundaries = false;
        let mut found_before = BTreeSet::new();
        for _ in 0..MAX_REHEARSALS {
            let Run { result, allowance, .. } =
                self.rehearse(inspector, part, &permissions, ignores_boundaries).await?;
            let skipped = allowance.skipped_letters();
            // Without a dead-letter sink, no writer has seen these letters.
            if let Some(letter) = skipped.iter().find(|letter| letter.details.is_forbidden) {
                return Err(JobError::Command(letter.why_forbidden()));
            }
            let ignored_boundaries = std::mem::take(&mut ignores_boundaries);
            let error = match result {
                Ok(()) if ignored_boundaries => return Err(did_not_recur()),
                Ok(()) => return Ok(self.effect_of(&skipped).map(|effect| InputSkip { permissions, effect })),
                // The record that it refers to may be in a checkpoint that the rehearsal has aborted.
                Err(error)
                    if scope_of(&error) == Some(ErrorScope::Reference) && allowance.has_aborted_checkpoints() =>
                {
                    return Ok(None);
                }
                Err(JobError::TooManyRejected { rejected, records, cause, position }) => {
                    let effect = format!(
                        "skip: makes {rejected} of {records} inputs dead letters, up to {position}, and those that \
                         follow until the job is within its budget again. Most common cause: {cause}"
                    );
                    permissions.exceeds_budget = true;
                    return Ok(Some(InputSkip { permissions, effect }));
                }
                Err(error) => error,
            };
            let is_new =
                |input: &Arc<Blamed>| !permissions.inputs.iter().any(|known| known.is(input.ordinal, &input.letter));
            let Some(input) = blamed(&error).filter(is_new) else {
                // No search names an input inside a source transaction, so one rehearsal ignores the boundaries.
                ignores_boundaries = !can_repeat.in_parts() && !ignored_boundaries && scope_of(&error).is_some();
                if ignores_boundaries {
                    continue;
                }
                return Err(error);
            };
            if can_repeat.in_parts() {
                // An input that fails again after it was dropped from the list is needed together with the others.
                let is_first_failure = found_before.insert((input.ordinal, input.letter.position.clone()));
                if is_first_failure {
                    keep_skipped_before(&mut permissions, &input, &skipped);
                }
                permissions.inputs.push(input);
            } else if matches!(error, JobError::Transform(_)) && permissions.failures_from.is_none() {
                permissions.failures_from = Some(input.ordinal);
                permissions.skips_temporary = error.is_temporary();
            } else {
                permissions.inputs.push(input);
            }
        }
        Err(JobError::Command(format!(
            "over {} inputs fail together; filter them in the transform",
            MAX_REHEARSALS / 2
        )))
    }

    fn fate(&self) -> &'static str {
        if self.job.sinks.has_letters() {
            "becomes a dead letter"
        } else {
            "is dropped, as the job has no dead-letter sink"
        }
    }

    fn effect_of(&self, skipped: &[DeadLetter]) -> Option<String> {
        let (DeadLetter { position, content, reason, .. }, others) = skipped.split_first()?;
        let mut effect =
            format!("skip: {position} {}: {reason}. Its content is {:?}", self.fate(), beginning(content, SHOWN_BYTES));
        if let Some(last) = others.last() {
            effect += &format!(". So do {} more, up to {}", others.len(), last.position);
            // Without a dead-letter sink, this is their only trace.
            for other in others.iter().take(SHOWN_OTHERS).filter(|_| !self.job.sinks.has_letters()) {
                effect += &format!("; {:?}", beginning(&other.content, SHOWN_BYTES));
            }
        }
        Some(effect)
    }

    /// A rehearsal fences the client and finishes its pending commits, so the part is inspected again.
    async fn rehearse(
        &mut self,
        inspector: &Inspector,
        part: &mut Part,
        permissions: &Permissions,
        ignores_boundaries: bool,
    ) -> Result<Run, JobError> {
        loop {
            let rehearsal = Rehearsal { start: part.resolved.clone(), ignores_boundaries };
            let run = self.run(part, Allowance::new(permissions.clone(), Some(rehearsal)), "").await?;
            inspect_unmoved(inspector, part).await?;
            if !self.separate_inputs(&run) {
                return Ok(run);
            }
        }
    }

    /// Returns whether this run must be repeated with a transaction per input.
    fn separate_inputs(&mut self, run: &Run) -> bool {
        let is_shared = run.result.as_ref().is_err_and(JobError::is_shared_transaction);
        is_shared && !std::mem::replace(&mut self.separates_inputs, true)
    }

    /// Runs the job for real, with the permissions that the preview has found.
    async fn skip_inputs(&mut self, inspector: &Inspector, part: &mut Part, skip: InputSkip) -> Result<(), JobError> {
        let InputSkip { permissions, effect } = skip;
        let was_previewed = repeatability(part).after_restart();
        let exceeds_budget = permissions.exceeds_budget;
        let mut run = self.run(part, Allowance::new(permissions.clone(), None), &effect).await?;
        if was_previewed && self.separate_inputs(&run) {
            inspect_unmoved(inspector, part).await?;
            run = self.run(part, Allowance::new(permissions, None), &effect).await?;
        }
        let Run { result, allowance, committed } = run;
        let skipped = allowance.skipped_letters();
        match result {
            // The search has committed the rejected input's replacement, and given up the inputs after it.
            Err(JobError::Rejected(rejection))
                if rejection.input.as_ref().is_some_and(|input| skipped.contains(&input.letter)) => {}
            result => result?,
        }
        let note = match self.effect_of(&skipped) {
            _ if exceeds_budget => format!("{} inputs became dead letters", committed.rejected),
            Some(_) if was_previewed => return Ok(()),
            Some(effect) => effect,
            None if was_previewed => return Err(did_not_recur()),
            None => format!("no input stopped the job; {} were loaded", committed.records_in),
        };
        self.report.notes.push(format!("{}: {note}", part.client));
        Ok(())
    }

    /// Lends the part's source to a driver.
    async fn run(&mut self, part: &mut Part, allowance: Allowance, effect: &str) -> Result<Run, JobError> {
        let builder = self.conditional(part, effect, None).await?; // Opens the part only if it is unchanged.
        let missing = || JobError::Source(Cause::new("the source is still in use"));
        let mut source = part.source.take().ok_or_else(missing)?;
        let unreadable = allowance.permissions.inputs.iter().filter(|input| input.identity == Identity::Position);
        unreadable.for_each(|input| source.pass_unreadable(&input.letter));
        let allowance = Arc::new(allowance);
        let mut config = self.job.settings.config.clone();
        config.reads_ahead = false;
        if self.separates_inputs {
            config.commit_each_input();
        }
        config.allowance = Some(allowance.clone());
        let mut transformation = self.job.transformation();
        transformation.allowance = Some(allowance.clone());
        let client = part.client.clone();
        let mut driver =
            Driver::new(client, source, transformation, builder, config, Reporter::default(), StopHandle::default());
        let result = boxed(async { driver.open().await?.run().await.map(drop) }).await;
        let committed = driver.reporter.committed;
        let source = driver.source();
        drop(driver);
        part.source = Some(Arc::into_inner(source).map(Mutex::into_inner).ok_or_else(missing)?);
        Ok(Run { result, allowance, committed })
    }
}

async fn inspect_unmoved(inspector: &Inspector, part: &mut Part) -> Result<(), JobError> {
    let found = inspector.inspect(&part.client).await?;
    if found.last_txn() != part.found.last_txn() {
        return Err(part.changed_since_preview());
    }
    part.found = found;
    Ok(())
}

/// A later input fails only if the run cannot end before it, as within one page. `Identity::Position` marks an input
/// that the source could not return.
fn keep_skipped_before(permissions: &mut Permissions, input: &Blamed, skipped: &[DeadLetter]) {
    permissions.inputs.retain(|known| {
        known.ordinal < input.ordinal
            && known.identity != Identity::Position
            && skipped.iter().any(|letter| letter.position == known.letter.position)
    });
}

fn repeatability(part: &Part) -> Repeatability {
    Repeatability::of(part.source.as_ref().map(|source| source.capabilities()).unwrap_or_default())
}

fn did_not_recur() -> JobError {
    JobError::Source(Cause::new("the failing input did not appear again, so nothing was skipped"))
}

fn scope_of(error: &JobError) -> Option<ErrorScope> {
    match error {
        JobError::Rejected(rejection) => rejection.error.staging_scope(),
        // A blocked record may be waiting for an earlier one.
        JobError::Runtime(error) if error.blockage().is_some() => Some(ErrorScope::Reference),
        JobError::Runtime(error) => error.staging_scope(),
        _ => None,
    }
}
