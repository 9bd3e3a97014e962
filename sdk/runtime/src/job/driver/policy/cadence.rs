//! The times at which a checkpoint is due, and at which its records go to a sink that holds a transaction.
//!
//! * A *prompt* job has a sink that prefers frequent commits, and no configured interval. When its source has caught
//!   up, it commits 100 ms after the previous commit ended. Any other job waits for the interval.
//! * Under a backlog, the job commits by size or at the interval. A backlog means full reads, a reported lag, or more
//!   than about 5 MiB a second.
//! * If commits are slow, the job works twice as long as a commit takes, up to 10 s. This applies between prompt
//!   commits and under a backlog.
//! * Without a configured interval, the job also waits a second for each 64 KiB of state that its last commit wrote, up
//!   to 1.5 s. Above 768 KiB, it waits a second for each 512 KiB, up to 10 s.
//! * If the sink holds a transaction, the job collects the output first. It begins the transaction at 256 KiB under a
//!   backlog, and at 8 MiB in any case. It then commits as soon as the source has caught up.
//! * If a direct commit is due within 3 ms, the job begins it at the coordinator and keeps collecting. The commit takes
//!   every batch that has been read by then.
//! * If dead letters go to files, checkpoints with letters follow that sink's interval after a burst of 30. This limits
//!   the number of files.
//!
//! A job waits for input with an open transaction only inside a source transaction, or at the end of a backlog. After
//! 200 ms of such waits in all, it commits, and collects whole checkpoints until the source keeps up again. If the
//! program sets the size of checkpoints, the first slow one still reaches that size, unless a single wait takes 200 ms,
//! or a second for a bounded source. A sink with a `write_time` always gets whole checkpoints.

use std::time::Duration;

use tokio::time::Instant;

use crate::job::driver::config::JobConfig;

const PROMPT_GAP: Duration = Duration::from_millis(100);
/// A job works this many times as long as a commit takes before it commits again, up to `MAX_COST_GAP`.
const COST_FACTOR: u32 = 2;
const MAX_COST_GAP: Duration = Duration::from_secs(10);
/// The bytes of state that a job writes per second, while that delays its output by at most `SMALL_STATE_GAP`.
const SMALL_STATE_RATE: f64 = (64 << 10) as f64;
const SMALL_STATE_GAP: Duration = Duration::from_millis(1500);
/// The same for larger states.
const LARGE_STATE_RATE: f64 = (512 << 10) as f64;
/// A source that should have more input counts as caught up after this time without any.
const QUIET: Duration = Duration::from_millis(200);
const QUIET_BOUNDED: Duration = Duration::from_secs(1);
/// A shorter wait is the time to parse a batch, and not that of a request.
const MIN_COUNTED_WAIT: Duration = Duration::from_millis(10);
/// The time that the reader gets to fetch what arrived during the previous commit.
const REFILL: Duration = Duration::from_millis(2);
/// A transaction begins at the coordinator up to this long before its checkpoint is due.
const LEAD: Duration = Duration::from_millis(3);
/// Short reads are a backlog too if they exceed this rate by `BURST_BYTES`.
const BACKLOG_BYTES_PER_MS: u128 = 5 << 10;
const BURST_BYTES: usize = 512 << 10;
/// The collected output at which a transaction begins under a backlog, and at which it begins in any case.
const STREAMED_BYTES: u64 = 256 << 10;
pub(super) const MAX_COLLECTED_BYTES: u64 = 8 << 20;
/// Under a backlog, a transaction also begins at this many records whose size only the sink can tell.
const MAX_UNSIZED_RECORDS: usize = 64;
/// This many checkpoints with dead letters may be prompt. After that they follow the dead-letter sink's interval.
const PROMPT_LETTER_COMMITS: u32 = 30;

/// A batch, as far as it shows whether the source has more.
#[derive(Debug, Clone, Copy)]
pub(in crate::job::driver) struct Arrival {
    pub(in crate::job::driver) read_at: Instant,
    pub(in crate::job::driver) inputs: usize,
    pub(in crate::job::driver) bytes: usize,
    /// The read was full, or the source reports a lag.
    pub(in crate::job::driver) has_more: bool,
}

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Open {
    /// `false` without inputs, and while a rejection needs more of them to be understood.
    pub(super) may_be_prompt: bool,
    pub(super) has_letters: bool,
    pub(super) holds_transaction: bool,
}

