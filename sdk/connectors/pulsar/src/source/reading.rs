//! Reads all partitions of a topic in turns, and unpacks their entries into the messages that the source returns. A new
//! job first reads the *compacted ledger*, which has each key's newest message even after the originals are deleted.
//! `check_idle` and `check_gap` return `Reopen` if the subscription has passed unread messages that still exist, and
//! fail if those may be gone. A large message arrives in several entries, its *chunks*.

use std::{collections::VecDeque, future::poll_fn, task::Poll, time::Duration};

use futures_util::future::{join_all, try_join_all};
use tokio::time::{Instant, timeout};

use super::{
    partition::{Action, OpenAt, Partition},
    position::{Cursor, State},
    record::Received,
    subscription::Subscription,
};
use crate::{
    error::{Error, Result},
    message::EntryId,
    wire::Entry,
};

/// The buffers of all partitions together.
const BUFFER_BYTES: usize = 16 << 20;
/// An idle partition notes in its cursor when nothing was unread. That changes the position, and so costs a commit.
const MAX_NOTE_INTERVAL: Duration = Duration::from_secs(60);

pub(super) struct Reading {
    partitions: Vec<Partition>,
    /// After the last message that was taken.
    pub(super) cursors: Vec<Cursor>,
    /// The rest of the last entry.
    pending: VecDeque<Received>,
    turn: usize,
    /// Whether a cursor may still be in a compacted ledger.
    has_compacted: bool,
    pub(super) listed_at: Instant,
    noted_at: Option<Instant>,
}

impl Reading {
    pub(super) fn new(cursors: Vec<Cursor>) -> Self {
        Self {
            partitions: Vec::new(),
            cursors,
            pending: VecDeque::new(),
            turn: 0,
            has_compacted: false,
            listed_at: Instant::now(),
            noted_at: None,
        }
    }

    /// Opens the partitions that are not open yet.
    pub(super) async fn open(&mut self, subscriptions: Vec<Subscription>) -> Result<()> {
        if subscriptions.len() < self.cursors.len() {
            let before = self.cursors.len();
            let now = subscriptions.len();
            return Err(Error::Lost(format!("the topic was recreated: it had {before} partitions, and now has {now}")));
        }
        self.cursors.resize(subscriptions.len(), Cursor::new(EntryId::EARLIEST));
        let added = subscriptions.into_iter().zip(&mut self.cursors).skip(self.partitions.len());
        let opening: Vec<_> =
            added.map(|(subscription, cursor)| Partition::open(subscription, cursor, OpenAt::LastCommit)).collect();
        self.partitions.extend(try_join_all(opening).await?);
        self.share_buffer();
        self.has_compacted = true;
        self.listed_at = Instant::now();
        Ok(())
    }

    fn share_buffer(&mut self) {
        let share = BUFFER_BYTES / self.partitions.len().max(1);
        self.partitions.iter_mut().for_each(|partition| partition.consumer.limit_buffer(share));
    }

    /// Subscribes again, so that the broker repeats the entries after the cursor.
    async fn reopen(&mut self, index: usize) -> Result<()> {
        if let Some((partition, cursor)) = self.partitions.get_mut(index).zip(self.cursors.get_mut(index)) {
            partition.consumer.close();
            *partition = Box::pin(Partition::open(partition.subscription.clone(), cursor, OpenAt::LastRead)).await?;
        }
        self.share_buffer();
        Ok(())
    }

    pub(super) async fn ends(&self) -> Result<Vec<EntryId>> {
        let bounds = try_join_all(self.partitions.iter().map(|partition| partition.consumer.bounds())).await?;
        Ok(bounds.into_iter().map(|bounds| bounds.last).collect())
    }

    /// How often the time must be noted in a topic whose unread messages stay this long.
    pub(super) fn note_interval(lifetime_seconds: u64) -> Duration {
        (Duration::from_secs(lifetime_seconds) / 4).clamp(Duration::from_secs(1), MAX_NOTE_INTERVAL)
    }

