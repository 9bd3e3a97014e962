//! Finishes the transactions of earlier owners, as [`plan`](crate::commit::rules::plan) says. The steps `Commit` and
//! `Abort` first decide the transaction. `Apply` and `Remove` only publish or discard one that is decided. A *repair*
//! is an operator's command that resolves a difference from the destination.

use std::collections::{BTreeMap, BTreeSet};

use ratified_protocol::{ClientName, Outcome, Txn, TxnId};

use super::{leftovers::Leftovers, replay};
use crate::{
    boxed::boxed,
    commit::{
        error::{Result, RuntimeError},
        formats::{EarlierDestination, Envelope, SnapshotElement, required_handle},
        metrics,
        policy::{Lost, LostPolicy},
        rules::{CommitStep, RecoveryRules, RecoveryStep, TxnRef, skippable_loss},
        takeover::{OpenContext, Opened},
    },
    connector::{Committed, TxnContext},
    error::{ApiError, SinkError},
};

/// The recovery that `open` performed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct OpenReport {
    /// The clients this worker took over, its own first.
    pub clients: Vec<ClientName>,
    /// Transactions committed, whether now or before.
    pub committed: u64,
    /// How many of them the sink had committed before.
    pub already_committed: u64,
    /// Transactions whose staged data was removed.
    pub aborted: u64,
    /// Prepared transactions that another worker's snapshots must name.
    pub left_alone: Vec<(ClientName, TxnId)>,
    /// Lost transactions that were skipped by policy.
    pub skipped: Vec<(ClientName, TxnId, Lost)>,
    /// Ids of the pending store that the coordinator does not know (any longer), and commits that a command gave up.
    pub dropped: Vec<(ClientName, TxnId)>,
    /// Staged data that matches no known transaction. It is left in place.
    pub unaccounted: Vec<(ClientName, TxnId)>,
    /// Set if a job's last commit went to another destination.
    pub earlier_destination: Option<EarlierDestination>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Finished {
    Done,
    /// A prepared transaction turned out to be committed, so the clients must be opened and read again.
    ReadAgain,
}

/// The input of the plan's steps. `named` has the transactions in an engine's restored snapshots.
pub(super) struct Unfinished<'a> {
    pub(super) context: &'a OpenContext,
    pub(super) rules: &'a RecoveryRules,
    pub(super) clients: &'a [Opened],
    pub(super) named: &'a [SnapshotElement],
    pub(super) last_committed: BTreeMap<ClientName, TxnId>,
}

fn listed<'a>(clients: &'a [Opened], (id, client): &TxnRef) -> Option<(&'a Opened, &'a Txn)> {
    let opened = clients.iter().find(|opened| opened.owner.client == *client)?;
    Some((opened, opened.unfinished.iter().find(|txn| txn.txn_id == *id)?))
}

fn in_snapshot<'a>(named: &'a [SnapshotElement], (id, client): &TxnRef) -> Option<&'a SnapshotElement> {
    named.iter().find(|element| element.txn_id == *id && element.client == *client)
}

fn context_of(clients: &[Opened], named: &[SnapshotElement], key: &TxnRef) -> Result<TxnContext> {
    let (id, client) = key;
    if let Some(element) = in_snapshot(named, key) {
        // The transaction of another worker's client keeps the epoch that it was begun with.
        let epoch = clients.iter().find(|opened| opened.owner.client == *client).map(|opened| opened.owner.epoch);
        let txn = TxnContext::new(client.clone(), *id, epoch.unwrap_or(element.epoch));
        return Ok(txn.with_slot(element.slot).with_checkpoint(Some(element.checkpoint)));
    }
    match listed(clients, key) {
        Some((opened, txn)) => Ok(opened.owner.context(*id).with_checkpoint(txn.checkpoint_id)),
        None => Err(RuntimeError::TxnNotFound { client: client.clone(), txn_id: *id }),
    }
}

#[derive(Default)]
pub(crate) struct Finisher {
    pub(crate) on_lost: BTreeMap<Lost, LostPolicy>,
    pub(crate) report: OpenReport,
    /// The prepared transactions that the snapshots of other workers may name.
    pub(crate) left_alone: Vec<TxnContext>,
    /// The decided transactions that are not finished yet.
    remaining: BTreeSet<(ClientName, TxnId)>,
}

