//! The read and transform stages. They run in the writer's task, or ahead of it on workers joined by short queues.
//!
//! Each batch carries the position after it, so the writer can checkpoint after any batch. A stateful transform never
//! runs ahead: its state must belong to that same position.

use std::{mem, sync::Arc, time::Duration};

use tokio::time::Instant;

use super::{
    blocks::BlockReads,
    config::JobConfig,
    history::History,
    pace::{Pace, ReadSize},
    read::Reader,
    worker::{Producer, Stage, Worker},
};
use crate::{
    connector::{Polling, SourceCapabilities, Wakeup, erased::AnyBlockFormat},
    job::{
        JobError, StopHandle,
        batch::{ReadInfo, Shared},
        rejects::{Inputs, RejectsStatus, Traits, Transformation},
        step::EmittedBatch,
    },
};

/// How long a stopping job keeps transforming batches that were read ahead. The next run reads the rest again.
const DRAIN_TIME: Duration = Duration::from_secs(1);
/// How long a read may take to return before it is cancelled. Sources need not expect cancellation.
const READ_GRACE: Duration = Duration::from_secs(5);

/// What an attempt reads and how it transforms that. None of it changes while the attempt runs.
pub(super) struct Plan<'d> {
    pub(super) config: &'d JobConfig,
    pub(super) source: SourceCapabilities,
    pub(super) polling: Polling,
    pub(super) wakeup: Wakeup,
    pub(super) transformation: Shared<Transformation>,
    pub(super) traits: Traits,
    pub(super) history: Shared<History>,
    pub(super) read_size: ReadSize,
    pub(super) stop: StopHandle,
}

struct Transformer {
    reader: Stage<Reader>,
    transformation: Shared<Transformation>,
    /// The current batch, for steps that need an input again.
    inputs: Inputs,
    prepares_letters: bool, // The source cannot repeat an input, so its dead letter is built in advance.
    history: Option<Shared<History>>, // Each input's number of outputs. A change on replay reveals hidden state.
    gate: Shared<()>,
    pace: Arc<Pace>, // Sizes the reads.
    stop: StopHandle,
    /// The last batch start that preceded the stop.
    unstopped_at: Instant,
}

impl Producer for Transformer {
    type Item = (ReadInfo, EmittedBatch);

    async fn next(&mut self) -> Result<Option<Self::Item>, JobError> {
        // A slow step must not delay a stop.
        if self.stop.is_stopped() && self.unstopped_at.elapsed() > DRAIN_TIME {
            return Ok(None);
        }
        let Some((mut read, records)) = self.reader.next().await? else { return Ok(None) };
        // A search takes this lock to keep the transform idle.
        let _gate = self.gate.lock().await;
        let started = Instant::now();
        if !self.stop.is_stopped() {
            self.unstopped_at = started;
        }
        self.inputs.can_repeat.observe(&read);
        if self.prepares_letters {
            self.inputs.prepare_letters(&mut read, &records);
        }
        if read.count > 0 && !read.is_encoded {
            if self.pace.wants_letter_makers() && read.copies.is_empty() {
                read.letter_maker = self.inputs.letter_maker(&records);
            }
            self.pace.set_inputs_kept(read.letter_maker.is_some() || !read.copies.is_empty());
        }
        self.inputs.push(&mut read, true);
        let emitted = if read.is_encoded {
            EmittedBatch { records, ..EmittedBatch::default() } // The read has already transformed and encoded them.
        } else {
            self.transformation.lock().await.apply(records, &mut self.inputs, 0).await?
        };
        self.pace.transformed(read.count, started.elapsed());
        self.inputs.give_back(&mut read); // Returns the copies and letters that `push` has taken from it.
        self.inputs.restart(read.end.position.clone(), read.count as u64).await.map_err(JobError::Source)?;
        if let Some(history) = &self.history
            && self.inputs.can_repeat.in_same_order()
        {
            let mut history = history.lock().await;
            if read.end.progress.varies_on_replay {
                history.skip(emitted.counts.inputs());
            } else {
                history.check(&emitted.counts)?;
            }
        }
        Ok(Some((read, emitted)))
    }

    fn batches_ahead(&self, (read, _): &Self::Item) -> usize {
        // Without a backlog, further batches would only wait in the queue and grow old.
        if read.has_more() { self.pace.batches_per_checkpoint(read.count) } else { 0 }
    }
}

pub(super) struct Feed {
    transformer: Stage<Transformer>,
    workers: [Option<Worker>; 2],
    /// The transform holds this lock for each batch.
    pub(super) gate: Shared<()>,
    pub(super) pace: Arc<Pace>,
}

impl Feed {
    /// Starts where `inputs` does.
    pub(super) fn start(
        plan: &Plan<'_>,
        inputs: Inputs,
        rejects: &RejectsStatus,
        block_format: Option<AnyBlockFormat>,
    ) -> Result<Self, JobError> {
        let Plan { config, source, traits, .. } = *plan;
        let mut pace = Pace::new(config, traits.step.concurrency, rejects.splitting.is_batched());
        // The last read may have counted single rows instead of batches.
        pace.first_read = if source.splits_records { 0 } else { plan.read_size.get() };
        let pace = Arc::new(pace);
        pace.follow(rejects);

        let mut reader = Reader::new(inputs.source.clone(), config.clone(), pace.clone(), plan.stop.clone());
        reader.base = inputs.ordinal(0);
        reader.read_size = plan.read_size.clone();
        reader.takes_fingerprints = inputs.can_repeat.after_restart();
        reader.counts_partitions = traits.has_letter_sink;
        reader.poll_interval = source.poll_interval;
        reader.polling = plan.polling;
        reader.wakeup = plan.wakeup.clone();
        reader.blocks = block_format.map(BlockReads::new);
        let (reader, reading) = Stage::start("ratified-read", reader, config.reads_ahead)?;

        let gate = Shared::default();
        let transformer = Transformer {
            reader,
            transformation: plan.transformation.clone(),
            prepares_letters: !inputs.can_repeat.after_restart()
                && (traits.has_letter_sink || config.allowance.is_some()),
            inputs,
            // A source of multi-row records may group its rows differently the second time.
            history: (traits.step.may_hide_state() && !source.splits_records).then(|| plan.history.clone()),
            gate: gate.clone(),
            pace: pace.clone(),
            stop: plan.stop.clone(),
            unstopped_at: Instant::now(),
        };
        let runs_ahead = config.reads_ahead && !traits.step.is_stateful;
        let (transformer, transforming) = Stage::start("ratified-step", transformer, runs_ahead)?;
        Ok(Self { transformer, workers: [transforming, reading], gate, pace })
    }

    /// Waits for input, and returns `false` if there is none by the deadline.
    pub(super) async fn wait_until(&mut self, deadline: Instant) -> bool {
        match &mut self.transformer {
            Stage::Inline(transformer) => transformer.reader.wait_until(deadline).await,
            ahead => ahead.wait_until(deadline).await,
        }
    }

    pub(super) fn has_batch(&self) -> bool {
        self.transformer.has_item()
    }

    /// The next batch; `None` after a stop.
    pub(super) async fn next(&mut self) -> Result<Option<(ReadInfo, EmittedBatch)>, JobError> {
        self.transformer.next().await
    }

    /// Ends the workers and drops the batches that they have prepared.
    pub(super) async fn close(&mut self) {
        self.transformer = Stage::Closed;
        let [transforming, reading] = mem::take(&mut self.workers);
        if let Some(worker) = transforming {
            worker.cancel().await;
        }
        if let Some(worker) = reading {
            worker.finish_within(READ_GRACE).await;
        }
    }
}
