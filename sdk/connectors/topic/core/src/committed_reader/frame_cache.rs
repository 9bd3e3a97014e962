//! Caches recently read frames. A transaction is usually delivered soon after its frames were read.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use crate::frame::Position;

const MAX_CACHE_BYTES: usize = 16 * 1024 * 1024;
/// The memory of an entry without its frame. A frame of one small message is smaller than this.
const ENTRY_BYTES: usize = 128;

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
        self.total_bytes += frame.len() + ENTRY_BYTES;
        match self.frames.insert(at, frame) {
            Some(replaced) => self.total_bytes -= replaced.len() + ENTRY_BYTES,
            None => self.eviction_order.push_back(at),
        }
        while self.total_bytes > MAX_CACHE_BYTES {
            let Some(oldest) = self.eviction_order.pop_front() else { return };
            if let Some(evicted) = self.frames.remove(&oldest) {
                self.total_bytes -= evicted.len() + ENTRY_BYTES;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_frames_count_with_their_entries() {
        let capacity = (MAX_CACHE_BYTES / (ENTRY_BYTES + 128)) as u64;
        let mut cache = FrameCache::default();
        // The first frame is put twice, and must count once.
        for at in (1..=capacity).chain([1]) {
            cache.put(Position::new(at), Bytes::from_static(&[0; 128]));
        }
        assert!(cache.contains(Position::new(1)));
        cache.put(Position::new(capacity + 1), Bytes::new());
        assert!(!cache.contains(Position::new(1)) && cache.contains(Position::new(2)));
    }
}
