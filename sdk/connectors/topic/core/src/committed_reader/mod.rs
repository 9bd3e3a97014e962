//! The committed reader: it turns a log's frames into the messages of committed transactions.
//!
//! A *frame* is a batch of items from one writer, which the frame's *lane* names. A transaction's items are numbered
//! *chunks* of messages (`Item::Data`), a *prepare record* that lists their frames and counts their messages, and a
//! commit or abort *marker* (`Item::End`). `Item::Plain` holds messages without a transaction.
//!
//! The reader does no I/O: [`Reader::next`] returns either messages or the frames that the caller must supply. It
//! delivers in one of two orders:
//!
//! - In commit order, it delivers a whole transaction when it reaches the commit marker (`commit_order.rs`). An ongoing
//!   transaction costs the reader nothing and blocks nothing.
//! - In log order (`Order::Position`), it delivers each message at its own position, and reads ahead to find the
//!   markers (`log_order.rs`). It stops before the first message of an ongoing transaction, which Pulsar calls the max
//!   read position.
//!
//! The reader fails if unread frames were *trimmed*, that is, removed from the beginning of the log. It skips missing
//! frames only in the *gaps* that its caller has allowed (`gaps.rs`).

mod backlog;
mod commit_order;
mod frame_cache;
mod gaps;
mod log_order;

use std::collections::VecDeque;

use bytes::Bytes;
use ratified_protocol::{ClientName, Outcome, TxnId};
use serde::{Deserialize, Serialize};
use thiserror::Error;

pub use self::{backlog::Backlog, gaps::Gaps};
use self::{
    commit_order::TxnDelivery,
    frame_cache::FrameCache,
    log_order::{ReadAhead, Visibility},
};
use crate::{
    frame::{Damaged, Frame, Item, Message, Place, Position},
    lane_name::LaneName,
    transaction_buffer::Resume,
};

/// The default limit on the frames that a reader in log order queues while it reads ahead. It reads the rest again.
const DEFAULT_MAX_QUEUED_BYTES: usize = 4 * 1024 * 1024;
const MAX_FRAMES_PER_GET: usize = 16;

/// The delivery order. In both, messages without a transaction are delivered at their log position.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Order {
    /// Whole transactions, in commit order. Undecided transactions block nothing.
    #[default]
    Commit,
    /// Log order, so transactions may interleave. An undecided transaction blocks everything after its first message.
    Position,
}

/// A position between two messages, valid only in the order that produced it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Cursor {
    /// Everything before this frame was delivered.
    pub at: Position,
    /// The number of that frame's items that were delivered.
    pub item: u32,
    /// The number of messages delivered from the next item. In commit order, the messages of a commit marker are those
    /// of its whole transaction.
    pub skip: u64,
}

impl Cursor {
    /// Returns the cursor before the frame at this position.
    pub const fn before(at: Position) -> Self {
        Self { at, item: 0, skip: 0 }
    }
}

/// A message and its sender.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Delivered {
    /// The message.
    pub message: Message,
    /// The client that wrote it.
    pub client: ClientName,
    /// Its transaction, if any.
    pub txn_id: Option<TxnId>,
}

/// The next step of a [`Reader`], for the caller to execute.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Next {
    /// Deliver these messages. The cursor is after them.
    Deliver(Vec<Delivered>),
    /// Read consecutive frames of all lanes from this position on, and pass them to [`Reader::read`].
    Read(Position),
    /// Fetch the frames at these positions, and pass each to [`Reader::supply_frame`].
    Get(Vec<Position>),
}

/// Why a reader cannot continue.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum ReaderError {
    /// Unread messages were trimmed. Trims wait only for named consumers.
    #[error("the topic was trimmed below {first} before this reader read {at}; trims wait only for named readers")]
    Trimmed {
        /// The first missing position.
        at: Position,
        /// The start of the log after the trim.
        first: Position,
    },
    /// The log is damaged.
    #[error(transparent)]
    Damaged(#[from] Damaged),
}

/// Turns frames into committed messages in an [`Order`].
#[derive(Debug)]
pub struct Reader {
    cursor: Cursor,
    /// The number of messages of the cursor's item that are still to be dropped, because they were delivered before
    /// this reader was created.
    messages_to_skip: u64,
    /// Consecutive frames from the cursor on, each with its position and its writer's lane.
    frames: VecDeque<(Position, LaneName, Bytes)>,
    queued_bytes: usize,
    max_queued_bytes: usize,
    /// The first of `frames`, once it is decoded.
    current_frame: Option<Frame>,
    /// `Some` in log order, and `None` in commit order.
    read_ahead: Option<ReadAhead>,
    /// In commit order, the transaction whose commit marker the cursor is at.
    current_txn: Option<TxnDelivery>,
    ready: VecDeque<Delivered>,
    cache: FrameCache,
    gaps: Gaps,
}

