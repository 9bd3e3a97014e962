//! Reads one partition through the job's subscription, and detects a reset or expiry that skips unread messages.

use std::time::{Duration, SystemTime};

use tokio::time::timeout;

use super::{
    chunks::Chunks,
    subscription::{EXPIRED, PLAIN, Place, SEAL, UNCLAIMED},
    position::{Cursor, State},
};
use crate::{
    error::Result,
    message::{EntryId, unix_millis},
    wire::{Bounds, Consumer, Entry},
};

/// After this much silence, the compacted ledger has probably ended.
const COMPACTED_WAIT: Duration = Duration::from_millis(300);

pub(super) struct Partition {
    pub(super) place: Place,
    pub(super) consumer: Consumer,
    pub(super) chunks: Chunks,
    compacted: Option<Consumer>,
    /// The job has acknowledged its commits up to here.
    acknowledged: EntryId,
    /// No unread message precedes the entry after this one.
    cleared_to: EntryId,
    /// This many queued entries need no check for a gap: they arrived before the subscription was last found in place.
    proved: usize,
    has_transactions: bool,
    /// The job has met no transaction here. The seal stores this as [`PLAIN`].
    is_plain: bool,
    /// The value of the property [`EXPIRED`].
    expired: u64,
}

impl Place {
    /// Opens the partition at a cursor, which is `is_committed` unless the job has read beyond its last commit.
    pub(super) async fn open(self, cursor: &mut Cursor, is_committed: bool) -> Result<Partition> {
        let now = unix_millis(SystemTime::now());
        let mut standing = self.verify(cursor.retained(), None).await?;
        let mut consumer = self.subscribe().await?;
        let mut bounds = consumer.bounds().await?;
        // The subscription has moved since the check, or the admin API did not show it.
        if Some(bounds.acknowledged) > standing.acknowledged {
            standing = self.verify(cursor.retained(), Some(bounds.acknowledged)).await?;
        }
        let is_new = cursor.state == State::New;
        let is_at_start = is_new && cursor.entry == EntryId::EARLIEST;
        // The entry to which the subscription must be moved, if it is not in the right place.
        let first = match () {
            () if is_at_start => Some(cursor.entry),
            () if is_new => (bounds.acknowledged != cursor.entry).then_some(cursor.entry.next()),
            // The subscription has passed messages that still exist.
            () => standing.next.filter(|next| *next <= bounds.acknowledged),
        };
        if let Some(first) = first {
            consumer.seek(first).await?;
            consumer = self.subscribe().await?;
            bounds = consumer.bounds().await?;
        }
        let Bounds { acknowledged, last } = bounds;
        if is_at_start && let Some(end) = self.compacted_end(acknowledged).await? {
            *cursor = Cursor { state: State::Held, time: now, compacted_to: Some(end), ..*cursor };
        } else if is_new {
            *cursor = Cursor { entry: cursor.entry.max(acknowledged), state: State::Held, ..*cursor };
            cursor.time = if cursor.has_reached(last) { now } else { cursor.time };
        } else if first.is_none() && acknowledged.0 > cursor.entry.0 && cursor.retained() == *cursor {
            // Nothing unread precedes the subscription. A position in its ledger keeps that provable.
            *cursor = Cursor { entry: acknowledged, state: State::Held, ..*cursor };
        }
        consumer.after = cursor.retained().read_through();
        let mut partition = Partition {
            expired: self.expired().await?,
            is_plain: self.is_plain().await?,
            place: self,
            consumer,
            chunks: Chunks::default(),
            compacted: None,
            acknowledged: EntryId::EARLIEST,
            cleared_to: acknowledged,
            proved: 0,
            has_transactions: false,
        };
        // Only the messages after `cursor` were checked. If the last commit is earlier, a new seal could hide from the
        // next start that the messages in between are gone.
        if is_committed || is_new {
            partition.seal(acknowledged);
            // A broker handles requests in order, so it has the seal before this position is committed.
            partition.consumer.bounds().await?;
        }
        if is_new {
            partition.note_revision(cursor).await?;
        }
        Ok(partition)
    }

    /// The end of the entries that only the compacted ledger still has, if there are any. `start` is the oldest
    /// position of a subscription, which precedes them while the partition has no entry.
    async fn compacted_end(&self, start: EntryId) -> Result<Option<EntryId>> {
        let mut compacted =
            Consumer::compacted(&self.client, &self.topic, &self.subscription, EntryId::EARLIEST).await?;
        let Some(first) = compacted.next_after(EntryId::EARLIEST).await? else { return Ok(None) };
        if first.id <= start {
            return Ok(Some(start));
        }
        let last = compacted.bounds().await?.last;
        let original = self.reader(EntryId::EARLIEST).await?.next_after(EntryId::EARLIEST).await?;
        Ok(Some(original.map_or(last, |original| original.id.previous())).filter(|end| first.id <= *end))
    }

    /// The first entry of the compacted ledger after `after` and up to `end`, with its reader.
    async fn first_compacted(&self, after: EntryId, end: EntryId) -> Result<Option<(Consumer, Entry)>> {
        let mut reader = Consumer::compacted(&self.client, &self.topic, &self.subscription, after).await?;
        let first = reader.next_after(after).await?.filter(|entry| entry.id <= end);
        Ok(first.map(|entry| (reader, entry)))
    }
}

