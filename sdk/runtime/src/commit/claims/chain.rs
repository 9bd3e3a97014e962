//! Publishes each commit only on top of its *predecessor*, the previous commit with output, so that a restored
//! destination cannot get a gap. The numbered steps are those under "No gap" in `mod.rs`.
//!
//! A writer calls `confirm` before a decision, and `publish` after it. A `Write` identifies a commit with output. Its
//! `Evidence` in the records is `Published` (a `done` record), `Started` (only a `commit` record) or `Missing`. The
//! claim's *ledger* is this owner's memory of its `published` commit, and of the `decided` ones that are still to be
//! published.

use std::time::Duration;

use ratified_protocol::{Escaped, Payload, TxnId};
use tokio::time::{Instant, timeout_at};

use super::{RecordStore, WriterClaim, catch_up};
use crate::{
    backoff::RetryLimit,
    boxed::boxed,
    commit::{
        destination::Destination,
        error::{Loss, Result, RuntimeError},
        formats::{CommitValue, Envelope, Evidence, Lineage, Records, Write},
    },
    connector::{CommitOrder, Committed, Key, TxnContext, erased::Handle},
    error::{Cause, CauseExt as _, SinkError},
};

/// How often an idle job checks its destination.
pub(crate) const WATCH_PERIOD: Duration = Duration::from_secs(30);

pub(crate) struct Chain<'a> {
    destination: &'a Destination,
    claim: &'a WriterClaim,
    records: &'a RecordStore,
    limit: RetryLimit,
}

impl<'a> Chain<'a> {
    pub(crate) fn new(claim: &'a WriterClaim, limit: RetryLimit) -> Self {
        Self { destination: &claim.destination, claim, records: &claim.records, limit }
    }

    /// Confirms that this process is the only writer, and that the destination has the last published commit. Call it
    /// between staging a transaction and deciding it, so that nothing is decided that was staged in a replaced table.
    pub(crate) async fn confirm(&self) -> Result<()> {
        let attempt = || async {
            loop {
                let before = self.claim.ledger().published_txn();
                match self.check().await {
                    // The background task has replaced the records during the check.
                    Err(error) if error.is_loss() && self.claim.ledger().published_txn() != before => {}
                    checked => return checked.map(|lists| self.claim.ledger().checked_listing = Some(lists)),
                }
            }
        };
        self.destination.retry_claims(self.limit, attempt).await
    }

    /// Publishes a decided transaction. Two shortcuts leave the checks to the sink. After an error, all steps run.
    pub(crate) async fn publish(&self, txn: &TxnContext, handle: &Handle) -> Result<Committed> {
        // Shortcut 1: a direct commit has checked and replaced the records in its own transaction.
        let is_recorded = self.claim.ledger().recorded_by_sink.contains(&txn.txn_id);
        if is_recorded && self.destination.committer.commit(txn, handle).await.is_ok() {
            self.set_predecessor(txn)?;
            return Ok(Committed::Now);
        }
        // Without `record`, the sink looks for the commit instead of assuming that this process has made it.
        let txn = &TxnContext { record: None, ..txn.clone() };
        // Shortcut 2: the check before the decision stands in for step 1, and the sink's `commit` for step 3.
        if let Some(lists) = self.take_reusable_listing(txn)
            && let Ok(committed) = boxed(self.publish_with_listing(txn, handle, &lists)).await
        {
            return Ok(committed);
        }
        let committed =
            self.destination.retry("sink.commit", self.limit, || self.publish_with_checks(txn, handle)).await?;
        if is_recorded {
            // The sink's own check of this commit has failed.
            self.destination.retry("sink.verify_committed", self.limit, || self.check()).await?;
        } else if self.claim.ledger().sink_checks_records {
            // The next direct commit makes its checks inside its own transaction, and will not call `verify_committed`
            // for this one.
            self.destination.retry("sink.verify_committed", self.limit, || self.verify_or_repeat(txn, handle)).await?;
        }
        // The sink only confirms a direct commit, which is no replay in the process that made it.
        Ok(if self.claim.ledger().last_direct_commit == Some(txn.txn_id) { Committed::Now } else { committed })
    }

