//! Direct commit: the writer's own commit decides, and `settle` finds that outcome and makes it final.

use std::{pin::pin, time::Duration};

use ratified_protocol::{CheckpointId, Outcome};
use tokio::time::timeout;

use super::{
    Failure, SinkHarness, Verdict,
    recovery::retrying,
    scene::{CLIENT, Handle, Process, Scene, Staged, by_next_owner},
};
use crate::{
    connector::{CommitOrder, SinkCommitter, SinkWriter, TwoPhaseSink, TxnContext},
    error::{ErrorScope, SinkError},
};

/// How long a frozen owner sleeps while `settle` waits for it. A correct sink passes with any value.
const FREEZE: Duration = Duration::from_secs(1);

pub(super) async fn has_direct_writer<H: SinkHarness>(harness: &H, behaviour: &'static str) -> Result<bool, Failure> {
    Ok(Scene::new(harness, behaviour).await?.direct_process(None).await?.is_some())
}

/// Records are invisible until `decide`, and then visible once. `commit` and `list_visible` confirm the commit.
/// Once the output is [recreated](SinkHarness::recreate_output), `verify_committed` reports it as lost.
///
/// # Errors
/// A [`Failure`] with the unexpected result or the failed call.
pub async fn decide_publishes_once<H: SinkHarness>(harness: &H) -> Result<Verdict, Failure> {
    let mut scene = Scene::new(harness, "decide_publishes_once").await?;
    let Some(mut owner) = scene.direct_process(None).await? else { return Ok(Verdict::Skipped) };
    let mut expected = Vec::new();
    let mut committed = Vec::new();
    let mut last = None;
    for numbers in [&[1, 2][..], &[], &[3]] {
        let staged = scene.stage_directly(&mut owner, numbers, None).await?;
        scene.expect_visible("before decide", &expected).await?;
        scene.decide(&mut owner, &staged).await?;
        expected.extend(numbers);
        scene.expect_visible("after decide and commit", &expected).await?;
        committed.push(staged.txn.txn_id);
        last = Some(staged);
    }
    let listed = scene.ok("list_visible", owner.committer.list_visible(&scene.client(CLIENT)?).await)?;
    // The empty transaction is optional.
    if listed.as_ref().is_some_and(|listed| (listed.first(), listed.last()) != (committed.first(), committed.last())) {
        return Err(scene.failure(format!("list_visible returned {listed:?}, expected {committed:?}")));
    }
    drop(owner);
    let is_recreated = scene.ok("SinkHarness::recreate_output failed", harness.recreate_output(&scene.at).await)?;
    let Some(last) = last.filter(|_| is_recreated) else { return Ok(Verdict::Held) };
    let committer = scene.ok("committer", scene.instance().await?.committer().await)?;
    match committer.verify_committed(&last.txn, Some(&last.handle)).await {
        Err(error) if error.is_lost() => Ok(Verdict::Held),
        verified => Err(scene.failure(format!(
            "after the output was recreated, verify_committed returned {verified:?}, so a job would continue without \
             its earlier records. Implement DirectSink::target_id, or return SinkError::lost"
        ))),
    }
}

/// Keeps a report from passing silently if the harness cannot recreate its output.
pub(super) async fn note_unchecked_recreation<H: SinkHarness>(harness: &H, report: &mut super::Report) {
    if report.held.contains(&"decide_publishes_once")
        && let Ok(at) = harness.fresh().await
        && matches!(harness.recreate_output(&at).await, Ok(false))
    {
        report.missing_guarantees.push(
            "guarantee 10 (no gap) is not checked: a job may continue into a recreated table. Implement \
             SinkHarness::recreate_output",
        );
    }
}

/// A commit whose response was lost is settled as committed, also after later commits.
///
/// # Errors
/// A [`Failure`] with the unexpected result or the failed call.
pub async fn lost_response_is_settled_as_committed<H: SinkHarness>(harness: &H) -> Result<Verdict, Failure> {
    settle_after_drop(harness, "lost_response_is_settled_as_committed", Outcome::Committed).await
}

/// Dropping the writer rolls its transaction back. That is settled as aborted, also after later commits.
///
/// # Errors
/// A [`Failure`] with the unexpected result or the failed call.
pub async fn dropped_writer_is_settled_as_aborted<H: SinkHarness>(harness: &H) -> Result<Verdict, Failure> {
    settle_after_drop(harness, "dropped_writer_is_settled_as_aborted", Outcome::Aborted).await
}

