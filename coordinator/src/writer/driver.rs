//! The writer's state: what whoever of the two threads has the turn does with it.

use std::{
    collections::HashMap,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
    time::{Duration, Instant},
};

use ratified_core::{Answer, Input, Now, Ticket};
use ratified_protocol::Code;
use tokio::sync::oneshot;

use super::{
    inbox::{FreezeReply, Inbox, QueuedRequest},
    linger,
    linger::Linger,
    load::Loaded,
    pipeline::{BatchCapacity, Pipeline, Release},
    sweeps::Sweeps,
};
use crate::{
    clock::Clock,
    config::Config,
    store::{Batch, Claim, ErrorKind, Store, StoreError, codec::Meta},
    telemetry::{log, metrics::Metrics},
};

/// How the writer ended.
#[derive(Debug)]
pub(crate) enum WriterExit {
    /// It was told to, and everything it had taken is durable.
    Stopped,
    /// The store failed.
    Failed(StoreError),
}

/// What the thread that had a turn does next.
pub(super) enum NextAction {
    /// Sleep until something has come, with this room for requests, or this long.
    Sleep(BatchCapacity, Duration),
    /// Write this and sync it, while the other thread has the turns.
    Sync(StoreJob),
    /// The same, once the other thread was called to tell what is synced.
    WakeOtherAndSync(StoreJob),
    /// End; whoever is the first to be told so says how it went.
    Exit(Option<WriterExit>),
}

/// A batch on its way to the disk, or a question to the store. Whoever has it has the store.
pub(super) struct StoreJob {
    store: Box<dyn Store>,
    claim: Claim,
    /// `None`: there is nothing to write, and it has to be proven that the store is ours.
    batch: Option<Batch>,
}

impl StoreJob {
    /// Makes the batch durable, or finds the proof; gives the store back.
    pub(super) fn run(self) -> (Box<dyn Store>, Result<(), StoreError>) {
        let Self { mut store, claim, batch } = self;
        let done = catch_unwind(AssertUnwindSafe(|| match batch {
            Some(batch) => store.write(claim, batch).and_then(|()| store.sync()),
            None => store.confirm(claim),
        }));
        let result = done.unwrap_or_else(|_| Err(StoreError::indeterminate("sync", "the store panicked")));
        (store, result)
    }
}

/// Where the writer is between its start and its end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Serving,
    /// Nothing more is taken; what was is made durable, and the uptime with it.
    Finishing,
    /// The last batch is on its way.
    Closing,
    Ended,
}

/// The state that both threads share, one at a time.
pub(crate) struct Writer {
    pipeline: Pipeline,
    inbox: Arc<Inbox>,
    sweeps: Sweeps,
    metrics: Arc<Metrics>,
    clock: Arc<dyn Clock>,
    replies: HashMap<Ticket, oneshot::Sender<Result<Answer, Code>>>,
    /// What has happened, and is to have its line in the log.
    unwritten: Vec<Release>,
    next_ticket: u64,
    /// Who waits to read the store.
    freezes: Vec<FreezeReply>,
    /// Nothing while a batch is on its way.
    store: Option<Box<dyn Store>>,
    claim: Claim,
    sync_began: Option<Instant>,
    /// Whether what is on its way is a question.
    is_proving: bool,
    /// Who is waited for before the next batch leaves, where a write costs several machines.
    returning: Option<Linger>,
    storage_timeout: Duration,
    is_quiet: bool,
    phase: Phase,
}

impl Writer {
    /// Takes over a loaded coordinator.
    pub(crate) fn new(
        loaded: Loaded,
        store: Box<dyn Store>,
        inbox: Arc<Inbox>,
        clock: Arc<dyn Clock>,
        metrics: Arc<Metrics>,
        config: &Config,
    ) -> Self {
        Self {
            pipeline: loaded.pipeline,
            sweeps: Sweeps::new(config.periods, clock.now().uptime),
            inbox,
            metrics,
            clock,
            replies: HashMap::new(),
            unwritten: Vec::new(),
            next_ticket: 0,
            freezes: Vec::new(),
            returning: store.is_shared().then(Linger::default),
            store: Some(store),
            claim: loaded.claim,
            sync_began: None,
            is_proving: false,
            storage_timeout: Duration::from_millis(config.storage_timeout_ms),
            is_quiet: config.is_quiet,
            phase: Phase::Serving,
        }
    }

    pub(super) fn inbox(&self) -> Arc<Inbox> {
        self.inbox.clone()
    }

    /// Takes what has come, and steps it.
    pub(super) fn run_turn(&mut self) -> NextAction {
        let next = match self.phase {
            Phase::Serving => self.serve(),
            Phase::Finishing | Phase::Closing => self.finish(),
            Phase::Ended => return NextAction::Exit(None),
        };
        next.unwrap_or_else(|error| self.fail(error))
    }

