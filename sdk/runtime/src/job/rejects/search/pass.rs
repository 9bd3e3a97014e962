//! One attempt to stage a range of inputs in a new transaction. A *chunk* is the inputs of one call, and the `Stride`
//! adapts its size. A *group* is the outputs of one input, which wait in `slots`. A piece with an `error_after_commit`
//! ends where the job will stop, so it is not shortened here.

use std::{
    collections::{BTreeMap, VecDeque},
    ops::Range,
    time::Duration,
};

use tokio::time::Instant;

use super::{Failure, Interrupt, Search, stride::Stride};
use crate::{
    commit::{RuntimeError, StageOutcome, WriterCall},
    error::{ErrorScope, MayBeStale, SinkError},
    job::{
        JobError,
        progress::Totals,
        rejects::{Checkpoints, budget::Load, measure, outputs::Group},
    },
};

/// Rejections are slow, so a large checkpoint is checked against the budget before its end.
const LETTERS_PER_BUDGET_CHECK: usize = 10_000;

/// A sink that leaves out rejected records gets chunks of this many batches, so that it can encode while it waits.
const BATCHES_PER_LARGE_CHUNK: usize = 8;

/// A pass may take this many times the sink's write time.
const OVERDUE_FACTOR: u32 = 2;

/// The result of a chunk of inputs that has left the transaction intact.
enum Tried {
    /// It is staged, except for these rejected inputs.
    Staged(Vec<(usize, RuntimeError)>),
    Declined {
        error: RuntimeError,
        /// The offset in the chunk of the input that the sink named.
        suspect: Option<usize>,
    },
}

