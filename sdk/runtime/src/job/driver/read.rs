//! Reads batches, and records everything that the writer needs to know about the source at the end of each.

use std::{sync::Arc, time::Duration};

use tokio::time::Instant;

use super::{pace::Pace, worker::Producer};
use crate::{
    connector::erased::{Batch, BatchSize, DynRead},
    job::{
        JobError, StopHandle,
        batch::{Mark, ReadInfo, SharedSource},
        config::JobConfig,
    },
};

/// How long short reads are combined into one batch for an async transform.
const COMBINE_TIME: Duration = Duration::from_millis(50);

type Inputs = (ReadInfo, Batch);

pub(super) struct Reader {
    source: SharedSource,
    config: JobConfig,
    pace: Arc<Pace>,
    stop: StopHandle,
    records_read: usize,
    has_ended: bool,
    /// Set while reads find nothing.
    idle_since: Option<Instant>,
    /// The result that ended a combined batch.
    deferred: Option<Result<Inputs, JobError>>,
}

impl Reader {
    pub(super) fn new(source: SharedSource, config: JobConfig, pace: Arc<Pace>, stop: StopHandle) -> Self {
        Self { source, config, pace, stop, records_read: 0, has_ended: false, idle_since: None, deferred: None }
    }

    async fn read(&mut self) -> Result<Inputs, JobError> {
        if let Some(since) = self.idle_since {
            let _ = tokio::time::timeout(self.config.pause_after(since.elapsed()), self.stop.stopped()).await;
        }
        let allowed = self.config.reads_singly_after.saturating_sub(self.records_read).max(1);
        let requested = self.pace.next_read(self.records_read).min(allowed);
        let mut source = self.source.lock().await;
        let bytes_before = source.progress().bytes_read.unwrap_or(0);
        let (records, is_idle, is_last) = match source.read(requested).await.map_err(JobError::Source)? {
            DynRead::Records(records) => (records, false, false),
            DynRead::Idle => (Batch::default(), true, false),
            DynRead::End => (Batch::default(), false, true),
        };
        let (count, end) = (records.len(), Mark { is_idle, ..Mark::of(&**source, self.config.describes_positions) });
        let BatchSize { rows, bytes: memory, multi_row: batches } = source.measure(&records);
        let memory = memory.unwrap_or(0);
        let copies = if self.pace.needs_copies() { source.copy_records(&records, 0..count) } else { Batch::default() };
        drop(source);
        let counted =
            end.progress.bytes_read.and_then(|after| usize::try_from(after.saturating_sub(bytes_before)).ok());
        let bytes = counted.unwrap_or(memory);
        self.pace.read(count, bytes.max(memory) + records.shallow_bytes());
        (self.records_read, self.has_ended) = (self.records_read.saturating_add(count), is_last);
        let read_at = Instant::now();
        self.idle_since = is_idle.then(|| self.idle_since.unwrap_or(read_at));
        Ok((ReadInfo { read_at, requested, count, rows, bytes, memory, batches, copies, end, is_last }, records))
    }
}

impl Producer for Reader {
    type Item = Inputs;

    async fn next(&mut self) -> Result<Option<Inputs>, JobError> {
        let (mut info, mut records) = match self.deferred.take() {
            Some(result) => result?,
            None if self.has_ended || self.stop.is_stopped() => return Ok(None),
            None => self.read().await?,
        };
        let deadline = Instant::now() + COMBINE_TIME;
        while (1..self.pace.min_records()).contains(&info.count)
            && self.deferred.is_none()
            && Instant::now() < deadline
            && self.records_read < self.config.reads_singly_after
        {
            match self.read().await {
                // A batch that contains a boundary must end at one.
                Ok((more, more_records)) if more.count > 0 && more.end.is_boundary == info.end.is_boundary => {
                    info.batches.extend(more.batches.iter().map(|index| index + records.len()));
                    info.memory += more.memory;
                    records.append(more_records);
                    info.copies.append(more.copies);
                    (info.count, info.rows, info.bytes) =
                        (records.len(), info.rows + more.rows, info.bytes + more.bytes);
                    info.end = more.end;
                    info.read_at = more.read_at;
                }
                result => self.deferred = Some(result),
            }
        }
        Ok(Some((info, records)))
    }
}
