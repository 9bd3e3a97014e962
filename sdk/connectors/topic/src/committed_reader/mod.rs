//! A topic as the source of a job: it delivers the messages of committed transactions, and skips aborted ones.
//!
//! The log consists of *frames*: batches of items that are appended atomically. [`Reader`] is a state machine without
//! I/O that turns frames into messages, and this file fetches the frames that it requests. Its *cursor* says how far it
//! has delivered: a frame (`at`), an `item` in that frame, and the number of that item's messages to `skip`.
//!
//! A *trim* deletes the oldest frames. A reader with a consumer name records its progress in the log, like a Kafka
//! consumer's committed offset, so that trims keep its unread messages.
//!
//! `anchor.rs` detects a log that was restored or recreated. A *gap* is a range of lost frames that the reader may
//! skip.

mod anchor;
mod dead_letter;
mod lag;
mod position;
mod relocate;

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use async_trait::async_trait;
use ratified_protocol::{ClientName, TxnId};
use ratified_runtime::{
    Cause, SinkError,
    author::Version,
    job::{DeadLetter, JobInput, JobSource, Read, Relocate, Relocation, Source, SourceCapabilities},
    spi::{LagProbe, Replay, SourceHooks},
};
use ratified_topic_core::{
    Consumed, Cursor, Delivered, Gaps, LaneName, Next, Order, Position, Reader, ReaderError, Resume,
};

pub use self::position::TopicPosition;
use self::{
    anchor::{Anchors, rollback_message},
    dead_letter::{from_dead_letter, to_dead_letter},
    lag::TopicLag,
    relocate::relocate,
};
use super::{
    Topic,
    log::{Log, ReadFrame, placeholder_frame},
};

const READ_WAIT: Duration = Duration::from_millis(20);
const READ_BYTES: usize = 1024 * 1024;
/// How long `read` may scan frames that yield no messages before it returns to the job.
const MAX_SCAN_TIME: Duration = Duration::from_millis(500);
const BLOCKED_WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// The minimum interval between a named consumer's progress records while it has a backlog.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
/// The minimum interval between a named consumer's progress records while its reads find no messages.
const IDLE_PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// A read this soon after a large one is catching up, so it saves the fetch that checks for a replaced log.
const SKIP_CHECKSUM_WITHIN: Duration = Duration::from_millis(100);

/// Reads committed messages in commit order or [log order](Self::order). A gap, or a replaced or restored log, is an
/// error.
///
/// A new reader starts at the oldest remaining message. A job commits that start before it reads, so a later trim
/// cannot move it unnoticed. A stored position is valid only for its topic and order.
///
/// Outside a job, store `position()` in the same transaction as your results, and then `acknowledge` it. After a
/// restart, `seek` to it.
///
/// # Missing data
///
/// | Cause | Where the command `accept` continues | Outside a job |
/// |---|---|---|
/// | Unread messages were trimmed | At the oldest remaining message | `seek(None)`, and name the reader |
/// | Messages were purged inside a stream | At the same position, passing every gap | Skip them with `accept_gap` |
/// | The log was deleted and recreated | At the start of the new log | `seek(None)` |
/// | An older copy was restored | At the same frame, or at the end of a shorter log | Restore the newest copy |
///
/// After a restore, `accept` skips the messages that were published since then but lie before that frame. Use
/// `seek --to start` if you prefer duplicates.
///
/// # Commands and lag
///
/// - `seek --to` takes `start`, `end` or a frame number, as `status` prints it. Messages have no timestamps.
/// - A dead letter's content is the payload. Its reason ends with the sender, key and headers as JSON, which `redrive`
///   reads back.
/// - `reset` unregisters a named reader.
/// - `ratified_sdk_source_lag_records` counts the committed messages after the job's last commit. A backlog above 4 MiB
///   is estimated from its first 4 MiB.
#[derive(Debug)]
pub struct TopicReader {
    topic: Topic,
    consumer: Option<ClientName>,
    order: Order,
    is_bounded: bool,
    /// The last `seek` had no stored position, so it chose the oldest message. The job must commit that choice, or a
    /// restart after a trim would silently start at a later message.
    chose_start: bool,
    reader: Reader,
    /// For a bounded reader, the end of the log at the last `seek`.
    end: Option<Position>,
    progress: Progress,
    /// The positions and checksums of frames that were read. If the log no longer has such a frame, it was replaced.
    anchors: Anchors,
    /// When the last read of the log completed, if it was large. The reader is then working through a backlog.
    last_large_read: Option<Instant>,
    /// The ongoing transaction that blocks the reader, and when it began to block or was last logged.
    blocked_by: Option<(TxnId, Instant)>,
}

