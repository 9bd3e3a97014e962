//! A compare-and-set on a topic.
//!
//! A Pulsar coordinator forgets a transaction when it ends. A repeated commit then gets `TransactionNotFound`, as does
//! the commit of a transaction that timed out. This is the problem of PIP-255. Producer deduplication does not solve
//! it: it is off by default, forgets idle producers, and drops a retried batch with a receipt.
//!
//! `PulsarSink` is a `DirectSink`, so it must commit rows together with a compare-and-set of a marker. Pulsar has no
//! such operation. This module builds it from one unpartitioned topic per client, which has three kinds of message:
//!
//! - An *intent* is written outside the transaction, before its first row. It announces the transaction's id, so that a
//!   successor can abort the transaction.
//! - A *marker* is written inside the transaction. It is the new value.
//! - A *barrier* is written outside any transaction. A broker holds readers back at an open transaction, so receiving
//!   the barrier proves that all earlier markers are final.
//!
//! # Protocol
//!
//! To commit, a writer:
//!
//! 1. reads up to its own intent, and aborts every unresolved transaction with an earlier one;
//! 2. appends a barrier with the *manifest* of its rows, and then its marker;
//! 3. reads up to the barrier;
//! 4. commits if the last marker that it read is the expected one, and aborts otherwise;
//! 5. [confirms](super::confirm) the commit on every partition.
//!
//! Of two writers, the one with the later intent ends the other's transaction before it reads the value. So at most one
//! commits on top of any value. After any error, the SDK aborts the announced transaction and reads the marker, which
//! gives the outcome. A reader that is held back for three seconds aborts the transaction in its way.
//!
//! A broker does not record an abort on a partition that has had no transactional message. A late message of that
//! transaction then holds readers back until a later transaction of the same coordinator ends there. So all writers of
//! a topic choose the same coordinator, and a marker reader that is held back aborts a barrier of its own. That sweep
//! takes effect only after every older transaction of the coordinator has ended. A writer therefore also sweeps before
//! it aborts another writer's first marker. A first marker that times out, or that an operator aborts, can still wait
//! for older transactions.
//!
//! Each producer has a new name and never reuses a sequence id. A receipt with the id `-1:-1` means that the broker
//! dropped the message as a duplicate, and fails the transaction.
//!
//! # Retention
//!
//! A marker holds the whole state, so the subscription `ratified-markers` is acknowledged up to just before the intent
//! of the last confirmed commit. The subscription also keeps the broker from deleting the idle topic. If the marker is
//! missing or older than the job's last commit, the continuity check stops the job.
//!
//! A marker also has the creation time of each output partition that has rows, which reveals a recreated partition.

use std::{sync::Arc, time::Duration};

use ratified_runtime::Outcome;
use reqwest::Method;
use serde_json::json;
use tokio::time::{Instant, timeout};

use super::{
    history::{History, Kind, OUTPUT},
    manifest::Manifest,
    orphans::Orphans,
    output::Output,
};
use crate::{
    admin::{Expiry, Response},
    error::{Error, Result},
    message::{EntryId, key_values},
    topic::Topic,
    wire::{Client, Consumer, Coordinators, Producer, Receipt, TxnId},
};

const SUBSCRIPTION: &str = "ratified-markers";
/// A marker is open only during its commit. A reader that waits this long takes the writer for dead or frozen.
const STALL: Duration = Duration::from_secs(3);

/// The name of a client's marker topic. It must never change.
pub(super) fn topic_of(output: &Topic, namespace: &str, key: &str) -> Topic {
    let readable =
        |text: &str| text.chars().take(60).map(|c| if c.is_ascii_alphanumeric() { c } else { '_' }).collect::<String>();
    let checksum = crc32c::crc32c(format!("{output}\n{key}").as_bytes());
    Topic {
        namespace: namespace.to_owned(),
        name: format!("ratified-markers-{}-{}-{checksum:08x}", readable(&output.name), readable(key)),
    }
}

