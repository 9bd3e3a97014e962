//! Schedules compaction of the store's log. Live records are copied to the end of the log a page at a time, within
//! ordinary write batches, so that the older part of the log can be deleted.
//!
//! The log must stay below four times the live data plus a fixed allowance, the store's *slack*. For the log on local
//! disk, the slack is one segment file. One pass over all live records is a *round*:
//!
//! 1. A round starts when the log exceeds three times the live data plus half the slack.
//! 2. Each batch then copies live records in proportion to its own size, so that the round ends before the log reaches
//!    its limit.
//! 3. Once the round's last batch is synced, the store deletes the segments that precede the round, oldest first.
//!
//! At most a third of all written bytes are copies, and an idle store copies nothing.

use std::sync::Arc;

use crate::store::{StoreStatus, codec::Meta};

#[derive(Debug, Clone, Copy)]
struct Round {
    /// The number of the batch that began the round.
    first_batch: u64,
    /// The size of the keys and values copied so far.
    copied_bytes: u64,
}

/// Decides how many bytes of live records each batch copies. `pipeline.rs` does the copying.
#[derive(Debug, Default)]
pub(super) struct Compaction {
    status: Arc<StoreStatus>,
    /// The size of the live keys and values, as measured at startup or by the last round.
    live_bytes: u64,
    /// The *meta records* that describe the store itself, such as its id. They are written once per start and the state
    /// machine does not hold them, so each round copies them from here.
    load_meta: Vec<Meta>,
    round: Option<Round>,
}

impl Compaction {
    pub(super) fn new(status: Arc<StoreStatus>, live_bytes: u64) -> Self {
        Self { status, live_bytes, ..Self::default() }
    }

    /// Returns whether the store is too low on space for new transactions and clients.
    pub(super) fn is_low_on_space(&self) -> bool {
        self.status.is_low_on_space()
    }

    /// Keeps the latest meta record of each kind for the next round, except those that every batch writes anyway.
    pub(super) fn remember_meta(&mut self, meta: &[Meta]) {
        for meta in meta.iter().filter(|meta| !matches!(meta, Meta::Batch(_) | Meta::Uptime(_))) {
            self.load_meta.retain(|older| std::mem::discriminant(older) != std::mem::discriminant(meta));
            self.load_meta.push(meta.clone());
        }
    }

    /// Returns how many bytes a batch with `batch_bytes` of its own changes should copy; `None` if no round is due.
    /// `Some(0)` still makes the pipeline copy one page.
    pub(super) fn bytes_to_copy(&self, batch_bytes: u64) -> Option<u64> {
        match self.round {
            Some(round) => Some(self.share_of_round(round, batch_bytes)),
            None if self.is_round_due() => Some(0),
            None => None,
        }
    }

    fn is_round_due(&self) -> bool {
        let log_bytes = self.status.log_bytes();
        let slack = self.status.slack_bytes();
        let threshold = self.live_bytes.saturating_mul(3).saturating_add(slack / 2);
        // `old_bytes` is the part of the log that the store could delete after a round.
        let frees_more_than_it_copies = self.status.old_bytes() > self.live_bytes;
        // A store without slack needs no compaction by the writer.
        slack > 0 && log_bytes > threshold && frees_more_than_it_copies
    }

    /// Spreads the remaining copies evenly over the new changes that still fit before the log reaches its limit.
    ///
    /// For example, with 10 MB left to copy and headroom for 5 MB of new changes, a batch of 1 kB copies 2 kB.
    fn share_of_round(&self, round: Round, batch_bytes: u64) -> u64 {
        let log_bytes = self.status.log_bytes();
        let max_log_bytes = self.live_bytes.saturating_mul(4).saturating_add(self.status.slack_bytes());
        let left_to_copy = self.live_bytes.saturating_sub(round.copied_bytes);
        let headroom = max_log_bytes.saturating_sub(log_bytes).saturating_sub(left_to_copy).max(1);
        let share = u128::from(batch_bytes) * u128::from(left_to_copy) / u128::from(headroom);
        u64::try_from(share).unwrap_or(u64::MAX)
    }

    /// Begins a round with the batch of this number, and returns the meta records that the batch must copy. Returns
    /// none if a round is already in progress.
    pub(super) fn begin_round(&mut self, batch: u64) -> &[Meta] {
        if self.round.is_some() {
            return &[];
        }
        self.round = Some(Round { first_batch: batch, copied_bytes: 0 });
        &self.load_meta
    }

    pub(super) fn record_copied(&mut self, bytes: u64) {
        if let Some(round) = &mut self.round {
            round.copied_bytes = round.copied_bytes.saturating_add(bytes);
        }
    }

    /// Ends the round, and returns the number of its first batch. The store no longer needs earlier batches.
    pub(super) fn end_round(&mut self) -> Option<u64> {
        let round = self.round.take()?;
        self.live_bytes = round.copied_bytes;
        Some(round.first_batch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a schedule with a slack of 1000 bytes, for a log of which a round would free all but 100 bytes.
    fn compaction(log_bytes: u64, live_bytes: u64) -> Compaction {
        let status = Arc::new(StoreStatus::default());
        status.set_log_bytes(log_bytes, log_bytes - 100);
        status.set_slack_bytes(1000);
        Compaction::new(status, live_bytes)
    }

    #[test]
    fn round_begins_above_the_threshold_and_each_batch_copies_its_share() {
        assert_eq!(compaction(3_500, 1000).bytes_to_copy(10), None, "the threshold is 3 * live + slack / 2");
        let mut compaction = compaction(3_501, 1000);
        assert_eq!(compaction.bytes_to_copy(10), Some(0));
        // The second `LoadCount` record replaces the first. `Batch` is not kept, because every batch writes it.
        compaction.remember_meta(&[Meta::LoadCount(1), Meta::Batch(3)]);
        compaction.remember_meta(&[Meta::LoadCount(2)]);
        assert_eq!(compaction.begin_round(7), [Meta::LoadCount(2)]);
        assert_eq!(compaction.begin_round(8), []);
        // The log's limit is 4 * 1000 + 1000, so the headroom is 5000 - 3501 - 1000. The share is 10 * 1000 / 499.
        assert_eq!(compaction.bytes_to_copy(10), Some(20), "1000 bytes to copy, with 499 of headroom");
        // With 100 bytes left to copy, the share is 10 * 100 / 1399, which rounds down to 0.
        compaction.record_copied(900);
        assert_eq!(compaction.bytes_to_copy(10), Some(0));
        // With only 1 byte of headroom, the share is 10 * 100 / 1.
        compaction.status.set_log_bytes(4_899, 0);
        assert_eq!(compaction.bytes_to_copy(10), Some(1000));
        compaction.record_copied(300);
        assert_eq!(compaction.end_round(), Some(7));
        assert_eq!(compaction.live_bytes, 1200, "the bytes that the round copied");
    }

    #[test]
    fn no_round_begins_if_it_would_free_less_than_it_copies() {
        let compaction = compaction(9_000, 1000);
        assert_eq!(compaction.bytes_to_copy(10), Some(0));
        // The second argument is the number of bytes that a round would free.
        compaction.status.set_log_bytes(9_000, 1000);
        assert_eq!(compaction.bytes_to_copy(10), None);
    }

    #[test]
    fn store_without_slack_is_never_compacted() {
        let compaction = Compaction::new(Arc::default(), 0);
        assert_eq!(compaction.bytes_to_copy(1 << 30), None);
    }
}
