//! Commits the output, the position and the state together, or returns all three to the last commit.

use std::{collections::VecDeque, time::Duration};

use ratified_protocol::TxnId;

use super::{config::JobConfig, history::History, outage::Reopener};
use crate::{
    boxed::boxed,
    commit::{DynJobSink, RuntimeError},
    connector::{erased::Position, position::Checkpoint},
    error::Cause,
    job::{
        Ended, JobError, JobReport, SourceProgress,
        batch::{Mark, Shared},
        progress::{Reporter, Totals},
        rejects::{Allowance, Checkpoints, Commit, Transformation},
        state::{self, CommittedState, Saved},
    },
    redact::redacted,
};

/// The sink may be down too, and the restart must not wait for it.
const NOTE_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_NOTE_BYTES: usize = 500;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Connection {
    Open,
    /// `settle` has reopened the sink after a failed commit. The next `wait_out` gets the same error, and skips that.
    Reopened,
    /// A reopening is in progress, or has failed.
    Closed,
}

pub(super) struct Checkpointer<'d> {
    runtime: DynJobSink,
    pub(super) state: CommittedState,
    /// `None` for a transform without state, which may be busy with a later batch.
    stateful: Option<Shared<Transformation>>,
    history: Shared<History>, // Detects a transform with hidden state when inputs are read again.
    reporter: &'d mut Reporter,
    /// The counts since the last commit.
    pub(super) open: Totals,
    committed: Totals,
    /// The commits that the source has not been told of. One without an id is known to be visible.
    unacknowledged: VecDeque<(Option<TxnId>, Position)>,
    /// Set if the source cannot repeat its input.
    pub(super) reopener: Option<Reopener>,
    connection: Connection,
    /// Set in a rehearsal, which aborts every checkpoint because a preview must change nothing.
    rehearsing: Option<&'d Allowance>,
    /// The state after the last aborted checkpoint.
    rehearsed_state: Option<Vec<u8>>,
}

impl Checkpoints for Checkpointer<'_> {
    fn sink(&mut self) -> &mut DynJobSink {
        &mut self.runtime
    }

    async fn commit(&mut self, commit: Commit) -> Result<(), JobError> {
        let Commit { position, description, mut totals, recent, saved } = commit;
        if let Some(allowance) = self.rehearsing {
            allowance.note_aborted_checkpoint();
            return self.abort_rehearsed(totals.records_in).await;
        }
        let encoded = position.encode()?;
        let (_, number) = self.runtime.next_sequence();
        if let Some(clock) = &mut self.state.clock {
            clock.has_ended &= totals.records_in == 0; // After new input, the timers need another final call.
        }
        let mut saved = if saved.is_some() { saved } else { self.save_state().await? };
        if let Some(saved) = &mut saved {
            saved.clock = self.state.clock;
        }
        let state = saved.as_ref().map(Saved::encode).unwrap_or_default();
        totals.commits = u64::from(self.runtime.has_staged());
        self.history.lock().await.committing(number, totals.records_in as usize);
        if totals.records_in > 0 {
            self.runtime.notes().failing_input = None;
        }
        let checkpoint = Checkpoint { position: &encoded, recent, state: &state }.encode(&description);
        // `Some` is a decided commit, whose output may not be visible yet. After an error, `settle` succeeds only if
        // the commit took effect, and its reopening has then published it.
        let is_decided = match self.runtime.commit(&checkpoint).await {
            Ok(Some(txn_id)) => {
                self.unacknowledged.push_back((Some(txn_id), position));
                true
            }
            // Neither the output nor the position has changed.
            Ok(None) => false,
            Err(error) => {
                self.settle(error.into(), number).await?;
                self.unacknowledged.push_back((None, position));
                true
            }
        };
        if let Some(reopener) = &mut self.reopener {
            reopener.restarts = 0;
        }
        self.history.lock().await.committed();
        self.open.records_in -= totals.records_in;
        self.committed = self.committed + totals;
        self.reporter.commit(totals);
        if totals.records_in > 0 {
            self.reporter.checkpoints += 1;
            self.reporter.activity.committed();
            self.reporter.end_outage();
        }
        if let Some(saved) = saved {
            // `track` keeps the snapshot until a later commit reaches the destination. If the sink stores the position
            // itself, even a commit without records does.
            if is_decided {
                self.state.track(&saved, totals.commits > 0 || self.runtime.tracks_position, self.runtime.unfinished());
            }
            self.state.committed(saved, self.runtime.next_sequence()).await;
        }
        Ok(())
    }

    fn note_progress(&self) {
        self.reporter.note_read(false, true);
    }

    async fn wait_out(&mut self, error: JobError) -> Result<(), JobError> {
        if self.reopener.is_some() {
            self.note_blockage(&error).await;
        }
        let Some(reopener) = self.reopener.as_mut().filter(|reopener| reopener.handles(&error)) else {
            return Err(error);
        };
        if std::mem::replace(&mut self.connection, Connection::Closed) != Connection::Reopened {
            boxed(reopener.reopen(&mut self.runtime, error, self.reporter)).await?;
        }
        self.connection = Connection::Open;
        // Opening has published every commit.
        for (txn_id, _) in &mut self.unacknowledged {
            *txn_id = None;
        }
        Ok(())
    }

    async fn restore_state(&mut self) -> Result<(), JobError> {
        let Some(transformation) = &self.stateful else { return Ok(()) };
        let mut transformation = transformation.lock().await;
        let states = transformation.step.chain.states();
        let restored = match &self.rehearsed_state {
            Some(snapshot) => state::restore(states, snapshot).map_err(Cause::new),
            None => self.state.restore(states).await,
        };
        restored.map_err(JobError::State)
    }
}