#[derive(Debug, Default)]
struct Progress {
    /// The position after the last frame from which messages were delivered.
    delivered: Position,
    /// The position that the caller last passed to `acknowledge`, after it had committed its results up to there.
    acknowledged: Position,
    /// The position that was last recorded in the log, and the time of the last attempt to record one.
    recorded: Option<(Position, Instant)>,
    /// The last read returned no messages.
    is_caught_up: bool,
}

impl Topic {
    /// Returns the topic as a source. It reads in commit order, unless you [set another order](TopicReader::order).
    pub fn reader(&self) -> TopicReader {
        let order = Order::default();
        let reader = Reader::new(order, Cursor::before(Position::new(1)));
        TopicReader {
            topic: self.clone(),
            consumer: None,
            order,
            is_bounded: false,
            chose_start: true,
            reader,
            end: None,
            progress: Progress::default(),
            anchors: Anchors::default(),
            last_large_read: None,
            blocked_by: None,
        }
    }
}

impl TopicReader {
    /// Sets the order. With [`Order::Position`], an ongoing transaction blocks everything after its first message. A
    /// stored position is valid only in its own order.
    ///
    /// A transaction that blocks the reader is logged every minute.
    #[must_use]
    pub fn order(mut self, order: Order) -> Self {
        self.order = order;
        self.reader = Reader::new(order, self.reader.cursor());
        self
    }

    /// Registers a consumer name: [`Topic::trim`] keeps its unacknowledged messages until [`Topic::forget`]. Use each
    /// name in one process at a time.
    ///
    /// The reader records its progress every 10 seconds, and when it has caught up.
    #[must_use]
    pub fn named(mut self, consumer: ClientName) -> Self {
        self.consumer = Some(consumer);
        self
    }

    /// Stops at the end of the topic as of `seek`. With [`Order::Position`] it stops at the max read position: before
    /// the first message of an ongoing transaction.
    #[must_use]
    pub const fn until_end(mut self) -> Self {
        self.is_bounded = true;
        self
    }

    /// Records in the log that a named consumer needs no frame before `position`. Does nothing for an unnamed reader.
    async fn record_position(&mut self, position: Position) -> Result<(), SinkError> {
        if let Some(consumer) = &self.consumer {
            self.topic.record_progress(consumer, Consumed::UpTo(position)).await?;
            self.progress.recorded = Some((position, Instant::now()));
        }
        Ok(())
    }

    /// Records the acknowledged position, unless that was last attempted within `interval`.
    ///
    /// Nothing is recorded unless messages were delivered since the last record. Recording progress itself appends a
    /// frame, which the reader then passes. If that counted as progress, an idle topic would grow forever.
    async fn record_progress_if_due(&mut self, interval: Duration) -> Result<(), Cause> {
        let Progress { delivered, acknowledged, recorded, .. } = self.progress;
        if let Some((position, last_attempt)) = recorded {
            // `acknowledged` also advances over frames without messages. Capping it at `delivered` ignores those.
            let is_up_to_date = position >= acknowledged.min(delivered);
            if is_up_to_date || last_attempt.elapsed() < interval {
                return Ok(());
            }
        }
        // The caller has not acknowledged anything yet.
        if acknowledged == Position::default() {
            return Ok(());
        }
        match self.record_position(acknowledged).await {
            Err(error @ SinkError::Retry { .. }) => {
                tracing::warn!(%error, "cannot record the consumer's progress; trimming is delayed");
                // Keep the old position, but wait a full interval before the next attempt.
                self.progress.recorded = recorded.map(|(position, _)| (position, Instant::now()));
                Ok(())
            }
            result => result.map_err(into_source_cause),
        }
    }

