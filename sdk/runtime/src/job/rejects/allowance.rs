//! What the `skip` command allows one run of the ordinary driver to pass, and when that run ends.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tokio::time::Instant;

use super::DeadLetter;
use crate::job::{
    batch::Mark,
    rejection::{Blamed, TIMER},
};

/// How long a source must be idle to count as caught up: without lag, with an unknown or small one, with a large one.
const IDLE_TIMES: [Duration; 3] = [Duration::from_millis(100), Duration::from_secs(3), Duration::from_secs(10)];
const LARGE_LAG_BYTES: u64 = 1 << 20;
/// A job stops within one checkpoint of its last commit, which may have been several times as large as a first one.
const REHEARSED_CHECKPOINTS: u64 = 6;
const MIN_REHEARSED_INPUTS: u64 = 10_000;
/// An input that has stopped the job is already there. A rehearsal that has waited this long for a trickle of input has
/// passed it, if it has also taken as many checkpoints as the job could have needed.
const LONGEST_WAIT: Duration = Duration::from_secs(10);
const CHECKPOINTS_OF_TRICKLE: u64 = 2;
/// After the passed inputs, this many are read singly, because a larger read can include the source's next
/// transactions. The rest of a longer transaction, such as a snapshot, is read at full speed.
const MAX_SINGLE_READS: u64 = 10_000;

#[derive(Debug, Clone, Default)]
pub(in crate::job) struct Permissions {
    /// These inputs bypass the transform, or lose their rejected outputs.
    pub(in crate::job) inputs: Vec<Arc<Blamed>>,
    /// From this input on, the first that fails is passed, with all others that fail before the next boundary.
    pub(in crate::job) failures_from: Option<u64>,
    /// A temporary error counts as such a failure.
    pub(in crate::job) passes_temporary: bool,
    /// A rejected output of a timer counts as such a failure too. No rehearsal could look for it.
    pub(in crate::job) passes_timers: bool,
    /// The first run of checkpoints that exceed the dead-letter budget is committed.
    pub(in crate::job) exceeds_budget: bool,
}

impl Permissions {
    pub(in crate::job) fn is_empty(&self) -> bool {
        self.inputs.is_empty() && self.failures_from.is_none() && !self.exceeds_budget
    }

    /// Whether a run with this many inputs has passed the place of each that is known to fail.
    fn all_precede(&self, inputs: u64) -> bool {
        let mut ordinals = self.inputs.iter().map(|input| input.ordinal).chain(self.failures_from);
        ordinals.all(|ordinal| ordinal < inputs || ordinal == TIMER)
    }
}

/// A run whose checkpoints are staged and then aborted.
#[derive(Debug, Clone, Default)]
pub(in crate::job) struct Rehearsal {
    /// The checkpoint to start from, if the client's own is shared with other partitions.
    pub(in crate::job) start: Option<Vec<u8>>,
    /// Lets the search for a rejected record cut the source's transactions.
    pub(in crate::job) ignores_boundaries: bool,
}

#[derive(Debug)]
pub(in crate::job) struct Allowance {
    pub(in crate::job) permissions: Permissions,
    pub(in crate::job) rehearsal: Option<Rehearsal>,
    progress: Mutex<Progress>,
}

#[derive(Debug, Default)]
struct Progress {
    /// By ordinal.
    passed: BTreeMap<u64, Passed>,
    has_exceeded_budget: bool,
    is_within_budget_again: bool,
    aborted_checkpoints: u64,
    idle_since: Option<Instant>,
    /// The time spent waiting for the source.
    waited: Duration,
}

#[derive(Debug)]
struct Passed {
    letters: Vec<DeadLetter>,
    /// It is one of `Permissions::inputs`, or a timer's call. Otherwise it has failed after `failures_from`.
    is_listed: bool,
    /// The letters are those of its rejected outputs.
    is_by_output: bool,
}

