//! Recovery at `open`, once the authority has granted an epoch: check the destination, fence the sink, and finish the
//! transactions of earlier owners.
//!
//! In this order, nothing is aborted before it is known that the job may continue, and no earlier owner can interfere.
//! With head records, granting the epoch has already fenced the sink.
//!
//! `open` treats the transactions of earlier owners as follows:
//!
//! * `COMMITTING` or `ABORTING`: it applies the outcome and acknowledges it.
//! * `PREPARED`, and in a snapshot: it commits the transaction.
//! * `PREPARED`, and newer than the restored checkpoint: it aborts these, newest first. If one was committed meanwhile,
//!   it validates again.
//! * Any other `PREPARED`: it applies `on_unnamed`. With several workers, this waits for the first completed
//!   checkpoint, because another worker may hold the snapshot.
//! * Staged and aborted: it removes the data.
//! * Staged and unknown to the coordinator: it keeps the data, and reports it in `OpenReport::unaccounted`. A job with
//!   claims stops if the transaction is newer than its last commit, because another copy may have decided it.

mod destination;
mod engine;
mod finish;
mod leftovers;

use std::collections::BTreeMap;

use futures_util::future::BoxFuture;
use ratified_protocol::{ClientName, TxnId};

pub use self::finish::OpenReport;
pub(crate) use self::{destination::LACKS_CLAIMS, engine::replay, finish::Finished};
use self::{
    destination::{DestinationCheck, check_after_fence, settle_direct_commits},
    engine::check_client,
    finish::{Finisher, Unfinished},
};
use crate::{
    boxed::boxed,
    commit::{
        claims::Foreign,
        error::{Result, RuntimeError},
        formats::SnapshotElement,
        rules::{
            ClientProgress, ClientToOpen, OwnedClient, RecoveryInput, RecoveryRules, RecoveryStep, check_restore,
            check_sink, plan, unfinished_states,
        },
        settle::direct_payload,
        takeover::{OpenContext, Opened},
        write::{Drive, Transactions, Writer},
    },
    ids::IdSource,
};

pub(crate) struct Recovery {
    pub(crate) context: OpenContext,
    pub(crate) rules: RecoveryRules, // Where to resume: at a job's last commit, or at an engine's checkpoint.
    /// `false` in at-least-once mode, whose commits have no records.
    pub(crate) takes_claim: bool,
    pub(crate) check: DestinationCheck,
    pub(crate) finisher: Finisher,
}

impl Recovery {
    /// Runs `recover`, and releases the claim if that fails.
    pub(crate) async fn run<T>(
        context: OpenContext,
        rules: RecoveryRules,
        recover: impl FnOnce(Self) -> BoxFuture<'static, Result<T>>,
    ) -> Result<T> {
        let session = context.session.clone();
        let check = DestinationCheck::default();
        let recovery = Self { context, rules, takes_claim: true, check, finisher: Finisher::default() };
        let result = recover(recovery).await;
        if result.is_err()
            && let Some(claim) = session.claim()
        {
            claim.release().await;
        }
        result
    }

    pub(crate) async fn open_client(&self, client: ClientToOpen) -> Result<Opened> {
        self.context.authority.open(&self.context, client).await
    }

    /// Recovers these clients. This process writes to the first. `named` has the transactions in an engine's snapshots.
    /// `ReadAgain` means that a prepared transaction turned out to be committed, so the caller must open them again.
    pub(crate) async fn recover(
        &mut self,
        clients: &mut [Opened],
        named: &[SnapshotElement],
        mut findings: RecoveryInput,
    ) -> Result<Finished> {
        check_restore(&self.rules, &findings)?; // Rejects an engine's checkpoint that is older than the output.
        self.check_unknown_data(clients, &mut findings).await?;
        let steps = plan(&self.rules, &findings)?;
        for (index, client) in clients.iter_mut().enumerate() {
            if self.fence(client, index == 0 && self.takes_claim).await? == Finished::ReadAgain {
                return Ok(Finished::ReadAgain);
            }
        }
        self.check.complete_last_commit(&self.context).await?; // The destination may have it only in part.

        let last_commit = |found: &ClientProgress| Some((found.client.clone(), found.last_committed?));
        let last_committed: BTreeMap<ClientName, TxnId> = findings.clients.iter().filter_map(last_commit).collect();
        let unfinished = Unfinished { context: &self.context, rules: &self.rules, clients, named, last_committed };
        if self.finisher.finish(&unfinished, &steps).await? == Finished::ReadAgain {
            return Ok(Finished::ReadAgain);
        }
        self.check_finished(clients, &steps).await?;
        Ok(Finished::Done)
    }

