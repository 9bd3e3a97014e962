//! The settings of a job.

use std::{sync::Arc, time::Duration};

use crate::{
    connector::{CheckpointHint, Polling, SourceCapabilities},
    job::{
        DeadLetterBudget, StateStore,
        rejects::{Allowance, Rehearsal, RejectsConfig, Siblings},
    },
};

const MIB: u64 = 1 << 20;
const DEFAULT_INTERVAL: Duration = Duration::from_secs(10);
const MIN_PAUSE: Duration = Duration::from_micros(100);
const PROMPT_PAUSE: Duration = Duration::from_millis(10);
const MAX_PAUSE: Duration = Duration::from_millis(50);
/// For a local source of a job that commits at once. Tokio's timer adds about a millisecond.
const LOCAL_PAUSE: Duration = Duration::from_millis(2);
/// A pause grows to this part of the time for which the source has been idle.
const IDLE_PER_PAUSE: u32 = 10;
const IDLE_PER_LOCAL_PAUSE: u32 = 50;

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
    /// The sink says so, and the job has neither a disk nor a coordinator, nor letters that need large commits.
    pub(in crate::job) has_cheap_commits: bool,
    /// The time between commits that suits the dead-letter sink.
    pub(in crate::job) letter_interval: Duration,
    /// Neither the sink nor the user chose a size, so `policy/` derives one from the replay buffer.
    pub(in crate::job) sizes_checkpoints: bool,
    /// The program has set no size, so the job may choose one.
    pub(in crate::job) has_default_sizes: bool,
    /// The time that writing one checkpoint should take, from the sink's [`CheckpointHint`] like the next three.
    pub(in crate::job) sink_write_time: Option<Duration>,
    pub(in crate::job) sink_min_write_time: Option<Duration>,
    /// `None` if the program has set the size of batches.
    pub(in crate::job) sink_batch_records: Option<usize>,
    /// Each input needs a transaction of its own.
    pub(in crate::job) is_per_input: bool,
    pub(in crate::job) batch_records: usize,
    /// Reads and transforms ahead of the sink, in batches of adaptive size.
    pub(in crate::job) reads_ahead: bool,
    /// Set by the `skip` command. A source of batches then returns one row per record throughout.
    pub(in crate::job) allowance: Option<Arc<Allowance>>,
    pub(in crate::job) replay_buffer_bytes: usize,
    pub(in crate::job) budget: DeadLetterBudget,
    pub(in crate::job) siblings: Siblings, // Counts the inputs of the job's other splits, for the budget.
    /// Otherwise timers fire only at the end of the input, so that a test does not depend on the time.
    pub(in crate::job) has_periodic_ticks: bool,
    pub(in crate::job) state_store: Option<Arc<dyn StateStore>>,
    /// The state store does not go back in time with the destination, so a cleanup leaves some superseded snapshots.
    pub(in crate::job) keeps_spare_snapshots: bool,
}

impl JobConfig {
    pub(in crate::job) fn for_sink(hint: CheckpointHint) -> Self {
        Self {
            client: String::new(),
            letter_destination: None,
            checkpoint_records: hint.records.unwrap_or(if hint.bytes.is_some() { u64::MAX } else { 100_000 }).max(1),
            checkpoint_bytes: hint.bytes.unwrap_or(128 * MIB).max(1),
            checkpoint_interval: hint.interval.unwrap_or(DEFAULT_INTERVAL),
            has_default_interval: true,
            is_prompt: hint.is_prompt,
            has_cheap_commits: hint.has_cheap_commits,
            letter_interval: Duration::ZERO,
            sizes_checkpoints: hint.bytes.is_none(),
            has_default_sizes: true,
            sink_write_time: hint.write_time,
            sink_min_write_time: hint.min_write_time,
            sink_batch_records: hint.batch_records,
            is_per_input: false,
            batch_records: 2048,
            reads_ahead: true,
            allowance: None,
            replay_buffer_bytes: hint.bytes.unwrap_or(0).clamp(20 * MIB, 64 * MIB) as usize,
            budget: DeadLetterBudget::default(),
            siblings: Siblings::default(),
            has_periodic_ticks: true,
            state_store: None,
            keeps_spare_snapshots: false,
        }
    }

    pub(in crate::job) fn rehearsal(&self) -> Option<&Rehearsal> {
        self.allowance.as_ref()?.rehearsal.as_ref()
    }

    pub(in crate::job) fn set_checkpoint_records(&mut self, count: u64) {
        self.checkpoint_records = count.max(1);
        self.sizes_checkpoints = false;
        self.has_default_sizes = false;
    }

    pub(in crate::job) fn set_batch_records(&mut self, count: usize) {
        self.batch_records = count.max(1);
        self.sink_batch_records = None;
        self.sink_min_write_time = None;
    }

    /// Overrides the program's sizes.
    pub(in crate::job) fn commit_each_input(&mut self) {
        self.set_checkpoint_records(1);
        self.batch_records = 1;
        self.is_per_input = true;
    }

    pub(in crate::job) fn set_checkpoint_bytes(&mut self, bytes: u64) {
        self.checkpoint_bytes = bytes.max(1);
        self.sizes_checkpoints = false;
        self.has_default_sizes = false;
    }

    pub(in crate::job) fn set_checkpoint_interval(&mut self, interval: Duration) {
        self.checkpoint_interval = interval;
        self.has_default_interval = false;
        self.is_prompt = false;
    }