    /// Reads consecutive frames, checks that the log was not replaced, and passes the frames to the state machine.
    async fn read_frames(&mut self, from: Position) -> Result<Resume, SinkError> {
        let log = self.topic.log().as_ref();
        let frames = read_past_gaps(log, self.reader.gaps(), from, READ_WAIT).await;
        // The bounds are fetched after the read, so that a trim or a replacement during it is noticed. Their error
        // takes precedence over that of the read.
        let bounds = log.bounds().await?;
        let frames = frames?;
        if let Some(anchor) = self.anchors.newest() {
            anchor.check_within_bounds(log, bounds).await?;
            let is_in_backlog = self.last_large_read.is_some_and(|at| at.elapsed() < SKIP_CHECKSUM_WITHIN);
            if !frames.is_empty() && !is_in_backlog {
                anchor.check_checksum(log, bounds).await?;
            }
        }
        let bytes: usize = frames.iter().map(|(_, _, frame)| frame.len()).sum();
        self.last_large_read = (bytes >= READ_BYTES / 2).then(Instant::now);
        // In a gap, `read_past_gaps` returns a placeholder, which is not in the log and so cannot be an anchor.
        if self.reader.gaps().end_of(from).is_none() {
            self.anchors.add(self.reader.cursor().at, &frames);
        }
        self.reader.read(bounds.first, frames).map_err(from_reader_error)
    }

    fn warn_if_blocked(&mut self) {
        let Some((client, txn_id)) = self.reader.waits_for() else {
            self.blocked_by = None;
            return;
        };
        if let Some((blocking_txn, since)) = self.blocked_by
            && blocking_txn == txn_id
        {
            if since.elapsed() < BLOCKED_WARNING_INTERVAL {
                return;
            }
            tracing::warn!(%client, %txn_id, "topic reader is blocked by an undecided transaction");
        }
        self.blocked_by = Some((txn_id, Instant::now()));
    }

    /// Fetches the frames that the state machine needs next. Returns [`Resume::Later`] if they are not available yet,
    /// also after a temporary error: an outage of the log must not stop the job.
    async fn fetch(&mut self, next: &Next) -> Result<Resume, Cause> {
        let fetched = match next {
            Next::Deliver(_) => Ok(Resume::Now),
            Next::Read(from) => self.read_frames(*from).await,
            Next::Get(positions) => self.get_frames(positions).await,
        };
        match fetched {
            Err(SinkError::Retry { cause, .. }) => {
                tracing::warn!(error = %cause, "topic read failed; retrying");
                tokio::time::sleep(READ_WAIT).await;
                Ok(Resume::Later)
            }
            result => result.map_err(into_source_cause),
        }
    }

    /// Fetches single frames, such as the earlier frames of a transaction that has committed.
    async fn get_frames(&mut self, positions: &[Position]) -> Result<Resume, SinkError> {
        let log = self.topic.log().clone();
        let mut resume = Resume::Now;
        let frames = futures_util::future::join_all(positions.iter().map(|at| log.get(*at))).await;
        for (at, frame) in positions.iter().zip(frames) {
            // The state machine needs the log's start only to decide whether a missing frame was trimmed, so a frame
            // that was found saves the request for the bounds.
            let log_start = match frame {
                Ok(Some(_)) => Position::default(),
                _ => log.bounds().await?.first,
            };
            if self.reader.supply_frame(*at, frame?, log_start).map_err(from_reader_error)? == Resume::Later {
                resume = Resume::Later;
            }
        }
        Ok(resume)
    }
}