impl<C: Checkpoints> Search<'_, C> {
    /// Aborts the previous pass, then stages and flushes these inputs.
    pub(super) async fn pass(&mut self, inputs: Range<usize>) -> Result<(), Interrupt> {
        self.pass_with_rejected(inputs, self.piece.bisected.clone()).await
    }

    /// A pass that does not send the inputs in `rejected`.
    pub(super) async fn pass_with_rejected(
        &mut self,
        inputs: Range<usize>,
        rejected: BTreeMap<usize, RuntimeError>,
    ) -> Result<(), Interrupt> {
        self.checkpoints.sink().discard().await.map_err(JobError::from)?;
        self.rejected = rejected;
        self.sent_end = inputs.start;
        self.written = Totals::default();
        self.rewind_state().await?;
        // A probe omits the rejected inputs. The final pass stages their dead letters.
        let queue: Vec<_> = inputs.filter(|input| self.piece.is_final || !self.rejected.contains_key(input)).collect();
        // In an ordered sink, a postponed update would overwrite a later one.
        let may_postpone = !self.checkpoints.sink().sink().capabilities().is_ordered;
        let postponed = self.stage_in_order(&queue, may_postpone).await?;
        self.stage_postponed(postponed).await?;
        if let Some((input, count)) = self.partial {
            self.stage_outputs(input, count).await?; // A probe of one input's first outputs, for `outputs.rs`.
        }
        let sealed = self.checkpoints.sink().seal().await;
        sealed.map_err(|error| self.interrupt(error, None))
    }

    /// A reference to a later input of the checkpoint passes when no record is bad, so it must pass here too.
    async fn stage_postponed(&mut self, mut postponed: Vec<usize>) -> Result<(), Interrupt> {
        while postponed.len() > 1 {
            let before = postponed.len();
            // Alternating directions resolves a chain in at most two rounds.
            postponed = self.stage_in_order(&postponed, true).await?;
            postponed.reverse();
            if postponed.len() == before {
                break;
            }
        }
        postponed.sort_unstable();
        self.stage_in_order(&postponed, false).await.map(drop)
    }

    /// Stages each input or its dead letter. Returns the inputs that were postponed for a missing reference.
    async fn stage_in_order(&mut self, queue: &[usize], may_postpone: bool) -> Result<Vec<usize>, Interrupt> {
        let mut queue = VecDeque::from(queue.to_vec());
        let mut stride = Stride::new();
        let mut postponed = Vec::new();
        let small_chunk = self.checkpoints.sink().batch_records();
        let large_chunk =
            self.rejects.config.max_write_records.unwrap_or(small_chunk.saturating_mul(BATCHES_PER_LARGE_CHUNK));
        let mut began: Option<Instant> = None;
        while let Some(&next) = queue.front() {
            self.report_progress();
            if let Some(began) = began.filter(|_| queue.back().is_some_and(|last| last + 1 == self.piece.inputs.end)) {
                self.check_duration(began.elapsed(), next)?;
            }
            let max_records = if self.rejects.sink_leaves_out { large_chunk } else { small_chunk };
            let chunk = self.next_chunk(&queue, stride.limit(), max_records);
            let written_before = self.checkpoints.sink().time_writing();
            let tried = self.try_chunk(&chunk).await?;
            // The transaction holds locks from its first write on, and none while it waits for a connection.
            let writing = self.checkpoints.sink().time_writing().saturating_sub(written_before);
            began = began.or_else(|| Instant::now().checked_sub(writing));
            let (error, suspect) = match tried {
                Tried::Declined { error, suspect } => (error, suspect),
                Tried::Staged(rejected) => {
                    stride.accepted(chunk.len());
                    queue.drain(..chunk.len());
                    // Their dead letters are staged next.
                    rejected.iter().rev().for_each(|(input, _)| queue.push_front(*input));
                    for (input, error) in rejected {
                        self.reject(input, error).await?;
                        self.rejects.sink_leaves_out = true;
                    }
                    continue;
                }
            };
            stride.rejected(chunk.len(), suspect);
            self.rejects.sink_leaves_out = false;
            let &[input] = chunk.as_slice() else { continue };
            if may_postpone && error.staging_scope() == Some(ErrorScope::Reference) {
                postponed.extend(queue.pop_front());
            } else if self.rejects_single_outputs(input) {
                self.stage_outputs(input, usize::MAX).await?;
                queue.pop_front();
            } else {
                self.check_freshness(input, &error).await?;
                self.reject(input, error).await?;
            }
        }
        Ok(postponed)
    }

    /// Ends the piece before this input if the sink may have rejected it because of the transaction's old snapshot.
    async fn check_freshness(&mut self, input: usize, error: &RuntimeError) -> Result<(), Interrupt> {
        if !error.is_marked::<MayBeStale>() || self.piece.error_after_commit.is_some() || !self.can_shorten() {
            return Ok(());
        }
        let Some((end, _)) = self.find_cut(input).await? else { return Ok(()) };
        // A capacity error makes `handle_lost_transaction` shorten the piece to `suspect`.
        let error = WriterCall::Write.error(SinkError::capacity("a rejected input needs a new snapshot"));
        Err(Interrupt::Failed(Failure { error, end: self.sent_end, suspect: Some(end) }))
    }

    /// Rejections slow a checkpoint that was sized without them. It is then shortened once, to release its locks.
    fn check_duration(&self, duration: Duration, next: usize) -> Result<(), Interrupt> {
        let is_overdue = self.rejects.config.write_time.is_some_and(|time| duration > time * OVERDUE_FACTOR);
        let has_failed = self.piece.inputs_sent_since_failure.is_some();
        if !is_overdue || has_failed || self.piece.error_after_commit.is_some() || !self.can_shorten() {
            return Ok(());
        }
        let cut = self.rejects.inputs.batch_end_before(next).map(|(end, _)| end);
        let Some(end) = cut.filter(|end| *end > self.piece.inputs.start) else { return Ok(()) };
        let error = WriterCall::Write.error(SinkError::capacity("the transaction has exceeded the sink's write time"));
        Err(Interrupt::Failed(Failure { error, end: self.sent_end, suspect: Some(end) }))
    }

    /// Makes a dead letter stand for the input from now on. If that letter is rejected too, the job stops.
    async fn reject(&mut self, input: usize, error: RuntimeError) -> Result<(), Interrupt> {
        if !self.rejects.traits.has_letter_sink {
            return Err(Interrupt::Unhandled(input, error));
        } else if self.rejected.insert(input, error.clone()).is_some() {
            return Err(JobError::Rejected(self.rejection(input, error).await?).into());
        } else if self.rejected.len().is_multiple_of(LETTERS_PER_BUDGET_CHECK) {
            self.check_budget(self.sent_end, Load::Established)?; // Without the extra rule for a first load.
        }
        Ok(())
    }

    /// Up to `limit` inputs that have up to this many outputs, and at least one.
    fn next_chunk(&self, queue: &VecDeque<usize>, limit: usize, max_records: usize) -> Vec<usize> {
        let mut records = 0;
        let fits = |input: &&usize| {
            records += self.groups.get(**input).map_or(0, |group| group.count);
            records <= max_records
        };
        let count = queue.iter().take(limit).take_while(fits).count().max(1);
        queue.iter().take(count).copied().collect()
    }

    /// The outputs that stand for an input in this pass.
    pub(super) fn group(&mut self, input: usize) -> Option<&mut Group> {
        // Most inputs come after the last rejection, and need no search.
        let is_rejected = self.rejected.last_key_value().is_some_and(|(last, _)| input <= *last)
            && self.rejected.contains_key(&input);
        if is_rejected { self.letters.get_mut(&input) } else { self.groups.get_mut(input) }
    }

    async fn try_chunk(&mut self, chunk: &[usize]) -> Result<Tried, Interrupt> {
        self.produce_outputs(chunk).await?;
        self.sent_end = chunk.iter().fold(self.sent_end, |end, input| end.max(input + 1));
        let mut portions = Vec::with_capacity(chunk.len());
        let mut ends = Vec::with_capacity(chunk.len());
        // The number of leading records that have passed `check_record`. `try_stage` advances it.
        let mut checked = 0;
        let mut sent = 0;
        for &input in chunk {
            if let Some(group) = self.group(input).filter(|group| group.count > 0 && group.is_present) {
                checked += if group.is_checked && checked == sent { group.count } else { 0 };
                sent += group.count;
                portions.push(group.portion());
            }
            ends.push(sent);
        }
        if sent == 0 {
            return Ok(Tried::Staged(Vec::new()));
        }
        // The sink can leave out a record only if that is all of an input, and its replacement goes to another sink.
        // `firing` is set if the outputs are those of timers.
        let may_leave_out = self.rejects.traits.has_letter_sink && sent == portions.len() && self.firing.is_none();
        let mut left_out = Vec::new();
        let mut records = self.slots.take(portions.iter().filter_map(|portion| portion.slot));
        let find_letters = self.rejects.traits.find_letters;
        let (mut written, _) = measure(self.checkpoints.sink().sink(), find_letters, &records);
        if let Some((_, letter)) = find_letters(&records).last() {
            self.rejects.last_letter_position.clone_from(&letter.position);
        }
        self.piece.inputs_sent_since_failure = self.piece.inputs_sent_since_failure.map(|sent| sent + chunk.len());
        let staged =
            self.checkpoints.sink().try_stage(&mut records, &mut checked, may_leave_out.then_some(&mut left_out)).await;
        let is_kept = records.len() == sent;
        if is_kept {
            self.slots.put(portions, vec![records]);
        }
        for (&input, &end) in chunk.iter().zip(&ends) {
            let Some(group) = self.group(input).filter(|group| group.count > 0) else { continue };
            group.is_checked |= end <= checked;
            group.is_present &= is_kept;
        }
        match staged {
            Ok(StageOutcome::Staged) => {
                written.records_out -= left_out.len() as u64;
                written.rows_out -= left_out.len() as u64;
                self.written = self.written + written;
                let of_input = |(index, error)| {
                    let input = chunk.get(ends.partition_point(|end| *end <= index))?;
                    Some((*input, WriterCall::Write.error(error)))
                };
                Ok(Tried::Staged(left_out.into_iter().filter_map(of_input).collect()))
            }
            Ok(StageOutcome::Declined(error)) if error.blames_a_record() => {
                Ok(Tried::Declined { suspect: named_offset(&error, &ends), error })
            }
            Ok(StageOutcome::Declined(error)) | Err(error) => {
                let suspect = named_offset(&error, &ends).and_then(|offset| chunk.get(offset).copied());
                Err(self.interrupt(error, suspect))
            }
        }
    }

    pub(super) fn interrupt(&mut self, error: RuntimeError, suspect: Option<usize>) -> Interrupt {
        if matches!(error.staging_scope(), None | Some(ErrorScope::Sink)) {
            return Interrupt::Fatal(error.into());
        }
        self.last_error = error.clone();
        Interrupt::Failed(Failure { error, end: self.sent_end, suspect })
    }
}

/// The input that holds the record which the error names, given where each input's records end.
fn named_offset(error: &RuntimeError, ends: &[usize]) -> Option<usize> {
    let index = error.record_index()?;
    ends.iter().position(|end| index < *end)
}
