//! Reads batches, and records everything that the writer needs to know about the source at the end of each.

use std::{sync::Arc, time::Duration};

use tokio::time::Instant;

use super::{
    blocks::{BATCHES_PER_READ, BlockReads},
    config::JobConfig,
    pace::{Pace, ReadSize},
    worker::Producer,
};
use crate::{
    connector::{
        Polling, Wakeup,
        erased::{AnyBlockFormat, Batch, BatchSize, DynRead},
    },
    error::CauseExt as _,
    job::{
        JobError, StopHandle,
        batch::{Mark, ReadInfo, SharedSource},
        fingerprint::Fingerprints,
        rejects::Allowance,
    },
};

/// How long short reads are combined into one batch for an async transform.
const COMBINE_TIME: Duration = Duration::from_millis(50);
/// How long a stop waits for a read. A source may sleep in it between polls.
const STOP_GRACE: Duration = Duration::from_secs(2);
/// Keeps a configured pause from overflowing an `Instant`.
const LONGEST_PAUSE: Duration = Duration::from_secs(u32::MAX as u64);

type Inputs = (ReadInfo, Batch);

#[derive(PartialEq)]
enum SourceState {
    Active,
    Idle,
    RateLimited(Duration),
    Ended,
}

#[derive(Clone, Copy)]
struct Idle {
    since: Instant,
    /// Counts from the last read, so that a reader which has waited for a commit does not pause again.
    next_read: Instant,
    is_rate_limited: bool,
}

pub(super) struct Reader {
    source: SharedSource,
    config: JobConfig,
    pace: Arc<Pace>, // Chooses the size of each read, and says whether the writer needs copies or takes blocks.
    stop: StopHandle,
    records_read: usize,
    /// The inputs of the attempt before this reader's first.
    pub(super) base: u64,
    pub(super) read_size: ReadSize,
    pub(super) counts_partitions: bool,
    /// Whether the source may be read a second time.
    pub(super) takes_fingerprints: bool,
    pub(super) poll_interval: Option<Duration>,
    pub(super) polling: Polling,
    pub(super) wakeup: Wakeup,
    pub(super) blocks: Option<BlockReads>, // Set if the source can encode records as *blocks* in the sink's format.
    has_ended: bool,
    /// Set while reads find nothing, or are rate limited.
    idle: Option<Idle>,
    rate_limits: u64,
    /// The result that ended a combined batch.
    deferred: Option<Result<Option<Inputs>, JobError>>,
}

impl Reader {
    pub(super) fn new(source: SharedSource, config: JobConfig, pace: Arc<Pace>, stop: StopHandle) -> Self {
        Self {
            source,
            config,
            pace,
            stop,
            records_read: 0,
            base: 0,
            read_size: ReadSize::default(),
            counts_partitions: false,
            takes_fingerprints: false,
            poll_interval: None,
            polling: Polling::Remote,
            wakeup: Wakeup::default(),
            blocks: None,
            has_ended: false,
            idle: None,
            rate_limits: 0,
            deferred: None,
        }
    }

    /// Under `skip`, inputs near a skipped one are read singly, so that the run can end at the next boundary.
    fn max_read(&self) -> usize {
        let ordinal = self.base + self.records_read as u64;
        self.config.allowance.as_ref().map_or(usize::MAX, |allowance| allowance.max_read(ordinal))
    }

    /// Reads stay as they are if their bytes or a checkpoint's size limit them.
    fn block_records(&self, requested: usize) -> usize {
        let is_unlimited = self.config.has_default_sizes && self.config.checkpoint_records == u64::MAX;
        let batches = if is_unlimited && requested == self.config.batch_records { BATCHES_PER_READ } else { 1 };
        requested.saturating_mul(batches)
    }

    fn next_format(&mut self, requested: usize) -> Option<AnyBlockFormat> {
        if self.pace.takes_blocks() { self.blocks.as_mut()?.next_format(requested) } else { None }
    }

    fn idle_at(&self, read_at: Instant) -> Idle {
        let since = self.idle.map_or(read_at, |idle| idle.since);
        let pause = self.poll_interval.unwrap_or_else(|| self.config.pause_after(read_at - since, self.polling));
        let longest = if self.config.allowance.is_some() { Allowance::LONGEST_POLL_INTERVAL } else { LONGEST_PAUSE };
        Idle { since, next_read: read_at + pause.min(longest), is_rate_limited: false }
    }

