//! Fencing with head records. The takeover has taken the claim and fenced the sink together with the epoch, because it
//! can read the last commit only after that. Every listing of the records shows whether there is a later epoch.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use ratified_protocol::{ClientName, Epoch, TxnId};
use tokio::time::timeout;
use uuid::Uuid;

use super::{
    head_log::{heads_in, restored},
    heads::HeadRecords,
};
use crate::{
    backoff::RetryLimit,
    boxed::boxed,
    commit::{
        claims::{Foreign, RecordStore, WriterClaim, rivals},
        error::RuntimeError,
        formats::Records,
        rules::NO_STORE,
        takeover::{DynSinkBuilder, Fencing, OpenContext, Owner},
        write::Session,
    },
    connector::TxnContext,
};

const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

async fn later_owner(session: &Session, claim: &WriterClaim, epoch: Epoch) -> Option<RuntimeError> {
    let lists = timeout(LOOKUP_TIMEOUT, claim.records.list()).await.ok()?.ok()?;
    if heads_in(&lists).supersede(epoch) { Some(rivals::fenced(session, claim, &lists).await) } else { None }
}

#[async_trait]
impl Fencing for HeadRecords {
    fn store_id(&self) -> Uuid {
        NO_STORE
    }

    fn is_exclusive(&self) -> bool {
        false
    }

    async fn may_have_owner(&self, _: &DynSinkBuilder, _: &ClientName) -> Result<bool, RuntimeError> {
        Ok(true)
    }

    fn claim_of(&self, context: &OpenContext, _: &Owner) -> Result<Arc<WriterClaim>, RuntimeError> {
        context.session.required_claim()
    }

    async fn take_claim(
        &self,
        _: &OpenContext,
        claim: &WriterClaim,
        lists: &[Records],
    ) -> Result<Foreign, RuntimeError> {
        claim.mark_taken(lists);
        Ok(Foreign::default())
    }

    async fn seize_claim(&self, _: &Session, _: &WriterClaim) -> Result<(), RuntimeError> {
        Ok(())
    }

    /// A claim is valid only if it was taken together with its epoch.
    fn check_reclaim(&self, client: &ClientName) -> Result<(), RuntimeError> {
        Err(restored(client))
    }

    async fn fence_sink(&self, _: &OpenContext, _: &Owner) -> Result<(), RuntimeError> {
        Ok(())
    }

    /// The takeover has listed them. A new listing could include the data of a successor.
    async fn staged_leftovers(&self, _: &OpenContext, _: &Owner) -> Result<Vec<TxnId>, RuntimeError> {
        Ok(Vec::new())
    }

    /// Only a commit record can show that a coordinator has begun a transaction.
    async fn has_begun(&self, _: RetryLimit, records: &RecordStore, id: TxnId) -> Result<bool, RuntimeError> {
        Ok(records.commit(id).await?.is_none_or(|value| value.store == NO_STORE))
    }

    /// A direct commit writes no head, so its record must say where it stands among the heads.
    fn sequence(&self, epoch: Epoch, next_checkpoint: u64) -> Option<(u64, u64)> {
        Some((epoch.as_u64(), next_checkpoint))
    }

    fn later_epoch(&self, lists: &[Records], epoch: Epoch) -> Option<Epoch> {
        heads_in(lists).epoch().filter(|newest| *newest > epoch)
    }

    async fn successor(&self, session: &Session, _: &ClientName, epoch: Epoch) -> Option<RuntimeError> {
        later_owner(session, &*session.claim()?, epoch).await
    }

    async fn find_successor(
        &self,
        builder: &DynSinkBuilder,
        client: &ClientName,
        epoch: Epoch,
    ) -> Option<RuntimeError> {
        let connect = boxed(Session::connect(builder, builder.settings.open_limit()));
        let session = timeout(LOOKUP_TIMEOUT, connect).await.ok()?.ok()?;
        later_owner(&session, &WriterClaim::new(&session, client, epoch), epoch).await
    }

    async fn ended_by_successor(&self, session: &Session, txn: &TxnContext) -> Option<RuntimeError> {
        self.successor(session, &txn.client, txn.epoch).await
    }
}