    /// A failover just before `done` can undo a commit in one or all sinks. No record shows that, so the sinks check.
    async fn verify_or_repeat(&self, txn: &TxnContext, handle: &Handle) -> Result<()> {
        let committer = &self.destination.committer;
        let mut verified = committer.verify_committed(txn, Some(handle)).await;
        if verified.as_ref().is_err_and(SinkError::is_lost) {
            // That failover has also brought the staged data back.
            let _ = committer.commit(txn, handle).await.map_err(|error| Loss::Unpublishable.error(error))?;
            verified = committer.verify_committed(txn, Some(handle)).await;
        }
        verified.map_err(|error| Loss::OutputMissing.error(error))
    }

    /// Takes the listing from before the decision, if publishing needs no other. That requires each sink's `commit` to
    /// fail without the predecessor, and no member of a composite to lack records (`is_partial`).
    fn take_reusable_listing(&self, txn: &TxnContext) -> Option<Vec<Records>> {
        let lists = self.claim.ledger().checked_listing.take()?;
        let stores = &self.records.stores;
        let is_job = txn.commit_order == CommitOrder::Sequential;
        let sinks_check_predecessor =
            !stores.is_empty() && stores.iter().all(|claims| claims.is_checked_by_commit && !claims.is_partial);
        let is_first_attempt = lists.iter().flat_map(Records::txns).all(|listed| listed < txn.txn_id);
        (is_job && sinks_check_predecessor && is_first_attempt).then_some(lists)
    }

    async fn publish_with_listing(&self, txn: &TxnContext, handle: &Handle, lists: &[Records]) -> Result<Committed> {
        let key = Key::Commit(txn.txn_id);
        self.records.put(key, &self.claim.commit_value(self.payload_of(txn)?)).await?;
        let result = self.destination.committer.commit(txn, handle).await;
        if result.as_ref().is_err_and(SinkError::is_lost) {
            // The record would claim that the destination has the predecessor.
            self.records.delete(key).await?;
        }
        let committed = result.map_err(|error| Loss::Unpublishable.error(error))?;
        self.mark_done(txn, lists).await.map(|()| committed)
    }

    /// Steps 1 to 4.
    async fn publish_with_checks(&self, txn: &TxnContext, handle: &Handle) -> Result<Committed> {
        let id = txn.txn_id;
        let lists = self.check().await?;
        let value = self.claim.commit_value(self.payload_of(txn)?);
        self.records.put_commit(&lists, id, &value).await?;
        let was_done = !lists.is_empty() && lists.iter().all(|records| records.is_done(id));
        let committed = match self.destination.committer.commit(txn, handle).await {
            // Every store shows that this commit was published earlier, so consumers have removed the output since.
            Err(error) if error.is_lost() && was_done => Committed::Already,
            Err(error) if error.is_lost() => {
                // A successor may have pruned the commit's marker while this process was frozen.
                self.check().await?;
                return Err(Loss::Unpublishable.error(error));
            }
            result => result.map_err(|error| Loss::Unpublishable.error(error))?,
        };
        // Step 3: a proxy can hide a failover, so the predecessor's records are checked again before they are replaced.
        let lists = self.records.list().await?;
        let previous = self.claim.ledger().published.clone();
        if let Some(previous) = previous
            && self.records.evidence(&previous, &lists) != Evidence::Published
        {
            return Err(self.gap_error(&previous, &lists));
        }
        self.mark_done(txn, &lists).await.map(|()| committed)
    }

    /// Step 4: marks a published commit as done, and removes the earlier ones in this listing.
    async fn mark_done(&self, txn: &TxnContext, lists: &[Records]) -> Result<()> {
        let id = txn.txn_id;
        self.records.put(Key::Done(id), &[]).await?;
        self.set_predecessor(txn)?;
        if let Err(error) = self.claim.delete(lists, |key| key.txn().is_some_and(|txn| txn < id)).await {
            tracing::warn!(client = %self.claim.client(), %error, "cannot remove old commit records; retrying after \
                the next commit");
        }
        Ok(())
    }

