//! Commits a checkpoint in which the sink rejects something, with a dead letter for each rejected input.
//!
//! 1. Stage the inputs in a new transaction. That is a *pass* (`pass.rs`). If the sink *declines* an input, which means
//!    that it rejects the input and keeps the transaction, the pass stages a dead letter instead. One pass therefore
//!    suffices if the sink implements `try_write` or `check_record`.
//! 2. If an error ends the transaction, find its input by bisection, with *probes*: passes over the first inputs that
//!    are then aborted. Probes omit the known rejections, because each costs several calls. Repeat from step 1.
//! 3. Run a final pass that includes all dead letters, check the budget, and commit.
//!
//! Each probe stages all uncommitted inputs before the suspect. When that becomes costly, the search commits those as a
//! *piece* of the checkpoint and starts again with the rest, so its work stays proportional to the input.
//!
//! An input is rejected only if all inputs before it were staged and it then failed. Indexes from the sink only choose
//! what to try next. The outputs of a stateful transform are rejected one by one instead; see `outputs.rs`.

mod outputs;
mod pass;
mod replay;
mod stop;
mod stride;

use std::{collections::BTreeMap, ops::Range, time::Duration};

use tokio::time::Instant;

use super::{
    Checkpoints, Commit, Firing, Rejects, Searched,
    budget::{Load, Tally},
    causes::Causes,
    dropping::drop_elsewhere,
    outputs::{Group, Groups},
    topics::Topics,
};
use crate::{
    commit::{RuntimeError, Then},
    connector::{
        Services,
        erased::{Batch, Position, Slots},
        position::RecentRejections,
    },
    error::ErrorScope,
    job::{JobError, batch::Mark, progress::Totals, rejection::reason},
};

/// The inputs that are known to pass are committed after this many bisections...
const MAX_BISECTIONS_PER_COMMIT: usize = 16;
/// ...or once they were sent this often on average, not counting the first `FREE_SENDS`...
const MAX_SENDS_PER_INPUT: usize = 8;
const FREE_SENDS: usize = 4096;
/// ...or after this many bisections, even if few inputs have passed.
const MAX_BISECTED: usize = 1000;
/// How often a failure may vanish during its bisection before the job stops.
const MAX_INCONCLUSIVE: u32 = 3;
/// While the sink may be broken, the budget is checked after each this many bisections.
const UNEXPLAINED_PER_BUDGET_CHECK: usize = 100;
const PROGRESS_PERIOD: Duration = Duration::from_secs(5);

/// Why a pass has ended early.
enum Interrupt {
    /// The sink gave up the transaction.
    Failed(Failure),
    /// This input is rejected, and the job has no dead-letter sink.
    Unhandled(usize, RuntimeError),
    Fatal(JobError),
}

impl From<JobError> for Interrupt {
    fn from(error: JobError) -> Self {
        Self::Fatal(error)
    }
}

struct Failure {
    error: RuntimeError,
    /// No input from here on was involved.
    end: usize,
    /// The input that the sink named.
    suspect: Option<usize>,
}

/// The inputs that the next commit is to cover.
struct Piece {
    inputs: Range<usize>,
    position: Position,
    /// The inputs before this one are known to pass.
    passing_end: usize,
    /// Inputs that bisection has found.
    bisected: BTreeMap<usize, RuntimeError>,
    /// The inputs that the last successful probe has rejected. Later probes omit those before `passing_end`.
    declined: BTreeMap<usize, RuntimeError>,
    /// Step 3 has begun, so passes stage the dead letters of `bisected`. Probes do not, because a sink that consumes
    /// its records would need new letters for every probe.
    is_final: bool,
    inconclusive_bisections: u32,
    inputs_sent_since_failure: Option<usize>,
    error_after_commit: Option<JobError>,
}

impl Piece {
    fn new(inputs: Range<usize>, position: Position) -> Self {
        Self {
            passing_end: inputs.start,
            inputs,
            position,
            bisected: BTreeMap::new(),
            declined: BTreeMap::new(),
            is_final: false,
            inconclusive_bisections: 0,
            inputs_sent_since_failure: None,
            error_after_commit: None,
        }
    }

