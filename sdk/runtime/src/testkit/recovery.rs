//! The restart after an interruption: finishes the transaction as a job would, and validates the destination.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use super::{
    Failure, SinkHarness,
    scene::{CLIENT, Handle, Process, Scene, Staged, by_next_owner},
    trial::{Call, Handles, Planned, Trial},
};
use crate::{
    connector::{Committed, SinkCommitter, TwoPhaseSink, TxnContext},
    error::SinkError,
};

/// The record of the first transaction after the restart. It is above those of every trial.
const NEXT_RECORD: u64 = 20_001;
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// How the restarted job finishes the interrupted transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    /// The result of the commit is known unless the commit itself was interrupted.
    Commit(Option<Committed>),
    Abort,
}

impl Outcome {
    /// A job decides to commit only after `pre_commit` has returned.
    pub(super) fn after_interrupting(call: Call) -> Self {
        if call.is_commit() { Self::Commit(None) } else { Self::Abort }
    }
}

pub(super) struct Restart<'t> {
    pub(super) trial: &'t Trial, // It commits `earlier`, and then takes `target` up to the interrupted call.
    pub(super) handles: &'t Handles,
    pub(super) outcome: Outcome,
}

impl Restart<'_> {
    /// Recovers in a new instance, commits one more transaction, and checks that every record is visible once.
    pub(super) async fn run<H: SinkHarness>(&self, scene: &mut Scene<'_, H>) -> Result<(), Failure> {
        let limit = scene.hang_timeout();
        let finished = match self.trial.is_direct() {
            true => timeout(limit, Box::pin(self.recover_directly(scene))).await,
            false => timeout(limit, self.recover(scene)).await,
        };
        finished.unwrap_or_else(|_| Err(scene.failure(format!("recovery did not finish within {limit:?}"))))
    }

    async fn recover<H: SinkHarness>(&self, scene: &mut Scene<'_, H>) -> Result<(), Failure> {
        let target = by_next_owner(&self.trial.context(&self.trial.target));
        let mut process = open(scene, &target).await?;
        let mut expected = Vec::new();
        let mut committed = Vec::new();
        if let Some(earlier) = &self.trial.earlier {
            let staged = self.restore(scene, earlier, self.handles.earlier.as_deref())?;
            let verify = || process.committer.verify_committed(&staged.txn, Some(&staged.handle));
            retrying(scene, "verify_committed of the preceding commit", verify).await?;
            expected.extend(&earlier.numbers);
            committed.push(staged);
        }
        if let Outcome::Commit(result) = self.outcome {
            let staged = self.restore(scene, &self.trial.target, self.handles.target.as_deref())?;
            finish_commit(scene, &process, &staged, result).await?;
            expected.extend(&self.trial.target.numbers);
            committed.push(staged);
        } else {
            retrying(scene, "abort without a handle", || process.committer.abort(&target, None)).await?;
        }
        scene.expect_visible("after recovery", &expected).await?;

        let next = TxnContext { epoch: target.epoch, ..scene.txn(CLIENT)? };
        let next = scene.stage_as(&mut process, next, &[NEXT_RECORD]).await?;
        finish_commit(scene, &process, &next, Some(Committed::Now)).await?;
        expected.push(NEXT_RECORD);
        committed.push(next);
        for staged in &committed {
            scene.commit_again(&process, staged).await?;
        }
        scene.expect_visible("after recovery and the next commit", &expected).await?;
        self.check_listings(scene, &process, &target, &committed).await
    }

    async fn recover_directly<H: SinkHarness>(&self, scene: &mut Scene<'_, H>) -> Result<(), Failure> {
        let target = by_next_owner(&self.trial.context(&self.trial.target));
        let committer = scene.ok("committer", scene.instance().await?.committer().await)?;
        retrying(scene, "fence", || committer.fence(&target.client, target.epoch)).await?;
        let mut expected: Vec<u64> = self.trial.earlier.iter().flat_map(|earlier| earlier.numbers.clone()).collect();
        let staged = self.restore(scene, &self.trial.target, self.handles.target.as_deref())?;
        let outcome = scene.settle(&committer, &staged).await?;
        if outcome == ratified_protocol::Outcome::Committed {
            expected.extend(&self.trial.target.numbers);
        } else {
            retrying(scene, "abort", || committer.abort(&target, Some(&staged.handle))).await?;
        }
        let when = format!("after recovery with the outcome {outcome:?}");
        scene.expect_visible(&when, &expected).await?;

        let mut process = scene.successor(&target).await?;
        let next = scene.stage_directly(&mut process, &[NEXT_RECORD], Some(&target)).await?;
        scene.decide(&mut process, &next).await?;
        expected.push(NEXT_RECORD);
        scene.expect_visible(&format!("{when} and the next commit"), &expected).await
    }

    async fn check_listings<H: SinkHarness>(
        &self,
        scene: &Scene<'_, H>,
        process: &Process<H>,
        target: &TxnContext,
        committed: &[Staged<Handle<H>>],
    ) -> Result<(), Failure> {
        if self.outcome == Outcome::Abort {
            // A request of the interrupted call can arrive after the abort. A job removes its data at the next open.
            retrying(scene, "repeated abort", || process.committer.abort(target, None)).await?;
        }
        scene.expect_staged(process, "after recovery", CLIENT, &[]).await?;
        let listed = scene.ok("list_visible", process.committer.list_visible(&target.client).await)?;
        let expected: Vec<_> = committed.iter().map(|staged| staged.txn.txn_id).collect();
        match listed {
            Some(listed) if listed != expected => {
                Err(scene.failure(format!("after recovery, list_visible returned {listed:?}, expected {expected:?}")))
            }
            _ => Ok(()),
        }
    }

    /// A prepared transaction as the next owner reads it from the coordinator.
    pub(super) fn restore<H: SinkHarness>(
        &self,
        scene: &Scene<'_, H>,
        planned: &Planned,
        handle: Option<&str>,
    ) -> Result<Staged<Handle<H>>, Failure> {
        let handle = handle.ok_or_else(|| scene.failure(format!("no handle was reported for {}", planned.id)))?;
        let handle = scene.ok("decode the handle", serde_json::from_str(handle))?;
        Ok(Staged { txn: by_next_owner(&self.trial.context(planned)), handle })
    }
}

