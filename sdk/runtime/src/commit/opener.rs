//! Lets a caller decide how its client is opened, given proof of a first start.

use std::fmt::Debug;

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use ratified_protocol::{ClientName, Epoch, Incarnation, OpenAnswer, OpenRequest};

use super::{claims::Condition, error::RuntimeError, recover::Opening};
use crate::client::{CoordinatorApi, pending::PendingContents};

/// Succeeds if neither the pending store nor the sink shows an earlier run. It does nothing unless it is awaited.
pub(crate) type FirstStartProof<'a> = BoxFuture<'a, Result<(), RuntimeError>>;

/// Replaces the single unconditional `open` request.
#[async_trait]
pub(crate) trait ClientOpener: Debug + Send + Sync {
    fn next_incarnation(&self) -> Incarnation;

    async fn open(
        &self,
        coordinator: &CoordinatorApi,
        client: &ClientName,
        request: OpenRequest,
        proof: FirstStartProof<'_>,
    ) -> Result<OpenAnswer, RuntimeError>;

    /// What stands in for the request's conditions if the state is in the destination.
    fn condition(&self) -> Condition;

    /// Notes an epoch that was taken in the destination.
    fn note_epoch(&self, _: Epoch) {}

    /// Notes that the state in the destination was adopted.
    fn note_open(&self, _has_commit: bool) {}

    /// Notes that this process has become the destination's only writer.
    fn note_claim(&self) {}

    /// Whether an earlier `open` has done so.
    fn has_claimed(&self) -> bool {
        false
    }
}

impl Opening {
    pub(crate) async fn prove_first_start(
        &self,
        client: &ClientName,
        pending: &PendingContents,
    ) -> Result<(), RuntimeError> {
        let unproven = |reason| RuntimeError::NotRegistered { client: client.clone(), reason };
        if *pending != PendingContents::default() {
            return Err(unproven("its pending store shows an earlier run"));
        }
        let committer = &self.env.committer;
        // In this order, a transaction that is published between the two calls is still seen.
        let mut staged = self.env.sink_call("sink.list_staged", self.limit, || committer.list_staged(client)).await?;
        let listed = self.env.sink_call("sink.list_visible", self.limit, || committer.list_visible(client)).await?;
        let mut visible = listed.ok_or_else(|| unproven("the sink cannot list its commits"))?;
        self.settings.drop_accepted([&mut visible, &mut staged]);
        if visible.is_empty() && staged.is_empty() {
            return Ok(());
        }
        Err(self.ahead(client, visible, staged).await)
    }
}
