//! Commits a checkpoint in which the sink rejects something.
//!
//! A pass stages a range of inputs in a new transaction, and replaces the inputs that the sink can reject without
//! losing the transaction. For the built-in sinks one pass is usually enough. An error that does end the transaction is
//! located here, by passes over shorter ranges that are then aborted.
//!
//! Either way, an input is rejected only if all inputs before it were staged and it then failed. Indexes from the sink
//! only choose what to try next.

mod pass;
mod replay;
mod stride;

use std::{collections::BTreeMap, ops::Range, time::Duration};

use tokio::time::Instant;

use super::{JobError, Source, dead_letters::Causes, outputs::Group, progress::Totals, run::Running};
use crate::{connector::TwoPhaseSink, error::ErrorScope, runtime::RuntimeError};

/// Each probe stages the whole uncommitted prefix, so the prefix is committed after this many bisections.
const MAX_BISECTIONS_PER_COMMIT: usize = 16;
/// How often a failure may vanish during its bisection before the job stops.
const MAX_INCONCLUSIVE: u32 = 3;
/// A sink that states no scope and accepts nothing counts as broken after a whole checkpoint of this many inputs...
const MIN_UNEXPLAINED: usize = 10;
/// ...or after this many inputs of a larger checkpoint.
const MAX_UNEXPLAINED: usize = 100;
const PROGRESS_PERIOD: Duration = Duration::from_secs(5);

/// Why a pass ended early.
enum Interrupt {
    /// The sink gave up the transaction.
    Failed(Failure),
    /// This input is rejected, and the job has no handler.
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
struct Piece<P> {
    inputs: Range<usize>,
    position: P,
    /// The inputs before this one are known to pass.
    passing: usize,
    /// Inputs that bisection has found.
    bisected: BTreeMap<usize, RuntimeError>,
    /// Whether passes stage the dead letters of `bisected`. They do not until the search is over, because a sink that
    /// consumes its records would need the handler to run again for every probe.
    is_final: bool,
    inconclusive: u32,
    /// Ends the job once the piece is committed.
    stop: Option<JobError>,
}

impl<P> Piece<P> {
    fn new(inputs: Range<usize>, position: P) -> Self {
        let (passing, bisected) = (inputs.start, BTreeMap::new());
        Self { inputs, position, passing, bisected, is_final: false, inconclusive: 0, stop: None }
    }
}

pub(super) struct Recovery<'a, 'j, Src: Source, S: TwoPhaseSink> {
    job: &'a mut Running<'j, Src, S>,
    /// The transform's outputs, by input.
    groups: Vec<Group<S::Record>>,
    /// The handler's outputs, by input.
    letters: BTreeMap<usize, Group<S::Record>>,
    piece: Piece<Src::Position>,
    /// The inputs that the current pass has rejected.
    rejected: BTreeMap<usize, RuntimeError>,
    /// The end of the inputs that the current pass has sent.
    reached: usize,
    written: Totals,
    /// The transform's state is that before this input. The outputs of later inputs do not follow from that state.
    transformed: usize,
    /// Dead letters of earlier pieces.
    committed_letters: u64,
    last_error: RuntimeError,
    reported_at: Instant,
}

impl<'a, 'j, Src: Source, S: TwoPhaseSink> Recovery<'a, 'j, Src, S> {
    pub(super) fn new(
        job: &'a mut Running<'j, Src, S>,
        groups: Vec<Group<S::Record>>,
        position: Src::Position,
        last_error: RuntimeError,
    ) -> Self {
        let (transformed, piece, reported_at) = (groups.len(), Piece::new(0..groups.len(), position), Instant::now());
        let (letters, rejected, reached, written, committed_letters) = Default::default();
        Self {
            job,
            groups,
            letters,
            piece,
            rejected,
            reached,
            written,
            transformed,
            committed_letters,
            last_error,
            reported_at,
        }
    }

    /// Commits every input. Returns the error of a dead letter of the last commit, if it had any.
    pub(super) async fn run(mut self) -> Result<Option<RuntimeError>, JobError> {
        let position = self.piece.position.clone();
        loop {
            // No record may be blamed for a commit that is not visible yet.
            self.job.runtime.drain().await?;
            self.stage_piece().await?;
            self.commit_piece().await?;
            if let Some(error) = self.piece.stop.take() {
                self.job.runtime.drain().await?;
                return Err(error);
            }
            if self.piece.inputs.end == self.groups.len() {
                return Ok(self.rejected.into_values().next());
            }
            self.piece = Piece::new(self.piece.inputs.end..self.groups.len(), position.clone());
        }
    }

    /// Rejects inputs of the piece, or shortens it, until it is staged.
    async fn stage_piece(&mut self) -> Result<(), JobError> {
        loop {
            let narrowed = match self.probe(self.piece.inputs.clone()).await {
                Ok(None) if self.piece.is_final || self.piece.bisected.is_empty() => return Ok(()),
                Ok(None) => {
                    (self.piece.is_final, self.piece.passing) = (true, self.piece.inputs.start);
                    self.check_sink_works(self.piece.inputs.end, MIN_UNEXPLAINED).await
                }
                Ok(Some(failure)) => self.narrow(failure).await,
                Err(interrupt) => Err(interrupt),
            };
            match narrowed {
                Ok(()) => {}
                Err(Interrupt::Unhandled(input, error)) => self.stop_before(input, error).await?,
                Err(Interrupt::Failed(failure)) => return Err(failure.error.into()),
                Err(Interrupt::Fatal(error)) => return Err(error),
            }
        }
    }

    async fn probe(&mut self, inputs: Range<usize>) -> Result<Option<Failure>, Interrupt> {
        match self.pass(inputs).await {
            Err(Interrupt::Failed(failure)) => Ok(Some(failure)),
            passed => passed.map(|()| None),
        }
    }