    fn rate_limited(&mut self, now: Instant, wait: Duration) -> Idle {
        self.rate_limits += 1;
        metrics::counter!("ratified_sdk_retries_total", "call" => "source").increment(1);
        if self.rate_limits.is_power_of_two() {
            tracing::warn!(
                client = %self.config.client,
                times = self.rate_limits,
                "the source is rate limited; waiting {wait:.1?}"
            );
        }
        Idle { since: now, next_read: now + wait, is_rate_limited: true }
    }

    /// Waits until an idle source is to be read again. Returns `false` if the job was stopped meanwhile.
    async fn pause(&mut self) -> bool {
        let Some(idle) = self.idle.filter(|idle| idle.next_read > Instant::now()) else { return true };
        tokio::select! {
            biased;
            () = self.stop.stopped() => false,
            () = self.wakeup.woken(), if !idle.is_rate_limited && self.config.heeds_wakeups(self.polling) => true,
            () = tokio::time::sleep_until(idle.next_read) => true,
        }
    }

    /// `None` if a stop has interrupted the read. Its records were never part of a checkpoint.
    async fn read_until_stopped(&mut self) -> Result<Option<Inputs>, JobError> {
        let started = Instant::now();
        let stop = self.stop.clone();
        if !self.pause().await {
            return Ok(None);
        }
        let read = tokio::select! {
            biased;
            read = self.read() => read.map(Some),
            () = stop.overdue(STOP_GRACE) => Ok(None),
        };
        if let Some(allowance) = &self.config.allowance {
            allowance.note_wait(started.elapsed());
        }
        read
    }

    fn note_state(&mut self, state: SourceState, read_at: Instant) {
        self.has_ended = state == SourceState::Ended;
        self.idle = match state {
            SourceState::RateLimited(wait) => Some(self.rate_limited(read_at, wait)),
            SourceState::Idle => Some(self.idle_at(read_at)),
            SourceState::Active | SourceState::Ended => None,
        };
    }

    async fn read(&mut self) -> Result<Inputs, JobError> {
        let requested = self.pace.next_read(self.records_read).min(self.max_read());
        self.read_size.set(requested);
        let format = self.next_format(requested);
        let mut source = self.source.lock().await;
        let bytes_before = source.progress().bytes_read.unwrap_or(0);
        let read = match &format {
            Some(format) => source.read_blocks(self.block_records(requested), format).await,
            None => source.read(requested).await.map(|read| (read, None)),
        };
        let (records, encoded_inputs, state) = match read {
            Ok((DynRead::Records(records), encoded_inputs)) => (records, encoded_inputs, SourceState::Active),
            Ok((DynRead::Idle, _)) => (Batch::default(), None, SourceState::Idle),
            Ok((DynRead::End, _)) => (Batch::default(), None, SourceState::Ended),
            Err(cause) => match cause.retry_after() {
                Some(wait) => (Batch::default(), None, SourceState::RateLimited(wait)),
                // A source that fails more often than checkpoints are due would otherwise never get anywhere.
                None if cause.is_temporary() => return Err(JobError::Source(cause.after_commit())),
                None => return Err(JobError::Source(cause)),
            },
        };
        let count = encoded_inputs.unwrap_or(records.len());
        let is_encoded = encoded_inputs.is_some();
        let mut end = Mark { is_idle: state == SourceState::Idle, ..Mark::of(&mut **source) };
        end.is_boundary |= self.config.ignores_boundaries();
        let runs = if self.counts_partitions && !is_encoded { source.partition_runs(&records) } else { Vec::new() };
        let size = if is_encoded {
            BatchSize { rows: count as u64, ..BatchSize::default() }
        } else {
            source.measure(&records)
        };
        let memory = size.bytes.unwrap_or(0);
        // A search needs the inputs again. Without copies it rereads them, and compares their fingerprints.
        let is_needed_again = self.pace.needs_copies() && !is_encoded;
        let copies = if is_needed_again { source.copy_records(&records, 0..count) } else { Batch::default() };
        let may_reread = is_needed_again && self.takes_fingerprints && copies.is_empty();
        let fingerprints =
            if may_reread { Fingerprints::new(&source.record_ids(&records)) } else { Fingerprints::default() };
        drop(source);
        let bytes_read = end.progress.bytes_read.map(|after| after.saturating_sub(bytes_before));
        let bytes = bytes_read.and_then(|bytes| usize::try_from(bytes).ok()).unwrap_or(memory);
        if let Some(blocks) = &mut self.blocks
            && format.is_some()
        {
            blocks.encoded(if is_encoded { bytes } else { 0 });
        }
        self.pace.read(count, bytes.max(memory) + records.shallow_bytes());
        self.records_read = self.records_read.saturating_add(count);
        let read_at = Instant::now();
        self.note_state(state, read_at);
        let info = ReadInfo {
            read_at,
            requested,
            count,
            rows: size.rows,
            bytes,
            memory,
            batches: size.multi_row,
            copies,
            fingerprints,
            letters: Vec::new(),
            letter_maker: None,
            runs,
            end,
            is_encoded,
            is_last: self.has_ended,
        };
        Ok((info, records))
    }
}