/// Creates the topic, without partitions if the role may choose. Returns their number.
pub(super) async fn create(client: &Client, topic: &Topic) -> Result<u32> {
    // Another process may have been faster, and without that permission the broker may create it on demand.
    let created = client.admin.call(Method::PUT, &topic.path()).await;
    if let Some(count) = client.partition_count(topic).await? {
        return Ok(count);
    }
    created?;
    let on_demand = async {
        match client.metadata(topic, true).await? {
            Some(count @ 1..) => Ok(count),
            _ => Producer::open(client, topic, None).await.map(|_| 0),
        }
    };
    let remedy = format!("create the marker topic with `pulsar-admin topics create {topic}`");
    let explain =
        |error: Error| if error.is_temporary() { error } else { Error::Permanent(format!("{error}; {remedy}")) };
    on_demand.await.map_err(explain)
}

/// Rejects the settings under which the broker would delete the marker, or block the topic because it retains that.
/// Returns whether they are readable.
pub(super) async fn check_settings(client: &Client, topic: &Topic) -> Result<bool> {
    let why = match client.admin.expiry(topic).await? {
        None => return Ok(false),
        Some(Expiry { ttl_seconds: Some(seconds), .. }) => {
            format!(
                "its messageTTL is {seconds} seconds; run `pulsar-admin topicPolicies set-message-ttl --ttl 0 \
                 {topic}`, or set marker_namespace"
            )
        }
        Some(Expiry { evicts_backlog: true, .. }) => {
            "its backlog quota has the policy consumer_backlog_eviction; change the policy, or set marker_namespace"
                .to_owned()
        }
        Some(Expiry { max_age_seconds: Some(seconds), .. }) if !lift_age_quota(client, topic).await? => format!(
            "its backlog quota blocks it once the marker is {seconds} seconds old; remove that quota, or set \
             marker_namespace"
        ),
        Some(_) => match client.admin.subscription_expiry(&topic.namespace).await? {
            Some(minutes) => format!(
                "its subscriptionExpirationTime is {minutes} minutes; set it to 0 in the namespace, or set \
                 marker_namespace"
            ),
            None => return Ok(true),
        },
    };
    Err(Error::Permanent(format!("the marker topic {topic} may lose the proof of commits: {why}")))
}

/// Exempts the marker topic from the age quota, with -1 for no limit. Returns whether the broker has allowed that.
async fn lift_age_quota(client: &Client, topic: &Topic) -> Result<bool> {
    let path = format!("{}/backlogQuota?backlogQuotaType=message_age", topic.path());
    let unlimited = json!({"limitTime": -1, "limitSize": -1, "policy": "producer_request_hold"});
    match client.admin.send(Method::POST, &path, Some(unlimited)).await {
        Err(error) if error.is_temporary() => Err(error),
        response => Ok(matches!(response, Ok(Response::Found(_)))),
    }
}

/// An open marker topic. It is dropped after any error or cancelled call.
pub(super) struct MarkerLog {
    coordinators: Arc<Coordinators>,
    pub(super) topic: Topic,
    producer: Producer,
    reader: Consumer,
    /// Holds the subscription that retains the last marker. It reads nothing.
    holder: Consumer,
    pub(super) history: History, // What the reader has seen: the last marker, and the intents that may still be open.
    pub(super) orphans: Orphans, // Finds transactions that their coordinator has forgotten, but that are open here.
    has_swept: bool,
    timeout: Duration,
}

impl MarkerLog {
    pub(super) async fn open(client: &Client, orphans: Orphans, topic: &Topic) -> Result<Self> {
        let subscription = client.pulsar.subscription_name(SUBSCRIPTION);
        let holder = Consumer::holder(client, topic, &subscription).await?;
        let start = holder.bounds().await?.acknowledged;
        let (reader, producer) = tokio::try_join!(
            Consumer::reader(client, topic, &subscription, start),
            Producer::open(client, topic, None)
        )?;
        Ok(Self {
            coordinators: orphans.coordinators.clone(),
            orphans,
            topic: topic.clone(),
            producer,
            reader,
            holder,
            history: History::after(start),
            has_swept: false,
            timeout: client.pulsar.timeout,
        })
    }

    pub(super) fn is_open(&self) -> bool {
        self.producer.is_open() && self.reader.is_open() && self.holder.is_open()
    }

