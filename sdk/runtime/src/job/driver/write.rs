//! Passes the outputs of a batch to the sink, or *collects* them in `unsent` if the sink would hold a transaction from
//! its first write on. Outputs are staged through `rejects`, which keeps what a search needs.

use std::mem;

use tokio::time::Instant;

use super::{attempt::Attempt, policy::Arrival};
use crate::{
    commit::Then,
    connector::erased::Batch,
    error::Cause,
    job::{
        JobError,
        batch::ReadInfo,
        progress::Totals,
        rejects::{Checkpoints as _, Splitting, measure},
        step::EmittedBatch,
    },
};

impl Attempt<'_> {
    pub(super) async fn write(&mut self, mut read: ReadInfo, emitted: EmittedBatch) -> Result<(), JobError> {
        let open = self.checkpoints.open; // The totals of the open checkpoint so far.
        self.check_single_input(read.count)?;
        let (written, reported_bytes) =
            measure(self.checkpoints.sink().sink(), self.plan.traits.find_letters, &emitted.records);
        let rejected = self.rejects.receive(&mut read, &emitted, open.records_in, written.records_out)?;
        let batch = Totals {
            records_in: read.count as u64,
            rows_in: read.rows,
            bytes_in: read.bytes as u64,
            rejected,
            ..written
        };
        self.checkpoints.open = open + batch;
        let has_more = read.has_more();
        self.mark = read.end;
        // The sink has rejected a record of many rows. The checkpoint is discarded, and read again in smaller parts.
        if self.rejects.status().has_rejected_batch {
            return Ok(());
        }
        let count = emitted.records.len();
        let record_bytes = emitted.records.record_bytes();
        self.send(emitted.records, reported_bytes.is_some()).await?;

        let rejects = self.rejects.status();
        // A sink that compresses or reports nothing says little about memory, so the size of the inputs counts too.
        let like_inputs = read.bytes / read.count.max(1) * count.min(read.count);
        let estimate = like_inputs.max(count.saturating_mul(self.checkpoints.sink().bytes_per_record()));
        // A batch of one row occupies much more than its values.
        let least = if rejects.splitting == Splitting::Rows { read.memory } else { 0 };
        let bytes = reported_bytes.unwrap_or(estimate).max(least).saturating_add(count * record_bytes);

        let max_read = self.policy.max_read();
        let collects = self.policy.collects;
        let pace = &self.feed()?.pace;
        pace.emitted(read.count, bytes);
        pace.set_rejecting(rejects.is_rejecting(), collects);
        pace.set_max_read(max_read);
        self.rejects.account(read.count, bytes, record_bytes);
        let arrival = Arrival { read_at: read.read_at, inputs: read.count, bytes: read.bytes.max(bytes), has_more };
        self.policy.received(Instant::now(), arrival);
        Ok(())
    }

    /// The job asks for one input at a time, but a source may return more.
    fn check_single_input(&mut self, inputs: usize) -> Result<(), JobError> {
        let is_page = self.plan.config.is_per_input && inputs > 1 && !self.plan.source.has_boundaries;
        if is_page && self.checkpoints.sink().sink().capabilities().checkpoint_hint.splits_pages {
            return Err(JobError::Source(Cause::new(format!(
                "the sink needs a transaction per input, but the source has returned {inputs} records for a request of \
                 one. Make the source honor max_records, or call transaction_per_page(true) on the sink instead"
            ))));
        }
        Ok(())
    }

    async fn send(&mut self, records: Batch, has_sizes: bool) -> Result<(), JobError> {
        let reads_ahead = self.plan.config.reads_ahead;
        let sink = self.checkpoints.sink();
        let is_collecting = self.policy.collects && !sink.is_open();
        // A batch that was read ahead already has a suitable size.
        if reads_ahead && self.unsent.is_empty() && !is_collecting {
            self.unsent = records;
            return self.rejects.stage(sink, &mut self.unsent, Then::MoreRecords).await;
        }
        self.unsent.append(records);
        let rejects = self.rejects.status();
        let unsized_records = if has_sizes || sink.bytes_per_record() > 0 { 0 } else { self.unsent.len() };
        let should_begin = self.policy.should_begin(Instant::now(), rejects.output_bytes, unsized_records);
        // A transaction that began now would hold its locks while the job waits for input.
        if is_collecting && !rejects.is_rejecting() && !should_begin {
            return Ok(());
        }
        self.send_chunks().await?;
        let sink = self.checkpoints.sink();
        if reads_ahead {
            self.rejects.stage(sink, &mut self.unsent, Then::MoreRecords).await?;
        } else if !self.rejects.status().is_rejecting() && !self.unsent.is_empty() {
            // The keep-alives of an open transaction let a slow job notice that it was fenced.
            sink.begin().await?;
        }
        Ok(())
    }

    pub(super) fn chunk_records(&mut self) -> usize {
        let config = self.plan.config;
        if config.reads_ahead { config.write_records() } else { self.checkpoints.sink().batch_records() }
    }

    async fn send_chunks(&mut self) -> Result<(), JobError> {
        let size = self.chunk_records();
        let mut chunks = self.unsent.take_chunks(size).into_iter();
        while let Some(mut chunk) = chunks.next() {
            if let Err(error) = self.rejects.stage(self.checkpoints.sink(), &mut chunk, Then::MoreRecords).await {
                // The checkpoint may outlive an outage, so the other chunks return to their places.
                let remainder = mem::take(&mut self.unsent);
                for chunk in chunks.chain([remainder]) {
                    self.unsent.append(chunk);
                }
                return Err(error);
            }
        }
        Ok(())
    }

    pub(super) async fn send_rest(&mut self) -> Result<(), JobError> {
        if self.unsent.len() > self.chunk_records() {
            self.send_chunks().await?;
        }
        self.rejects.stage(self.checkpoints.sink(), &mut self.unsent, Then::Seal).await
    }
}
