//! A client's claim records, as files in its staging directory.
//!
//! A cleaner can remove that directory from an intact table. The records are then *inferred* from the table's head.
//! Those prove the commit, but hold no position. A job that keeps its state here finds its position in the table's
//! [copy](crate::pins) of its last decision. A running job writes its records again.
//!
//! # Restored and recreated tables
//!
//! A table can also be restored or recreated without that directory, as when an Iceberg catalog fails over. The latest
//! receipt then contradicts the table: it has another table id, a higher version or a later head. `commit` and
//! `verify_committed` report this as a loss.
//!
//! The records hold the position that `seek --to destination` returns to, so they must go back in time with the table.
//! Each receipt therefore has a copy of them:
//!
//! 1. While the contradiction exists, reads return the copy in the receipt of the table's head. A table without a head
//!    has no records.
//! 2. The next write restores that copy and deletes the receipts after the head. Only a command or a new job reaches
//!    that write.
//!
//! A job writes no records to its dead-letter table. If it keeps its state in the destination, it names its last commit
//! instead. The receipts are then deleted if the table has lost only later commits.

use std::sync::Arc;

use async_trait::async_trait;
use ratified_runtime::{
    ClientName, SinkError, TxnId,
    author::{ClaimStore, Claims},
    spi::{is_commit_record, records_of_commit},
};
use tokio::sync::Mutex;

use crate::{
    memory::Memory,
    pins,
    staging::Staging,
    stored::{ClaimCopies, Receipt},
    target::Target,
    view::{Inspected, View},
};

pub(crate) struct LakeClaims {
    target: Arc<Target>,
    client: ClientName,
    /// Checked only until the table is first found intact. After that, `verify_committed` and `commit` report a loss.
    is_intact: Mutex<bool>,
    /// The records that the last listing has inferred from the head. The next write stores them.
    inferred: Mutex<Vec<(String, Vec<u8>)>>,
}

enum Records {
    NoTable,
    Current(Staging),
    /// The receipts contradict the table. The copies in the receipt of its head replace the files.
    RolledBack(View, ClaimCopies),
}

impl LakeClaims {
    pub(crate) fn new(target: Arc<Target>, client: ClientName) -> Self {
        Self { target, client, is_intact: Mutex::new(false), inferred: Mutex::default() }
    }

    async fn records(&self) -> Result<Records, SinkError> {
        let mut is_intact = self.is_intact.lock().await;
        if *is_intact {
            let Some(table) = self.target.recent().await? else { return Ok(Records::NoTable) };
            return Staging::new(table.storage(), &self.target.settings, &self.client).map(Records::Current);
        }
        let Some(Inspected { view, contradiction }) = View::inspect_recent(&self.target, &self.client).await? else {
            return Ok(Records::NoTable);
        };
        *is_intact = contradiction.is_none();
        if *is_intact {
            return Ok(Records::Current(view.staging));
        }
        let copies = view.receipt_of_head().await?.map(|receipt| receipt.claims).unwrap_or_default();
        Ok(Records::RolledBack(view, copies))
    }

    /// Infers the records of a head that has neither records nor a receipt. The command `reset` leaves the receipt.
    async fn infer(&self, keys: &[String]) -> Result<Vec<String>, SinkError> {
        if keys.iter().any(|key| is_commit_record(key)) {
            return Ok(Vec::new());
        }
        let Some(View { staging, state, .. }) = View::find(&self.target, &self.client).await? else {
            return Ok(Vec::new());
        };
        Ok(match state.head {
            Some(head) if staging.proof(head).await?.is_none() => records_of_commit(head).into(),
            _ => Vec::new(),
        })
    }

    /// Accesses this process's copy of the records. Its lock `turn` keeps a slow listing from hiding a later write.
    fn remember<T>(&self, call: impl FnOnce(&mut Memory) -> T) -> T {
        self.target.memories.with(&self.client, call)
    }

    /// Lists the records, with those that a cleaner has removed.
    async fn list_current(&self, staging: &Staging) -> Result<Vec<String>, SinkError> {
        let _turn = self.remember(|memory| memory.turn.clone()).lock_owned().await;
        let mut keys = staging.claim_keys().await?;
        let table = self.target.recent().await?;
        let has_pins = table.as_ref().is_some_and(|table| pins::of(&**table, &self.target.settings).is_some());
        let pinned =
            table.as_ref().and_then(|table| pins::stored_decision(&**table, &self.target.settings, &self.client));
        let cleaned = self.remember(|memory| {
            // This process rewrites its missing records only if the table has pins, which shows that a cleaner reaches
            // them. If the table has a newer decision, another process has taken over, and they are obsolete.
            let is_newest = memory.own_decision().is_some_and(|(own, _)| pinned.is_none_or(|(key, _)| key <= own));
            if has_pins && is_newest { memory.cleaned_away(&keys) } else { Vec::new() }
        });
        if !cleaned.is_empty() {
            for (key, value) in &cleaned {
                staging.write_claim(key, value).await?;
            }
            // A listing must follow the writes that it confirms.
            keys = staging.claim_keys().await?;
        }
        self.remember(|memory| memory.listed(&keys));
        let mut inferred: Vec<_> = self.infer(&keys).await?.into_iter().map(|key| (key, Vec::new())).collect();
        if let Some((key, value)) = pinned.filter(|_| !keys.iter().any(|key| Claims::is_decision(key))) {
            inferred.push((key.to_owned(), value.to_vec()));
        }
        keys.extend(inferred.iter().map(|(key, _)| key.clone()));
        *self.inferred.lock().await = inferred;
        Ok(keys)
    }