impl Finisher {
    /// Carries out the plan, and then cleans up what only the pending store or the sink remembers.
    pub(super) async fn finish(&mut self, all: &Unfinished<'_>, steps: &[RecoveryStep]) -> Result<Finished> {
        let clients = all.clients.iter().map(|opened| opened.owner.client.clone()).collect();
        self.report = OpenReport { clients, ..OpenReport::default() };
        self.left_alone.clear();
        let decided = steps.iter().filter(|step| !matches!(step, RecoveryStep::Abort(_) | RecoveryStep::LeaveAlone(_)));
        self.remaining = decided.map(|step| reported(key_of(step))).collect();
        for step in steps {
            if self.carry_out(all, step).await? == Finished::ReadAgain {
                return Ok(Finished::ReadAgain);
            }
        }
        for opened in all.clients {
            Leftovers { context: all.context, opened, report: &mut self.report }.clean_up(all.named).await?;
        }
        Ok(Finished::Done)
    }

    /// Adds the remaining transactions to an error that is due to the deadline.
    pub(crate) fn explain(&self, error: RuntimeError) -> RuntimeError {
        let is_late = matches!(
            error,
            RuntimeError::Coordinator(ApiError::Unavailable { .. })
                | RuntimeError::Sink { error: SinkError::Retry { .. }, .. }
        );
        if !is_late || self.remaining.is_empty() {
            return error;
        }
        RuntimeError::OpenIncomplete { left: self.remaining.iter().cloned().collect(), cause: Box::new(error) }
    }

    async fn carry_out(&mut self, all: &Unfinished<'_>, step: &RecoveryStep) -> Result<Finished> {
        let key = key_of(step);
        let txn = context_of(all.clients, all.named, key)?;
        match step {
            RecoveryStep::Commit(_) | RecoveryStep::Apply(_) => self.commit(all, step, &txn).await?,
            RecoveryStep::Remove(_) => self.apply_abort(all, key, &txn).await?,
            RecoveryStep::Abort(_) => {
                self.remaining.insert(reported(key));
                if all.context.authority.abort(all.context.limit, &txn).await? == Outcome::Committed {
                    return Ok(Finished::ReadAgain);
                }
                self.apply_abort(all, key, &txn).await?;
            }
            RecoveryStep::LeaveAlone(_) => {
                self.report.left_alone.push(reported(key));
                self.left_alone.push(txn);
            }
        }
        self.remaining.remove(&reported(key));
        Ok(Finished::Done)
    }

    async fn commit(&mut self, all: &Unfinished<'_>, step: &RecoveryStep, txn: &TxnContext) -> Result<()> {
        let OpenContext { authority, settings, limit, .. } = all.context;
        let key = key_of(step);
        let listed = listed(all.clients, key).map(|(_, txn)| txn);
        let decided = match (step, listed) {
            (RecoveryStep::Apply(_), Some(listed)) => listed.clone(),
            _ => match authority.commit_prepared(*limit, &txn.client, txn.txn_id, None).await {
                Ok(decided) => decided,
                Err(error) => return self.skip_lost(all, txn, error).await,
            },
        };
        let encoded = match in_snapshot(all.named, key) {
            Some(element) => element.handle.clone(),
            None => {
                let listed = listed.and_then(|listed| listed.payload.clone());
                let payload = all.context.payload(&txn.client, txn.txn_id, listed).await?;
                required_handle(txn, payload.as_ref())?
            }
        };
        if !all.context.repair().is_some_and(|repair| repair.discards(txn.txn_id)) {
            let accepts_loss = settings.repair.is_some() || settings.accepted_losses.covers(txn.txn_id);
            match self.apply_commit(all, txn, &encoded, &decided).await {
                Err(error) if error.is_loss() && accepts_loss => {}
                applied => return applied,
            }
        }
        // A repair discards this commit, or its loss is accepted. It ends without its output.
        all.context.try_remove_staged(txn).await?;
        authority.ack(*limit, txn, Outcome::Committed).await?;
        self.report.dropped.push(reported(key));
        Ok(())
    }

    async fn apply_commit(
        &mut self,
        all: &Unfinished<'_>,
        txn: &TxnContext,
        encoded: &[u8],
        decided: &Txn,
    ) -> Result<()> {
        let OpenContext { session, destination, authority, limit, .. } = all.context;
        let handle = destination.decode_handle(encoded)?;
        let needs_ack = CommitStep::after_decision(&decided.state).after_apply() == CommitStep::Acknowledge;
        // A job (`LastCommit`) publishes under its own claim. An engine's worker may be finishing another's client.
        let how = if matches!(all.rules, RecoveryRules::LastCommit) {
            session.publish(*limit, txn, &handle).await?
        } else {
            // There is none if another worker has finished the transaction meanwhile.
            let listed = decided.payload.clone();
            let payload = if needs_ack { all.context.payload(&txn.client, txn.txn_id, listed).await? } else { None };
            boxed(replay(session, *limit, txn, &handle, payload)).await?
        };
        if needs_ack {
            authority.ack(*limit, txn, Outcome::Committed).await?;
        }
        self.report.committed += 1;
        self.report.already_committed += u64::from(how == Committed::Already);
        Ok(())
    }