    /// The batch on its way has arrived, or not. Whoever waited for it is told; the disk works on the next batch while the lines
    /// about the last are written, if the other thread has made one meanwhile. Where more waits than it has stepped, it gets no
    /// processor, and is not waited for.
    pub(super) fn on_job_done(&mut self, (store, result): (Box<dyn Store>, Result<(), StoreError>)) -> NextAction {
        if self.phase == Phase::Ended {
            return NextAction::Exit(None);
        }
        self.store = Some(store);
        let took = self.sync_began.take().map(|began| began.elapsed()).unwrap_or_default();
        let is_proof = std::mem::take(&mut self.is_proving);
        let result = match result {
            Err(error) if is_proof && error.kind() == ErrorKind::Indeterminate => {
                tracing::warn!(%error, "cannot confirm ownership of the store; waiting reads fail and can be retried");
                self.pipeline
                    .fail_ownership_check()
                    .into_iter()
                    .for_each(|(ticket, code)| self.reply(ticket, Err(code)));
                Ok(())
            }
            result => result,
        };
        let next = result.and_then(|()| {
            if is_proof {
                self.metrics.record_ownership_check(took)
            } else {
                self.metrics.record_sync(took)
            }
            self.pipeline.synced();
            self.tell();
            self.returning.iter_mut().for_each(|returning| returning.on_batch_synced(took, Instant::now()));
            let is_serving = self.phase == Phase::Serving;
            if is_serving && (self.inbox.len() >= self.pipeline.staged_steps() || self.wait().is_some()) {
                return self.serve();
            }
            match self.hand_over(&[])? {
                Some(job) => Ok(NextAction::WakeOtherAndSync(job)),
                None if is_serving => self.serve(),
                None => self.finish(),
            }
        });
        next.unwrap_or_else(|error| self.fail(error))
    }

    fn serve(&mut self) -> Result<NextAction, StoreError> {
        self.refuse_late_sync()?;
        self.release();
        let room = self.pipeline.remaining_capacity();
        let turn = self.inbox.take(room);
        for probe in turn.probes {
            let gauges = self.pipeline.machine().gauges(self.clock.now().uptime);
            let _ = probe.send((*self.pipeline.machine().stats(), gauges));
        }
        self.freezes.extend(turn.freezes);
        if turn.stop {
            self.phase = Phase::Finishing;
            return self.finish();
        }
        if room.requests > 0 {
            self.sweep(turn.sweep_at)?;
        }
        let mut arrivals = turn.arrivals.into_iter();
        while self.pipeline.remaining_capacity().requests > 0 {
            let Some(arrival) = arrivals.next() else { break };
            self.step(arrival)?;
        }
        // The room was asked for before anything of this turn was stepped.
        self.inbox.requeue(arrivals);
        self.release();
        if let Some(wait) = self.wait() {
            return Ok(NextAction::Sleep(self.pipeline.remaining_capacity(), wait));
        }
        let job = self.hand_over(&[])?;
        Ok(job.map_or_else(|| self.sleep(), NextAction::Sync))
    }

    /// Makes everything that was stepped durable, and the uptime with it.
    fn finish(&mut self) -> Result<NextAction, StoreError> {
        self.refuse_late_sync()?;
        self.release();
        if self.store.is_none() {
            return Ok(self.sleep());
        }
        if let Some(job) = self.hand_over(&[])? {
            return Ok(NextAction::Sync(job));
        }
        if self.phase == Phase::Finishing {
            self.phase = Phase::Closing;
            if let Some(job) = self.hand_over(&[Meta::Uptime(self.clock.now().uptime)])? {
                return Ok(NextAction::Sync(job));
            }
        }
        for ticket in self.pipeline.take_waiting() {
            self.reply(ticket, Err(Code::ShuttingDown));
        }
        Ok(self.end(WriterExit::Stopped))
    }

    /// Everybody is answered.
    fn fail(&mut self, error: StoreError) -> NextAction {
        self.inbox.close(Code::StorageUnavailable);
        for (ticket, code) in self.pipeline.fail() {
            self.reply(ticket, Err(code));
        }
        self.end(WriterExit::Failed(error))
    }

    /// The store, and with it the data directory, is free from here on, unless a sync did not end.
    fn end(&mut self, ended: WriterExit) -> NextAction {
        self.phase = Phase::Ended;
        self.metrics.add_final_stats(self.pipeline.machine().stats());
        self.store = None;
        NextAction::Exit(Some(ended))
    }

    fn sweep(&mut self, at: Now) -> Result<(), StoreError> {
        let deadline = self.pipeline.machine().next_deadline();
        for sweep in self.sweeps.take_due(at.uptime, deadline) {
            self.pipeline.step(at, Input::Sweep(sweep), 0)?;
        }
        Ok(())
    }

    fn step(&mut self, arrival: QueuedRequest) -> Result<(), StoreError> {
        let ticket = Ticket(self.next_ticket);
        self.next_ticket = self.next_ticket.wrapping_add(1);
        self.replies.insert(ticket, arrival.reply);
        let (callers, staged) = (linger::caller_count(&arrival.request), self.pipeline.staged_steps());
        let input = Input::Request { ticket, request: arrival.request };
        self.pipeline.step_with_trace(arrival.sender.trace, arrival.now, input, arrival.bytes)?;
        if self.pipeline.staged_steps() > staged {
            self.returning.iter_mut().for_each(|returning| returning.on_request_staged(callers));
        }
        Ok(())
    }