impl Reader {
    /// Creates a reader that resumes at this cursor.
    pub fn new(order: Order, cursor: Cursor) -> Self {
        let start = Place { at: cursor.at, item: cursor.item };
        Self {
            cursor,
            messages_to_skip: cursor.skip,
            frames: VecDeque::new(),
            queued_bytes: 0,
            max_queued_bytes: DEFAULT_MAX_QUEUED_BYTES,
            current_frame: None,
            read_ahead: (order == Order::Position).then(|| ReadAhead::new(start)),
            current_txn: None,
            ready: VecDeque::new(),
            cache: FrameCache::default(),
            gaps: Gaps::default(),
        }
    }

    /// Allows the reader to skip these missing ranges of the log. It then skips each transaction that has lost frames
    /// to them. The exception is in [`Order::Position`]: if only a transaction's beginning was trimmed, the rest is
    /// delivered.
    #[must_use]
    pub fn skipping(mut self, gaps: Gaps) -> Self {
        if let Some(ahead) = &mut self.read_ahead {
            ahead.gaps = gaps.without_trimmed_prefix();
        }
        self.gaps = gaps;
        self
    }

    /// Returns the gaps that the reader skips.
    pub const fn gaps(&self) -> &Gaps {
        &self.gaps
    }

    /// Limits the markers and frame bytes kept while reading ahead in [`Order::Position`]. The excess is read again.
    #[must_use]
    pub fn read_ahead_limits(mut self, max_markers: usize, max_bytes: usize) -> Self {
        self.max_queued_bytes = max_bytes;
        if let Some(ahead) = &mut self.read_ahead {
            ahead.max_markers = max_markers;
        }
        self
    }

    /// Returns whether the reader has delivered everything that the frames before `end` allow. In [`Order::Position`],
    /// that is everything up to the first message of a transaction with no marker before `end`.
    pub fn has_delivered_until(&self, end: Position) -> bool {
        self.cursor.at >= end || self.read_ahead.as_ref().is_some_and(|ahead| ahead.is_blocked_through(end))
    }

    /// Returns the client and id of the ongoing transaction that blocks a reader in [`Order::Position`], if any.
    pub fn waits_for(&self) -> Option<(&ClientName, TxnId)> {
        let txn_id = self.read_ahead.as_ref()?.blocking_txn()?;
        self.frames.front().map(|(_, lane, _)| (lane.name(), txn_id))
    }

    /// Returns the cursor after the last delivered message.
    pub const fn cursor(&self) -> Cursor {
        self.cursor
    }

    /// Returns the next step: at most `max_messages` messages, or the frames that the reader needs first.
    ///
    /// # Errors
    /// The log is damaged.
    pub fn next(&mut self, max_messages: usize) -> Result<Next, ReaderError> {
        loop {
            if !self.ready.is_empty() {
                let count = max_messages.min(self.ready.len());
                let messages: Vec<_> = self.ready.drain(..count).collect();
                self.cursor.skip = self.cursor.skip.saturating_add(messages.len() as u64);
                self.advance_if_item_is_done();
                return Ok(Next::Deliver(messages));
            }
            if let Some(at) = self.current_txn.as_ref().and_then(TxnDelivery::next_needed_frame) {
                match self.cache.get(at) {
                    Some(bytes) => self.enqueue_txn_frame(at, &bytes)?,
                    None => return Ok(Next::Get(self.uncached_txn_frames())),
                }
            } else if let Some((at, _, bytes)) = self.frames.front() {
                if self.current_frame.is_none() {
                    // The log may skip positions, so the frame can be later than the cursor.
                    self.cursor.at = *at;
                    self.current_frame = Some(Frame::decode(bytes).map_err(|damaged| damaged.at(*at))?);
                }
                if let Some(needed_read) = self.process_item()? {
                    return Ok(needed_read);
                }
            } else {
                return Ok(Next::Read(self.cursor.at));
            }
            self.advance_if_item_is_done();
        }
    }

    /// Feeds the reader the frames that [`Next::Read`] requested. `first` is the start of the log, fetched after the
    /// frames so that a concurrent trim is noticed. Returns `Resume::Later` if there are no frames, so that the caller
    /// backs off.
    ///
    /// # Errors
    /// Unread messages were trimmed, or the log is damaged.
    pub fn read(&mut self, first: Position, frames: Vec<(Position, LaneName, Bytes)>) -> Result<Resume, ReaderError> {
        let Cursor { at, item, skip } = self.cursor;
        if first > at {
            return Err(ReaderError::Trimmed { at, first });
        }
        let Some((first_read, ..)) = frames.first() else { return Ok(Resume::Later) };
        // The log may skip positions, but not the position of a frame that was partly delivered.
        let is_within_frame = item != 0 || skip != 0;
        if *first_read != at && is_within_frame && self.frames.is_empty() {
            return Err(Damaged::new("it was read in part, and is not there any more").at(at).into());
        }
        for (position, _, bytes) in &frames {
            self.cache.put(*position, bytes.clone());
        }
        let mut should_queue = true;
        if let Some(ahead) = &mut self.read_ahead {
            // If frames are already queued, this read was for markers. Its frames join the queue only if they directly
            // follow it and the queue is not full. Otherwise they are read again when the cursor reaches them.
            if let Some((last_queued, ..)) = self.frames.back() {
                // The read began at `scanned_to`, so this tests that no frame lies between the queue and the read.
                should_queue = last_queued.next() == ahead.scanned_to() && self.queued_bytes < self.max_queued_bytes;
            }
            ahead.scan_for_markers(at, &frames)?;
        }
        if should_queue {
            self.queued_bytes += frames.iter().map(|(_, _, bytes)| bytes.len()).sum::<usize>();
            self.frames.extend(frames);
        }
        Ok(Resume::Now)
    }

