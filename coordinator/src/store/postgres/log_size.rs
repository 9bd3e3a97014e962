//! Estimates the size of the PostgreSQL log table, which has one row per batch, without the batches that compaction has
//! made obsolete. The coordinator uses this size to schedule the next compaction.
//!
//! Keeping the size of every batch would take too much memory. Consecutive batches are therefore counted together, in
//! *spans* of about 16 KiB.

use std::collections::VecDeque;

/// The approximate size of a row's header, its other columns and its index entry.
const ROW_OVERHEAD_BYTES: u64 = 100;
/// The size at which a span is full, and so the precision of the estimate.
const SPAN_BYTES: u64 = 16 << 10;

#[derive(Debug, Default)]
pub(super) struct LogSize {
    spans: VecDeque<Span>,
    bytes: u64,
}

/// A run of consecutive batches, and their total size.
#[derive(Debug)]
struct Span {
    last_batch: u64,
    bytes: u64,
}

impl LogSize {
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn add(&mut self, batch: u64, encoded_bytes: usize) {
        let bytes = encoded_bytes as u64 + ROW_OVERHEAD_BYTES;
        self.bytes += bytes;
        match self.spans.back_mut().filter(|span| span.bytes < SPAN_BYTES) {
            Some(span) => *span = Span { last_batch: batch, bytes: span.bytes + bytes },
            None => self.spans.push_back(Span { last_batch: batch, bytes }),
        }
    }

    /// Subtracts the spans that end before `batch`.
    pub(super) fn forget_before(&mut self, batch: u64) {
        while let Some(span) = self.spans.pop_front_if(|span| span.last_batch < batch) {
            self.bytes -= span.bytes;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_estimate_is_at_most_one_span_too_high() {
        let mut size = LogSize::default();
        // Each batch counts as 1,000 bytes with the row's overhead. The last 100 batches are kept.
        (1..=1000).for_each(|batch| size.add(batch, 900));
        assert_eq!(size.bytes(), 1_000_000);
        size.forget_before(901);
        assert!((100_000..=100_000 + SPAN_BYTES).contains(&size.bytes()), "{}", size.bytes());
    }
}
