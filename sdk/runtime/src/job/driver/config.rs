//! The settings of a job. `Job::new` and `Job::named` are two presets of them.

use std::{sync::Arc, time::Duration};

use crate::{
    connector::CheckpointHint,
    job::{
        DeadLetterBudget, StateStore,
        rejects::{Allowance, Rehearsal, Siblings},
    },
};

const MIB: u64 = 1 << 20;
/// The sink idles during each checkpoint, but a large one takes long to repeat after a rejection. So automatic
/// checkpoints grow by this factor once as many in a row had no rejection.
const GROWTH: u32 = 5;
/// Every checkpoint stores the whole state. Its input is at least this many times as large, so that the work stays
/// proportional to the input.
const INPUT_PER_STATE: u64 = 8;
const MIN_PAUSE: Duration = Duration::from_micros(100);
const PROMPT_PAUSE: Duration = Duration::from_millis(10);
const MAX_PAUSE: Duration = Duration::from_millis(50);

#[derive(Clone)]
pub(in crate::job) struct JobConfig {
    /// For messages.
    pub(in crate::job) client: String,
    pub(in crate::job) letter_destination: Option<String>,
    pub(in crate::job) checkpoint_records: u64,
    pub(in crate::job) checkpoint_bytes: u64,
    pub(in crate::job) checkpoint_interval: Duration,
    /// The program has set no interval, so it may grow with the state.
    pub(in crate::job) has_default_interval: bool,
    /// A checkpoint also ends when the source has no more input.
    pub(in crate::job) is_prompt: bool,
    /// The time between commits that suits the dead-letter sink.
    pub(in crate::job) letter_interval: Duration,
    /// Neither the sink nor the user chose a size. Checkpoints then start under twice the replay buffer, so that
    /// rejections at most double the number of commits.
    pub(in crate::job) sizes_checkpoints: bool,
    /// The program has set no size, so checkpoints may grow with the state.
    pub(in crate::job) follows_state: bool,
    /// See [`CheckpointHint::write_time`].
    pub(in crate::job) sink_write_time: Option<Duration>,
    /// See [`CheckpointHint::is_per_input`].
    pub(in crate::job) is_per_input: bool,
    pub(in crate::job) batch_records: usize,
    /// `None`: see [`Self::pause_after`].
    pub(in crate::job) idle_pause: Option<Duration>,
    /// Reads and transforms ahead of the sink, in batches of adaptive size.
    pub(in crate::job) reads_ahead: bool,
    /// Set by the `skip` command. A source of batches then returns one row per record throughout.
    pub(in crate::job) allowance: Option<Arc<Allowance>>,
    pub(in crate::job) replay_buffer_bytes: usize,
    pub(in crate::job) budget: DeadLetterBudget,
    pub(in crate::job) siblings: Siblings,
    /// Stores a text for operators with each position.
    pub(in crate::job) describes_positions: bool,
    /// Otherwise timers fire only at the end of the input, so that a test does not depend on the time.
    pub(in crate::job) has_periodic_ticks: bool,
    pub(in crate::job) state_store: Option<Arc<dyn StateStore>>,
    /// The state store does not go back in time with the destination, so a cleanup leaves some superseded snapshots.
    pub(in crate::job) keeps_spare_snapshots: bool,
}

impl JobConfig {
    /// The preset of `Job::new`.
    pub(in crate::job) fn basic() -> Self {
        Self {
            client: String::new(),
            letter_destination: None,
            checkpoint_records: 10_000,
            checkpoint_bytes: u64::MAX,
            checkpoint_interval: Duration::from_secs(10),
            has_default_interval: true,
            is_prompt: false,
            letter_interval: Duration::ZERO,
            sizes_checkpoints: false,
            follows_state: false,
            sink_write_time: None,
            is_per_input: false,
            batch_records: 512,
            idle_pause: None,
            reads_ahead: false,
            allowance: None,
            replay_buffer_bytes: 64 << 20,
            budget: DeadLetterBudget::default(),
            siblings: Siblings::default(),
            describes_positions: false,
            has_periodic_ticks: true,
            state_store: None,
            keeps_spare_snapshots: false,
        }
    }

    /// The preset of `Job::named`.
    pub(in crate::job) fn for_sink(hint: CheckpointHint) -> Self {
        let basic = Self::basic();
        Self {
            checkpoint_records: hint.records.unwrap_or(if hint.bytes.is_some() { u64::MAX } else { 100_000 }).max(1),
            checkpoint_bytes: hint.bytes.unwrap_or(128 * MIB).max(1),
            checkpoint_interval: hint.interval.unwrap_or(basic.checkpoint_interval),
            is_prompt: hint.is_prompt,
            sizes_checkpoints: hint.bytes.is_none(),
            follows_state: true,
            sink_write_time: hint.write_time,
            batch_records: 2048,
            reads_ahead: true,
            replay_buffer_bytes: hint.bytes.unwrap_or(0).clamp(20 * MIB, 64 * MIB) as usize,
            describes_positions: true,
            ..basic
        }
    }

