//! The state of one run of the driver under the operator's command `skip`, which gets a job past a failing input.
//!
//! The command first runs *rehearsals*, which abort every checkpoint, to find the inputs that fail. It *lists* those in
//! `Permissions`. The real run then skips them and commits. An `Allowance` tells the transform and the search whether
//! they may skip an input, records what they have skipped, and tells the driver when to end the run.
//!
//! Inputs are identified by their ordinal. A timer's call has the ordinal `TIMER`, which sorts last.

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

/// How long a source must be idle to count as caught up.
const IDLE_WITHOUT_LAG: Duration = Duration::from_millis(100);
const IDLE_WITH_SMALL_OR_UNKNOWN_LAG: Duration = Duration::from_secs(3);
const IDLE_WITH_LARGE_LAG: Duration = Duration::from_secs(10);
const LARGE_LAG_BYTES: u64 = 1 << 20;
/// A job stops within one checkpoint of its last commit, which may have been several times as large as a first one.
const REHEARSED_CHECKPOINTS: u64 = 6;
const MIN_REHEARSED_INPUTS: u64 = 10_000;
/// The input that stopped the job is already in the source. So a rehearsal need not wait longer for a slow source, once
/// it has taken as many checkpoints as the job could have needed to reach that input.
const LONGEST_WAIT: Duration = Duration::from_secs(10);
const CHECKPOINTS_OF_TRICKLE: u64 = 2;
/// After the skipped inputs, this many are read singly, because a larger read can include the source's next
/// transactions. The rest of a longer transaction, such as a snapshot, is read at full speed.
const MAX_SINGLE_READS: u64 = 10_000;

#[derive(Debug, Clone, Default)]
pub(in crate::job) struct Permissions {
    /// These inputs bypass the transform, or lose their rejected outputs.
    pub(in crate::job) inputs: Vec<Arc<Blamed>>,
    /// From this input on, the first that fails is skipped, with all others that fail before the next boundary.
    pub(in crate::job) failures_from: Option<u64>,
    /// A temporary error counts as such a failure.
    pub(in crate::job) skips_temporary: bool,
    /// A rejected output of a timer counts as such a failure too. No rehearsal could look for it.
    pub(in crate::job) skips_timer_outputs: bool,
    /// The first run of checkpoints that exceed the dead-letter budget is committed.
    pub(in crate::job) exceeds_budget: bool,
}

impl Permissions {
    pub(in crate::job) fn is_empty(&self) -> bool {
        self.inputs.is_empty() && self.failures_from.is_none() && !self.exceeds_budget
    }

    /// Whether a run with this many inputs has read every input that is known to fail.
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
    skipped: BTreeMap<u64, Skipped>,
    /// Under `exceeds_budget`, the run ends at the first checkpoint within the budget after one that exceeded it.
    has_exceeded_budget: bool,
    is_within_budget_again: bool,
    aborted_checkpoints: u64,
    idle_since: Option<Instant>,
    waited_for_source: Duration,
}

#[derive(Debug)]
struct Skipped {
    letters: Vec<DeadLetter>,
    /// It is one of `Permissions::inputs`, or a timer's call. Otherwise it has failed after `failures_from`.
    is_listed: bool,
    /// The input has reached the transform, and only its rejected outputs are skipped.
    is_by_output: bool,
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
    /// skipped input.
    pub(in crate::job) fn max_read(&self, ordinal: u64) -> usize {
        let Permissions { inputs, failures_from, .. } = &self.permissions;
        let first_listed = inputs.iter().map(|input| input.ordinal).min();
        let first_listed = if self.is_far_after_skipped(ordinal) { None } else { first_listed };
        let singly_from = first_listed.unwrap_or(u64::MAX).min(failures_from.unwrap_or(u64::MAX));
        usize::try_from(singly_from.saturating_sub(ordinal)).unwrap_or(usize::MAX).max(1)
    }

    fn is_far_after_skipped(&self, ordinal: u64) -> bool {
        let last = self.progress().skipped.range(..TIMER).next_back().map(|(last, _)| *last);
        self.has_skipped() && last.is_none_or(|last| ordinal.saturating_sub(last) > MAX_SINGLE_READS)
    }

    pub(super) fn may_skip_failure(&self, ordinal: u64) -> bool {
        self.permissions.failures_from.is_some_and(|first| first <= ordinal)
    }

    /// The letter that replaces this input, if it is listed. An input that is listed only for its rejected outputs gets
    /// none, because it must still reach the state.
    pub(super) fn skip_if_listed(&self, ordinal: u64, letter: &DeadLetter) -> Option<DeadLetter> {
        let listed = self.permissions.inputs.iter().find(|input| input.is(ordinal, letter))?;
        if listed.is_output {
            let skipped = Skipped { letters: Vec::new(), is_listed: true, is_by_output: true };
            self.progress().skipped.entry(ordinal).or_insert(skipped);
            return None;
        }
        let mut letter = letter.clone().or_position(&listed.letter.position);
        letter.reason.clone_from(&listed.letter.reason);
        while listed.is_letter_rejected && letter.shorten() {}
        let skipped = Skipped { letters: vec![letter.clone()], is_listed: true, is_by_output: false };
        self.progress().skipped.insert(ordinal, skipped);
        Some(letter)
    }

