//! Passes a batch to the sink, and accounts for its memory.

use super::{Retention, Running};
use crate::{
    connector::TwoPhaseSink,
    error::ErrorScope,
    job::{JobError, Source, feed::ReadInfo, outputs::Group, progress::Totals, step::Emitted},
    runtime::RuntimeError,
};

impl<Src: Source, S: TwoPhaseSink> Running<'_, Src, S> {
    pub(super) async fn process(
        &mut self,
        mut read: ReadInfo<Src>,
        emitted: Emitted<S::Record>,
    ) -> Result<(), JobError> {
        self.has_boundaries |= read.count > 0 && !read.end.is_boundary;
        if self.has_boundaries && self.handler.is_some() {
            return Err(JobError::HandlerWithBoundaries);
        }
        let is_recoverable = !self.has_boundaries && self.retention != Retention::Rewind;
        if is_recoverable && read.count > 0 {
            self.inputs.push(&mut read, !self.is_buffer_exceeded());
            self.outputs.counts.append(&emitted.counts);
        }
        let (count, (written, reported_bytes)) = (emitted.records.len(), self.measure(&emitted.records));
        let rejected = match self.divert_reason {
            Some(reason) if written.records_out < count as u64 => {
                self.diverted.note(self.interval.records_in, &emitted, reason)
            }
            _ => 0,
        };
        let (records_in, rows_in, bytes_in) = (read.count as u64, read.rows, read.bytes as u64);
        self.interval = self.interval + Totals { records_in, rows_in, bytes_in, rejected, ..written };
        self.mark = read.end;
        self.write(emitted.records).await?;

        // A sink that compresses or reports nothing says little about memory, so the size of the inputs counts too.
        let like_inputs = read.bytes / read.count.max(1) * count.min(read.count);
        let estimate = like_inputs.max(count.saturating_mul(self.runtime.bytes_per_record()));
        let bytes = reported_bytes.unwrap_or(estimate).saturating_add(count * size_of::<S::Record>());
        let (is_rejecting, pace) = (self.rejection.is_some(), &self.feed()?.pace);
        pace.emitted(read.count, bytes);
        pace.set_rejecting(is_rejecting);
        self.output_bytes = self.output_bytes.saturating_add(bytes);
        if !is_recoverable || (self.is_buffer_exceeded() && !self.needs_outputs() && self.rejection.is_none()) {
            self.outputs.release();
            if self.may_rewind_when_full && self.inputs.copied_bytes() == 0 {
                self.retention = Retention::Rewind;
            }
        }
        self.retired.pop_front();
        Ok(())
    }

    /// Counts the outputs that are not dead letters. Also returns their memory, if the sink reports it.
    pub(in crate::job) fn measure(&self, records: &[S::Record]) -> (Totals, Option<usize>) {
        let (mut totals, mut bytes) = (Totals::default(), None);
        for record in records.iter().filter(|record| self.divert_reason.is_none_or(|reason| reason(record).is_none())) {
            let size = self.sink.record_size(record);
            totals.records_out += 1;
            totals.rows_out += size.map_or(1, |size| size.rows);
            if let Some(size) = size {
                *bytes.get_or_insert(0) += size.bytes;
            }
        }
        (totals, bytes)
    }

    pub(super) fn is_buffer_exceeded(&self) -> bool {
        self.recovery_bytes() > self.limits.replay_buffer_bytes
    }

    /// The estimated memory that recovering this checkpoint needs.
    pub(super) fn recovery_bytes(&self) -> usize {
        // Recovery needs memory for inputs without outputs too, which matters in checkpoints that have no row limit.
        let groups =
            if self.limits.is_named { self.interval.records_in as usize * size_of::<Group<S::Record>>() } else { 0 };
        self.output_bytes.saturating_add(self.inputs.copied_bytes() + groups)
    }

    /// Whether a full buffer ends the checkpoint, instead of being dropped.
    pub(super) fn needs_outputs(&self) -> bool {
        match self.retention {
            Retention::Keep => self.handler.is_some(),
            Retention::Rewind => false,
            Retention::KeepFor(_) => true,
        }
    }

    async fn write(&mut self, records: Vec<S::Record>) -> Result<(), JobError> {
        if self.limits.is_pipelined {
            self.outputs.batch = records;
            return self.write_batch().await;
        }
        let (mut records, size) = (records.into_iter(), self.runtime.batch_records());
        while records.len() > 0 {
            let free = size - self.outputs.batch.len();
            self.outputs.batch.extend(records.by_ref().take(free));
            if self.outputs.batch.len() == size {
                self.write_batch().await?;
            }
        }
        if self.rejection.is_none() && !self.outputs.batch.is_empty() {
            // The keep-alives of an open transaction tell a slow job that it was fenced.
            self.runtime.begin().await?;
        }
        Ok(())
    }

    pub(super) async fn write_batch(&mut self) -> Result<(), JobError> {
        let sent = self.outputs.batch.len();
        if sent == 0 {
            return Ok(());
        }
        let written = if self.rejection.is_none() { self.runtime.stage(&mut self.outputs.batch).await } else { Ok(()) };
        self.outputs.keep_batch(sent);
        self.note_rejection(written).await
    }

    pub(super) async fn note_rejection(&mut self, staged: Result<(), RuntimeError>) -> Result<(), JobError> {
        let Err(error) = staged else { return Ok(()) };
        // Even an error of the sink gets one more attempt if that is safe for the transform: a new writer sees a changed
        // schema, and `try_write` can tell a broken trigger from one that validates rows.
        let may_recover = |scope| {
            scope != ErrorScope::Sink
                || self.outputs.is_complete()
                || (self.retention == Retention::Rewind && self.properties.is_repeatable)
        };
        if self.has_boundaries || !error.staging_scope().is_some_and(may_recover) {
            return Err(error.into());
        }
        self.rejection = Some(error);
        Ok(self.runtime.discard().await?)
    }
}