    pub(in crate::job) fn rehearsal(&self) -> Option<&Rehearsal> {
        self.allowance.as_ref()?.rehearsal.as_ref()
    }

    pub(in crate::job) fn set_checkpoint_records(&mut self, count: u64) {
        (self.checkpoint_records, self.sizes_checkpoints) = (count.max(1), false);
        self.follows_state = false;
    }

    /// Overrides the program's sizes.
    pub(in crate::job) fn commit_each_input(&mut self) {
        self.set_checkpoint_records(1);
        self.batch_records = 1;
        self.is_per_input = true;
    }

    pub(in crate::job) fn set_checkpoint_bytes(&mut self, bytes: u64) {
        (self.checkpoint_bytes, self.sizes_checkpoints) = (bytes.max(1), false);
        self.follows_state = false;
    }

    pub(in crate::job) fn set_checkpoint_interval(&mut self, interval: Duration) {
        self.checkpoint_interval = interval;
        self.has_default_interval = false;
        self.is_prompt = false;
    }

    pub(in crate::job) fn set_letter_hint(&mut self, hint: CheckpointHint) {
        let interval = hint.interval.unwrap_or(Self::basic().checkpoint_interval);
        self.letter_interval = if hint.is_prompt { Duration::ZERO } else { interval.min(self.checkpoint_interval) };
    }

    /// The pause before a source that has been idle for this long is read again. It starts at a small part of the time
    /// between commits, and grows.
    pub(in crate::job) fn pause_after(&self, idle: Duration) -> Duration {
        let shortest = if self.is_prompt { PROMPT_PAUSE } else { self.checkpoint_interval / 10 };
        self.idle_pause.unwrap_or_else(|| shortest.max(idle / 10).clamp(MIN_PAUSE, MAX_PAUSE))
    }

    /// Whether the program has left the size of checkpoints to the job.
    pub(in crate::job) fn has_default_sizes(&self) -> bool {
        self.follows_state
    }

    /// The time for which the job sizes its checkpoints, unless the program has set a size.
    pub(in crate::job) fn write_time(&self) -> Option<Duration> {
        self.sink_write_time.filter(|_| self.has_default_sizes())
    }

    /// Whether a checkpoint is too small for its snapshot, whatever the default sizes say.
    pub(in crate::job) fn is_small_for_state(&self, bytes: u64, state_bytes: u64) -> bool {
        self.follows_state && state_bytes >= MIB && bytes / INPUT_PER_STATE < state_bytes
    }

    /// Whether a checkpoint is large enough. `replay_bytes` is 0 for a job without dead letters.
    pub(in crate::job) fn is_reached(&self, rows: u64, replay_bytes: usize, clean_checkpoints: u32) -> bool {
        let scale = if self.sizes_checkpoints && clean_checkpoints >= GROWTH { GROWTH } else { 1 };
        rows / u64::from(scale) >= self.checkpoint_records
            || (self.sizes_checkpoints && replay_bytes / scale as usize / 5 * 3 > self.replay_buffer_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_idle_source_is_read_promptly_at_first_and_then_less_often() {
        let mut config = JobConfig::for_sink(CheckpointHint::default().prompt(true));
        let pauses =
            |config: &JobConfig| [0, 200, 5000].map(|idle| config.pause_after(Duration::from_millis(idle)).as_millis());
        assert_eq!(pauses(&config), [10, 20, 50]);
        config.set_checkpoint_interval(Duration::from_millis(1));
        assert_eq!(pauses(&config), [0, 20, 50]);
        assert_eq!(pauses(&JobConfig::basic()), [50; 3]);
    }

    #[test]
    fn checkpoints_grow_with_a_large_state_unless_the_program_sets_their_size() {
        let small = |config: &JobConfig| {
            [(0, MIB - 1), (799 * MIB, 100 * MIB), (800 * MIB, 100 * MIB)]
                .map(|(bytes, state)| config.is_small_for_state(bytes, state))
        };
        let mut config = JobConfig::for_sink(CheckpointHint::default().bytes(128 * MIB));
        assert_eq!(small(&config), [false, true, false]);
        config.set_checkpoint_records(1000);
        assert_eq!(small(&config), [false; 3]);
    }

    #[test]
    fn only_automatic_checkpoints_follow_the_buffer_and_grow_while_nothing_is_rejected() {
        let cases = [(99_999, 33, 0), (100_000, 0, 4), (1, 34, 4), (499_999, 166, 5), (500_000, 0, 9), (1, 167, 9)];
        let reached = |config: &JobConfig| cases.map(|(rows, mib, clean)| config.is_reached(rows, mib << 20, clean));
        let mut config = JobConfig::for_sink(CheckpointHint::default());
        assert_eq!(reached(&config), [false, true, true, false, true, true]);
        config.set_checkpoint_records(100_000);
        assert_eq!(reached(&config), [false, true, false, true, true, false]);
    }
}
