//! Decides when the reader asks its source for [encoded blocks](crate::connector::BlockFormat).

use crate::connector::erased::AnyBlockFormat;

/// Smaller reads do not repay the setup of an encoder.
const MIN_RECORDS: usize = 64;
const MIN_BYTES: usize = 32 * 1024;
const MAX_PLAIN_READS: u32 = 64;
/// All threads wait for the last block of a read, so a read of blocks has this many batches.
pub(super) const BATCHES_PER_READ: usize = 4;

/// Backs off from input that ends or discards most blocks, such as a dirty file or a slow stream.
pub(super) struct BlockReads {
    format: AnyBlockFormat,
    plain_reads_left: u32,
    /// The plain reads that follow the next failure. One bad line alone costs none.
    penalty: u32,
}

impl BlockReads {
    pub(super) fn new(format: AnyBlockFormat) -> Self {
        Self { format, plain_reads_left: 0, penalty: 0 }
    }

    /// The format for a read of this many records, or `None` for a plain read.
    pub(super) fn next_format(&mut self, records: usize) -> Option<AnyBlockFormat> {
        let is_due = self.plain_reads_left == 0 && records >= MIN_RECORDS;
        self.plain_reads_left = self.plain_reads_left.saturating_sub(1);
        is_due.then(|| self.format.clone())
    }

    /// Takes the bytes of input that a read with the format has encoded.
    pub(super) fn encoded(&mut self, bytes: usize) {
        if bytes >= MIN_BYTES {
            self.penalty = 0;
        } else {
            self.plain_reads_left = self.penalty;
            self.penalty = (2 * self.penalty + 1).min(MAX_PLAIN_READS);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn failed_reads_become_rare_and_one_success_ends_that() {
        let mut reads = BlockReads::new(Arc::new(()));
        let mut attempts = |count: usize, bytes: usize| {
            (0..count).filter(|_| reads.next_format(MIN_RECORDS).map(|_| reads.encoded(bytes)).is_some()).count()
        };
        assert_eq!(attempts(4, 0), 3);
        assert!(attempts(1000, 0) < 20);
        assert!(attempts(100, MIN_BYTES) >= 36);
        assert_eq!(attempts(2, 0), 2);
    }
}
