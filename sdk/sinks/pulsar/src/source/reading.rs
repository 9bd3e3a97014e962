//! Reads all partitions of a topic in turns.

use std::{
    collections::VecDeque,
    future::poll_fn,
    task::Poll,
    time::{Duration, SystemTime},
};

use futures_util::future::try_join_all;
use tokio::time::{Instant, timeout};

use super::{
    partition::{Partition, Place},
    position::{Cursor, State},
    record::Received,
};
use crate::{
    error::{Error, Result},
    message::{EntryId, unix_millis},
    wire::Entry,
};

/// The buffers of all partitions together.
const BUFFER_BYTES: usize = 16 << 20;
/// A note that changes the position costs a commit.
const NOTE_INTERVAL: Duration = Duration::from_secs(60);

pub(super) struct Reading {
    partitions: Vec<Partition>,
    /// After the last message that was taken.
    pub(super) cursors: Vec<Cursor>,
    /// The rest of the last entry.
    pending: VecDeque<Received>,
    turn: usize,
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
            listed_at: Instant::now(),
            noted_at: None,
        }
    }

    /// Opens the partitions that are not open yet.
    pub(super) async fn open(&mut self, places: Vec<Place>) -> Result<()> {
        if places.len() < self.cursors.len() {
            let (before, now) = (self.cursors.len(), places.len());
            return Err(Error::Lost(format!("the topic was recreated: it had {before} partitions, and now has {now}")));
        }
        self.cursors.resize(places.len(), Cursor::new(EntryId::EARLIEST));
        let added = places.into_iter().zip(&mut self.cursors).skip(self.partitions.len());
        let opening: Vec<_> = added.map(|(place, cursor)| place.open(cursor)).collect();
        self.partitions.extend(try_join_all(opening).await?);
        let share = BUFFER_BYTES / self.partitions.len().max(1);
        self.partitions.iter_mut().for_each(|partition| partition.reader.buffer_bytes = share);
        self.listed_at = Instant::now();
        Ok(())
    }

    /// The last entry of each partition.
    pub(super) async fn ends(&self) -> Result<Vec<EntryId>> {
        let bounds = try_join_all(self.partitions.iter().map(|partition| partition.reader.bounds())).await?;
        Ok(bounds.into_iter().map(|bounds| bounds.last).collect())
    }

    /// Notes which partitions have nothing unread, so that a later start can tell whether anything can have expired.
    pub(super) async fn note_idle_partitions(&mut self, has_ttl: bool) -> Result<()> {
        if self.noted_at.is_some_and(|at| at.elapsed() < NOTE_INTERVAL) {
            return Ok(());
        }
        let now = unix_millis(SystemTime::now());
        let exposed =
            self.partitions.iter().zip(&mut self.cursors).filter(|(_, cursor)| has_ttl || !cursor.is_anchored());
        let notes = exposed.map(async |(partition, cursor)| {
            let ledgers = partition.place.client.admin.ledgers(&partition.place.topic).await?;
            if cursor.has_reached(partition.reader.bounds().await?.last) {
                let revision = ledgers.and_then(|ledgers| ledgers.version_after(cursor.entry));
                *cursor = Cursor { time: if has_ttl { now } else { cursor.time }, revision, ..*cursor };
            }
            Ok::<_, Error>(())
        });
        try_join_all(notes.collect::<Vec<_>>()).await?;
        self.noted_at = Some(Instant::now());
        Ok(())
    }

    /// Fails if a subscription is no longer held.
    pub(super) fn check(&self) -> Result<()> {
        let closed = self.partitions.iter().find(|partition| !partition.holder.is_open());
        closed.map_or(Ok(()), |closed| {
            Err(Error::Unavailable(format!("the broker closed the subscription to {}", closed.place.topic)))
        })
    }

    /// The next message, if one arrives in time.
    pub(super) async fn next(&mut self, wait: Duration) -> Result<Option<Received>> {
        while self.pending.is_empty() {
            let Ok((index, entry)) = timeout(wait, self.next_entry()).await else { return Ok(None) };
            self.accept(index, entry?).await?;
        }
        let received = self.pending.pop_front();
        if let Some((received, cursor)) =
            received.as_ref().and_then(|received| Some((received, self.cursors.get_mut(received.partition)?)))
        {
            *cursor = received.cursor;
        }
        Ok(received)
    }

    async fn next_entry(&mut self) -> (usize, Result<Entry>) {
        poll_fn(|context| {
            for _ in 0..self.partitions.len() {
                self.turn = (self.turn + 1) % self.partitions.len();
                if let Some(Poll::Ready(entry)) =
                    self.partitions.get_mut(self.turn).map(|partition| partition.poll_entry(context))
                {
                    return Poll::Ready((self.turn, entry));
                }
            }
            Poll::Pending
        })
        .await
    }

    async fn accept(&mut self, index: usize, entry: Entry) -> Result<()> {
        let Some((partition, cursor)) = self.partitions.get_mut(index).zip(self.cursors.get_mut(index)) else {
            return Ok(());
        };
        if partition.may_have_skipped(*cursor, entry.id).await? {
            *partition = partition.place.clone().open(cursor).await?;
            return Ok(());
        }
        let read = match cursor.state {
            State::Inside(read) if entry.id == cursor.entry => read as usize,
            // The subscription's start can lie after the reader's.
            _ if entry.id <= cursor.entry => return Ok(()),
            _ => 0,
        };
        self.pending.extend(Received::all(entry, &partition.place.topic, index).skip(read));
        Ok(())
    }

    /// Keeps the entry of each cursor, as the proof for the next start.
    pub(super) fn acknowledge(&mut self, cursors: &[Cursor]) {
        for (partition, cursor) in self.partitions.iter_mut().zip(cursors) {
            let is_unclaimed = std::mem::take(&mut partition.place.is_first_start);
            if cursor.is_anchored() && cursor.entry.previous() > partition.acknowledged {
                partition.acknowledged = cursor.entry.previous();
            } else if !is_unclaimed {
                continue;
            }
            partition.holder.acknowledge(partition.acknowledged);
        }
    }
}
