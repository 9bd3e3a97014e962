//! Keeps another program's cursor row in step with the job's position.

use std::{pin::Pin, sync::Arc};

use ratified_runtime::{BoxError, spi::Positions};
use serde::de::DeserializeOwned;

use crate::{Driver, HandlerFuture, SqlSink};

const MOVED: &str = "the cursor row does not have the job's position, so nothing was committed. After your own `seek` \
    or `reset`, set the row to the position that `status` shows. If another program has moved the row, stop that \
    program, and continue from the row: give its value to `seek --to`, as in `cursor:VALUE --forward`, or commit it \
    without records in your own loop";

/// The positions before and after a commit. See [`SqlSink::cursor_row`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct CursorMove<P> {
    /// The position that the row must have. `None` is the start of the input.
    pub previous: Option<P>,
    /// The position to store.
    pub next: P,
}

/// Whether the database has the expected position. Write it as `Box::pin(async move { ...; Ok(updated == 1) })`.
pub type CursorFuture<'a> = Pin<Box<dyn Future<Output = Result<bool, BoxError>> + Send + 'a>>;

pub(crate) type MoveRow<C> = Box<dyn for<'a> Fn(&'a mut C, &'a Positions) -> HandlerFuture<'a> + Send + Sync>;

impl<D: Driver, R: Send + Sync + 'static> SqlSink<D, R> {
    /// Runs `compare_and_set` at the end of each commit's transaction, also if that has no output. Use it to keep the
    /// cursor row of the program that this job replaces, so that you can roll back. `docs/guides/adoption.md` has an
    /// example.
    ///
    /// `P` is the source's position, or the type that you give to `JobSink::commit_position`. Set the row to `next`
    /// only if it has `previous`, and return whether it did. After `false`, the job commits nothing and stops.
    ///
    /// * A commit without records also succeeds if the row already has `next`. The function is then called again, with
    ///   `next` as both.
    /// * `seek`, `accept`, `reset` and `redrive` do not call the function. After you have moved the job, set the row
    ///   yourself.
    /// * If the other program locks the row before its other statements, do the same in [`on_begin`](Self::on_begin).
    /// * The sink must be the one that commits the position: the only sink of `Job::named` or `JobSink::named`, or the
    ///   first member of its `Composite`.
    #[must_use]
    pub fn cursor_row<P, F>(mut self, compare_and_set: F) -> Self
    where
        P: DeserializeOwned + Clone + Send + Sync + 'static,
        F: for<'a> Fn(D::Db<'a>, &'a CursorMove<P>) -> CursorFuture<'a> + Send + Sync + 'static,
    {
        let compare_and_set = Arc::new(compare_and_set);
        self.move_row = Some(Box::new(move |connection, positions| {
            let compare_and_set = compare_and_set.clone();
            Box::pin(async move {
                let wrong_type = |error| format!("cursor_row needs the type of the source's position: {error}");
                let (previous, next) = positions.decode::<P>().map_err(wrong_type)?;
                let mut change = CursorMove { previous, next };
                let first = compare_and_set(D::lend(connection), &change);
                let mut has_matched = first.await?;
                if !has_matched && !positions.has_output() {
                    // A commit without records may adopt the position that the other program has stored in the row.
                    change.previous = Some(change.next.clone());
                    let second = compare_and_set(D::lend(connection), &change);
                    has_matched = second.await?;
                }
                if has_matched { Ok(()) } else { Err(MOVED.into()) }
            })
        }));
        self
    }
}
