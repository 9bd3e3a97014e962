//! The read and transform stages. They run in the writer's task, or ahead of it on workers joined by short queues.
//!
//! Each batch carries the position after it, so the writer can checkpoint after any batch. A stateful transform never
//! runs ahead: its state must belong to that same position.

mod pace;
mod reader;
mod worker;

use std::{sync::Arc, time::Duration};

use tokio::{sync::Mutex, time::Instant};

pub(super) use self::reader::{Mark, ReadInfo};
use self::{
    pace::Pace,
    reader::Reader,
    worker::{Producer, Stage},
};
use super::{
    JobError, Source, Step, StopHandle,
    history::History,
    limits::Limits,
    step::{Emitted, Properties},
};

/// How long a stopping job keeps transforming batches that were read ahead. The next run reads the rest again.
const DRAIN_TIME: Duration = Duration::from_secs(1);
/// How long a read may take to return before it is cancelled. Sources need not expect cancellation.
const READ_GRACE: Duration = Duration::from_secs(5);

/// A stage locks its source or step for one batch. Recovery locks them to pause the stage.
pub(super) type Shared<T> = Arc<Mutex<T>>;

struct Transformer<Src: Source, O> {
    reader: Stage<Reader<Src>>,
    step: Shared<Step<Src::Record, O>>,
    history: Option<Shared<History>>,
    pace: Arc<Pace>,
    stop: StopHandle,
    /// The last batch start that preceded the stop.
    unstopped_at: Instant,
}

impl<Src: Source, O: Send + 'static> Producer for Transformer<Src, O> {
    type Item = (ReadInfo<Src>, Emitted<O>);

    async fn next(&mut self) -> Result<Option<Self::Item>, JobError> {
        if self.stop.is_stopped() && self.unstopped_at.elapsed() > DRAIN_TIME {
            return Ok(None);
        }
        let Some((read, records)) = self.reader.next().await? else { return Ok(None) };
        let mut step = self.step.lock().await;
        let started = Instant::now();
        if !self.stop.is_stopped() {
            self.unstopped_at = started;
        }
        let emitted = step.apply(records).await.map_err(JobError::Transform)?;
        self.pace.transformed(read.count, started.elapsed());
        // A source that copies its records may return them in another order.
        if let Some(history) = self.history.as_ref().filter(|_| read.copies.is_empty()) {
            history.lock().await.check(&emitted.counts)?;
        }
        Ok(Some((read, emitted)))
    }
}

pub(super) struct Feed<Src: Source, O: Send + 'static> {
    transformer: Stage<Transformer<Src, O>>,
    workers: [Option<worker::Worker>; 2],
    pub(super) pace: Arc<Pace>,
}

impl<Src: Source, O: Send + 'static> Feed<Src, O> {
    pub(super) fn start(
        source: Shared<Src>,
        step: Shared<Step<Src::Record, O>>,
        properties: Properties,
        history: Shared<History>,
        needs_copies: bool,
        limits: &Limits,
        stop: StopHandle,
    ) -> Result<Self, JobError> {
        let pace = Arc::new(Pace::new(limits, properties.concurrency));
        pace.set_needs_copies(needs_copies);
        let history = History::covers(limits, properties).then_some(history);
        let reader = Reader::new(source, limits.clone(), pace.clone(), stop.clone());
        let (reader, reading) = Stage::start("ratified-read", reader, limits.is_pipelined)?;
        let transformer = Transformer { reader, step, history, pace: pace.clone(), stop, unstopped_at: Instant::now() };
        let runs_ahead = limits.is_pipelined && !properties.is_stateful;
        let (transformer, transforming) = Stage::start("ratified-step", transformer, runs_ahead)?;
        Ok(Self { transformer, workers: [transforming, reading], pace })
    }

    /// The next batch; `None` after a stop.
    pub(super) async fn next(&mut self) -> Result<Option<(ReadInfo<Src>, Emitted<O>)>, JobError> {
        self.transformer.next().await
    }

    /// Ends the workers and drops the batches that they have prepared.
    pub(super) async fn close(&mut self) {
        self.transformer = Stage::Closed;
        let [transforming, reading] = std::mem::take(&mut self.workers);
        if let Some(worker) = transforming {
            worker.cancel().await;
        }
        if let Some(worker) = reading {
            worker.finish_within(READ_GRACE).await;
        }
    }
}
