//! A topic as the source of a job: it fetches the frames that a [`Reader`] needs, and delivers committed messages.
//!
//! - `position.rs`: the position that a job stores with each commit.
//! - `anchor.rs`: detects a log that was restored or recreated.
//! - `relocate.rs`: the positions for the commands `seek` and `accept`.
//! - `lag.rs`: counts the unread messages.
//! - `dead_letter.rs`: converts a message to a dead letter and back.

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
use ratified_topic::{Consumed, Cursor, Delivered, Gaps, LaneName, Next, Order, Position, Reader, ReaderError, Resume};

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
use crate::{
    connector::author::Version,
    error::{Cause, SinkError},
    job::{
        DeadLetter, JobError, JobSource, LagProbe, Read, Relocate, Relocation, Replay, Runner, Source,
        SourceCapabilities,
    },
};

/// How long a read waits for something new.
const READ_WAIT: Duration = Duration::from_millis(20);
const READ_BYTES: usize = 1024 * 1024;
/// How long a reader goes over what it does not tell before the job gets its turn.
const LONGEST_READ: Duration = Duration::from_millis(500);
/// That a transaction keeps a reader waiting is told after so long, and again each time.
const PATIENCE: Duration = Duration::from_secs(60);
/// A named consumer says how far it is at most so often.
const TOLD_EVERY: Duration = Duration::from_secs(10);
/// The same while it has nothing to read.
const TOLD_EVERY_IDLE: Duration = Duration::from_secs(1);
/// Large reads this close together skip the check for a replaced log, which fetches a frame again.
const BACKLOG_PAUSE: Duration = Duration::from_millis(100);

/// Reads committed messages in commit order or [log order](Self::order). A gap, or a replaced or restored log, is an error.
///
/// A new reader starts at the oldest remaining message. A job commits that start before it reads, so a later trim cannot
/// move it unnoticed. A stored position is valid only for its topic and order.
///
/// Outside a job, store `position()` in the same transaction as your results, and then `acknowledge` it. After a restart,
/// `seek` to it.
///
/// # Missing data
///
/// | Cause | Where the command `accept` continues | Outside a job |
/// |---|---|---|
/// | Unread messages were trimmed | At the oldest remaining message | `seek(None)`, and name the reader |
/// | Messages were purged inside a stream | At the same position, passing every gap | Skip the range with `accept_gap` |
/// | The log was deleted and recreated | At the start of the new log | `seek(None)` |
/// | The log was restored from an older copy | At the same frame, or at the end of a shorter log | Restore the newest copy |
///
/// After a restore, `accept` skips the messages that were published since then but lie before that frame. Use
/// `seek --to start` if you prefer duplicates.
///
/// # Commands and lag
///
/// - `seek --to` takes `start`, `end` or a frame number, as `status` prints it. Messages have no timestamps.
/// - A dead letter's content is the payload. Its reason ends with the sender, key and headers as JSON, which `redrive` reads
///   back.
/// - `reset` unregisters a named reader.
/// - `ratified_sdk_source_lag_records` counts the committed messages after the job's last commit. A backlog above 4 MiB is
///   estimated from its first 4 MiB.
#[derive(Debug)]
pub struct TopicReader {
    topic: Topic,
    consumer: Option<ClientName>,
    order: Order,
    is_bounded: bool,
    /// The last `seek` had no position, so it chose the oldest message.
    chose_start: bool,
    reader: Reader,
    /// Where it ends, once it was opened.
    end: Option<Position>,
    progress: Progress,
    anchors: Anchors,
    last_large_read: Option<Instant>,
    /// What it waits for, and since when that was not told.
    waits: Option<(TxnId, Instant)>,
}

/// How far a named consumer is, and how much of that the topic knows.
#[derive(Debug, Default)]
struct Progress {
    delivered: Position,
    acknowledged: Position,
    recorded: Option<(Position, Instant)>,
    /// The last read returned no messages.
    is_caught_up: bool,
}

impl TopicReader {
    pub(super) fn new(topic: Topic) -> Self {
        let order = Order::default();
        let reader = Reader::new(order, Cursor::before(Position::new(1)));
        Self {
            topic,
            consumer: None,
            order,
            is_bounded: false,
            chose_start: true,
            reader,
            end: None,
            progress: Progress::default(),
            anchors: Anchors::default(),
            last_large_read: None,
            waits: None,
        }
    }

    /// Sets the order. With [`Order::Position`], an undecided transaction blocks everything after its first message. A stored
    /// position is valid only in its own order.
    ///
    /// A transaction that blocks the reader is logged every minute.
    #[must_use]
    pub fn order(mut self, order: Order) -> Self {
        self.order = order;
        self.reader = Reader::new(order, self.reader.cursor());
        self
    }

    /// Registers a consumer name: [`Topic::trim`] keeps its unacknowledged messages until [`Topic::forget`]. Use each name in one
    /// process at a time.
    ///
    /// The reader records its progress every 10 seconds, and when it has caught up.
    #[must_use]
    pub fn named(mut self, consumer: ClientName) -> Self {
        self.consumer = Some(consumer);
        self
    }

