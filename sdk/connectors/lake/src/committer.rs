//! The commit protocol. Four rules prevent duplicates:
//!
//! 1. A transaction's note and receipt are read after the table is loaded.
//! 2. An append is conditional on that loaded state.
//! 3. The head gets a receipt, and loses its note, before an append replaces it.
//! 4. Files that an earlier attempt has copied are appended only if the table's history lacks their transaction.
//!
//! A commit takes these steps:
//!
//! 1. Load the table. Check its id, and that it is not older than the latest receipt.
//! 2. Settle the head, whichever transaction it names: write its receipt, then delete its note and staged files. At the
//!    first commit, and after another writer has changed a version, search for an [overwritten](crate::overwritten)
//!    commit. If the head is this transaction, return.
//! 3. Read this transaction's note, then its receipt. A receipt proves the commit. If both are missing, reject the
//!    commit.
//! 4. Check the schema, and copy the files to their final names unless a copy is younger than five minutes. The store
//!    must [confirm](crate::copies) each copy. If any copy existed, search the snapshots for this transaction. Stop if
//!    they have it although the head does not.
//! 5. Try once to add the files and set the head, conditional on the state from step 1.
//! 6. Return to step 1, whatever the response.
//!
//! The first attempt of the process that staged the files skips the reads of steps 3 and 4. It [knows](crate::memory)
//! the note, and an unchanged head shows that nobody has appended the transaction.
//!
//! The condition admits only one of any racing or late attempts. By rule 3, a committer that loads a later state finds
//! no note to append again. Deleting receipts can therefore cause a rejection, but no duplicate.
//!
//! Success is always confirmed by a new load. A Delta committer that sleeps through log cleanup can create a version
//! that no reader sees, and another writer can overwrite a version. The next round finds that the head has not moved,
//! and appends again.
//!
//! An empty transaction writes only a receipt. Opening a committer and listing write nothing. The first claim or writer
//! creates a missing table.

use std::{collections::HashMap, fmt, sync::Arc};

use async_trait::async_trait;
use ratified_runtime::{
    ClientName, Committed, ErrorScope, SinkCommitter, SinkError, TxnContext, TxnId,
    author::{Claims, Place, lost},
    spi::{ClaimsExt as _, Newest},
};
use tokio::sync::Mutex;

use crate::{
    claims::LakeClaims,
    conflicts::{MAX_ROUNDS, back_off},
    format::{Append, Attempt},
    hooks::Step,
    overwritten, pins,
    staging::{EarlierAttempt, Proof, Staging},
    stored::{ClaimCopies, Content, LakeHandle, Note, Receipt},
    target::{Target, loss},
    view::{Inspected, View},
};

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
    /// The last state that `verify_committed` accepted. It saves listing the receipts again.
    verified: Option<Receipt>,
    /// The transaction that this committer has just appended at its first attempt, and the number of its files.
    appended: Option<(TxnId, usize)>,
    /// The `Table::lineage` at the last search for overwritten commits. It changes if a version may be overwritten.
    searched: Option<u64>,
    commits: u64,
}

enum Round {
    /// The transaction is the head, or has a receipt.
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

    async fn round(
        &self,
        view: &View,
        client: &mut ClientState,
        txn: &TxnContext,
        handle: &LakeHandle,
    ) -> Result<Round, SinkError> {
        let name = &txn.client;
        let txn = txn.txn_id;
        let View { staging, state, .. } = view;
        if let Err(error) = self.check_handle(view, handle) {
            return if is_waived(view, txn).await? { Ok(Round::Proven) } else { Err(error) };
        }
        self.settle(view, name, client).await?;
        self.check_not_overwritten(view, client).await?;
        // `Some` only once: if this process staged the transaction, and no other has moved the head since.
        let own_note = self.target.memories.with(name, |memory| memory.take_unappended(txn, state.head));
        if state.head == Some(txn) {
            return Ok(Round::Proven);
        }
        if let Some(note) = own_note {
            let attempt = self.append(view, name, txn, &note, EarlierAttempt::Impossible).await?;
            client.appended = (attempt == Attempt::Applied).then_some((txn, note.files.len()));
            return Ok(Round::Attempted(attempt));
        }
        // `settle` writes the receipt before it deletes the note. Reading in the opposite order cannot miss both.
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
        self.append(view, name, txn, &note, EarlierAttempt::Possible).await.map(Round::Attempted)
    }

