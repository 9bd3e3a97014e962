//! Counts the committed messages that a reader has not delivered yet, which is the consumer's lag. The caller supplies
//! the frames from the reader's cursor on. It may stop early if the backlog is long, and the rest is then extrapolated.

use std::collections::BTreeMap;

use ratified_protocol::{Outcome, TxnId};

use super::{Cursor, Order, commit_order::read_prepare_record};
use crate::frame::{Damaged, Frame, Item, Place, Position, TxnMarker};

/// A running count of the unread messages. Supply consecutive frames from the cursor on.
#[derive(Debug)]
pub struct Backlog {
    order: Order,
    cursor: Cursor,
    /// The position after the last supplied frame.
    next: Position,
    /// The messages that are committed or have no transaction.
    readable: u64,
    /// All messages in the supplied frames, whatever their outcome.
    written: u64,
    /// The messages of each transaction whose marker has not been seen yet.
    ongoing: BTreeMap<TxnId, u64>,
}

impl Backlog {
    /// Starts a count at this cursor.
    pub const fn new(order: Order, cursor: Cursor) -> Self {
        Self { order, cursor, next: cursor.at, readable: 0, written: 0, ongoing: BTreeMap::new() }
    }

    /// Returns the position of the next frame to supply.
    pub const fn next(&self) -> Position {
        self.next
    }

    /// Counts the messages in a frame.
    ///
    /// Returns the committed transactions that may have messages before the cursor, each with the location of its
    /// prepare record. Fetch those frames, and pass them to [`count_prepared`](Self::count_prepared).
    pub fn count_frame(&mut self, at: Position, frame: &Frame) -> Vec<(TxnId, Place)> {
        let delivered_items = if at == self.cursor.at { self.cursor.item as usize } else { 0 };
        let mut prepare_records = Vec::new();
        for item in frame.items.iter().skip(delivered_items) {
            match item {
                Item::Plain(messages) => {
                    self.written += messages.len() as u64;
                    self.readable += messages.len() as u64;
                }
                Item::Data(data) => {
                    self.written += data.messages.len() as u64;
                    *self.ongoing.entry(data.txn_id).or_default() += data.messages.len() as u64;
                }
                Item::End(marker) => {
                    if let Some(prepare_record) = self.count_marker(marker) {
                        prepare_records.push((marker.txn_id, prepare_record));
                    }
                }
                _ => {}
            }
        }
        self.next = at.next();
        prepare_records
    }

    /// Counts the transaction that a marker ends. Returns the location of its prepare record instead, if only that
    /// record has the count.
    fn count_marker(&mut self, marker: &TxnMarker) -> Option<Place> {
        let messages_seen = self.ongoing.remove(&marker.txn_id).unwrap_or(0);
        if marker.outcome != Outcome::Committed {
            return None;
        }
        // A reader in commit order delivers the whole transaction at its marker. If its first frame is not after the
        // cursor, some unread chunks may not have been supplied, so the prepare record gives the count. A reader in log
        // order has already delivered those chunks.
        if self.order == Order::Commit && marker.first.is_some_and(|first| first <= self.cursor.at) {
            return marker.prepared;
        }
        self.readable += messages_seen;
        None
    }

    /// Counts a transaction by its prepare record, which is at `place` in `frame`.
    ///
    /// # Errors
    /// The frame does not hold the transaction's prepare record.
    pub fn count_prepared(&mut self, txn_id: TxnId, place: Place, frame: &Frame) -> Result<(), Damaged> {
        let (prepared, _) = read_prepare_record(frame, place, txn_id)?;
        self.readable = self.readable.saturating_add(prepared.messages);
        Ok(())
    }

    /// Returns the number of unread committed messages before `end`.
    ///
    /// If the supplied frames stop short of `end`, the result is an estimate. It assumes that ongoing transactions
    /// commit, and that the remaining positions hold messages at the same density.
    pub fn messages_before(&self, end: Position) -> u64 {
        // The item at the cursor was counted whole, but `cursor.skip` of its messages were already delivered.
        let counted = self.readable.saturating_sub(self.cursor.skip);
        if self.next >= end {
            return counted;
        }
        let span = |from: Position, to: Position| u128::from(to.as_u64().saturating_sub(from.as_u64()));
        let sampled_positions = span(self.cursor.at, self.next).max(1);
        let remaining_positions = span(self.next, end);
        let extrapolated = u128::from(self.written) * remaining_positions / sampled_positions;
        let ongoing: u64 = self.ongoing.values().sum();
        counted.saturating_add(ongoing).saturating_add(extrapolated.try_into().unwrap_or(u64::MAX))
    }
}