    /// Ends at the end of the topic as of `seek`. With [`Order::Position`] it ends before the first undecided message.
    #[must_use]
    pub const fn until_end(mut self) -> Self {
        self.is_bounded = true;
        self
    }

    async fn tell(&mut self, seen: Position) -> Result<(), SinkError> {
        if let Some(consumer) = &self.consumer {
            self.topic.record_progress(consumer, Consumed::UpTo(seen)).await?;
            self.progress.recorded = Some((seen, Instant::now()));
        }
        Ok(())
    }

    /// Records acknowledged progress over messages, unless that was done within `interval`. Progress over other frames does
    /// not count: each record is such a frame, so an idle topic would grow for ever.
    async fn record_progress(&mut self, interval: Duration) -> Result<(), Cause> {
        let Progress { delivered, acknowledged, recorded, .. } = self.progress;
        if recorded.is_some_and(|(at, when)| at >= acknowledged.min(delivered) || when.elapsed() < interval)
            || acknowledged == Position::default()
        {
            return Ok(());
        }
        match self.tell(acknowledged).await {
            Err(error @ SinkError::Retry { .. }) => {
                tracing::warn!(%error, "cannot record the consumer's progress; trimming is delayed");
                self.progress.recorded = recorded.map(|(at, _)| (at, Instant::now()));
                Ok(())
            }
            recorded => recorded.map_err(into_source_cause),
        }
    }

    async fn read_frames(&mut self, from: Position) -> Result<Resume, SinkError> {
        let log = self.topic.log().as_ref();
        let frames = read_past_gaps(log, self.reader.gaps(), from, READ_WAIT).await;
        // After the read, so that a trim or a replacement during it is noticed.
        let (bounds, frames) = (log.bounds().await?, frames?);
        if let Some(anchor) = self.anchors.newest() {
            anchor.check_within_bounds(log, bounds).await?;
            if !frames.is_empty() && self.last_large_read.is_none_or(|at| at.elapsed() >= BACKLOG_PAUSE) {
                anchor.check_checksum(log, bounds).await?;
            }
        }
        let bytes: usize = frames.iter().map(|(_, _, frame)| frame.len()).sum();
        self.last_large_read = (bytes >= READ_BYTES / 2).then(Instant::now);
        if self.reader.gaps().end_of(from).is_none() {
            self.anchors.add(self.reader.cursor().at, &frames);
        }
        self.reader.read(bounds.first, frames).map_err(unreadable)
    }

    /// Says which transaction keeps the reader waiting, if one does for long.
    fn note_waiting(&mut self) {
        self.waits = self.reader.waits_for().map(|(client, txn_id)| match self.waits {
            Some((of, since)) if of == txn_id && since.elapsed() < PATIENCE => (of, since),
            Some((of, _)) if of == txn_id => {
                tracing::warn!(%client, %txn_id, "topic reader is blocked by an undecided transaction");
                (txn_id, Instant::now())
            }
            _ => (txn_id, Instant::now()),
        });
    }

    /// Gets what the reader needs next. Whether it came. A log that is away for now is no reason to end.
    async fn fetch(&mut self, next: &Next) -> Result<Resume, Cause> {
        match self.try_to_fetch(next).await {
            Err(SinkError::Retry { cause, .. }) => {
                tracing::warn!(error = %cause, "topic read failed; retrying");
                tokio::time::sleep(READ_WAIT).await;
                Ok(Resume::Later)
            }
            Err(SinkError::Rejected(cause)) => Err(cause),
            Ok(pace) => Ok(pace),
        }
    }

    async fn try_to_fetch(&mut self, next: &Next) -> Result<Resume, SinkError> {
        let log = self.topic.log().clone();
        match next {
            Next::Tell(_) => Ok(Resume::Now),
            Next::Read(from) => self.read_frames(*from).await,
            Next::Get(wanted) => {
                let mut pace = Resume::Now;
                let frames = futures_util::future::join_all(wanted.iter().map(|at| log.get(*at))).await;
                for (at, frame) in wanted.iter().zip(frames) {
                    let first = match frame {
                        Ok(Some(_)) => Position::default(),
                        _ => log.bounds().await?.first,
                    };
                    let frame = frame?;
                    if self.reader.supply_frame(*at, frame, first).map_err(unreadable)? == Resume::Later {
                        pace = Resume::Later;
                    }
                }
                Ok(pace)
            }
        }
    }
}

/// Consecutive frames, or one without messages in place of an accepted gap.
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

fn unreadable(error: ReaderError) -> SinkError {
    if matches!(error, ReaderError::Trimmed { .. }) { SinkError::lost(error) } else { SinkError::rejected(error) }
}

