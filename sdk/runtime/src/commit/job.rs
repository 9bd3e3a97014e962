//! Driven by itself: no engine, no checkpoint store. The coordinator's one durable write decides a transaction and keeps
//! the source position with it.

use std::time::Duration;

use futures_util::future::BoxFuture;
use ratified_protocol::{ClientName, CommitRequest, Labels, Payload, TxnId};

use super::{
    claims::Lineage,
    decide::{Acked, Course, Findings, MAX_LOOKS, Progress, Rules, ToRaise, of_txn},
    error::RuntimeError,
    metrics::PendingTimer,
    payload::Envelope,
    queue::Ending,
    recover::{OpenReport, Opening, Raised, finish::Finished},
    reposition::commit_without_output,
    transaction::{Deciding, Drive, Intervals, Sealed},
};
use crate::{
    boxed::boxed,
    client::retry::Limit,
    connector::{
        Slot, TxnContext,
        erased::{Batch, DynSink, Handle, Rejected},
    },
    sink::builder::DynSinkBuilder,
};

/// The implementation of [`JobSink`](super::JobSink), which documents its methods.
pub(crate) struct DynJobSink {
    pub(crate) intervals: Intervals,
    progress: Progress,
    report: OpenReport,
    /// What the next commit says about earlier ones.
    lineage: Lineage,
    /// Flushed ahead of `commit`.
    sealed: Option<Sealed>,
}

impl DynJobSink {
    pub(crate) async fn open(builder: DynSinkBuilder, client: ClientName) -> Result<Self, RuntimeError> {
        let opening = Opening::start(builder, Rules::LastCommit).await?;
        opening.run(|opening| boxed(Self::recover(opening, client))).await
    }

    async fn recover(mut opening: Opening, client: ClientName) -> Result<Self, RuntimeError> {
        let mut looks = 0;
        let own = loop {
            looks += 1;
            match open_once(&mut opening, &client).await {
                Ok(Some(own)) => break own,
                Ok(None) if looks < MAX_LOOKS => {}
                Ok(None) => return Err(RuntimeError::Contended { client }),
                Err(error) => return Err(opening.explain(error)),
            }
        };
        let progress = Progress::resumed(own.last_committed.as_ref())?;
        opening.note_destination(&client, own.last_committed.as_ref());
        let mut lineage = std::mem::take(&mut opening.lineage);
        opening.settings.action.clone().into_iter().for_each(|action| lineage.record(action));
        let drive = Drive { deciding: Deciding::FromOpen, labels: Labels::default() };
        let (intervals, report) = opening.into_intervals(own, [], drive).await?;
        Ok(Self { intervals, progress, report, lineage, sealed: None })
    }

    pub(crate) fn report(&self) -> &OpenReport {
        &self.report
    }

    pub(crate) fn position(&self) -> Option<&[u8]> {
        self.progress.position()
    }

    pub(crate) fn commit<'a>(&'a mut self, position: &'a [u8]) -> BoxFuture<'a, Result<Option<TxnId>, RuntimeError>> {
        boxed(async move {
            self.intervals.enter()?;
            let result = self.decide(position).await;
            self.intervals.leave(result).await
        })
    }

    async fn decide(&mut self, position: &[u8]) -> Result<Option<TxnId>, RuntimeError> {
        let checkpoint = self.progress.checkpoint();
        if self.sealed.is_none() {
            self.sealed = self.intervals.seal(Some(checkpoint)).await?;
        }
        let Some(mut sealed) = self.sealed.take() else {
            if self.progress.payload(self.intervals.owned.slot, None, position)?.is_none() {
                return Ok(None);
            }
            return self.store_position(position).await.map(Some);
        };
        let (txn, env, limit) = (sealed.txn.clone(), self.intervals.env.clone(), self.limit());
        let mut envelope = Envelope::new(txn.slot, Some(sealed.encoded.clone()), Some(position.to_vec()));
        envelope.decider = self.intervals.decider.as_ref().map(|decider| decider.name.clone());
        let (payload, guard) = (self.lineage.payload(envelope)?, env.guard());
        if self.intervals.decider.is_some() {
            boxed(self.intervals.commit_directly(&mut sealed, &payload, limit)).await?;
        } else if env.tenure.is_some() {
            boxed(self.decide_in_destination(&txn, &payload)).await?;
        } else {
            if let Some(guard) = &guard {
                boxed(guard.confirm(&env, limit)).await?;
            }
            let (epoch, checkpoint_id) = (Some(txn.epoch), Some(checkpoint));
            let request = CommitRequest { epoch, checkpoint_id, payload: Some(payload.clone()) };
            of_txn(&txn.client, txn.txn_id, env.coordinator.commit(&txn.client, txn.txn_id, &request, None).await)?;
            self.intervals.sealed_is_safe();
        }
        self.lineage.wrote(txn.txn_id, &sealed.encoded);
        if let Some(guard) = guard {
            guard.decided(txn.txn_id, payload, sealed.txn.record.is_some());
        }
        Ok(Some(self.decided(sealed.txn, Some(sealed.handle), sealed.encoded, position)))
    }

