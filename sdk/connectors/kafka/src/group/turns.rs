//! Moves partitions' positions into one client, and back, so that a copy can commit all its partitions together.
//!
//! A commit belongs to one client. So for one *turn*, the client of the copy's first partition, the *lead*, commits the
//! offsets of the others, its *followers*. A turn lasts until the copy's assignment changes.
//!
//! | Role | Its stored position holds |
//! |---|---|
//! | Alone | Its own offset |
//! | Lead | The turn, and the offsets of all its partitions |
//! | Follower | The turn, the lead's name, and its offset at the start of the turn |
//!
//! If the lead's position has the follower's turn, it holds the follower's true offset. Otherwise the follower's own
//! offset is the true one. Turn numbers increase for each partition. They are times in milliseconds, so that they also
//! increase after the loss of a coordinator's store.
//!
//! # Protocol
//!
//! Every write to a position raises the client's epoch, on the condition that no process has opened the client since
//! the position was read.
//!
//! To begin a turn, a copy:
//!
//! 1. ends any turn that its partitions are part of, and finishes their transactions;
//! 2. stores the lead's position;
//! 3. stores each follower's position;
//! 4. opens the lead as a job, only if it still has the epoch of step 2.
//!
//! To end a turn, any copy:
//!
//! 1. opens the lead with the sink, which fences its owner and settles its last commit;
//! 2. gives each follower of that turn its final offset;
//! 3. stores the lead's position without followers.
//!
//! Two invariants follow:
//!
//! - A partition has one writer. It is read only while its client names the running lead, and it can leave only after
//!   that lead is fenced.
//! - Every step can be interrupted, and repeated by another copy. A lead drops an offset only after the follower has
//!   it.
//!
//! A paused copy can still add a follower to a turn that has ended. Its job then fails step 4, and the follower's own
//! offset is correct.
//!
//! # The destination
//!
//! The continuity check compares each client with the destination, but a partition's output may belong to any client
//! that has led it.
//!
//! - A copy verifies all clients of the group before it joins.
//! - Every 30 seconds, it verifies those followers that have output of their own. It stops doing so once its lead has
//!   output too, because a failover then cannot lose their output without the lead's.
//! - The destination keeps only a client's last commit. That commit therefore also lists the offsets at which the
//!   client stopped leading other partitions, for up to 2,000 of them.
//!
//! `seek --to destination` gives each affected partition the offset of its newest turn in the destination. If a lost
//! commit lies before later output of the same partition, the command stops and names the gap. A client whose
//! destination is ahead of the coordinator has lost nothing.
//!
//! A partition that runs alone keeps the number of its last turn. Its output therefore hides a gap in that turn.
//!
//! # Commands
//!
//! A command sees each partition's true offset. Once it is confirmed, it fences the leads and stores every partition's
//! own position. It stores those of the leads last.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use ratified_runtime::{
    ClientName,
    job::JobError,
    spi::{SplitPositions, StoredPosition},
};

use super::names::{client_name, parse_client};
use crate::source::{
    KafkaPosition, Partition,
    readers::{ReaderIds, is_recorded},
    sharing::next_turn,
};

/// The requests to the coordinator that are in flight.
const CONCURRENCY: usize = 16;
/// Inspections share the sink's committer.
const CONCURRENT_CHECKS: usize = 4;
const WATCH_INTERVAL: Duration = Duration::from_secs(30);

pub(super) type Stored = StoredPosition<KafkaPosition>; // It `is_settled` if its client has no unfinished transaction.

pub(super) struct Clients {
    pub(super) group: Arc<str>,
    /// Its `recover` fences a client's owner, finishes its transactions and returns the final position.
    pub(super) positions: SplitPositions,
}

async fn each<I, T, F: Future<Output = Result<T, JobError>>>(
    items: impl IntoIterator<Item = I>,
    limit: usize,
    work: impl Fn(I) -> F,
) -> Result<Vec<T>, JobError> {
    stream::iter(Vec::from_iter(items.into_iter().map(work))).buffered(limit).try_collect().await
}

impl Clients {
    fn client(&self, (topic, number): &Partition) -> Result<ClientName, JobError> {
        parse_client(&client_name(&self.group, topic, number))
    }

    pub(super) async fn read(&self, partition: Partition) -> Result<Stored, JobError> {
        self.positions.read(&self.client(&partition)?).await
    }

    /// The reader schemas of a topic's first partition, which an added one takes over.
    pub(super) async fn first_schemas(&self, topic: &Arc<str>) -> Result<Option<Arc<ReaderIds>>, JobError> {
        let Some(own) = self.read((topic.clone(), 0)).await?.position else { return Ok(None) };
        // A follower that has not recorded its schemas reads as its lead does.
        if !is_recorded(own.schemas.as_ref())
            && let Some(lead) = own.lead()
        {
            return Ok(self.read(lead.clone()).await?.position.and_then(|lead| lead.schemas_of(topic)));
        }
        Ok(own.schemas_of(topic))
    }

    async fn replace(&self, seen: Stored, position: KafkaPosition) -> Result<Stored, JobError> {
        let description = position.to_string();
        self.positions.replace(&seen, position, &description).await
    }

    /// Compares the commits of these partitions' clients with the destination.
    pub(super) async fn verify(&self, partitions: Vec<Partition>) -> Result<(), JobError> {
        let verify = |partition: Partition| async move { self.positions.verify(&self.client(&partition)?).await };
        each(partitions, CONCURRENT_CHECKS, verify).await.map(drop)
    }

