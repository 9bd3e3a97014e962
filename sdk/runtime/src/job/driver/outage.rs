//! Waits out an outage of the sink without ending the attempt.
//!
//! A supervisor starts again from the last commit, but a channel cannot repeat its input. Its job therefore keeps the
//! open checkpoint's outputs and the transform's state, reopens the sink, and stages those outputs again. It reads
//! nothing meanwhile, so the channel fills and its senders wait.

use ratified_protocol::ClientName;
use tokio::time::sleep;

use crate::{
    commit::{DynJobSink, DynSinkBuilder},
    job::{JobError, RetryPolicy, StopHandle, progress::Reporter},
};

pub(super) struct Reopener {
    client: ClientName,
    /// Its `open` is conditional on this process's epoch.
    builder: DynSinkBuilder,
    policy: RetryPolicy,
    stop: StopHandle,
    /// The restarts since the last commit.
    pub(super) restarts: u32,
}

impl Reopener {
    pub(super) fn new(client: ClientName, builder: DynSinkBuilder, policy: RetryPolicy, stop: StopHandle) -> Self {
        Self { client, builder, policy, stop, restarts: 0 }
    }

    pub(super) fn handles(&self, error: &JobError) -> bool {
        matches!(error, JobError::Runtime(_) | JobError::State(_)) && error.is_temporary() && !self.stop.is_stopped()
    }

    /// Replaces the sink with one that has published every decided commit. After an error, the sink is closed.
    pub(super) async fn reopen(
        &mut self,
        sink: &mut DynJobSink,
        mut error: JobError,
        reporter: &mut Reporter,
    ) -> Result<(), JobError> {
        // The next open finishes or aborts whatever this leaves.
        let _ = sink.transactions.close().await;
        loop {
            let Some(delay) = self.policy.delay(self.restarts) else {
                return Err(JobError::RestartsExhausted { restarts: self.restarts, last: Box::new(error) });
            };
            self.restarts += 1;
            reporter.restarting(self.client.as_str(), &error, delay);
            let attempt = async {
                sleep(delay).await;
                self.builder.clone().open(self.client.clone()).await
            };
            let opened = tokio::select! {
                biased;
                () = self.stop.stopped() => return Err(error),
                opened = attempt => opened,
            };
            match opened {
                Ok(mut opened) => {
                    std::mem::swap(opened.notes(), sink.notes());
                    *sink = opened;
                    return Ok(());
                }
                Err(failure) if failure.is_temporary() => error = failure.into(),
                Err(failure) => return Err(failure.into()),
            }
        }
    }
}