    async fn narrow(&mut self, failure: Failure) -> Result<(), Interrupt> {
        let start = self.piece.inputs.start;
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
            // The handler may repair the record that this one refers to.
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
        // Bad records often come in runs, so the very next input is the first guess.
        let mut guess = failure.suspect.or(Some(self.piece.passing));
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
        if self.job.handler.is_none() {
            return Err(Interrupt::Unhandled(input, error));
        }
        if self.piece.bisected.insert(input, error.clone()).is_some() {
            return Err(JobError::Rejected(self.rejection(input, error).await?.1).into());
        }
        let (found, end) = (self.piece.bisected.len(), input + 1);
        if !self.piece.is_final {
            self.piece.passing = end;
        }
        if found == 1 || found == MAX_UNEXPLAINED {
            self.check_sink_works(end, MAX_UNEXPLAINED).await?;
        }
        // A budget needs the whole checkpoint before anything commits.
        if found >= MAX_BISECTIONS_PER_COMMIT && self.accepted_before(end) >= found && self.job.limits.budget.is_none()
        {
            self.shorten(end).await?;
        }
        Ok(())
    }

    fn accepted_before(&self, end: usize) -> usize {
        let groups = self.groups.iter().enumerate().take(end).skip(self.piece.inputs.start);
        groups.filter(|(input, group)| group.count > 0 && !self.piece.bisected.contains_key(input)).count()
    }

    /// Stops the job if a sink that states no scope seems to fail whatever it is given.
    async fn check_sink_works(&mut self, end: usize, max_rejected: usize) -> Result<(), Interrupt> {
        let errors = &self.piece.bisected;
        let is_explained = errors.values().any(|error| error.staging_scope() != Some(ErrorScope::Unknown));
        if is_explained || self.accepted_before(end) > 0 {
            return Ok(());
        }
        if errors.len() >= max_rejected && self.job.limits.budget.is_none() {
            let (rejected, cause) = (errors.len() as u64, Causes::default().with(errors.values()).most_common());
            return Err(JobError::TooManyRejected { rejected, records: rejected, cause }.into());
        }
        self.stage_nothing().await.map_err(|error| Interrupt::Fatal(error.into()))
    }

    async fn stage_nothing(&mut self) -> Result<(), RuntimeError> {
        self.job.runtime.discard().await?;
        self.job.runtime.stage(&mut Vec::new()).await?;
        self.job.runtime.seal().await
    }

    async fn stop_before(&mut self, input: usize, error: RuntimeError) -> Result<(), JobError> {
        let stop = JobError::Rejected(self.rejection(input, error).await?.1);
        if self.shorten(input).await.is_err() {
            return Err(stop);
        }
        self.piece.stop = Some(stop);
        Ok(())
    }

    /// Ends the piece at `end`, or at the batch end before it if the source has no position for `end`.
    async fn shorten(&mut self, end: usize) -> Result<(), JobError> {
        let start = self.piece.inputs.start;
        if end == self.piece.inputs.end {
            return Ok(());
        }
        let mut cut = self.job.inputs.batch_end_before(end).filter(|(at, _)| *at > start);
        if end > start && cut.as_ref().is_none_or(|(at, _)| *at < end) {
            match self.job.inputs.fetch(end - 1..end).await {
                Ok((_, position)) => cut = position.map(|position| (end, position)).or(cut),
                Err(_) if cut.is_some() && !self.job.inputs.has_rewound() => {}
                Err(cause) => return Err(self.cannot_reread(&cause)),
            }
        }
        let (end, position) = cut.ok_or_else(|| self.last_error.clone())?;
        (self.piece.inputs.end, self.piece.position, self.piece.stop) = (end, position, None);
        self.piece.bisected.retain(|input, _| *input < end);
        Ok(())
    }

    /// The dead letters of the piece before `end`: those of the current pass, and those that never reached the sink.
    fn letters_before(&self, end: usize) -> u64 {
        let diverted = self.job.diverted.inputs.range(self.piece.inputs.start..end);
        (self.rejected.len() + diverted.filter(|input| !self.rejected.contains_key(input)).count()) as u64
    }

    fn causes(&self) -> Causes {
        self.job.diverted.causes.clone().with(self.rejected.values())
    }

    fn check_budget(&self, end: usize) -> Result<(), JobError> {
        let (rejected, records) = (self.committed_letters + self.letters_before(end), end as u64);
        if self.job.limits.budget.is_some_and(|budget| budget.is_exceeded(rejected, records)) {
            return Err(JobError::TooManyRejected { rejected, records, cause: self.causes().most_common() });
        }
        Ok(())
    }

    async fn commit_piece(&mut self) -> Result<(), JobError> {
        let (end, records_in) = (self.piece.inputs.end, self.piece.inputs.len() as u64);
        self.check_budget(end)?;
        let rejected = self.letters_before(end);
        self.committed_letters += rejected;
        // Rows and bytes are known only for the whole checkpoint, so its last piece reports the remainder.
        let left = self.job.interval;
        let (rows_in, bytes_in) =
            if end == self.groups.len() { (left.rows_in, left.bytes_in) } else { (records_in, 0) };
        let totals = Totals { records_in, rows_in, bytes_in, rejected, ..self.written };
        self.job.commit(self.piece.position.clone(), totals).await?;
        self.job.dead_letters.committed(rejected, &self.causes());
        Ok(())
    }

    fn report_progress(&mut self) {
        if self.reported_at.elapsed() >= PROGRESS_PERIOD {
            self.reported_at = Instant::now();
            let (checked, records) = (self.reached.max(self.piece.passing), self.groups.len());
            tracing::info!(checked, records, error = %self.last_error, "searching a checkpoint for rejected records");
        }
    }
}