    /// Ends any turn that the partition is part of, and returns its own position.
    pub(super) async fn free(&self, partition: Partition, mut stored: Stored) -> Result<Stored, JobError> {
        while let Some(position) = stored.position.clone().filter(|position| !position.is_alone()) {
            let Some(lead) = position.lead() else { return self.dissolve(partition, stored).await };
            let seen = self.read(lead.clone()).await?;
            if seen.position.as_ref().is_some_and(|lead| position.follows(lead)) {
                self.dissolve(lead.clone(), seen).await?;
                stored = self.read(partition.clone()).await?;
                continue;
            }
            // The turn ended before this follower joined it, so the follower's own offset is true. But a lead that has
            // not reached this turn may have lost its commits, so it is first opened with the sink, as a job is.
            if seen.position.as_ref().is_none_or(|lead| lead.turn() < position.turn()) {
                self.positions.recover(&seen).await?;
            }
            stored = self.store_alone(partition.clone(), stored, None).await?;
        }
        Ok(stored)
    }

    /// Finishes the client's transactions, and stores its position as alone. `lead` may hold its newer offset.
    async fn store_alone(
        &self,
        partition: Partition,
        seen: Stored,
        lead: Option<&KafkaPosition>,
    ) -> Result<Stored, JobError> {
        let seen = if seen.is_settled { seen } else { self.positions.recover(&seen).await? };
        match seen.position.as_ref().filter(|position| !position.is_alone()) {
            Some(position) => self.replace(seen.clone(), position.alone(&partition, lead)).await,
            None => Ok(seen),
        }
    }

    /// Fences a lead, and gives each follower its final offset. The lead keeps those until all have them.
    async fn dissolve(&self, lead: Partition, seen: Stored) -> Result<Stored, JobError> {
        let stored = self.positions.recover(&seen).await?;
        let Some(last) = stored.position.clone().filter(KafkaPosition::is_lead) else { return Ok(stored) };
        let followers = Vec::from_iter(last.held().filter(|partition| *partition != lead));
        each(followers, CONCURRENCY, |follower| self.release(follower, &lead, &last)).await?;
        self.store_alone(lead, stored, None).await
    }

    async fn release(&self, follower: Partition, lead: &Partition, last: &KafkaPosition) -> Result<(), JobError> {
        let seen = self.read(follower.clone()).await?;
        if seen.position.as_ref().is_some_and(|own| own.lead() == Some(lead) && own.follows(last)) {
            self.store_alone(follower, seen, Some(last)).await?;
        }
        Ok(())
    }

    /// Ends a turn that this copy has finished, unless another copy has already done so.
    pub(super) async fn end_turn(&self, lead: Partition, turn: u64) -> Result<(), JobError> {
        let seen = self.read(lead.clone()).await?;
        if seen.position.as_ref().is_some_and(|position| position.is_lead() && position.turn() == turn) {
            self.dissolve(lead, seen).await?;
        }
        Ok(())
    }

    /// The own positions of partitions, with all their transactions finished.
    pub(super) async fn take_over(&self, partitions: &[Partition]) -> Result<BTreeMap<Partition, Stored>, JobError> {
        let is_free =
            |stored: &Stored| stored.is_settled && stored.position.as_ref().is_none_or(KafkaPosition::is_alone);
        let seen = each(partitions.to_vec(), CONCURRENCY, |partition| self.read(partition)).await?;
        let mut all = BTreeMap::new();
        for (partition, mut stored) in partitions.iter().cloned().zip(seen) {
            if !is_free(&stored) {
                stored = self.free(partition.clone(), self.read(partition.clone()).await?).await?;
            }
            if !stored.is_settled {
                stored = self.positions.recover(&stored).await?;
            }
            if !is_free(&stored) {
                return Err(ratified_runtime::RuntimeError::Contended { client: stored.client }.into());
            }
            all.insert(partition, stored);
        }
        Ok(all)
    }

    /// Makes the first partition the lead of the others, with these offsets. Returns the lead's stored position.
    pub(super) async fn begin_turn(
        &self,
        mut all: BTreeMap<Partition, Stored>,
        offsets: KafkaPosition,
    ) -> Result<Stored, JobError> {
        let turn = next_turn(all.values().filter_map(|stored| Some(stored.position.as_ref()?.turn())));
        let (lead, seen) = all.pop_first().ok_or_else(|| super::errors::invalid("a turn needs a partition"))?;
        let leading = offsets.clone().leading(seen.position.as_ref(), turn);
        let stored = self.replace(seen, leading).await?;
        let mut followers = Vec::new();
        for (partition, seen) in all {
            let start = offsets.part(&partition).ok_or_else(|| super::errors::invalid("a partition has no offset"))?;
            followers.push((start.following(seen.position.as_ref(), lead.clone(), turn), seen));
        }
        each(followers, CONCURRENCY, |(position, seen)| self.replace(seen, position)).await?;
        Ok(stored)
    }
}

/// Checks that the destination keeps the output that `writers` committed before this turn. Once the lead has output
/// too, the destination cannot lose theirs without the lead's. Returns only an error.
pub(super) async fn watch(
    clients: impl Fn() -> Clients,
    lead: &Partition,
    begun: &Stored,
    writers: Vec<Partition>,
    is_temporary: impl Fn(&JobError) -> bool,
) -> JobError {
    let mut is_covered = writers.is_empty(); // `last_write` below is a client's last commit with output.
    while !is_covered {
        tokio::time::sleep(WATCH_INTERVAL).await;
        let clients = clients();
        let lead = lead.clone();
        let writers = writers.clone();
        let check = async move {
            let has_written = clients.read(lead).await?.last_write != begun.last_write;
            clients.verify(writers).await.map(|()| has_written)
        };
        match check.await {
            Err(error) if !is_temporary(&error) => return error,
            Err(_) => {}
            Ok(has_written) => is_covered = has_written,
        }
    }
    std::future::pending().await
}
