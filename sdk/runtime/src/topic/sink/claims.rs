//! The claim store of a topic. Claims are the records by which a job detects a second copy of itself, or lost commits.
//!
//! The log stores the records. But the client's fence (the epoch below which writers are rejected) is stored with the
//! client's frames, in its lane. This wrapper therefore sends `forget_epoch` to the lane, and all else to the log.
//!
//! A *frame* is a batch in the topic's log, and a *lane* is the frames of one client. A client's *epoch* rises each
//! time a process opens it at the coordinator. `forget_epoch` resets the fence when its epoch came from another
//! coordinator, since it would otherwise reject the new coordinator's lower epochs.

use std::sync::Arc;

use async_trait::async_trait;
use ratified_protocol::ClientName;
use ratified_topic::{LaneName, LaneRequest};

use crate::{
    connector::{ClaimStore, Claims},
    error::SinkError,
    topic::Topic,
};

/// Wraps the log's claim store, so that it can also reset the client's fence.
pub(super) fn with_fence(records: Claims, topic: &Topic, client: &ClientName) -> Claims {
    let store = TopicClaims { records: records.store, topic: topic.clone(), lane: LaneName::Client(client.clone()) };
    Claims::new(records.place, store)
}

struct TopicClaims {
    records: Arc<dyn ClaimStore>,
    topic: Topic,
    lane: LaneName,
}

#[async_trait]
impl ClaimStore for TopicClaims {
    async fn list(&self) -> Result<Vec<String>, SinkError> {
        self.records.list().await
    }

    async fn get(&self, key: &str) -> Result<Option<Vec<u8>>, SinkError> {
        self.records.get(key).await
    }

    async fn put(&self, key: &str, value: &[u8]) -> Result<(), SinkError> {
        self.records.put(key, value).await
    }

    async fn delete(&self, key: &str) -> Result<(), SinkError> {
        self.records.delete(key).await
    }

    async fn forget_epoch(&self) -> Result<(), SinkError> {
        self.topic.buffer(self.lane.clone()).request(LaneRequest::ResetFence).await.map(drop)
    }
}