    /// Whether another pass follows a successful one that ends at this input.
    fn is_provisional(&self, end: usize) -> bool {
        !self.is_final && (end < self.inputs.end || !self.bisected.is_empty())
    }

    /// The rejections that a provisional pass need not find again. A missing reference may come with later inputs.
    fn known_rejections(&self) -> BTreeMap<usize, RuntimeError> {
        let declined = self.declined.range(..self.passing_end.min(self.inputs.end));
        let lasting = declined.filter(|(_, error)| error.staging_scope() == Some(ErrorScope::Record));
        lasting.chain(&self.bisected).map(|(input, error)| (*input, error.clone())).collect()
    }
}

pub(super) struct Search<'a, C> {
    rejects: &'a mut Rejects,
    checkpoints: &'a mut C,
    checkpoint_end: &'a Mark,
    uncommitted: Totals,
    /// The transform's outputs, by input.
    groups: Vec<Group>,
    /// The dead letters of rejected inputs, by input.
    letters: BTreeMap<usize, Group>,
    /// The records of `groups`, followed by those of `letters`.
    slots: Slots,
    piece: Piece,
    /// The inputs that the current pass has rejected.
    rejected: BTreeMap<usize, RuntimeError>,
    /// The end of the inputs that the current pass has sent.
    sent_end: usize,
    written: Totals,
    /// The transform's state is that before this input. The outputs of later inputs do not follow from that state.
    transformed_end: usize,
    /// Dead letters of earlier pieces.
    committed_letters: u64,
    /// The budget's memory before the checkpoint.
    recent: RecentRejections,
    /// How many inputs after the passing ones to try next, after a bisection. `None` tries all.
    window: Option<usize>,
    /// Set if the search is for a call of the timers, which counts as the only input.
    firing: Option<Firing>,
    /// Set while `outputs.rs` bisects the outputs of one input: that input, and how many of them end the pass.
    partial: Option<(usize, usize)>,
    /// Gives the content of an output for its dead letter.
    services: Services,
    last_error: RuntimeError,
    reported_at: Instant,
}

impl<'a, C: Checkpoints> Search<'a, C> {
    pub(super) fn new(
        rejects: &'a mut Rejects,
        checkpoints: &'a mut C,
        Groups { by_input: groups, slots }: Groups,
        end: &'a Mark,
        open: Totals,
        last_error: RuntimeError,
    ) -> Self {
        Self {
            piece: Piece::new(0..groups.len(), end.position.clone()),
            transformed_end: groups.len(),
            recent: rejects.recent,
            letters: BTreeMap::new(),
            rejected: BTreeMap::new(),
            sent_end: 0,
            written: Totals::default(),
            committed_letters: 0,
            window: None,
            firing: None,
            partial: None,
            services: checkpoints.sink().sink().capabilities().services,
            reported_at: Instant::now(),
            rejects,
            checkpoints,
            checkpoint_end: end,
            uncommitted: open,
            groups,
            slots,
            last_error,
        }
    }

    pub(super) fn of_timer(self, firing: Firing) -> Self {
        Self { firing: Some(firing), ..self }
    }

    /// Commits every input, piece by piece. If the budget postpones the checkpoint, its outputs return to the buffer.
    pub(super) async fn run(mut self, load: Load) -> Result<Searched, JobError> {
        // No record may be blamed for a commit that is not visible yet.
        self.flush_commits().await?;
        self.name_input_without_retry().await?; // A fatal error, or the only input of `skip`, needs no bisection.
        loop {
            match self.stage_and_commit(load).await {
                Ok(Searched::Committed) => {}
                Ok(Searched::Postponed) => {
                    self.rejects.buffer.outputs.grouped = Groups { by_input: self.groups, slots: self.slots };
                    return Ok(Searched::Postponed);
                }
                Err(error) => {
                    let is_blocked = error.blockage().is_some();
                    self.checkpoints.wait_out(error).await?;
                    self.rejects.locates_blockage |= is_blocked;
                    continue;
                }
            }
            if self.piece.error_after_commit.is_none() && self.piece.inputs.end == self.groups.len() {
                // After a rejection, the next checkpoint goes straight to a search.
                self.rejects.sink_error = self.rejected.into_values().next();
                drop_elsewhere(self.groups.len(), self.slots);
                return Ok(Searched::Committed);
            }
            self.flush_commits().await?;
            if let Some(error) = self.piece.error_after_commit.take() {
                return Err(error);
            }
            self.piece = Piece::new(self.piece.inputs.end..self.groups.len(), self.checkpoint_end.position.clone());
        }
    }

