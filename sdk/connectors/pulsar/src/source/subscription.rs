//! The job's durable subscription to one partition: how the source joins it, and what the broker knows about it.
//!
//! The source is its Exclusive consumer, and acknowledges each commit. Each acknowledgement also replaces the
//! subscription's properties, which are the constants below. `loss` reads them back to check for lost messages.

use std::{sync::Arc, time::Duration};

use magnetar_proto::pb::ServerError;
use reqwest::Method;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::{
    error::Result,
    message::EntryId,
    topic::Topic,
    wire::{Client, Consumer},
};

/// The property that every acknowledgement sets on the subscription. A broker keeps it when it moves the subscription
/// past empty ledgers or expired messages, and erases it when the backlog is cleared, skipped, reset or evicted.
pub(super) const SEAL: &str = "ratified";
/// Set beside the seal until a job has committed a position that relies on the subscription.
pub(super) const UNCLAIMED: &str = "ratified-unclaimed";
/// The broker's count of expired messages at a time when none of them was unread.
pub(super) const EXPIRED: &str = "ratified-expired";
/// Set while the job has met no transaction, whose markers the broker would pass by itself.
pub(super) const NO_TRANSACTIONS: &str = "ratified-plain";
/// A consumer that was just closed leaves its subscription within this time.
const EVICTION_DELAY: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub(super) struct Subscription {
    pub(super) client: Arc<Client>,
    /// The partition.
    pub(super) topic: Arc<Topic>,
    pub(super) name: String,
    /// How long the topic's settings keep an unread message.
    pub(super) lifetime_seconds: Option<u64>,
    /// Whether the job has committed no position yet.
    pub(super) is_first_start: bool,
}

/// What the admin API's `internalStats` say about a partition and the job's subscription to it.
pub(super) struct Stats {
    pub(super) partition_exists: bool,
    /// The ids of the ledgers that the partition still has.
    pub(super) ledgers: Vec<i64>,
    /// The subscription has passed everything up to this entry. `None` if it does not exist.
    pub(super) acknowledged: Option<EntryId>,
    properties: Value,
}

impl Stats {
    pub(super) fn property(&self, name: &str) -> Option<u64> {
        self.properties.get(name)?.as_u64()
    }

    pub(super) fn has(&self, property: &str) -> bool {
        self.property(property).is_some()
    }
}

impl Subscription {
    /// `None` without access to the admin API.
    pub(super) async fn stats(&self) -> Result<Option<Stats>> {
        let Some(json) = self.client.admin.statistics(&self.topic, "internalStats").await? else { return Ok(None) };
        let ledgers = json.get("ledgers").and_then(Value::as_array).into_iter().flatten();
        let field = |name: &str| json.get("cursors")?.get(&self.name)?.get(name);
        Ok(Some(Stats {
            partition_exists: !json.is_null(),
            ledgers: ledgers.filter_map(|ledger| ledger.get("ledgerId")?.as_i64()).collect(),
            acknowledged: field("markDeletePosition").and_then(Value::as_str).and_then(EntryId::parse),
            properties: field("properties").cloned().unwrap_or_default(),
        }))
    }

    pub(super) async fn acknowledged(&self) -> Result<Option<EntryId>> {
        Ok(self.stats().await?.and_then(|stats| stats.acknowledged))
    }

    /// Whether some job has committed a position that relies on the subscription.
    pub(super) async fn is_claimed(&self) -> Result<bool> {
        Ok(self.stats().await?.is_some_and(|stats| stats.has(SEAL) && !stats.has(UNCLAIMED)))
    }

    /// The number of the subscription's messages that have expired since the broker loaded the partition.
    pub(super) async fn expired_count(&self) -> Result<u64> {
        let stats = self.client.admin.statistics(&self.topic, "stats").await?.unwrap_or_default();
        let own = stats.get("subscriptions").and_then(|all| all.get(&self.name));
        Ok(own.and_then(|own| own.get("totalMsgExpired")?.as_u64()).unwrap_or(0))
    }

    /// A temporary reader of the partition, which does not move the subscription.
    pub(super) async fn reader(&self, after: EntryId) -> Result<Consumer> {
        Consumer::reader(&self.client, &self.topic, &self.name, after).await
    }

    /// Becomes the subscription's consumer. An earlier copy of the job is disconnected, in case it is frozen.
    pub(super) async fn subscribe(&self) -> Result<Consumer> {
        let started = Instant::now();
        let timeout = self.client.pulsar.timeout;
        let mut evict_at = started + EVICTION_DELAY;
        loop {
            match Consumer::exclusive(&self.client, &self.topic, &self.name).await {
                Err(error) if error.is(ServerError::ConsumerBusy) && started.elapsed() < timeout => {}
                subscribed => return subscribed,
            }
            if Instant::now() < evict_at {
                sleep(EVICTION_DELAY / 10).await;
                continue;
            }
            if let Err(error) = self.evict().await {
                tracing::warn!(%error, "cannot disconnect the other consumer of the subscription; waiting for it");
            }
            evict_at = Instant::now() + EVICTION_DELAY;
        }
    }

    /// A broker closes the consumers of a subscription that is reset, even to its own position.
    async fn evict(&self) -> Result<()> {
        let Some(EntryId(ledger, entry)) = self.acknowledged().await?.map(EntryId::next) else { return Ok(()) };
        let path = format!("{}/subscription/{}/resetcursor", self.topic.path(), self.name);
        self.client.admin.send(Method::POST, &path, Some(json!({"ledgerId": ledger, "entryId": entry}))).await.map(drop)
    }
}
