//! The commit path of `JobSink` and of jobs, which take their own checkpoints. One durable write decides a transaction,
//! and stores the source position with it.

use std::{sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use ratified_protocol::{ClientName, Escaped, Labels, TxnId, beginning, describe_position};

use crate::{
    boxed::boxed,
    commit::{
        claims::rivals,
        error::{Conflict, Result, RuntimeError},
        formats::{Action, EarlierDestination, Envelope, Lineage, MAX_DESTINATION_BYTES, Notes},
        metrics::PendingTimer,
        recover::{Finished, OpenReport, Recovery},
        rules::{Acked, ClientToOpen, CommitStep, MAX_RECOVERY_ATTEMPTS, Progress, RecoveryInput, RecoveryRules},
        takeover::{DynSinkBuilder, OpenContext, Opened, Repair},
        write::{Deciding, Drive, QueuedCommit, Sealed, StageOutcome, Then, Transactions, direct, staged},
    },
    connector::{
        Slot, TxnContext,
        direct::{CommittedPosition, Positions},
        erased::{Batch, DynSink, Handle, Rejected},
    },
};

/// The implementation of [`JobSink`](crate::JobSink), which documents its methods.
pub(crate) struct DynJobSink {
    pub(crate) transactions: Transactions,
    progress: Progress, // The source position of the last commit, and the number of the next checkpoint.
    report: OpenReport,
    /// The record of earlier commits that the next one will carry: the last one with output, and the job's notes.
    lineage: Lineage,
    /// A transaction that was flushed ahead of `commit`.
    sealed: Option<Sealed>,
    /// The sink stores the source position itself, so even a commit without output needs a transaction of the sink.
    pub(crate) tracks_position: bool,
}

impl DynSinkBuilder {
    /// Opens a job's client. If it may start over (`inspect/first_start.rs`), this commits an empty position that
    /// accepts the traces of earlier runs, as `seek --to start` does.
    pub(crate) fn open(mut self, client: ClientName) -> BoxFuture<'static, Result<DynJobSink>> {
        boxed(async move {
            let error = match boxed(DynJobSink::open(self.clone(), client.clone())).await {
                Err(error) => error,
                opened => return opened,
            };
            let Some(mut found) = boxed(self.only_traces(&client, &error)).await? else { return Err(error) };
            let opener = self.settings.opener.clone();
            let repair = Repair::of(&found, true, None);
            self.require_unchanged(&client, &mut found, Some(repair)).await?;
            let mut sink = boxed(DynJobSink::open(self, client)).await?;
            if let Some(opener) = opener {
                opener.note_epoch(sink.transactions.owner.epoch);
                opener.note_open();
                opener.note_claim();
            }
            // This run may write the rows of the earlier dead letters, so the `redrive` command must hold them back.
            if let Some(newest) = found.newest_trace() {
                sink.notes().replay(None, newest);
            }
            sink.commit_repair(&[]).await
        })
    }
}

impl DynJobSink {
    async fn open(builder: DynSinkBuilder, client: ClientName) -> Result<Self> {
        let context = OpenContext::connect(builder, &client).await?;
        Recovery::run(context, RecoveryRules::LastCommit, |recovery| boxed(Self::recover(recovery, client))).await
    }

    async fn recover(mut recovery: Recovery, client: ClientName) -> Result<Self> {
        let opened = open_client(&mut recovery, &client).await.map_err(|error| recovery.finisher.explain(error))?;
        let progress = Progress::resumed(opened.last_committed.as_ref())?;
        note_targets(&mut recovery, &client)?;
        let earlier_destination = note_destination(&mut recovery, &client, &opened);
        let mut lineage = std::mem::take(&mut recovery.check.lineage);
        if let Some(action) = &recovery.context.settings.action {
            lineage.record(action.clone());
        }
        let drive = Drive { deciding: Deciding::FromOpen, labels: Labels::default() }; // A job needs no prepare.
        let (transactions, report) = recovery.into_transactions(opened, [], drive).await?;
        let report = OpenReport { earlier_destination, ..report };
        let tracks_position = transactions.sink.capabilities().services.tracks_position;
        let mut sink = Self { transactions, progress, report, lineage, sealed: None, tracks_position };
        sink.share_position();
        Ok(sink)
    }

