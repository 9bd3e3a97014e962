//! A partition and the job's subscription to it, and the proof that nothing unread is gone.
//!
//! The source is the Exclusive consumer of the job's subscription, and acknowledges each commit.
//!
//! While the subscription is at the job's position, nothing is lost. If it is ahead, `read_after` looks for the last
//! entry that the job has read. If that entry arrives, the source moves the subscription back. A running source makes
//! the same check at each gap in the ids.
//!
//! If the entry does not arrive, `Cursor::loss` decides. A broker moves an idle subscription to each new ledger, which
//! looks the same as a backlog that was cleared and deleted. The property `SEAL` tells the two apart.
//!
//! Expiry keeps the property, and its counters end when the topic is unloaded. A position that is younger than the TTL
//! has lost nothing. For an older one, the source needs the version of the ledger list (`internal-info`), which it
//! stores while a partition with a TTL is idle. Deleting a newer message takes two versions: one that starts a new
//! ledger and one that removes the old. A difference of one, which a restart causes, therefore proves that nothing is
//! gone. That list also has the subscription's position at the last unload, which shows an expiry until the next.
//!
//! A rebuilt cluster hands out the same ids again. Its subscription lacks the property, and its messages are too new.

use std::{
    sync::Arc,
    time::{Duration, SystemTime},
};

use magnetar_proto::pb::ServerError;
use reqwest::Method;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::position::{Cursor, Evidence, State};
use crate::{
    error::{Error, Result},
    message::{EntryId, unix_millis},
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
pub(super) const PLAIN: &str = "ratified-plain";
/// A consumer that was just closed leaves its subscription within this time.
const EVICTION_DELAY: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub(super) struct Place {
    pub(super) client: Arc<Client>,
    pub(super) topic: Arc<Topic>,
    pub(super) subscription: String,
    /// How long the topic's settings keep an unread message.
    pub(super) lifetime_seconds: Option<u64>,
    /// Whether the job has committed no position yet.
    pub(super) is_first_start: bool,
}

/// Where a subscription stands relative to a cursor.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Standing {
    pub(super) acknowledged: Option<EntryId>,
    /// The first unread message. It is looked up only if the subscription is not at the cursor.
    pub(super) next: Option<EntryId>,
}

impl Place {
    /// Null for a partition that does not exist, and `None` without access to the admin API.
    async fn internal(&self) -> Result<Option<Value>> {
        self.client.admin.statistics(&self.topic, "internalStats").await
    }