#[derive(Debug)]
pub(super) struct Cadence {
    interval: Duration,
    is_prompt: bool,
    letter_interval: Duration,
    is_bounded: bool,
    /// The end of the previous checkpoint.
    started_at: Instant,
    /// The durations of the last two commits. The shorter counts, so that an outage does not.
    costs: [Duration; 2],
    /// The pause that pays for the state of the last commit. `None` if the program has set the interval.
    state_gap: Option<Duration>,
    /// When the dead-letter sink would have had its commits at its own interval.
    letters_paid_at: Instant,
    input_at: Instant,
    batch_at: Instant,
    /// The last batch was read after the previous checkpoint.
    is_fresh: bool,
    has_backlog: bool,
    had_backlog: bool,
    burst_bytes: usize,
    /// The time that this checkpoint may still wait for its source before it counts as slow.
    wait_left: Duration,
    /// `false` if the program has set the size of checkpoints, which a slow source must not change.
    limits_waits: bool,
    was_source_slow: bool,
    always_collects: bool,
}

impl Cadence {
    pub(super) fn new(config: &JobConfig, is_bounded: bool, now: Instant) -> Self {
        Self {
            interval: config.checkpoint_interval.min(Duration::from_secs(u32::MAX.into())),
            is_prompt: config.is_prompt,
            letter_interval: config.letter_interval,
            is_bounded,
            started_at: now,
            costs: [Duration::ZERO; 2],
            state_gap: config.has_default_interval.then_some(Duration::ZERO),
            letters_paid_at: now,
            input_at: now,
            batch_at: now,
            is_fresh: true,
            has_backlog: false,
            had_backlog: config.is_prompt,
            burst_bytes: 0,
            wait_left: QUIET,
            limits_waits: config.has_default_sizes,
            was_source_slow: false,
            always_collects: config.sink_write_time.is_some(),
        }
    }

    pub(super) fn at_most(mut self, max_interval: Option<Duration>) -> Self {
        self.interval = self.interval.min(max_interval.unwrap_or(Duration::MAX));
        self
    }

    pub(super) fn received(&mut self, now: Instant, batch: Arrival) {
        let drained =
            usize::try_from((now - self.batch_at).as_micros() * BACKLOG_BYTES_PER_MS / 1000).unwrap_or(usize::MAX);
        self.burst_bytes = self.burst_bytes.saturating_sub(drained).saturating_add(batch.bytes).min(2 * BURST_BYTES);
        self.has_backlog = self.is_bounded || batch.has_more || (batch.inputs > 0 && self.burst_bytes >= BURST_BYTES);
        self.is_fresh = batch.read_at >= self.started_at;
        self.batch_at = now;
        if batch.inputs > 0 {
            self.input_at = now;
        }
    }

    /// When the checkpoint is due, unless another batch arrives first.
    pub(super) fn due_at(&self, open: Open) -> Instant {
        let when_caught_up = match open {
            Open { holds_transaction: true, .. } => self.started_at,
            Open { may_be_prompt: true, has_letters, .. } if self.is_prompt => self.prompt_at(has_letters),
            _ => self.started_at + self.interval.max(self.state_gap.unwrap_or_default()),
        };
        let due_at = when_caught_up.max(self.caught_up_at()).min(self.latest());
        if open.holds_transaction && self.limits_waits { due_at.min(self.batch_at + self.wait_left) } else { due_at }
    }

    pub(super) fn waited(&mut self, time: Duration) {
        if time >= MIN_COUNTED_WAIT || time >= self.wait_left {
            self.wait_left = self.wait_left.saturating_sub(time);
        }
    }

    fn is_source_slow(&self) -> bool {
        self.wait_left < MIN_COUNTED_WAIT
    }

    pub(super) fn cost(&self) -> Duration {
        self.costs[0].min(self.costs[1])
    }

    pub(super) fn is_imminent(now: Instant, due_at: Instant) -> bool {
        due_at <= now + LEAD
    }

    /// When the checkpoint is due even under a backlog.
    pub(super) fn latest(&self) -> Instant {
        self.started_at + self.interval.max(self.cost_gap())
    }