    /// Deletes the subscription, and the topic if the role may. Otherwise the broker deletes it when it is inactive.
    pub(super) async fn remove(self, client: &Client) -> Result<()> {
        let Self { topic, producer, reader, holder, .. } = self;
        drop((producer, reader));
        holder.unsubscribe().await?;
        let whole = topic.whole();
        let path = format!("{}{}?force=true", whole.path(), if whole == topic { "" } else { "/partitions" });
        if let Err(error) = client.admin.call(Method::DELETE, &path).await {
            tracing::info!(%error, "cannot delete the marker topic, which has no subscription any more");
        }
        Ok(())
    }

    pub(super) fn announce(&mut self, txn: TxnId) -> Receipt {
        self.producer.send(None, Kind::Intent(txn).metadata(), &[])
    }

    fn barrier(&mut self) -> Receipt {
        self.producer.send(None, Kind::Barrier.metadata(), &[])
    }

    /// Reads all committed markers. The transactions in `own` are never aborted.
    pub(super) async fn read(&mut self, own: &[TxnId]) -> Result<()> {
        let barrier = self.barrier().wait().await.map_err(|error| self.failed(error))?;
        self.read_to(barrier, own, EntryId::EARLIEST).await
    }

    /// Reads up to a marker that has just committed, without a barrier. Returns `false` if it does not arrive promptly.
    pub(super) async fn read_marker(&mut self, id: EntryId) -> Result<bool> {
        while self.history.read_to < id {
            let Ok(entry) = timeout(STALL / 10, self.reader.next()).await else { break };
            self.history.apply(&entry?)?;
        }
        Ok(self.history.read_to == id)
    }

    /// Ends every transaction that has been announced.
    pub(super) async fn evict(&mut self) -> Result<()> {
        let barrier = self.barrier().wait().await.map_err(|error| self.failed(error))?;
        self.read_to(barrier, &[], barrier).await
    }

    /// Adds a marker to a transaction, and returns its entry. All earlier transactions have then ended, and the history
    /// has their markers. Any later one aborts this one before it commits.
    pub(super) async fn propose(
        &mut self,
        txn: TxnId,
        intent: EntryId,
        value: &str,
        manifest: &Manifest,
        output: Option<&Output>,
    ) -> Result<EntryId> {
        self.read_to(intent, &[txn], intent).await?;
        // The identity is the creation time of each output partition that has rows.
        let earlier = &self.history.identity;
        let identity =
            output.and_then(|output| Some(earlier.after(&output.creation_times()?, output.written_partitions())));
        let identity = serde_json::to_string(identity.as_ref().unwrap_or(earlier)).map_err(Error::protocol)?;
        let mut metadata = Kind::Marker(txn).metadata();
        metadata.properties.extend(key_values([(OUTPUT.to_owned(), identity)]));
        let barrier = if manifest.rows.is_empty() && manifest.replaces.is_empty() {
            self.barrier()
        } else {
            let json = serde_json::to_vec(manifest).map_err(Error::protocol)?;
            self.producer.send(None, Kind::Manifest(txn).metadata(), &json)
        };
        let stored = self.producer.send(Some(txn), metadata, value.as_bytes());
        let (barrier, stored) = tokio::try_join!(barrier.wait(), stored.wait()).map_err(|error| self.failed(error))?;
        self.read_to(barrier, &[txn], intent).await?;
        Ok(stored)
    }

    pub(super) fn trim_before(&self, intent: EntryId) {
        self.holder.acknowledge(intent.previous(), &[]);
    }

    /// Reads up to an entry, and aborts the transactions that were announced before `aborted_before`.
    async fn read_to(&mut self, target: EntryId, own: &[TxnId], aborted_before: EntryId) -> Result<()> {
        let read = self.advance(target, own, aborted_before).await;
        read.map_err(|error| self.failed(error))
    }

    pub(super) fn failed(&self, error: Error) -> Error {
        error.during(format!("cannot use the marker topic {}", self.topic))
    }