/// Drops the error's mention of a sink.
fn into_source_cause(error: SinkError) -> Cause {
    match error {
        SinkError::Retry { cause, .. } => Cause::temporary(cause),
        SinkError::Rejected(cause) => cause,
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
                let (was, is) = (position.order, self.order);
                let told = format!("cannot resume with Order::{is:?}; use Order::{was:?}, which stored the position");
                return Err(Cause::new(told));
            }
            Some(position) if position.at > bounds.next => {
                return Err(Cause::lost(rollback_message(position.at)));
            }
            Some(position) => position.cursor(),
        };
        self.anchors = Anchors::starting_with(position.and_then(|position| position.anchor));
        self.last_large_read = None;
        // The first read repeats a check that fails temporarily.
        if let Some(anchor) = self.anchors.newest()
            && let Err(SinkError::Rejected(cause)) = anchor.check_checksum(self.topic.log().as_ref(), bounds).await
        {
            return Err(cause);
        }
        // A job that rereads input seeks between uncommitted positions. Those must not allow a trim.
        let is_resuming = self.progress.recorded.is_none_or(|(recorded, _)| cursor.at < recorded)
            || (self.progress.is_caught_up && cursor == self.reader.cursor());
        self.progress.is_caught_up = false;
        self.progress.acknowledged = self.progress.acknowledged.min(cursor.at);
        let gaps = position.map_or_else(|| Gaps::below(bounds.first), |position| position.gaps.clone());
        self.reader = Reader::new(self.order, cursor).skipping(gaps);
        self.chose_start = position.is_none();
        // Says at once if something was trimmed that it needs.
        self.reader.read(bounds.first, Vec::new()).map_err(unreadable).map_err(into_source_cause)?;
        self.end = self.is_bounded.then_some(bounds.next);
        if is_resuming { self.tell(cursor.at).await.map_err(into_source_cause) } else { Ok(()) }
    }

    async fn read(&mut self, max_records: usize) -> Result<Read<Delivered>, Cause> {
        let since = Instant::now();
        loop {
            if self.end.is_some_and(|end| self.reader.has_delivered_until(end)) {
                self.progress.is_caught_up = true;
                self.record_progress(Duration::ZERO).await?;
                return Ok(Read::End);
            }
            match self.reader.next(max_records.max(1)).map_err(Cause::new)? {
                Next::Tell(told) => {
                    let Cursor { at, item, skip } = self.reader.cursor();
                    self.progress.delivered = if (item, skip) == (0, 0) { at } else { at.next() };
                    self.progress.is_caught_up = false;
                    return Ok(Read::Records(told));
                }
                next => {
                    if self.fetch(&next).await? == Resume::Later || since.elapsed() >= LONGEST_READ {
                        self.note_waiting();
                        self.progress.is_caught_up = true;
                        self.record_progress(TOLD_EVERY_IDLE).await?;
                        return Ok(Read::Idle);
                    }
                }
            }
        }
    }

    fn capabilities(&self) -> SourceCapabilities {
        // Without a committed start, a restart would begin after whatever was trimmed meanwhile.
        SourceCapabilities::default().bounded(self.is_bounded).commits_start(self.chose_start)
    }

    fn position(&self) -> TopicPosition {
        let Cursor { at, item, skip } = self.reader.cursor();
        let (log_id, anchor) = (self.topic.log().id().to_owned(), self.anchors.newest_at_or_before(at));
        TopicPosition {
            version: Version,
            log_id,
            order: self.order,
            at,
            item,
            skip,
            anchor,
            gaps: self.reader.gaps().clone(),
        }
    }

    fn describe(&self, position: &TopicPosition) -> String {
        format!("topic {} frame {}, item {}, message {}", position.log_id, position.at, position.item, position.skip)
    }

    async fn acknowledge(&mut self, position: &TopicPosition) -> Result<(), Cause> {
        self.progress.acknowledged = position.at;
        self.record_progress(if self.progress.is_caught_up { Duration::ZERO } else { TOLD_EVERY }).await
    }

    fn lag_probe(&self) -> Option<Arc<dyn LagProbe<TopicPosition>>> {
        Some(Arc::new(TopicLag { topic: self.topic.clone(), order: self.order }))
    }

    async fn relocate(
        &mut self,
        request: &Relocate,
        committed: Option<&TopicPosition>,
    ) -> Result<Option<Relocation<TopicPosition>>, Cause> {
        relocate(self.topic.log().as_ref(), self.order, request, committed).await.map_err(into_source_cause)
    }

    async fn can_replay(&mut self, from: Option<&TopicPosition>, to: &TopicPosition) -> Result<Replay, Cause> {
        relocate::can_replay(self.topic.log().as_ref(), from, to).await.map_err(into_source_cause)
    }

    async fn parse_letter(&mut self, letter: &DeadLetter) -> Result<Delivered, Cause> {
        from_dead_letter(letter)
    }

    async fn release(&mut self, _: Option<&Self::Position>) -> Result<(), Cause> {
        let Some(consumer) = &self.consumer else { return Ok(()) };
        let lanes = self.topic.log().lanes().await.map_err(into_source_cause)?;
        if lanes.contains(&LaneName::Consumer(consumer.clone())) {
            self.topic.forget(consumer).await.map_err(into_source_cause)?;
        }
        Ok(())
    }
}

#[async_trait]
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

    async fn run(self, job: Runner<Self>) -> Result<(), JobError> {
        job.run(self).await
    }
}