    /// Steps 4 and 5. `publish` copies the files, and returns `Possible` if a copy may have existed before.
    async fn append(
        &self,
        view: &View,
        client: &ClientName,
        txn: TxnId,
        note: &Note,
        earlier: EarlierAttempt,
    ) -> Result<Attempt, SinkError> {
        let View { table, staging, state } = view;
        table.check(&note.layout)?;
        self.target.prepare().await?;
        if staging.publish(&**table, txn, &note.files, earlier).await? == EarlierAttempt::Possible {
            table.check_not_appended(&staging.key, txn).await?;
        }

        let table = table.clone();
        let hooks = &self.target.settings.hooks;
        let record = pins::record_for_append(&self.target, &*table, client, txn); // A decision to store with it.
        let layout = note.layout.clone();
        let files = note.files.clone();
        let append = Append { key: staging.key.clone(), txn_id: txn, layout, files, record };
        hooks.step(Step::Copied);
        let response = hooks.intercept(Box::pin(async move { table.append(&append).await })).await;
        hooks.step(Step::Attempted);
        if matches!(response, Ok(Attempt::Applied)) {
            self.target.memories.with(client, |memory| memory.appended(state.head, txn));
        }
        response
    }

    /// Gives the head a receipt and deletes its staged data, whichever transaction it names.
    async fn settle(&self, view: &View, name: &ClientName, client: &mut ClientState) -> Result<(), SinkError> {
        let View { staging, state, .. } = view;
        // The load confirms this committer's own append, so the history and the files are known without a listing.
        if let Some((head, files)) = client.appended.take().filter(|(txn, _)| state.head == Some(*txn)) {
            let known = self.target.memories.with(name, |memory| memory.claims().cloned());
            self.write_receipt(view, head, staging.copy_claims(known).await?).await?;
            staging.remove_published(head, files).await?;
            client.settled = Some(state.clone());
            return Ok(());
        }
        let known = match &client.settled {
            Some(settled) => Some(settled.clone()),
            None => staging.latest_receipt().await?,
        };
        self.check_history(view, known).await?;
        if let Some(head) = state.head
            && client.settled.as_ref().is_none_or(|settled| settled.head != state.head)
        {
            if staging.proof(head).await?.is_none() {
                self.write_receipt(view, head, staging.copy_claims(None).await?).await?;
            }
            staging.remove(head).await?;
        }
        client.settled = Some(state.clone());
        Ok(())
    }

    async fn write_receipt(&self, view: &View, head: TxnId, claims: ClaimCopies) -> Result<(), SinkError> {
        view.staging.write_receipt(head, &Receipt { claims, ..view.state.clone() }).await?;
        self.target.settings.hooks.step(Step::ReceiptWritten);
        Ok(())
    }

    fn check_handle(&self, view: &View, handle: &LakeHandle) -> Result<(), SinkError> {
        if let Some(earlier) = self.other_table(Some(view), handle) {
            return Err(self.staged_elsewhere(earlier));
        }
        self.target.check_id(&*view.table, &handle.table)?;
        if handle.staging == view.staging.location {
            return Ok(());
        }
        Err(SinkError::unusable(format!(
            "the transaction was staged in {}, but the sink now uses {}; restore its name and staging_prefix or \
             staging_location",
            handle.staging, view.staging.location
        )))
    }

