//! Tests that a handler's result depends only on its records and their order.
//!
//! 1. The first run commits each record alone, and reads the database after each.
//! 2. Each further run of the [plan](plan::runs) starts from a reset database, and groups or undoes records
//!    differently.
//! 3. After each of its transactions, the rows and dead letters must be those of the first run at that record.

mod placeholder;
mod plan;
mod replica;
mod report;

use std::{fmt, time::Duration};

use ratified_runtime::BoxError;
use tokio::time::{Instant, sleep_until};

pub(crate) use self::placeholder::Placeholder;
pub use self::report::HandlerMistake;
use self::{
    plan::{Ending, Run, Step, Writer},
    replica::{Letters, Replica, TestMarker},
    report::{Finding, Suspect},
};
use crate::{Driver, SqlSink, handler::Function};

/// After this time, even a clock in whole seconds has changed.
const CLOCK_TICK: Duration = Duration::from_secs(1);

/// Tests the handler of a [`SqlSink`] on your test database. A correct handler's result depends only on its records and
/// their order, wherever transactions begin and whichever are undone.
///
/// ```no_run
/// # use ratified::{prelude::*, testkit::check_handler};
/// # async fn test(pool: sqlx::PgPool, payments: Vec<i64>, balances: fn(&sqlx::PgPool) -> SqlSink<sqlx::PgPool, i64>) {
/// check_handler(payments, || balances(&pool))
///     .reset(|| sqlx::query("TRUNCATE balances").execute(&pool))
///     .read(|| sqlx::query_as::<_, (String, i64)>("SELECT name, cents FROM balances ORDER BY 1").fetch_all(&pool))
///     .await
///     .unwrap();
/// # }
/// ```
///
/// Give it about 20 records that reach each branch of the handler. **Repeat keys**, and include a record that the
/// handler rejects. For `batch_with_rejects`, include two neighbours that it names, after one that it accepts.
/// `sink` stands for the start of a process, so it must also create whatever the handler captures.
///
/// The first run commits each record alone. The others must give the same rows and dead letters:
///
/// | Run | Finds |
/// |---|---|
/// | The same again | A clock, a sequence, chance or global state |
/// | A new sink for each record | State in memory |
/// | Rollbacks, of transactions and to savepoints | A write through the pool, or a cache of uncommitted data |
/// | All records in one transaction | A read through the pool, or a setting that reaches later records |
/// | Batches of several sizes | A batch handler that loses repeated keys or changes their order |
/// | The same, with the handler's [`Rejects`](crate::Rejects) | A wrong index, or a write for a rejected record |
/// | A second sink applies one record | A cache that is stale after a takeover |
///
/// The check sees only what `read` returns, and runs no concurrent writer. It respects the sink's options, such as
/// [`transaction_per_input`](SqlSink::transaction_per_input). A call of the handler has 10 seconds, unless the sink has
/// another [`timeout`](SqlSink::timeout) than the default.
///
/// The records have no positions. So [`on_begin`](SqlSink::on_begin) gets `None` and its verdict is ignored, and
/// `cursor_row` does not run. `after_commit` gets a placeholder, in which each number is 1 and each option `None`. The
/// check creates the sink's control tables, and moves no job.
pub fn check_handler<D, R, S>(records: impl IntoIterator<Item = R>, sink: S) -> HandlerCheck<R, S>
where
    D: Driver,
    S: FnMut() -> SqlSink<D, R>,
{
    HandlerCheck { records: records.into_iter().collect(), sink, reset: () }
}

/// See [`check_handler`](fn@check_handler).
#[must_use = "call reset and then read, and await the result"]
pub struct HandlerCheck<R, S, Reset = ()> {
    records: Vec<R>,
    sink: S,
    reset: Reset,
}

impl<R, S, Reset> fmt::Debug for HandlerCheck<R, S, Reset> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HandlerCheck").field("records", &self.records.len()).finish_non_exhaustive()
    }
}

impl<R, S> HandlerCheck<R, S> {
    /// Sets the function that precedes each run. It must empty every table that the handler writes, and insert the rows
    /// that the records need.
    pub fn reset<Reset, F, T, E>(self, reset: Reset) -> HandlerCheck<R, S, Reset>
    where
        Reset: FnMut() -> F,
        F: Future<Output = Result<T, E>>,
        E: Into<BoxError>,
    {
        HandlerCheck { records: self.records, sink: self.sink, reset }
    }
}

