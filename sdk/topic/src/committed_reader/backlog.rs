//! Counts the messages after a cursor without delivering them.

use std::collections::BTreeMap;

use ratified_protocol::{Outcome, TxnId};

use super::{Cursor, Order, commit_order::read_prepare_record};
use crate::frame::{Damaged, Frame, Item, Place, Position, TxnMarker};

/// The count so far. Supply consecutive frames from the cursor on.
#[derive(Debug)]
pub struct Backlog {
    order: Order,
    cursor: Cursor,
    /// The position after the last frame.
    next: Position,
    readable: u64,
    /// All messages in the frames, whatever their outcome.
    written: u64,
    undecided: BTreeMap<TxnId, u64>,
}

impl Backlog {
    /// An empty count.
    pub const fn new(order: Order, cursor: Cursor) -> Self {
        Self { order, cursor, next: cursor.at, readable: 0, written: 0, undecided: BTreeMap::new() }
    }

    /// The position of the next frame to supply.
    pub const fn next(&self) -> Position {
        self.next
    }

    /// Counts a frame. Returns the commits that began before the cursor: pass their lists to [`list`](Self::list).
    pub fn count_frame(&mut self, at: Position, frame: &Frame) -> Vec<(TxnId, Place)> {
        let (mut lists, passed) = (Vec::new(), if at == self.cursor.at { self.cursor.item as usize } else { 0 });
        for item in frame.items.iter().skip(passed) {
            match item {
                Item::Plain(messages) => {
                    self.written += messages.len() as u64;
                    self.readable += messages.len() as u64;
                }
                Item::Data(data) => {
                    self.written += data.messages.len() as u64;
                    *self.undecided.entry(data.txn_id).or_default() += data.messages.len() as u64;
                }
                Item::End(end) => lists.extend(self.end(end)),
                _ => {}
            }
        }
        self.next = at.next();
        lists
    }

    fn end(&mut self, end: &TxnMarker) -> Option<(TxnId, Place)> {
        let seen = self.undecided.remove(&end.txn_id).unwrap_or(0);
        if end.outcome != Outcome::Committed {
            return None;
        }
        // In commit order a transaction is delivered whole at its outcome.
        if self.order == Order::Commit && end.first.is_some_and(|first| first <= self.cursor.at) {
            return end.prepared.map(|list| (end.txn_id, list));
        }
        self.readable += seen;
        None
    }

    /// Counts a transaction by the frame in which it was prepared.
    ///
    /// # Errors
    /// The frame does not list the transaction.
    pub fn count_prepared(&mut self, txn_id: TxnId, list: Place, frame: &Frame) -> Result<(), Damaged> {
        self.readable = self.readable.saturating_add(read_prepare_record(frame, list, txn_id)?.0.messages);
        Ok(())
    }

    /// The committed messages before `end`. If the frames stopped short of it, the rest is assumed to be as dense.
    pub fn messages_before(&self, end: Position) -> u64 {
        let counted = self.readable.saturating_sub(self.cursor.skip);
        if self.next >= end {
            return counted;
        }
        let span = |from: Position, to: Position| u128::from(to.as_u64().saturating_sub(from.as_u64()));
        let rest = u128::from(self.written) * span(self.next, end) / span(self.cursor.at, self.next).max(1);
        counted.saturating_add(self.undecided.values().sum()).saturating_add(rest.try_into().unwrap_or(u64::MAX))
    }
}
