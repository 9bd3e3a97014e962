//! The committed reader: it turns a log's frames into the messages of committed transactions, in one of two orders.
//!
//! - In commit order, it delivers a whole transaction when it reaches the commit marker (`commit_order.rs`). An ongoing
//!   transaction costs the reader nothing and blocks nothing.
//! - In log order, it delivers each message at its own position, and reads ahead to find the markers (`log_order.rs`).
//!   It stops before the first message of an ongoing transaction, which Pulsar calls the max read position.
//!
//! `frame_cache.rs` keeps recently read frames, `gaps.rs` has the lost ranges that a reader may skip, and `backlog.rs`
//! counts the unread messages.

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

/// Bytes of frames that a reader by position keeps until it comes to them, if nothing else is said; others are read again.
const QUEUED_BYTES: usize = 4 * 1024 * 1024;
/// How many frames are asked for at once.
const MAX_WANTED: usize = 16;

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
    /// The number of its items that were delivered.
    pub item: u32,
    /// The number of messages delivered from the next item.
    pub skip: u64,
}

impl Cursor {
    /// The place before this frame.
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

/// What a reader does next.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Next {
    /// Deliver these messages. The cursor is after them.
    Tell(Vec<Delivered>),
    /// Frames of all lanes are needed from this position on, ascending and without leaving one out.
    Read(Position),
    /// These frames are needed.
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
        /// The first frame that may still be there.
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
    /// What was told of the item that the cursor is at, before this reader began.
    skip: u64,
    frames: VecDeque<(Position, LaneName, Bytes)>,
    /// How many bytes they have, and up to how many others may join them early.
    queued: usize,
    max_queued: usize,
    /// The first of them.
    current: Option<Frame>,
    /// In the order of positions.
    read_ahead: Option<ReadAhead>,
    current_txn: Option<TxnDelivery>,
    ready: VecDeque<Delivered>,
    cache: FrameCache,
    gaps: Gaps,
}

impl Reader {
    /// A reader that resumes at this cursor.
    pub fn new(order: Order, cursor: Cursor) -> Self {
        let begin = Place { at: cursor.at, item: cursor.item };
        Self {
            cursor,
            skip: cursor.skip,
            frames: VecDeque::new(),
            queued: 0,
            max_queued: QUEUED_BYTES,
            current: None,
            read_ahead: (order == Order::Position).then(|| ReadAhead::new(begin)),
            current_txn: None,
            ready: VecDeque::new(),
            cache: FrameCache::default(),
            gaps: Gaps::default(),
        }
    }

    /// Skips the transactions that have lost frames to these gaps. In [`Order::Position`], the rest of a transaction
    /// whose beginning was trimmed is still delivered.
    #[must_use]
    pub fn skipping(mut self, gaps: Gaps) -> Self {
        if let Some(ahead) = &mut self.read_ahead {
            ahead.gaps = gaps.without_trimmed_prefix();
        }
        self.gaps = gaps;
        self
    }

    /// The gaps that it skips.
    pub const fn gaps(&self) -> &Gaps {
        &self.gaps
    }

    /// Limits the outcomes and frame bytes kept while reading ahead in [`Order::Position`]. The excess is read again.
    #[must_use]
    pub fn read_ahead_limits(mut self, outcomes: usize, bytes: usize) -> Self {
        self.max_queued = bytes;
        if let Some(ahead) = &mut self.read_ahead {
            ahead.max_markers = outcomes;
        }
        self
    }

    /// Whether everything decided before `end` was delivered; in [`Order::Position`], up to the first undecided message.
    pub fn has_delivered_until(&self, end: Position) -> bool {
        self.cursor.at >= end || self.read_ahead.as_ref().is_some_and(|ahead| ahead.is_blocked_through(end))
    }

    /// The undecided transaction that blocks a reader in [`Order::Position`].
    pub fn waits_for(&self) -> Option<(&ClientName, TxnId)> {
        let txn_id = self.read_ahead.as_ref()?.blocking_txn()?;
        self.frames.front().map(|(_, lane, _)| (lane.name(), txn_id))
    }

    /// The position after the last delivered message.
    pub const fn cursor(&self) -> Cursor {
        self.cursor
    }

    /// The next step, which delivers at most `most` messages.
    ///
    /// # Errors
    /// The log is damaged.
    pub fn next(&mut self, most: usize) -> Result<Next, ReaderError> {
        loop {
            if !self.ready.is_empty() {
                let told: Vec<_> = self.ready.drain(..most.min(self.ready.len())).collect();
                self.cursor.skip = self.cursor.skip.saturating_add(told.len() as u64);
                self.advance();
                return Ok(Next::Tell(told));
            }
            if let Some(at) = self.current_txn.as_ref().and_then(TxnDelivery::next_needed_frame) {
                match self.cache.get(at) {
                    Some(bytes) => self.tell(at, &bytes)?,
                    None => return Ok(Next::Get(self.missing())),
                }
            } else if let Some((at, _, bytes)) = self.frames.front() {
                if self.current.is_none() {
                    // Numbers may be left out.
                    self.cursor.at = *at;
                    self.current = Some(Frame::decode(bytes).map_err(|damaged| damaged.at(*at))?);
                }
                if let Some(needed) = self.begin_item()? {
                    return Ok(needed);
                }
            } else {
                return Ok(Next::Read(self.cursor.at));
            }
            self.advance();
        }
    }