    fn cursor_in<'a>(&self, internal: &'a Value) -> Option<&'a Value> {
        internal.get("cursors")?.get(&self.subscription)
    }

    fn property_in(&self, internal: &Value, name: &str) -> Option<u64> {
        self.cursor_in(internal)?.get("properties")?.get(name)?.as_u64()
    }

    fn acknowledged_in(&self, internal: &Value) -> Option<EntryId> {
        EntryId::parse(self.cursor_in(internal)?.get("markDeletePosition")?.as_str()?)
    }

    /// The subscription's position, if it exists and the admin API shows it.
    pub(super) async fn acknowledged(&self) -> Result<Option<EntryId>> {
        Ok(self.internal().await?.and_then(|internal| self.acknowledged_in(&internal)))
    }

    /// Whether some job has committed a position that relies on the subscription.
    pub(super) async fn is_claimed(&self) -> Result<bool> {
        let internal = self.internal().await?.unwrap_or_default();
        Ok(self.property_in(&internal, SEAL).is_some() && self.property_in(&internal, UNCLAIMED).is_none())
    }

    pub(super) async fn is_plain(&self) -> Result<bool> {
        Ok(self.internal().await?.is_some_and(|internal| self.property_in(&internal, PLAIN).is_some()))
    }

    /// Whether a message up to the cursor was published after the cursor had passed it.
    pub(super) async fn is_rebuilt(&self, cursor: Cursor) -> Result<bool> {
        if cursor.time == 0 || cursor.state == State::Inside(0) {
            return Ok(false);
        }
        let after = if cursor.is_anchored() { cursor.entry.previous() } else { EntryId::EARLIEST };
        let first = self.reader(after).await?.next_after(after).await?;
        Ok(first.is_some_and(|first| first.id <= cursor.entry && first.metadata.publish_time > cursor.time))
    }

    /// The subscription's messages that have expired since the broker loaded the partition.
    pub(super) async fn expired(&self) -> Result<u64> {
        let stats = self.client.admin.statistics(&self.topic, "stats").await?.unwrap_or_default();
        let own = stats.get("subscriptions").and_then(|all| all.get(&self.subscription));
        Ok(own.and_then(|own| own.get("totalMsgExpired")?.as_u64()).unwrap_or(0))
    }

    pub(super) async fn reader(&self, after: EntryId) -> Result<Consumer> {
        Consumer::reader(&self.client, &self.topic, &self.subscription, after).await
    }

    /// Checks that the messages after a cursor still exist. `known` is the subscription's position, if its consumer has
    /// just reported that. This changes nothing.
    ///
    /// # Errors
    /// [`Error::Lost`] if some may be gone.
    pub(super) async fn verify(&self, cursor: Cursor, known: Option<EntryId>) -> Result<Standing> {
        if cursor.state == State::New {
            return Ok(Standing::default());
        }
        let mut internal = None;
        if known.is_none() {
            internal = self.internal().await?;
        }
        let acknowledged = known.or_else(|| self.acknowledged_in(internal.as_ref()?));
        let mut standing = Standing { acknowledged, next: None };
        let lost =
            |why| Error::Lost(format!("unread messages of {} after {} may be gone: {why}", self.topic, cursor.entry));
        // A subscription without the seal, or before the cursor, may be that of a rebuilt cluster.
        let may_be_new = match &internal {
            Some(internal) => !internal.is_null() && self.property_in(internal, SEAL).is_none(),
            None => known.is_some_and(|at| at < cursor.read_through()),
        };
        if may_be_new && self.is_rebuilt(cursor).await? {
            return Err(lost("the cluster was rebuilt, and has given the same ids to other messages"));
        }
        // A subscription before a message that was read may belong to a restored topic.
        let is_in_place = |at| at == cursor.read_through() || (at < cursor.entry && !cursor.is_anchored());
        // Without the admin API, the position is unknown. `open` then checks again with that of its consumer.
        if acknowledged.map_or(internal.is_none(), is_in_place) {
            return Ok(standing);
        }
        if internal != Some(Value::Null) {
            let is_retained;
            (is_retained, standing.next) = self.read_after(cursor).await?;
            if is_retained {
                return Ok(standing);
            }
        }
        // The ledgers must be listed after the reader has looked, since one may be deleted at any time.
        let internal = self.internal().await?;
        let ledgers = internal.as_ref().and_then(|internal| internal.get("ledgers")?.as_array());
        let is_own = |ledger: &Value| ledger.get("ledgerId").and_then(Value::as_i64) == Some(cursor.entry.0);
        if !cursor.is_anchored() && ledgers.is_some_and(|ledgers| ledgers.iter().any(is_own)) {
            return Ok(standing);
        }
        let evidence = self.evidence(standing, internal.as_ref()).await?;
        cursor.loss(&evidence).map_or(Ok(standing), |why| Err(lost(why)))
    }

    /// Whether the cursor's ledger still exists, and the first unread message. A reader that is asked for a deleted
    /// entry silently starts at a later one, so this one starts at the cursor's own.
    async fn read_after(&self, cursor: Cursor) -> Result<(bool, Option<EntryId>)> {
        let after = if cursor.entry.is_entry() { cursor.entry.previous() } else { cursor.entry };
        let mut reader = self.reader(after).await?;
        let Some(first) = reader.next_after(after).await?.map(|entry| entry.id) else { return Ok((false, None)) };
        let is_retained = if cursor.is_anchored() { first == cursor.entry } else { first.0 == cursor.entry.0 };
        if first > cursor.read_through() {
            return Ok((is_retained, Some(first)));
        }
        Ok((is_retained, reader.next_after(first).await?.map(|entry| entry.id)))
    }

    async fn evidence(&self, standing: Standing, internal: Option<&Value>) -> Result<Evidence> {
        let (expired, ledgers) = tokio::try_join!(self.expired(), self.client.admin.ledgers(&self.topic))?;
        let is_plain = internal.is_some_and(|internal| self.property_in(internal, PLAIN).is_some());
        Ok(Evidence {
            unloaded_at: ledgers.as_ref().filter(|_| is_plain).and_then(|all| all.stored_position(&self.subscription)),
            acknowledged: standing.acknowledged,
            next: standing.next,
            is_sealed: internal.is_none_or(|internal| self.property_in(internal, SEAL).is_some()),
            has_expired: expired > 0
                && internal.and_then(|internal| self.property_in(internal, EXPIRED)) != Some(expired),
            lifetime_seconds: self.lifetime_seconds,
            revision: ledgers.map(|ledgers| ledgers.version),
            now: unix_millis(SystemTime::now()),
        })
    }

    /// Becomes the subscription's consumer. An earlier copy of the job is disconnected, in case it is frozen.
    pub(super) async fn subscribe(&self) -> Result<Consumer> {
        let started = Instant::now();
        let mut eviction = started + EVICTION_DELAY;
        loop {
            match Consumer::exclusive(&self.client, &self.topic, &self.subscription).await {
                Err(error) if error.is(ServerError::ConsumerBusy) && started.elapsed() < self.client.pulsar.timeout => {
                }
                subscribed => return subscribed,
            }
            if Instant::now() < eviction {
                sleep(EVICTION_DELAY / 10).await;
                continue;
            }
            if let Err(error) = self.evict().await {
                tracing::warn!(%error, "cannot disconnect the other consumer of the subscription; waiting for it");
            }
            eviction = Instant::now() + EVICTION_DELAY;
        }
    }

    /// A broker closes the consumers of a subscription that is reset, even to its own position.
    async fn evict(&self) -> Result<()> {
        let Some(EntryId(ledger, entry)) = self.acknowledged().await?.map(EntryId::next) else { return Ok(()) };
        let path = format!("{}/subscription/{}/resetcursor", self.topic.path(), self.subscription);
        self.client.admin.send(Method::POST, &path, Some(json!({"ledgerId": ledger, "entryId": entry}))).await.map(drop)
    }
}