impl Passed {
    fn input(letter: DeadLetter, is_listed: bool) -> Self {
        Self { letters: vec![letter], is_listed, is_by_output: false }
    }

    fn outputs(is_listed: bool) -> Self {
        Self { letters: Vec::new(), is_listed, is_by_output: true }
    }
}

impl Allowance {
    /// A long poll interval must not delay the finding that the source is idle.
    pub(in crate::job) const LONGEST_POLL_INTERVAL: Duration = Duration::from_secs(3);

    pub(in crate::job) fn new(permissions: Permissions, rehearsal: Option<Rehearsal>) -> Self {
        Self { permissions, rehearsal, progress: Mutex::default() }
    }

    fn progress(&self) -> MutexGuard<'_, Progress> {
        self.progress.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(in crate::job) fn ignores_boundaries(&self) -> bool {
        self.rehearsal.as_ref().is_some_and(|rehearsal| rehearsal.ignores_boundaries)
    }

    /// The size of the read that starts at this input. Reading singly lets the run end at the first boundary after a
    /// passed input.
    pub(in crate::job) fn max_read(&self, ordinal: u64) -> usize {
        let Permissions { inputs, failures_from, .. } = &self.permissions;
        let listed = inputs.iter().map(|input| input.ordinal).min().filter(|_| !self.is_far_after_passed(ordinal));
        let first = listed.into_iter().chain(*failures_from).min().unwrap_or(u64::MAX);
        usize::try_from(first.saturating_sub(ordinal)).unwrap_or(usize::MAX).max(1)
    }

    fn is_far_after_passed(&self, ordinal: u64) -> bool {
        let last = self.progress().passed.range(..TIMER).next_back().map(|(last, _)| *last);
        self.has_passed() && last.is_none_or(|last| ordinal.saturating_sub(last) > MAX_SINGLE_READS)
    }

    pub(super) fn may_fail(&self, ordinal: u64) -> bool {
        self.permissions.failures_from.is_some_and(|first| first <= ordinal)
    }

    /// The letter that replaces this input, if it is listed. An input that is listed only for its rejected outputs gets
    /// none, because it must still reach the state.
    pub(super) fn bypass(&self, ordinal: u64, letter: &DeadLetter) -> Option<DeadLetter> {
        let listed = self.permissions.inputs.iter().find(|input| input.is(ordinal, letter))?;
        if listed.is_output {
            self.progress().passed.entry(ordinal).or_insert(Passed::outputs(true));
            return None;
        }
        let mut letter = letter.clone().or_position(&listed.letter.position);
        letter.reason.clone_from(&listed.letter.reason);
        while listed.is_letter_rejected && letter.shorten() {}
        self.progress().passed.insert(ordinal, Passed::input(letter.clone(), true));
        Some(letter)
    }

    /// Whether a listed input must change the state before its letter replaces its output.
    pub(super) fn reaches_state(&self, ordinal: u64, letter: &DeadLetter) -> bool {
        self.permissions.inputs.iter().any(|input| input.is_consumed_output && input.is(ordinal, letter))
    }

    pub(super) fn pass(&self, ordinal: u64, letter: DeadLetter) {
        self.progress().passed.insert(ordinal, Passed::input(letter, false));
    }

    /// A first rehearsal fires timers to see whether they stop the job. Otherwise they are left to the job's next run.
    pub(in crate::job) fn fires_timers(&self) -> bool {
        let is_wanted = self.permissions.is_empty()
            || self.permissions.passes_timers
            || self.permissions.inputs.iter().any(|input| input.ordinal == TIMER);
        // The job never fires a timer inside a transaction of its source.
        is_wanted && !self.ignores_boundaries()
    }

