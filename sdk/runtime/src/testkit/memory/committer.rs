//! Finishes the transactions of a memory sink, and stores a job's claims.

use std::collections::BTreeMap;

use async_trait::async_trait;
use ratified_protocol::{ClientName, Epoch, Outcome, TxnId};

use super::{MemoryContents, MemoryHandle, MemorySink, SinkCall, SinkMethod, contents::key};
use crate::{
    connector::{ClaimStore, Claims, Committed, MAX_VISIBLE, SinkCommitter, TxnContext},
    error::SinkError,
};

#[async_trait]
impl<R: Send + 'static> SinkCommitter for MemorySink<R> {
    type Handle = MemoryHandle;

    async fn commit(&self, txn: &TxnContext, handle: &MemoryHandle) -> Result<Committed, SinkError> {
        let effect = || self.with_contents(|contents| commit(contents, txn, handle));
        self.call(SinkCall::of_txn(SinkMethod::Commit, txn), effect).await
    }

    /// Leaves a direct writer's transaction open: only `settle` stops a frozen owner.
    async fn abort(&self, txn: &TxnContext, _: Option<&MemoryHandle>) -> Result<(), SinkError> {
        let effect = || {
            self.with_contents(|contents| contents.staged.remove(&key(txn)));
            Ok(())
        };
        self.call(SinkCall::of_txn(SinkMethod::Abort, txn), effect).await
    }

    async fn settle(&self, txn: &TxnContext, handle: &MemoryHandle) -> Result<Option<Outcome>, SinkError> {
        let effect = || self.with_contents(|contents| settle(contents, txn, handle));
        self.call(SinkCall::of_txn(SinkMethod::Settle, txn), effect).await
    }

    async fn list_staged(&self, client: &ClientName) -> Result<Vec<TxnId>, SinkError> {
        let effect = || Ok(self.with_contents(|contents| ids_of(client, contents.staged.keys())));
        self.call(SinkCall::of_client(SinkMethod::ListStaged, client), effect).await
    }

    async fn list_visible(&self, client: &ClientName) -> Result<Option<Vec<TxnId>>, SinkError> {
        let effect = || {
            let mut ids = self.with_contents(|contents| ids_of(client, contents.committed.iter().map(|(key, _)| key)));
            ids.sort_unstable();
            Ok(Some(ids.split_off(ids.len().saturating_sub(MAX_VISIBLE))))
        };
        self.call(SinkCall::of_client(SinkMethod::ListVisible, client), effect).await
    }

    async fn fence(&self, client: &ClientName, _: Epoch) -> Result<(), SinkError> {
        self.call(SinkCall::of_client(SinkMethod::Fence, client), || Ok(())).await
    }

    fn claims(&self, client: &ClientName) -> Vec<Claims> {
        if !self.options.has_claims {
            return Vec::new();
        }
        vec![Claims::new(self.place(), MemoryClaims { sink: self.clone(), client: client.clone() })]
    }
}

fn commit<R>(
    contents: &mut MemoryContents<R>,
    txn: &TxnContext,
    handle: &MemoryHandle,
) -> Result<Committed, SinkError> {
    if contents.is_committed(txn) {
        return Ok(Committed::Already);
    }
    let staged = contents.staged.get(&key(txn)).ok_or_else(|| SinkError::lost("neither staged nor visible"))?;
    if staged.len() != handle.records {
        let reason = format!("{} records are staged, but the handle counts {}", staged.len(), handle.records);
        return Err(SinkError::lost(reason));
    }
    contents.committed.extend(contents.staged.remove_entry(&key(txn)));
    Ok(Committed::Now)
}

fn settle<R>(
    contents: &mut MemoryContents<R>,
    txn: &TxnContext,
    handle: &MemoryHandle,
) -> Result<Option<Outcome>, SinkError> {
    // Only a direct writer's handle has a decider. `None` leaves the outcome to the coordinator.
    let Some(decider) = handle.decider else { return Ok(None) };
    if decider != contents.id {
        return Err(SinkError::unusable("another MemorySink decides this transaction; pass a clone of that sink"));
    }
    contents.open.remove(&key(txn));
    Ok(Some(if contents.is_committed(txn) { Outcome::Committed } else { Outcome::Aborted }))
}

fn ids_of<'a>(client: &ClientName, keys: impl Iterator<Item = &'a (ClientName, TxnId)>) -> Vec<TxnId> {
    keys.filter(|(owner, _)| owner == client).map(|(_, id)| *id).collect()
}

struct MemoryClaims<R> {
    sink: MemorySink<R>,
    client: ClientName,
}

impl<R> MemoryClaims<R> {
    fn with_records<T>(&self, access: impl FnOnce(&mut BTreeMap<String, Vec<u8>>) -> T) -> T {
        self.sink.with_contents(|contents| access(contents.claims.entry(self.client.clone()).or_default()))
    }
}

#[async_trait]
impl<R: Send + 'static> ClaimStore for MemoryClaims<R> {
    async fn list(&self) -> Result<Vec<String>, SinkError> {
        Ok(self.with_records(|records| records.keys().cloned().collect()))
    }

    async fn get(&self, key: &str) -> Result<Option<Vec<u8>>, SinkError> {
        Ok(self.with_records(|records| records.get(key).cloned()))
    }

    async fn put(&self, key: &str, value: &[u8]) -> Result<(), SinkError> {
        self.with_records(|records| records.insert(key.to_owned(), value.to_vec()));
        Ok(())
    }

    async fn delete(&self, key: &str) -> Result<(), SinkError> {
        self.with_records(|records| records.remove(key));
        Ok(())
    }
}
