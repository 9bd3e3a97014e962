//! Fencing with a coordinator. It knows the newest epoch, so the claim is only needed against copies that have another
//! coordinator. `open` therefore compares the destination with the last commit before it writes the claim.

use std::sync::Arc;

use async_trait::async_trait;
use ratified_protocol::{ClientName, Code, EndReason, Epoch, ShortText, TxnId};
use tokio::time::Instant;
use uuid::Uuid;

use super::{Fencing, Owner, builder::DynSinkBuilder, context::OpenContext};
use crate::{
    backoff::RetryLimit,
    boxed::boxed,
    commit::{
        claims::{Foreign, RecordStore, WriterClaim},
        error::RuntimeError,
        formats::Records,
        recover::fence_sink,
        settle::{Coordinator, LOOKUP_TIMEOUT, client_item, find_owner},
        write::Session,
    },
    connector::TxnContext,
};

impl Coordinator {
    async fn later_owner(&self, this: &ShortText, client: &ClientName, epoch: Epoch) -> Option<RuntimeError> {
        let item = find_owner(&self.api, client).await.ok()?.filter(|item| item.epoch > epoch)?;
        Some(RuntimeError::fenced_by(item, this))
    }
}

#[async_trait]
impl Fencing for Coordinator {
    fn store_id(&self) -> Uuid {
        self.api.known_store().map(|store| store.cluster_id()).unwrap_or_default()
    }

    fn is_exclusive(&self) -> bool {
        self.is_embedded
    }

    async fn may_have_owner(&self, builder: &DynSinkBuilder, client: &ClientName) -> Result<bool, RuntimeError> {
        let api = self.api.with_own_store_tracker().with_retry_limit(builder.settings.open_limit());
        Ok(client_item(&api, client).await?.is_some())
    }

    fn claim_of(&self, context: &OpenContext, owner: &Owner) -> Result<Arc<WriterClaim>, RuntimeError> {
        Ok(context.new_claim(&owner.client, owner.epoch))
    }

    async fn take_claim(
        &self,
        context: &OpenContext,
        claim: &WriterClaim,
        _: &[Records],
    ) -> Result<Foreign, RuntimeError> {
        let OpenContext { session, limit, .. } = context;
        session.retry_claims(*limit, || claim.take(session, *limit)).await
    }

    async fn seize_claim(&self, session: &Session, claim: &WriterClaim) -> Result<(), RuntimeError> {
        claim.evict_others(session).await.map(drop)
    }

    fn check_reclaim(&self, _: &ClientName) -> Result<(), RuntimeError> {
        Ok(())
    }

    async fn fence_sink(&self, context: &OpenContext, owner: &Owner) -> Result<(), RuntimeError> {
        let is_owner = async {
            let item = find_owner(&self.api, &owner.client).await?;
            Ok(item.is_some_and(|item| item.epoch == owner.epoch))
        };
        fence_sink(context, &owner.client, owner.epoch, boxed(is_owner)).await
    }

    async fn staged_leftovers(&self, context: &OpenContext, owner: &Owner) -> Result<Vec<TxnId>, RuntimeError> {
        context.session.list_staged(context.limit, &owner.client).await
    }

    async fn has_begun(&self, limit: RetryLimit, records: &RecordStore, id: TxnId) -> Result<bool, RuntimeError> {
        match self.api.with_retry_limit(limit).get(&records.client, id, None).await {
            Err(error) if matches!(error.code(), Some(Code::TxnNotFound | Code::ClientNotFound)) => Ok(false),
            Err(error) if error.code() != Some(Code::OutcomeExpired) => Err(error.into()),
            _ => Ok(true),
        }
    }

    fn sequence(&self, _: Epoch, _: u64) -> Option<(u64, u64)> {
        None
    }

    /// Head records in the destination are from before a switch, and their epochs are not the coordinator's.
    fn later_epoch(&self, _: &[Records], _: Epoch) -> Option<Epoch> {
        None
    }

    async fn successor(&self, session: &Session, client: &ClientName, epoch: Epoch) -> Option<RuntimeError> {
        self.later_owner(&session.owner, client, epoch).await
    }

    async fn find_successor(
        &self,
        builder: &DynSinkBuilder,
        client: &ClientName,
        epoch: Epoch,
    ) -> Option<RuntimeError> {
        self.later_owner(&builder.settings.owner, client, epoch).await
    }

    async fn ended_by_successor(&self, _: &Session, txn: &TxnContext) -> Option<RuntimeError> {
        let api = self.api.with_deadline(Instant::now() + LOOKUP_TIMEOUT);
        let end_reason = api.get(&txn.client, txn.txn_id, None).await.ok()?.end_reason;
        let is_fenced = end_reason == Some(EndReason::Fenced.into());
        is_fenced.then(|| RuntimeError::TxnAborted { client: txn.client.clone(), txn_id: txn.txn_id, end_reason })
    }
}
