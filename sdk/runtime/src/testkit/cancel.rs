//! Cancellation: a call is dropped at each of its await points, and a new instance recovers.

mod points;

use std::time::Duration;

use self::points::{AwaitPoint, Cancelled, cancel_at};
use super::{
    Failure, SinkHarness, Verdict,
    direct::has_direct_writer,
    recovery::{Outcome, Restart, finish_commit},
    scene::{Scene, Staged},
    trial::{Call, Session, Trial},
};

/// Lets the operation in flight take effect before the restart, which exposes more faults. A correct sink passes with
/// any delay.
const RESTART_DELAY: Duration = Duration::from_millis(10);

/// Who finishes a cancelled call.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Retry {
    NewInstance,
    SameCommitter,
}

/// After `begin`, `write` or `pre_commit` is cancelled, an abort by id removes the transaction, and none of its records
/// appear in the next one.
///
/// # Errors
/// A [`Failure`] with the await point and the unexpected result.
pub async fn cancelled_staging_publishes_nothing<H: SinkHarness>(harness: &H) -> Result<Verdict, Failure> {
    sweep(harness, "cancelled_staging_publishes_nothing", &Call::STAGING, Retry::NewInstance).await
}

/// After `commit` is cancelled, a retry by a new instance publishes every record once.
///
/// # Errors
/// A [`Failure`] with the await point and the unexpected result.
pub async fn cancelled_commit_publishes_once<H: SinkHarness>(harness: &H) -> Result<Verdict, Failure> {
    sweep(harness, "cancelled_commit_publishes_once", &Call::COMMITS, Retry::NewInstance).await
}

/// After `commit` is cancelled, a retry by the same committer publishes every record once.
///
/// # Errors
/// A [`Failure`] with the await point and the unexpected result.
pub async fn cancelled_commit_can_be_repeated<H: SinkHarness>(harness: &H) -> Result<Verdict, Failure> {
    sweep(harness, "cancelled_commit_can_be_repeated", &[Call::Commit], Retry::SameCommitter).await
}

/// After `abort` is cancelled, an abort by id completes it, and earlier commits are intact.
///
/// # Errors
/// A [`Failure`] with the await point and the unexpected result.
pub async fn cancelled_abort_can_be_completed<H: SinkHarness>(harness: &H) -> Result<Verdict, Failure> {
    sweep(harness, "cancelled_abort_can_be_completed", &[Call::Abort], Retry::NewInstance).await
}

/// After the direct writer's `decide` is cancelled, `settle` returns the outcome that readers see.
///
/// # Errors
/// A [`Failure`] with the await point and the unexpected result.
pub async fn cancelled_direct_commit_is_settled<H: SinkHarness>(harness: &H) -> Result<Verdict, Failure> {
    let behaviour = "cancelled_direct_commit_is_settled";
    if !has_direct_writer(harness, behaviour).await? {
        return Ok(Verdict::Skipped);
    }
    sweep(harness, behaviour, &[Call::Decide], Retry::NewInstance).await
}

/// Runs one trial per await point of each call. Calls that never await leave nothing to check.
async fn sweep<H: SinkHarness>(
    harness: &H,
    behaviour: &'static str,
    calls: &[Call],
    retry: Retry,
) -> Result<Verdict, Failure> {
    let mut verdict = Verdict::Skipped;
    for call in calls {
        let mut point = AwaitPoint::default();
        while let Some(reached) = trial(&mut Scene::new(harness, behaviour).await?, *call, point, retry).await? {
            verdict = Verdict::Held;
            point = reached.next();
        }
    }
    Ok(verdict)
}

/// Returns the point at which the call was cancelled, or `None` if it finished first.
async fn trial<H: SinkHarness>(
    scene: &mut Scene<'_, H>,
    call: Call,
    point: AwaitPoint,
    retry: Retry,
) -> Result<Option<AwaitPoint>, Failure> {
    let trial = Trial::new(scene, call)?;
    let sink = scene.instance().await?;
    let mut session = Session::advance(scene.harness, &sink, &trial).await.map_err(|seen| scene.failure(seen))?;
    let reached = match cancel_at(point, session.last_step()).await {
        Ok(result) => result.map(|()| None).map_err(|seen| scene.failure(seen))?,
        Err(Cancelled(reached)) => Some(reached),
    };
    let event = match reached {
        Some(point) => format!("{call} was cancelled at {point}"),
        None => format!("{call} returned"),
    };
    let handles = session.handles.clone();
    let restart = Restart { trial: &trial, handles: &handles, outcome: Outcome::after_interrupting(call) };
    if retry == Retry::SameCommitter {
        let restored = restart.restore(scene, &trial.target, handles.target.as_deref())?;
        let staged = Staged { txn: trial.context(&trial.target), ..restored };
        finish_commit(scene, session.process(), &staged, None).await.map_err(|failure| failure.after(&event))?;
        let expected: Vec<u64> =
            trial.earlier.iter().chain([&trial.target]).flat_map(|planned| planned.numbers.clone()).collect();
        scene.expect_visible("after the retry", &expected).await.map_err(|failure| failure.after(&event))?;
    }
    drop(session);
    drop(sink);
    tokio::time::sleep(RESTART_DELAY).await;
    restart.run(scene).await.map_err(|failure| failure.after(&event))?;
    Ok(reached)
}