    /// The handle's table, if the program has moved to another. A new table id at the same location is a loss instead.
    fn other_table<'a>(&self, view: Option<&View>, handle: &'a LakeHandle) -> Option<&'a str> {
        let is_other = view.is_none_or(|view| view.state.table != handle.table);
        handle.place.as_deref().filter(|place| is_other && *place != self.target.format.place().to_string())
    }

    fn staged_elsewhere(&self, earlier: &str) -> SinkError {
        loss(format!(
            "an unfinished transaction was staged for {earlier}, but the sink now writes to {}; a run with the earlier \
             table finishes it",
            self.target.format.place()
        ))
    }

    async fn check_history(&self, view: &View, known: Option<Receipt>) -> Result<(), SinkError> {
        view.contradiction(known).await?.map_or(Ok(()), |why| Err(self.lost_history(&why)))
    }

    /// This is not reported as a loss, because the remedy for a loss resumes after the head, which is intact.
    async fn check_not_overwritten(&self, view: &View, client: &mut ClientState) -> Result<(), SinkError> {
        let View { table, staging, .. } = view;
        if client.searched == Some(table.lineage()) {
            return Ok(());
        }
        if let Some(txn) = overwritten::find(view).await? {
            return Err(SinkError::unusable(format!(
                "another writer has overwritten commit {txn} in the log of {}, and later commits follow it. Make that \
                 writer use conditional writes. The missing rows are in the table's files named {}*; append them with \
                 another tool before vacuum deletes them. Then empty the file {} and restart the job",
                self.target.format.place(),
                staging.file_stem(txn),
                staging.storage.display(&staging.receipt_path(txn))
            )));
        }
        client.searched = Some(table.lineage());
        Ok(())
    }

    fn lost_history(&self, why: &str) -> SinkError {
        loss(format!("{} has lost history: {why}", self.target.format.place()))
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
        // Only saves conflicts among this sink's commits. Safety comes from the conditional append.
        let _turn = self.target.commit_lock.lock().await;
        let mut clients = self.clients.lock().await;
        let client = clients.entry(txn.client.clone()).or_default();
        let mut outcome = Committed::Already;
        let mut failure: Option<(String, SinkError)> = None;
        for round in 0..MAX_ROUNDS {
            let Some(view) = View::find(&self.target, &txn.client).await? else {
                let earlier = self.other_table(None, handle);
                return Err(earlier.map_or_else(|| self.target.missing(), |earlier| self.staged_elsewhere(earlier)));
            };
            let revision = view.table.revision();
            // An earlier round's error stands only if the table is unchanged. Otherwise the commit may have succeeded.
            if let Some((_, error)) = failure.take_if(|(failed_at, _)| *failed_at == revision) {
                return Err(error.or_scope(ErrorScope::Sink));
            }
            match self.round(&view, client, txn, handle).await {
                Ok(done @ (Round::Proven | Round::Recorded)) => {
                    self.maintain(&view, client).await;
                    return Ok(if matches!(done, Round::Recorded) { Committed::Now } else { outcome });
                }
                Ok(Round::Attempted(Attempt::Applied)) => outcome = Committed::Now,
                Ok(Round::Attempted(Attempt::Conflict)) => back_off(round).await,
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
        self.target.memories.with(&txn.client, |memory| memory.take_unappended(txn.txn_id, None));
        let Some(table) = self.target.find().await? else { return Ok(()) };
        Staging::new(table.storage(), &self.target.settings, &txn.client)?.remove(txn.txn_id).await
    }

    async fn list_staged(&self, client: &ClientName) -> Result<Vec<TxnId>, SinkError> {
        let Some(table) = self.target.recent().await? else { return Ok(Vec::new()) };
        if Staging::new(table.storage(), &self.target.settings, client)?.staged().await?.is_empty() {
            return Ok(Vec::new());
        }
        // The listing above only saves this load. The head is committed, although it may not have its receipt yet.
        let Some(View { staging, state, .. }) = View::find(&self.target, client).await? else { return Ok(Vec::new()) };
        let mut unpublished = Vec::new();
        for txn in staging.staged().await? {
            if state.head != Some(txn) && staging.proof(txn).await?.is_none() {
                unpublished.push(txn);
            }
        }
        Ok(unpublished)
    }

    async fn list_visible(&self, client: &ClientName) -> Result<Option<Vec<TxnId>>, SinkError> {
        let mut newest = Newest::default();
        if let Some(Inspected { view, contradiction }) = View::inspect(&self.target, client, None).await? {
            let ids = view.staging.receipts().await?.into_iter().map(|(txn, _)| txn).chain(view.state.head);
            // If the table has lost history, the receipts after its head are those of the lost commits.
            newest.extend(ids.filter(|txn| contradiction.is_none() || !view.is_after_head(*txn)));
        }
        Ok(Some(newest.into_ids()))
    }

    /// After the first call, this usually only loads the table.
    async fn verify_committed(&self, txn: &TxnContext, handle: Option<&LakeHandle>) -> Result<(), SinkError> {
        let mut clients = self.clients.lock().await;
        let client = clients.entry(txn.client.clone()).or_default();
        let known = client.settled.clone().or_else(|| client.verified.clone());
        let found = View::inspect(&self.target, &txn.client, known).await?;
        // The program has moved to another table. That stops only an unfinished commit, and this one is finished.
        if handle.is_some_and(|handle| self.other_table(found.as_ref().map(|found| &found.view), handle).is_some()) {
            return Ok(());
        }
        let Inspected { view, contradiction } = found.ok_or_else(|| self.target.missing())?;
        let txn_id = txn.txn_id;
        if let Some(Err(error)) = handle.map(|handle| self.check_handle(&view, handle))
            && !is_waived(&view, txn_id).await?
        {
            return Err(error);
        }
        if let Some(why) = contradiction {
            return Err(self.lost_history(&why));
        }
        // Only a newer commit allows a receipt to be pruned. Without one, a missing receipt means a lost commit.
        if view.is_after_head(txn_id)
            && view.staging.proof(txn_id).await?.is_none()
            && view.staging.receipts().await?.iter().all(|(other, _)| *other < txn_id)
        {
            view.table.check_not_appended(&view.staging.key, txn_id).await?;
            return Err(loss(format!("commit {txn_id} is missing from {}", self.target.format.place())));
        }
        self.check_not_overwritten(&view, client).await?;
        client.verified = Some(view.state);
        Ok(())
    }

    fn claims(&self, client: &ClientName) -> Vec<Claims> {
        // The records of another staging location are not lost. `verify_committed` names the change.
        let place = match &self.target.settings.staging_location {
            Some(location) => Place::named(format!("{}, staged in {location}", self.target.place())),
            None => self.target.place(),
        };
        vec![Claims::new(place, LakeClaims::new(self.target.clone(), client.clone())).checked_by_commit()]
    }
}

/// Whether an operator has accepted the loss of this commit, by creating an empty receipt file.
async fn is_waived(view: &View, txn: TxnId) -> Result<bool, SinkError> {
    Ok(matches!(view.staging.proof(txn).await?, Some(Proof::Waived)))
}
