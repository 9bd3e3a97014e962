//! An *orphan* is a transaction that its coordinator has forgotten, and that a partition still has open. It has no
//! timeout, and holds back the partition's consumers.

use std::{sync::Arc, time::Duration};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use ratified_runtime::{Outcome, direct::Marker, spi::RetryDelays};
use tokio::time::{Instant, sleep};

use super::{
    buffers::{Buffers, CONCURRENT_REQUESTS},
    history::Attempt,
    manifest, stored,
};
use crate::{
    error::{Error, Result},
    topic::Topic,
    wire::{Coordinators, TxnId},
};

pub(super) struct Orphans {
    pub(super) coordinators: Arc<Coordinators>,
    pub(super) buffers: Arc<Buffers>,
    /// See [`PulsarSink::accept_commit`](super::PulsarSink::accept_commit).
    pub(super) accepted: Vec<TxnId>,
}

impl Orphans {
    /// Those of these transactions that are orphans in a partition.
    pub(super) async fn among(&self, partition: &Topic, txns: &[TxnId]) -> Result<Vec<TxnId>> {
        let mut forgotten = Vec::new();
        for txn in txns {
            if self.coordinators.has_forgotten(*txn).await? {
                forgotten.push(*txn);
            }
        }
        // The coordinator is queried before the partition, because a transaction that it still knows may yet commit.
        if forgotten.is_empty() { Ok(forgotten) } else { self.buffers.open_among(partition, &forgotten).await }
    }

    /// The outcome of a transaction that is an orphan in the marker topic. It comes from this process's memory, else
    /// from the state of its rows in the partitions, else from the operator.
    pub(super) async fn outcome(&self, markers: &Topic, attempt: &Attempt) -> Result<Outcome> {
        if let Some(outcome) = self.coordinators.outcome(attempt.txn) {
            return Ok(outcome);
        }
        if let Some(outcome) = manifest::outcome(&self.buffers.statuses(attempt, None).await?) {
            return Ok(outcome);
        }
        if self.accepted.contains(&attempt.txn) {
            return Ok(Outcome::Committed);
        }
        let partitions = Vec::from_iter(attempt.manifest.rows.iter().map(|span| span.topic(&self.buffers.output).name));
        let problem = format!(
            "Pulsar dropped the end of transaction {} on the marker topic, and has since deleted rows of {} that would \
             show whether it committed",
            attempt.txn,
            partitions.join(", ")
        );
        Err(stop(&problem, attempt, stored::marker(&self.buffers.client, markers, attempt).await?.as_deref()))
    }

    /// Waits until no partition of the output has one of these abandoned transactions open.
    pub(super) async fn clear_output(&self, abandoned: &[TxnId]) -> Result<()> {
        let partitions = self.buffers.client.partitions(&self.buffers.output).await?;
        let cleared = stream::iter(partitions).map(|partition| self.clear(partition, abandoned));
        cleared.buffer_unordered(CONCURRENT_REQUESTS).try_collect().await
    }

    async fn clear(&self, partition: Topic, abandoned: &[TxnId]) -> Result<()> {
        let deadline = Instant::now() + self.buffers.client.pulsar.timeout;
        let pauses = RetryDelays { first: Duration::from_millis(20), longest: Duration::from_secs(1) };
        let mut retries = 0;
        while let Some(&txn) = self.buffers.open_among(&partition, abandoned).await?.first() {
            if Instant::now() >= deadline {
                return Err(Error::Unavailable(format!(
                    "consumers cannot read {partition}, which has missed the end of transaction {txn}. The job frees \
                     it once all older transactions of that coordinator have ended; `pulsar-admin transactions \
                     slow-transactions` lists them"
                )));
            }
            self.coordinators.until_forgotten(txn).await?;
            self.coordinators.discard(txn, &partition).await?; // Aborts it on the partition.
            sleep(pauses.without_jitter(retries)).await;
            retries += 1;
        }
        Ok(())
    }
}

/// The error for a commit that cannot be completed exactly. `value` is its marker.
pub(super) fn stop(problem: &str, attempt: &Attempt, value: Option<&str>) -> Error {
    let input = match [attempt.before.as_deref(), value].map(|marker| marker.and_then(Marker::position_in)) {
        [Some(from), Some(to)] if from != to => format!("the input from {from} to {to}"),
        [_, Some(to)] => format!("the checkpoint that ends at {to}"),
        _ => "the last checkpoint".to_owned(),
    };
    Error::Permanent(format!(
        "{problem}. The transaction has the output of {input}. To continue after it, add .accept_commit(\"{}\") to the \
         sink. If consumers lack those rows, also seek to the start of that input before you run the job. That \
         duplicates the rows that they did receive",
        attempt.txn
    ))
}
