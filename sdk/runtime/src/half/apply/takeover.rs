//! Applies the decisions of instances that have stopped making progress.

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

/// Each sender's oldest unacknowledged decision, and since when it has been the oldest.
#[derive(Default)]
struct Heads(BTreeMap<ClientName, (TxnId, Instant)>);

impl Heads {
    /// The backlogs whose head has not moved for `timeout`. A long backlog that moves belongs to a healthy sender.
    fn stalled(&mut self, mut backlogs: Backlogs, now: Instant, timeout: Duration) -> Backlogs {
        self.0.retain(|client, (head, _)| backlogs.get(client).and_then(|ids| ids.first()) == Some(head));
        backlogs.retain(|client, ids| {
            let Some(head) = ids.first() else { return false };
            let (_, since) = self.0.entry(client.clone()).or_insert((*head, now));
            now.duration_since(*since) >= timeout
        });
        backlogs
    }
}

impl<S: TwoPhaseSink> Instance<S> {
    /// Watches the other instances until this one fails.
    pub(in crate::half) async fn watch_for_stalled_instances(self: Arc<Self>) {
        let (mut heads, timeout) = (Heads::default(), self.settings.takeover_timeout);
        while self.ensure_running().is_ok() {
            match self.backlogs().await {
                Ok(backlogs) => {
                    for (client, ids) in heads.stalled(backlogs, Instant::now(), timeout) {
                        let shared = self.clone();
                        self.takeover_pool.try_spawn(&client.clone(), async move {
                            if let Err(error) = shared.take_over(&client, ids).await {
                                shared.fail(error);
                            }
                        });
                    }
                }
                Err(error @ ApiError::Unanswered { .. }) => self.warn_no_response(&error),
                Err(error) => return self.fail(error.into()),
            }
            tokio::time::sleep(jittered(MIN_POLL_INTERVAL.max(timeout / 4))).await;
        }
    }

    async fn backlogs(&self) -> Result<Backlogs, ApiError> {
        let mut backlogs = Backlogs::new();
        for decision in self.coordinator.decisions(&self.group, None, None).await?.decisions {
            if decision.client_name != self.client && decision.outcome.known().is_some() {
                backlogs.entry(decision.client_name).or_default().push(decision.txn_id);
            }
        }
        Ok(backlogs)
    }

    /// Applies a backlog in order. Stops when another instance is working on it: two would only fence each other.
    async fn take_over(&self, client: &ClientName, ids: Vec<TxnId>) -> Result<(), HalfError> {
        tracing::info!(%client, decisions = ids.len(), "taking over the decided messages of a stalled instance");
        let mut has_published = false;
        for txn_id in ids {
            let Some(decided) = self.fetch_unapplied_decision(&HalfId::new(client.clone(), txn_id)).await? else {
                break;
            };
            let found = self.apply(&decided).await?;
            self.acknowledge(&decided).await?;
            // Until the first publication, these are commits that the sender applied and did not acknowledge.
            if has_published && found == Some(Committed::Already) {
                break;
            }
            has_published |= found == Some(Committed::Now);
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
        let (mut heads, start) = (Heads::default(), Instant::now());
        let mut is_stalled = |seconds, head: u32| {
            let ids = (head..9).map(|n| format!("0190f2c4-7a61-7c3e-9d0a-{n:012x}").parse().unwrap());
            let backlogs = [("g~a".parse().unwrap(), ids.collect())].into();
            !heads.stalled(backlogs, start + Duration::from_secs(seconds), Duration::from_secs(5)).is_empty()
        };
        let seen = [(0, 1), (6, 2), (12, 3), (16, 3), (17, 3), (18, 4)].map(|(at, head)| is_stalled(at, head));
        assert_eq!(seen, [false, false, false, false, true, false]);
    }
}
