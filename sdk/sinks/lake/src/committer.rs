//! The commit protocol. Three rules prevent duplicates:
//!
//! 1. A transaction's note and receipt are read after the table is loaded.
//! 2. An append is conditional on that loaded state.
//! 3. The head gets a receipt, and loses its note, before an append replaces it.

use std::{collections::HashMap, fmt, sync::Arc, time::Duration};

use async_trait::async_trait;
use ratified_runtime::{
    ClientName, Committed, ErrorScope, SinkCommitter, SinkError, TxnContext, TxnId,
    author::{Newest, Version, lost},
};
use tokio::sync::Mutex;

use crate::{
    format::{Append, Attempt, Table},
    hooks::Step,
    settings::Target,
    staging::{Proof, Staging},
    stored::{Content, LakeHandle, Receipt},
};

const MAX_ROUNDS: u32 = 16;
const PRUNE_EVERY: u64 = 256;

/// The committer of a [`LakeSink`](crate::LakeSink).
#[derive(Clone)]
pub struct LakeCommitter {
    target: Arc<Target>,
    clients: Arc<Mutex<HashMap<ClientName, ClientState>>>,
}

#[derive(Default)]
struct ClientState {
    /// The last state whose head this committer settled.
    settled: Option<Receipt>,
    commits: u64,
}

/// A loaded table, as one client sees it.
struct View {
    table: Arc<dyn Table>,
    staging: Staging,
    state: Receipt,
}

enum Round {
    Proven,
    /// An empty transaction got its receipt.
    Recorded,
    Attempted(Attempt),
}

impl fmt::Debug for LakeCommitter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LakeCommitter").field("table", &self.target.format.place()).finish_non_exhaustive()
    }
}

impl LakeCommitter {
    pub(crate) fn new(target: Target) -> Self {
        Self { target: Arc::new(target), clients: Arc::default() }
    }

    async fn view(&self, client: &ClientName) -> Result<View, SinkError> {
        let table = self.target.load().await?;
        let staging = Staging::new(table.storage(), &self.target.settings, client)?;
        let head = table.head(&staging.key).await?;
        let state = Receipt { version: Version, table: table.id(), table_version: table.version(), head };
        Ok(View { table, staging, state })
    }

    async fn round(
        &self,
        view: &View,
        client: &mut ClientState,
        txn: TxnId,
        handle: &LakeHandle,
    ) -> Result<Round, SinkError> {
        let View { table, staging, state } = view;
        if let Err(error) = self.check_handle(view, handle) {
            return if matches!(staging.proof(txn).await?, Some(Proof::Waived)) {
                Ok(Round::Proven)
            } else {
                Err(error)
            };
        }
        self.settle(view, client).await?;
        if state.head == Some(txn) {
            return Ok(Round::Proven);
        }
        let note = match handle.content {
            Content::Note { crc32 } => staging.note(txn, crc32).await?,
            Content::Open | Content::Empty => None,
        };
        if let Some(proof) = staging.proof(txn).await? {
            self.check_history(view, proof.into_receipt()).await?;
            return Ok(Round::Proven);
        }
        if handle.content == Content::Empty {
            staging.write_receipt(txn, state).await?;
            return Ok(Round::Recorded);
        }
        let note = note.ok_or_else(|| lost(&staging.storage.display(&staging.note_path(txn))))?;
        table.check(&note.layout)?;
        staging.publish(txn, &note.files).await?;

        let (table, hooks) = (table.clone(), &self.target.settings.hooks);
        let append = Append { key: staging.key.clone(), txn_id: txn, layout: note.layout, files: note.files };
        hooks.step(Step::Copied);
        let response = hooks.intercept(Box::pin(async move { table.append(&append).await })).await;
        hooks.step(Step::Attempted);
        response.map(Round::Attempted)
    }

    /// Gives the head a receipt and deletes its staged data, whichever transaction it names.
    async fn settle(&self, view: &View, client: &mut ClientState) -> Result<(), SinkError> {
        let View { staging, state, .. } = view;
        let known = match &client.settled {
            Some(settled) => Some(settled.clone()),
            None => staging.latest_receipt().await?,
        };
        self.check_history(view, known).await?;
        if let Some(head) = state.head
            && client.settled.as_ref().is_none_or(|settled| settled.head != state.head)
        {
            if staging.proof(head).await?.is_none() {
                staging.write_receipt(head, state).await?;
                self.target.settings.hooks.step(Step::ReceiptWritten);
            }
            staging.remove(head).await?;
        }
        client.settled = Some(state.clone());
        Ok(())
    }

    fn check_handle(&self, view: &View, handle: &LakeHandle) -> Result<(), SinkError> {
        self.target.check_id(&*view.table, &handle.table)?;
        if handle.staging == view.staging.location {
            return Ok(());
        }
        Err(SinkError::unusable(format!(
            "the transaction was staged in {}, but the sink now uses {}; restore its name and staging_prefix",
            handle.staging, view.staging.location
        )))
    }

