//! The committer's part in direct commits, which the writer's own Kafka transaction decides. The committer publishes no
//! rows. It reads outcomes from the marker topic, and stores the rest of the commit record there. A *link* reads one
//! client's markers. `catch_up` reads to the present end, but stops before a marker whose Kafka transaction may be
//! open, and then sets `is_undecided`. So a link `has_passed` a marker only once its transaction has ended.

use std::time::{Duration, Instant};

use ratified_runtime::{Committed, Outcome, SinkError, TxnContext, author::blocking, spi::CommitRecord};

use super::{
    KafkaCommitter,
    claims::{MarkerClaims, in_slot},
    committer::SHORT_WAIT,
    handle::DirectMarker,
    link::{Link, LockedLink},
};

/// The brokers end a committed transaction within a few milliseconds of their response.
const POLL: Duration = Duration::from_millis(2);

impl KafkaCommitter {
    /// Ends the transaction unless it has ended, and reads its outcome.
    pub(super) async fn settle_direct(&self, txn: &TxnContext, marker: &DirectMarker) -> Result<Outcome, SinkError> {
        self.check_location(txn, marker).await?;
        let mut link = self.catch_up(&txn.client).await?;
        // Fence only if the marker's transaction may be open. A needless fence costs the running job a checkpoint.
        if !link.has_passed(marker) {
            let limits = self.fencing_limits(&link.owner);
            link = self.renew(link, limits).await?; // Fences with a new producer, and reads the markers again.
        }
        let link = self.read_rest(link).await?;
        let state = &link.log.state;
        let txn_id = txn.txn_id;
        // If reading has still not passed the marker's offset, the topic was truncated and proves nothing.
        match state.direct_outcome(txn_id).filter(|_| marker.offset.is_none() || link.has_passed(marker)) {
            Some(Outcome::Aborted) if !state.is_aborted(txn_id) => {
                // Later, the marker's range would count the transaction as committed.
                self.write_record(&link.owner, &link.owner.abort_record(txn_id), Some(b"1")).await?;
                Ok(Outcome::Aborted)
            }
            Some(outcome) => Ok(outcome),
            None => Err(SinkError::lost(format!(
                "Kafka topic {} no longer has the outcome of {txn_id} of {}",
                marker.topic, txn.client
            ))),
        }
    }

    /// Stores the rest of the commit record of a transaction that this process has committed, and waits until the
    /// brokers have ended it in the marker's partition.
    pub(super) async fn complete(
        &self,
        txn: &TxnContext,
        marker: &DirectMarker,
        record: &CommitRecord,
    ) -> Result<Committed, SinkError> {
        let owner = self.settings.owner(&txn.client);
        let offset = marker.offset.ok_or_else(|| self.no_marker(txn))?;
        // A *receipt* confirms the marker, so that its readers need not wait for other clients' open transactions.
        let mut notes = vec![owner.receipt_for(offset)];
        let claims = MarkerClaims::new(self.clone(), &txn.client);
        let changes = record.changes();
        // `Session::commit` has stored the first change.
        for (key, value) in changes.iter().skip(1) {
            match value {
                Some(value) => notes.push(in_slot(&self.settings, &owner, key, value)),
                None => notes.extend(claims.tombstones(key).await?),
            }
        }
        self.write_records(&owner, &notes).await?;
        for (key, _) in changes.iter().filter(|(_, value)| value.is_none()) {
            claims.removed(key);
        }
        // An open transaction holds the last stable offset at its marker. A lower offset belongs to another job's
        // transaction, which may stay open for long. The commit is already durable, so this does not wait for that.
        let began = Instant::now();
        while self.last_stable_offset(owner.partition()).await? == offset {
            if began.elapsed() > SHORT_WAIT {
                return Err(SinkError::determinate(format!("the Kafka brokers have not ended {}", txn.txn_id)));
            }
            tokio::time::sleep(POLL).await;
        }
        Ok(Committed::Already)
    }

    async fn last_stable_offset(&self, partition: i32) -> Result<i64, SinkError> {
        let settings = self.settings.clone();
        blocking(move || {
            let reader = settings.readers.committed.for_queries()?;
            let topic = settings.markers();
            match reader.end_within((&topic, partition), SHORT_WAIT) {
                Some(end) => Ok(end),
                None => reader.ends((&topic, partition)).map(|(_, end)| end),
            }
        })
        .await
    }

