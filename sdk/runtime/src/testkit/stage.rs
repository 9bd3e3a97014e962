//! Checks of staging: nothing is visible before its commit, and a failed write never counts as staged.

use super::{
    Failure, Medium, SinkHarness, Verdict,
    scene::{CLIENT, Scene, Staged},
};
use crate::{
    connector::{Committed, SinkCommitter, SinkWriter, TwoPhaseSink},
    error::{Certainty, SinkError},
};

const BATCH_RECORDS: u64 = 500;

/// No record is visible before the commit, including after `pre_commit` and after a crash.
///
/// # Errors
/// A [`Failure`] with the unexpected result or the failed call.
pub async fn staged_data_is_invisible<H: SinkHarness>(harness: &H) -> Result<Verdict, Failure> {
    let mut scene = Scene::new(harness, "staged_data_is_invisible").await?;
    let mut process = scene.process().await?;
    let txn = scene.txn(CLIENT)?;
    let mut handle = scene.ok("begin", process.writer.begin(&txn).await)?;
    scene.expect_visible("after begin", &[]).await?;
    for numbers in [[1, 2], [3, 4]] {
        let records = scene.records(numbers);
        scene.ok("write", process.writer.write(&txn, &mut handle, records).await)?;
        scene.expect_visible("after a write", &[]).await?;
    }
    scene.ok("pre_commit", process.writer.pre_commit(&txn, &mut handle).await)?;
    scene.expect_visible("after pre_commit", &[]).await?;
    drop(process);
    scene.expect_visible("after the process is gone", &[]).await?;
    Ok(Verdict::Held)
}

/// An empty transaction can be prepared, committed repeatedly, or aborted.
///
/// # Errors
/// A [`Failure`] with the unexpected result or the failed call.
pub async fn empty_transaction_commits<H: SinkHarness>(harness: &H) -> Result<Verdict, Failure> {
    let mut scene = Scene::new(harness, "empty_transaction_commits").await?;
    let mut process = scene.process().await?;
    let staged = scene.stage(&mut process, &[]).await?;
    for attempt in ["commit", "repeated commit", "third commit"] {
        // There is nothing to publish, so both `Now` and `Already` are correct.
        let _ = scene.ok(attempt, process.committer.commit(&staged.txn, &staged.handle).await)?;
    }
    scene.expect_visible("after an empty commit", &[]).await?;
    let aborted = scene.stage(&mut process, &[]).await?;
    scene.abort(&process, &aborted).await?;
    scene.expect_staged(&process, "after an empty commit and an empty abort", CLIENT, &[]).await?;
    Ok(Verdict::Held)
}

/// A transaction larger than the sink's buffers becomes visible whole and in order, and not before its commit.
///
/// # Errors
/// A [`Failure`] with the unexpected result or the failed call.
pub async fn large_transaction_is_whole<H: SinkHarness>(harness: &H) -> Result<Verdict, Failure> {
    let mut scene = Scene::new(harness, "large_transaction_is_whole").await?;
    let mut process = scene.process().await?;
    let txn = scene.txn(CLIENT)?;
    let all: Vec<u64> = (1..=harness.large_records()).collect();
    let mut handle = scene.ok("begin", process.writer.begin(&txn).await)?;
    for batch in all.chunks(usize::try_from(BATCH_RECORDS).unwrap_or(1)) {
        let records = scene.records(batch.iter().copied());
        scene.ok("write", process.writer.write(&txn, &mut handle, records).await)?;
    }
    scene.ok("pre_commit", process.writer.pre_commit(&txn, &mut handle).await)?;
    scene.expect_visible("before the commit", &[]).await?;
    let staged = Staged { txn, handle };
    scene.commit(&process, &staged).await?;
    scene.expect_visible("after the commit", &all).await?;
    Ok(Verdict::Held)
}

/// While one transaction waits for its commit the next one of the same client is written; each has its own outcome.
///
/// # Errors
/// A [`Failure`] with the unexpected result or the failed call.
pub async fn two_transactions_are_independent<H: SinkHarness>(harness: &H) -> Result<Verdict, Failure> {
    let mut scene = Scene::new(harness, "two_transactions_are_independent").await?;
    let mut process = scene.process().await?;
    let first = scene.stage(&mut process, &[1, 2]).await?;
    let second = scene.txn(CLIENT)?;
    let mut handle = scene.ok("begin", process.writer.begin(&second).await)?;
    let records = scene.records([3]);
    scene.ok("write", process.writer.write(&second, &mut handle, records).await)?;
    scene.commit(&process, &first).await?;
    scene.expect_visible("after the commit of the first while the second is open", &[1, 2]).await?;
    let records = scene.records([4]);
    scene.ok("write", process.writer.write(&second, &mut handle, records).await)?;
    scene.ok("pre_commit", process.writer.pre_commit(&second, &mut handle).await)?;
    let third = scene.stage(&mut process, &[5]).await?;
    scene.expect_staged(&process, "with two prepared", CLIENT, &[&second, &third.txn]).await?;
    scene.abort(&process, &third).await?;
    scene.expect_staged(&process, "after the abort of the third", CLIENT, &[&second]).await?;
    scene.commit(&process, &Staged { txn: second, handle }).await?;
    scene.expect_visible("after the commit of the second", &[1, 2, 3, 4]).await?;
    Ok(Verdict::Held)
}

