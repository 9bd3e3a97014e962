//! Applies one step of a run with the real sink. Like a job, it retries, and searches a batch for rejected records.

use std::{collections::BTreeMap, error::Error, iter::successors, ops::Range, panic::AssertUnwindSafe, time::Duration};

use futures_util::FutureExt as _;
use ratified_runtime::{
    ErrorScope, SinkError,
    direct::{DirectSink as _, Marker},
    spi::{CommittedPosition, DirectHooks as _},
};
use tokio::time::{Instant, sleep};
use uuid::Uuid;

use super::{
    plan::{Calls, Ending, Step},
    report::{Finding, Suspect, name_of},
};
use crate::{
    Driver, DriverError, SqlSink, SqlTransaction,
    driver::is_postgres,
    failure::KEPT_STATEMENT,
    on_begin::OnBegin,
    statements::{NOT_UNDONE, Statements as _},
    transaction::DEFAULT_TIMEOUT,
};

const CALL_TIMEOUT: Duration = Duration::from_secs(10);
const LOCK_POLL: Duration = Duration::from_millis(750);
/// Enough for the sink to halve a batch with too many parameters, and for a chance deadlock.
const MAX_ATTEMPTS: usize = 5;

const POSTGRES_WAITS: &str = "SELECT query_start::text, query FROM pg_stat_activity \
    WHERE datname = current_database() AND wait_event_type = 'Lock'";
const MYSQL_WAITS: &str = "SELECT CAST(trx_wait_started AS CHAR), COALESCE(trx_query, '') \
    FROM information_schema.INNODB_TRX JOIN information_schema.PROCESSLIST ON ID = trx_mysql_thread_id \
    WHERE trx_state = 'LOCK WAIT' AND DB = DATABASE()";

/// The reason for each rejected record, by its index.
pub(super) type Letters = BTreeMap<usize, String>;

/// The marker of one run, which belongs to no job.
pub(super) struct TestMarker {
    key: String,
    value: Option<String>,
}

impl TestMarker {
    pub(super) fn new() -> Self {
        Self { key: format!("check-handler-{}", Uuid::new_v4()), value: None }
    }
}

/// Why a transaction has ended early.
enum Interruption {
    Sink(SinkError),
    /// A rollback to a savepoint has left a temporary table changed. A job continues on a new connection.
    NotUndone,
    Found(Finding),
}

impl From<SinkError> for Interruption {
    fn from(error: SinkError) -> Self {
        Self::Sink(error)
    }
}

/// Stands for one process of the job.
pub(super) struct Replica<D: Driver, R>(SqlSink<D, R>);

