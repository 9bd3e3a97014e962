//! Calls the user's handler, and splits a batch that has too many parameters for one statement.

use std::{
    panic::AssertUnwindSafe,
    pin::Pin,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use futures_util::FutureExt as _;
use ratified_runtime::{BoxError, SinkError};

use crate::{
    Driver, Rejects,
    failure::{Failure, Origin},
    invalidation::Invalidation,
    pool_use::{PoolUse, watch},
    statements::Kind,
    transaction::Open,
};

/// The size that jobs give other sinks. A batch of it has space for 31 parameters per record.
const STANDARD_BATCH: usize = 2048;
/// A larger batch needs fewer statements. As a multiple, this one splits into standard ones without a remainder.
pub(crate) const LARGE_BATCH: usize = 3 * STANDARD_BATCH;

/// The result of a handler. Write it as `Box::pin(async move { ...; Ok(()) })`.
pub type HandlerFuture<'a> = Pin<Box<dyn Future<Output = Result<(), BoxError>> + Send + 'a>>;

/// The function of [`SqlSink::start_check`](crate::SqlSink::start_check).
pub trait StartCheck<'a, Db>: Fn(Db) -> HandlerFuture<'a> {}

impl<'a, Db, F: Fn(Db) -> HandlerFuture<'a>> StartCheck<'a, Db> for F {}

/// Only a handler of `batch_with_rejects` sees the last argument.
type Call<C, T> = Box<dyn for<'a> Fn(&'a mut C, &'a T, &'a mut Rejects) -> HandlerFuture<'a> + Send + Sync>;

/// The records that the handler has left out, by their ascending indexes.
pub(crate) type LeftOut = Vec<(usize, SinkError)>;

pub(crate) struct Handler<D: Driver, R> {
    pub(crate) function: Arc<Function<D, R>>,
    /// Runs the `on_invalidate` callbacks before the call that follows a rollback.
    pub(crate) invalidation: Invalidation,
    /// Watches the early calls, to notice a handler that writes through the pool.
    pub(crate) pool_use: Arc<Mutex<PoolUse>>,
}

pub(crate) enum Function<D: Driver, R> {
    Each(Call<D::Connection, R>),
    Batch(Call<D::Connection, [R]>, BatchSizes),
}

/// What the sink has learned about the batches that its handler can take.
pub(crate) struct BatchSizes {
    /// The largest batch that has succeeded. A savepoint costs two round trips, so a batch up to this size gets none.
    proven: AtomicUsize,
    /// Set once a batch above the standard size has had too many parameters.
    is_standard: AtomicBool,
    /// `usize::MAX` until a smaller one has had too many. From then on, every batch gets a savepoint.
    limit: AtomicUsize,
}

impl BatchSizes {
    pub(crate) const fn new() -> Self {
        Self { proven: AtomicUsize::new(1), is_standard: AtomicBool::new(false), limit: AtomicUsize::new(usize::MAX) }
    }

    fn max_records(&self) -> usize {
        let limit = self.limit.load(Relaxed);
        if self.is_standard.load(Relaxed) { limit.min(STANDARD_BATCH) } else { limit }
    }

    fn had_too_many_parameters(&self, records: usize) {
        if records > STANDARD_BATCH {
            self.is_standard.store(true, Relaxed);
        } else {
            self.limit.store(records / 2, Relaxed);
        }
    }

    fn needs_savepoint(&self, records: usize) -> bool {
        records > self.proven.load(Relaxed) || self.limit.load(Relaxed) != usize::MAX
    }

    fn succeeded(&self, records: usize) {
        self.proven.fetch_max(records, Relaxed);
        // The limit grows again by about 3%, because one large record must not keep all later batches small.
        self.limit.fetch_max(records + records.div_ceil(32), Relaxed);
    }
}

/// What surrounds each call of the program's code in a transaction.
#[derive(Clone, Copy)]
pub(crate) struct Caller<'a> {
    timeout: Duration,
    invalidation: &'a Invalidation,
    pool_use: &'a Mutex<PoolUse>,
}

impl Caller<'_> {
    pub(crate) async fn run<D: Driver>(self, work: impl Future<Output = Result<(), BoxError>>) -> Result<(), Failure> {
        let work = async {
            self.invalidation.notify_if_due();
            work.await
        };
        // A rollback follows each failure, at least to a savepoint.
        guarded::<D, _>(work, self.timeout).await.inspect_err(|_| self.invalidation.mark_stale())
    }
}

impl<D: Driver, R: Sync> Handler<D, R> {
    pub(crate) fn caller(&self, timeout: Duration) -> Caller<'_> {
        Caller { timeout, invalidation: &self.invalidation, pool_use: &self.pool_use }
    }

    pub(crate) fn pool_use(&self) -> PoolUse {
        *self.pool_use.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Applies all records. One that the handler leaves out fails the call, because the caller cannot replace it.
    pub(crate) async fn apply(&self, open: &mut Open<D>, records: &[R], timeout: Duration) -> Result<(), Failure> {
        self.apply_except(open, records, timeout, None).await
    }

    /// With `left_out`, the records that the handler leaves out are listed there, and the others stay applied.
    pub(crate) async fn apply_except(
        &self,
        open: &mut Open<D>,
        records: &[R],
        timeout: Duration,
        left_out: Option<&mut LeftOut>,
    ) -> Result<(), Failure> {
        let caller = self.caller(timeout);
        match &*self.function {
            Function::Batch(handler, sizes) => in_slices(handler, sizes, open, records, caller, left_out).await,
            Function::Each(handler) => {
                let unused = &mut Rejects::default();
                for (index, record) in records.iter().enumerate() {
                    call(handler, open, record, unused, caller).await.map_err(|failure| of_record(failure, index))?;
                }
                Ok(())
            }
        }
    }
}

