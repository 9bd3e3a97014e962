//! The size limits of a lane, which follow from the largest frame that its log accepts.

/// The size limits of a lane.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// Longest frame.
    pub max_frame_bytes: usize,
    /// Longest item that holds messages or lists frames.
    pub max_item_bytes: usize,
    /// Most messages in one item.
    pub max_item_messages: usize,
    /// Most transactions without outcome: a checkpoint holds them all.
    pub max_ongoing: usize,
    /// After so many items a checkpoint is due.
    pub checkpoint_items: u64,
    /// After so many bytes a checkpoint is due.
    pub checkpoint_bytes: u64,
}

impl Limits {
    /// The smallest frame size that a log must support, in bytes.
    pub const MIN_LOG_FRAME_BYTES: usize = 64 * 1024;
    /// What a log may add to a frame.
    const LOG_OWN_BYTES: usize = 16 * 1024;
    const MAX_FRAME_BYTES: usize = 512 * 1024;
    /// What a transaction takes in a checkpoint, at most.
    const ONGOING_BYTES: usize = 52;
    /// What a checkpoint has beside its transactions, and its frame beside it.
    const SNAPSHOT_OVERHEAD_BYTES: usize = 1024;

    /// The limits for a log with this maximum frame size.
    pub fn of_log(max_bytes: usize) -> Self {
        let max_frame_bytes = Self::MAX_FRAME_BYTES.min(max_bytes.saturating_sub(Self::LOG_OWN_BYTES));
        Self {
            max_frame_bytes,
            max_item_bytes: max_frame_bytes / 2,
            max_item_messages: 4096,
            max_ongoing: 10_000
                .min(max_frame_bytes.saturating_sub(Self::SNAPSHOT_OVERHEAD_BYTES) / Self::ONGOING_BYTES),
            checkpoint_items: 10_000,
            checkpoint_bytes: 16 * 1024 * 1024,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_lane_takes_follows_from_what_its_log_takes() {
        let large = Limits::of_log(8 << 20);
        assert_eq!((large.max_frame_bytes, large.max_item_bytes, large.max_ongoing), (524_288, 262_144, 10_000));
        let least = Limits::of_log(Limits::MIN_LOG_FRAME_BYTES);
        assert_eq!((least.max_frame_bytes, least.max_item_bytes, least.max_ongoing), (49_152, 24_576, 925));
    }
}
