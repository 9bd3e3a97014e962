//! Fires the timers of stateful steps between checkpoints. Each call commits by itself, at an unchanged position.
//!
//! 1. A due timer makes the open checkpoint due. The timer waits until every input is committed and the source is at a
//!    boundary.
//! 2. The job calls the due timers, and passes their outputs through the later steps.
//! 3. It commits those outputs and the new state in a transaction of their own, at the unchanged position.
//!
//! If the sink rejects an output, a job restores the state and repeats the call in a search, which treats it as a
//! checkpoint of one input.
//!
//! Each commit stores a clock before the state. It holds the time of the last call, and whether the final call was
//! made. A timer is due once the wall clock passes the next multiple of its period after that time. A restart therefore
//! fires a missed timer once. New input clears the mark of the final call.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use ratified_protocol::WallTime;
use tokio::time::Instant;

use super::Attempt;
use crate::{
    boxed::boxed,
    commit::{RuntimeError, Then},
    connector::erased::Batch,
    error::{Cause, ErrorScope},
    job::{
        Ended, JobError, Tick,
        progress::Totals,
        rejects::{Checkpoints, Firing, measure},
        state::Clock,
    },
};

/// An idle job reads the wall clock this often, because the clock may be set while it waits.
const LONGEST_WAIT: Duration = Duration::from_secs(1);
/// After the wall clock was set back by more than this, timers do not wait for it to catch up.
const MAX_CLOCK_SKEW: Duration = Duration::from_secs(60);

impl Attempt<'_> {
    fn until_tick(&self) -> Option<Duration> {
        // `check_job` fires timers only at the end of the input.
        if !self.plan.config.has_periodic_ticks {
            return None;
        }
        let clock = self.checkpoints.state.clock?;
        let due = self.timers.iter().filter_map(|period| period.next_after(clock.last_tick)).min()?;
        Some(due.duration_since(SystemTime::now()).unwrap_or_default())
    }

    pub(super) fn is_tick_due(&self) -> bool {
        self.until_tick() == Some(Duration::ZERO)
    }

    pub(super) fn tick_at(&self) -> Option<Instant> {
        self.until_tick().map(|wait| Instant::now() + wait.min(LONGEST_WAIT))
    }

    /// Fires the timers that are due, unless an input is uncommitted. A stop fires none.
    pub(super) async fn tick(&mut self, ended: Option<Ended>) -> Result<(), JobError> {
        // Only a job with timers has a clock.
        let Some(clock) = self.checkpoints.state.clock.as_mut() else { return Ok(()) };
        if clock.last_tick > SystemTime::now() + MAX_CLOCK_SKEW {
            clock.last_tick = SystemTime::now();
        }
        let clock = *clock;
        let is_due = match ended {
            Some(ended) => ended == Ended::EndOfInput && !clock.has_ended && !self.timers.is_empty(),
            None => self.is_tick_due(),
        };
        // `skip` has done its work, and a rejected output of the timer would make it fail without its report.
        if self.plan.config.allowance.as_ref().is_some_and(|allowance| allowance.has_skipped()) {
            return Ok(());
        }
        // The call commits the state, which must not include uncommitted inputs.
        if !is_due || !self.is_committed() {
            return Ok(());
        }
        let tick = Tick { now: SystemTime::now(), is_final: ended.is_some() };
        let time =
            WallTime::from_unix_millis(tick.now.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64);
        let position = format!("the timer's call at {time}, after {}", self.mark.description);
        let has_ended = clock.has_ended || tick.is_final;
        self.checkpoints.state.clock = Some(Clock { last_tick: tick.now.max(clock.last_tick), has_ended });
        let fired = self.fire(Firing { last: clock.last_tick, tick, position }).await;
        if fired.is_err() {
            self.checkpoints.state.clock = Some(clock);
        }
        fired
    }

    async fn fire(&mut self, firing: Firing) -> Result<(), JobError> {
        let records = self.plan.transformation.lock().await.fire(&firing).await?;
        let count = records.len();
        let find_letters = self.plan.traits.find_letters;
        let (written, _) = measure(self.checkpoints.sink().sink(), find_letters, &records);
        let letter = find_letters(&records).pop().map(|(_, letter)| letter.clone());
        let saved = self.checkpoints.save_state_first().await?; // Only if a direct transaction is about to begin.
        match self.stage_timer_output(records).await {
            Ok(()) => {
                let rejected = count as u64 - written.records_out; // `measure` does not count dead letters.
                self.commit(Totals { rejected, ..written }, self.rejects.status().recent, saved).await?;
                self.rejects.committed_timer(letter, rejected);
                Ok(())
            }
            Err(error) if self.rejects.can_search_timer(&error) => {
                let search = self.rejects.search_timer(&mut self.checkpoints, &self.mark, (firing, count), error);
                boxed(search).await.map_err(rejected_output)
            }
            Err(error) => Err(rejected_output(error.into())),
        }
    }

    async fn stage_timer_output(&mut self, mut records: Batch) -> Result<(), RuntimeError> {
        let size = self.chunk_records();
        let sink = self.checkpoints.sink();
        for mut chunk in records.take_chunks(size) {
            sink.stage(&mut chunk, Then::MoreRecords).await?;
        }
        if !records.is_empty() {
            sink.stage(&mut records, Then::Seal).await?;
        }
        sink.seal().await
    }
}

fn rejected_output(error: JobError) -> JobError {
    match error {
        JobError::Rejected(rejection) => JobError::Timer(Cause::new(rejection.error).blaming(rejection.input)),
        JobError::Runtime(error)
            if matches!(error.staging_scope(), Some(ErrorScope::Record | ErrorScope::Capacity)) =>
        {
            JobError::Timer(Cause::new(error))
        }
        other => other,
    }
}
