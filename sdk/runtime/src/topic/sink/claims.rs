//! Wraps the log's key-value store for *claims*, the records by which a job detects a second copy of itself, or lost
//! commits. The wrapper adds `forget_epoch`, and forwards all other calls.
//!
//! Like a Kafka producer epoch, a client's epoch rises each time a process opens that client at the coordinator. The
//! topic stores a *fence* for the client, and rejects writers with a lower epoch. A fence that came from another
//! coordinator would reject the new coordinator's lower epochs, so `forget_epoch` resets it.
//!
//! The fence is not among the claims. It is stored in the client's *lane*, its own sequence of appends to the log, so
//! the reset is a request to that lane.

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
    /// The log's own claim store.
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

    /// Resets the fence, through the task (`buffer`) that appends to the client's lane.
    async fn forget_epoch(&self) -> Result<(), SinkError> {
        self.topic.buffer(self.lane.clone()).request(LaneRequest::ResetFence).await.map(drop)
    }
}