impl Partition {
    fn seal(&self, through: EntryId) {
        let mut properties = vec![(SEAL, 1)];
        properties.extend(self.place.is_first_start.then_some((UNCLAIMED, 1)));
        properties.extend((self.expired > 0).then_some((EXPIRED, self.expired)));
        properties.extend(self.is_plain.then_some((PLAIN, 1)));
        self.consumer.acknowledge(through, &properties);
    }

    /// Acknowledges everything before a committed cursor.
    pub(super) async fn acknowledge(&mut self, cursor: Cursor) {
        let through = cursor.retained().read_through();
        let is_unclaimed = std::mem::take(&mut self.place.is_first_start);
        if cursor.state == State::New || (through <= self.acknowledged && !is_unclaimed) {
            return;
        }
        self.acknowledged = self.acknowledged.max(through);
        self.seal(self.acknowledged);
        // The broker moves the subscription past the transaction markers that follow. Noting that saves a later check.
        if self.has_transactions
            && let Ok(bounds) = self.consumer.bounds().await
            && bounds.last == through
        {
            self.cleared_to = self.cleared_to.max(bounds.acknowledged);
        }
    }

    /// The next entry of the compacted ledger. A reader can be moved, so only a new one confirms the ledger's end.
    pub(super) async fn next_compacted(&mut self, cursor: Cursor, end: EntryId) -> Result<Option<Entry>> {
        let mut after = Cursor { compacted_to: None, ..cursor }.retained().read_through();
        if let Some(reader) = &mut self.compacted {
            let entry = timeout(COMPACTED_WAIT, reader.next()).await.ok().transpose()?;
            if entry.as_ref().is_some_and(|entry| entry.id <= end) {
                return Ok(entry);
            }
            after = cursor.read_through();
        }
        let entry;
        (self.compacted, entry) = self.place.first_compacted(after, end).await?.unzip();
        Ok(entry)
    }

    /// Whether messages before this entry were skipped, and can still be read. A gap in the ids does not prove that,
    /// since new ledgers and transactions also leave gaps.
    pub(super) async fn has_skipped(&mut self, cursor: Cursor, received: &Entry) -> Result<bool> {
        self.has_transactions |= received.metadata.txnid_least_bits.is_some();
        self.is_plain = !self.has_transactions;
        let is_proved = self.proved > 0;
        self.proved = self.proved.saturating_sub(1);
        let cleared_to = self.cleared_to.max(cursor.read_through());
        if is_proved || received.id <= cleared_to.next() {
            return Ok(false);
        }
        let queued = self.consumer.queued();
        let acknowledged = self.consumer.bounds().await?.acknowledged;
        if acknowledged <= cleared_to {
            self.proved = queued;
        }
        Ok(self.passed_message(cursor, acknowledged).await?.is_some_and(|next| next < received.id))
    }

    /// The first unread message, if the subscription has passed it.
    async fn passed_message(&mut self, cursor: Cursor, acknowledged: EntryId) -> Result<Option<EntryId>> {
        if acknowledged <= self.cleared_to.max(cursor.read_through()) {
            return Ok(None);
        }
        let standing = self.place.verify(Cursor { chunks_from: None, ..cursor }, Some(acknowledged)).await?;
        let passed = standing.next.filter(|next| *next <= acknowledged);
        if passed.is_none() {
            self.cleared_to = acknowledged;
        }
        Ok(passed)
    }

    /// Checks a partition that delivers nothing, and moves its cursor along with the broker's ledgers. With
    /// `notes_time`, it also notes that nothing is unread. Returns whether skipped messages can still be read.
    pub(super) async fn check_idle(&mut self, cursor: &mut Cursor, notes_time: bool) -> Result<bool> {
        if cursor.compacted_to.is_some() || self.consumer.queued() > 0 {
            return Ok(false);
        }
        let now = unix_millis(SystemTime::now());
        let Bounds { acknowledged, last } = self.consumer.bounds().await?;
        if self.passed_message(*cursor, acknowledged).await?.is_some() {
            return Ok(true);
        } else if !cursor.has_reached(last) {
            return Ok(false);
        }
        self.chunks.expire(now);
        cursor.chunks_from = self.chunks.oldest();
        if cursor.chunks_from.is_some() {
            return Ok(false);
        }
        let is_committed = self.acknowledged >= cursor.entry;
        if acknowledged.0 > cursor.entry.0 {
            *cursor = Cursor { entry: acknowledged, state: State::Held, ..*cursor };
        }
        if notes_time {
            cursor.time = cursor.time.max(now);
            self.note_revision(cursor).await?;
        }
        // Clearing an empty backlog has lost nothing.
        if is_committed {
            self.seal(acknowledged);
        }
        Ok(false)
    }

    /// Lets a later start prove that nothing has expired, however long the job was stopped.
    async fn note_revision(&mut self, cursor: &mut Cursor) -> Result<()> {
        if self.place.lifetime_seconds.is_none() {
            return Ok(());
        }
        let (expired, ledgers) =
            tokio::try_join!(self.place.expired(), self.place.client.admin.ledgers(&self.place.topic))?;
        if cursor.has_reached(self.consumer.bounds().await?.last) {
            cursor.revision = ledgers.and_then(|ledgers| ledgers.version_after(cursor.entry));
            self.expired = expired;
        }
        Ok(())
    }
}