    /// Supplies frames. `first` is the start of the log, fetched after the read.
    ///
    /// # Errors
    /// Unread messages were trimmed.
    pub fn read(&mut self, first: Position, frames: Vec<(Position, LaneName, Bytes)>) -> Result<Resume, ReaderError> {
        let Cursor { at, item, skip } = self.cursor;
        if first > at {
            return Err(ReaderError::Trimmed { at, first });
        }
        let Some((found, ..)) = frames.first() else { return Ok(Resume::Later) };
        if *found != at && (item, skip) != (0, 0) && self.frames.is_empty() {
            return Err(Damaged::new("it was read in part, and is not there any more").at(at).into());
        }
        frames.iter().for_each(|(at, _, bytes)| self.cache.put(*at, bytes.clone()));
        let mut is_next = true;
        if let Some(ahead) = &mut self.read_ahead {
            // Read for the outcomes in them; they are told in their turn.
            let follows =
                |(last, ..): &(Position, _, _)| last.next() == ahead.scanned_to() && self.queued < self.max_queued;
            is_next = self.frames.back().is_none_or(follows);
            ahead.scan_for_markers(at, &frames)?;
        }
        if is_next {
            self.queued += frames.iter().map(|(_, _, bytes)| bytes.len()).sum::<usize>();
            self.frames.extend(frames);
        }
        Ok(Resume::Now)
    }

    /// Supplies a requested frame, or `None` if it is not readable. `first` is as for [`read`](Self::read).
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
            None => Ok(Resume::Later),
        }
    }

    fn missing(&self) -> Vec<Position> {
        let wanted = self.current_txn.as_ref().map(|telling| telling.needed_frames(MAX_WANTED)).unwrap_or_default();
        wanted.into_iter().filter(|at| !self.cache.contains(*at)).collect()
    }

    fn tell(&mut self, at: Position, bytes: &Bytes) -> Result<(), ReaderError> {
        let frame = Frame::decode(bytes).map_err(|damaged| damaged.at(at))?;
        let Some(telling) = &mut self.current_txn else { return Ok(()) };
        let messages = telling.extract_messages(frame)?;
        let (client, txn_id) = (telling.client.clone(), Some(telling.txn_id));
        self.deliver(messages, client, txn_id);
        Ok(())
    }

    /// Begins the next item. What is needed before that, if anything is.
    fn begin_item(&mut self) -> Result<Option<Next>, ReaderError> {
        let Some((at, lane, _)) = self.frames.front() else { return Ok(None) };
        let place = Place { at: *at, item: self.cursor.item };
        let number = usize::try_from(place.item).unwrap_or(usize::MAX);
        let Some(item) = self.current.as_ref().and_then(|frame| frame.items.get(number)) else { return Ok(None) };
        match (item, &mut self.read_ahead) {
            (Item::Plain(messages), _) => {
                let (messages, client) = (messages.clone(), lane.name().clone());
                self.deliver(messages, client, None);
            }
            (Item::End(end), None) if end.outcome == Outcome::Committed && !self.gaps.has_lost_frames_of(end) => {
                self.current_txn = Some(TxnDelivery::new(lane.name().clone(), end)?);
            }
            (Item::Data(data), Some(ahead)) => match ahead.check_visibility(place, data, &self.cache)? {
                Visibility::Deliver => {
                    let (messages, client, txn_id) = (data.messages.clone(), lane.name().clone(), data.txn_id);
                    self.deliver(messages, client, Some(txn_id));
                }
                Visibility::Skip => {}
                Visibility::Needs(next) => return Ok(Some(next)),
            },
            (Item::Prepared(prepared), Some(ahead)) => ahead.check_complete(place, prepared)?,
            _ => {}
        }
        Ok(None)
    }

    fn deliver(&mut self, messages: Vec<Message>, client: ClientName, txn_id: Option<TxnId>) {
        let skipped = self.skip.min(messages.len() as u64);
        self.skip -= skipped;
        let rest = messages.into_iter().skip(usize::try_from(skipped).unwrap_or(usize::MAX));
        self.ready.extend(rest.map(|message| Delivered { message, client: client.clone(), txn_id }));
    }

    /// Goes over what is told to its end, so that a place behind it needs nothing of it any more.
    fn advance(&mut self) {
        if !self.ready.is_empty()
            || self.current_txn.as_ref().is_some_and(|telling| telling.next_needed_frame().is_some())
        {
            return;
        }
        let Some((at, ..)) = self.frames.front() else { return };
        (self.current_txn, self.skip) = (None, 0);
        let item = self.cursor.item.saturating_add(1);
        let is_over = self.current.as_ref().is_some_and(|frame| frame.items.len() as u64 <= u64::from(item));
        self.cursor = if is_over { Cursor::before(at.next()) } else { Cursor { at: *at, item, skip: 0 } };
        if is_over {
            self.current = None;
            self.queued -= self.frames.pop_front().map_or(0, |(_, _, bytes)| bytes.len());
        }
    }
}