fn of_record(failure: Failure, index: usize) -> Failure {
    // A single record cannot be split.
    let kind = if failure.kind == Kind::TooManyParameters { Kind::Record } else { failure.kind };
    Failure { kind, index: Some(index), ..failure }
}

/// A handler that works with standard batches may return the driver's error about its parameters as text. Any other
/// such error recurs with a standard batch.
fn may_be_too_large(failure: &Failure, records: usize) -> bool {
    records > STANDARD_BATCH && failure.kind == Kind::Permanent && failure.origin == Origin::Program
}

/// Lists the rejects of a slice of `count` records that begins at `start`. Without a list, the first one is a failure.
/// So is a reason that shows a fault of the transaction, such as a deadlock.
fn list_rejects<D: Driver>(
    rejects: &Rejects,
    start: usize,
    count: usize,
    mut left_out: Option<&mut LeftOut>,
) -> Result<(), Failure> {
    rejects.check(count)?;
    for (index, reason) in rejects.iter() {
        let failure = Failure::of::<D>(reason.clone());
        match &mut left_out {
            Some(left_out) if failure.kind == Kind::Record && !failure.may_hide_conflict() => {
                left_out.push((start + index, SinkError::invalid_record(failure.cause)));
            }
            _ => return Err(of_record(failure, start + index)),
        }
    }
    Ok(())
}

async fn in_slices<D: Driver, R: Sync>(
    handler: &Call<D::Connection, [R]>,
    sizes: &BatchSizes,
    open: &mut Open<D>,
    records: &[R],
    caller: Caller<'_>,
    mut left_out: Option<&mut LeftOut>,
) -> Result<(), Failure> {
    let mut remaining = records;
    while !remaining.is_empty() {
        let start = records.len() - remaining.len();
        let (slice, rest) = remaining.split_at(remaining.len().min(sizes.max_records()));
        let has_savepoint = sizes.needs_savepoint(slice.len());
        if has_savepoint {
            open.connection.run("SAVEPOINT ratified_slice").await?;
        }
        let mut rejects = Rejects::default();
        match call(handler, open, slice, &mut rejects, caller).await {
            Ok(()) => {
                sizes.succeeded(slice.len());
                // A rollback follows a failure.
                list_rejects::<D>(&rejects, start, slice.len(), left_out.as_deref_mut())
                    .inspect_err(|_| caller.invalidation.mark_stale())?;
                remaining = rest;
            }
            // `TableExists` means that an earlier call in this transaction may have left a temporary table.
            Err(failure) if slice.len() == 1 || failure.kind == Kind::TableExists => {
                return Err(of_record(failure, start));
            }
            Err(failure)
                if failure.kind == Kind::TooManyParameters
                    || (has_savepoint && may_be_too_large(&failure, slice.len())) =>
            {
                sizes.had_too_many_parameters(slice.len());
                if !has_savepoint {
                    // Only a new transaction undoes the statements that the handler has run before.
                    return Err(failure);
                }
                open.connection.run("ROLLBACK TO SAVEPOINT ratified_slice").await?;
            }
            Err(failure) => return Err(failure),
        }
        if has_savepoint {
            open.connection.run("RELEASE SAVEPOINT ratified_slice").await?;
        }
    }
    Ok(())
}

async fn call<D: Driver, T: Sync + ?Sized>(
    handler: &Call<D::Connection, T>,
    open: &mut Open<D>,
    input: &T,
    rejects: &mut Rejects,
    caller: Caller<'_>,
) -> Result<(), Failure> {
    open.calls += 1;
    let pool_use = *caller.pool_use.lock().unwrap_or_else(PoisonError::into_inner);
    if !pool_use.is_watched() {
        let connection = open.connection.inner()?;
        return caller.run::<D>(async { handler(connection, input, rejects).await }).await;
    }
    let writes = pool_use.before_call(open).await?;
    let connection = open.connection.inner()?;
    let (result, has_taken) =
        watch(&open.control.pool, caller.run::<D>(async { handler(connection, input, rejects).await })).await;
    result?;
    let pool_use = pool_use.after_call(open, writes, has_taken).await?;
    *caller.pool_use.lock().unwrap_or_else(PoisonError::into_inner) = pool_use;
    Ok(())
}

/// Runs the user's code, and turns a panic or a timeout into a failure.
pub(crate) async fn guarded<D: Driver, T>(
    work: impl Future<Output = Result<T, BoxError>>,
    timeout: Duration,
) -> Result<T, Failure> {
    match tokio::time::timeout(timeout, AssertUnwindSafe(work).catch_unwind()).await {
        Ok(Ok(result)) => result.map_err(Failure::of::<D>),
        Ok(Err(panic)) => {
            let message = panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref().copied());
            Err(Failure::new(Kind::Permanent, format!("the handler panicked: {}", message.unwrap_or("no message"))))
        }
        Err(_) => {
            let why = format!("the handler took more than {timeout:?}; check for locks, or raise the sink's timeout");
            Err(Failure::new(Kind::Temporary, why))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_handler_that_takes_only_standard_batches_needs_no_savepoint_for_them() {
        let sizes = BatchSizes::new();
        sizes.had_too_many_parameters(LARGE_BATCH);
        sizes.succeeded(STANDARD_BATCH);
        assert_eq!((sizes.max_records(), sizes.needs_savepoint(STANDARD_BATCH)), (STANDARD_BATCH, false));
        sizes.had_too_many_parameters(STANDARD_BATCH);
        assert_eq!((sizes.max_records(), sizes.needs_savepoint(1)), (STANDARD_BATCH / 2, true));
    }
}
