//! Computes when a checkpoint is due, and when its records go to the sink. `CheckpointPolicy` reports the events.
//!
//! * A *prompt* job has a sink that prefers frequent commits, and no configured interval. It commits soon after its
//!   source has caught up. Any other job waits for the interval.
//! * A *backlog* means that the source has more input: reads are full, it reports a lag, or data arrives fast. The job
//!   then commits only by size or at the interval.
//! * The *gap* between two prompt commits is 100 ms. *Cheap* commits have no gap, but only a limited rate, so a lone
//!   record never waits.
//! * Slow commits, a large state and frequent dead letters each lengthen the gap.
//! * Some sinks *hold a transaction* from their first record on. The job *collects* their output in memory first, and
//!   commits as soon as the source has caught up, so that the transaction stays short.
//!
//! A job waits for input with an open transaction only inside a source transaction, or at the end of a backlog. Once
//! such waits have used up `wait_left`, the source is *slow*: the job commits, and collects whole checkpoints until the
//! source keeps up again.

use std::time::Duration;

use tokio::time::Instant;

use crate::job::driver::config::JobConfig;

const PROMPT_GAP: Duration = Duration::from_millis(100);
/// Cheap commits are limited to one in this time on average.
const CHEAP_PERIOD: Duration = Duration::from_millis(5);
/// They may be this far ahead of that rate.
const CHEAP_LEAD: Duration = Duration::from_millis(20);
/// A job works this many times as long as a commit takes before it commits again, up to `MAX_COST_GAP`.
const COST_FACTOR: u32 = 2;
const MAX_COST_GAP: Duration = Duration::from_secs(10);
/// The bytes of state that a job writes per second, while that delays its output by at most `SMALL_STATE_GAP`.
const SMALL_STATE_RATE: f64 = (64 << 10) as f64;
const SMALL_STATE_GAP: Duration = Duration::from_millis(1500);
/// The bytes per second for a state so large that this rate gives a longer gap.
const LARGE_STATE_RATE: f64 = (512 << 10) as f64;
/// A source that should have more input counts as caught up after this time without any.
const QUIET: Duration = Duration::from_millis(200);
const QUIET_BOUNDED: Duration = Duration::from_secs(1);
/// A shorter wait is the time to parse a batch, and not that of a request.
const MIN_COUNTED_WAIT: Duration = Duration::from_millis(10);
/// The time that the reader gets to fetch what arrived during the previous commit.
const REFILL_TIME: Duration = Duration::from_millis(2);
/// A transaction begins at the coordinator up to this long before its checkpoint is due.
const RESERVE_AHEAD: Duration = Duration::from_millis(3);
/// Short reads are a backlog too if they exceed this rate by `BURST_BYTES`.
const BACKLOG_BYTES_PER_MS: u128 = 5 << 10;
const BURST_BYTES: usize = 512 << 10;
/// The collected output at which a transaction begins under a backlog, and at which it begins in any case.
const MIN_STREAMED_BYTES: u64 = 256 << 10;
pub(in crate::job::driver) const MAX_COLLECTED_BYTES: u64 = 8 << 20;
/// Under a backlog, a transaction also begins at this many records whose size only the sink can tell.
const MAX_UNSIZED_RECORDS: usize = 64;
/// This many checkpoints with dead letters may be prompt. Later ones follow the dead-letter sink's interval, which
/// limits the number of its files.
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

/// What the last batch has shown about the source.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Supply {
    Backlog,
    /// The batch was read before the previous commit ended, so more input may have arrived since.
    Unknown,
    CaughtUp,
}

#[derive(Debug)]
pub(super) struct Cadence {
    interval: Duration,
    is_prompt: bool,
    has_cheap_commits: bool,
    letter_interval: Duration,
    is_bounded: bool,
    /// `false` if the program has set the size of checkpoints. Several short waits then do not end a checkpoint.
    limits_waits: bool,
    /// A sink with a `write_time` always gets whole checkpoints.
    always_collects: bool,

    /// The end of the previous checkpoint.
    started_at: Instant,
    /// The durations of the last two commits. The shorter counts, so that an outage does not.
    costs: [Duration; 2],
    /// The gap for the size of the state that the last commit wrote. `None` if the program has set the interval.
    state_gap: Option<Duration>,
    /// A token bucket: each commit moves this time ahead by `CHEAP_PERIOD`, or by the gap for its state.
    cheap_schedule: Instant,
    /// Each commit with dead letters moves this time ahead by `letter_interval`.
    letter_schedule: Instant,
    had_backlog_at_commit: bool,
    was_source_slow: bool,