    async fn flush_commits(&mut self) -> Result<(), JobError> {
        match self.checkpoints.sink().flush_commits().await {
            Ok(()) => Ok(()),
            Err(error) => self.checkpoints.wait_out(error.into()).await,
        }
    }

    async fn stage_and_commit(&mut self, load: Load) -> Result<Searched, JobError> {
        while let Err(error) = self.stage_piece().await {
            // This returns the error, unless the command `skip` may skip the input that causes it.
            self.name_failing_input(error).await?;
        }
        // In a job's first load, committing only dead letters could keep a corrected input from being loaded. The rules
        // against that apply only to a piece that is the whole checkpoint.
        let load = if self.piece.inputs.len() == self.groups.len() { load } else { Load::Established };
        let Some(recent) = self.check_budget(self.piece.inputs.end, load)? else {
            self.checkpoints.sink().discard().await?;
            return Ok(Searched::Postponed);
        };
        self.commit_piece(recent).await.map(|()| Searched::Committed)
    }

    /// Rejects inputs of the piece, or shortens it, until it is staged.
    async fn stage_piece(&mut self) -> Result<(), JobError> {
        loop {
            let Range { start, end: piece_end } = self.piece.inputs;
            let window = self.window.filter(|_| !self.piece.is_final);
            let end = window.map_or(piece_end, |window| piece_end.min(self.piece.passing_end + window));
            let has_more_inputs = end < piece_end;
            let result = match self.probe(start..end).await {
                Ok(()) if has_more_inputs => {
                    self.piece.passing_end = end;
                    self.window = window.map(|window| window * 2);
                    Ok(())
                }
                Ok(()) if self.piece.is_final || self.piece.bisected.is_empty() => return Ok(()),
                // All inputs pass, but the dead letters of `bisected` are not staged yet.
                Ok(()) => {
                    self.piece.is_final = true;
                    self.piece.passing_end = start;
                    self.check_sink_works(piece_end).await
                }
                // The record that an input refers to may come after the window.
                Err(Interrupt::Failed(failure)) if has_more_inputs && is_missing_reference(&failure.error) => {
                    self.window = None;
                    Ok(())
                }
                Err(Interrupt::Failed(failure)) => self.handle_lost_transaction(failure).await,
                Err(interrupt) => Err(interrupt),
            };
            self.stop_if_interrupted(result).await?;
        }
    }

    async fn stop_if_interrupted(&mut self, result: Result<(), Interrupt>) -> Result<(), JobError> {
        match result {
            Ok(()) => Ok(()),
            Err(Interrupt::Unhandled(input, error)) => self.stop_at(input, error).await,
            Err(Interrupt::Failed(failure)) => Err(failure.error.into()),
            Err(Interrupt::Fatal(error)) => Err(error),
        }
    }

    /// Runs a pass. Unless that pass may be committed, it omits the known rejections.
    async fn probe(&mut self, inputs: Range<usize>) -> Result<(), Interrupt> {
        if !self.piece.is_provisional(inputs.end) {
            return self.pass(inputs).await;
        }
        self.pass_with_rejected(inputs, self.piece.known_rejections()).await?;
        self.piece.declined.clone_from(&self.rejected);
        Ok(())
    }

