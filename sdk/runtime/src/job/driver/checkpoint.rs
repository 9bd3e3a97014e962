//! Ends a checkpoint: checks the budget, flushes the sink, and commits either all outputs or those that a search lets
//! pass. The *budget* limits how many inputs may be rejected, and `recent` has its counts, which each commit stores.

use tokio::time::Instant;

use super::{
    attempt::Attempt,
    feed::Feed,
    policy::{Cost, OpenCheckpoint},
};
use crate::{
    boxed::boxed,
    commit::metrics,
    connector::position::RecentRejections,
    error::Cause,
    job::{
        Ended, JobError,
        progress::Totals,
        rejects::{Checkpoints as _, Commit, Searched, Timing},
        state::Saved,
    },
};

impl Attempt<'_> {
    pub(super) fn open_checkpoint(&mut self) -> OpenCheckpoint {
        let sink = self.checkpoints.sink();
        OpenCheckpoint {
            staged_bytes: sink.staged_bytes(),
            is_sink_full: sink.is_full(),
            has_transaction: sink.is_open(),
            totals: self.checkpoints.open,
            rejects: self.rejects.status(),
            state_bytes: self.checkpoints.state.bytes(),
            has_next_batch: self.feed.as_ref().is_some_and(Feed::has_batch),
            is_timer_due: self.is_tick_due(),
        }
    }

    /// Whether everything up to the mark is committed.
    pub(super) fn is_committed(&self) -> bool {
        self.mark.is_boundary
            && self.checkpoints.open.records_in == 0
            && self.mark.position == *self.rejects.inputs.start()
    }

    pub(super) async fn checkpoint_if_due(&mut self, ended: Option<Ended>) -> Result<(), JobError> {
        // A commit here would split a transaction of the source.
        if !self.mark.is_boundary {
            let why = "the input ended between two boundaries; records after the last checkpoint were not committed";
            return if ended == Some(Ended::EndOfInput) { Err(JobError::Source(Cause::new(why))) } else { Ok(()) };
        }
        let open = self.open_checkpoint();
        let reason = self.policy.due(Instant::now(), &open);
        if reason.is_some() || ended.is_some() {
            tracing::trace!(?reason, ?ended, inputs = open.totals.records_in, "a checkpoint is due");
            self.checkpoint(&open, ended).await?;
        }
        Ok(())
    }

    async fn checkpoint(&mut self, open: &OpenCheckpoint, ended: Option<Ended>) -> Result<(), JobError> {
        let started = Instant::now();
        let totals = open.totals;
        // An idle job sends nothing.
        if self.is_committed() {
            self.policy.restart(started);
            return Ok(());
        }
        // The rewind that follows reads the rejected batch again in smaller parts.
        if open.rejects.has_rejected_batch {
            return Ok(());
        }
        let timing = Timing { ended, is_idle: self.mark.is_idle, is_full: open.is_sink_full };
        // A job that has never accepted an input commits nothing yet, so that a corrected file loads from its start.
        let Some(recent) = self.rejects.check_budget(totals, timing)? else { return Ok(()) };

        // A search may commit in pieces, and saves the state for each.
        let saved = if open.rejects.is_rejecting() { None } else { self.checkpoints.save_state_first().await? };
        let saving = started.elapsed();
        self.checkpoints.sink().reset_time_writing();
        self.send_rest().await?; // Writes the outputs that have only been collected so far.
        let sent_at = Instant::now();
        self.rejects.seal(self.checkpoints.sink(), totals.records_in).await?;

        let sealed = self.open_checkpoint();
        // The sink has rejected outputs that were not kept, so a search has nothing to work on yet.
        if sealed.rejects.must_rewind {
            return Ok(());
        }
        // More inputs will show whether the record or the sink is at fault.
        if ended.is_none() && self.policy.postpones(Instant::now(), &sealed) {
            return Ok(());
        }
        self.checkpoints.sink().notes().sample.clone_from(&self.mark.sample);
        if sealed.rejects.is_rejecting() {
            // The next checkpoint starts with its search, so the failed attempt says nothing about it.
            self.checkpoints.sink().reset_time_writing();
            let gate = self.feed()?.gate.clone();
            let searched = boxed(self.rejects.search(&mut self.checkpoints, &self.mark, totals, timing, gate)).await?;
            // The sink has rejected every input of a job that has never accepted one, so it waits as above.
            if searched == Searched::Postponed {
                return Ok(());
            }
        } else {
            self.commit(totals, recent, saved).await?;
            self.rejects.committed_clean(totals, recent);
            let rejects = self.rejects.status();
            self.feed()?.pace.follow(&rejects); // Makes later reads keep what a rejection would need.
        }

        let writing = self.checkpoints.sink().time_writing();
        let state_bytes = self.checkpoints.state.written_bytes;
        let cost = Cost { total: started.elapsed(), writing, committing: saving + sent_at.elapsed(), state_bytes };
        self.policy.committed(Instant::now(), &sealed, cost);
        // The next checkpoint waits for a read that follows this commit, which shows whether the source has more.
        self.plan.wakeup.wake();
        metrics::checkpoint(cost.total);
        self.checkpoints.open = Totals::default();
        self.rejects.restart(self.mark.position.clone(), totals.records_in).await
    }

    pub(super) async fn commit(
        &mut self,
        totals: Totals,
        recent: RecentRejections,
        saved: Option<Saved>,
    ) -> Result<(), JobError> {
        let position = self.mark.position.clone();
        let description = self.mark.description.clone();
        self.checkpoints.commit(Commit { position, description, totals, recent, saved }).await
    }
}