    supply: Supply,
    last_batch_at: Instant,
    last_input_at: Instant,
    /// A leaky bucket: batches fill it, and it drains at `BACKLOG_BYTES_PER_MS`.
    burst_bytes: usize,
    wait_left: Duration,
}

impl Cadence {
    pub(super) fn new(config: &JobConfig, is_bounded: bool, now: Instant) -> Self {
        Self {
            interval: config.checkpoint_interval.min(Duration::from_secs(u32::MAX.into())),
            is_prompt: config.is_prompt,
            has_cheap_commits: config.has_cheap_commits,
            letter_interval: config.letter_interval,
            is_bounded,
            limits_waits: config.has_default_sizes,
            always_collects: config.sink_write_time.is_some(),
            started_at: now,
            costs: [Duration::ZERO; 2],
            state_gap: config.has_default_interval.then_some(Duration::ZERO),
            cheap_schedule: now,
            letter_schedule: now,
            had_backlog_at_commit: config.is_prompt,
            was_source_slow: false,
            supply: Supply::CaughtUp,
            last_batch_at: now,
            last_input_at: now,
            burst_bytes: 0,
            wait_left: QUIET,
        }
    }

    pub(super) fn at_most(mut self, max_interval: Option<Duration>) -> Self {
        self.interval = self.interval.min(max_interval.unwrap_or(Duration::MAX));
        self
    }

    pub(super) fn received(&mut self, now: Instant, batch: Arrival) {
        let elapsed = now - self.last_batch_at;
        let drained = usize::try_from(elapsed.as_micros() * BACKLOG_BYTES_PER_MS / 1000).unwrap_or(usize::MAX);
        self.burst_bytes = self.burst_bytes.saturating_sub(drained).saturating_add(batch.bytes).min(2 * BURST_BYTES);
        let is_burst = batch.inputs > 0 && self.burst_bytes >= BURST_BYTES;
        self.supply = if self.is_bounded || batch.has_more || is_burst {
            Supply::Backlog
        } else if batch.read_at < self.started_at {
            Supply::Unknown
        } else {
            Supply::CaughtUp
        };
        self.last_batch_at = now;
        if batch.inputs > 0 {
            self.last_input_at = now;
        }
    }

    /// When the checkpoint is due, unless another batch arrives first.
    pub(super) fn due_at(&self, open: Open) -> Instant {
        let earliest = match open {
            Open { holds_transaction: true, .. } => self.started_at,
            Open { may_be_prompt: true, has_letters: false, .. } if self.is_prompt => self.prompt_at(),
            Open { may_be_prompt: true, has_letters: true, .. } if self.is_prompt => self.prompt_with_letters_at(),
            _ => self.started_at + self.interval.max(self.state_gap.unwrap_or_default()),
        };
        let due_at = earliest.max(self.caught_up_at()).min(self.latest());
        let is_wait_limited = open.holds_transaction && self.limits_waits;
        if is_wait_limited { due_at.min(self.last_batch_at + self.wait_left) } else { due_at }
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
        due_at <= now + RESERVE_AHEAD
    }

    /// When the checkpoint is due even under a backlog.
    pub(super) fn latest(&self) -> Instant {
        self.started_at + self.interval.max(self.cost_gap())
    }

    fn caught_up_at(&self) -> Instant {
        match self.supply {
            Supply::Backlog => self.last_input_at + if self.is_bounded { QUIET_BOUNDED } else { QUIET },
            Supply::Unknown => self.last_batch_at + REFILL_TIME,
            Supply::CaughtUp => self.last_batch_at,
        }
    }

    fn cost_gap(&self) -> Duration {
        let by_duration = self.cost().saturating_mul(COST_FACTOR);
        by_duration.max(self.state_gap.unwrap_or_default()).min(MAX_COST_GAP)
    }

    fn prompt_at(&self) -> Instant {
        if self.has_cheap_commits && self.cost_gap() < PROMPT_GAP {
            self.cheap_schedule.checked_sub(CHEAP_LEAD).unwrap_or(self.started_at).max(self.started_at)
        } else {
            self.started_at + PROMPT_GAP.max(self.cost_gap())
        }
    }

