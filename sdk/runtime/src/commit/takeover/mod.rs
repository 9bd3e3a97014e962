//! Decides whether this process may take a client over, and takes its next epoch.
//!
//! The [`Authority`] grants epochs: a coordinator (`coordinator.rs`), or head records in the destination (`heads.rs`).
//! The builder holds one of the two, and the rest of the protocol is the same for both.
//!
//! By default the last `open` wins. A [`ClientOpener`] adds a condition: a running job must still hold its epoch
//! (`ownership.rs`), and an operator's command needs the client to be as it was inspected (`unchanged.rs`). A *repair*
//! is such a command that also accepts a destination which disagrees with the client's state.

mod builder;
mod context;
mod coordinator;
mod heads;
mod inspection;
mod opener;
mod other_sink;
mod ownership;
mod unchanged;

use std::sync::Arc;

use async_trait::async_trait;
use ratified_protocol::{ClientName, LastCommitted, Txn, TxnId};

pub(crate) use self::{
    builder::{DynSinkBuilder, Imported, Settings},
    context::OpenContext,
    heads::{lacks_state, other_job},
    inspection::{Inspection, Published, Repair},
    opener::ClientOpener,
    other_sink::OtherSink,
    ownership::Ownership,
    unchanged::Unchanged,
};
use crate::commit::{
    claims::{Foreign, WriterClaim},
    error::Result,
    formats::Records,
    rules::ClientToOpen,
    settle::{Decisions, Owner},
};

/// A client with its new epoch, and what its earlier owners left.
pub(crate) struct Opened {
    pub(crate) owner: Owner,
    pub(crate) unfinished: Vec<Txn>,
    pub(crate) last_committed: Option<LastCommitted>,
    /// The greatest id that the authority knows.
    pub(crate) newest: Option<TxnId>,
    /// New ids must be greater than these.
    pub(crate) floors: Vec<TxnId>,
    /// Staged transactions that are already known never to commit.
    pub(crate) abandoned: Vec<TxnId>,
}

/// Grants epochs and keeps outcomes. The folders below this one see only its supertraits.
#[async_trait]
pub(crate) trait Authority: Decisions {
    /// The instance for one `open`.
    fn for_session(self: Arc<Self>) -> Arc<dyn Authority>;

    /// Whether this process holds a lock that keeps other copies from using the authority.
    fn is_exclusive(&self) -> bool;

    /// Takes the client's next epoch, after which no earlier owner can decide a commit.
    async fn open(&self, context: &OpenContext, client: ClientToOpen) -> Result<Opened>;

    /// The claim that belongs to an opened client's epoch.
    fn claim_of(&self, context: &OpenContext, owner: &Owner) -> Result<Arc<WriterClaim>>;

    /// Holds the claim, unless the destination has another writer's data, which it returns. `lists` is a recent
    /// listing.
    async fn take_claim(&self, context: &OpenContext, claim: &WriterClaim, lists: &[Records]) -> Result<Foreign>;

    /// Makes the claim the only one, whatever the destination holds. This is for repairs.
    async fn seize_claim(&self, claim: &WriterClaim) -> Result<()>;

    /// Ends the access of earlier owners to the sink, unless `open` has done that.
    async fn fence_sink(&self, context: &OpenContext, owner: &Owner) -> Result<()>;

    /// Lists the staged transactions that `open` has not classified, so that recovery can look each of them up.
    async fn staged_leftovers(&self, context: &OpenContext, owner: &Owner) -> Result<Vec<TxnId>>;

    /// Whether the pending store shows that the authority was restored or replaced.
    async fn was_replaced(&self, builder: &DynSinkBuilder, client: &ClientName) -> Result<bool>;

    /// Whether the client's state was restored together with its output, and now ends at `last`, before a commit that
    /// this process has seen.
    fn has_gone_back(&self, _client: &ClientName, _last: TxnId) -> bool {
        false
    }
}