/// Reads consecutive frames. `gaps` are the missing ranges that the reader may skip: those before its start, and those
/// whose loss an operator has accepted. If `from` is in one, this returns one empty placeholder frame at the gap's last
/// position instead, which moves the reader past the gap.
async fn read_past_gaps(
    log: &dyn Log,
    gaps: &Gaps,
    from: Position,
    wait: Duration,
) -> Result<Vec<ReadFrame>, SinkError> {
    match gaps.end_of(from) {
        Some(next) => Ok(vec![placeholder_frame(Position::new(next.as_u64() - 1))?]),
        None => log.read(from, None, READ_BYTES, wait).await,
    }
}

fn from_reader_error(error: ReaderError) -> SinkError {
    if matches!(error, ReaderError::Trimmed { .. }) { SinkError::lost(error) } else { SinkError::rejected(error) }
}

/// Converts the error to its cause, so that the text of a reader's error does not mention a sink.
fn into_source_cause(error: SinkError) -> Cause {
    match error {
        SinkError::Retry { cause, .. } => Cause::temporary(cause),
        SinkError::Rejected(cause) => cause,
        other => Cause::new(other),
    }
}

#[async_trait]
impl Source for TopicReader {
    type Record = Delivered;
    type Position = TopicPosition;

    async fn seek(&mut self, position: Option<&TopicPosition>) -> Result<(), Cause> {
        let bounds = self.topic.log().bounds().await.map_err(into_source_cause)?;
        let id = self.topic.log().id();
        let cursor = match position {
            None => Cursor::before(bounds.first),
            Some(position) if position.log_id != id => {
                return Err(Cause::lost(format!("the position belongs to topic {}, not {id}", position.log_id)));
            }
            Some(position) if position.order != self.order => {
                return Err(Cause::new(format!(
                    "cannot resume with Order::{current:?}; use Order::{stored:?}, which stored the position",
                    current = self.order,
                    stored = position.order
                )));
            }
            Some(position) if position.at > bounds.next => {
                return Err(Cause::lost(rollback_message(position.at)));
            }
            Some(position) => position.cursor(),
        };
        self.anchors = Anchors::starting_with(position.and_then(|position| position.anchor));
        self.last_large_read = None;
        // Check that the log still has the frame whose checksum was stored with the position. A temporary failure is
        // ignored, because the first read repeats the check.
        if let Some(anchor) = self.anchors.newest()
            && let Err(SinkError::Rejected(cause)) = anchor.check_checksum(self.topic.log().as_ref(), bounds).await
        {
            return Err(cause);
        }
        // Decide whether a named consumer records this position in the log, which allows trims up to it. A job that
        // rereads its input seeks to positions that it has not committed. A trim up to there would delete frames that
        // it needs after a crash, so most seeks record nothing. Three kinds do:
        // - the first seek, which registers the consumer;
        // - a seek to before the recorded position, because trims must keep those frames again;
        // - a caught-up reader's seek to its current position.
        let is_first_or_earlier = self.progress.recorded.is_none_or(|(recorded, _)| cursor.at < recorded);
        let stays_caught_up = self.progress.is_caught_up && cursor == self.reader.cursor();
        self.progress.is_caught_up = false;
        self.progress.acknowledged = self.progress.acknowledged.min(cursor.at);
        let gaps = position.map_or_else(|| Gaps::below(bounds.first), |position| position.gaps.clone());
        self.reader = Reader::new(self.order, cursor).skipping(gaps);
        self.chose_start = position.is_none();
        // Passing no frames only checks that the position was not trimmed.
        self.reader.read(bounds.first, Vec::new()).map_err(from_reader_error).map_err(into_source_cause)?;
        self.end = self.is_bounded.then_some(bounds.next);
        if is_first_or_earlier || stays_caught_up {
            self.record_position(cursor.at).await.map_err(into_source_cause)?;
        }
        Ok(())
    }

