//! The background task: long-polls the coordinator for decisions, and applies them to the sink.
//!
//! It groups the decisions by the client that owns the transaction, and applies each group in a future called a
//! *batch*. It drives the batches while it waits for the next response. Each client has at most one batch in progress,
//! so its decisions are applied in order, and a client whose commit is slow delays no other.

use std::{
    collections::{BTreeMap, BTreeSet},
    future::Future,
    pin::Pin,
    sync::Arc,
    time::Duration,
};

use futures_util::{FutureExt as _, StreamExt as _, stream::FuturesUnordered};
use ratified_protocol::{ClientName, Decision};

use crate::{
    backoff::RetryLimit,
    connector::TwoPhaseSink,
    error::ApiError,
    participant::{ParticipantError, Shared},
};

/// Applies the decisions of one client, or looks up its unfinished transactions. Returns that client and the result.
type Batch<'a> = Pin<Box<dyn Future<Output = (ClientName, Result<(), ParticipantError>)> + Send + 'a>>;

#[derive(Default)]
struct Batches<'a> {
    running: FuturesUnordered<Batch<'a>>,
    busy: BTreeSet<ClientName>,
    /// The clients whose decisions a poll returned while they were busy. The cursor has moved past those decisions, so
    /// a poll from the start fetches them again when the client's batch ends.
    skipped: BTreeSet<ClientName>,
}

impl<'a> Batches<'a> {
    fn start(&mut self, client: ClientName, work: impl Future<Output = Result<(), ParticipantError>> + Send + 'a) {
        self.busy.insert(client.clone());
        self.running.push(Box::pin(work.map(|result| (client, result))));
    }

    /// Records the end of a client's batch. Returns whether decisions of that client were skipped while it ran.
    fn finish(&mut self, client: &ClientName) -> bool {
        self.busy.remove(client);
        self.skipped.remove(client)
    }
}

impl<S: TwoPhaseSink> Shared<S> {
    /// Polls until an error other than a missing response occurs. Returns that error once the running batches end.
    async fn poll_until_error(&self, wait: Duration) -> ParticipantError {
        let mut batches = Batches::default();
        // Without a cursor, a poll returns the unacknowledged decisions from the start.
        let mut cursor = None;
        loop {
            match self.poll_once(wait, &mut batches, &mut cursor).await {
                Ok(()) => {}
                Err(ParticipantError::Coordinator(error @ ApiError::Unavailable { .. })) => {
                    tracing::warn!(participant = %self.name, %error, "coordinator request failed; retrying");
                    // The failed request may have been part of a batch, whose decisions must then be fetched again.
                    cursor = None;
                }
                Err(error) => {
                    // Report the failure first, because the running batches may retry for a long time.
                    self.fail(error.clone());
                    while let Some((client, result)) = batches.running.next().await {
                        if let Err(error) = result {
                            tracing::error!(participant = %self.name, %client, %error, "failed to apply a decision");
                        }
                    }
                    return error;
                }
            }
        }
    }

    /// Sends one poll, drives the running batches until the response arrives, and starts new batches from it.
    /// Returns early if a batch fails, or if a client with skipped decisions finishes its batch.
    async fn poll_once<'a>(
        &'a self,
        wait: Duration,
        batches: &mut Batches<'a>,
        cursor: &mut Option<String>,
    ) -> Result<(), ParticipantError> {
        let after = cursor.clone();
        let request = self.coordinator.decisions(&self.name, Some(wait), after.as_deref());
        tokio::pin!(request);
        let response = loop {
            tokio::select! {
                // A fixed polling order keeps simulations deterministic.
                biased;
                Some((client, result)) = batches.running.next() => {
                    let has_skipped_decisions = batches.finish(&client);
                    if has_skipped_decisions {
                        *cursor = None;
                        return result;
                    }
                    result?;
                }
                response = &mut request => break response?,
            }
        };
        *cursor = Some(response.cursor);
        // Save the identity of the coordinator's database, so that a restart notices if it was replaced or rolled back.
        self.record_store_identity().await?;
        if response.decisions.is_empty() {
            // There is nothing to apply, so use the time to look for transactions that a poll cannot report.
            self.start_reconciling(batches);
        } else {
            self.start_applying(response.decisions, batches);
        }
        Ok(())
    }

    fn start_applying<'a>(&'a self, decisions: Vec<Decision>, batches: &mut Batches<'a>) {
        let mut by_client = BTreeMap::<ClientName, Vec<Decision>>::new();
        for decision in decisions {
            by_client.entry(decision.client_name.clone()).or_default().push(decision);
        }
        for (client, decisions) in by_client {
            if batches.busy.contains(&client) {
                batches.skipped.insert(client);
            } else {
                batches.start(client, self.apply_all(decisions));
            }
        }
    }

    /// For each idle client, starts a batch that looks up its joined transactions. A poll reports a decision only if
    /// the coordinator awaits this participant's acknowledgement, and `reconcile.rs` finishes all other transactions.
    fn start_reconciling<'a>(&'a self, batches: &mut Batches<'a>) {
        for (client, txns) in self.joined_by_client() {
            if !batches.busy.contains(&client) {
                batches.start(client, async { self.reconcile_all(txns, RetryLimit::Unlimited).await.map(drop) });
            }
        }
    }
}

pub(crate) async fn poll_decisions<S: TwoPhaseSink>(shared: Arc<Shared<S>>, wait: Duration) {
    let error_or_panic = std::panic::AssertUnwindSafe(shared.poll_until_error(wait)).catch_unwind().await;
    shared.fail(error_or_panic.unwrap_or(ParticipantError::Panicked));
}
