//! Cleans up what only the pending store or the sink remembers. Both are hints, so the authority gives each outcome.

use std::collections::BTreeSet;

use ratified_protocol::{MaybeKnown, Outcome, Txn, TxnId, TxnState};

use super::OpenReport;
use crate::{
    commit::{
        error::{Result, RuntimeError},
        formats::SnapshotElement,
        metrics,
        rules::{StagedDataAction, staged_data_action},
        takeover::{OpenContext, Opened},
    },
    connector::erased::Handle,
    error::SinkError,
    redact::escaped,
};

pub(super) struct Leftovers<'a> {
    pub(super) context: &'a OpenContext,
    pub(super) opened: &'a Opened,
    pub(super) report: &'a mut OpenReport,
}

impl Leftovers<'_> {
    /// `named` are the transactions in restored snapshots. `abandoned` ones are staged, but known never to commit. A
    /// repair *adopts* the destination's commit that the job continues from, and all earlier ones.
    pub(super) async fn clean_up(&mut self, named: &[SnapshotElement]) -> Result<()> {
        self.settle_pending(named).await?;
        self.clean_up_after_repair().await?;
        for id in self.opened.abandoned.iter().filter(|id| !self.context.is_adopted(**id)) {
            self.context.try_remove_staged(&self.opened.owner.context(*id)).await?;
        }
        self.clean_up_staged().await
    }

    async fn settle_pending(&mut self, named: &[SnapshotElement]) -> Result<()> {
        let owner = &self.opened.owner;
        let is_named = |id: TxnId| named.iter().any(|element| element.txn_id == id && element.client == owner.client);
        // The recovery plan has finished these by now, except for those that it left alone.
        let finished: BTreeSet<_> = self.opened.unfinished.iter().map(|txn| txn.txn_id).collect();
        let left_alone: BTreeSet<_> = self.report.left_alone.iter().cloned().collect();
        for (id, handle) in owner.pending.contents().entries {
            if left_alone.contains(&(owner.client.clone(), id)) {
                continue;
            }
            if !finished.contains(&id) && !is_named(id) {
                self.apply_outcome(id, handle).await?;
            }
            owner.pending.remove(id).await?;
        }
        Ok(())
    }

    async fn apply_outcome(&mut self, id: TxnId, handle: Option<Vec<u8>>) -> Result<()> {
        let client = &self.opened.owner.client;
        let Some(txn) = self.look_up(id).await? else {
            tracing::warn!(%client, txn_id = %id, "dropped a pending id that the coordinator does not know; this is \
                normal after a crash just before a transaction began");
            metrics::dropped();
            self.report.dropped.push((client.clone(), id));
            return Ok(());
        };
        if txn.state.outcome() == Some(Outcome::Aborted) {
            // Without a handle, the sink finds the staged data by its id.
            let handle = handle.and_then(|encoded| self.context.destination.decode_handle(&encoded).ok());
            self.apply_abort(id, &txn.state, handle.as_ref()).await?;
        }
        Ok(())
    }

    async fn apply_abort(&mut self, id: TxnId, state: &MaybeKnown<TxnState>, handle: Option<&Handle>) -> Result<()> {
        let OpenContext { destination, authority, limit, .. } = self.context;
        let txn = self.opened.owner.context(id);
        destination.remove_staged(*limit, &txn, handle).await?;
        if !state.is_terminal() {
            authority.ack(*limit, &txn, Outcome::Aborted).await?;
        }
        self.report.aborted += 1;
        Ok(())
    }

    /// Removes the staged data and the records of the transactions that a repair has not published.
    async fn clean_up_after_repair(&self) -> Result<()> {
        let OpenContext { session, destination, limit, .. } = self.context;
        let Some(claim) = session.claim() else { return Ok(()) };
        let Some(repair) = self.context.repair() else { return Ok(()) };
        for id in self.list_staged().await? {
            self.context.try_remove_staged(&self.opened.owner.context(id)).await?;
        }
        let Some(adopted) = &repair.adopts else { return Ok(()) };
        let remove = || async {
            let lists = claim.records.list().await?;
            claim.delete(&lists, |key| key.txn() > Some(adopted.write.txn)).await
        };
        destination.retry_claims(*limit, remove).await
    }

    /// Removes staged data that was aborted or written in at-least-once mode. Reports any that is unaccounted for.
    async fn clean_up_staged(&mut self) -> Result<()> {
        let owner = &self.opened.owner;
        let at_least_once = owner.pending.contents().at_least_once;
        let mut unaccounted = BTreeSet::new();
        for id in self.list_staged().await? {
            if at_least_once.contains(&id) {
                if !self.remove_at_least_once(id).await? {
                    unaccounted.insert(id);
                }
                continue;
            }
            let state = self.look_up(id).await?.map(|txn| txn.state);
            match (staged_data_action(state.as_ref()), state) {
                (StagedDataAction::Remove, Some(state)) => self.apply_abort(id, &state, None).await?,
                (StagedDataAction::Keep, _) => {} // It is prepared or committing.
                _ => {
                    unaccounted.insert(id);
                }
            }
        }
        for id in at_least_once.difference(&unaccounted) {
            owner.pending.remove(*id).await?;
        }
        if unaccounted.is_empty() {
            return Ok(());
        }
        // Another worker may have published some since they were listed.
        let still_staged: BTreeSet<_> = self.list_staged().await?.into_iter().collect();
        for id in unaccounted.intersection(&still_staged) {
            tracing::warn!(
                client = %owner.client, txn_id = %id, place = %self.context.place(),
                "found staged data unknown to both the coordinator and the pending store; it is kept because they may \
                 have been restored from a backup. Delete it manually if no job will commit it"
            );
            self.report.unaccounted.push((owner.client.clone(), *id));
        }
        Ok(())
    }

    /// Returns `false` if the sink rejects the removal. The barrier did not finish, so the records are read again.
    async fn remove_at_least_once(&mut self, id: TxnId) -> Result<bool> {
        let owner = &self.opened.owner;
        match self.context.destination.remove_staged(self.context.limit, &owner.context(id), None).await {
            Ok(()) => self.report.aborted += 1,
            Err(RuntimeError::Sink { error: SinkError::Rejected(why), .. }) => {
                tracing::warn!(client = %owner.client, txn_id = %id, why = %escaped(&why), "cannot remove data staged \
                    in at-least-once mode; it may be partly published, so check it before deleting it");
                return Ok(false);
            }
            Err(error) => return Err(error),
        }
        Ok(true)
    }

    async fn list_staged(&self) -> Result<Vec<TxnId>> {
        self.context.authority.staged_leftovers(self.context, &self.opened.owner).await
    }

    async fn look_up(&self, id: TxnId) -> Result<Option<Txn>> {
        self.context.authority.look_up(self.context.limit, &self.opened.owner.client, id).await
    }
}