    fn payload_of(&self, txn: &TxnContext) -> Result<Payload> {
        let lost = || RuntimeError::HandleLost { client: txn.client.clone(), txn_id: txn.txn_id };
        self.claim.ledger().decided.get(&txn.txn_id).cloned().ok_or_else(lost)
    }

    fn set_predecessor(&self, txn: &TxnContext) -> Result<()> {
        let write = Lineage::after(txn.txn_id, &self.payload_of(txn)?)?.previous;
        let mut ledger = self.claim.ledger();
        ledger.decided.remove(&txn.txn_id);
        ledger.recorded_by_sink.remove(&txn.txn_id);
        ledger.awaited = None;
        ledger.published = write.map(|write| Write { places: self.records.places.clone(), ..write });
        Ok(())
    }

    /// Step 1: checks the last published commit and the claim, and returns the records.
    pub(crate) async fn check(&self) -> Result<Vec<Records>> {
        catch_up(self.claim, self.limit).await?; // Only for an engine, whose commits another worker may publish.
        let mut lists = self.records.list().await?;
        let mut checked = self.check_predecessor(&lists).await;
        if checked.as_ref().is_err_and(RuntimeError::is_loss) {
            // A failover after the listing may have undone only the end of that commit, which can be repeated.
            let later = self.records.list().await?;
            if later != lists {
                checked = self.check_predecessor(&later).await;
                lists = later;
            }
        }
        let evidence = checked?;
        self.claim.hold(self.limit, &lists).await?; // Takes a missing claim back, or fails if a rival keeps it.
        if evidence == Evidence::Started {
            self.complete_predecessor().await?;
        }
        Ok(lists)
    }

    /// Fails if the destination has lost the last published commit. This changes nothing.
    pub(crate) async fn check_predecessor(&self, lists: &[Records]) -> Result<Evidence> {
        let Some(previous) = self.claim.ledger().published.clone() else { return Ok(Evidence::Published) };
        match self.records.evidence(&previous, lists) {
            Evidence::Missing => Err(self.gap_error(&previous, lists)),
            // A staged commit can be repeated by `complete_predecessor`, as long as its own predecessor is there.
            Evidence::Started if self.records.direct_record(previous.txn).await?.is_none() => {
                self.check_commit_before(previous.txn, lists).await.map(|()| Evidence::Started)
            }
            // A direct commit writes its record before the decision, and cannot be repeated.
            Evidence::Started => match self.verify(&previous, lists).await {
                Err(RuntimeError::Sink { error, .. }) => Err(Loss::DestinationBehind.error(error)),
                verified => verified.map(|()| Evidence::Started),
            },
            Evidence::Published => self.verify(&previous, lists).await.map(|()| Evidence::Published),
        }
    }

    /// Fails if the destination has the record of an unfinished commit, but has lost the commit before it.
    async fn check_commit_before(&self, txn: TxnId, lists: &[Records]) -> Result<()> {
        let Some(CommitValue { payload, .. }) = self.records.commit(txn).await? else { return Ok(()) };
        let visible = self.claim.visible().await?.unwrap_or_default();
        match lost_predecessor(&payload, lists, &visible) {
            Some(lost) if !self.destination.accepted_losses.covers(lost.txn) => Err(self.gap_error(&lost, lists)),
            _ => Ok(()),
        }
    }

    /// Repeats the last commit, for a destination that was copied in the middle of it.
    pub(crate) async fn complete_predecessor(&self) -> Result<()> {
        let Some(mut previous) = self.claim.ledger().published.clone() else { return Ok(()) };
        if previous.handle.is_empty()
            && let Some(CommitValue { payload, .. }) = self.records.commit(previous.txn).await?
        {
            previous = Lineage::after(previous.txn, &payload)?.previous.unwrap_or(previous);
        }
        let Ok(handle) = self.destination.decode_handle(previous.handle.as_bytes()) else {
            return Err(self.gap_error(&previous, &self.records.list().await?));
        };
        let txn = self.claim.context(previous.txn);
        let committed = self.destination.committer.commit(&txn, &handle).await;
        let _ = committed.map_err(|error| Loss::Unpublishable.error(error))?;
        self.verify(&previous, &[]).await?;
        // As in step 3, a proxy may have hidden a failover since the last check.
        self.check_commit_before(previous.txn, &self.records.list().await?).await?;
        self.records.put(Key::Done(previous.txn), &[]).await?;
        // The next commit follows without another `verify_committed`, and would hide a failover just before `done`.
        self.verify_or_repeat(&txn, &handle).await
    }

