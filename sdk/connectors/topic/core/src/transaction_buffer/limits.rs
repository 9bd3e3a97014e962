//! The size limits of a lane. The log limits the size of a frame. An item cannot span frames, so the other limits
//! follow from that size.

/// The size limits of a lane.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// The maximum size of a frame, in bytes.
    pub max_frame_bytes: usize,
    /// The maximum size of a chunk of messages, in bytes. It also limits a *prepare record*, the item that lists the
    /// frames of a transaction.
    pub max_item_bytes: usize,
    /// The maximum number of messages in one item.
    pub max_item_messages: usize,
    /// The maximum number of *ongoing* transactions, which have messages but no commit or abort marker yet. The writer
    /// periodically stores its state in a *snapshot* item. That item lists them all, and must fit in a frame.
    pub max_ongoing: usize,
    /// A snapshot is due after this many items.
    pub snapshot_items: u64,
    /// A snapshot is due after this many bytes of frames.
    pub snapshot_bytes: u64,
}

impl Limits {
    /// The smallest frame size that a log must support, in bytes.
    pub const MIN_LOG_FRAME_BYTES: usize = 64 * 1024;
    /// The space reserved for the metadata that a log adds to a frame.
    const LOG_OVERHEAD_BYTES: usize = 16 * 1024;
    const MAX_FRAME_BYTES: usize = 512 * 1024;
    /// The maximum size of one ongoing transaction in a snapshot.
    const ONGOING_TXN_BYTES: usize = 52;
    /// The space reserved for a snapshot's other fields, and for the header and checksum of its frame.
    const SNAPSHOT_OVERHEAD_BYTES: usize = 1024;

    /// Returns the limits for a log with this maximum frame size.
    pub fn of_log(max_bytes: usize) -> Self {
        let max_frame_bytes = Self::MAX_FRAME_BYTES.min(max_bytes.saturating_sub(Self::LOG_OVERHEAD_BYTES));
        let txns_per_snapshot = max_frame_bytes.saturating_sub(Self::SNAPSHOT_OVERHEAD_BYTES) / Self::ONGOING_TXN_BYTES;
        Self {
            max_frame_bytes,
            max_item_bytes: max_frame_bytes / 2,
            max_item_messages: 4096,
            max_ongoing: txns_per_snapshot.min(10_000),
            snapshot_items: 10_000,
            snapshot_bytes: 16 * 1024 * 1024,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_scale_with_the_maximum_frame_size_of_the_log() {
        // A log that accepts 8 MiB reaches the fixed caps: 512 KiB for a frame, and 10,000 transactions.
        let large = Limits::of_log(8 << 20);
        assert_eq!((large.max_frame_bytes, large.max_item_bytes, large.max_ongoing), (524_288, 262_144, 10_000));
        // 64 KiB less the log's overhead is 49,152 bytes. An item may take half, and (49,152 - 1,024) / 52 is 925.
        let smallest = Limits::of_log(Limits::MIN_LOG_FRAME_BYTES);
        assert_eq!((smallest.max_frame_bytes, smallest.max_item_bytes, smallest.max_ongoing), (49_152, 24_576, 925));
    }
}