    /// Shortens the piece, or finds and rejects the input that has ended the transaction.
    async fn handle_lost_transaction(&mut self, failure: Failure) -> Result<(), Interrupt> {
        let start = self.piece.inputs.start;
        self.piece.inputs_sent_since_failure.get_or_insert(0);
        if failure.error.staging_scope() == Some(ErrorScope::Capacity) {
            let end = failure.suspect.filter(|input| *input > start).unwrap_or(start.midpoint(failure.end));
            return Ok(self.shorten(end).await?);
        }
        let Some((input, error)) = self.bisect(failure).await? else {
            self.piece.inconclusive_bisections += 1;
            self.piece.passing_end = start;
            let is_hopeless = self.piece.inconclusive_bisections >= MAX_INCONCLUSIVE;
            return if is_hopeless { Err(JobError::from(self.last_error.clone()).into()) } else { Ok(()) };
        };
        let may_pass_later = match error.staging_scope() {
            Some(ErrorScope::Capacity) => true,
            // The replacement of an earlier input is not staged yet, so this one is tried again after that commits.
            Some(ErrorScope::Reference) => !self.piece.is_final && self.piece.bisected.range(..input).next().is_some(),
            // An input that passes alone has only overfilled the transaction, or conflicts and will fail again.
            Some(ErrorScope::Unknown) if input > start => self.passes_alone(input).await?,
            _ => false,
        };
        if may_pass_later { Ok(self.shorten(input).await?) } else { self.reject_bisected(input, error).await }
    }

    async fn passes_alone(&mut self, input: usize) -> Result<bool, Interrupt> {
        match self.pass(input..input + 1).await {
            Ok(()) | Err(Interrupt::Unhandled(..)) => Ok(true),
            Err(Interrupt::Failed(_)) => Ok(false),
            Err(fatal) => Err(fatal),
        }
    }

    /// Finds the first input that makes the piece fail. `None`: the failure did not recur.
    async fn bisect(&mut self, mut failure: Failure) -> Result<Option<(usize, RuntimeError)>, Interrupt> {
        // Bad records often come in runs, so the next input is the first guess. After a rejection, the window is as
        // long as the gap before that rejection, so the window's last input is the guess.
        let expected = if self.window.is_some() { failure.end.saturating_sub(1) } else { self.piece.passing_end };
        let mut guess = Some(failure.suspect.unwrap_or(expected));
        while self.piece.passing_end < failure.end {
            let passing = self.piece.passing_end;
            guess = guess.filter(|input| (passing..failure.end).contains(input));
            let end = guess.unwrap_or(passing.midpoint(failure.end)).max(passing + 1);
            let adds_one_input = end == passing + 1;
            match self.probe(self.piece.inputs.start..end).await {
                Ok(()) => self.piece.passing_end = end,
                Err(Interrupt::Failed(found)) if adds_one_input && found.end == end => {
                    return Ok(Some((passing, found.error)));
                }
                Err(Interrupt::Failed(earlier)) => failure = earlier,
                Err(interrupt) => return Err(interrupt),
            }
        }
        Ok(None)
    }

    async fn reject_bisected(&mut self, input: usize, error: RuntimeError) -> Result<(), Interrupt> {
        if self.rejects_single_outputs(input) {
            return self.bisect_outputs(input, error).await;
        } else if !self.rejects.traits.has_letter_sink {
            return Err(Interrupt::Unhandled(input, error));
        }
        let gap_start = self.piece.bisected.range(..input).next_back().map(|(previous, _)| previous + 1);
        // A second rejection is that of the input's dead letter, which nothing can replace.
        if self.piece.bisected.insert(input, error.clone()).is_some() {
            return Err(JobError::Rejected(self.rejection(input, error).await?).into());
        }
        let found = self.piece.bisected.len();
        let end = input + 1;
        self.rejected.clone_from(&self.piece.bisected);
        if !self.piece.is_final {
            self.piece.passing_end = end;
            let gap = end - gap_start.unwrap_or(self.piece.inputs.start);
            self.window = (!is_missing_reference(&error)).then_some(gap);
        }
        if found == 1 {
            self.check_sink_works(end).await?;
        }
        let tally = self.tally(end);
        if found.is_multiple_of(UNEXPLAINED_PER_BUDGET_CHECK) && may_sink_be_broken(tally) {
            self.check_budget(end, Load::Established)?;
        }
        if self.can_shorten()
            && self.should_commit_before(end, tally)
            && let Some(cut) = self.find_cut(end).await?
        {
            self.end_piece_at(cut);
        }
        Ok(())
    }