impl<D, R, S, Reset, Resetting, Ignored, ResetError> HandlerCheck<R, S, Reset>
where
    D: Driver,
    R: Send + Sync + 'static,
    S: FnMut() -> SqlSink<D, R>,
    Reset: FnMut() -> Resetting,
    Resetting: Future<Output = Result<Ignored, ResetError>>,
    ResetError: Into<BoxError>,
{
    /// Runs the check. `read` returns the rows of every table that the handler writes, in a fixed order. Add whatever
    /// else the handler can change, such as the requests to a mock. It is also called right after `reset`.
    ///
    /// Omit generated ids and times. Follow each reference to such an id with a `LEFT JOIN`, and return a name instead.
    ///
    /// # Errors
    /// The first difference, with the likely mistake and its remedy. Records that leave `read` unchanged fail too.
    pub async fn read<T, F, E>(mut self, mut read: impl FnMut() -> F) -> Result<(), HandlerMistake>
    where
        T: PartialEq + fmt::Debug,
        F: Future<Output = Result<T, E>>,
        E: Into<BoxError>,
    {
        let mut read = || {
            let reading = read();
            async move { reading.await.map_err(|error| Finding::of_test("read", &error.into())) }
        };
        let count = self.records.len();
        let mut expected = Expected { states: Vec::new(), letters: Letters::new() };
        let first = plan::first(count);
        self.run(&first, &mut expected, &mut read).await.map_err(|finding| finding.in_run(&first))?;
        expected.check_samples().map_err(|finding| finding.in_run(&first))?;
        let next_second = Instant::now() + CLOCK_TICK;

        let sink = (self.sink)();
        let is_batch = matches!(*sink.handler.function, Function::Batch(..));
        let mut result = Ok(());
        for run in plan::runs(count, is_batch, sink.declared.checkpoint_hint.splits_pages) {
            match self.run(&run, &mut expected, &mut read).await {
                Ok(()) => {}
                // A clock or chance cannot explain this finding, so the last run is not needed.
                Err(finding) if finding.suspect.is_certain() => return Err(finding.in_run(&run)),
                Err(finding) => {
                    result = Err(finding.in_run(&run));
                    break;
                }
            }
        }
        if result.is_ok() {
            sleep_until(next_second).await;
        }
        // If the first run cannot be repeated, that also explains any other difference.
        let again = plan::again(count);
        self.run(&again, &mut expected, &mut read).await.map_err(|finding| finding.in_run(&again))?;
        result
    }

    async fn run<T, F>(
        &mut self,
        run: &Run,
        expected: &mut Expected<T>,
        read: &mut impl FnMut() -> F,
    ) -> Result<(), Finding>
    where
        T: PartialEq + fmt::Debug,
        F: Future<Output = Result<T, Finding>>,
    {
        (self.reset)().await.map_err(|error| Finding::of_test("reset", &error.into()))?;
        expected.check_state(0, read().await?, "after `reset`", Suspect::Reset)?;
        let mut marker = TestMarker::new(); // Stands for a job's position, and is removed after the run.
        let mut replica = Replica::new((self.sink)()); // Stands for one process of the job.
        let steps = async {
            for step in &run.steps {
                if step.writer == Writer::Restarted {
                    replica = Replica::new((self.sink)());
                }
                let second = (step.writer == Writer::Second).then(|| Replica::new((self.sink)()));
                let letters = second.as_ref().unwrap_or(&replica).apply(step, &self.records, &mut marker).await?;
                expected.check_step(step, letters, read().await?)?;
            }
            Ok::<(), Finding>(())
        };
        let result = Box::pin(steps).await;
        result.and(replica.remove(&marker).await)
    }
}

/// The results of the first run, which fills them in.
struct Expected<T> {
    /// What `read` returns after each number of records, from zero.
    states: Vec<T>,
    letters: Letters,
}

impl<T: PartialEq + fmt::Debug> Expected<T> {
    fn check_state(&mut self, applied: usize, found: T, moment: &str, suspect: Suspect) -> Result<(), Finding> {
        match self.states.get(applied) {
            None => self.states.push(found),
            Some(expected) if *expected == found => {}
            Some(expected) => {
                return Err(Finding::difference(&format!("`read` differs {moment}"), expected, &found, suspect));
            }
        }
        Ok(())
    }

    fn check_step(&mut self, step: &Step, letters: Letters, found: T) -> Result<(), Finding> {
        let records = report::name_of(&step.records);
        if step.ending == Ending::Rollback {
            let moment = format!("after the rollback of {records}");
            return self.check_state(step.records.start, found, &moment, Suspect::OutsideWrite);
        }
        // Only the first run reaches a state that is not recorded yet.
        if step.records.end == self.states.len() {
            self.letters.extend(letters.clone());
        }
        let mut expected = self.letters.clone();
        expected.retain(|index, _| step.records.contains(index));
        // A reason may quote a generated id.
        if !expected.keys().eq(letters.keys()) {
            let what = format!("the dead letters of {records} differ");
            return Err(Finding::difference(&what, &expected, &letters, step.suspect));
        }
        self.check_state(step.records.end, found, &format!("after {records}"), step.suspect)
    }

    fn check_samples(&self) -> Result<(), Finding> {
        let count = self.states.len().saturating_sub(1);
        if count < 2 {
            return Err(Finding::new(format!("the check needs at least 2 records, and has {count}"), Suspect::Samples));
        }
        let mut what = if self.states.iter().all(|state| Some(state) == self.states.first()) {
            "the records leave `read` unchanged".to_owned()
        } else if count - self.letters.len() < 2 {
            "the check needs at least 2 records that the handler accepts".to_owned()
        } else {
            return Ok(());
        };
        if let Some(reason) = self.letters.values().next() {
            what += &format!("; {} of {count} were rejected, the first with: {reason}", self.letters.len());
        }
        Err(Finding::new(what, Suspect::NoEffect))
    }
}
