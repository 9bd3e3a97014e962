//! Reads one partition through the job's subscription. `Reading` holds one `Partition` for each.
//!
//! The cursor says what the job has read. The subscription only keeps the broker from deleting the rest, and a reset,
//! a cleared backlog or expiry can move it past unread messages. `check_gap` notices that while entries arrive, and
//! `check_idle` while none do. If the skipped messages still exist, the caller opens the partition again, which moves
//! the subscription back. If they may be gone, the checks fail.

use std::time::SystemTime;

use super::{
    chunks::Chunks,
    compacted::{self, CompactedReader},
    position::{Cursor, State},
    subscription::{EXPIRED, NO_TRANSACTIONS, SEAL, Subscription, UNCLAIMED},
};
use crate::{
    error::Result,
    message::{EntryId, unix_millis},
    wire::{Bounds, Consumer, Entry},
};

pub(super) struct Partition {
    pub(super) subscription: Subscription,
    pub(super) consumer: Consumer,
    pub(super) chunks: Chunks,
    pub(super) compacted: CompactedReader,
    /// The job has acknowledged its commits up to here.
    committed_to: EntryId,
    /// No unread message exists up to here, so the subscription may pass this entry.
    checked_to: EntryId,
    /// This many queued entries need no check for a gap: they arrived before the subscription was last found in place.
    checked_entries: usize,
    transactions: Transactions,
    /// The property [`EXPIRED`]: the broker's count of expired messages at a time when none of them was unread.
    expired_count: u64,
}

/// Whether the partition's entries belong to transactions. A broker moves a subscription past their markers by itself.
#[derive(PartialEq, Eq)]
enum Transactions {
    Unknown,
    Absent,
    Seen,
}

/// Where the cursor is when a partition is opened.
#[derive(PartialEq, Eq)]
pub(super) enum OpenAt {
    LastCommit,
    /// The job may have read beyond its last commit.
    LastRead,
}

#[derive(PartialEq, Eq)]
pub(super) enum Action {
    Continue,
    /// The subscription has skipped messages that can still be read.
    Reopen,
}

impl Partition {
    /// Checks for loss, moves the subscription to the cursor, and updates the cursor with what the broker reports.
    pub(super) async fn open(subscription: Subscription, cursor: &mut Cursor, at: OpenAt) -> Result<Self> {
        let now = unix_millis(SystemTime::now());
        let mut checked = subscription.check_loss(cursor.oldest_needed(), None).await?;
        let mut consumer = subscription.subscribe().await?;
        let mut bounds = consumer.bounds().await?;
        // The subscription has moved since the check, or the admin API did not show it.
        if checked.acknowledged.is_none_or(|before| bounds.acknowledged > before) {
            checked = subscription.check_loss(cursor.oldest_needed(), Some(bounds.acknowledged)).await?;
        }

        // `New`: the subscription has yet to be moved to the cursor. `Held`: it is there, but that entry was not read.
        let is_new = cursor.state == State::New;
        let is_new_at_start = is_new && cursor.entry == EntryId::EARLIEST;
        let seek_to = if is_new_at_start {
            Some(EntryId::EARLIEST)
        } else if is_new {
            (bounds.acknowledged != cursor.entry).then_some(cursor.entry.next())
        } else {
            checked.skipped_by(bounds.acknowledged)
        };
        if let Some(first) = seek_to {
            // A seek closes the consumer.
            consumer.seek(first).await?;
            consumer = subscription.subscribe().await?;
            bounds = consumer.bounds().await?;
        }

        let Bounds { acknowledged, last } = bounds;
        // The *compacted ledger* keeps each key's newest message when the originals are gone. It is read first.
        if is_new_at_start && let Some(end) = compacted::find_end(&subscription, acknowledged).await? {
            *cursor = Cursor { state: State::Held, time: now, compacted_to: Some(end), ..*cursor };
        } else if is_new {
            *cursor = Cursor { entry: cursor.entry.max(acknowledged), state: State::Held, ..*cursor };
            if cursor.has_reached(last) {
                cursor.time = now;
            }
        } else if seek_to.is_none() && cursor.oldest_needed() == *cursor {
            cursor.follow_to_later_ledger(acknowledged);
        }
        consumer.after = cursor.oldest_needed().read_through();

        let expired_count = subscription.expired_count().await?;
        let has_no_transactions = subscription.stats().await?.is_some_and(|stats| stats.has(NO_TRANSACTIONS));
        let mut partition = Self {
            subscription,
            consumer,
            chunks: Chunks::default(),
            compacted: CompactedReader::default(),
            committed_to: EntryId::EARLIEST,
            checked_to: acknowledged,
            checked_entries: 0,
            transactions: if has_no_transactions { Transactions::Absent } else { Transactions::Unknown },
            expired_count,
        };
        // Only the messages after `cursor` were checked. If the last commit is earlier, a new seal could hide from the
        // next start that the messages in between are gone.
        if at == OpenAt::LastCommit || is_new {
            partition.acknowledge_with_seal(acknowledged);
            // A broker handles requests in order, so it has the seal before this position is committed.
            partition.consumer.bounds().await?;
        }
        if is_new {
            partition.store_revision(cursor).await?;
        }
        Ok(partition)
    }

