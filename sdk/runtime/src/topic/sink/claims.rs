//! A client's claims: the log stores the records, and the client's lane stores its epoch.

use std::sync::Arc;

use async_trait::async_trait;
use ratified_protocol::ClientName;
use ratified_topic::{LaneName, LaneRequest};

use crate::{
    connector::{ClaimStore, Claims},
    error::SinkError,
    topic::Topic,
};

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