    /// Precedes each change: stores the inferred records, or completes a rollback. `None` if there is no table.
    async fn writable(&self) -> Result<Option<Staging>, SinkError> {
        match self.records().await? {
            Records::NoTable => Ok(None),
            Records::Current(staging) => {
                let mut inferred = self.inferred.lock().await;
                for (key, value) in inferred.iter() {
                    if staging.claim(key).await?.is_none() {
                        staging.write_claim(key, value).await?;
                    }
                }
                inferred.clear();
                Ok(Some(staging))
            }
            Records::RolledBack(view, copies) => roll_back(&view, copies).await.map(|()| Some(view.staging)),
        }
    }
}

/// Returns the staging directory to the time of the table's head. The receipts go last, oldest first, so that the loss
/// stays visible until this has finished.
async fn roll_back(view: &View, claims: ClaimCopies) -> Result<(), SinkError> {
    let View { staging, state, .. } = view;
    for key in staging.claim_keys().await?.iter().filter(|key| !claims.contains_key(*key)) {
        staging.delete_claim(key).await?;
    }
    for (key, value) in &claims {
        staging.write_claim(key, &value.0).await?;
    }
    staging.delete_receipts(|txn| view.is_after_head(txn)).await?;
    match state.head {
        Some(head) => staging.write_receipt(head, &Receipt { claims, ..state.clone() }).await,
        None => Ok(()),
    }
}

#[async_trait]
impl ClaimStore for LakeClaims {
    async fn list(&self) -> Result<Vec<String>, SinkError> {
        match self.records().await? {
            Records::NoTable => Ok(Vec::new()),
            Records::Current(staging) => self.list_current(&staging).await,
            Records::RolledBack(_, copies) => Ok(copies.into_keys().collect()),
        }
    }

    async fn clients(&self) -> Result<Vec<ClientName>, SinkError> {
        match self.records().await? {
            Records::Current(staging) => staging.clients().await,
            Records::NoTable | Records::RolledBack(..) => Ok(Vec::new()),
        }
    }

    async fn get(&self, key: &str) -> Result<Option<Vec<u8>>, SinkError> {
        match self.records().await? {
            Records::NoTable => Ok(None),
            Records::Current(staging) => {
                let known = self.remember(|memory| memory.claims()?.get(key)?.value.clone());
                if known.is_some() && Claims::is_decision(key) {
                    return Ok(known);
                }
                let stored = staging.claim(key).await?;
                if let Some(value) = &stored {
                    self.remember(|memory| memory.read(key, value));
                }
                let inferred = self.inferred.lock().await;
                Ok(stored.or_else(|| inferred.iter().find(|(other, _)| other == key).map(|(_, value)| value.clone())))
            }
            Records::RolledBack(_, mut copies) => Ok(copies.remove(key).map(|value| value.0)),
        }
    }

    async fn put(&self, key: &str, value: &[u8]) -> Result<(), SinkError> {
        self.target.prepare().await?;
        let staging = self.writable().await?.ok_or_else(|| self.target.missing())?;
        let turn = self.remember(|memory| memory.turn.clone()).lock_owned().await;
        staging.write_claim(key, value).await?;
        self.remember(|memory| memory.wrote(key, value));
        drop(turn);
        // An empty decision only requests an epoch, and has no position to preserve.
        if Claims::is_decision(key) && !value.is_empty() {
            pins::save(&self.target, &self.client, key, value).await?;
        }
        Ok(())
    }

    async fn delete(&self, key: &str) -> Result<(), SinkError> {
        let Some(staging) = self.writable().await? else { return Ok(()) };
        let _turn = self.remember(|memory| memory.turn.clone()).lock_owned().await;
        // Forgotten first, so that a listing after a lost response does not write the record again.
        self.remember(|memory| memory.deleted(key));
        staging.delete_claim(key).await
    }

    /// The head stays, because Delta Lake cannot remove it. Its receipt stays too, without the copied records.
    async fn forget_commits(&self) -> Result<(), SinkError> {
        self.writable().await?;
        let Some(View { staging, state, .. }) = View::find(&self.target, &self.client).await? else { return Ok(()) };
        if let Some(head) = state.head {
            staging.write_receipt(head, &state).await?;
            staging.remove(head).await?;
        }
        staging.delete_receipts(|txn| Some(txn) != state.head).await
    }

    /// The job writes the dead letters after `last` again. A lost commit up to `last` must remain an error.
    async fn resume_after(&self, last: Option<TxnId>) -> Result<(), SinkError> {
        let Records::RolledBack(view, copies) = self.records().await? else { return Ok(()) };
        let receipts = view.staging.receipts().await?;
        let lacks_earlier_commit = receipts.iter().any(|(txn, _)| view.is_after_head(*txn) && Some(*txn) <= last);
        if lacks_earlier_commit { Ok(()) } else { roll_back(&view, copies).await }
    }
}