impl<D: Driver, R: Send + Sync + 'static> Replica<D, R> {
    pub(super) fn new(mut sink: SqlSink<D, R>) -> Self {
        if sink.timeout == DEFAULT_TIMEOUT {
            sink.timeout = CALL_TIMEOUT;
        }
        sink.on_begin = std::mem::take(&mut sink.on_begin).into_iter().map(without_verdict::<D>).collect();
        // The runs show such a write more precisely.
        Self(sink.allow_pool_reads(true))
    }

    pub(super) async fn remove(&self, marker: &TestMarker) -> Result<(), Finding> {
        let removed = self.0.remove_marker(&marker.key).await;
        removed.map_err(|error| Finding::new(format!("cannot remove the test's marker: {error}"), Suspect::Error))
    }

    pub(super) async fn apply(&self, step: &Step, records: &[R], marker: &mut TestMarker) -> Result<Letters, Finding> {
        let mut letters = Letters::new();
        let mut remaining = vec![step.clone()];
        while let Some(step) = remaining.pop() {
            match self.with_retries(&step, records, marker).await {
                Ok(rejected) => letters.extend(rejected),
                Err(Interruption::Found(finding)) => return Err(finding),
                Err(Interruption::Sink(error)) if error.scope() != ErrorScope::Record => {
                    let what = format!("{} failed: {error}", name_of(&step.records));
                    let suspect = if what.contains(KEPT_STATEMENT) { Suspect::KeptStatement } else { step.suspect };
                    return Err(Finding::new(what, suspect));
                }
                Err(Interruption::Sink(error)) if step.records.len() == 1 => {
                    letters.insert(step.records.start, error.to_string());
                }
                Err(_) if step.ending == Ending::Rollback => {} // The step would have been rolled back anyway.
                // A deferred constraint names no record, so each gets a transaction of its own.
                Err(_) => {
                    let alone = |index| Step { records: index..index + 1, calls: Calls::PerRecord, ..step.clone() };
                    remaining.extend(step.records.clone().rev().map(alone));
                }
            }
        }
        // Returns the sink's idle connection to the pool, because the test's `read` may need it.
        self.0.control.lease.end_after(Duration::ZERO).await;
        Ok(letters)
    }

    async fn with_retries(&self, step: &Step, records: &[R], marker: &mut TestMarker) -> Result<Letters, Interruption> {
        let stuck = |why: String| {
            Interruption::Found(Finding::new(format!("{} got stuck: {why}", name_of(&step.records)), Suspect::OwnLock))
        };
        // An unreachable database must not look like a handler that is stuck.
        self.0.control.tables().await?;
        let mut attempts = 1;
        loop {
            let started = Instant::now();
            let result = tokio::select! {
                result = Box::pin(self.transact(step, records, marker)) => result,
                sql = Box::pin(self.blocked_statement()) => Err(stuck(format!("{sql:?} waits for a lock"))),
            };
            match result {
                Err(Interruption::Sink(error @ SinkError::Retry { .. })) if started.elapsed() >= self.0.timeout => {
                    return Err(stuck(error.to_string()));
                }
                Err(Interruption::Sink(SinkError::Retry { .. })) if attempts < MAX_ATTEMPTS => attempts += 1,
                result => return result,
            }
        }
    }

    /// Returns once a statement has waited for a lock in two polls. If the role may not see that, the timeout applies.
    async fn blocked_statement(&self) -> String {
        let query = if is_postgres::<D>() { POSTGRES_WAITS } else { MYSQL_WAITS };
        let mut earlier = Vec::new();
        loop {
            sleep(LOCK_POLL).await;
            let waits = self.0.control.run(query).await.map(|reply| reply.rows::<2>()).unwrap_or_default();
            if let Some([_, statement]) = waits.iter().find(|wait| earlier.contains(*wait)) {
                return statement.clone();
            }
            earlier = waits;
        }
    }

    async fn transact(&self, step: &Step, records: &[R], marker: &mut TestMarker) -> Result<Letters, Interruption> {
        let mut transaction = self.0.begin(&marker.key).await?;
        self.0.begins_at(&mut transaction, &CommittedPosition::default());
        let mut letters = Letters::new();
        let is_batch = matches!(step.calls, Calls::Batch | Calls::BatchWithRejects);
        let size = if is_batch { step.records.len() } else { 1 };
        for start in step.records.clone().step_by(size) {
            let batch = start..start + size;
            if step.calls == Calls::TwicePerRecord {
                self.write_and_undo(&mut transaction, records, batch.clone()).await?;
            }
            letters.extend(self.write(&mut transaction, records, batch, step.calls).await?);
        }
        self.0.flush(&mut transaction).await?;
        if step.ending == Ending::Commit {
            let value = Uuid::new_v4().to_string();
            self.0.commit(transaction, Marker::new(&marker.key, marker.value.as_deref(), &value)).await?;
            marker.value = Some(value);
            self.0.after_commit.rehearse(); // Calls the program's `after_commit` callbacks, and ignores their panics.
        }
        Ok(letters)
    }

    /// Divides a rejected batch until it has found the records.
    async fn write(
        &self,
        transaction: &mut SqlTransaction<D>,
        records: &[R],
        batch: Range<usize>,
        calls: Calls,
    ) -> Result<Letters, Interruption> {
        let mut letters = Letters::new();
        let mut rejected_batches = Vec::new();
        let mut remaining = vec![batch];
        while let Some(batch) = remaining.pop() {
            let slice = records.get(batch.clone()).unwrap_or_default();
            let mut left_out = Vec::new();
            let tried = match calls {
                Calls::BatchWithRejects => self.0.try_write_except(transaction, slice, &mut left_out).await?,
                _ => self.0.try_write(transaction, slice).await?,
            };
            letters.extend(left_out.iter().map(|(index, error)| (batch.start + index, error.to_string())));
            let Err(error) = tried else { continue };
            if batch.len() == 1 {
                letters.insert(batch.start, error.to_string());
                continue;
            }
            // A wrong index may show only from a call's second reject on, so those calls stay as long as they can be.
            let is_shortened = calls == Calls::BatchWithRejects;
            let cut = if is_shortened { batch.end - batch.len().div_ceil(16) } else { batch.start + batch.len() / 2 };
            let end = remaining.pop_if(|_| is_shortened).map_or(batch.end, |later| later.end);
            remaining.extend([cut..end, batch.start..cut]);
            rejected_batches.push((batch, error));
        }
        // `JobSink` and engines cannot split such a batch, nor can a job split the outputs of one input.
        match rejected_batches.iter().rfind(|(batch, _)| letters.range(batch.clone()).next().is_none()) {
            Some((batch, error)) => {
                let what = format!("{} are rejected together, but accepted apart: {error}", name_of(batch));
                Err(Interruption::Found(Finding::new(what, Suspect::Batch)))
            }
            None => Ok(letters),
        }
    }

    /// This happens to a record when a later one of its batch is rejected.
    async fn write_and_undo(
        &self,
        transaction: &mut SqlTransaction<D>,
        records: &[R],
        batch: Range<usize>,
    ) -> Result<(), Interruption> {
        let open = self.0.open_for_records(transaction).await?;
        open.forget_batch_savepoint();
        open.run("SAVEPOINT ratified_check").await?;
        self.write(transaction, records, batch, Calls::PerRecord).await?;
        self.0.handler.invalidation.mark_stale(); // The program's `on_invalidate` must run after a rollback.
        let warnings = D::Dialect::AFTER_ROLLBACK;
        let undo = format!("ROLLBACK TO SAVEPOINT ratified_check{warnings}; RELEASE SAVEPOINT ratified_check");
        let open = self.0.open_for_records(transaction).await?;
        open.forget_batch_savepoint();
        let reply = open.connection.run(undo).await;
        let reply = reply.map_err(|failure| self.0.control.failed(failure))?;
        if reply.has(NOT_UNDONE) { Err(Interruption::NotUndone) } else { Ok(()) }
    }
}

/// The handler may rely on the function's locks and settings. Without a true position, only a server's error counts.
fn without_verdict<D: Driver>(check: OnBegin<D::Connection>) -> OnBegin<D::Connection> {
    Box::new(move |connection, position| {
        let checking = AssertUnwindSafe(check(connection, position)).catch_unwind();
        Box::pin(async move {
            match checking.await {
                Ok(Err(error)) if is_of_server::<D>(&*error) => Err(error),
                _ => Ok(()),
            }
        })
    })
}

fn is_of_server<D: Driver>(error: &(dyn Error + 'static)) -> bool {
    successors(Some(error), |error| (*error).source())
        .any(|error| matches!(D::classify(error), Some(DriverError::Server(_))))
}
