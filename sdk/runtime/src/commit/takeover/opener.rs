//! Lets a caller decide how its client is opened, given proof of a first start.

use std::fmt::Debug;

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use ratified_protocol::{ClientName, Epoch, OpenRequest, OpenResponse};

use crate::{
    api::CoordinatorApi,
    commit::{error::Result, rules::Condition},
};

/// Succeeds if neither the pending store nor the sink shows an earlier run. It does nothing unless it is awaited.
pub(crate) type FirstStartProof<'a> = BoxFuture<'a, Result<()>>;

/// Replaces the single unconditional `open` request.
#[async_trait]
pub(crate) trait ClientOpener: Debug + Send + Sync {
    /// Returns the incarnation and the condition of the next `open`. The caller sets the other fields.
    fn next_request(&self) -> OpenRequest;

    async fn open(
        &self,
        coordinator: &CoordinatorApi,
        client: &ClientName,
        request: OpenRequest,
        proof: FirstStartProof<'_>,
    ) -> Result<OpenResponse>;

    /// The condition for head records, which stand in for a coordinator and so get no `open` request.
    fn condition(&self) -> Condition;

    /// Notes an epoch that was taken in the destination.
    fn note_epoch(&self, _: Epoch) {}

    /// Notes that the state in the destination was adopted.
    fn note_open(&self) {}

    /// Notes that this process has become the destination's only writer.
    fn note_claim(&self) {}

    /// Whether an earlier `open` has done so.
    fn has_claimed(&self) -> bool {
        false
    }

    /// Whether this may be the client's first start.
    fn may_be_first(&self) -> bool {
        false
    }
}
