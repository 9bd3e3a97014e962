//! A pool of sink writers. A writer stages one transaction at a time, so each `send` of a half message borrows one.

use std::sync::{Mutex, PoisonError};

use tokio::{sync::Semaphore, time::Instant};

use super::HalfError;
use crate::{
    backoff::{Retrier, RetryDelays, RetryLimit},
    commit::metrics,
    connector::{SinkWriter, TwoPhaseSink, TxnContext},
    error::{Certainty, SinkError},
};

pub(super) struct WriterPool<S: TwoPhaseSink> {
    idle: Mutex<Vec<S::Writer>>,
    /// Limits the number of writers in use.
    permits: Semaphore,
}

impl<S: TwoPhaseSink> WriterPool<S> {
    pub(super) fn new(max_writers: usize) -> Self {
        Self { idle: Mutex::default(), permits: Semaphore::new(max_writers) }
    }

    /// Stages records, so that they are durable but not visible, and returns the sink's handle for them.
    ///
    /// Only `begin` is retried, until `deadline`, and only if it certainly had no effect. The writer returns to the
    /// pool only on success, because its state is unknown after an error or a cancellation.
    pub(super) async fn stage(
        &self,
        sink: &S,
        txn: &TxnContext,
        records: Vec<S::Record>,
        retry_delays: RetryDelays,
        deadline: Instant,
    ) -> Result<S::Handle, HalfError> {
        // Acquiring cannot fail, because the semaphore is never closed.
        let _permit = self.permits.acquire().await;
        let mut retrier = Retrier::new("sink.begin", retry_delays, RetryLimit::Until(deadline));
        let (mut writer, mut handle) = loop {
            match self.begin(sink, txn).await {
                Ok(begun) => break begun,
                // `Determinate` means that the call had no effect. For example, the writer's connection has been closed
                // since the last message.
                Err(SinkError::Retry { after, certainty: Certainty::Determinate, cause }) => {
                    let backed_off = retrier.back_off::<SinkError>(after, cause).await;
                    backed_off.map_err(|error| record_send_error("sink.begin", error.into_sink_error()))?;
                }
                Err(error) => return Err(record_send_error("sink.begin", error)),
            }
        };
        retrier.log_recovery();
        let record_count = records.len() as u64;
        let bytes_before = writer.hooks().staged_bytes();
        writer.write(txn, &mut handle, records).await.map_err(|error| record_send_error("sink.write", error))?;
        writer.pre_commit(txn, &mut handle).await.map_err(|error| record_send_error("sink.pre_commit", error))?;
        metrics::written(record_count, writer.hooks().staged_bytes().saturating_sub(bytes_before));
        self.idle.lock().unwrap_or_else(PoisonError::into_inner).push(writer);
        Ok(handle)
    }

    async fn begin(&self, sink: &S, txn: &TxnContext) -> Result<(S::Writer, S::Handle), SinkError> {
        let idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner).pop();
        let mut writer = match idle {
            Some(writer) => writer,
            None => sink.writer().await?,
        };
        let handle = writer.begin(txn).await?;
        Ok((writer, handle))
    }
}

fn record_send_error(call: &'static str, error: SinkError) -> HalfError {
    metrics::send_error();
    HalfError::Sink { call, error }
}