    fn share_position(&mut self) {
        if self.tracks_position {
            self.transactions.committed = Some(Arc::new(CommittedPosition(self.position().map(Arc::from))));
        }
    }

    /// Returns once the transaction is decided. It is published in the background.
    pub(crate) fn commit<'a>(&'a mut self, position: &'a [u8]) -> BoxFuture<'a, Result<Option<TxnId>>> {
        boxed(async move {
            self.transactions.enter()?;
            let result = self.seal_and_commit(position).await;
            self.transactions.leave(result).await
        })
    }

    async fn seal_and_commit(&mut self, position: &[u8]) -> Result<Option<TxnId>> {
        let positions = self.tracks_position.then(|| Positions {
            previous: self.position().map(<[u8]>::to_vec),
            next: position.to_vec(),
            has_output: self.sealed.is_some() || self.is_open(),
        });
        if self.tracks_position && self.position() != Some(position) {
            self.transactions.ensure_open().await?;
        }
        let sealed = match self.sealed.take() {
            Some(sealed) => Some(sealed),
            None => self.transactions.seal(Some(self.progress.checkpoint())).await?,
        };
        match sealed {
            Some(mut sealed) => {
                sealed.txn.positions = positions.map(Arc::new);
                self.commit_output(sealed, position).await.map(Some)
            }
            // No payload means that there is no output and the position is unchanged.
            None if self.progress.payload(self.transactions.owner.slot, None, position)?.is_none() => Ok(None),
            None => self.commit_position(position).await.map(Some),
        }
    }

    async fn commit_output(&mut self, mut sealed: Sealed, position: &[u8]) -> Result<TxnId> {
        let mut envelope = Envelope::new(sealed.txn.slot, Some(sealed.encoded.clone()), Some(position.to_vec()));
        envelope.decider = self.transactions.decider.as_ref().map(|decider| decider.name.clone());
        if self.transactions.decider.as_ref().is_some_and(|decider| decider.has_commit_row) {
            self.lineage.require_commit_rows();
        }
        let payload = self.lineage.payload(envelope)?;

        match self.transactions.decider {
            Some(_) => boxed(direct::commit(&mut self.transactions, &mut sealed, &payload)).await?,
            None => staged::commit(&mut self.transactions, &sealed.txn, &payload).await?,
        }

        let Sealed { txn, handle, encoded } = sealed;
        self.lineage.wrote(txn.txn_id, &encoded);
        self.transactions.session.required_claim()?.ledger().note_decided(&txn, payload);
        Ok(self.enqueue(txn, Some(handle), encoded, position))
    }

    /// Commits a position without output. The sink does not see this transaction.
    async fn commit_position(&mut self, position: &[u8]) -> Result<TxnId> {
        let Transactions { session, settings, owner, .. } = &self.transactions;
        let payload = self.lineage.payload(Envelope::new(owner.slot, None, Some(position.to_vec())))?;
        session.status.until_fewer_than(settings.max_pending).await?;
        let txn = self.transactions.draw()?.with_checkpoint(Some(self.progress.checkpoint()));
        let Transactions { session, settings, .. } = &self.transactions;
        session.authority.commit_position(&*session.required_claim()?, settings.open_deadline, &txn, &payload).await?;
        Ok(self.enqueue(txn, None, Vec::new(), position))
    }

    /// Hands a decided transaction to the background task, which calls [`staged::publish`].
    fn enqueue(&mut self, txn: TxnContext, handle: Option<Handle>, encoded: Vec<u8>, position: &[u8]) -> TxnId {
        self.progress.record_commit(position);
        self.share_position();
        let txn_id = txn.txn_id;
        let step = CommitStep::Apply(Acked::NotYet); // It is decided, so it remains to publish and acknowledge it.
        self.transactions.queue.enqueue([QueuedCommit { txn, handle, encoded, step, timer: PendingTimer::start() }]);
        txn_id
    }

    pub(crate) fn report(&self) -> &OpenReport {
        &self.report
    }

    pub(crate) fn position(&self) -> Option<&[u8]> {
        self.progress.position()
    }

    pub(crate) fn finished(&self) -> Option<TxnId> {
        self.transactions.session.status.now().finished // The commit that the background task has finished last.
    }

    pub(crate) fn already_committed(&self) -> u64 {
        self.transactions.session.status.now().already.saturating_sub(self.report.already_committed)
    }