impl<'d> Checkpointer<'d> {
    pub(super) fn new(
        runtime: DynJobSink,
        state: CommittedState,
        stateful: Option<Shared<Transformation>>,
        history: Shared<History>,
        reporter: &'d mut Reporter,
        config: &'d JobConfig,
    ) -> Self {
        Self {
            runtime,
            state,
            stateful,
            history,
            reporter,
            open: Totals::default(),
            committed: Totals::default(),
            unacknowledged: VecDeque::new(),
            reopener: None,
            connection: Connection::Open,
            rehearsing: config.allowance.as_deref().filter(|allowance| allowance.rehearsal.is_some()),
            rehearsed_state: None,
        }
    }

    /// Takes the snapshot for the next commit, and stores it if it is large.
    async fn save_state(&mut self) -> Result<Option<Saved>, JobError> {
        let transformation = match &self.stateful {
            Some(transformation) if self.rehearsing.is_none() => transformation,
            // A rehearsal must not write to the state store.
            _ => return Ok(None),
        };
        let mut transformation = transformation.lock().await;
        let next = self.runtime.next_sequence();
        self.state.save(transformation.step.chain.states(), next).await.map(Some).map_err(JobError::State)
    }

    /// Saves the state now if the sink is about to begin a transaction. That would otherwise stay open meanwhile, and
    /// the store may need a second connection to the same database.
    pub(super) async fn save_state_first(&mut self) -> Result<Option<Saved>, JobError> {
        let is_first = self.stateful.is_some() && !self.runtime.is_open() && self.runtime.is_direct();
        if is_first { self.save_state().await } else { Ok(None) }
    }

    /// Succeeds if the commit with this number has taken effect despite its error.
    async fn settle(&mut self, error: JobError, number: u64) -> Result<(), JobError> {
        self.wait_out(error.clone()).await?;
        // The reopened sink continues after that commit.
        if self.runtime.next_sequence().1 > number {
            return Ok(());
        }
        self.connection = Connection::Reopened;
        Err(error)
    }

    /// Records for `status` that the job is blocked at an input. This is a commit of the unchanged position.
    pub(super) async fn note_failing_input(&mut self, note: &str) {
        let note = Some(redacted(note, MAX_NOTE_BYTES));
        // An earlier attempt has recorded it.
        if std::mem::replace(&mut self.runtime.notes().failing_input, note.clone()) == note {
            return;
        }
        let unchanged = self.runtime.position().unwrap_or_default().to_vec();
        let record = async {
            self.runtime.discard().await?;
            self.runtime.commit_action(&unchanged).await
        };
        if !matches!(tokio::time::timeout(NOTE_TIMEOUT, record).await, Ok(Ok(()))) {
            tracing::debug!("cannot record the failing input");
        }
    }