    fn caught_up_at(&self) -> Instant {
        match (self.has_backlog, self.is_fresh) {
            (true, _) => self.input_at + if self.is_bounded { QUIET_BOUNDED } else { QUIET },
            (false, false) => self.batch_at + REFILL,
            (false, true) => self.batch_at,
        }
    }

    fn cost_gap(&self) -> Duration {
        let by_duration = self.cost().saturating_mul(COST_FACTOR);
        by_duration.max(self.state_gap.unwrap_or_default()).min(MAX_COST_GAP)
    }

    fn prompt_at(&self, has_letters: bool) -> Instant {
        let earliest = self.started_at + PROMPT_GAP.max(self.cost_gap());
        let credit = self.letter_interval.saturating_mul(PROMPT_LETTER_COMMITS - 1);
        match self.letters_paid_at.checked_sub(credit) {
            Some(paid_at) if has_letters => paid_at.max(earliest),
            _ => earliest,
        }
    }

    /// Whether to begin the transaction now. It then commits as soon as the source has caught up.
    pub(super) fn should_begin(&self, now: Instant, collected_bytes: u64, unsized_records: usize) -> bool {
        let may_commit = self.had_backlog || (self.is_prompt && now >= self.prompt_at(false));
        let is_large = (collected_bytes >= STREAMED_BYTES && may_commit) || unsized_records >= MAX_UNSIZED_RECORDS;
        let streams = !(self.always_collects || self.was_source_slow || self.is_source_slow());
        collected_bytes >= MAX_COLLECTED_BYTES || (is_large && self.has_backlog && streams)
    }

    /// `cost` is the time that the commit took, without writing its records.
    pub(super) fn committed(&mut self, now: Instant, cost: Duration, has_letters: bool) {
        self.costs = [cost, self.costs[0]];
        self.was_source_slow = self.is_source_slow();
        self.had_backlog = self.has_backlog && now < self.caught_up_at() + cost;
        if has_letters {
            self.letters_paid_at = self.letters_paid_at.max(now) + self.letter_interval;
        }
        self.restart(now);
    }

    pub(super) fn wrote_state(&mut self, bytes: u64) {
        let at_rate = |rate: f64| Duration::from_secs_f64(bytes as f64 / rate);
        if let Some(gap) = &mut self.state_gap {
            *gap = at_rate(SMALL_STATE_RATE).min(SMALL_STATE_GAP).max(at_rate(LARGE_STATE_RATE));
        }
    }