    async fn advance(&mut self, target: EntryId, own: &[TxnId], aborted_before: EntryId) -> Result<()> {
        let mut deadline = Instant::now() + self.timeout + STALL;
        let mut stalls_at = Instant::now() + STALL;
        while self.history.read_to < target {
            // An intent's marker usually follows, so an earlier transaction gets a moment before it is aborted.
            let may_block = self.history.unresolved.first().is_some_and(|(intent, _)| *intent < aborted_before);
            match timeout(if may_block { STALL / 30 } else { STALL / 10 }, self.reader.next()).await {
                Ok(entry) => {
                    self.history.apply(&entry?)?;
                    stalls_at = Instant::now() + STALL;
                    deadline = stalls_at + self.timeout;
                }
                Err(_) if Instant::now() >= deadline => {
                    return Err(Error::Unavailable(
                        "an open transaction blocks it, or the broker is overloaded".to_owned(),
                    ));
                }
                Err(_) if may_block => self.abort_before(aborted_before, own).await?,
                // The reader is held back. An orphan has ended already, so discarding it harms no live writer.
                Err(_) if Instant::now() < stalls_at => self.discard_orphans(own).await?,
                Err(_) => {
                    // After `STALL`, every other writer counts as dead, including those with a later intent.
                    self.abort_before(EntryId::LATEST, own).await?;
                    for txn in self.announced_by_others(own) {
                        self.coordinators.finish(txn).await?; // Aborts it, or has its end delivered again.
                    }
                    self.discard_orphans(own).await?;
                    self.sweep().await?;
                    stalls_at = Instant::now() + STALL;
                }
            }
        }
        self.abort_before(aborted_before, own).await
    }

    fn announced_by_others(&self, own: &[TxnId]) -> Vec<TxnId> {
        self.history.announced.iter().copied().filter(|txn| !own.contains(txn)).collect()
    }

    /// Discards the markers whose end has missed this topic. They then look aborted, so a commit is recorded first.
    async fn discard_orphans(&mut self, own: &[TxnId]) -> Result<()> {
        for txn in self.orphans.among(&self.topic, &self.announced_by_others(own)).await? {
            let attempt = self.history.candidates().into_iter().find(|attempt| attempt.txn == txn);
            if let Some(attempt) = attempt.filter(|attempt| !attempt.is_committed)
                && self.orphans.outcome(&self.topic, &attempt).await? == Outcome::Committed
            {
                self.producer.send(None, Kind::Committed(txn).metadata(), &[]).wait().await?;
                self.history.note_commit(txn);
            }
            self.coordinators.discard(txn, &self.topic).await?;
        }
        Ok(())
    }

    async fn abort_before(&mut self, end: EntryId, own: &[TxnId]) -> Result<()> {
        let is_due = |(intent, txn): &(EntryId, TxnId)| *intent < end && !own.contains(txn);
        while let Some(index) = self.history.unresolved.iter().position(is_due) {
            // The broker ignores an abort until the topic has stored a transactional message.
            if self.history.value.is_none() && !self.has_swept {
                self.sweep().await?;
            }
            self.coordinators.abort(self.history.unresolved.remove(index).1).await?;
        }
        Ok(())
    }

    /// Stores a message in a new transaction and aborts that, after which the broker records every abort on this topic.
    ///
    /// A message that arrived after an ignored abort blocks readers. This also discards it, but only once every older
    /// transaction of the coordinator has ended, including those of other applications.
    async fn sweep(&mut self) -> Result<()> {
        let txn = self.coordinators.begin(self.timeout).await?;
        self.coordinators.add_partitions(txn, vec![self.topic.to_string()]).await?;
        let intent = self.announce(txn);
        let stored = self.producer.send(Some(txn), Kind::Barrier.metadata(), &[]);
        // If another reader has aborted the transaction, the broker may reject the message with a permanent error code.
        tokio::try_join!(intent.wait(), stored.wait()).map_err(|error| Error::Unavailable(error.to_string()))?;
        self.has_swept = true;
        self.coordinators.abort(txn).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_of_a_marker_topic_is_fixed_and_never_that_of_a_partition() {
        let name = topic_of(&Topic::parse("sales-partition-0").unwrap(), "t/n", "orders.0").to_string();
        assert_eq!(name, "persistent://t/n/ratified-markers-sales_partition_0-orders_0-321597ea");
    }
}