    /// Calls `verify_committed`. `lists` only chooses the kind of loss. An empty handle did not fit into the payload.
    pub(crate) async fn verify(&self, write: &Write, lists: &[Records]) -> Result<()> {
        let handle = self.destination.decode_handle(write.handle.as_bytes()).ok();
        let is_of_another_sink = handle.is_none() && !write.handle.is_empty();
        if is_of_another_sink {
            return Ok(());
        }
        let verified =
            self.destination.committer.verify_committed(&self.claim.context(write.txn), handle.as_ref()).await;
        // A replica under another address is a new place, but its records show how far it has come.
        let is_older = |records: &Records| records.txns().max().is_some_and(|newest| newest < write.txn);
        let loss = if lists.iter().any(is_older) { Loss::DestinationBehind } else { Loss::OutputMissing };
        verified.map_err(|error| loss.error(error))
    }

    fn gap_error(&self, write: &Write, lists: &[Records]) -> RuntimeError {
        let mut stores = self.records.stores.iter().zip(lists);
        let lacking = stores.find(|(_, records)| records.evidence(write.txn) != Evidence::Published);
        let place = lacking.map(|(claims, _)| claims.place.to_string()).unwrap_or_default();
        let newest = lacking.and_then(|(_, records)| records.txns().filter(|txn| *txn < write.txn).max());
        let loss = if newest.is_some() { Loss::DestinationBehind } else { Loss::OutputMissing };
        let happened = if newest.is_some() { "restored or has failed over" } else { "deleted, recreated or restored" };
        let found = newest.map_or("it has no earlier one either".to_owned(), |txn| format!("its last one is {txn}"));
        let txn = write.txn;
        let client = self.claim.client();
        let place = Escaped(&place);
        let fact = format!(
            "commit {txn} of {client} is missing from {place}: {found}, so it was {happened}. Resuming would leave a \
             gap"
        );
        let summary = format!("the last commit of {client} is missing from {place}, so it was {happened}");
        loss.error(SinkError::Rejected(Cause::lost(fact).with_summary(summary)))
    }

    /// Fails if the destination explains a writer's failure by another owner or a lost commit. Otherwise the claim is
    /// held afterwards, unless the destination is down.
    pub(crate) async fn diagnose(&self) -> Result<()> {
        self.destination.status.until_all_published().await?;
        match self.check().await {
            Ok(_) | Err(RuntimeError::Sink { error: SinkError::Retry { .. }, .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }
}

/// The predecessor of the commit with this payload, if the destination lacks it. A failover between a writer's check
/// and its commit can cause that, and only `done` rules it out.
pub(crate) fn lost_predecessor(payload: &Payload, lists: &[Records], visible: &[TxnId]) -> Option<Write> {
    let lineage = Lineage::of(&Envelope::from_payload(payload).ok()?).ok()?;
    let previous = lineage.previous?;
    // A predecessor that was written to another destination says nothing about this one.
    let was_elsewhere = !previous.places.iter().any(|place| lineage.places.contains(place));
    let is_present = visible.contains(&previous.txn)
        || lists.iter().any(|records| records.evidence(previous.txn) == Evidence::Published);
    (!was_elsewhere && !is_present).then_some(previous)
}

/// The check of an idle job. An outage is left for the next commit to report.
pub(crate) async fn watch(claim: &WriterClaim) -> Result<()> {
    let end = Instant::now() + WATCH_PERIOD;
    match timeout_at(end, boxed(Chain::new(claim, RetryLimit::Until(end)).check())).await {
        Ok(Err(error)) if error.is_sink_rejection() || matches!(error, RuntimeError::Fenced { .. }) => Err(error),
        _ => Ok(()),
    }
}