    pub(super) fn restart(&mut self, now: Instant) {
        self.wait_left = QUIET;
        self.started_at = now;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::connector::CheckpointHint;

    const ROWS: Open = Open { may_be_prompt: true, has_letters: false, holds_transaction: false };

    fn ms(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    fn prompt() -> JobConfig {
        JobConfig { letter_interval: ms(10_000), ..JobConfig::for_sink(CheckpointHint::default().prompt(true)) }
    }

    fn every(interval: u64) -> JobConfig {
        let mut config = prompt();
        config.set_checkpoint_interval(ms(interval));
        config
    }

    fn row(read_at: Instant) -> Arrival {
        Arrival { read_at, inputs: 1, bytes: 100, has_more: false }
    }

    /// The milliseconds from the second of two commits of this cost to the next, after one batch.
    fn gap(config: &JobConfig, cost: u64, batch: impl Fn(Instant) -> Arrival, open: Open) -> u128 {
        let now = Instant::now();
        let mut cadence = Cadence::new(config, false, now);
        (0..2).for_each(|_| cadence.committed(now, ms(cost), false));
        cadence.received(now, batch(now));
        (cadence.due_at(open) - now).as_millis()
    }

    #[test]
    fn a_prompt_sink_commits_ten_times_a_second_unless_commits_are_costly() {
        assert_eq!([5, 400, 60_000].map(|cost| gap(&prompt(), cost, row, ROWS)), [100, 800, 10_000]);
        assert_eq!(gap(&prompt(), 5, row, Open::default()), 10_000);
        assert_eq!(gap(&JobConfig::for_sink(CheckpointHint::default()), 5, row, ROWS), 10_000);
    }

    #[test]
    fn the_default_gap_grows_with_the_state_that_a_commit_writes() {
        let gap_after = |config: &JobConfig, kib: u64| {
            let now = Instant::now();
            let mut cadence = Cadence::new(config, false, now);
            cadence.committed(now, ms(5), false);
            cadence.wrote_state(kib << 10);
            cadence.received(now, row(now));
            (cadence.due_at(ROWS) - now).as_millis()
        };
        let sizes = [0, 6, 16, 96, 768, 2048, 1 << 20];
        assert_eq!(sizes.map(|kib| gap_after(&prompt(), kib)), [100, 100, 250, 1500, 1500, 4000, 10_000]);
        assert_eq!(sizes.map(|kib| gap_after(&every(20), kib)), [20; 7]);
        let every_second = JobConfig::for_sink(CheckpointHint::default().interval(ms(1000)));
        assert_eq!([16, 2048].map(|kib| gap_after(&every_second, kib)), [1000, 4000]);
    }

    #[test]
    fn an_interval_of_the_program_counts_from_the_end_of_the_previous_commit() {
        assert_eq!([1, 60_000].map(|interval| gap(&every(interval), 400, row, ROWS)), [1, 60_000]);
    }

    #[test]
    fn a_slow_commit_does_not_shrink_the_next_checkpoint_to_one_batch() {
        assert_eq!(gap(&every(0), 50, |now| row(now - ms(1)), ROWS), REFILL.as_millis());
        assert_eq!(gap(&every(0), 50, |now| Arrival { has_more: true, ..row(now) }, ROWS), 100);
    }

    #[test]
    fn a_backlog_commits_by_size_until_the_source_falls_quiet() {
        let start = Instant::now();
        let mut cadence = Cadence::new(&prompt(), false, start);
        for now in (1..100).map(|step| start + ms(50 * step)) {
            cadence.received(now, Arrival { bytes: 1 << 20, ..row(now) });
            assert_eq!(cadence.due_at(ROWS), now + QUIET);
        }
        assert!(cadence.should_begin(start, STREAMED_BYTES, 0));
        assert_eq!([1, MAX_UNSIZED_RECORDS].map(|count| cadence.should_begin(start, 0, count)), [false, true]);
    }

    #[test]
    fn a_slow_stream_is_collected_and_an_open_transaction_never_waits_for_it() {
        let now = Instant::now();
        let mut cadence = Cadence::new(&every(60_000), false, now);
        cadence.received(now, row(now));
        assert_eq!(
            [MAX_COLLECTED_BYTES - 1, MAX_COLLECTED_BYTES].map(|bytes| cadence.should_begin(now, bytes, 1000)),
            [false, true]
        );
        assert_eq!(cadence.due_at(Open { holds_transaction: true, ..ROWS }), now);
    }

    #[test]
    fn a_dirty_stream_follows_the_interval_of_its_dead_letter_sink_after_a_burst() {
        let start = Instant::now();
        let mut cadence = Cadence::new(&prompt(), false, start);
        let mut commits = Vec::new();
        for _ in 0..100 {
            let now = cadence.due_at(Open { has_letters: true, ..ROWS });
            cadence.committed(now, ms(5), true);
            commits.push((now - start).as_secs());
        }
        assert_eq!([commits[29], commits[99]], [3, 700]);
    }

    #[test]
    fn a_source_that_trickles_gets_no_open_transaction_until_it_keeps_up() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let mut cadence =
            Cadence::new(&JobConfig::for_sink(crate::CheckpointHint::default().prompt(true)), true, start);
        let page = |ms| Arrival { read_at: at(ms), inputs: 100, bytes: 0, has_more: true };
        cadence.received(at(0), page(0));
        assert!(cadence.should_begin(at(0), 0, 100));
        cadence.waited(Duration::from_millis(150));
        cadence.received(at(150), page(150));
        assert_eq!(cadence.due_at(Open { holds_transaction: true, ..Open::default() }), at(200));

        cadence.waited(Duration::from_millis(50));
        cadence.committed(at(200), Duration::ZERO, false);
        assert!(!cadence.should_begin(at(300), STREAMED_BYTES, 100));
        cadence.committed(at(400), Duration::ZERO, false);
        assert!(cadence.should_begin(at(400), 0, 100));
    }
}
