//! Lets a caller decide how its client is opened, given proof of a first start.

use std::fmt::Debug;

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use ratified_protocol::{ClientName, Epoch, OpenRequest, OpenResponse};

use super::context::OpenContext;
use crate::{
    api::CoordinatorApi,
    commit::{
        claims::{Foreign, WriterClaim},
        error::RuntimeError,
        rules::Condition,
    },
    pending::PendingContents,
};

/// Succeeds if neither the pending store nor the sink shows an earlier run. It does nothing unless it is awaited.
pub(crate) type FirstStartProof<'a> = BoxFuture<'a, Result<(), RuntimeError>>;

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
    ) -> Result<OpenResponse, RuntimeError>;

    /// What stands in for the request's conditions if the state is in the destination.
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

pub(crate) async fn prove_first_start(
    context: &OpenContext,
    client: &ClientName,
    pending: &PendingContents,
) -> Result<(), RuntimeError> {
    let OpenContext { session, settings, limit, .. } = context;
    let unproven = |reason| RuntimeError::NotRegistered { client: client.clone(), reason };
    if *pending != PendingContents::default() {
        return Err(unproven("its pending store shows an earlier run"));
    }
    // In this order, a transaction that is published between the two calls is still seen.
    let mut staged = session.list_staged(*limit, client).await?;
    let listed = session.list_visible(*limit, client).await?;
    let mut published = listed.ok_or_else(|| unproven("the sink cannot list its commits"))?;
    settings.drop_accepted([&mut published, &mut staged]);
    let foreign = Foreign { published, staged };
    if foreign.is_empty() {
        return Ok(());
    }
    Err(context.unknown_data(&WriterClaim::reader(session, client), foreign).await)
}