async fn settle_after_drop<H: SinkHarness>(
    harness: &H,
    behaviour: &'static str,
    outcome: Outcome,
) -> Result<Verdict, Failure> {
    let mut scene = Scene::new(harness, behaviour).await?;
    let Some(mut owner) = scene.direct_process(None).await? else { return Ok(Verdict::Skipped) };
    let staged = scene.stage_directly(&mut owner, &[1, 2], None).await?;
    let mut expected = Vec::new();
    if outcome == Outcome::Committed {
        scene.ok("decide", owner.writer.decide(&staged.txn, &staged.handle).await)?;
        expected.extend([1, 2]);
    }
    let Process { writer, committer } = owner;
    drop(writer);
    scene.expect_outcome(&committer, &staged, outcome).await?;
    scene.expect_visible("after settle", &expected).await?;
    if outcome == Outcome::Aborted {
        scene.ok("abort", committer.abort(&staged.txn, Some(&staged.handle)).await)?;
    }

    let staged = Staged { txn: by_next_owner(&staged.txn), ..staged };
    let mut next = scene.successor(&staged.txn).await?;
    let later = scene.stage_directly(&mut next, &[3], Some(&staged.txn)).await?;
    scene.decide(&mut next, &later).await?;
    expected.push(3);
    match outcome {
        Outcome::Committed => scene.commit_again(&next, &staged).await?,
        Outcome::Aborted => scene.commit_lost(&next, &staged).await?,
    }
    drop(next.writer);
    scene.expect_outcome(&next.committer, &staged, outcome).await?;
    scene.expect_visible("after the next commit", &expected).await.map(|()| Verdict::Held)
}

/// An owner freezes between `pre_commit` and `decide`, and another process settles its transaction. After an abort, the
/// owner must be unable to commit. `settle` may also wait for the owner, and then return its outcome.
///
/// # Errors
/// A [`Failure`] with the unexpected result or the failed call.
pub async fn frozen_owner_cannot_commit_after_an_abort<H: SinkHarness>(harness: &H) -> Result<Verdict, Failure> {
    let mut scene = Scene::new(harness, "frozen_owner_cannot_commit_after_an_abort").await?;
    let Some(mut owner) = scene.direct_process(None).await? else { return Ok(Verdict::Skipped) };
    let frozen = scene.stage_directly(&mut owner, &[1, 2], None).await?;
    let other = scene.ok("committer", scene.instance().await?.committer().await)?;
    let staged = Staged { txn: by_next_owner(&frozen.txn), handle: frozen.handle.clone() };
    let mut settling = pin!(scene.settle(&other, &staged));
    let early = timeout(FREEZE, &mut settling).await.ok();
    let wake = async {
        let decided = owner.writer.decide(&frozen.txn, &frozen.handle).await;
        drop(owner);
        decided
    };
    let (decided, outcome) = match early {
        Some(outcome) => (wake.await, outcome),
        None => tokio::join!(wake, settling),
    };
    match (outcome?, decided) {
        (Outcome::Aborted, Ok(())) => Err(scene.failure("decide succeeded although settle returned Aborted")),
        (Outcome::Aborted, Err(_)) => {
            scene.expect_visible("after settle returned Aborted and decide failed", &[]).await
        }
        (Outcome::Committed, _) => scene.expect_visible("after settle returned Committed", &[1, 2]).await,
    }
    .map(|()| Verdict::Held)
}

/// The calls that a job makes between `pre_commit` and `decide` do not wait for its open transaction, and neither do
/// the listings of another process. A record that the job puts meanwhile is stored by the time of the commit.
///
/// # Errors
/// A [`Failure`] with the unexpected result or the failed call.
pub async fn open_transaction_blocks_no_check<H: SinkHarness>(harness: &H) -> Result<Verdict, Failure> {
    let mut scene = Scene::new(harness, "open_transaction_blocks_no_check").await?;
    let Some(mut owner) = scene.direct_process(None).await? else { return Ok(Verdict::Skipped) };
    let earlier = scene.stage_directly(&mut owner, &[1], None).await?;
    scene.decide(&mut owner, &earlier).await?;
    let open = scene.stage_directly(&mut owner, &[2], None).await?;
    let client = &open.txn.client;
    let key = format!("commit_{}", open.txn.txn_id);
    let sink = scene.instance().await?;
    let own = owner.committer.clone();
    let calls = async {
        let other = sink.committer().await?;
        for committer in [&own, &other] {
            committer.list_visible(client).await?;
            committer.list_staged(client).await?;
            committer.verify_committed(&earlier.txn, Some(&earlier.handle)).await?;
            for claims in committer.claims(client) {
                claims.store().list().await?;
            }
        }
        for claims in own.claims(client) {
            claims.store().put(&key, b"position").await?;
        }
        Ok::<_, SinkError>(other)
    };
    let when = "a call beside the open transaction";
    let other = scene.ok(when, scene.ok(when, timeout(harness.retry_timeout(), calls).await)?)?;
    scene.decide(&mut owner, &open).await?;
    for claims in other.claims(client) {
        if scene.ok("get", claims.store().get(&key).await)?.as_deref() != Some(b"position") {
            return Err(scene.failure("after decide, another process lacks the record that was put before it"));
        }
    }
    scene.expect_visible("after decide", &[1, 2]).await.map(|()| Verdict::Held)
}

