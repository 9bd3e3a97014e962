//! Applies the decided messages of other instances that have stopped making progress:
//!
//! 1. Every instance periodically lists the unacknowledged decisions of the whole service, and groups them by sender.
//!    Each sender has its own client name at the coordinator.
//! 2. A sender is stalled if its oldest decision has stayed the same for the takeover timeout.
//! 3. The instance then applies and acknowledges that sender's decisions, oldest first.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use ratified_protocol::{ClientName, TxnId};
use tokio::time::Instant;

use crate::{
    connector::{Committed, TwoPhaseSink},
    error::ApiError,
    half::{HalfError, HalfId, Instance},
    ids::random_u32,
};

const MIN_POLL_INTERVAL: Duration = Duration::from_millis(25);

/// Unacknowledged decisions by sender, oldest first.
type Backlogs = BTreeMap<ClientName, Vec<TxnId>>;

#[derive(Default)]
struct StallDetector {
    /// Each sender's oldest unacknowledged decision, and the time at which it was first seen as the oldest.
    oldest: BTreeMap<ClientName, (TxnId, Instant)>,
}

impl StallDetector {
    /// Returns the backlogs whose oldest decision has not changed for `timeout`. A backlog that advances belongs to a
    /// healthy sender, however long it is.
    fn stalled(&mut self, mut backlogs: Backlogs, now: Instant, timeout: Duration) -> Backlogs {
        // Reset the timer of every sender that has made progress.
        self.oldest.retain(|client, (oldest, _)| backlogs.get(client).and_then(|ids| ids.first()) == Some(oldest));
        backlogs.retain(|client, ids| {
            let Some(oldest) = ids.first() else { return false };
            let (_, since) = self.oldest.entry(client.clone()).or_insert((*oldest, now));
            now.duration_since(*since) >= timeout
        });
        backlogs
    }
}

impl<S: TwoPhaseSink> Instance<S> {
    pub(in crate::half) async fn watch_for_stalled_instances(self: Arc<Self>) {
        let mut detector = StallDetector::default();
        let timeout = self.settings.takeover_timeout;
        while self.ensure_running().is_ok() {
            match self.fetch_backlogs().await {
                Ok(backlogs) => {
                    for (client, ids) in detector.stalled(backlogs, Instant::now(), timeout) {
                        let instance = self.clone();
                        // This does nothing while an earlier takeover of the same sender runs.
                        self.takeover_pool.try_spawn(&client.clone(), async move {
                            if let Err(error) = instance.take_over(&client, ids).await {
                                instance.fail(error);
                            }
                        });
                    }
                }
                Err(error @ ApiError::Unavailable { .. }) => self.warn_no_response(&error),
                Err(error) => return self.fail(error.into()),
            }
            tokio::time::sleep(jittered(MIN_POLL_INTERVAL.max(timeout / 4))).await;
        }
    }

    /// Returns the backlogs of the other instances. It reads only the first page of the service's unacknowledged
    /// decisions, so it finds any others in a later round, once these are acknowledged.
    async fn fetch_backlogs(&self) -> Result<Backlogs, ApiError> {
        let mut backlogs = Backlogs::new();
        for decision in self.coordinator.decisions(&self.group, None, None).await?.decisions {
            if decision.client_name != self.client && decision.outcome.known().is_some() {
                backlogs.entry(decision.client_name).or_default().push(decision.txn_id);
            }
        }
        Ok(backlogs)
    }

    /// Applies a backlog in order. Stops at a sign that another instance is applying it too, because the two would only
    /// repeat each other's work and could fence each other in the sink.
    async fn take_over(&self, client: &ClientName, ids: Vec<TxnId>) -> Result<(), HalfError> {
        tracing::info!(%client, decisions = ids.len(), "taking over the decided messages of a stalled instance");
        let mut has_published = false;
        for txn_id in ids {
            let Some(message) = self.fetch_unapplied_decision(&HalfId::new(client.clone(), txn_id)).await? else {
                // Another instance has acknowledged this decision since it was listed.
                break;
            };
            let committed = self.apply(&message).await?;
            self.acknowledge(&message).await?;
            // Repeated commits at the start of the backlog are those that the sender applied but did not acknowledge.
            // A repeated commit after a new one means that another instance is ahead of this one.
            if has_published && committed == Some(Committed::Already) {
                break;
            }
            if committed == Some(Committed::Now) {
                has_published = true;
            }
        }
        Ok(())
    }
}

/// Adds up to 50%, so that instances do not take over at the same moment.
fn jittered(delay: Duration) -> Duration {
    delay.mul_f64(1.0 + 0.5 * f64::from(random_u32()) / f64::from(u32::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_backlog_that_does_not_move_is_taken_over() {
        let mut detector = StallDetector::default();
        let start = Instant::now();
        let mut is_stalled = |seconds, oldest: u32| {
            let ids = (oldest..9).map(|n| format!("0190f2c4-7a61-7c3e-9d0a-{n:012x}").parse().unwrap());
            // `g~a` is the client name of instance `a` in group `g`.
            let backlogs = [("g~a".parse().unwrap(), ids.collect())].into();
            !detector.stalled(backlogs, start + Duration::from_secs(seconds), Duration::from_secs(5)).is_empty()
        };
        // Each pair is the time of a poll in seconds, and the oldest unacknowledged decision at that time. Only
        // decision 3 stays the oldest for the timeout of 5 s, from second 12 to second 17.
        let stalled = [(0, 1), (6, 2), (12, 3), (16, 3), (17, 3), (18, 4)].map(|(at, oldest)| is_stalled(at, oldest));
        assert_eq!(stalled, [false, false, false, false, true, false]);
    }
}
