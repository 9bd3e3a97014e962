//! Reports to the source how far the output is visible.

use std::time::Duration;

use futures_util::future::join;
use tokio::time::Instant;

use super::attempt::Attempt;
use crate::{commit::RuntimeError, connector::Polling, job::JobError, redact::escaped};

/// Keeps the source's gap between two acknowledgements. A later position replaces one that is still waiting.
pub(super) struct Acknowledgements<P> {
    gap: Duration,
    last_at: Option<Instant>,
    waiting: Option<P>,
}

impl<P> Acknowledgements<P> {
    pub(super) const fn new(gap: Duration) -> Self {
        Self { gap, last_at: None, waiting: None }
    }

    fn take_due(&mut self, now: Instant) -> Option<P> {
        let is_due = self.last_at.is_none_or(|last_at| now - last_at >= self.gap);
        let position = self.waiting.take_if(|_| is_due)?;
        self.last_at = Some(now);
        Some(position)
    }
}

impl Attempt<'_> {
    /// A position that has to wait is acknowledged by a later call. Each read of an idle source causes one.
    pub(super) async fn acknowledge(&mut self) -> Result<(), JobError> {
        self.note_visible().await;
        let Some(position) = self.acknowledgements.take_due(Instant::now()) else { return Ok(()) };
        // Such a source may wait for input inside a read, which holds it.
        let end_read = async {
            if self.plan.polling == Polling::Woken {
                self.plan.wakeup.wake();
            }
        };
        // In this order, the acknowledgement gets the source before the reader takes it again.
        join(self.rejects.acknowledge(&position), end_read).await.0
    }

    /// Does not wait for the source's gap.
    pub(super) async fn acknowledge_last(&mut self) -> Result<(), JobError> {
        self.acknowledgements.last_at = None;
        self.acknowledge().await
    }

    /// Tries to acknowledge a position that is still waiting, because the job may not run again.
    pub(super) async fn acknowledge_after(&mut self, error: &JobError) {
        // Another copy may have acknowledged later positions. A failed search still holds the source.
        if matches!(error, JobError::Runtime(RuntimeError::Fenced { .. })) || self.rejects.inputs.is_paused() {
            return;
        }
        if let Some(position) = self.acknowledgements.waiting.take()
            && let Err(error) = self.rejects.acknowledge(&position).await
        {
            tracing::debug!(error = %escaped(&error), "cannot acknowledge the last commit");
        }
    }

    async fn note_visible(&mut self) {
        // The source may discard acknowledged input, so a commit that is only decided does not count.
        let Some((txn, position)) = self.checkpoints.take_visible() else { return };
        // A restore matters only if input can disappear (`witness.rs`). A file that only grows keeps all of it.
        let may_forget = self.mark.sample.as_ref().is_none_or(|sample| sample.has_earlier_files);
        if may_forget && let Some((witness, txn)) = self.witness.zip(txn) {
            witness.record(txn, &position).await;
        }
        self.published.send_replace(Some(position.clone()));
        self.acknowledgements.waiting = Some(position);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_position_is_acknowledged_once_the_gap_has_passed() {
        let start = Instant::now();
        let mut acknowledgements = Acknowledgements::new(Duration::from_millis(100));
        let steps = [(0, Some(1)), (5, Some(2)), (99, Some(3)), (100, None), (300, None), (301, Some(4))];
        let acknowledged = steps.map(|(ms, visible)| {
            acknowledgements.waiting = visible.or(acknowledgements.waiting);
            acknowledgements.take_due(start + Duration::from_millis(ms))
        });
        assert_eq!(acknowledged, [Some(1), None, None, Some(3), None, Some(4)]);
    }
}