    /// Whether a listed input must change the state before its letter replaces its output.
    pub(super) fn reaches_state(&self, ordinal: u64, letter: &DeadLetter) -> bool {
        self.permissions.inputs.iter().any(|input| input.is_consumed_output && input.is(ordinal, letter))
    }

    pub(super) fn skip_input(&self, ordinal: u64, letter: DeadLetter) {
        let skipped = Skipped { letters: vec![letter], is_listed: false, is_by_output: false };
        self.progress().skipped.insert(ordinal, skipped);
    }

    /// A first rehearsal fires timers to see whether they stop the job. Otherwise they are left to the job's next run.
    pub(in crate::job) fn fires_timers(&self) -> bool {
        let is_wanted = self.permissions.is_empty()
            || self.permissions.skips_timer_outputs
            || self.permissions.inputs.iter().any(|input| input.ordinal == TIMER);
        // The job never fires a timer inside a transaction of its source.
        is_wanted && !self.ignores_boundaries()
    }

    /// Whether the rejected outputs of this input, or of a timer's call, may be skipped. An input that no rehearsal
    /// has listed qualifies only in the real run, and only as the first thing that this run skips.
    pub(super) fn may_skip_outputs(&self, ordinal: u64) -> bool {
        let skipped = &self.progress().skipped;
        match skipped.get(&ordinal) {
            Some(skipped) => skipped.is_by_output,
            None if ordinal == TIMER && self.permissions.skips_timer_outputs => skipped.is_empty(),
            None if ordinal == TIMER => self.fires_timers() && !self.permissions.is_empty(),
            None => self.rehearsal.is_none() && self.may_skip_failure(ordinal) && skipped.is_empty(),
        }
    }

    pub(super) fn skip_output(&self, ordinal: u64, letter: DeadLetter) {
        let skipped = Skipped { letters: Vec::new(), is_listed: ordinal == TIMER, is_by_output: true };
        self.progress().skipped.entry(ordinal).or_insert(skipped).letters.push(letter);
    }

    /// Drops the letters of a step's or timer's call that is made again.
    pub(super) fn forget_outputs(&self, ordinal: u64) {
        if let Some(skipped) = self.progress().skipped.get_mut(&ordinal).filter(|skipped| skipped.is_by_output) {
            skipped.letters.clear();
        }
    }

    /// Whether the real run may skip this input after the sink has rejected it. A rehearsal must report it instead.
    pub(super) fn may_skip_rejected(&self, ordinal: u64) -> bool {
        self.rehearsal.is_none() && self.may_skip_failure(ordinal) && !self.progress().skipped.contains_key(&ordinal)
    }

    /// Forgets the inputs from this one on, which the run gives up or reads again.
    pub(super) fn rewind(&self, ordinal: u64) {
        self.progress().skipped.retain(|skipped, _| *skipped < ordinal);
    }

    pub(in crate::job) fn skipped_letters(&self) -> Vec<DeadLetter> {
        self.progress().skipped.values().flat_map(|skipped| skipped.letters.clone()).collect()
    }

    /// Whether the run has skipped something, including as many listed inputs as `permissions` has.
    pub(in crate::job) fn has_skipped(&self) -> bool {
        let skipped = &self.progress().skipped;
        let listed = self.permissions.inputs.len();
        !skipped.is_empty() && skipped.values().filter(|skipped| skipped.is_listed).take(listed).count() == listed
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
        self.progress().waited_for_source += time;
    }

    pub(in crate::job) fn has_aborted_checkpoints(&self) -> bool {
        self.progress().aborted_checkpoints > 0
    }

    /// Whether the run ends at this mark, after this many inputs. `has_boundaries`: the source has transactions.
    pub(in crate::job) fn should_end(&self, mark: &Mark, inputs: u64, has_boundaries: bool) -> bool {
        if self.has_skipped() {
            return true;
        }
        let mut progress = self.progress();
        progress.idle_since = mark.is_idle.then(|| progress.idle_since.unwrap_or_else(Instant::now));
        let idle_time = match (mark.progress.lag_records, mark.progress.lag_bytes) {
            (Some(2..), _) | (_, Some(LARGE_LAG_BYTES..)) => IDLE_WITH_LARGE_LAG,
            // The lag of a log is measured in the background, and starts at 0.
            (Some(0), _) | (None, Some(0)) if !has_boundaries => IDLE_WITHOUT_LAG,
            _ => IDLE_WITH_SMALL_OR_UNKNOWN_LAG,
        };
        let has_seen_enough = progress.aborted_checkpoints >= REHEARSED_CHECKPOINTS && inputs >= MIN_REHEARSED_INPUTS;
        let has_waited_enough = progress.aborted_checkpoints >= CHECKPOINTS_OF_TRICKLE
            && progress.waited_for_source >= LONGEST_WAIT
            && self.permissions.all_precede(inputs);
        let has_found_nothing = has_seen_enough && self.permissions.is_empty();
        let is_caught_up = progress.idle_since.is_some_and(|since| since.elapsed() >= idle_time);
        progress.is_within_budget_again || has_waited_enough || has_found_nothing || is_caught_up
    }
}
