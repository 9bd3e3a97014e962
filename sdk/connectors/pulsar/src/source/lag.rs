//! Measures the lag from the last commit, through the admin API.

use std::{
    collections::HashMap,
    sync::Arc,
    time::{Duration, SystemTime},
};

use async_trait::async_trait;
use ratified_runtime::{Cause, job::SourceProgress, spi::LagProbe};
use serde_json::Value;
use tokio::sync::Mutex;

use super::PulsarPosition;
use crate::{
    message::{EntryId, unix_millis},
    topic::Topic,
    wire::Client,
};

pub(super) struct Lag {
    pub(super) client: Arc<Client>,
    pub(super) topic: Topic,
    pub(super) subscription: String,
    /// When each partition last had no unread message. If its cursor has no time (0), when it was first measured.
    pub(super) caught_up_at: Mutex<HashMap<usize, u64>>,
}

#[async_trait]
impl LagProbe<PulsarPosition> for Lag {
    /// A broker counts entries, not messages, so there is no lag in records.
    async fn lag(&self, committed: Option<&PulsarPosition>) -> Result<SourceProgress, Cause> {
        // This request also reports an unreachable broker when the lag cannot be measured.
        let partitions = self.client.partitions(&self.topic).await?;
        let Some(committed) = committed.filter(|_| !self.client.admin.is_absent()) else {
            return Ok(SourceProgress::default());
        };
        let admin = &self.client.admin;
        let mut caught_up_at = self.caught_up_at.lock().await;
        let mut bytes = 0;
        let mut millis = 0;
        for (index, (topic, cursor)) in partitions.iter().zip(&committed.partitions).enumerate() {
            let now = unix_millis(SystemTime::now());
            let last = admin.get(topic, "lastMessageId").await?;
            let part = |name| last.get(name).and_then(Value::as_i64).unwrap_or(-1);
            if cursor.has_reached(EntryId(part("ledgerId"), part("entryId"))) {
                caught_up_at.insert(index, now);
                continue;
            }
            let stats = admin.get(topic, "stats?subscriptionBacklogSize=true").await?;
            let backlog = stats.pointer(&format!("/subscriptions/{}/backlogSize", self.subscription));
            bytes += backlog.and_then(Value::as_u64).unwrap_or(0);
            let since = *caught_up_at.entry(index).or_insert(if cursor.time == 0 { now } else { 0 });
            millis = millis.max(now.saturating_sub(cursor.time.max(since)));
        }
        Ok(SourceProgress::default().lag_bytes(bytes).lag_time(Duration::from_millis(millis)))
    }
}
