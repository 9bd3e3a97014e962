//! Fences earlier owners in the sink itself.

use futures_util::future::BoxFuture;
use ratified_protocol::{ClientName, Epoch};

use crate::{
    commit::{claims::store_error, destination::until_sink_settles, error::RuntimeError, takeover::OpenContext},
    error::SinkError,
};

/// The sink may reject the epoch because it has stored a higher one from another authority. That one is then replaced,
/// if this process has the claim and `is_owner` confirms that it has no successor.
pub(crate) async fn fence_sink(
    context: &OpenContext,
    client: &ClientName,
    epoch: Epoch,
    is_owner: BoxFuture<'_, Result<bool, RuntimeError>>,
) -> Result<(), RuntimeError> {
    let OpenContext { session, limit, .. } = context;
    let fence = || session.sink_call("sink.fence", *limit, || session.committer.fence(client, epoch));
    let result = fence().await;
    let is_rejected = matches!(result, Err(RuntimeError::Sink { error: SinkError::Rejected(_), .. }));
    let is_claimed = session.claim().is_some_and(|claim| claim.client() == client && !claim.records.is_empty());
    if !is_rejected || !is_claimed || !is_owner.await? {
        return result;
    }
    for claims in session.committer.claims(client) {
        let forget = || claims.store.forget_epoch();
        until_sink_settles("sink.claims", session.delays, *limit, forget).await.map_err(store_error)?;
    }
    fence().await
}