    fn should_commit_before(&self, end: usize, tally: Tally) -> bool {
        let found = self.piece.bisected.len();
        let accepted = self.accepted_before(end).take(MAX_BISECTED).count();
        let max_sends = FREE_SENDS.max(MAX_SENDS_PER_INPUT * (end - self.piece.inputs.start));
        let is_costly = self.piece.inputs_sent_since_failure.is_some_and(|sent| sent > max_sends);
        if self.rejects.config.budget.is_over_share(tally.rejected, tally.inputs) {
            // Later inputs may bring the checkpoint within the budget. A commit now would probably stop the job.
            return found >= MAX_BISECTED || (is_costly && accepted >= MAX_BISECTED);
        }
        found >= MAX_BISECTED
            || (is_costly && accepted > 0)
            || (found >= MAX_BISECTIONS_PER_COMMIT && accepted >= found)
    }

    /// The inputs of the piece before `end` whose outputs the sink has accepted.
    fn accepted_before(&self, end: usize) -> impl Iterator<Item = usize> {
        let groups = self.groups.iter().enumerate().take(end).skip(self.piece.inputs.start);
        let is_rejected = |input| self.is_letter(input) || self.has_only_letters(input);
        groups.filter(move |(input, group)| group.count > 0 && !is_rejected(*input)).map(|(input, _)| input)
    }

    /// Stops the job if a sink that may be broken also rejects an empty transaction.
    async fn check_sink_works(&mut self, end: usize) -> Result<(), Interrupt> {
        if !may_sink_be_broken(self.tally(end)) {
            return Ok(());
        }
        let sink = self.checkpoints.sink();
        let staged = async {
            sink.discard().await?;
            sink.stage(&mut Batch::default(), Then::MoreRecords).await?;
            sink.seal().await
        };
        staged.await.map_err(|error| Interrupt::Fatal(error.into()))
    }

    /// The state at the end of a shorter piece comes from running the transform again.
    fn can_shorten(&self) -> bool {
        !self.rejects.traits.step.is_stateful || self.rejects.inputs.can_repeat.within_attempt()
    }

    async fn shorten(&mut self, end: usize) -> Result<(), JobError> {
        if end != self.piece.inputs.end {
            let cut = self.find_cut(end).await?.ok_or_else(|| self.last_error.clone())?;
            self.end_piece_at(cut);
        }
        Ok(())
    }

    /// Where a shorter piece can end: at `end`, or at the batch end before it if the source has no position for `end`.
    async fn find_cut(&mut self, end: usize) -> Result<Option<(usize, Position)>, JobError> {
        let start = self.piece.inputs.start;
        let inputs = &mut self.rejects.inputs;
        let batch_end = inputs.batch_end_before(end).filter(|(at, _)| *at > start);
        let is_exact = batch_end.as_ref().is_some_and(|(at, _)| *at == end);
        if end == self.piece.inputs.end {
            return Ok(None);
        } else if is_exact || end <= start || !inputs.can_repeat.after_restart() {
            return Ok(batch_end);
        }
        // Reading the last input again gives the position after it.
        match inputs.fetch(end - 1..end).await {
            Ok((_, position)) => Ok(position.map(|position| (end, position)).or(batch_end)),
            Err(_) if batch_end.is_some() && !inputs.has_rewound => Ok(batch_end),
            Err(cause) => Err(self.cannot_reread(&cause)),
        }
    }

    fn end_piece_at(&mut self, (end, position): (usize, Position)) {
        self.piece.inputs.end = end;
        self.piece.position = position;
        self.piece.error_after_commit = None;
        self.piece.bisected.retain(|input, _| *input < end);
        if self.rejected_outputs(end).next().is_some() {
            // The transform runs again, and its rejected outputs must be found again.
            self.piece.passing_end = self.piece.inputs.start;
            self.piece.is_final = false;
        }
    }

    /// The dead letters of the piece before `end`: those of the current pass, and those that never reached the sink.
    fn letters_before(&self, end: usize) -> u64 {
        let diverted = self.rejects.current.diverted.range(self.piece.inputs.start..end);
        (self.rejected.len() + diverted.filter(|input| !self.rejected.contains_key(input)).count()) as u64
    }

    fn causes(&self) -> Causes {
        let of_outputs = self.rejected_outputs(self.piece.inputs.end).flat_map(|(_, errors)| errors);
        self.rejects.current.diverted_causes.clone().with(self.rejected.values().chain(of_outputs))
    }

