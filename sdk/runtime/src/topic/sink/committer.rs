//! Appends commit and abort markers, fences old owners, and verifies that an earlier commit is still in the log.

use async_trait::async_trait;
use ratified_protocol::{ClientName, Epoch, TxnId};
use ratified_topic::{Frame, LaneName, LaneRequest, LaneResponse, Place, StagedAt, frame::Item};

use super::{Staged, TopicHandle, claims::with_fence, unexpected_response};
use crate::{
    connector::{Claims, Committed, SinkCommitter, TxnContext},
    error::SinkError,
    topic::Topic,
};

/// Writes outcomes. Any process may commit what another one staged.
#[derive(Debug, Clone)]
pub struct TopicCommitter {
    pub(super) topic: Topic,
}

impl TopicCommitter {
    async fn settle(&self, client: &ClientName, intent: LaneRequest) -> Result<LaneResponse, SinkError> {
        self.topic.buffer(LaneName::Client(client.clone())).request(intent).await
    }

    fn is_of_this_log(&self, handle: &TopicHandle) -> bool {
        handle.log == self.topic.log().id()
    }

    /// Whether the program now names another topic than the one that the handle was written to.
    fn has_moved(&self, handle: &TopicHandle) -> bool {
        let locations = handle.location.as_ref().zip(self.topic.log().location());
        !self.is_of_this_log(handle) && locations.is_some_and(|(was, is)| *was != is)
    }
}

#[async_trait]
impl SinkCommitter for TopicCommitter {
    type Handle = TopicHandle;

    async fn commit(&self, txn: &TxnContext, handle: &TopicHandle) -> Result<Committed, SinkError> {
        if !self.is_of_this_log(handle) {
            let (was, is) = (&handle.log, self.topic.log().id());
            return Err(SinkError::lost(format!("the transaction belongs to topic {was}, not {is}")));
        }
        let Some(Staged { first, prepared, item }) = handle.staged else { return Ok(Committed::Now) };
        let staged = StagedAt { first, prepared: Place { at: prepared, item } };
        match self.settle(&txn.client, LaneRequest::Commit(txn.txn_id, staged)).await? {
            LaneResponse::CommittedNow => Ok(Committed::Now),
            LaneResponse::CommittedBefore => Ok(Committed::Already),
            other => Err(unexpected_response(&other)),
        }
    }

    async fn verify_committed(&self, txn: &TxnContext, handle: Option<&TopicHandle>) -> Result<(), SinkError> {
        let Some(handle @ TopicHandle { staged: Some(Staged { prepared, .. }), .. }) = handle else { return Ok(()) };
        if self.has_moved(handle) {
            return Ok(());
        }
        let log = self.topic.log();
        let bounds = log.bounds().await?;
        let mut is_present = self.is_of_this_log(handle) && *prepared < bounds.next;
        if is_present
            && *prepared >= bounds.first
            && let Some(frame) = log.get(*prepared).await?
        {
            let is_its_list = |item: &Item| matches!(item, Item::Prepared(list) if list.txn_id == txn.txn_id);
            is_present = Frame::decode(&frame).map_err(|damaged| damaged.at(*prepared))?.items.iter().any(is_its_list);
        }
        if !is_present {
            return Err(SinkError::lost(format!(
                "commit {} of {} is missing from the topic, which was restored or recreated",
                txn.txn_id, txn.client
            )));
        }
        // Repairs a copy that was taken between the prepare and the commit.
        self.commit(txn, handle).await.map(drop)
    }

    async fn abort(&self, txn: &TxnContext, handle: Option<&TopicHandle>) -> Result<(), SinkError> {
        if let Some(TopicHandle { log, .. }) = handle.filter(|handle| !self.is_of_this_log(handle)) {
            tracing::warn!(
                topic = %log,
                txn_id = %txn.txn_id,
                "an aborted transaction was staged in another topic; if that still exists, call Topic::end_hanging there"
            );
            return Ok(());
        }
        self.settle(&txn.client, LaneRequest::Abort(txn.txn_id)).await.map(drop)
    }

    async fn list_staged(&self, client: &ClientName) -> Result<Vec<TxnId>, SinkError> {
        match self.settle(client, LaneRequest::List).await? {
            LaneResponse::Staged(staged) => Ok(staged),
            other => Err(unexpected_response(&other)),
        }
    }

    async fn fence(&self, client: &ClientName, epoch: Epoch) -> Result<(), SinkError> {
        self.settle(client, LaneRequest::Fence(epoch)).await?;
        self.settle(client, LaneRequest::CheckFence(epoch)).await.map(drop)
    }

    fn claims(&self, client: &ClientName) -> Vec<Claims> {
        self.topic.log().claims(client).map(|records| with_fence(records, &self.topic, client)).into_iter().collect()
    }
}