    pub(crate) fn flush_commits(&self) -> BoxFuture<'_, Result<()>> {
        boxed(self.transactions.session.status.until_all_published())
    }

    pub(crate) fn unfinished(&self) -> usize {
        self.transactions.session.status.now().queued
    }

    pub(crate) async fn close_at_once(mut self) -> Result<()> {
        self.transactions.settings.close_deadline = Duration::ZERO;
        self.close().await
    }

    pub(crate) fn close(mut self) -> BoxFuture<'static, Result<()>> {
        boxed(async move { self.transactions.close().await })
    }
}

/// For [`Job`](crate::job::Job), which batches and keeps its own records. Errors are not sticky here: the job
/// follows each with `discard` or `fail`.
impl DynJobSink {
    pub(crate) fn check(&self) -> Result<()> {
        self.transactions.session.status.check()
    }

    pub(crate) fn sink(&self) -> &dyn DynSink {
        &*self.transactions.sink
    }

    /// Whether any commit of the client has written to the sink.
    pub(crate) fn has_written(&self) -> bool {
        self.lineage.previous.is_some()
    }

    /// Outdates the dead letters of the last commit with output, because some of its input is read again.
    pub(crate) fn replay_last_write(&mut self) {
        if let Some(write) = &self.lineage.previous {
            self.lineage.notes.replay_one(write.txn);
        }
    }

    /// Notes whether the destination has rows from before the job, which no reload restores. A failed probe means yes.
    pub(crate) async fn note_other_rows(&mut self) {
        let services = self.sink().capabilities().services;
        if self.lineage.notes.has_other_input != Some(true) && services.has_output().await.unwrap_or(true) {
            self.lineage.notes.has_other_input = Some(true);
        }
    }

    /// Commits the action of a command, also if the position stays the same.
    pub(crate) async fn commit_action(&mut self, position: &[u8]) -> Result<()> {
        self.commit_position(position).await?;
        self.flush_commits().await
    }

    /// Commits the position from which a repair continues. Closes the sink if that fails.
    pub(crate) async fn commit_repair(mut self, position: &[u8]) -> Result<Self> {
        if let Err(error) = self.commit_action(position).await {
            let _ = self.close().await;
            return Err(error);
        }
        Ok(self)
    }

    /// The next commit stores these.
    pub(crate) fn notes(&mut self) -> &mut Notes {
        &mut self.lineage.notes
    }

    /// The position in the destination's record of its last commit. Commits without output leave no record.
    pub(crate) async fn published_position(&mut self) -> Result<Option<Vec<u8>>> {
        let Transactions { session, settings, .. } = &self.transactions;
        let claim = session.required_claim()?;
        let Some(txn) = claim.ledger().published_txn() else { return Ok(None) };
        let record = claim.destination.retry_claims(settings.open_limit(), || claim.records.commit(txn)).await?;
        Ok(record.and_then(|record| Envelope::from_payload(&record.payload).ok()?.position))
    }

    pub(crate) async fn forget(&mut self) -> Result<()> {
        let Transactions { session, settings, .. } = &self.transactions;
        let claim = session.required_claim()?;
        session.destination.retry_claims(settings.open_limit(), || claim.forget_commits()).await
    }

    pub(crate) fn batch_records(&self) -> usize {
        self.transactions.settings.batch_records
    }

    pub(crate) fn bytes_per_record(&self) -> usize {
        usize::try_from(self.transactions.bytes_per_record).unwrap_or(usize::MAX)
    }

    pub(crate) fn staged_bytes(&self) -> u64 {
        self.transactions.staged_bytes()
    }

    pub(crate) const fn time_writing(&self) -> Duration {
        self.transactions.time_writing
    }

    pub(crate) const fn reset_time_writing(&mut self) {
        self.transactions.time_writing = Duration::ZERO;
    }

    /// Whether the next commit publishes a transaction of the sink. Valid after `seal`.
    pub(crate) fn has_staged(&self) -> bool {
        self.sealed.is_some()
    }

    /// The epoch and the number of the next commit.
    pub(crate) fn next_sequence(&self) -> (u64, u64) {
        (self.transactions.owner.epoch.as_u64(), self.progress.checkpoint().as_u64())
    }

    pub(crate) fn is_full(&mut self) -> bool {
        self.transactions.is_full()
    }