    fn acknowledge_with_seal(&self, through: EntryId) {
        let mut properties = vec![(SEAL, 1)];
        properties.extend(self.subscription.is_first_start.then_some((UNCLAIMED, 1)));
        properties.extend((self.expired_count > 0).then_some((EXPIRED, self.expired_count)));
        properties.extend((self.transactions == Transactions::Absent).then_some((NO_TRANSACTIONS, 1)));
        self.consumer.acknowledge(through, &properties);
    }

    /// Acknowledges everything before a committed cursor, but not what an incomplete chunked message still needs.
    pub(super) async fn acknowledge(&mut self, cursor: Cursor) {
        let through = cursor.oldest_needed().read_through();
        // `UNCLAIMED` marks a subscription that no commit relies on yet. The first commit removes that property, even
        // if the cursor has not moved.
        let is_first_commit = std::mem::take(&mut self.subscription.is_first_start);
        let has_changes = is_first_commit || through > self.committed_to;
        if cursor.state == State::New || !has_changes {
            return;
        }
        self.committed_to = self.committed_to.max(through);
        self.acknowledge_with_seal(self.committed_to);
        // The broker moves the subscription past the transaction markers that follow. Noting that saves a later check.
        if self.transactions == Transactions::Seen
            && let Ok(bounds) = self.consumer.bounds().await
            && bounds.last == through
        {
            self.checked_to = self.checked_to.max(bounds.acknowledged);
        }
    }

    /// Checks whether messages between the cursor and a received entry were skipped. A gap in the ids does not prove
    /// that, since new ledgers and transactions also leave gaps.
    pub(super) async fn check_gap(&mut self, cursor: Cursor, received: &Entry) -> Result<Action> {
        if received.metadata.txnid_least_bits.is_some() {
            self.transactions = Transactions::Seen;
        } else if self.transactions == Transactions::Unknown {
            self.transactions = Transactions::Absent;
        }
        if self.checked_entries > 0 {
            self.checked_entries -= 1;
            return Ok(Action::Continue);
        }
        let checked_to = self.checked_to.max(cursor.read_through());
        if received.id <= checked_to.next() {
            return Ok(Action::Continue);
        }
        let queued = self.consumer.queued();
        let acknowledged = self.consumer.bounds().await?.acknowledged;
        if acknowledged <= checked_to {
            self.checked_entries = queued;
        }
        Ok(match self.first_skipped(cursor, acknowledged).await? {
            Some(skipped) if skipped < received.id => Action::Reopen,
            _ => Action::Continue,
        })
    }

    /// The first unread message, if a subscription at `acknowledged` has passed it. Fails if it may be gone.
    async fn first_skipped(&mut self, cursor: Cursor, acknowledged: EntryId) -> Result<Option<EntryId>> {
        if acknowledged <= self.checked_to.max(cursor.read_through()) {
            return Ok(None);
        }
        // The chunks of incomplete messages are in memory, so a running source does not need them again.
        let checked = self.subscription.check_loss(Cursor { chunks_from: None, ..cursor }, Some(acknowledged)).await?;
        let skipped = checked.skipped_by(acknowledged);
        if skipped.is_none() {
            self.checked_to = acknowledged;
        }
        Ok(skipped)
    }

    /// Checks a partition that delivers nothing, and moves its cursor along with the broker's ledgers. With
    /// `stores_time`, the cursor also records that nothing is unread at this time.
    pub(super) async fn check_idle(&mut self, cursor: &mut Cursor, stores_time: bool) -> Result<Action> {
        if cursor.compacted_to.is_some() || self.consumer.queued() > 0 {
            return Ok(Action::Continue);
        }
        let now = unix_millis(SystemTime::now());
        let Bounds { acknowledged, last } = self.consumer.bounds().await?;
        if self.first_skipped(*cursor, acknowledged).await?.is_some() {
            return Ok(Action::Reopen);
        } else if !cursor.has_reached(last) {
            return Ok(Action::Continue);
        }
        self.chunks.expire(now);
        cursor.chunks_from = self.chunks.oldest();
        if cursor.chunks_from.is_some() {
            return Ok(Action::Continue);
        }
        let is_committed = self.committed_to >= cursor.entry;
        cursor.follow_to_later_ledger(acknowledged);
        if stores_time {
            cursor.time = cursor.time.max(now);
            self.store_revision(cursor).await?;
        }
        // Clearing even an empty backlog erases the seal. With all input committed, that has lost nothing.
        if is_committed {
            self.acknowledge_with_seal(acknowledged);
        }
        Ok(Action::Continue)
    }

    /// Stores the version of the ledger list in a cursor that has nothing unread. A later start can then prove that
    /// nothing has expired, however long the job was stopped.
    async fn store_revision(&mut self, cursor: &mut Cursor) -> Result<()> {
        let subscription = &self.subscription;
        if subscription.lifetime_seconds.is_none() {
            return Ok(());
        }
        let (expired_count, ledgers) =
            tokio::try_join!(subscription.expired_count(), subscription.client.admin.ledgers(&subscription.topic))?;
        if cursor.has_reached(self.consumer.bounds().await?.last) {
            cursor.revision = ledgers.and_then(|ledgers| ledgers.version_after(cursor.entry));
            self.expired_count = expired_count;
        }
        Ok(())
    }
}
