//! The optional writer methods that a job uses to isolate rejected records.

use super::{
    Failure, SinkHarness, Verdict,
    scene::{CLIENT, Handle, Process, Scene, Staged},
};
use crate::{
    connector::{SinkCommitter, SinkWriter, TxnContext, hooks},
    error::SinkError,
};

/// A transaction between `begin` and `pre_commit`.
struct Open<H: SinkHarness> {
    process: Process<H>,
    txn: TxnContext,
    handle: Handle<H>,
}

impl<H: SinkHarness> Open<H> {
    async fn begin(scene: &mut Scene<'_, H>) -> Result<Self, Failure> {
        let mut process = scene.process().await?;
        let txn = scene.txn(CLIENT)?;
        let handle = scene.ok("begin", process.writer.begin(&txn).await)?;
        Ok(Self { process, txn, handle })
    }

    /// Stages a valid batch through `try_write`.
    async fn try_write(&mut self, scene: &Scene<'_, H>, numbers: &[u64]) -> Result<(), Failure> {
        let mut records = scene.records(numbers.iter().copied());
        let tried = hooks::try_write(&mut self.process.writer, &self.txn, &mut self.handle, &mut records).await;
        scene.ok("try_write of valid records", tried.and_then(|inner| inner))
    }

    async fn commit(self, scene: &Scene<'_, H>, when: &str, expected: &[u64]) -> Result<Verdict, Failure> {
        let Self { mut process, txn, mut handle } = self;
        scene.ok("pre_commit", process.writer.pre_commit(&txn, &mut handle).await)?;
        scene.commit(&process, &Staged { txn, handle }).await?;
        scene.expect_visible(when, expected).await?;
        Ok(Verdict::Held)
    }

    async fn abort(self, scene: &Scene<'_, H>) -> Result<(), Failure> {
        let Self { process: Process { writer, committer }, txn, handle } = self;
        drop(writer);
        scene.ok("abort", committer.abort(&txn, Some(&handle)).await)
    }
}

/// The records that `write_borrowed` leaves behind can be staged again with the same result. Skipped if it takes them
/// all, as the default does.
///
/// # Errors
/// A [`Failure`] with the unexpected result or the failed call.
pub async fn write_borrowed_leaves_its_records<H: SinkHarness>(harness: &H) -> Result<Verdict, Failure> {
    let mut scene = Scene::new(harness, "write_borrowed_leaves_its_records").await?;
    let mut records = scene.records([1, 2, 3]);
    let mut open = Open::begin(&mut scene).await?;
    scene.ok(
        "write_borrowed",
        hooks::write_borrowed(&mut open.process.writer, &open.txn, &mut open.handle, &mut records).await,
    )?;
    open.abort(&scene).await?;
    if records.is_empty() {
        return Ok(Verdict::Skipped);
    }
    let mut open = Open::begin(&mut scene).await?;
    let written = hooks::write_borrowed(&mut open.process.writer, &open.txn, &mut open.handle, &mut records).await;
    scene.ok("write_borrowed of the same records", written)?;
    open.commit(&scene, "after the borrowed records were staged again", &[1, 2, 3]).await
}

/// `check_record` accepts a valid record and does not stage it.
///
/// # Errors
/// A [`Failure`] with the unexpected result or the failed call.
pub async fn check_record_stages_nothing<H: SinkHarness>(harness: &H) -> Result<Verdict, Failure> {
    let mut scene = Scene::new(harness, "check_record_stages_nothing").await?;
    let mut open = Open::begin(&mut scene).await?;
    for number in [1, 2] {
        scene.ok(
            "check_record of a valid record",
            hooks::check_record(&mut open.process.writer, &harness.record(number)),
        )?;
    }
    open.try_write(&scene, &[2]).await?;
    open.commit(&scene, "after two records were checked and one was written", &[2]).await
}

/// A batch that `try_write` rejects leaves the transaction as it was. Skipped unless the harness implements
/// [`invalid_record`](SinkHarness::invalid_record) and `try_write` rejects that record with its inner error.
///
/// # Errors
/// A [`Failure`] with the unexpected result or the failed call.
pub async fn try_write_stages_all_or_nothing<H: SinkHarness>(harness: &H) -> Result<Verdict, Failure> {
    let Some(invalid) = harness.invalid_record() else { return Ok(Verdict::Skipped) };
    let mut scene = Scene::new(harness, "try_write_stages_all_or_nothing").await?;
    let mut open = Open::begin(&mut scene).await?;
    open.try_write(&scene, &[1]).await?;
    let mut batch = vec![harness.record(2), invalid, harness.record(3)];
    match hooks::try_write(&mut open.process.writer, &open.txn, &mut open.handle, &mut batch).await {
        Ok(Err(SinkError::Rejected(_))) => {}
        Ok(Err(error)) => return Err(scene.failure(format!("the inner error of try_write is temporary: {error}"))),
        // The default fails the transaction, here or in pre_commit.
        Ok(Ok(())) | Err(_) => return open.abort(&scene).await.map(|()| Verdict::Skipped),
    }
    open.try_write(&scene, &[4]).await?;
    open.commit(&scene, "after the batch [2, invalid, 3] was rejected", &[1, 4]).await
}

/// `undo_write` removes the preceding batch and nothing else. Skipped unless the writer declares `can_undo`.
///
/// # Errors
/// A [`Failure`] with the unexpected result or the failed call.
pub async fn undo_write_removes_the_last_batch<H: SinkHarness>(harness: &H) -> Result<Verdict, Failure> {
    let mut scene = Scene::new(harness, "undo_write_removes_the_last_batch").await?;
    let mut open = Open::begin(&mut scene).await?;
    if open.process.writer.record_hooks().is_none() || !open.process.writer.hooks().capabilities().can_undo {
        return open.abort(&scene).await.map(|()| Verdict::Skipped);
    }
    open.try_write(&scene, &[1]).await?;
    open.try_write(&scene, &[2, 3]).await?;
    scene.ok("undo_write", hooks::undo_write(&mut open.process.writer, &open.txn, &mut open.handle).await)?;
    open.try_write(&scene, &[4]).await?;
    open.commit(&scene, "after the batch [2, 3] was undone", &[1, 4]).await
}
