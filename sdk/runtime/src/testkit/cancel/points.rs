//! Drops a future at a chosen await point.
//!
//! Counting `Pending` results is not repeatable: a `tokio::fs` call is often complete when it is first polled, so its
//! await point is missed. Tokio's resources return `Pending` when the task's budget is spent, however. A future that
//! gets one unit of budget per poll therefore stops at each of them, whatever the timing.

use std::{
    fmt,
    future::poll_fn,
    pin::pin,
    task::{Context, Poll},
};

use tokio::task::coop::{has_budget_remaining, poll_proceed};

use crate::testkit::trial::next_point;

/// Above tokio's budget per poll. It ends the loop in a task whose budget is unlimited.
const MAX_BUDGET: usize = 1024;

/// A position in the run of a future. The order of the fields is the order of positions.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct AwaitPoint {
    /// The tokio operations that have completed.
    operations: usize,
    /// The times that the future has waited since the last of them.
    waits: usize,
}

impl AwaitPoint {
    /// The earliest point that the next trial may cancel at. `next_point` adds 1 up to 100, and then more.
    pub(super) fn next(self) -> Self {
        match next_point(self.operations) {
            operations if operations > self.operations + 1 => Self { operations, waits: 0 },
            _ => Self { waits: next_point(self.waits), ..self },
        }
    }
}

impl fmt::Display for AwaitPoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "wait {} after {} completed tokio operations", self.waits + 1, self.operations)
    }
}

/// The future was dropped at this point.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Cancelled(pub(super) AwaitPoint);

/// Drops the future at its first await point at or after `point`, once the awaited event has woken it.
pub(super) async fn cancel_at<F: Future>(point: AwaitPoint, future: F) -> Result<F::Output, Cancelled> {
    let mut future = pin!(future);
    let mut position: Option<AwaitPoint> = None;
    poll_fn(|cx| {
        if let Some(reached) = position.filter(|position| *position >= point) {
            return Poll::Ready(Err(Cancelled(reached)));
        }
        if !has_budget_remaining() {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        // With no budget, the first poll stops at the first operation.
        // Later polls get one unit. If it is still there after the poll, the future has waited without an operation.
        spend_budget(cx, position.is_some());
        if let Poll::Ready(output) = future.as_mut().poll(cx) {
            return Poll::Ready(Ok(output));
        }
        position = Some(match position {
            None => AwaitPoint::default(),
            Some(last) if has_budget_remaining() => AwaitPoint { waits: last.waits + 1, ..last },
            Some(last) => AwaitPoint { operations: last.operations + 1, waits: 0 },
        });
        Poll::Pending
    })
    .await
}

/// Spends the task's budget, except for one unit if `keep_one` is set.
fn spend_budget(cx: &mut Context<'_>, keep_one: bool) {
    for _ in 0..MAX_BUDGET {
        let Poll::Ready(unit) = poll_proceed(cx) else { return };
        let is_last = !has_budget_remaining();
        // A unit that is dropped without progress returns to the budget.
        if !(is_last && keep_one) {
            unit.made_progress();
        }
        if is_last {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use tokio::{sync::Mutex, task::yield_now};

    use super::*;

    /// The steps that were complete at each cancellation.
    async fn sweep(run: impl AsyncFn(&Cell<usize>)) -> Vec<usize> {
        let mut point = AwaitPoint::default();
        let mut seen = Vec::new();
        loop {
            let steps = Cell::new(0);
            let Err(Cancelled(reached)) = cancel_at(point, run(&steps)).await else { return seen };
            seen.push(steps.get());
            point = reached.next();
        }
    }

    #[tokio::test]
    async fn operations_that_are_ready_at_once_are_await_points() {
        let seen = sweep(async |steps| {
            for step in 1..=4 {
                drop(Mutex::new(()).lock().await);
                steps.set(step);
            }
        });
        assert_eq!(seen.await, [0, 1, 2, 3]);
    }

    #[tokio::test]
    async fn waits_that_use_no_budget_are_await_points() {
        let seen = sweep(async |steps| {
            drop(Mutex::new(()).lock().await);
            for step in 1..=3 {
                steps.set(step);
                yield_now().await;
            }
        });
        assert_eq!(seen.await, [0, 1, 2, 3]);
    }

    #[tokio::test]
    async fn a_future_that_never_waits_is_not_cancelled() {
        assert_eq!(cancel_at(AwaitPoint::default(), async { 7 }).await, Ok(7));
    }
}