    fn prompt_with_letters_at(&self) -> Instant {
        let allowed_lead = self.letter_interval.saturating_mul(PROMPT_LETTER_COMMITS - 1);
        self.letter_schedule.checked_sub(allowed_lead).unwrap_or(self.started_at).max(self.prompt_at())
    }

    /// Whether to stop collecting and begin the transaction. It then commits as soon as the source has caught up.
    pub(super) fn should_begin(&self, now: Instant, collected_bytes: u64, unsized_records: usize) -> bool {
        // Unless the backlog has outlasted the last commit, the transaction waits until a prompt commit is allowed.
        let may_commit = self.had_backlog_at_commit || (self.is_prompt && now >= self.prompt_at());
        let is_large = (collected_bytes >= MIN_STREAMED_BYTES && may_commit) || unsized_records >= MAX_UNSIZED_RECORDS;
        let collects_whole = self.always_collects || self.was_source_slow || self.is_source_slow();
        let may_stream = self.supply == Supply::Backlog && !collects_whole;
        collected_bytes >= MAX_COLLECTED_BYTES || (is_large && may_stream)
    }

    /// `cost` is the time that the commit took, without writing its records. `wrote_state` precedes this call.
    pub(super) fn committed(&mut self, now: Instant, cost: Duration, has_letters: bool) {
        self.costs = [cost, self.costs[0]];
        // Commits by size do not wait for the bucket, so they must not leave it in debt for long.
        let period = self.state_gap.unwrap_or_default().clamp(CHEAP_PERIOD, PROMPT_GAP);
        self.cheap_schedule = self.cheap_schedule.clamp(now, now + CHEAP_LEAD) + period;
        self.was_source_slow = self.is_source_slow();
        self.had_backlog_at_commit = self.supply == Supply::Backlog && now < self.caught_up_at() + cost;
        if has_letters {
            self.letter_schedule = self.letter_schedule.max(now) + self.letter_interval;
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

    fn cheap() -> JobConfig {
        JobConfig { has_cheap_commits: true, ..prompt() }
    }

    /// The commits in one second of a source that always has another record.
    fn commits_per_second(cost: u64, state_bytes: u64) -> usize {
        let start = Instant::now();
        let mut cadence = Cadence::new(&cheap(), false, start);
        let mut now = start;
        let ends = std::iter::repeat_with(|| {
            cadence.received(now, row(now));
            now = cadence.due_at(ROWS) + ms(cost);
            cadence.wrote_state(state_bytes);
            cadence.committed(now, ms(cost), false);
            now
        });
        ends.take(10_000).filter(|end| (start + ms(1000)..start + ms(2000)).contains(end)).count()
    }

    #[test]
    fn cheap_commits_need_no_gap_unless_they_are_slow_or_the_program_sets_one() {
        assert_eq!([1, 49, 50, 400].map(|cost| gap(&cheap(), cost, row, ROWS)), [0, 0, 100, 800]);
        assert_eq!(gap(&JobConfig { has_cheap_commits: true, ..every(30) }, 1, row, ROWS), 30);
    }

    #[test]
    fn cheap_commits_are_limited_to_200_a_second_and_to_fewer_with_state() {
        assert_eq!([1, 4, 10].map(|cost| commits_per_second(cost, 0)), [200, 200, 100]);
        assert_eq!([100, 2 << 10, 16 << 10].map(|bytes| commits_per_second(0, bytes)), [200, 32, 4]);
    }

    #[test]
    fn many_commits_by_size_do_not_delay_a_later_record() {
        let now = Instant::now();
        let mut cadence = Cadence::new(&cheap(), false, now);
        (0..1000).for_each(|_| cadence.committed(now, ms(1), false));
        cadence.received(now, row(now));
        assert_eq!(cadence.due_at(ROWS), now + CHEAP_PERIOD);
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
        assert_eq!(gap(&every(0), 50, |now| row(now - ms(1)), ROWS), REFILL_TIME.as_millis());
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
        assert!(cadence.should_begin(start, MIN_STREAMED_BYTES, 0));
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
        assert!(!cadence.should_begin(at(300), MIN_STREAMED_BYTES, 100));
        cadence.committed(at(400), Duration::ZERO, false);
        assert!(cadence.should_begin(at(400), 0, 100));
    }
}