    pub(in crate::job) fn set_letter_hint(&mut self, hint: CheckpointHint) {
        let interval = hint.interval.unwrap_or(DEFAULT_INTERVAL);
        self.letter_interval = if hint.is_prompt { Duration::ZERO } else { interval.min(self.checkpoint_interval) };
        if !hint.is_prompt {
            // Shorter checkpoints would leave more files of dead letters.
            self.sink_min_write_time = None;
            self.has_cheap_commits = false;
        }
    }

    /// The pause before a source that has been idle for this long is read again. It starts at a small part of the time
    /// between commits, and grows.
    pub(super) fn pause_after(&self, idle: Duration, polling: Polling) -> Duration {
        let pause = if self.is_prompt && self.has_cheap_commits && polling == Polling::Local {
            LOCAL_PAUSE.max(idle / IDLE_PER_LOCAL_PAUSE)
        } else {
            let shortest = if self.is_prompt { PROMPT_PAUSE } else { self.checkpoint_interval / 10 };
            shortest.max(idle / IDLE_PER_PAUSE)
        };
        pause.clamp(MIN_PAUSE, MAX_PAUSE)
    }

    /// Whether a wake-up ends that pause. A job that commits seldom would only get smaller batches from it.
    pub(super) fn heeds_wakeups(&self, polling: Polling) -> bool {
        polling != Polling::Remote && self.pause_after(Duration::ZERO, polling) < MAX_PAUSE
    }

    /// The time for which the job sizes its checkpoints, unless the program has set a size.
    pub(in crate::job) fn write_time(&self) -> Option<Duration> {
        if self.has_default_sizes { self.sink_write_time } else { None }
    }

    /// The outputs per write to the sink.
    pub(super) fn write_records(&self) -> usize {
        self.sink_batch_records.filter(|_| self.has_default_sizes).unwrap_or(self.batch_records).max(1)
    }

    /// Whether a *rehearsal*, a trial run of `skip`, may cut the source's transactions to find a rejected record.
    pub(super) fn ignores_boundaries(&self) -> bool {
        self.rehearsal().is_some_and(|rehearsal| rehearsal.ignores_boundaries)
    }

    pub(super) fn for_rejects(&self, source: SourceCapabilities) -> RejectsConfig {
        RejectsConfig {
            client: self.client.clone(),
            letter_destination: self.letter_destination.clone(),
            allowance: self.allowance.clone(),
            budget: self.budget,
            siblings: self.siblings.clone(),
            replay_buffer_bytes: self.replay_buffer_bytes,
            write_time: self.write_time(),
            max_write_records: self.sink_write_time.map(|_| self.write_records()),
            is_per_input: self.is_per_input,
            is_bounded: source.is_bounded,
            splits_records: source.splits_records,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sink_gets_its_own_sizes_unless_the_program_or_another_sink_needs_others() {
        let time = Duration::from_millis(100);
        let hint = CheckpointHint::default().write_time(4 * time).min_write_time(time).batch_records(9000);
        let sizes = |hint, change: fn(&mut JobConfig)| {
            let mut config = JobConfig::for_sink(hint);
            change(&mut config);
            (config.write_time().and(config.sink_min_write_time), config.write_records())
        };
        assert_eq!(sizes(hint, |_| {}), (Some(time), 9000));
        assert_eq!(
            sizes(hint, |config| config.set_letter_hint(CheckpointHint::default().prompt(true))),
            (Some(time), 9000)
        );
        assert_eq!(sizes(hint, |config| config.set_letter_hint(CheckpointHint::default())), (None, 9000));
        assert_eq!(sizes(hint, |config| config.set_batch_records(10)), (None, 10));
        assert_eq!(sizes(hint, |config| config.set_checkpoint_records(50_000)), (None, 2048));
        assert_eq!(sizes(hint.merge(CheckpointHint::default()), |_| {}), (None, 2048));
    }

    #[test]
    fn an_idle_source_is_read_promptly_at_first_and_then_less_often() {
        let mut config = JobConfig::for_sink(CheckpointHint::default().prompt(true));
        let pauses = |config: &JobConfig| {
            [0, 200, 5000].map(|idle| config.pause_after(Duration::from_millis(idle), Polling::Local).as_millis())
        };
        assert_eq!(pauses(&config), [10, 20, 50]);
        config.set_checkpoint_interval(Duration::from_millis(1));
        assert_eq!(pauses(&config), [0, 20, 50]);
        assert_eq!(pauses(&JobConfig::for_sink(Default::default())), [50; 3]);
    }

    #[test]
    fn only_a_local_source_of_a_job_with_cheap_commits_is_polled_every_few_milliseconds() {
        let prompt = CheckpointHint::default().prompt(true);
        let mut config = JobConfig::for_sink(CheckpointHint { has_cheap_commits: true, ..prompt });
        let pauses = |config: &JobConfig, polling| {
            [0, 200, 5000].map(|idle| config.pause_after(Duration::from_millis(idle), polling).as_millis())
        };
        assert_eq!(pauses(&config, Polling::Remote), [10, 20, 50]);
        assert_eq!(pauses(&config, Polling::Woken), [10, 20, 50]);
        config.set_letter_hint(prompt);
        assert_eq!(pauses(&config, Polling::Local), [2, 4, 50]);
        config.set_letter_hint(CheckpointHint::default());
        assert_eq!(pauses(&config, Polling::Local), [10, 20, 50]);
    }
}
