//! Caches the frames (the log's batches of items) that a reader has read recently.
//!
//! A transaction is usually delivered soon after its frames were read, so the reader rarely has to fetch them again.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use crate::frame::Position;

const MAX_CACHE_BYTES: usize = 16 * 1024 * 1024;

/// Encoded frames by position. Beyond [`MAX_CACHE_BYTES`], the frame that was inserted first is evicted.
#[derive(Debug, Default)]
pub(crate) struct FrameCache {
    frames: BTreeMap<Position, Bytes>,
    /// The keys of `frames`, oldest first.
    eviction_order: VecDeque<Position>,
    total_bytes: usize,
}

impl FrameCache {
    pub(crate) fn get(&self, at: Position) -> Option<Bytes> {
        self.frames.get(&at).cloned()
    }

    pub(crate) fn contains(&self, at: Position) -> bool {
        self.frames.contains_key(&at)
    }

    pub(crate) fn put(&mut self, at: Position, frame: Bytes) {
        self.total_bytes += frame.len();
        match self.frames.insert(at, frame) {
            Some(replaced) => self.total_bytes -= replaced.len(),
            None => self.eviction_order.push_back(at),
        }
        while self.total_bytes > MAX_CACHE_BYTES {
            let Some(oldest) = self.eviction_order.pop_front() else { return };
            if let Some(evicted) = self.frames.remove(&oldest) {
                self.total_bytes -= evicted.len();
            }
        }
    }
}
