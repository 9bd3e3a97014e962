//! Keeps recently read frames, because a transaction is usually delivered soon after its frames were read.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use crate::frame::Position;

/// Bytes of frames that are kept, since what they hold is often told soon after they were read.
const CACHE_BYTES: usize = 16 * 1024 * 1024;

/// The newest frames that were read, up to a number of bytes.
#[derive(Debug, Default)]
pub(crate) struct FrameCache {
    frames: BTreeMap<Position, Bytes>,
    oldest: VecDeque<Position>,
    bytes: usize,
}

impl FrameCache {
    pub(crate) fn get(&self, at: Position) -> Option<Bytes> {
        self.frames.get(&at).cloned()
    }

    pub(crate) fn contains(&self, at: Position) -> bool {
        self.frames.contains_key(&at)
    }

    pub(crate) fn put(&mut self, at: Position, frame: Bytes) {
        self.bytes += frame.len();
        match self.frames.insert(at, frame) {
            Some(before) => self.bytes -= before.len(),
            None => self.oldest.push_back(at),
        }
        while self.bytes > CACHE_BYTES {
            let Some(oldest) = self.oldest.pop_front() else { return };
            self.bytes -= self.frames.remove(&oldest).map_or(0, |frame| frame.len());
        }
    }
}
