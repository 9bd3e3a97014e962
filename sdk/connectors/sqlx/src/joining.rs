//! Dead letters that join the transaction of the job's output, because both sinks have one pool.
//!
//! The dead-letter sink makes a [`Joining`] of a checkpoint's letters. The output's sink keeps it in its transaction,
//! and writes it at the commit: after the last record, and with the session's own role and settings.

use std::{any::Any, time::Duration};

use async_trait::async_trait;
use ratified_runtime::{SinkError, job::DeadLetter};

use crate::{
    Driver, SqlSink,
    driver::is_postgres,
    failure::without_record,
    handler::{Function, Handler},
    invalidation::Invalidation,
    pool_use::WRITES_THROUGH_POOL,
    transaction::Open,
};

/// More calls of a handler would hold the output's locks for too long.
const MAX_CALLS: usize = 500;

pub(crate) struct Joining<D: Driver> {
    pub(crate) pool: D,
    letters: Letters<D>,
}

enum Letters<D: Driver> {
    /// Those of `SqlSink::dead_letters`. A single request can travel with the commit, and need no round trip.
    Requests(Vec<String>),
    /// Those of the program's own handler.
    Calls(Box<dyn Calls<D>>),
}

#[async_trait]
trait Calls<D: Driver>: Send + Sync {
    async fn run(&self, open: &mut Open<D>) -> Result<(), SinkError>;
}

struct HandlerCalls<D: Driver, R> {
    handler: Handler<D, R>,
    letters: Vec<R>,
    timeout: Duration,
}

#[async_trait]
impl<D: Driver, R: Send + Sync + 'static> Calls<D> for HandlerCalls<D, R> {
    async fn run(&self, open: &mut Open<D>) -> Result<(), SinkError> {
        if self.handler.pool_use().writes_through_pool {
            return Err(SinkError::unusable(WRITES_THROUGH_POOL));
        }
        match self.handler.apply(open, &self.letters, self.timeout).await {
            Ok(()) => open.flush(self.timeout).await,
            Err(failure) => Err(open.fail(without_record(failure)).await),
        }
    }
}

impl<D: Driver> Joining<D> {
    /// `None` if the sink has an option that concerns a transaction of its own, or would need too many calls.
    pub(crate) async fn of<R: Send + Sync + 'static>(
        sink: &SqlSink<D, R>,
        letters: Vec<R>,
    ) -> Result<Option<Self>, SinkError> {
        let pool = sink.control.pool.clone();
        if sink.control.has_letters
            && let Some(letters) = (&letters as &dyn Any).downcast_ref::<Vec<DeadLetter>>()
        {
            let requests = sink.control.letter_table().await?.requests::<D>(letters);
            return Ok(Some(Self { pool, letters: Letters::Requests(requests) }));
        }
        let has_options =
            sink.isolation.is_some() || sink.has_chosen_sharing || !sink.handler.invalidation.callbacks.is_empty();
        let is_slow = matches!(*sink.handler.function, Function::Each(_)) && letters.len() > MAX_CALLS;
        if has_options || is_slow {
            return Ok(None);
        }
        let Handler { function, pool_use, .. } = &sink.handler;
        let handler =
            Handler { function: function.clone(), invalidation: Invalidation::default(), pool_use: pool_use.clone() };
        let calls = HandlerCalls { handler, letters, timeout: sink.timeout };
        Ok(Some(Self { pool, letters: Letters::Calls(Box::new(calls)) }))
    }

    /// Writes the letters to a transaction whose records are complete. What is left goes with its commit.
    pub(crate) async fn write(self, open: &mut Open<D>) -> Result<(), SinkError> {
        open.queue_settings_reset();
        match self.letters {
            Letters::Requests(requests) => {
                for request in &requests {
                    open.queue(request);
                    // After any failure, the next attempt flushes first, and so reports the error as the letters' own.
                    if requests.len() > 1 || open.is_flushed() {
                        open.send_queued().await?;
                    }
                }
                Ok(())
            }
            Letters::Calls(calls) => {
                if is_postgres::<D>() {
                    // The flush has made them immediate. The next flush checks them again.
                    open.queue("SET CONSTRAINTS ALL DEFERRED");
                }
                open.send_queued().await?;
                open.guard_again().await?;
                calls.run(open).await
            }
        }
    }
}