    /// How long what was stepped waits for those who were just answered, if it does. Who comes meanwhile wakes a thread.
    fn wait(&self) -> Option<Duration> {
        let may_leave = self.store.is_some() && self.pipeline.staged_steps() > 0;
        let has_room = self.pipeline.remaining_capacity().requests > 0;
        self.returning.as_ref().filter(|_| may_leave && has_room)?.remaining_delay(Instant::now())
    }

    fn refuse_late_sync(&self) -> Result<(), StoreError> {
        match self.sync_began {
            Some(began) if began.elapsed() >= self.storage_timeout => {
                let problem = format!("timed out after {} ms (storage_timeout_ms)", self.storage_timeout.as_millis());
                Err(StoreError::indeterminate("sync", problem))
            }
            _ => Ok(()),
        }
    }

    /// Gives out what is synced, and nothing that is on its way.
    fn freeze(&mut self) {
        let Some(store) = &mut self.store else { return };
        for waiting in self.freezes.drain(..) {
            let _ = waiting.send(store.freeze());
        }
    }

    fn hand_over(&mut self, meta: &[Meta]) -> Result<Option<StoreJob>, StoreError> {
        self.freeze();
        let steps = self.pipeline.staged_steps();
        let batch = self.pipeline.seal_with(meta)?;
        match &batch {
            Some(batch) => self.metrics.record_batch(steps, batch.bytes()),
            None if self.pipeline.begin_ownership_check() || self.begin_requested_proof() => self.is_proving = true,
            None => return Ok(None),
        }
        self.returning.iter_mut().for_each(Linger::on_batch_sent);
        self.sync_began = Some(Instant::now());
        let store = self.store.take().ok_or_else(|| StoreError::rejected("write", "another batch is being written"))?;
        Ok(Some(StoreJob { store, claim: self.claim, batch }))
    }

    fn begin_requested_proof(&mut self) -> bool {
        // `returning` is set for a shared store. No other needs the inbox's lock here.
        let may_begin = self.phase == Phase::Serving && self.returning.is_some() && self.store.is_some();
        may_begin && self.inbox.take_ownership_check_request() && self.pipeline.begin_idle_ownership_check()
    }

    /// Answers whoever waits. What has changed is shown before that, and has its lines later: nobody waits for them.
    fn tell(&mut self) {
        let (mut answers, mut transitions) = (Vec::new(), Vec::new());
        for release in self.pipeline.take_released() {
            match release {
                Release::Reply(ticket, answer) => answers.push((ticket, answer)),
                release => {
                    if let Release::Transition(transition, _) = &release {
                        transitions.push(transition.clone());
                    }
                    self.unwritten.push(release);
                }
            }
        }
        if !transitions.is_empty() {
            self.inbox.events().push(self.clock.now().wall, transitions);
        }
        for (ticket, answer) in answers {
            self.reply(ticket, Ok(answer));
        }
    }

    fn release(&mut self) {
        self.tell();
        for release in std::mem::take(&mut self.unwritten) {
            match release {
                Release::Reply(ticket, answer) => self.reply(ticket, Ok(answer)),
                Release::Transition(transition, trace) => log::transition(&transition, trace, self.is_quiet),
                Release::Checked(checked) => log::check_result(&checked),
                Release::Ownership(ownership) => log::ownership_change(&ownership, self.is_quiet),
                Release::Audit(number, act) => {
                    self.metrics.record_operator_action(act.act);
                    log::operator_action(number, &act);
                }
            }
        }
        for sweep in self.pipeline.take_unfinished_sweeps() {
            self.sweeps.continue_next_turn(sweep);
        }
    }

    // Whoever hung up is not told; the step is done all the same.
    fn reply(&mut self, ticket: Ticket, answer: Result<Answer, Code>) {
        if let Some(reply) = self.replies.remove(&ticket) {
            let _ = reply.send(answer);
        }
    }

    /// There is nothing to do until the next sweep, unless there is no room for one. A sync that begins meanwhile is not
    /// told, and must be found to be late all the same.
    fn sleep(&self) -> NextAction {
        let room = self.pipeline.remaining_capacity();
        let sync =
            self.storage_timeout.saturating_sub(self.sync_began.map(|began| began.elapsed()).unwrap_or_default());
        let sweep = (room.requests > 0).then(|| {
            let wake_at = self.sweeps.wake_at(self.pipeline.machine().next_deadline());
            Duration::from_millis(wake_at.millis_since(self.clock.now().uptime))
        });
        NextAction::Sleep(room, sweep.map_or(sync, |sweep| sweep.min(sync)))
    }
}

#[cfg(test)]
#[path = "driver_tests.rs"]
mod tests;