/// Makes the calls of a job's `open`, in their order.
async fn open<H: SinkHarness>(scene: &Scene<'_, H>, owner: &TxnContext) -> Result<Process<H>, Failure> {
    let sink = scene.instance().await?;
    let committer = retrying(scene, "committer", || sink.committer()).await?;
    retrying(scene, "fence", || committer.fence(&owner.client, owner.epoch)).await?;
    retrying(scene, "list_staged", || committer.list_staged(&owner.client)).await?;
    Ok(Process { writer: retrying(scene, "writer", || sink.writer()).await?, committer })
}

pub(super) async fn finish_commit<H: SinkHarness>(
    scene: &Scene<'_, H>,
    process: &Process<H>,
    staged: &Staged<Handle<H>>,
    expected: Option<Committed>,
) -> Result<(), Failure> {
    if expected == Some(Committed::Now) {
        let listed = scene.ok("list_staged", process.committer.list_staged(&staged.txn.client).await)?;
        if !listed.contains(&staged.txn.txn_id) {
            return Err(scene.failure(format!("list_staged omits the prepared transaction {}", staged.txn.txn_id)));
        }
    }
    let result = retrying(scene, "commit", || process.committer.commit(&staged.txn, &staged.handle)).await?;
    match expected {
        Some(expected) if expected != result => {
            Err(scene.failure(format!("commit returned {result:?}, expected {expected:?}")))
        }
        _ => Ok(()),
    }
}

/// Retries temporary errors, because a server needs time to notice that a connection is gone.
pub(super) async fn retrying<H: SinkHarness, T, F: Future<Output = Result<T, SinkError>>>(
    scene: &Scene<'_, H>,
    call: &str,
    attempt: impl Fn() -> F,
) -> Result<T, Failure> {
    let start = Instant::now();
    let limit = scene.harness.retry_timeout();
    loop {
        match attempt().await {
            Err(SinkError::Retry { after, .. }) if start.elapsed() < limit => {
                sleep(after.unwrap_or(RETRY_DELAY).min(limit)).await;
            }
            Err(error @ SinkError::Retry { .. }) => {
                return Err(scene.failure(format!("{call} still fails after {limit:?} of retries: {error}")));
            }
            result => return scene.ok(call, result),
        }
    }
}