    async fn read(&mut self, max_records: usize) -> Result<Read<Delivered>, Cause> {
        let started = Instant::now();
        loop {
            if self.end.is_some_and(|end| self.reader.has_delivered_until(end)) {
                self.progress.is_caught_up = true;
                self.record_progress_if_due(Duration::ZERO).await?;
                return Ok(Read::End);
            }
            match self.reader.next(max_records.max(1)).map_err(Cause::new)? {
                Next::Deliver(messages) => {
                    let Cursor { at, item, skip } = self.reader.cursor();
                    let is_between_frames = (item, skip) == (0, 0);
                    // If the cursor is inside a frame, that frame has yielded messages, so round up to the next frame.
                    self.progress.delivered = if is_between_frames { at } else { at.next() };
                    self.progress.is_caught_up = false;
                    return Ok(Read::Records(messages));
                }
                next => {
                    let resume = self.fetch(&next).await?;
                    if resume == Resume::Later || started.elapsed() >= MAX_SCAN_TIME {
                        self.warn_if_blocked();
                        self.progress.is_caught_up = true;
                        self.record_progress_if_due(IDLE_PROGRESS_INTERVAL).await?;
                        return Ok(Read::Idle);
                    }
                }
            }
        }
    }

    fn capabilities(&self) -> SourceCapabilities {
        SourceCapabilities::default().bounded(self.is_bounded).commits_start(self.chose_start)
    }

    fn position(&self) -> TopicPosition {
        let Cursor { at, item, skip } = self.reader.cursor();
        TopicPosition {
            version: Version,
            log_id: self.topic.log().id().to_owned(),
            order: self.order,
            at,
            item,
            skip,
            anchor: self.anchors.newest_at_or_before(at),
            gaps: self.reader.gaps().clone(),
        }
    }

    fn describe(&self, position: &TopicPosition) -> String {
        format!("topic {} frame {}, item {}, message {}", position.log_id, position.at, position.item, position.skip)
    }

    async fn acknowledge(&mut self, position: &TopicPosition) -> Result<(), Cause> {
        self.progress.acknowledged = position.at;
        let interval = if self.progress.is_caught_up { Duration::ZERO } else { PROGRESS_INTERVAL };
        self.record_progress_if_due(interval).await
    }

    async fn relocate(
        &mut self,
        request: &Relocate,
        committed: Option<&TopicPosition>,
    ) -> Result<Option<Relocation<TopicPosition>>, Cause> {
        relocate(self.topic.log().as_ref(), self.order, request, committed).await.map_err(into_source_cause)
    }

    async fn parse_letter(&mut self, letter: &DeadLetter) -> Result<Delivered, Cause> {
        from_dead_letter(letter)
    }

    async fn release(&mut self, _: Option<&Self::Position>) -> Result<(), Cause> {
        let Some(consumer) = &self.consumer else { return Ok(()) };
        let lanes = self.topic.log().lanes().await.map_err(into_source_cause)?;
        // Each registered consumer has a *lane*: its own sequence of frames in the log. `forget` appends a frame to
        // that lane, so skip it for a consumer that has none.
        if lanes.contains(&LaneName::Consumer(consumer.clone())) {
            self.topic.forget(consumer).await.map_err(into_source_cause)?;
        }
        Ok(())
    }

    fn hooks(&mut self) -> &mut dyn SourceHooks<Self::Position> {
        self
    }
}

#[async_trait]
impl SourceHooks<TopicPosition> for TopicReader {
    fn lag_probe(&self) -> Option<Arc<dyn LagProbe<TopicPosition>>> {
        Some(Arc::new(TopicLag { topic: self.topic.clone(), order: self.order }))
    }

    async fn can_replay(&mut self, from: Option<&TopicPosition>, to: &TopicPosition) -> Result<Replay, Cause> {
        relocate::can_replay(self.topic.log().as_ref(), from, to).await.map_err(into_source_cause)
    }
}

impl JobSource for TopicReader {
    type Source = Self;
    type Value = Delivered;

    fn value(record: Delivered) -> Result<Delivered, DeadLetter> {
        Ok(record)
    }

    fn value_ref(record: &Delivered) -> Option<&Delivered> {
        Some(record)
    }

    fn dead_letter(record: &Delivered, reason: String) -> DeadLetter {
        to_dead_letter(record, &reason)
    }

    fn into_input(self) -> JobInput<Self::Source> {
        JobInput::new(self)
    }
}