    /// Checks the partitions that deliver nothing. No message may be pending.
    pub(super) async fn check_idle(&mut self, lifetime_seconds: Option<u64>) -> Result<()> {
        let is_due = |seconds| self.noted_at.is_none_or(|at| at.elapsed() >= Self::note_interval(seconds));
        let stores_time = lifetime_seconds.is_some_and(is_due);
        if stores_time {
            self.noted_at = Some(Instant::now());
        }
        let mut checks = Vec::new();
        for (partition, cursor) in self.partitions.iter_mut().zip(&mut self.cursors) {
            partition.subscription.lifetime_seconds = lifetime_seconds;
            checks.push(partition.check_idle(cursor, stores_time));
        }
        for (index, action) in try_join_all(checks).await?.into_iter().enumerate() {
            if action == Action::Reopen {
                self.reopen(index).await?;
            }
        }
        Ok(())
    }

    pub(super) fn has_pending(&self) -> bool {
        !self.pending.is_empty()
    }

    /// The next message, if one arrives in time. It stays the next until it is [taken](Self::take).
    pub(super) async fn peek(&mut self, wait: Duration) -> Result<Option<&mut Received>> {
        while self.pending.is_empty() {
            if self.has_compacted {
                self.read_compacted().await?;
                continue;
            }
            match timeout(wait, self.next_entry()).await {
                Err(_) => break,
                Ok((index, Err(Error::Overflow(_)))) => self.reopen(index).await?,
                Ok((index, entry)) => self.accept(index, entry?).await?,
            }
        }
        Ok(self.pending.front_mut())
    }

    pub(super) fn take(&mut self) -> Option<Received> {
        let received = self.pending.pop_front()?;
        *self.cursors.get_mut(received.partition)? = received.cursor;
        Some(received)
    }

    /// Reads one entry of the first partition that is still in its compacted ledger.
    async fn read_compacted(&mut self) -> Result<()> {
        let mut all = self.partitions.iter_mut().zip(&mut self.cursors).enumerate();
        let found = all.find_map(|(index, (partition, cursor))| Some((index, cursor.compacted_to?, partition, cursor)));
        let Some((index, end, partition, cursor)) = found else {
            self.has_compacted = false;
            return Ok(());
        };
        match partition.compacted.next(&partition.subscription, *cursor, end).await? {
            Some(entry) => self.unpack(index, entry),
            None => *cursor = cursor.oldest_needed(), // The ledger has ended, so the original entries follow.
        }
        Ok(())
    }

    async fn next_entry(&mut self) -> (usize, Result<Entry>) {
        poll_fn(|context| {
            for _ in 0..self.partitions.len() {
                self.turn = (self.turn + 1) % self.partitions.len();
                if let Some(Partition { consumer, subscription, .. }) = self.partitions.get_mut(self.turn)
                    && let Poll::Ready(entry) = consumer.poll_entry(context)
                {
                    let entry = entry.map_err(|error| error.during(format!("cannot read {}", subscription.topic)));
                    return Poll::Ready((self.turn, entry));
                }
            }
            Poll::Pending
        })
        .await
    }

    async fn accept(&mut self, index: usize, entry: Entry) -> Result<()> {
        let Some((partition, cursor)) = self.partitions.get_mut(index).zip(self.cursors.get(index)) else {
            return Ok(());
        };
        if partition.check_gap(*cursor, &entry).await? == Action::Reopen {
            return self.reopen(index).await;
        }
        self.unpack(index, entry);
        Ok(())
    }

    /// Queues the unread messages of an entry. Entries before the cursor are delivered again for their chunks.
    fn unpack(&mut self, index: usize, entry: Entry) {
        let Some((partition, cursor)) = self.partitions.get_mut(index).zip(self.cursors.get_mut(index)) else { return };
        let id = entry.id;
        // A compacted message says nothing about the age of the unread ones.
        let time = if cursor.compacted_to.is_some() { cursor.time } else { entry.metadata.publish_time };
        let whole = partition.chunks.add(entry); // `None` while a message lacks chunks.
        let read = match cursor.state {
            State::Inside(read) if id == cursor.entry => read, // This many of the batch's messages were taken.
            _ if id <= cursor.entry => return,
            _ => 0,
        };
        let chunks_from = partition.chunks.oldest();
        let end = Cursor { entry: id, state: State::Read, time, revision: None, chunks_from, ..*cursor };
        if let Some(whole) = whole {
            self.pending.extend(Received::all(whole, &partition.subscription.topic, index, read, end));
        }
        if self.pending.is_empty() {
            *cursor = end;
        }
    }

    pub(super) async fn acknowledge(&mut self, cursors: &[Cursor]) {
        let all = self.partitions.iter_mut().zip(cursors).map(|(partition, cursor)| partition.acknowledge(*cursor));
        join_all(all.collect::<Vec<_>>()).await;
    }
}
