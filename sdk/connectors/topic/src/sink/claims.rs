//! Lets a job reset a topic's fencing when it moves to another coordinator.
//!
//! Like a Kafka producer epoch, a client's epoch rises each time a process opens that client at the coordinator. The
//! topic stores the highest epoch as the client's *fence*, and rejects writers with a lower one. A new coordinator
//! starts again with low epochs, so the old fence would reject the job.
//!
//! The job requests the reset with `forget_epoch` on a sink's `ClaimStore`, the key-value store for the records by
//! which it detects a second copy of itself. The log's own `ClaimStore` does not hold the fence. This file therefore
//! wraps it: `forget_epoch` goes to the topic, and the other calls are forwarded.

use std::sync::Arc;

use async_trait::async_trait;
use ratified_protocol::ClientName;
use ratified_runtime::{
    SinkError,
    author::{ClaimStore, Claims},
    spi::ClaimsExt as _,
};
use ratified_topic_core::{LaneName, LaneRequest};

use crate::Topic;

pub(super) fn with_fence(records: Claims, topic: &Topic, client: &ClientName) -> Claims {
    records.map_store(|records| TopicClaims { records, topic: topic.clone(), lane: LaneName::Client(client.clone()) })
}

struct TopicClaims {
    records: Arc<dyn ClaimStore>,
    topic: Topic,
    /// The client's own sequence of appends in the log, which stores its fence.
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