    /// The counts for the budget. The share covers all pieces so far, but the sink is evaluated by this piece alone.
    fn tally(&self, end: usize) -> Tally {
        let errors = || self.rejected.values().chain(self.rejected_outputs(end).flat_map(|(_, errors)| errors));
        let without_output = self.rejected_outputs(end).filter(|(input, _)| self.has_only_letters(**input));
        Tally {
            inputs: end as u64,
            rejected: self.committed_letters + self.letters_before(end) + without_output.count() as u64,
            rejected_by_sink: errors().count() as u64,
            is_explained: errors().any(|error| error.staging_scope() != Some(ErrorScope::Unknown)),
            has_accepted_output: self.accepted_before(end).next().is_some(),
            is_burst: false,
        }
    }

    fn topics(&self, end: usize) -> Topics {
        self.rejects.topics(self.piece.inputs.start..end, &self.rejected)
    }

    fn check_budget(&self, end: usize, load: Load) -> Result<Option<RecentRejections>, JobError> {
        let recent = RecentRejections { sink_streak: self.rejects.recent.sink_streak, ..self.recent };
        self.rejects.enforce(recent, (self.tally(end), self.topics(end)), &self.rejected, load, || self.causes())
    }

    async fn commit_piece(&mut self, recent: RecentRejections) -> Result<(), JobError> {
        let end = self.piece.inputs.end;
        let records_in = self.piece.inputs.len() as u64;
        let rejected = self.letters_before(end);
        let position = self.piece.position.clone();
        // Rows and bytes are known only for the whole checkpoint, so its last piece reports the remainder.
        let (rows_in, bytes_in, description) = match end == self.groups.len() {
            true => (self.uncommitted.rows_in, self.uncommitted.bytes_in, self.checkpoint_end.description.clone()),
            false => (records_in, 0, self.rejects.inputs.describe(&position).await),
        };
        let of_outputs = self.rejected_outputs(end).map(|(_, errors)| errors.len() as u64).sum::<u64>();
        let totals = match (&self.firing, self.groups.first()) {
            (Some(_), Some(group)) => {
                Totals { rejected: group.count as u64 - self.written.records_out, ..self.written }
            }
            _ => Totals { records_in, rows_in, bytes_in, rejected: rejected + of_outputs, ..self.written },
        };
        self.checkpoints.commit(Commit { position, description, totals, recent, saved: None }).await?;
        self.note_unreported(end);
        self.committed_letters += rejected;
        self.uncommitted.rows_in = self.uncommitted.rows_in.saturating_sub(rows_in);
        let causes = self.causes();
        let topics = self.topics(end);
        self.rejects.committed(totals, recent, &causes, topics);
        Ok(())
    }

    /// A channel's sender can ask whether its record has become a dead letter.
    fn note_unreported(&mut self, end: usize) {
        if self.rejects.inputs.can_repeat.after_restart() || self.firing.is_some() {
            return;
        }
        let of_outputs = self.rejected_outputs(end).filter_map(|(input, errors)| Some((input, errors.first()?)));
        let letters = self.rejected.iter().chain(of_outputs);
        let letters =
            Vec::from_iter(letters.map(|(input, error)| (self.rejects.inputs.ordinal(*input), reason(error))));
        self.rejects.unreported_letters.extend(letters);
    }

    fn report_progress(&mut self) {
        self.checkpoints.note_progress();
        if self.reported_at.elapsed() >= PROGRESS_PERIOD {
            self.reported_at = Instant::now();
            let checked = self.sent_end.max(self.piece.passing_end);
            let records = self.groups.len();
            let kind = super::kinds::kind_of(&self.last_error.to_string());
            tracing::info!(checked, records, kind, "searching a checkpoint for rejected records");
        }
    }
}

fn is_missing_reference(error: &RuntimeError) -> bool {
    error.staging_scope() == Some(ErrorScope::Reference)
}

/// The sink has accepted nothing, and has not said that any record is at fault.
const fn may_sink_be_broken(tally: Tally) -> bool {
    !tally.is_explained && !tally.has_accepted_output
}
