//! The sink's writers: each message has one to itself while it is staged.

use std::sync::{Mutex, PoisonError};

use tokio::{sync::Semaphore, time::Instant};

use super::HalfError;
use crate::{
    backoff::{Retrier, RetryDelays, RetryLimit},
    commit::metrics,
    connector::{SinkWriter, TwoPhaseSink, TxnContext},
    error::{Certainty, SinkError},
};

/// Writers that are not in use, and how many may be.
pub(super) struct WriterPool<S: TwoPhaseSink> {
    idle: Mutex<Vec<S::Writer>>,
    places: Semaphore,
}

impl<S: TwoPhaseSink> WriterPool<S> {
    pub(super) fn new(places: usize) -> Self {
        Self { idle: Mutex::default(), places: Semaphore::new(places) }
    }

    /// Stages records so that they survive a crash and are invisible. What fails is known not to have happened, or ends the
    /// writer; a call that is dropped half-way ends it, too.
    pub(super) async fn stage(
        &self,
        sink: &S,
        txn: &TxnContext,
        records: Vec<S::Record>,
        (delays, end): (RetryDelays, Instant),
    ) -> Result<S::Handle, HalfError> {
        // Never closed.
        let _place = self.places.acquire().await;
        let mut retrier = Retrier::new("sink.begin", delays, RetryLimit::Until(end));
        let (mut writer, mut handle) = loop {
            match self.begin(sink, txn).await {
                Ok(begun) => break begun,
                // A connection that had died since the last message, for example.
                Err(SinkError::Retry { after, certainty: Certainty::Determinate, cause }) => {
                    let paused = retrier.back_off::<SinkError>(after, cause).await;
                    paused.map_err(|ended| failed("sink.begin", ended.into_sink_error()))?;
                }
                Err(error) => return Err(failed("sink.begin", error)),
            }
        };
        retrier.log_recovery();
        let (count, before) = (records.len() as u64, writer.staged_bytes());
        writer.write(txn, &mut handle, records).await.map_err(|error| failed("sink.write", error))?;
        writer.pre_commit(txn, &mut handle).await.map_err(|error| failed("sink.pre_commit", error))?;
        metrics::written(count, writer.staged_bytes().saturating_sub(before));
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

fn failed(call: &'static str, error: SinkError) -> HalfError {
    metrics::send_error();
    HalfError::Sink { call, error }
}
