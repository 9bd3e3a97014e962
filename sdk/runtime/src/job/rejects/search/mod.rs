//! Commits a checkpoint in which the sink rejects something.
//!
//! A *pass* stages a range of inputs in a new transaction. It replaces the inputs that the sink *declines*, which means
//! rejects without losing the transaction. One pass suffices if the sink implements `try_write` or `check_record`. An
//! error that does end the transaction is located by bisection, with *probes*: passes over shorter ranges that are then
//! aborted. Each probe stages all uncommitted inputs before it. When that becomes costly, the search commits those as a
//! *piece* of the checkpoint, so its work stays proportional to the input.
//!
//! Probes omit the inputs that the sink has already declined, because each rejection costs several calls. The pass that
//! is committed sends them again.
//!
//! Either way, an input is rejected only if all inputs before it were staged and it then failed. Indexes from the sink
//! only choose what to try next.
//!
//! The outputs of a stateful transform are rejected one by one instead; see `outputs.rs`.

mod outputs;
mod pass;
mod replay;
mod stop;
mod stride;

use std::{collections::BTreeMap, ops::Range, time::Duration};

use tokio::time::Instant;

use super::{
    Checkpoints, Commit, Firing, Rejects,
    budget::{Load, Tally},
    causes::Causes,
    outputs::{Group, Groups},
    topics::Topics,
};
use crate::{
    commit::RuntimeError,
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
/// While the sink accepts nothing and blames no record, the budget is checked after each this many bisections.
const UNEXPLAINED_PER_BUDGET_CHECK: usize = 100;
const PROGRESS_PERIOD: Duration = Duration::from_secs(5);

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
    passing: usize,
    /// Inputs that bisection has found.
    bisected: BTreeMap<usize, RuntimeError>,
    /// The inputs that the last successful probe has rejected. Later probes omit those before `passing`.
    declined: BTreeMap<usize, RuntimeError>,
    /// Whether passes stage the dead letters of `bisected`. They do not until the search is over, because a sink that
    /// consumes its records would need new letters for every probe.
    is_final: bool,
    inconclusive: u32,
    /// The inputs sent since the piece first failed.
    sent: Option<usize>,
    /// Ends the job once the piece is committed.
    stop: Option<JobError>,
}

impl Piece {
    fn new(inputs: Range<usize>, position: Position) -> Self {
        Self {
            passing: inputs.start,
            inputs,
            position,
            bisected: BTreeMap::new(),
            declined: BTreeMap::new(),
            is_final: false,
            inconclusive: 0,
            sent: None,
            stop: None,
        }
    }

    /// Whether another pass follows a successful one that ends at this input.
    fn is_provisional(&self, end: usize) -> bool {
        !self.is_final && (end < self.inputs.end || !self.bisected.is_empty())
    }

    /// The rejections that a provisional pass need not find again. A missing reference may come with later inputs.
    fn known_rejections(&self) -> BTreeMap<usize, RuntimeError> {
        let declined = self.declined.range(..self.passing.min(self.inputs.end));
        let lasting = declined.filter(|(_, error)| error.staging_scope() == Some(ErrorScope::Record));
        lasting.chain(&self.bisected).map(|(input, error)| (*input, error.clone())).collect()
    }
}