    pub(crate) async fn begin(&mut self) -> Result<()> {
        self.transactions.ensure_open().await
    }

    pub(crate) async fn reserve(&mut self) -> Result<()> {
        self.check()?;
        self.transactions.reserve().await // Begins the next direct transaction at the authority only.
    }

    pub(crate) fn is_open(&self) -> bool {
        self.transactions.is_open()
    }

    pub(crate) fn is_direct(&self) -> bool {
        self.transactions.decider.is_some()
    }

    pub(crate) async fn stage(&mut self, records: &mut Batch, then: Then) -> Result<()> {
        self.check()?;
        self.transactions.stage(records, then).await
    }

    pub(crate) async fn try_stage(
        &mut self,
        records: &mut Batch,
        checked: &mut usize,
        rejected: Option<&mut Rejected>,
    ) -> Result<StageOutcome> {
        self.check()?;
        self.transactions.try_stage(records, checked, rejected).await
    }

    pub(crate) async fn seal(&mut self) -> Result<()> {
        self.check()?;
        self.sealed = self.transactions.seal(Some(self.progress.checkpoint())).await?;
        Ok(())
    }

    pub(crate) async fn discard(&mut self) -> Result<()> {
        self.sealed = None;
        self.transactions.discard().await
    }

    /// Stops the runtime. Returns its first error, or the fencing that caused this one.
    pub(crate) async fn fail(&mut self, error: RuntimeError) -> RuntimeError {
        if let Err(first) = self.check() {
            return first;
        }
        self.transactions.leave::<()>(Err(error.clone())).await.err().unwrap_or(error)
    }

    /// The error that names a second copy of the job, if there is one. Its rows make this copy's look like duplicates.
    pub(crate) async fn displacement(&mut self) -> Option<RuntimeError> {
        boxed(rivals::displacement(&*self.transactions.session.claim()?)).await
    }
}

/// Fails if a coordinator's position belongs to other tables, unless a command has checked that.
fn note_targets(recovery: &mut Recovery, client: &ClientName) -> Result<()> {
    let OpenContext { destination, authority, settings, .. } = &recovery.context;
    let lineage = &mut recovery.check.lineage;
    if !settings.is_origin_checked()
        && let Some(fact) = destination.new_targets(lineage)
    {
        return Err(Conflict::NewTargets.error(client, fact));
    }
    let has_coordinator = authority.coordinator().is_some();
    lineage.note_targets(if has_coordinator { &destination.targets } else { &[] });
    Ok(())
}

/// Notes the destination for the next commits. Returns that of the last commit, if it was another.
fn note_destination(recovery: &mut Recovery, client: &ClientName, opened: &Opened) -> Option<EarlierDestination> {
    let lineage = &mut recovery.check.lineage;
    let current = recovery.context.sink.capabilities().described().join(", ");
    let current = beginning(&current, MAX_DESTINATION_BYTES).to_owned();
    let earlier = std::mem::replace(&mut lineage.destination, current.clone());
    let has_changed = !earlier.is_empty() && !current.is_empty() && earlier != current;
    if !has_changed || lineage.previous.is_none() {
        return None;
    }
    let payload = opened.last_committed.as_ref().and_then(|last| last.payload.as_ref());
    let position = payload.and_then(|payload| describe_position(payload.as_bytes())).unwrap_or_default();
    let effect = format!("the output up to {position} is in {earlier}; later output goes to {current}");
    tracing::warn!(%client, "the destination has changed: {}", Escaped(&effect));
    lineage.record(Action::now(recovery.context.destination.owner.to_string(), &effect, ""));
    Some(EarlierDestination { destination: earlier, position })
}

/// Opens and recovers the client, again if a prepared transaction turns out to be committed and moves the position.
async fn open_client(recovery: &mut Recovery, client: &ClientName) -> Result<Opened> {
    for _ in 0..MAX_RECOVERY_ATTEMPTS {
        let may_create = recovery.context.settings.first_start;
        let mut opened =
            recovery.open_client(ClientToOpen { client: client.clone(), slot: Slot::new(0), may_create }).await?;
        if recovery.recover(std::slice::from_mut(&mut opened), &[], RecoveryInput::default()).await? == Finished::Done {
            return Ok(opened);
        }
    }
    Err(RuntimeError::Contended { client: client.clone() })
}
