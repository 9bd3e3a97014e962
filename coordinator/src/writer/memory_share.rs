//! Adds up the memory of transactions and payloads over all partitions of the process, so that `max_transaction_bytes`
//! holds however many partitions it serves.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

/// One partition's part of the total. Dropping it subtracts that part.
#[derive(Debug, Default)]
pub(super) struct MemoryShare {
    total: Arc<AtomicU64>,
    bytes: u64,
}

impl MemoryShare {
    pub(super) const fn within(total: Arc<AtomicU64>) -> Self {
        Self { total, bytes: 0 }
    }

    /// Sets this partition's part, and returns the sum of the other parts.
    pub(super) fn update(&mut self, bytes: u64) -> u64 {
        let previous = std::mem::replace(&mut self.bytes, bytes);
        // The addition wraps, so it also applies a decrease.
        self.total.fetch_add(bytes.wrapping_sub(previous), Ordering::Relaxed) - previous
    }
}

impl Drop for MemoryShare {
    fn drop(&mut self) {
        self.update(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_partition_sees_the_current_memory_of_the_others() {
        let total = Arc::new(AtomicU64::new(0));
        let mut first = MemoryShare::within(total.clone());
        let mut second = MemoryShare::within(total);
        assert_eq!((first.update(100), second.update(30)), (0, 100));
        assert_eq!((first.update(60), second.update(30)), (30, 60));
        drop(first);
        assert_eq!(second.update(30), 0);
    }
}