    /// Records the input of a blocked record, if the error names one.
    pub(super) async fn note_blockage(&mut self, error: &JobError) {
        if let Some(cause) = error.blockage().filter(|cause| cause.position().is_some())
            && self.connection == Connection::Open
        {
            boxed(self.note_failing_input(&cause.to_string())).await;
        }
    }

    /// Continues as if these inputs had been committed.
    async fn abort_rehearsed(&mut self, inputs: u64) -> Result<(), JobError> {
        self.runtime.discard().await?;
        if let Some(transformation) = &self.stateful {
            let snapshot = state::snapshot(transformation.lock().await.step.chain.states()).await;
            self.rehearsed_state = Some(snapshot.map_err(|why| JobError::State(Cause::new(why)))?);
        }
        let mut history = self.history.lock().await;
        history.committing(0, inputs as usize);
        history.committed();
        self.open.records_in -= inputs;
        Ok(())
    }

    pub(super) async fn rewind(&mut self) -> Result<(), JobError> {
        let next = self.runtime.next_sequence().1;
        self.history.lock().await.resume(next);
        self.open = Totals::default();
        self.restore_state().await
    }

    /// The newest commit whose output has become visible since the last call.
    pub(super) fn take_visible(&mut self) -> Option<(Option<TxnId>, Position)> {
        let finished = self.runtime.finished();
        // Commits become visible in the order of their ids. `None` sorts first, so an entry without an id counts.
        let visible = self.unacknowledged.partition_point(|(txn_id, _)| *txn_id <= finished);
        self.unacknowledged.drain(..visible).next_back()
    }

    pub(super) fn report(&mut self, mark: &Mark) {
        let is_caught_up = mark.is_idle && self.open.records_in == 0;
        if is_caught_up {
            self.reporter.caught_up();
        }
        self.reporter.note_read(mark.is_idle, self.open.records_in > 0);
        self.reporter.report(self.open, mark.progress, self.state.bytes(), false);
    }

    /// Aborts the open checkpoint after an error.
    pub(super) async fn abandon(mut self, error: JobError) -> JobError {
        // A failed reopening has left nothing to abort.
        if self.connection == Connection::Closed {
            return error;
        }
        // Another copy of the job can cause these errors: its rows conflict, and its cleanup removes this snapshot.
        let may_be_fenced =
            matches!(error, JobError::Rejected(_) | JobError::TooManyRejected { .. } | JobError::State(_));
        let fenced = if may_be_fenced { self.runtime.displacement().await } else { None };
        let error = match fenced.map_or(error, JobError::Runtime) {
            JobError::Runtime(error) => self.runtime.fail(error).await.into(),
            JobError::Rejected(rejection) => {
                self.runtime.fail(rejection.error.clone()).await;
                JobError::Rejected(rejection)
            }
            other => other,
        };
        if let Err(RuntimeError::Unflushed { records }) = self.runtime.close().await
            && !error.is_shared_transaction()
        {
            tracing::warn!(records, "uncommitted records were discarded; the next run reads them again");
        }
        error
    }

    /// Ends an overdue stop. The next run finishes the decided commits and reads the rest again.
    pub(super) async fn break_off(self) -> JobError {
        let unfinished = self.runtime.unfinished();
        let records = self.open.records_in;
        if let Err(RuntimeError::Unflushed { records }) = self.runtime.close_at_once().await {
            tracing::warn!(records, "stopped before all records were committed");
        }
        JobError::StopIncomplete { unfinished, records }
    }

    pub(super) async fn finish(
        mut self,
        resumed_from: Option<Position>,
        position: Position,
        progress: SourceProgress,
        ended: Ended,
    ) -> Result<JobReport<Position>, JobError> {
        let opened = self.runtime.report().clone();
        let replays = opened.already_committed + self.runtime.already_committed();
        self.state.published(self.runtime.next_sequence()).await;
        self.runtime.close().await?;
        self.reporter.report(Totals::default(), progress, self.state.bytes(), true);
        let Totals { records_in, records_out, rejected, commits, .. } = self.committed;
        let waiting_files = progress.waiting_files.unwrap_or(0);
        Ok(JobReport {
            resumed_from,
            position,
            records_in,
            records_out,
            rejected,
            commits,
            replays,
            opened,
            waiting_files,
            ended,
        })
    }
}