    /// Decides a transaction with a head record.
    async fn decide_in_destination(&mut self, txn: &TxnContext, payload: &Payload) -> Result<(), RuntimeError> {
        let env = self.intervals.env.clone();
        let guard = env.guard().ok_or(RuntimeError::Interrupted)?;
        // The next owner finishes only the commit that the newest head names.
        env.status.until_fewer_than(1).await?;
        // From here on the next owner may adopt the transaction, so no failure may abort it.
        self.intervals.sealed_is_safe();
        guard.set_next_checkpoint(self.progress.checkpoint().as_u64().saturating_add(1));
        guard.decide_with_head(&env, self.limit(), txn.txn_id, payload).await
    }

    fn limit(&self) -> Limit {
        self.intervals.open_limit()
    }

    /// Stores a position with which nothing was written: a transaction of nobody, begun and committed in one call.
    async fn store_position(&mut self, position: &[u8]) -> Result<TxnId, RuntimeError> {
        let (slot, checkpoint) = (self.intervals.owned.slot, self.progress.checkpoint());
        let payload = self.lineage.payload(Envelope::new(slot, None, Some(position.to_vec())))?;
        self.intervals.env.status.until_fewer_than(self.intervals.settings.max_pending).await?;
        let txn = self.intervals.draw()?.with_checkpoint(Some(checkpoint));
        if self.intervals.env.tenure.is_some() {
            boxed(self.decide_in_destination(&txn, &payload)).await?;
        } else {
            let commit =
                CommitRequest { epoch: Some(txn.epoch), checkpoint_id: Some(checkpoint), payload: Some(payload) };
            commit_without_output(&self.intervals.env.coordinator, &txn.client, txn.txn_id, commit).await?;
        }
        Ok(self.decided(txn, None, Vec::new(), position))
    }

    /// Hands a decided transaction over to be finished, in its turn.
    fn decided(&mut self, txn: TxnContext, handle: Option<Handle>, encoded: Vec<u8>, position: &[u8]) -> TxnId {
        self.progress.decided(position);
        let txn_id = txn.txn_id;
        self.intervals.env.tenure.iter().for_each(|tenure| tenure.note_commit(&txn.client, txn_id));
        let ending =
            Ending { txn, handle, encoded, course: Course::Apply(Acked::NotYet), timer: PendingTimer::start() };
        self.intervals.committer.enqueue([ending]);
        txn_id
    }

    pub(crate) fn finished(&self) -> Option<TxnId> {
        self.intervals.env.status.now().finished
    }

    pub(crate) fn already_committed(&self) -> u64 {
        self.intervals.env.status.now().already.saturating_sub(self.report.already_committed)
    }

    pub(crate) fn flush_commits(&self) -> BoxFuture<'_, Result<(), RuntimeError>> {
        boxed(self.intervals.env.status.until_fewer_than(1))
    }

    /// How many commits are decided and not visible and acknowledged.
    pub(crate) fn unfinished(&self) -> usize {
        self.intervals.env.status.now().ending
    }

    /// As [`Self::close`], without waiting for anybody.
    pub(crate) async fn close_at_once(mut self) -> Result<(), RuntimeError> {
        self.intervals.settings.close_deadline = Duration::ZERO;
        self.close().await
    }

    pub(crate) fn close(mut self) -> BoxFuture<'static, Result<(), RuntimeError>> {
        boxed(async move { self.intervals.close().await })
    }
}

/// For [`Job`](crate::job::Job), which batches and keeps its own records. Errors are not sticky here: the job
/// follows each with `discard` or `fail`.
impl DynJobSink {
    pub(crate) fn check(&self) -> Result<(), RuntimeError> {
        self.intervals.env.status.check()
    }

    pub(crate) fn sink(&self) -> &dyn DynSink {
        &*self.intervals.sink
    }

    /// Whether any commit of the client has written to the sink.
    pub(crate) fn has_written(&self) -> bool {
        self.lineage.previous.is_some()
    }

    /// Outdates the dead letters of the last commit with output, because some of its input is read again.
    pub(crate) fn replay_last_write(&mut self) {
        self.lineage.previous.iter().for_each(|write| self.lineage.notes.replay_one(write.txn));
    }