    /// Continues without a lost transaction, if the program allows that.
    async fn skip_lost(&mut self, all: &Unfinished<'_>, txn: &TxnContext, error: RuntimeError) -> Result<()> {
        let OpenContext { destination, settings, limit, .. } = all.context;
        let last = all.last_committed.get(&txn.client).copied();
        let accepted = Lost::from_error(&error).filter(|_| settings.accepted_losses.named.contains(&txn.txn_id));
        let Some(lost) = accepted.or_else(|| skippable_loss(all.rules, &self.on_lost, &error, txn.txn_id, last)) else {
            return Err(error);
        };
        tracing::warn!(client = %txn.client, txn_id = %txn.txn_id, %error, "skipped a lost transaction as configured");
        metrics::skipped();
        if matches!(error, RuntimeError::TxnAborted { .. }) {
            destination.remove_staged(*limit, txn, None).await?;
        }
        self.report.skipped.push((txn.client.clone(), txn.txn_id, lost));
        Ok(())
    }

    /// Removes the staged data of an aborted transaction, and acknowledges that.
    async fn apply_abort(&mut self, all: &Unfinished<'_>, key: &TxnRef, txn: &TxnContext) -> Result<()> {
        let OpenContext { destination, authority, limit, .. } = all.context;
        let listed = listed(all.clients, key);
        if all.context.repair().is_some() {
            // A repair may adopt a direct commit that the coordinator has aborted.
            if !all.context.is_adopted(txn.txn_id) {
                all.context.try_remove_staged(txn).await?;
            }
        } else {
            let payload = listed.and_then(|(_, txn)| txn.payload.as_ref());
            let handle = payload.map(Envelope::from_payload).transpose()?.and_then(|envelope| envelope.handle);
            let handle = handle.map(|handle| destination.decode_handle(&handle)).transpose()?;
            destination.remove_staged(*limit, txn, handle.as_ref()).await?;
        }
        authority.ack(*limit, txn, Outcome::Aborted).await?;
        if let Some((opened, _)) = listed {
            opened.owner.pending.remove(txn.txn_id).await?;
        }
        self.report.aborted += 1;
        Ok(())
    }
}

fn key_of(step: &RecoveryStep) -> &TxnRef {
    match step {
        RecoveryStep::Commit(key)
        | RecoveryStep::Apply(key)
        | RecoveryStep::Remove(key)
        | RecoveryStep::Abort(key)
        | RecoveryStep::LeaveAlone(key) => key,
    }
}

fn reported((id, client): &TxnRef) -> (ClientName, TxnId) {
    (client.clone(), *id)
}

#[cfg(test)]
mod tests {
    use ratified_protocol::{CheckpointId, Epoch, StoreId};

    use super::*;
    use crate::{
        commit::settle::Owner,
        connector::Slot,
        pending::{MemoryStore, PendingStore},
    };

    fn element(client: &str, last: u8) -> SnapshotElement {
        SnapshotElement {
            store: StoreId::new(uuid::Uuid::from_bytes([9; 16]), 1).into(),
            client: client.parse().unwrap(),
            slot: Slot::new(0),
            txn_id: TxnId::from_bytes([0, 0, 0, 0, 0, 0, 0x70, 0, 0x80, 0, 0, 0, 0, 0, 0, last]).unwrap(),
            epoch: Epoch::new(7),
            checkpoint: CheckpointId::new(1),
            handle: Vec::new(),
        }
    }

    /// Fencing in the sink goes by the epoch: with an older one an owner would be fenced by its own `open`.
    #[tokio::test]
    async fn a_transaction_in_a_snapshot_is_committed_with_the_raised_epoch_of_its_client() {
        let client: ClientName = "job.0".parse().unwrap();
        let pending = MemoryStore::new().open(&client).await.unwrap();
        let owner = Owner { client, slot: Slot::new(0), epoch: Epoch::new(9), pending };
        let clients = [Opened {
            owner,
            unfinished: Vec::new(),
            last_committed: None,
            newest: None,
            floors: Vec::new(),
            abandoned: Vec::new(),
        }];
        let named = [element("job.1", 1), element("job.0", 2)];
        let epoch_of =
            |e: &SnapshotElement| context_of(&clients, &named, &(e.txn_id, e.client.clone())).unwrap().epoch.as_u64();
        assert_eq!(named.each_ref().map(epoch_of), [7, 9]);
    }
}
