//! Opens one partition at a cursor, after proving that nothing unread is gone.
//!
//! A reader that is asked for a deleted entry silently starts at a later one. So it starts at the last entry that was
//! read, and that entry must arrive.

use std::{
    sync::Arc,
    task::{Context, Poll},
    time::SystemTime,
};

use reqwest::Method;
use serde_json::Value;
use tokio::time::timeout;

use super::position::{Cursor, Evidence, State};
use crate::{
    admin::Response,
    error::{Error, Result},
    message::{EntryId, unix_millis},
    topic::Topic,
    wire::{Client, Consumer, Entry, SEAL, UNCLAIMED},
};

/// A partition, and the job's subscription to it.
#[derive(Clone)]
pub(super) struct Place {
    pub(super) client: Arc<Client>,
    pub(super) topic: Arc<Topic>,
    pub(super) subscription: String,
    /// Whether this process saw the partition idle so recently that only its settings can have deleted a message.
    pub(super) was_just_idle: bool,
    /// Whether the job has committed no position yet.
    pub(super) is_first_start: bool,
}

pub(super) struct Partition {
    pub(super) place: Place,
    pub(super) reader: Consumer,
    pub(super) holder: Consumer,
    /// The cursor's entry, if a part of it is unread.
    unfinished: Option<Entry>,
    pub(super) acknowledged: EntryId,
}

/// Parses `ledger:entry`.
pub(super) fn parse_id(text: &str) -> Option<EntryId> {
    let (ledger, entry) = text.split_once(':')?;
    Some(EntryId(ledger.parse().ok()?, entry.parse().ok()?))
}

impl Place {
    /// A reader after the cursor, and the cursor's entry if it was read and still exists. This changes nothing.
    ///
    /// # Errors
    /// [`Error::Lost`] if unread messages may be gone.
    pub(super) async fn verify(&self, cursor: Cursor) -> Result<(Consumer, Option<Entry>)> {
        // A start position uses the entry before it as its anchor, if that exists.
        let seeks_anchor = cursor.is_anchored() || (cursor.state == State::New && cursor.entry.is_entry());
        let after = if seeks_anchor { cursor.entry.previous() } else { cursor.entry };
        let mut reader = Consumer::reader(&self.client, &self.topic, after).await?;
        let last = reader.bounds().await?.last;
        if seeks_anchor && last.is_entry() && last >= cursor.entry {
            let silent = |_| Error::Unavailable(format!("{} did not deliver entry {}", self.topic, cursor.entry));
            let first = timeout(self.client.pulsar.timeout, reader.next()).await.map_err(silent)??;
            if first.id == cursor.entry {
                return Ok((reader, Some(first)));
            }
            reader = Consumer::reader(&self.client, &self.topic, cursor.entry).await?;
        }
        if cursor.state == State::New {
            return Ok((reader, None));
        }
        match cursor.loss(&self.evidence(!last.is_entry()).await?) {
            None => Ok((reader, None)),
            Some(why) => {
                Err(Error::Lost(format!("unread messages of {} after {} may be gone: {why}", self.topic, cursor.entry)))
            }
        }
    }

    /// Whether some job has committed a position that relies on the subscription.
    pub(super) async fn is_claimed(&self) -> Result<bool> {
        // A partition has no statistics before its first use.
        let path = format!("{}/internalStats", self.topic.path());
        let Response::Found(internal) = self.client.admin.call(Method::GET, &path).await? else { return Ok(false) };
        let has = |key| internal.pointer(&format!("/cursors/{}/properties/{key}", self.subscription)).is_some();
        Ok(has(SEAL) && !has(UNCLAIMED))
    }

