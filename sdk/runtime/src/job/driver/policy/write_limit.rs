//! Sizes checkpoints so that writing one takes the time that its sink asks for.

use std::time::Duration;

const FIRST_RECORDS: u64 = 128;
const MIN_RECORDS: u64 = 16;
const MAX_GROWTH: u64 = 16;
/// A checkpoint ends after a whole read, so it exceeds its limit by at most this part.
pub(in crate::job::driver) const READS_PER_CHECKPOINT: u64 = 4;
/// Writing takes at least this many times as long as the rest of a commit, or a distant server would get ever smaller
/// ones.
const COST_FACTOR: u32 = 2;
/// Checkpoints get shorter than the write time only while writing takes this many times as long as the rest.
const NEGLIGIBLE_COST_FACTOR: u32 = 25;

#[derive(Debug, Clone, Copy)]
pub(super) struct WriteLimit {
    time: Duration,
    min_time: Duration,
    pub(super) records: u64,
}

impl WriteLimit {
    pub(super) fn new(time: Duration, min_time: Option<Duration>) -> Self {
        Self { time, min_time: min_time.unwrap_or(time), records: FIRST_RECORDS }
    }

    pub(super) fn max_read(self) -> usize {
        usize::try_from(self.records / READS_PER_CHECKPOINT).unwrap_or(usize::MAX)
    }

    /// `cost` is the time that a commit takes without writing its records.
    pub(super) fn measured(&mut self, records: u64, writing: Duration, cost: Duration) {
        if records == 0 {
            return;
        }
        let wanted = cost.saturating_mul(NEGLIGIBLE_COST_FACTOR).max(self.min_time).min(self.time);
        let time = wanted.max(cost.saturating_mul(COST_FACTOR));
        let fitting = u128::from(records) * time.as_micros() / writing.as_micros().max(1);
        let most = self.records.max(records.saturating_mul(MAX_GROWTH));
        self.records = u64::try_from(fitting).unwrap_or(u64::MAX).clamp(MIN_RECORDS, most);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_follows_the_speed_and_grows_in_steps() {
        let ms = Duration::from_millis;
        let mut limit = WriteLimit::new(ms(500), None);
        for (records, writing, cost, expected) in [
            (128, 1, 1, 2048),
            (2048, 256, 1, 4000),
            (0, 0, 1, 4000),
            (4000, 2000, 1, 1000),
            (1000, 500, 500, 2000),
            (1, 9000, 1, 16),
        ] {
            limit.measured(records, ms(writing), ms(cost));
            assert_eq!(limit.records, expected);
        }
    }

    #[test]
    fn only_cheap_commits_shorten_a_checkpoint() {
        let ms = Duration::from_millis;
        let records = [1, 10, 20, 400].map(|cost| {
            let mut limit = WriteLimit::new(ms(500), Some(ms(125)));
            limit.measured(1000, ms(1000), ms(cost));
            limit.records
        });
        assert_eq!(records, [125, 250, 500, 800]);
    }
}