    /// Succeeds if the marker topic proves a direct commit, and otherwise reports a loss.
    pub(super) async fn confirm(&self, txn: &TxnContext, marker: &DirectMarker) -> Result<Committed, SinkError> {
        let (_, is_committed) = self.find_commit(txn, marker).await?;
        if is_committed { Ok(Committed::Already) } else { Err(self.no_marker(txn)) }
    }

    /// As `find_commit`, but with one request if the marker was read before. A job calls this inside each checkpoint.
    pub(super) async fn recall_commit(
        &self,
        txn: &TxnContext,
        marker: &DirectMarker,
    ) -> Result<(LockedLink, bool), SinkError> {
        let link = self.link(&txn.client).await;
        if link.log.state.is_committed(txn.txn_id) {
            let settings = self.settings.clone();
            let owner = link.owner.clone();
            let end = blocking(move || settings.claim_logs.of(&owner).end(&settings)).await?;
            // The earlier read holds unless the partition is gone, or has become shorter than what was read.
            if end >= Some(link.log.state.read_to()) {
                return Ok((link, true));
            }
        }
        drop(link);
        self.find_commit(txn, marker).await
    }

    /// Whether the transaction has committed. Fences nothing, and waits for no other transaction.
    async fn find_commit(&self, txn: &TxnContext, marker: &DirectMarker) -> Result<(LockedLink, bool), SinkError> {
        let is_committed = |link: &Link| link.log.state.direct_outcome(txn.txn_id) == Some(Outcome::Committed);
        let began = Instant::now();
        loop {
            let link = self.catch_up(&txn.client).await?;
            let is_late = began.elapsed() > SHORT_WAIT;
            if is_committed(&link) {
                // A receipt can precede the moment at which consumers see the rows. So wait briefly while the marker is
                // still the first offset that they cannot see.
                if is_late || marker.offset != Some(link.log.first_open) {
                    return Ok((link, true));
                }
            } else if !link.log.is_undecided || link.has_passed(marker) {
                // No open transaction hides the marker. Compaction may have moved the proof past the last read.
                let link = self.read_rest(link).await?;
                let found = is_committed(&link);
                return Ok((link, found));
            } else if is_late {
                return Err(SinkError::determinate(format!(
                    "an open Kafka transaction in {} hides the marker of {}",
                    marker.topic, txn.txn_id
                )));
            }
            drop(link);
            tokio::time::sleep(POLL).await;
        }
    }

    /// Reads until the broker reports the end. Compaction can replace a marker, so only this proves that none exists.
    async fn read_rest(&self, mut link: LockedLink) -> Result<LockedLink, SinkError> {
        let settings = self.settings.clone();
        blocking(move || link.read_rest(&settings).map(|()| link)).await
    }

    /// Fails unless the marker topic is the handle's. Another topic would lack the marker whatever the outcome was.
    async fn check_location(&self, txn: &TxnContext, marker: &DirectMarker) -> Result<(), SinkError> {
        let settings = self.settings.clone();
        let markers = self.settings.markers();
        let txn_id = txn.txn_id;
        let DirectMarker { topic, topic_id, .. } = marker;
        if *topic != markers {
            return Err(SinkError::unusable(format!(
                "the outcome of {txn_id} is in Kafka topic {topic}, but this sink uses {markers}; restore its prefix"
            )));
        }
        let owner = settings.owner(&txn.client);
        let found = blocking(move || {
            let end = settings.claim_logs.of(&owner).end(&settings)?;
            end.map(|_| settings.readers.uncommitted.for_queries()?.identity(&markers)).transpose()
        });
        if found.await?.as_ref() == Some(topic_id) {
            return Ok(());
        }
        Err(SinkError::lost(format!(
            "the outcome of {txn_id} is in Kafka topic {topic} with id {topic_id}, which the brokers {} do not have: \
             the topic was recreated, or this is another cluster",
            self.settings.brokers.sorted_servers()
        )))
    }
}