    /// Supplies a frame that [`Next::Get`] requested, or `None` if it is not readable. `first` is the start of the log,
    /// fetched after the read.
    ///
    /// # Errors
    /// The frame was trimmed.
    pub fn supply_frame(&mut self, at: Position, frame: Option<Bytes>, first: Position) -> Result<Resume, ReaderError> {
        match frame {
            Some(bytes) => {
                self.cache.put(at, bytes);
                Ok(Resume::Now)
            }
            None if at < first => Err(ReaderError::Trimmed { at, first }),
            // The frame was not trimmed, so the replica lags and the caller must retry.
            None => Ok(Resume::Later),
        }
    }

    fn uncached_txn_frames(&self) -> Vec<Position> {
        let Some(txn) = &self.current_txn else { return Vec::new() };
        txn.needed_frames(MAX_FRAMES_PER_GET).into_iter().filter(|at| !self.cache.contains(*at)).collect()
    }

    fn enqueue_txn_frame(&mut self, at: Position, bytes: &Bytes) -> Result<(), ReaderError> {
        let frame = Frame::decode(bytes).map_err(|damaged| damaged.at(at))?;
        let Some(txn) = &mut self.current_txn else { return Ok(()) };
        let messages = txn.extract_messages(frame)?;
        let client = txn.client.clone();
        let txn_id = txn.txn_id;
        self.enqueue_messages(messages, client, Some(txn_id));
        Ok(())
    }

    /// Processes the item at the cursor: enqueues its messages, or starts the delivery of the transaction it commits.
    /// Returns `Some` if the caller must execute that read first. The item is then processed again.
    fn process_item(&mut self) -> Result<Option<Next>, ReaderError> {
        let Some((at, lane, _)) = self.frames.front() else { return Ok(None) };
        let place = Place { at: *at, item: self.cursor.item };
        let index = usize::try_from(place.item).unwrap_or(usize::MAX);
        let Some(item) = self.current_frame.as_ref().and_then(|frame| frame.items.get(index)) else { return Ok(None) };
        match (item, &mut self.read_ahead) {
            (Item::Plain(messages), _) => self.enqueue_messages(messages.clone(), lane.name().clone(), None),
            (Item::End(marker), None)
                if marker.outcome == Outcome::Committed && !self.gaps.has_lost_frames_of(marker) =>
            {
                self.current_txn = Some(TxnDelivery::new(lane.name().clone(), marker)?);
            }
            (Item::Data(data), Some(ahead)) => match ahead.check_visibility(place, data, &self.cache)? {
                Visibility::Deliver => {
                    self.enqueue_messages(data.messages.clone(), lane.name().clone(), Some(data.txn_id));
                }
                Visibility::Skip => {}
                Visibility::Needs(read) => return Ok(Some(read)),
            },
            // In log order, the prepare record shows whether the transaction's last chunks were missing.
            (Item::Prepared(prepared), Some(ahead)) => ahead.check_complete(place, prepared)?,
            _ => {}
        }
        Ok(None)
    }

    fn enqueue_messages(&mut self, messages: Vec<Message>, client: ClientName, txn_id: Option<TxnId>) {
        let skipped = self.messages_to_skip.min(messages.len() as u64);
        self.messages_to_skip -= skipped;
        let undelivered = messages.into_iter().skip(usize::try_from(skipped).unwrap_or(usize::MAX));
        self.ready.extend(undelivered.map(|message| Delivered { message, client: client.clone(), txn_id }));
    }

    /// The cursor passes an item as soon as its last message is returned, so that a reader that resumes from the cursor
    /// needs none of that item's frames.
    fn advance_if_item_is_done(&mut self) {
        let txn_has_more_frames = self.current_txn.as_ref().is_some_and(|txn| txn.next_needed_frame().is_some());
        if !self.ready.is_empty() || txn_has_more_frames {
            return;
        }
        let Some(&(at, ..)) = self.frames.front() else { return };
        self.current_txn = None;
        self.messages_to_skip = 0;

        let next_item = self.cursor.item.saturating_add(1);
        let is_frame_done =
            self.current_frame.as_ref().is_some_and(|frame| frame.items.len() as u64 <= u64::from(next_item));
        if !is_frame_done {
            self.cursor = Cursor { at, item: next_item, skip: 0 };
            return;
        }
        self.cursor = Cursor::before(at.next());
        self.current_frame = None;
        if let Some((_, _, bytes)) = self.frames.pop_front() {
            self.queued_bytes -= bytes.len();
        }
    }
}
