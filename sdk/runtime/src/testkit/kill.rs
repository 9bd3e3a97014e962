//! Kills: a child process runs the sink and gets SIGKILL, and the test's own process recovers. The child runs the same
//! test. There, `Launcher::enter` returns `None` for earlier checks, and runs the assigned trial until the kill.

mod child;
mod launcher;
#[cfg(all(target_os = "linux", any(target_arch = "x86_64", target_arch = "aarch64")))]
mod syscalls;
#[cfg(all(target_os = "linux", any(target_arch = "x86_64", target_arch = "aarch64")))]
mod trace;

use self::launcher::{Death, Launcher};
use super::{
    Failure, KillHarness, Verdict,
    direct::has_direct_writer,
    recovery::{Outcome, Restart},
    scene::{Scene, by_next_owner},
    trial::{Call, Trial, next_point},
};
use crate::connector::Committed;

/// A transaction whose process is killed after `pre_commit` is listed and committed by another process.
///
/// # Errors
/// A [`Failure`] with the unexpected result or the failed call.
pub async fn prepared_data_survives_a_kill<H: KillHarness>(harness: &H) -> Result<Verdict, Failure> {
    let outcome = Outcome::Commit(Some(Committed::Now));
    kill_after(harness, "prepared_data_survives_a_kill", &[Call::PreCommit], outcome).await
}

/// After a kill that follows `commit`, the records are visible and a retry returns [`Committed::Already`].
///
/// # Errors
/// A [`Failure`] with the unexpected result or the failed call.
pub async fn proof_of_a_commit_survives_a_kill<H: KillHarness>(harness: &H) -> Result<Verdict, Failure> {
    let outcome = Outcome::Commit(Some(Committed::Already));
    kill_after(harness, "proof_of_a_commit_survives_a_kill", &[Call::Commit], outcome).await
}

/// After a kill that follows `begin`, `write`, `pre_commit` or `abort`, an abort by id removes the transaction.
///
/// # Errors
/// A [`Failure`] with the unexpected result or the failed call.
pub async fn undecided_data_is_removed_after_a_kill<H: KillHarness>(harness: &H) -> Result<Verdict, Failure> {
    let calls = [Call::Begin, Call::Write, Call::PreCommit, Call::Abort];
    kill_after(harness, "undecided_data_is_removed_after_a_kill", &calls, Outcome::Abort).await
}

/// The commit of a new process keeps the output of the killed one. A counter that restarts at zero fails this check.
///
/// # Errors
/// A [`Failure`] with the unexpected result or the failed call.
pub async fn a_new_process_keeps_earlier_output<H: KillHarness>(harness: &H) -> Result<Verdict, Failure> {
    let Some(launcher) = Launcher::enter(harness).await else { return Ok(Verdict::Skipped) };
    let mut scene = Scene::new(harness, "a_new_process_keeps_earlier_output").await?;
    let first = Trial::new(&mut scene, Call::FirstCommit)?;
    let mut second = Trial::new(&mut scene, Call::FirstCommit)?;
    second.epoch = by_next_owner(&first.context(&first.target)).epoch;
    let last = first.target.numbers.last().copied().unwrap_or_default();
    second.target.numbers = vec![last + 1, last + 2];
    let mut expected = Vec::new();
    for (trial, when) in [(first, "after the first process"), (second, "after the second process")] {
        launcher.run(&scene, &trial, None).await?;
        expected.extend(trial.target.numbers);
        scene.expect_visible(when, &expected).await?;
    }
    Ok(Verdict::Held)
}

/// After a kill at any writing system call of `begin`, `write` or `pre_commit`, an abort by id removes the transaction.
///
/// # Errors
/// A [`Failure`] with the system call and the unexpected result.
pub async fn killed_staging_publishes_nothing<H: KillHarness>(harness: &H) -> Result<Verdict, Failure> {
    kill_inside(harness, "killed_staging_publishes_nothing", &Call::STAGING).await
}

/// After a kill at any writing system call of `commit`, a retry by another process publishes every record once.
///
/// # Errors
/// A [`Failure`] with the system call and the unexpected result.
pub async fn killed_commit_publishes_once<H: KillHarness>(harness: &H) -> Result<Verdict, Failure> {
    kill_inside(harness, "killed_commit_publishes_once", &Call::COMMITS).await
}

/// After a kill at any writing system call of `abort`, an abort by id completes it, and earlier commits are intact.
///
/// # Errors
/// A [`Failure`] with the system call and the unexpected result.
pub async fn killed_abort_can_be_completed<H: KillHarness>(harness: &H) -> Result<Verdict, Failure> {
    kill_inside(harness, "killed_abort_can_be_completed", &[Call::Abort]).await
}

/// After a kill at any writing system call of the direct writer's `decide`, `settle` returns the outcome that readers
/// see.
///
/// # Errors
/// A [`Failure`] with the system call and the unexpected result.
pub async fn killed_direct_commit_is_settled<H: KillHarness>(harness: &H) -> Result<Verdict, Failure> {
    kill_inside(harness, "killed_direct_commit_is_settled", &[Call::Decide]).await
}

async fn kill_after<H: KillHarness>(
    harness: &H,
    behaviour: &'static str,
    calls: &[Call],
    outcome: Outcome,
) -> Result<Verdict, Failure> {
    let Some(launcher) = Launcher::enter(harness).await else { return Ok(Verdict::Skipped) };
    for call in calls {
        let mut scene = Scene::new(harness, behaviour).await?;
        let trial = Trial::new(&mut scene, *call)?;
        let (_, handles) = launcher.run(&scene, &trial, None).await?;
        let recovered = Restart { trial: &trial, handles: &handles, outcome }.run(&mut scene).await;
        recovered.map_err(|failure| failure.after(&format!("the process was killed after {call}")))?;
    }
    Ok(Verdict::Held)
}

/// Runs one trial per writing system call. Skipped if the child cannot be traced or makes no such call.
async fn kill_inside<H: KillHarness>(harness: &H, behaviour: &'static str, calls: &[Call]) -> Result<Verdict, Failure> {
    let Some(launcher) = Launcher::enter(harness).await else { return Ok(Verdict::Skipped) };
    let mut verdict = Verdict::Skipped;
    if calls.contains(&Call::Decide) && !has_direct_writer(harness, behaviour).await? {
        return Ok(verdict);
    }
    for call in calls {
        for point in std::iter::successors(Some(0), |point| Some(next_point(*point))) {
            let mut scene = Scene::new(harness, behaviour).await?;
            let trial = Trial::new(&mut scene, *call)?;
            let (death, handles) = launcher.run(&scene, &trial, Some(point)).await?;
            let event = match &death {
                Death::Before(syscall) => format!("{call} was killed before its write {} ({syscall})", point + 1),
                Death::AfterCall | Death::Untraced => format!("the process was killed after {call}"),
            };
            let restart = Restart { trial: &trial, handles: &handles, outcome: Outcome::after_interrupting(*call) };
            restart.run(&mut scene).await.map_err(|failure| failure.after(&event))?;
            match death {
                Death::Before(_) => verdict = Verdict::Held,
                Death::AfterCall => break,
                Death::Untraced => return Ok(Verdict::Skipped),
            }
        }
    }
    Ok(verdict)
}
