//! Passes batches to the sink, and decides when and how a checkpoint commits.

use std::time::Duration;

use tokio::time::Instant;

use super::{
    Attempt,
    feed::Feed,
    policy::{
        cadence::{Arrival, MAX_COLLECTED_BYTES, Open},
        write_limit::WriteLimit,
    },
};
use crate::{
    boxed::boxed,
    commit::metrics,
    connector::{erased::Batch, position::RecentRejections},
    job::{
        Ended, JobError,
        batch::ReadInfo,
        progress::Totals,
        rejects::{Checkpoints, Commit, Timing, measure},
        state::Saved,
        step::EmittedBatch,
    },
};

impl Attempt<'_> {
    pub(super) async fn write(&mut self, mut read: ReadInfo, emitted: EmittedBatch) -> Result<(), JobError> {
        let (open, count) = (self.checkpoints.open, emitted.records.len());
        let (written, reported_bytes) =
            measure(self.checkpoints.sink().sink(), self.rejects.traits.find_letters, &emitted.records);
        let rejected = self.rejects.receive(&mut read, &emitted, open.records_in, written.records_out)?;
        let (records_in, rows_in, bytes_in) = (read.count as u64, read.rows, read.bytes as u64);
        self.checkpoints.open = open + Totals { records_in, rows_in, bytes_in, rejected, ..written };
        let has_more =
            if read.end.is_idle { read.end.progress.lag_records > Some(0) } else { read.count >= read.requested };
        let mut arrival = Arrival { read_at: read.read_at, inputs: read.count, bytes: read.bytes, has_more };
        self.mark = read.end;
        if self.rejects.has_rejected_batch() {
            return Ok(());
        }
        let record_bytes = emitted.records.record_bytes();
        self.send(emitted.records, reported_bytes.is_some()).await?;

        // A sink that compresses or reports nothing says little about memory, so the size of the inputs counts too.
        let like_inputs = read.bytes / read.count.max(1) * count.min(read.count);
        let estimate = like_inputs.max(count.saturating_mul(self.checkpoints.sink().bytes_per_record()));
        // A batch of one row occupies much more than its values.
        let least = if self.rejects.is_split() { read.memory } else { 0 };
        let bytes = reported_bytes.unwrap_or(estimate).max(least).saturating_add(count * record_bytes);
        let max_read = self.write_limit.map_or(usize::MAX, WriteLimit::max_read);
        let (is_rejecting, pace) = (self.rejects.is_rejecting(), &self.feed()?.pace);
        pace.emitted(read.count, bytes);
        pace.set_rejecting(is_rejecting);
        pace.set_max_read(max_read);
        self.rejects.account(read.count, bytes, record_bytes);
        arrival.bytes = arrival.bytes.max(bytes);
        self.cadence.received(Instant::now(), arrival);
        Ok(())
    }

    /// Batches that were read ahead already have a suitable size. Others are cut to the sink's.
    async fn send(&mut self, records: Batch, has_sizes: bool) -> Result<(), JobError> {
        let sink = self.checkpoints.sink();
        if self.config.reads_ahead && self.unsent.is_empty() && (sink.is_open() || !self.collects) {
            self.unsent = records;
            return self.rejects.stage(sink, &mut self.unsent, false).await;
        }
        self.unsent.append(records);
        let is_collecting = self.collects && !sink.is_open() && !self.rejects.is_rejecting();
        let unsized_records = if has_sizes || sink.bytes_per_record() > 0 { 0 } else { self.unsent.len() };
        let should_begin = self.cadence.should_begin(Instant::now(), self.rejects.output_bytes(), unsized_records);
        if is_collecting && !should_begin {
            return Ok(());
        }
        self.send_chunks().await?;
        let sink = self.checkpoints.sink();
        if self.config.reads_ahead {
            return self.rejects.stage(sink, &mut self.unsent, false).await;
        }
        if !self.rejects.is_rejecting() && !self.unsent.is_empty() {
            // The keep-alives of an open transaction let a slow job notice that it was fenced.
            sink.begin().await?;
        }
        Ok(())
    }

    pub(super) fn chunk_records(&mut self) -> usize {
        if self.config.reads_ahead { self.config.batch_records } else { self.checkpoints.sink().batch_records() }
    }

    /// Sends the full batches among the unsent records.
    async fn send_chunks(&mut self) -> Result<(), JobError> {
        let size = self.chunk_records();
        let mut chunks = self.unsent.take_chunks(size).into_iter();
        while let Some(mut chunk) = chunks.next() {
            if let Err(error) = self.rejects.stage(self.checkpoints.sink(), &mut chunk, false).await {
                // The checkpoint may outlive an outage.
                let remainder = std::mem::take(&mut self.unsent);
                chunks.chain([remainder]).for_each(|chunk| self.unsent.append(chunk));
                return Err(error);
            }
        }
        Ok(())
    }

    pub(super) fn due_at(&mut self) -> Instant {
        let open = self.checkpoints.open;
        self.cadence.due_at(Open {
            may_be_prompt: open.records_in > 0 && !self.awaits_evidence(),
            has_letters: open.rejected > 0 || self.rejects.is_rejecting(),
            holds_transaction: self.collects && self.checkpoints.sink().is_open(),
        })
    }

    /// A prompt checkpoint may be too small to tell a bad record from a broken sink. It then lasts its full interval.
    fn awaits_evidence(&self) -> bool {
        let inputs = self.checkpoints.open.records_in;
        self.config.is_prompt && self.rejects.needs_evidence(inputs) && Instant::now() < self.cadence.latest()
    }

    pub(super) fn is_checkpoint_due(&mut self) -> bool {
        let (open, sink) = (self.checkpoints.open, self.checkpoints.sink());
        // The estimate stands in for a sink that reports no bytes.
        let bytes = Some(sink.staged_bytes()).filter(|bytes| *bytes > 0).unwrap_or(self.rejects.output_bytes());
        let is_full = sink.is_full();
        let is_large = self.rejects.is_large(open.rows_in) || bytes >= self.config.checkpoint_bytes;
        let is_small_for_state =
            self.config.is_small_for_state(open.bytes_in.max(bytes), self.checkpoints.state.bytes());
        let is_at_limit = |limit: WriteLimit| open.records_out >= limit.records || bytes >= MAX_COLLECTED_BYTES;
        is_full
            || self.write_limit.is_some_and(is_at_limit)
            || self.rejects.must_commit(open.rows_in)
            || (is_large && !is_small_for_state)
            || open.records_in >= self.max_inputs
            || self.is_time_up()
            || self.is_tick_due()
    }

    /// A collected checkpoint also takes the batches that have already been read.
    fn is_time_up(&mut self) -> bool {
        let now = Instant::now();
        let is_collecting = self.collects && !self.checkpoints.sink().is_open();
        let takes_more =
            is_collecting && now < self.cadence.latest() && self.feed.as_ref().is_some_and(Feed::has_batch);
        now >= self.due_at() && !takes_more
    }

    /// Commits everything up to the mark, unless the job must rewind first or the budget postpones it.
    pub(super) async fn checkpoint(&mut self, ended: Option<Ended>) -> Result<(), JobError> {
        let (started, open) = (Instant::now(), self.checkpoints.open);
        if open.records_in == 0 && self.mark.position == *self.rejects.inputs.start() {
            self.cadence.restart(started);
            return Ok(());
        }
        if self.rejects.has_rejected_batch() {
            return Ok(());
        }
        let timing = Timing { ended, is_idle: self.mark.is_idle, is_full: self.checkpoints.sink().is_full() };
        let Some(recent) = self.rejects.check_budget(open, timing)? else { return Ok(()) };
        let saved = if self.rejects.is_rejecting() { None } else { self.checkpoints.save_state_first().await? };
        let saving = started.elapsed();
        if self.unsent.len() > self.chunk_records() {
            self.send_chunks().await?;
        }
        self.rejects.stage(self.checkpoints.sink(), &mut self.unsent, true).await?;
        let written_at = Instant::now();
        self.rejects.seal(self.checkpoints.sink(), open.records_in).await?;
        if self.rejects.must_rewind()
            || (ended.is_none() && !self.rejects.is_large(open.rows_in) && self.awaits_evidence())
        {
            return Ok(());
        }
        let has_letters = open.rejected > 0 || self.rejects.is_rejecting();
        self.checkpoints.sink().notes().sample.clone_from(&self.mark.sample);
        // If the sink consumes its records, only a checkpoint of one input shows which input it rejects.
        let may_grow = !self.rejects.skips_without_replay()
            || (open.records_out > 0 && !self.rejects.is_rejecting() && self.rejects.has_all_outputs());
        let mut writing = written_at - started - saving;
        if self.rejects.is_rejecting() {
            let _paused = self.feed()?.pause().await;
            if !boxed(self.rejects.search(&mut self.checkpoints, &self.mark, open, timing)).await? {
                return Ok(());
            }
            writing = written_at.elapsed();
        } else {
            self.commit(open, recent, saved).await?;
            self.rejects.committed_clean(open, recent);
            let needs_copies = self.rejects.needs_copies();
            let takes_blocks = self.rejects.takes_blocks();
            let pace = &self.feed()?.pace;
            pace.set_needs_copies(needs_copies);
            pace.set_takes_blocks(takes_blocks);
        }
        self.cadence.committed(Instant::now(), saving + written_at.elapsed(), has_letters);
        self.resize(open.records_out, writing, started.elapsed().saturating_sub(writing));
        self.cadence.wrote_state(self.checkpoints.state.written_bytes);
        metrics::checkpoint(started.elapsed());
        (self.checkpoints.open, self.max_inputs) =
            (Totals::default(), self.max_inputs.saturating_mul(1 + u64::from(may_grow)));
        self.rejects.restart(self.mark.position.clone(), open.records_in).await
    }

    fn resize(&mut self, records: u64, writing: Duration, cost: Duration) {
        if let Some(limit) = &mut self.write_limit {
            limit.measured(records, writing, cost.min(self.cadence.cost()));
        }
    }

    pub(super) async fn commit(
        &mut self,
        totals: Totals,
        recent: RecentRejections,
        saved: Option<Saved>,
    ) -> Result<(), JobError> {
        let (position, description) = (self.mark.position.clone(), self.mark.description.clone());
        self.checkpoints.commit(Commit { position, description, totals, recent, saved }).await
    }
}
