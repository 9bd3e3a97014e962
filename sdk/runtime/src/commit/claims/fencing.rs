//! The part of the authority that a claim needs: it tells the writers and transactions of one job from those of others.

use std::fmt::Debug;

use async_trait::async_trait;
use ratified_protocol::{ClientName, Epoch, ShortText, Txn, TxnId};
use uuid::Uuid;

use super::{claim::WriterClaim, store::RecordStore};
use crate::{
    backoff::RetryLimit,
    commit::{
        error::{Result, RuntimeError},
        formats::Records,
    },
};

#[async_trait]
pub(crate) trait Fencing: Debug + Send + Sync {
    /// Identifies the authority in claims and commit records.
    fn store_id(&self) -> Uuid;

    /// Fails if a claim that has vanished may not be written again under the same epoch.
    fn check_reclaim(&self, client: &ClientName) -> Result<()>;

    /// Whether a transaction in the destination was begun under this authority.
    async fn has_begun(&self, limit: RetryLimit, records: &RecordStore, id: TxnId) -> Result<bool>;

    /// The order of a commit, if its record in the destination must state that.
    fn sequence(&self, epoch: Epoch, next_checkpoint: u64) -> Option<(u64, u64)>;

    /// The epoch after `epoch` that a listing of the destination's records proves, if any.
    fn later_epoch(&self, lists: &[Records], epoch: Epoch) -> Option<Epoch>;

    /// The fencing error, if the client is confirmed to have an owner after `epoch`. `this` names this process, and
    /// `claim` is its claim, once it has one.
    async fn successor(
        &self,
        this: &ShortText,
        claim: Option<&WriterClaim>,
        client: &ClientName,
        epoch: Epoch,
    ) -> Option<RuntimeError>;

    /// Finds a transaction by its id. `None` if no state is kept for it.
    async fn look_up(&self, limit: RetryLimit, client: &ClientName, id: TxnId) -> Result<Option<Txn>>;
}