pub(super) struct Search<'a, C> {
    rejects: &'a mut Rejects,
    checkpoints: &'a mut C,
    /// The end of the checkpoint.
    end: &'a Mark,
    /// The counts of the inputs that are not committed yet.
    open: Totals,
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
    reached: usize,
    written: Totals,
    /// The transform's state is that before this input. The outputs of later inputs do not follow from that state.
    transformed: usize,
    /// Dead letters of earlier pieces.
    committed_letters: u64,
    /// The budget's memory before the checkpoint.
    recent: RecentRejections,
    /// How many inputs after the passing ones to try next, after a bisection. `None` tries all.
    window: Option<usize>,
    /// Set if the search is for a call of the timers, which counts as the only input.
    firing: Option<Firing>,
    /// A pass ends with this many outputs of this input.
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
            transformed: groups.len(),
            recent: rejects.recent,
            letters: BTreeMap::new(),
            rejected: BTreeMap::new(),
            reached: 0,
            written: Totals::default(),
            committed_letters: 0,
            window: None,
            firing: None,
            partial: None,
            services: checkpoints.sink().sink().capabilities().services,
            reported_at: Instant::now(),
            rejects,
            checkpoints,
            end,
            open,
            groups,
            slots,
            last_error,
        }
    }

    pub(super) fn of_timer(self, firing: Firing) -> Self {
        Self { firing: Some(firing), ..self }
    }

    /// Commits every input. If the budget postpones the checkpoint, it commits nothing and returns the outputs.
    pub(super) async fn run(mut self, load: Load) -> Result<Option<Groups>, JobError> {
        // No record may be blamed for a commit that is not visible yet.
        self.flush_commits().await?;
        self.blame_without_retry().await?;
        loop {
            match self.stage_and_commit(load).await {
                Ok(true) => {}
                Ok(false) => return Ok(Some(Groups { by_input: self.groups, slots: self.slots })),
                Err(error) => {
                    let is_blocked = error.blockage().is_some();
                    self.checkpoints.wait_out(error).await?;
                    self.rejects.locates_blockage |= is_blocked;
                    continue;
                }
            }
            if self.piece.stop.is_none() && self.piece.inputs.end == self.groups.len() {
                self.rejects.error = self.rejected.into_values().next();
                return Ok(None);
            }
            self.flush_commits().await?;
            if let Some(error) = self.piece.stop.take() {
                return Err(error);
            }
            self.piece = Piece::new(self.piece.inputs.end..self.groups.len(), self.end.position.clone());
        }
    }

    async fn flush_commits(&mut self) -> Result<(), JobError> {
        match self.checkpoints.sink().flush_commits().await {
            Ok(()) => Ok(()),
            Err(error) => self.checkpoints.wait_out(error.into()).await,
        }
    }

    /// Returns `false` if the budget postpones the piece.
    async fn stage_and_commit(&mut self, load: Load) -> Result<bool, JobError> {
        while let Err(error) = self.stage_piece().await {
            self.blame(error).await?;
        }
        // The rules of a first load apply only to a piece that is the whole checkpoint.
        let load = if self.piece.inputs.len() == self.groups.len() { load } else { Load::Established };
        let Some(recent) = self.check_budget(self.piece.inputs.end, load)? else {
            self.checkpoints.sink().discard().await?;
            return Ok(false);
        };
        self.commit_piece(recent).await.map(|()| true)
    }

    /// Rejects inputs of the piece, or shortens it, until it is staged.
    async fn stage_piece(&mut self) -> Result<(), JobError> {
        loop {
            let Range { start, end: last } = self.piece.inputs;
            let window = self.window.filter(|_| !self.piece.is_final);
            let end = window.map_or(last, |window| last.min(self.piece.passing + window));
            let narrowed = match self.probe(start..end).await {
                Ok(None) if end < last => {
                    self.piece.passing = end;
                    self.window = window.map(|window| window * 2);
                    Ok(())
                }
                Ok(None) if self.piece.is_final || self.piece.bisected.is_empty() => return Ok(()),
                Ok(None) => {
                    self.piece.is_final = true;
                    self.piece.passing = start;
                    self.check_sink_works(last).await
                }
                // The missing record may come after the window.
                Ok(Some(failure)) if end < last && failure.error.staging_scope() == Some(ErrorScope::Reference) => {
                    self.window = None;
                    Ok(())
                }
                Ok(Some(failure)) => self.narrow(failure).await,
                Err(interrupt) => Err(interrupt),
            };
            self.handle(narrowed).await?;
        }
    }

    async fn handle(&mut self, narrowed: Result<(), Interrupt>) -> Result<(), JobError> {
        match narrowed {
            Ok(()) => Ok(()),
            Err(Interrupt::Unhandled(input, error)) => self.stop_at(input, error).await,
            Err(Interrupt::Failed(failure)) => Err(failure.error.into()),
            Err(Interrupt::Fatal(error)) => Err(error),
        }
    }

    /// Runs a pass. `None` means that it is staged, and `Some` that the sink has given up the transaction.
    async fn probe(&mut self, inputs: Range<usize>) -> Result<Option<Failure>, Interrupt> {
        let may_omit = self.piece.is_provisional(inputs.end);
        let rejected = if may_omit { self.piece.known_rejections() } else { self.piece.bisected.clone() };
        match self.pass_with_rejected(inputs, rejected).await {
            Err(Interrupt::Failed(failure)) => Ok(Some(failure)),
            Ok(()) if may_omit => {
                self.piece.declined.clone_from(&self.rejected);
                Ok(None)
            }
            passed => passed.map(|()| None),
        }
    }

    /// Reacts to a lost transaction: shortens the piece, or finds and rejects the input that has caused it.
    async fn narrow(&mut self, failure: Failure) -> Result<(), Interrupt> {
        let start = self.piece.inputs.start;
        self.piece.sent.get_or_insert(0);
        if failure.error.staging_scope() == Some(ErrorScope::Capacity) {
            let end = failure.suspect.filter(|input| *input > start).unwrap_or(start.midpoint(failure.end));
            return Ok(self.shorten(end).await?);
        }
        let Some((input, error)) = self.bisect(failure).await? else {
            self.piece.inconclusive += 1;
            self.piece.passing = start;
            let is_hopeless = self.piece.inconclusive >= MAX_INCONCLUSIVE;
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
        // Bad records often come in runs, so the very next input is the first guess. Later guesses expect the last gap.
        let mut guess =
            failure.suspect.or(Some(self.window.map_or(self.piece.passing, |_| failure.end.saturating_sub(1))));
        while self.piece.passing < failure.end {
            let passing = self.piece.passing;
            guess = guess.filter(|input| (passing..failure.end).contains(input));
            let end = guess.unwrap_or(passing.midpoint(failure.end)).max(passing + 1);
            match self.probe(self.piece.inputs.start..end).await? {
                None => self.piece.passing = end,
                Some(found) if found.end == end && end == passing + 1 => return Ok(Some((passing, found.error))),
                Some(earlier) => failure = earlier,
            }
        }
        Ok(None)
    }

    async fn reject_bisected(&mut self, input: usize, error: RuntimeError) -> Result<(), Interrupt> {
        if self.is_divisible(input) {
            return self.divide(input, error).await;
        } else if !self.rejects.traits.has_letter_sink {
            return Err(Interrupt::Unhandled(input, error));
        }
        let previous = self.piece.bisected.range(..input).next_back().map(|(previous, _)| previous + 1);
        // A second rejection is that of the input's dead letter, which nothing can replace.
        if self.piece.bisected.insert(input, error.clone()).is_some() {
            return Err(JobError::Rejected(self.rejection(input, error).await?).into());
        }
        let found = self.piece.bisected.len();
        let end = input + 1;
        self.rejected.clone_from(&self.piece.bisected);
        if !self.piece.is_final {
            self.piece.passing = end;
            let gap = end - previous.unwrap_or(self.piece.inputs.start);
            self.window = Some(gap).filter(|_| error.staging_scope() != Some(ErrorScope::Reference));
        }
        if found == 1 {
            self.check_sink_works(end).await?;
        }
        let tally = self.tally(end);
        if found.is_multiple_of(UNEXPLAINED_PER_BUDGET_CHECK) && !tally.is_explained && !tally.has_accepted_output {
            self.check_budget(end, Load::Established)?;
        }
        if self.can_shorten()
            && self.should_commit_before(end, tally)
            && let Some(cut) = self.find_cut(end).await?
        {
            self.cut(cut);
        }
        Ok(())
    }

    fn should_commit_before(&self, end: usize, tally: Tally) -> bool {
        let found = self.piece.bisected.len();
        let accepted = self.accepted_before(end).take(MAX_BISECTED).count();
        let is_costly = self.piece.sent > Some(FREE_SENDS.max(MAX_SENDS_PER_INPUT * (end - self.piece.inputs.start)));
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

    /// Stops the job if a sink that has accepted nothing and blamed no record also rejects an empty transaction.
    async fn check_sink_works(&mut self, end: usize) -> Result<(), Interrupt> {
        let tally = self.tally(end);
        if tally.is_explained || tally.has_accepted_output {
            return Ok(());
        }
        let sink = self.checkpoints.sink();
        let staged = async {
            sink.discard().await?;
            sink.stage(&mut Batch::default(), false).await?;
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
            self.cut(cut);
        }
        Ok(())
    }

    /// `end` and its position, or the batch end before it if the source has no position for `end`.
    async fn find_cut(&mut self, end: usize) -> Result<Option<(usize, Position)>, JobError> {
        let start = self.piece.inputs.start;
        let inputs = &mut self.rejects.inputs;
        let cut = inputs.batch_end_before(end).filter(|(at, _)| *at > start);
        if end == self.piece.inputs.end {
            return Ok(None);
        } else if end <= start || !inputs.can_repeat.after_restart() || cut.as_ref().is_some_and(|(at, _)| *at == end) {
            return Ok(cut);
        }
        match inputs.fetch(end - 1..end).await {
            Ok((_, position)) => Ok(position.map(|position| (end, position)).or(cut)),
            Err(_) if cut.is_some() && !inputs.has_rewound() => Ok(cut),
            Err(cause) => Err(self.cannot_reread(&cause)),
        }
    }

    fn cut(&mut self, (end, position): (usize, Position)) {
        self.piece.inputs.end = end;
        self.piece.position = position;
        self.piece.stop = None;
        self.piece.bisected.retain(|input, _| *input < end);
        if self.rejected_outputs(end).next().is_some() {
            // The transform runs again, and its rejected outputs must be found again.
            self.piece.passing = self.piece.inputs.start;
            self.piece.is_final = false;
        }
    }

    /// The dead letters of the piece before `end`: those of the current pass, and those that never reached the sink.
    fn letters_before(&self, end: usize) -> u64 {
        let diverted = self.rejects.diverted.0.range(self.piece.inputs.start..end);
        (self.rejected.len() + diverted.filter(|input| !self.rejected.contains_key(input)).count()) as u64
    }

    fn causes(&self) -> Causes {
        let of_outputs = self.rejected_outputs(self.piece.inputs.end).flat_map(|(_, errors)| errors);
        self.rejects.diverted.1.clone().with(self.rejected.values().chain(of_outputs))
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
            true => (self.open.rows_in, self.open.bytes_in, self.end.description.clone()),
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
        self.open.rows_in = self.open.rows_in.saturating_sub(rows_in);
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
        self.rejects.unreported.extend(letters);
    }

    fn report_progress(&mut self) {
        self.checkpoints.note_progress();
        if self.reported_at.elapsed() >= PROGRESS_PERIOD {
            self.reported_at = Instant::now();
            let checked = self.reached.max(self.piece.passing);
            let records = self.groups.len();
            let kind = super::kinds::kind_of(&self.last_error.to_string());
            tracing::info!(checked, records, kind, "searching a checkpoint for rejected records");
        }
    }
}