impl Producer for Reader {
    type Item = Inputs;

    async fn next(&mut self) -> Result<Option<Inputs>, JobError> {
        let first = match self.deferred.take() {
            Some(result) => result?,
            None if self.has_ended || self.stop.is_stopped() => None,
            None => self.read_until_stopped().await?,
        };
        let Some((mut info, mut records)) = first else { return Ok(None) };
        let deadline = Instant::now() + COMBINE_TIME;
        while (1..self.pace.min_records).contains(&info.count)
            && self.deferred.is_none()
            && Instant::now() < deadline
            && self.max_read() > 1
        {
            match self.read_until_stopped().await {
                // A batch that contains a boundary must end at one.
                Ok(Some((more, more_records))) if more.count > 0 && more.end.is_boundary == info.end.is_boundary => {
                    info.batches.extend(more.batches.iter().map(|index| index + records.len()));
                    info.memory += more.memory;
                    info.fingerprints.append(records.len(), &more.fingerprints);
                    records.append(more_records);
                    info.copies.append(more.copies);
                    info.runs.extend(more.runs);
                    info.count = records.len();
                    info.rows += more.rows;
                    info.bytes += more.bytes;
                    let varies = info.end.progress.varies_on_replay;
                    info.end = more.end;
                    info.end.progress.varies_on_replay |= varies;
                    info.read_at = more.read_at;
                }
                result => self.deferred = Some(result),
            }
        }
        Ok(Some((info, records)))
    }
}

#[cfg(test)]
mod tests {
    use async_trait::async_trait;
    use tokio::sync::Mutex;

    use super::*;
    use crate::{
        connector::erased::erase_source,
        error::Cause,
        job::{Read, Source},
    };

    struct Empty;

    #[async_trait]
    impl Source for Empty {
        type Record = u8;
        type Position = u8;

        async fn seek(&mut self, _: Option<&u8>) -> Result<(), Cause> {
            Ok(())
        }

        async fn read(&mut self, _: usize) -> Result<Read<u8>, Cause> {
            Ok(Read::Idle)
        }

        fn position(&self) -> u8 {
            0
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_wait_for_a_commit_counts_towards_the_idle_pause() {
        let config = JobConfig::for_sink(Default::default());
        let source = Arc::new(Mutex::new(erase_source(Empty)));
        let pace = Arc::new(Pace::new(&config, None, false));
        let mut reader = Reader::new(source, config, pace, StopHandle::new());
        let start = Instant::now();
        let mut read_at_ms = Vec::new();
        for commit_ms in [0, 0, 20, 70] {
            tokio::time::advance(Duration::from_millis(commit_ms)).await;
            read_at_ms.push((reader.read_until_stopped().await.unwrap().unwrap().0.read_at - start).as_millis());
        }
        assert_eq!(read_at_ms, [0, 50, 100, 170]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_wakeup_ends_the_pause_of_a_prompt_job_unless_a_read_sends_a_request() {
        let rate_limit = || SourceState::RateLimited(Duration::from_secs(1));
        for (is_prompt, polling, state, expected_ms) in [
            (true, Polling::Woken, SourceState::Idle, 0),
            (true, Polling::Local, SourceState::Idle, 0),
            (true, Polling::Remote, SourceState::Idle, 10),
            (true, Polling::Woken, rate_limit(), 1000),
            (false, Polling::Woken, SourceState::Idle, 50),
        ] {
            let config = JobConfig::for_sink(crate::CheckpointHint::default().prompt(is_prompt));
            let pace = Arc::new(Pace::new(&config, None, false));
            let mut reader = Reader::new(Arc::new(Mutex::new(erase_source(Empty))), config, pace, StopHandle::new());
            reader.polling = polling;
            let start = Instant::now();
            reader.note_state(state, start);
            reader.wakeup.wake();
            assert!(reader.pause().await);
            assert_eq!(start.elapsed().as_millis(), expected_ms, "{polling:?}");
        }
    }
}
