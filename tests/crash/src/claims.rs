//! Adds kill points to the calls of a [`ClaimStore`], the records in a destination that identify the job writing to it.
//!
//! Points such as `out.put.commit` and `out.delete.claim` come before a write. `out.listed` comes after a listing, when
//! its result can become stale.

use std::sync::Arc;

use async_trait::async_trait;
use ratified::{
    ClientName, Committed, Epoch, Outcome, SinkCommitter, SinkError, TxnContext, TxnId,
    author::{ClaimStore, Claims, Place},
};

use crate::{control::Control, job::OUT};

/// The end of the name of the point after a listing.
pub const LISTED: &str = ".listed";

/// A committer whose claim calls can be points.
#[derive(Debug, Clone)]
pub struct TracedCommitter<C> {
    pub(crate) inner: C,
    pub(crate) tracer: Option<Arc<Control>>,
}

#[async_trait]
impl<C: SinkCommitter> SinkCommitter for TracedCommitter<C> {
    type Handle = C::Handle;

    async fn commit(&self, txn: &TxnContext, handle: &C::Handle) -> Result<Committed, SinkError> {
        self.inner.commit(txn, handle).await
    }

    async fn abort(&self, txn: &TxnContext, handle: Option<&C::Handle>) -> Result<(), SinkError> {
        self.inner.abort(txn, handle).await
    }

    async fn settle(&self, txn: &TxnContext, handle: &C::Handle) -> Result<Option<Outcome>, SinkError> {
        self.inner.settle(txn, handle).await
    }

    async fn list_staged(&self, client: &ClientName) -> Result<Vec<TxnId>, SinkError> {
        self.inner.list_staged(client).await
    }

    async fn list_visible(&self, client: &ClientName) -> Result<Option<Vec<TxnId>>, SinkError> {
        self.inner.list_visible(client).await
    }

    async fn verify_committed(&self, txn: &TxnContext, handle: Option<&C::Handle>) -> Result<(), SinkError> {
        self.inner.verify_committed(txn, handle).await
    }

    async fn fence(&self, client: &ClientName, epoch: Epoch) -> Result<(), SinkError> {
        self.inner.fence(client, epoch).await
    }

    fn claims(&self, client: &ClientName) -> Vec<Claims> {
        let claims = self.inner.claims(client);
        let Some(control) = &self.tracer else { return claims };
        // The debug text contains the connector's own place, so it changes exactly when that does.
        let place = |inner: &Claims| Place::named(format!("{inner:?}"));
        claims
            .into_iter()
            .map(|inner| Claims::new(place(&inner), TracedClaims { inner, control: control.clone() }))
            .collect()
    }
}

struct TracedClaims {
    inner: Claims,
    control: Arc<Control>,
}

impl TracedClaims {
    fn pass(&self, call: &str, key: &str) {
        let kind = key.split('_').next().unwrap_or_default();
        self.control.pass_named(&format!("{OUT}.{call}.{kind}"));
    }
}

#[async_trait]
impl ClaimStore for TracedClaims {
    async fn list(&self) -> Result<Vec<String>, SinkError> {
        let keys = self.inner.store().list().await?;
        self.control.pass_named(&format!("{OUT}{LISTED}"));
        Ok(keys)
    }

    async fn get(&self, key: &str) -> Result<Option<Vec<u8>>, SinkError> {
        self.inner.store().get(key).await
    }

    async fn put(&self, key: &str, value: &[u8]) -> Result<(), SinkError> {
        self.pass("put", key);
        self.inner.store().put(key, value).await
    }

    async fn delete(&self, key: &str) -> Result<(), SinkError> {
        self.pass("delete", key);
        self.inner.store().delete(key).await
    }

    async fn forget_epoch(&self) -> Result<(), SinkError> {
        self.pass("forget", "epoch");
        self.inner.store().forget_epoch().await
    }

    async fn forget_commits(&self) -> Result<(), SinkError> {
        self.pass("forget", "commits");
        self.inner.store().forget_commits().await
    }

    async fn resume_after(&self, last: Option<TxnId>) -> Result<(), SinkError> {
        self.inner.store().resume_after(last).await
    }
}
