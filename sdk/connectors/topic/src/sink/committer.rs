//! Appends commit and abort markers to a topic, fences a client's older epochs, and verifies earlier commits.

use async_trait::async_trait;
use ratified_protocol::{ClientName, Epoch, TxnId};
use ratified_runtime::{Committed, SinkCommitter, SinkError, TxnContext, author::Claims};
use ratified_topic_core::{Item, LaneName, LaneRequest, LaneResponse, Place, StagedAt};

use super::{Staged, TopicHandle, claims::with_fence, unexpected_response};
use crate::{Topic, damage::decode_frame};

/// Appends commit and abort markers to a topic. Any process may commit a transaction that another one staged.
#[derive(Debug, Clone)]
pub struct TopicCommitter {
    pub(super) topic: Topic,
}

impl TopicCommitter {
    async fn send(&self, client: &ClientName, request: LaneRequest) -> Result<LaneResponse, SinkError> {
        self.topic.buffer(LaneName::Client(client.clone())).request(request).await
    }

    fn belongs_to_this_log(&self, handle: &TopicHandle) -> bool {
        handle.log == self.topic.log().id()
    }

    /// Returns whether the job was moved to another topic since it wrote the handle. Another log at the same location
    /// is not a move: that log was recreated.
    fn has_moved(&self, handle: &TopicHandle) -> bool {
        let locations = handle.location.as_ref().zip(self.topic.log().location());
        !self.belongs_to_this_log(handle) && locations.is_some_and(|(stored, current)| *stored != current)
    }
}

#[async_trait]
impl SinkCommitter for TopicCommitter {
    type Handle = TopicHandle;

    async fn commit(&self, txn: &TxnContext, handle: &TopicHandle) -> Result<Committed, SinkError> {
        if !self.belongs_to_this_log(handle) {
            let stored = &handle.log;
            let current = self.topic.log().id();
            return Err(SinkError::lost(format!("the transaction belongs to topic {stored}, not {current}")));
        }
        // A transaction without messages has written nothing, and needs no marker.
        let Some(Staged { first, prepared, item }) = handle.staged else { return Ok(Committed::Now) };
        let staged = StagedAt { first, prepared: Place { at: prepared, item } };
        match self.send(&txn.client, LaneRequest::Commit(txn.txn_id, staged)).await? {
            LaneResponse::CommittedNow => Ok(Committed::Now),
            LaneResponse::CommittedBefore => Ok(Committed::Already),
            other => Err(unexpected_response(&other)),
        }
    }

    /// Detects a restored or recreated log, by checking that an earlier commit is still in it.
    async fn verify_committed(&self, txn: &TxnContext, handle: Option<&TopicHandle>) -> Result<(), SinkError> {
        // There is nothing to check without a handle, for an empty transaction, or after a move to another topic.
        let Some(handle @ TopicHandle { staged: Some(Staged { prepared, .. }), .. }) = handle else { return Ok(()) };
        if self.has_moved(handle) {
            return Ok(());
        }
        let log = self.topic.log();
        let bounds = log.bounds().await?;
        let mut is_present = self.belongs_to_this_log(handle) && *prepared < bounds.next;
        // A restored log may have grown past the position again, so check the frame there, unless it was trimmed.
        if is_present
            && *prepared >= bounds.first
            && let Some(bytes) = log.get(*prepared).await?
        {
            let frame = decode_frame(&bytes, *prepared)?;
            let is_prepare_record = |item: &Item| matches!(item, Item::Prepared(record) if record.txn_id == txn.txn_id);
            is_present = frame.items.iter().any(is_prepare_record);
        }
        if !is_present {
            return Err(SinkError::lost(format!(
                "commit {} of {} is missing from the topic, which was restored or recreated",
                txn.txn_id, txn.client
            )));
        }
        // A backup that was taken between the prepare and the commit lacks the marker. Committing again appends it.
        self.commit(txn, handle).await.map(drop)
    }

    async fn abort(&self, txn: &TxnContext, handle: Option<&TopicHandle>) -> Result<(), SinkError> {
        if let Some(TopicHandle { log, .. }) = handle.filter(|handle| !self.belongs_to_this_log(handle)) {
            tracing::warn!(
                topic = %log,
                txn_id = %txn.txn_id,
                "an aborted transaction was staged in another topic; if that still exists, call Topic::end_hanging \
                 there"
            );
            return Ok(());
        }
        self.send(&txn.client, LaneRequest::Abort(txn.txn_id)).await.map(drop)
    }

    /// Lists the client's transactions that have messages in the log, but no commit or abort marker.
    async fn list_staged(&self, client: &ClientName) -> Result<Vec<TxnId>, SinkError> {
        match self.send(client, LaneRequest::List).await? {
            LaneResponse::Staged(staged) => Ok(staged),
            other => Err(unexpected_response(&other)),
        }
    }

    async fn fence(&self, client: &ClientName, epoch: Epoch) -> Result<(), SinkError> {
        self.send(client, LaneRequest::Fence(epoch)).await?;
        // The first request only raises the fence. This one fails if a newer owner has raised it further.
        self.send(client, LaneRequest::CheckFence(epoch)).await.map(drop)
    }

    fn claims(&self, client: &ClientName) -> Vec<Claims> {
        match self.topic.log().claims(client) {
            Some(records) => vec![with_fence(records, &self.topic, client)],
            None => Vec::new(),
        }
    }
}