    async fn check_history(&self, view: &View, known: Option<Receipt>) -> Result<(), SinkError> {
        let Some(known) = known else { return Ok(()) };
        let of_head = match view.state.head {
            Some(head) if known.head != Some(head) => view.staging.proof(head).await?.and_then(Proof::into_receipt),
            _ => None,
        };
        match known.contradiction(&view.state, of_head.as_ref()) {
            Some(why) => Err(SinkError::unusable(format!(
                "{} has lost history: {why}. Restore its latest state. To continue without \
                 the lost rows, delete {} and restart the job; if it then reports a missing commit, create the empty \
                 file that it names",
                self.target.format.place(),
                view.staging.storage.display(&view.staging.receipts_path())
            ))),
            None => Ok(()),
        }
    }

    /// The commit is complete, so failures here are only logged.
    async fn maintain(&self, view: &View, client: &mut ClientState) {
        let settings = &self.target.settings;
        if let Err(error) = view.table.maintain().await {
            tracing::warn!(table = %self.target.format.place(), %error, "table maintenance failed and will be retried");
        }
        if client.commits.is_multiple_of(PRUNE_EVERY)
            && let Err(error) = view.staging.prune(settings.keep_receipts, settings.keep_receipts_for).await
        {
            tracing::warn!(table = %self.target.format.place(), %error, "cannot delete old receipts");
        }
        client.commits += 1;
    }
}

#[async_trait]
impl SinkCommitter for LakeCommitter {
    type Handle = LakeHandle;

    async fn commit(&self, txn: &TxnContext, handle: &LakeHandle) -> Result<Committed, SinkError> {
        let _turn = self.target.commit_lock.lock().await;
        let mut clients = self.clients.lock().await;
        let client = clients.entry(txn.client.clone()).or_default();
        let mut outcome = Committed::Already;
        let mut failure: Option<(String, SinkError)> = None;
        for round in 0..MAX_ROUNDS {
            let view = self.view(&txn.client).await?;
            let revision = view.table.revision();
            // A failure stands only if the table is unchanged: otherwise the commit may just have been completed.
            if let Some((_, error)) = failure.take_if(|(failed_at, _)| *failed_at == revision) {
                return Err(error.or_scope(ErrorScope::Sink));
            }
            match self.round(&view, client, txn.txn_id, handle).await {
                Ok(done @ (Round::Proven | Round::Recorded)) => {
                    self.maintain(&view, client).await;
                    return Ok(if matches!(done, Round::Recorded) { Committed::Now } else { outcome });
                }
                Ok(Round::Attempted(Attempt::Applied)) => outcome = Committed::Now,
                Ok(Round::Attempted(Attempt::Conflict)) => {
                    tokio::time::sleep(Duration::from_millis(rand::random_range(0..=10 << round.min(7)))).await;
                }
                Err(error) => failure = Some((revision, error)),
            }
        }
        let last = failure.map(|(_, error)| format!("; last error: {error}")).unwrap_or_default();
        Err(SinkError::indeterminate(format!(
            "{} changed during each of {MAX_ROUNDS} commit attempts; if this persists, commit less often{last}",
            self.target.format.place()
        )))
    }

    async fn abort(&self, txn: &TxnContext, _: Option<&LakeHandle>) -> Result<(), SinkError> {
        let table = self.target.load().await?;
        Staging::new(table.storage(), &self.target.settings, &txn.client)?.remove(txn.txn_id).await
    }

    async fn list_staged(&self, client: &ClientName) -> Result<Vec<TxnId>, SinkError> {
        let View { staging, state, .. } = self.view(client).await?;
        let mut unpublished = Vec::new();
        for txn in staging.staged().await? {
            if state.head != Some(txn) && staging.proof(txn).await?.is_none() {
                unpublished.push(txn);
            }
        }
        Ok(unpublished)
    }

    async fn list_visible(&self, client: &ClientName) -> Result<Option<Vec<TxnId>>, SinkError> {
        let View { staging, state, .. } = self.view(client).await?;
        let mut newest = Newest::default();
        newest.extend(staging.receipts().await?.into_iter().map(|(txn, _)| txn).chain(state.head));
        Ok(Some(newest.into_ids()))
    }

    async fn verify_committed(&self, txn: &TxnContext, handle: Option<&LakeHandle>) -> Result<(), SinkError> {
        let (staging, txn_id) = (self.view(&txn.client).await?.staging, txn.txn_id);
        let (proof, latest) = (staging.proof(txn_id).await?, staging.latest_receipt().await?);
        // Loaded after the receipts, which a concurrent commit could otherwise make look newer than the table.
        let view = self.view(&txn.client).await?;
        if let Some(handle) = handle.filter(|_| !matches!(proof, Some(Proof::Waived))) {
            self.check_handle(&view, handle)?;
        }
        self.check_history(&view, latest).await?;
        // Only a newer commit allows a receipt to be pruned.
        if proof.is_some()
            || view.state.head >= Some(txn_id)
            || staging.receipts().await?.iter().any(|(newer, _)| *newer >= txn_id)
        {
            return Ok(());
        }
        Err(SinkError::unusable(format!(
            "commit {txn_id} is missing from {}, so resuming would leave a gap. Restore the table's latest state. To \
             continue without the lost rows, create the empty file {}/{txn_id}.json",
            self.target.format.place(),
            staging.storage.display(&staging.receipts_path())
        )))
    }
}
