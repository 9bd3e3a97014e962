//! Reads and writes a client's records in the claim stores of its sinks. `connector/record_keys.rs` lists their keys.

use ratified_protocol::{ClientName, Payload, TxnId};
use serde::de::DeserializeOwned;

use crate::{
    commit::{
        destination::Destination,
        error::{Loss, Result, RuntimeError},
        formats::{CommitValue, Evidence, Records, Write, is_direct},
    },
    connector::{Claims, Key},
    error::SinkError,
};

/// Wraps a claim store's error. If that reports a loss, the destination has lost records.
pub(crate) fn store_error(error: SinkError) -> RuntimeError {
    Loss::DestinationBehind.error(error)
}

#[derive(Clone)]
pub(crate) struct RecordStore {
    pub(crate) client: ClientName,
    /// One per sink that has a store. Those of dead-letter sinks, which are not `is_guarded`, are left out.
    pub(crate) stores: Vec<Claims>,
    pub(crate) places: Vec<u32>,
}

impl RecordStore {
    pub(crate) fn new(destination: &Destination, client: &ClientName) -> Self {
        let stores: Vec<_> =
            destination.committer.claims(client).into_iter().filter(|claims| claims.is_guarded).collect();
        let places = stores.iter().map(|claims| crc32fast::hash(claims.place.to_string().as_bytes())).collect();
        Self { client: client.clone(), stores, places }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.stores.is_empty()
    }

    /// Whether any sink has no store.
    pub(crate) fn is_incomplete(&self) -> bool {
        self.is_empty() || self.stores.iter().any(|claims| claims.is_partial)
    }

    pub(crate) async fn list(&self) -> Result<Vec<Records>> {
        self.try_list().await.map_err(store_error)
    }

    pub(crate) async fn try_list(&self) -> Result<Vec<Records>, SinkError> {
        let mut lists = Vec::new();
        for claims in &self.stores {
            lists.push(Records::parse(&claims.store.list().await?));
        }
        Ok(lists)
    }

    pub(crate) async fn put(&self, key: Key, value: &[u8]) -> Result<()> {
        for claims in &self.stores {
            claims.store.put(&key.to_string(), value).await.map_err(store_error)?;
        }
        Ok(())
    }

    /// Writes a commit's record. A complete one is left alone, since a crash could cut the new one short. A `done`
    /// without its `commit` is left from a failover. It is removed first, because the new record would make it count.
    pub(crate) async fn put_commit(&self, lists: &[Records], id: TxnId, value: &[u8]) -> Result<()> {
        let key = Key::Commit(id).to_string();
        for (claims, records) in self.stores.iter().zip(lists) {
            if records.has(Key::Done(id)) && !records.is_done(id) {
                claims.store.delete(&Key::Done(id).to_string()).await.map_err(store_error)?;
            }
            let stored =
                if records.has(Key::Commit(id)) { claims.store.get(&key).await.map_err(store_error)? } else { None };
            if stored.is_none_or(|stored| serde_json::from_slice::<CommitValue>(&stored).is_err()) {
                claims.store.put(&key, value).await.map_err(store_error)?;
            }
        }
        Ok(())
    }

    pub(crate) async fn delete(&self, key: Key) -> Result<()> {
        for claims in &self.stores {
            claims.store.delete(&key.to_string()).await.map_err(store_error)?;
        }
        Ok(())
    }

    /// The first complete value of this key in any store.
    pub(crate) async fn get<T: DeserializeOwned>(&self, key: Key) -> Result<Option<T>> {
        for claims in &self.stores {
            let value = claims.store.get(&key.to_string()).await.map_err(store_error)?;
            if let Some(value) = value.and_then(|value| serde_json::from_slice(&value).ok()) {
                return Ok(Some(value));
            }
        }
        Ok(None)
    }

    pub(crate) async fn commit(&self, id: TxnId) -> Result<Option<CommitValue>> {
        self.get(Key::Commit(id)).await
    }

    /// The value of this key in each store that has it, complete or not.
    pub(crate) async fn values(&self, key: Key) -> Result<Vec<Vec<u8>>> {
        let mut values = Vec::new();
        for claims in &self.stores {
            values.extend(claims.store.get(&key.to_string()).await.map_err(store_error)?);
        }
        Ok(values)
    }

    /// The weakest evidence for a commit among the stores that received it. Any other store is a new destination.
    pub(crate) fn evidence(&self, write: &Write, lists: &[Records]) -> Evidence {
        let received = self.places.iter().zip(lists).filter(|(place, _)| write.places.contains(place));
        received.map(|(_, records)| records.evidence(write.txn)).min().unwrap_or(Evidence::Published)
    }

    /// The payload in a transaction's record, if that is a direct commit which may still abort.
    pub(super) async fn announced(&self, txn: TxnId, lists: &[Records]) -> Result<Option<Payload>> {
        let is_done = lists.iter().any(|records| records.has(Key::Done(txn)));
        if is_done { Ok(None) } else { self.direct_record(txn).await }
    }

    pub(super) async fn direct_record(&self, txn: TxnId) -> Result<Option<Payload>> {
        let payload = self.commit(txn).await?.map(|value| value.payload);
        Ok(payload.filter(is_direct))
    }
}