/// A sink that reaches another destination does not settle a committed transaction as aborted.
///
/// # Errors
/// A [`Failure`] with the unexpected result or the failed call.
pub async fn another_destination_presumes_no_abort<H: SinkHarness>(harness: &H) -> Result<Verdict, Failure> {
    let mut scene = Scene::new(harness, "another_destination_presumes_no_abort").await?;
    let Some(mut owner) = scene.direct_process(None).await? else { return Ok(Verdict::Skipped) };
    let staged = scene.stage_directly(&mut owner, &[1], None).await?;
    scene.decide(&mut owner, &staged).await?;
    drop(owner);
    let elsewhere = Scene::new(harness, "another_destination_presumes_no_abort").await?;
    let other = scene.ok("committer", elsewhere.instance().await?.committer().await)?;
    match other.settle(&by_next_owner(&staged.txn), &staged.handle).await {
        Ok(Some(Outcome::Aborted)) => Err(scene.failure("settle returned Aborted for another destination's commit")),
        _ => Ok(Verdict::Held),
    }
}

/// An [invalid record](SinkHarness::invalid_record) is rejected before `decide`, so that it can become a dead letter.
///
/// # Errors
/// A [`Failure`] with the unexpected result or the failed call.
pub async fn invalid_record_is_rejected_before_decide<H: SinkHarness>(harness: &H) -> Result<Verdict, Failure> {
    let Some(invalid) = harness.invalid_record() else { return Ok(Verdict::Skipped) };
    let mut scene = Scene::new(harness, "invalid_record_is_rejected_before_decide").await?;
    let Some(mut owner) = scene.direct_process(None).await? else { return Ok(Verdict::Skipped) };
    let txn = scene.txn(CLIENT)?.with_commit_order(CommitOrder::Sequential);
    let mut handle = scene.ok("begin", owner.writer.begin(&txn).await)?;
    let mut result = owner.writer.write(&txn, &mut handle, vec![harness.record(1), invalid]).await;
    if result.is_ok() {
        result = owner.writer.pre_commit(&txn.with_checkpoint(Some(CheckpointId::new(1))), &mut handle).await;
    }
    drop(owner);
    match result {
        Ok(()) => Err(scene.failure("write and pre_commit accepted the invalid record")),
        Err(error) if error.scope() == ErrorScope::Sink => {
            Err(scene.failure(format!("the error does not blame the record; use SinkError::invalid_record: {error}")))
        }
        Err(_) => scene.expect_visible("after the rejection", &[]).await.map(|()| Verdict::Held),
    }
}

type Committer<H> = <<H as SinkHarness>::Sink as TwoPhaseSink>::Committer;

impl<H: SinkHarness> Scene<'_, H> {
    /// A process with a direct writer, which first fences older owners if `owner` is given. `None` if the sink only
    /// stages.
    pub(super) async fn direct_process(&self, owner: Option<&TxnContext>) -> Result<Option<Process<H>>, Failure> {
        let sink = self.instance().await?;
        let committer = retrying(self, "committer", || sink.committer()).await?;
        if let Some(owner) = owner {
            retrying(self, "fence", || committer.fence(&owner.client, owner.epoch)).await?;
        }
        let decider = retrying(self, "direct_writer", || sink.direct_writer()).await?;
        Ok(decider.map(|decider| Process { writer: decider.writer, committer }))
    }

    pub(super) async fn successor(&self, owner: &TxnContext) -> Result<Process<H>, Failure> {
        self.direct_process(Some(owner)).await?.ok_or_else(|| self.failure("a second instance has no direct writer"))
    }

    /// Takes a new transaction through `pre_commit`, in the epoch of `owner` or else in the first.
    pub(super) async fn stage_directly(
        &mut self,
        process: &mut Process<H>,
        numbers: &[u64],
        owner: Option<&TxnContext>,
    ) -> Result<Staged<Handle<H>>, Failure> {
        let mut txn = self.txn(CLIENT)?.with_commit_order(CommitOrder::Sequential);
        txn.epoch = owner.map_or(txn.epoch, |owner| owner.epoch);
        self.stage_as(process, txn, numbers).await
    }

    /// Decides a transaction, and confirms it as a job does.
    pub(super) async fn decide(&self, process: &mut Process<H>, staged: &Staged<Handle<H>>) -> Result<(), Failure> {
        self.ok("decide", process.writer.decide(&staged.txn, &staged.handle).await)?;
        self.commit_again(process, staged).await
    }

    pub(super) async fn settle(
        &self,
        committer: &Committer<H>,
        staged: &Staged<Handle<H>>,
    ) -> Result<Outcome, Failure> {
        let outcome = retrying(self, "settle", || committer.settle(&staged.txn, &staged.handle)).await?;
        outcome.ok_or_else(|| self.failure("settle returned None for the handle of a direct writer"))
    }

    pub(super) async fn expect_outcome(
        &self,
        committer: &Committer<H>,
        staged: &Staged<Handle<H>>,
        expected: Outcome,
    ) -> Result<(), Failure> {
        match self.settle(committer, staged).await? {
            outcome if outcome == expected => Ok(()),
            outcome => Err(self.failure(format!("settle returned {outcome:?}, expected {expected:?}"))),
        }
    }
}