    fn is_job(&self) -> bool {
        matches!(self.rules, RecoveryRules::LastCommit)
    }

    async fn check_unknown_data(&self, clients: &mut [Opened], findings: &mut RecoveryInput) -> Result<()> {
        let settings = &self.context.settings;
        for client in &mut *clients {
            let mut listed = self.list_in_sink(client).await?;
            client.floors.extend(listed.visible.iter().flatten().chain(&listed.staged));
            settings.drop_accepted(listed.visible.iter_mut().chain([&mut listed.staged]));
            findings.owned.push(listed);
        }
        // An operator has accepted what the sink holds. The listing above is still needed to keep new ids above it.
        if settings.accept_unknown_data || settings.repair.is_some() {
            return Ok(());
        }
        match check_sink(&self.rules, findings, settings.first_start) {
            Err(RuntimeError::SinkAhead { client, visible, staged, .. }) => {
                // A successor may have committed since this process got its epoch.
                if self.is_job()
                    && let Some(own) = clients.first()
                    && let Some(error) = self.context.successor_or_outage(&client, own.owner.epoch).await
                {
                    return Err(error);
                }
                let reader = self.context.reader(&client);
                Err(self.context.unknown_data(&reader, Foreign { published: visible, staged }).await)
            }
            checked => checked,
        }
    }

    async fn list_in_sink(&self, opened: &Opened) -> Result<OwnedClient> {
        let OpenContext { destination, authority, settings, limit, .. } = &self.context;
        let mut visible = destination.list_visible(*limit, &opened.owner.client).await?;
        if self.is_job() {
            for txn in &opened.unfinished {
                // A direct commit can be visible before the authority knows that. `settle_direct_commits` checks it.
                if direct_payload(&**authority, *limit, txn).await?.is_some()
                    && let Some(visible) = &mut visible
                {
                    visible.retain(|id| *id != txn.txn_id);
                }
            }
        }
        let staged = if settings.first_start && opened.newest.is_none() {
            authority.staged_leftovers(&self.context, &opened.owner).await?
        } else {
            Vec::new()
        };
        // A direct commit that an operator aborted may be finished at the coordinator, so only commits count as known.
        let newest = if settings.commits_directly {
            opened.last_committed.as_ref().map(|last| last.txn_id)
        } else {
            opened.newest
        };
        let unfinished = unfinished_states(&opened.unfinished);
        Ok(OwnedClient { client: opened.owner.client.clone(), unfinished, newest, visible, staged })
    }

    /// Fences earlier owners in the sink, and settles their direct commits. A worker claims only its own client.
    async fn fence(&mut self, opened: &mut Opened, is_claimed: bool) -> Result<Finished> {
        let context = &self.context;
        if is_claimed {
            boxed(self.check.check_and_claim(context, &self.rules, opened)).await?;
        }
        context.authority.fence_sink(context, &opened.owner).await?;
        if is_claimed {
            boxed(check_after_fence(context)).await?; // A direct commit may have landed before the fence.
        }
        if self.is_job() { boxed(settle_direct_commits(context, opened)).await } else { Ok(Finished::Done) }
    }

    /// Checks that the destination has each client's last commit, now that recovery has published it.
    async fn check_finished(&mut self, clients: &[Opened], steps: &[RecoveryStep]) -> Result<()> {
        if self.is_job() {
            return boxed(self.check.check_finished_commits(&self.context)).await;
        }
        for opened in clients {
            let lineage = &mut self.check.lineage;
            boxed(check_client(&self.context, &self.rules, opened, steps, lineage)).await?;
        }
        Ok(())
    }

    /// Starts writing. New ids are also greater than `floors`.
    pub(crate) async fn into_transactions(
        self,
        opened: Opened,
        floors: impl IntoIterator<Item = TxnId>,
        drive: Drive,
    ) -> Result<(Transactions, OpenReport)> {
        let OpenContext { session, settings, sink, limit, .. } = self.context;
        let writing = settings.for_writing();
        // `action` is set for an operator's command. Most write no output, and must work while a table is missing.
        let writer = match settings.action {
            Some(_) => None,
            None => Some(Writer::create(&session.destination, &*sink, &writing, limit).await?),
        };
        let ids = IdSource::above(opened.floors.into_iter().chain(floors).chain(settings.accepted_losses.through));
        Ok((Transactions::new(session, opened.owner, writing, drive, sink, writer, ids), self.finisher.report))
    }
}