/// Several writers of one sink can work on different transactions of one client without affecting each other.
///
/// # Errors
/// A [`Failure`] with the unexpected result or the failed call.
pub async fn writers_at_once_are_independent<H: SinkHarness>(harness: &H) -> Result<Verdict, Failure> {
    let mut scene = Scene::new(harness, "writers_at_once_are_independent").await?;
    let sink = scene.instance().await?;
    let committer = scene.ok("committer", sink.committer().await)?;
    let mut one = scene.ok("writer", sink.writer().await)?;
    let mut other = scene.ok("second writer", sink.writer().await)?;
    let first = scene.txn(CLIENT)?;
    let second = scene.txn(CLIENT)?;
    let third = scene.txn(CLIENT)?;
    let mut held = scene.ok("begin", one.begin(&first).await)?;
    scene.ok("write", one.write(&first, &mut held, scene.records([1])).await)?;
    let mut handle = scene.ok("begin beside an open transaction", other.begin(&second).await)?;
    scene.ok("write", other.write(&second, &mut handle, scene.records([2])).await)?;
    scene.ok("write", one.write(&first, &mut held, scene.records([3])).await)?;
    scene.ok("pre_commit", other.pre_commit(&second, &mut handle).await)?;
    let committed = scene.ok("commit beside an open transaction", committer.commit(&second, &handle).await)?;
    scene.expect_visible("after the commit of one writer's transaction", &[2]).await?;
    let mut handle = scene.ok("begin", other.begin(&third).await)?;
    scene.ok("write", other.write(&third, &mut handle, scene.records([4])).await)?;
    scene.ok("pre_commit", other.pre_commit(&third, &mut handle).await)?;
    scene.ok("abort beside an open transaction", committer.abort(&third, None).await)?;
    scene.ok("pre_commit", one.pre_commit(&first, &mut held).await)?;
    let last = scene.ok("commit", committer.commit(&first, &held).await)?;
    if (committed, last) != (Committed::Now, Committed::Now) {
        return Err(scene.failure(format!("the first commits returned {committed:?} and {last:?}")));
    }
    // An older id that is committed later has no defined order among the others.
    scene.expect_visible_unordered("after the commit of the other's", &[1, 2, 3]).await?;
    Ok(Verdict::Held)
}

/// A storage failure is reported by `write`, or at the latest by `pre_commit`. A retry of `pre_commit` does not hide
/// it. Skipped unless the harness implements [`break_medium`](SinkHarness::break_medium).
///
/// # Errors
/// A [`Failure`] with the unexpected result or the failed call.
pub async fn write_error_surfaces_at_pre_commit<H: SinkHarness>(harness: &H) -> Result<Verdict, Failure> {
    let mut scene = Scene::new(harness, "write_error_surfaces_at_pre_commit").await?;
    let mut process = scene.process().await?;
    let txn = scene.txn(CLIENT)?;
    let mut handle = scene.ok("begin", process.writer.begin(&txn).await)?;
    let records = scene.records([1]);
    scene.ok("write", process.writer.write(&txn, &mut handle, records).await)?;
    let broken = harness.break_medium(&scene.at).await;
    if scene.ok("the harness cannot break the medium", broken)? == Medium::Unbreakable {
        return Ok(Verdict::Skipped);
    }
    let records = scene.records([2]);
    // After an error from write, the runtime never calls pre_commit.
    if process.writer.write(&txn, &mut handle, records).await.is_ok() {
        for attempt in ["pre_commit", "repeated pre_commit"] {
            match process.writer.pre_commit(&txn, &mut handle).await {
                Ok(()) => return Err(scene.failure(format!("write and {attempt} succeeded on a broken medium"))),
                Err(SinkError::Retry { certainty: Certainty::Determinate, .. }) => {}
                // The runtime retries no other error.
                Err(_) => break,
            }
        }
    }
    scene.expect_visible("after a storage failure", &[]).await?;
    Ok(Verdict::Held)
}