    async fn evidence(&self, is_empty: bool) -> Result<Evidence> {
        let (admin, topic) = (&self.client.admin, &self.topic);
        let (internal, stats, expiry) =
            tokio::try_join!(admin.get(topic, "internalStats"), admin.get(topic, "stats"), admin.expiry(topic))?;
        let cursor = internal.pointer(&format!("/cursors/{}/markDeletePosition", self.subscription));
        let expired =
            stats.pointer(&format!("/subscriptions/{}/totalMsgExpired", self.subscription)).and_then(Value::as_u64);
        let acknowledged = cursor.and_then(Value::as_str).and_then(parse_id);
        Ok(Evidence {
            acknowledged,
            is_sealed: internal.pointer(&format!("/cursors/{}/properties/{SEAL}", self.subscription)).is_some(),
            expiry,
            has_expired: expired > Some(0),
            is_empty,
            revision: admin.ledgers(topic).await?.map(|ledgers| ledgers.version),
            trusts_settings: self.was_just_idle || self.client.pulsar.trusts_settings,
            now: unix_millis(SystemTime::now()),
        })
    }

    /// Opens the partition, and makes the subscription retain it from the cursor on.
    pub(super) async fn open(self, cursor: &mut Cursor) -> Result<Partition> {
        let (reader, anchor) = self.verify(*cursor).await?;
        let hold = || Consumer::holder(&self.client, &self.topic, &self.subscription);
        let (now, mut holder) = (unix_millis(SystemTime::now()), hold().await?);
        let mut bounds = holder.bounds().await?;
        let first = match cursor.state {
            // A command has moved the position back, or expiry has moved the subscription forward.
            _ if anchor.is_some() => (bounds.acknowledged >= cursor.entry).then_some(cursor.entry),
            State::New if cursor.entry == EntryId::EARLIEST => Some(cursor.entry),
            State::New => (bounds.acknowledged != cursor.entry).then_some(cursor.entry.next()),
            _ => None,
        };
        if let Some(first) = first {
            holder.seek(first).await?;
            holder = hold().await?;
            bounds = holder.bounds().await?;
        }
        holder.acknowledge_with(bounds.acknowledged, if self.is_first_start { &[SEAL, UNCLAIMED] } else { &[SEAL] });
        let needs_revision = anchor.is_none() || cursor.revision.is_some();
        let ledgers = if needs_revision { self.client.admin.ledgers(&self.topic).await? } else { None };
        // A broker handles requests in order, so it has the acknowledgement before this position is committed.
        let last = holder.bounds().await?.last;
        if anchor.is_none() {
            *cursor = Cursor { entry: cursor.entry.max(bounds.acknowledged), state: State::Held, ..*cursor };
            cursor.time = if cursor.time == 0 && cursor.has_reached(last) { now } else { cursor.time };
        } else if let Some(anchor) = anchor.as_ref().filter(|_| cursor.state == State::New) {
            *cursor = Cursor { state: State::Read, time: anchor.metadata.publish_time, ..*cursor };
        }
        cursor.revision =
            ledgers.filter(|_| cursor.has_reached(last)).and_then(|ledgers| ledgers.version_after(cursor.entry));
        let unfinished = anchor.filter(|_| cursor.state != State::Read);
        let place = Self { was_just_idle: false, ..self };
        Ok(Partition { place, reader, holder, unfinished, acknowledged: bounds.acknowledged })
    }
}

impl Partition {
    pub(super) fn poll_entry(&mut self, context: &mut Context<'_>) -> Poll<Result<Entry>> {
        let polled =
            self.unfinished.take().map_or_else(|| self.reader.poll_entry(context), |entry| Poll::Ready(Ok(entry)));
        polled.map_err(|error| error.during(format!("cannot read {}", self.place.topic)))
    }

    /// Whether the reader may have been moved past unread messages. Ids also have gaps between ledgers and for
    /// transactions, but then the subscription is still behind the cursor. An idle reader had no backlog to lose.
    pub(super) async fn may_have_skipped(&self, cursor: Cursor, received: EntryId) -> Result<bool> {
        Ok(cursor.revision.is_none()
            && received > cursor.entry.next()
            && self.holder.bounds().await?.acknowledged > cursor.entry)
    }
}
