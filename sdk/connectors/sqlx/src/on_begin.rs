//! Lets the program check the committed position, and take its locks, before the handler runs.

use std::sync::Arc;

use ratified_runtime::spi::CommittedPosition;
use serde::de::DeserializeOwned;

use crate::{Driver, HandlerFuture, SqlSink, cursor_row::CursorFuture};

const MISMATCH: &str = "on_begin found that the database does not match the job's position, so nothing was committed. \
    If another program has applied later input, stop that program, and continue after its last input: use \
    `seek --to`, as in `cursor:VALUE --forward`, or commit that position without records in your own loop. After your \
    own `seek` or `reset`, make the database match the position that `status` shows";

pub(crate) type OnBegin<C> = Box<dyn for<'a> Fn(&'a mut C, &'a CommittedPosition) -> HandlerFuture<'a> + Send + Sync>;

impl<D: Driver, R: Send + Sync + 'static> SqlSink<D, R> {
    /// Runs `check` first in each transaction of the handler, with the committed position. After `false`, the job
    /// commits nothing and stops. Use it to notice that the program which this job replaces has run again, or to lock a
    /// cursor row in that program's order. `docs/guides/adoption.md` has an example.
    ///
    /// `P` is the source's position, or the type that you give to `JobSink::commit_position`. `None` is the start of
    /// the input.
    ///
    /// * A commit without records does not call it, so a job or a loop can always adopt the other program's position.
    ///   Of the commands, only `skip` calls it.
    /// * The job retries after a temporary error. Any other error stops it, and never makes a dead letter.
    /// * At MySQL's REPEATABLE READ, the first plain read fixes the transaction's snapshot, so take locks before it.
    /// * Each call adds a check. The sink must be the first one of `Job::named` or `JobSink::named`.
    #[must_use]
    pub fn on_begin<P, F>(mut self, check: F) -> Self
    where
        P: DeserializeOwned + Send + Sync + 'static,
        F: for<'a> Fn(D::Db<'a>, Option<&'a P>) -> CursorFuture<'a> + Send + Sync + 'static,
    {
        let check = Arc::new(check);
        self.on_begin.push(Box::new(move |connection, position| {
            let check = check.clone();
            Box::pin(async move {
                let wrong_type = |error| format!("on_begin needs the type of the source's position: {error}");
                let position = position.decode::<P>().map_err(wrong_type)?;
                let checking = check(D::lend(connection), position.as_ref());
                if checking.await? { Ok(()) } else { Err(MISMATCH.into()) }
            })
        }));
        self
    }
}