    /// Whether the rejected outputs of this input, or of a timer's call (ordinal `TIMER`), may be passed. An input that
    /// no rehearsal has listed qualifies only in the real run, and only as the first thing that this run passes.
    pub(super) fn may_pass_outputs(&self, ordinal: u64) -> bool {
        let passed = &self.progress().passed;
        match passed.get(&ordinal) {
            Some(passed) => passed.is_by_output,
            None if ordinal == TIMER && self.permissions.passes_timers => passed.is_empty(),
            None if ordinal == TIMER => self.fires_timers() && !self.permissions.is_empty(),
            None => self.rehearsal.is_none() && self.may_fail(ordinal) && passed.is_empty(),
        }
    }

    pub(super) fn pass_output(&self, ordinal: u64, letter: DeadLetter) {
        self.progress().passed.entry(ordinal).or_insert(Passed::outputs(ordinal == TIMER)).letters.push(letter);
    }

    /// Drops the letters of a step's or timer's call that is made again.
    pub(super) fn forget_outputs(&self, ordinal: u64) {
        if let Some(passed) = self.progress().passed.get_mut(&ordinal).filter(|passed| passed.is_by_output) {
            passed.letters.clear();
        }
    }

    /// Whether the real run may pass this input after the sink has rejected it. A rehearsal must report it instead.
    pub(super) fn may_pass_rejected(&self, ordinal: u64) -> bool {
        self.rehearsal.is_none() && self.may_fail(ordinal) && !self.progress().passed.contains_key(&ordinal)
    }

    /// Forgets the inputs from this one on, which the run gives up or reads again.
    pub(super) fn rewind(&self, ordinal: u64) {
        self.progress().passed.retain(|passed, _| *passed < ordinal);
    }

    pub(in crate::job) fn passed(&self) -> Vec<DeadLetter> {
        self.progress().passed.values().flat_map(|passed| passed.letters.clone()).collect()
    }

    /// Whether the run has passed something, including as many listed inputs as `permissions` has.
    pub(in crate::job) fn has_passed(&self) -> bool {
        let passed = &self.progress().passed;
        let listed = self.permissions.inputs.len();
        !passed.is_empty() && passed.values().filter(|passed| passed.is_listed).take(listed).count() == listed
    }

    pub(super) fn note_budget(&self, is_exceeded: bool) {
        let mut progress = self.progress();
        progress.is_within_budget_again = progress.has_exceeded_budget && !is_exceeded;
        progress.has_exceeded_budget |= is_exceeded;
    }

    pub(in crate::job) fn note_aborted_checkpoint(&self) {
        self.progress().aborted_checkpoints += 1;
    }

    pub(in crate::job) fn note_wait(&self, time: Duration) {
        self.progress().waited += time;
    }

    pub(in crate::job) fn has_aborted_checkpoints(&self) -> bool {
        self.progress().aborted_checkpoints > 0
    }

    /// Whether the run ends at this boundary, after this many inputs.
    pub(in crate::job) fn is_used_up(&self, mark: &Mark, inputs: u64, has_boundaries: bool) -> bool {
        if self.has_passed() {
            return true;
        }
        let mut progress = self.progress();
        progress.idle_since = mark.is_idle.then(|| progress.idle_since.unwrap_or_else(Instant::now));
        let [without_lag, usual, with_lag] = IDLE_TIMES;
        let idle_time = match (mark.progress.lag_records, mark.progress.lag_bytes) {
            (Some(2..), _) | (_, Some(LARGE_LAG_BYTES..)) => with_lag,
            // The lag of a log is measured in the background, and starts at 0.
            (Some(0), _) | (None, Some(0)) if !has_boundaries => without_lag,
            _ => usual,
        };
        let has_seen_enough = progress.aborted_checkpoints >= REHEARSED_CHECKPOINTS && inputs >= MIN_REHEARSED_INPUTS;
        let has_waited_enough = progress.aborted_checkpoints >= CHECKPOINTS_OF_TRICKLE
            && progress.waited >= LONGEST_WAIT
            && self.permissions.all_precede(inputs);
        progress.is_within_budget_again
            || has_waited_enough
            || (has_seen_enough && self.permissions.is_empty())
            || progress.idle_since.is_some_and(|since| since.elapsed() >= idle_time)
    }
}
