//! Estimates the size of the needed part of the log, by which the writer paces compaction.

use std::collections::VecDeque;

/// The row header, the other columns and the index entry.
const ROW_BYTES: u64 = 100;
/// The precision of the estimate.
const SPAN_BYTES: u64 = 16 << 10;

#[derive(Debug, Default)]
pub(super) struct LogSize {
    spans: VecDeque<Span>,
    bytes: u64,
}

/// Consecutive batches.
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
        let bytes = encoded_bytes as u64 + ROW_BYTES;
        self.bytes += bytes;
        match self.spans.back_mut().filter(|span| span.bytes < SPAN_BYTES) {
            Some(span) => *span = Span { last_batch: batch, bytes: span.bytes + bytes },
            None => self.spans.push_back(Span { last_batch: batch, bytes }),
        }
    }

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
        let mut extent = LogSize::default();
        (1..=1000).for_each(|batch| extent.add(batch, 900));
        assert_eq!(extent.bytes(), 1_000_000);
        extent.forget_before(901);
        assert!((100_000..=100_000 + SPAN_BYTES).contains(&extent.bytes()), "{}", extent.bytes());
    }
}
