//! Passes batches to the sink, and decides when and how a checkpoint commits.

use tokio::time::Instant;

use super::Attempt;
use crate::{
    connector::erased::Batch,
    job::{
        Ended, JobError,
        batch::ReadInfo,
        progress::Totals,
        rejects::{Checkpoints, Commit, RecentRejections, Timing, measure},
        step::EmittedBatch,
    },
    runtime::metrics,
};

impl Attempt<'_> {
    pub(super) async fn write(&mut self, mut read: ReadInfo, emitted: EmittedBatch) -> Result<(), JobError> {
        let (open, count) = (self.checkpoints.open, emitted.records.len());
        let (written, reported_bytes) =
            measure(self.checkpoints.sink().sink(), self.rejects.traits.find_letters, &emitted.records);
        let rejected = self.rejects.receive(&mut read, &emitted, open.records_in, written.records_out)?;
        let (records_in, rows_in, bytes_in) = (read.count as u64, read.rows, read.bytes as u64);
        self.checkpoints.open = open + Totals { records_in, rows_in, bytes_in, rejected, ..written };
        self.mark = read.end;
        if self.rejects.has_rejected_batch() {
            return Ok(());
        }
        let record_bytes = emitted.records.record_bytes();
        self.send(emitted.records).await?;

        // A sink that compresses or reports nothing says little about memory, so the size of the inputs counts too.
        let like_inputs = read.bytes / read.count.max(1) * count.min(read.count);
        let estimate = like_inputs.max(count.saturating_mul(self.checkpoints.sink().bytes_per_record()));
        // A batch of one row occupies much more than its values.
        let least = if self.rejects.is_split() { read.memory } else { 0 };
        let bytes = reported_bytes.unwrap_or(estimate).max(least).saturating_add(count * record_bytes);
        let (is_rejecting, pace) = (self.rejects.is_rejecting(), &self.feed()?.pace);
        pace.emitted(read.count, bytes);
        pace.set_rejecting(is_rejecting);
        self.rejects.account(read.count, bytes, record_bytes);
        Ok(())
    }

    /// Batches that were read ahead already have a suitable size. Others are cut to the sink's.
    async fn send(&mut self, records: Batch) -> Result<(), JobError> {
        let sink = self.checkpoints.sink();
        if self.config.reads_ahead {
            self.unsent = records;
            return self.rejects.stage(sink, &mut self.unsent).await;
        }
        self.unsent.append(records);
        for mut chunk in self.unsent.take_chunks(sink.batch_records()) {
            self.rejects.stage(sink, &mut chunk).await?;
        }
        if !self.rejects.is_rejecting() && !self.unsent.is_empty() {
            // The keep-alives of an open transaction let a slow job notice that it was fenced.
            sink.begin().await?;
        }
        Ok(())
    }

    pub(super) fn is_checkpoint_due(&mut self) -> bool {
        let (open, sink) = (self.checkpoints.open, self.checkpoints.sink());
        // The estimate stands in for a sink that reports no bytes.
        let bytes = Some(sink.staged_bytes()).filter(|bytes| *bytes > 0).unwrap_or(self.rejects.output_bytes());
        self.rejects.is_checkpoint_due(open.rows_in)
            || open.records_in >= self.max_inputs
            || bytes >= self.config.checkpoint_bytes
            || self.checkpointed_at.elapsed() >= self.config.checkpoint_interval
            || sink.is_full()
    }

    /// Commits everything up to the mark, unless the job must rewind first or the budget postpones it.
    pub(super) async fn checkpoint(&mut self, ended: Option<Ended>) -> Result<(), JobError> {
        let (started, open) = (Instant::now(), self.checkpoints.open);
        if open.records_in == 0 && self.mark.position == *self.rejects.inputs.start() {
            self.checkpointed_at = started;
            return Ok(());
        }
        if self.rejects.has_rejected_batch() {
            return Ok(());
        }
        let timing = Timing { ended, is_idle: self.mark.is_idle, is_full: self.checkpoints.sink().is_full() };
        let Some(recent) = self.rejects.check_budget(open, timing)? else { return Ok(()) };
        self.rejects.stage(self.checkpoints.sink(), &mut self.unsent).await?;
        self.rejects.seal(self.checkpoints.sink(), open.records_in).await?;
        if self.rejects.must_rewind() {
            return Ok(());
        }
        if self.rejects.is_rejecting() {
            let _paused = self.feed()?.pause().await;
            if !Box::pin(self.rejects.search(&mut self.checkpoints, &self.mark, open, timing)).await? {
                return Ok(());
            }
            self.checkpointed_at = Instant::now();
        } else {
            self.commit(open, recent).await?;
            self.rejects.committed_clean(open, recent);
            let needs_copies = self.rejects.needs_copies();
            self.feed()?.pace.set_needs_copies(needs_copies);
            self.checkpointed_at = started;
        }
        metrics::checkpoint(started.elapsed());
        (self.checkpoints.open, self.max_inputs) = (Totals::default(), self.max_inputs.saturating_mul(2));
        self.rejects.restart(self.mark.position.clone()).await
    }

    pub(super) async fn commit(&mut self, totals: Totals, recent: RecentRejections) -> Result<(), JobError> {
        let (position, description) = (self.mark.position.clone(), self.mark.description.clone());
        self.checkpoints.commit(Commit { position, description, totals, recent }).await
    }
}