    /// Notes the rows that the destination has before the job's first, which no reload restores. If the probe fails, it
    /// may have some.
    pub(crate) async fn note_other_rows(&mut self) {
        let services = self.sink().capabilities().services;
        if self.lineage.notes.has_other_input != Some(true) && services.has_output().await.unwrap_or(true) {
            self.lineage.notes.has_other_input = Some(true);
        }
    }

    /// Commits the action of a command, also if the position stays the same.
    pub(crate) async fn commit_action(&mut self, position: &[u8]) -> Result<(), RuntimeError> {
        self.store_position(position).await?;
        self.flush_commits().await
    }

    /// The next commit stores these.
    pub(crate) fn notes(&mut self) -> &mut super::Notes {
        &mut self.lineage.notes
    }

    /// The position in the destination's record of its last commit. Commits without output leave no record.
    pub(crate) async fn published_position(&mut self) -> Result<Option<Vec<u8>>, RuntimeError> {
        let (env, limit) = (self.intervals.env.clone(), self.limit());
        let Some(guard) = env.guard() else { return Ok(None) };
        guard.published_position(&env, limit).await
    }

    /// Removes the client's records and markers from the destination.
    pub(crate) async fn forget(&mut self) -> Result<(), RuntimeError> {
        let (env, limit) = (self.intervals.env.clone(), self.limit());
        let Some(guard) = env.guard() else { return Ok(()) };
        guard.forget(&env, limit).await
    }

    pub(crate) fn batch_records(&self) -> usize {
        self.intervals.settings.batch_records
    }

    pub(crate) fn bytes_per_record(&self) -> usize {
        usize::try_from(self.intervals.bytes_per_record).unwrap_or(usize::MAX)
    }

    /// The bytes of the open transaction, as far as the sink reports them.
    pub(crate) fn staged_bytes(&self) -> u64 {
        self.intervals.staged_bytes()
    }

    /// Whether the next commit publishes a transaction of the sink. Valid after `seal`.
    pub(crate) fn has_staged(&self) -> bool {
        self.sealed.is_some()
    }

    /// The epoch and the number of the next commit.
    pub(crate) fn next_sequence(&self) -> (u64, u64) {
        (self.intervals.owned.epoch.as_u64(), self.progress.checkpoint().as_u64())
    }

    pub(crate) fn is_full(&mut self) -> bool {
        self.intervals.is_full()
    }

    pub(crate) async fn begin(&mut self) -> Result<(), RuntimeError> {
        self.intervals.ensure_open().await
    }

    /// See [`Intervals::reserve`].
    pub(crate) async fn reserve(&mut self) -> Result<(), RuntimeError> {
        self.check()?;
        self.intervals.reserve().await
    }

    pub(crate) fn is_open(&self) -> bool {
        self.intervals.is_open()
    }

    /// `is_last`: `seal` follows.
    pub(crate) async fn stage(&mut self, records: &mut Batch, is_last: bool) -> Result<(), RuntimeError> {
        self.check()?;
        self.intervals.stage(records, is_last).await
    }

    pub(crate) async fn try_stage(
        &mut self,
        records: &mut Batch,
        checked: &mut usize,
        rejected: Option<&mut Rejected>,
    ) -> Result<Result<(), RuntimeError>, RuntimeError> {
        self.check()?;
        self.intervals.try_stage(records, checked, rejected).await
    }

    pub(crate) async fn seal(&mut self) -> Result<(), RuntimeError> {
        self.check()?;
        self.sealed = self.intervals.seal(Some(self.progress.checkpoint())).await?;
        Ok(())
    }

    pub(crate) async fn discard(&mut self) -> Result<(), RuntimeError> {
        self.sealed = None;
        self.intervals.discard().await
    }

    /// Stops the runtime. Returns its first error, or the fencing that caused this one.
    pub(crate) async fn fail(&mut self, error: RuntimeError) -> RuntimeError {
        if let Err(first) = self.check() {
            return first;
        }
        self.intervals.leave::<()>(Err(error.clone())).await.err().unwrap_or(error)
    }

    /// The rows of a second copy make this one's look like duplicates. Returns the error that names that copy.
    pub(crate) async fn displacement(&mut self) -> Option<RuntimeError> {
        let env = &self.intervals.env;
        boxed(env.guard()?.displacement(env)).await
    }
}

/// One pass. `None` if a prepared transaction turned out to be committed, and everything must be read again.
async fn open_once(opening: &mut Opening, client: &ClientName) -> Result<Option<Raised>, RuntimeError> {
    let (client, may_create) = (client.clone(), opening.settings.first_start);
    let mut raised = vec![opening.raise(ToRaise { client, slot: Slot::new(0), may_create }).await?];
    match opening.check_and_finish(&mut raised, &[], Findings::default()).await? {
        Finished::Done => Ok(Some(raised.swap_remove(0))),
        Finished::LookAgain => Ok(None),
    }
}
