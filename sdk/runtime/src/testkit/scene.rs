//! The fixture of every check: a fresh location for the sink, simulated processes that use it, and assertions whose
//! failures describe the observed result.

use std::{fmt::Display, time::Duration};

use ratified_protocol::{CheckpointId, ClientName, Epoch};

use super::{Failure, SinkHarness};
use crate::{
    connector::{Committed, SinkCommitter, SinkWriter, TwoPhaseSink, TxnContext},
    error::SinkError,
    ids::IdSource,
};

type Sink<H> = <H as SinkHarness>::Sink;
pub(super) type Handle<H> = <Sink<H> as TwoPhaseSink>::Handle;

/// The client of checks that need only one.
pub(super) const CLIENT: &str = "testkit.sink.0";

pub(super) struct Scene<'h, H: SinkHarness> {
    pub(super) harness: &'h H,
    pub(super) at: H::Location,
    behaviour: &'static str,
    ids: IdSource,
}

pub(super) struct Process<H: SinkHarness> {
    pub(super) writer: <Sink<H> as TwoPhaseSink>::Writer,
    pub(super) committer: <Sink<H> as TwoPhaseSink>::Committer,
}

/// A transaction that went through `pre_commit`.
#[derive(Clone)]
pub(super) struct Staged<T> {
    pub(super) txn: TxnContext,
    pub(super) handle: T,
}

impl<'h, H: SinkHarness> Scene<'h, H> {
    pub(super) async fn new(harness: &'h H, behaviour: &'static str) -> Result<Self, Failure> {
        let fresh = harness.fresh().await;
        let at = fresh
            .map_err(|e| Failure { behaviour, seen: format!("the harness could not create a destination: {e}") })?;
        Ok(Self { harness, at, behaviour, ids: IdSource::above([]) })
    }

    pub(super) fn failure(&self, seen: impl Into<String>) -> Failure {
        Failure { behaviour: self.behaviour, seen: seen.into() }
    }

    pub(super) fn ok<T, E: Display>(&self, call: &str, result: Result<T, E>) -> Result<T, Failure> {
        result.map_err(|error| self.failure(format!("{call}: {error}")))
    }

    /// The limit for a whole recovery. It exceeds that of the retries, whose last error is the better message.
    pub(super) fn hang_timeout(&self) -> Duration {
        self.harness.retry_timeout().saturating_add(Duration::from_secs(60))
    }

    pub(super) async fn instance(&self) -> Result<Sink<H>, Failure> {
        self.ok("SinkHarness::instance failed", self.harness.instance(&self.at).await)
    }

    pub(super) async fn process(&self) -> Result<Process<H>, Failure> {
        let sink = self.instance().await?;
        let committer = self.ok("committer", sink.committer().await)?;
        Ok(Process { writer: self.ok("writer", sink.writer().await)?, committer })
    }

    pub(super) fn client(&self, name: &str) -> Result<ClientName, Failure> {
        self.ok("client name", name.parse())
    }

    /// Creates a transaction whose id is greater than all earlier ones.
    pub(super) fn txn(&mut self, client: &str) -> Result<TxnContext, Failure> {
        let id = self.ids.draw();
        Ok(TxnContext::new(self.client(client)?, self.ok("generate an id", id)?, Epoch::FIRST))
    }

    pub(super) fn records(&self, numbers: impl IntoIterator<Item = u64>) -> Vec<<Sink<H> as TwoPhaseSink>::Record> {
        numbers.into_iter().map(|number| self.harness.record(number)).collect()
    }

    pub(super) async fn stage_as(
        &self,
        process: &mut Process<H>,
        txn: TxnContext,
        numbers: &[u64],
    ) -> Result<Staged<Handle<H>>, Failure> {
        let mut handle = self.ok("begin", process.writer.begin(&txn).await)?;
        for number in numbers {
            let records = self.records([*number]);
            self.ok("write", process.writer.write(&txn, &mut handle, records).await)?;
        }
        let txn = txn.with_checkpoint(Some(CheckpointId::new(1)));
        self.ok("pre_commit", process.writer.pre_commit(&txn, &mut handle).await)?;
        Ok(Staged { txn, handle })
    }

    pub(super) async fn stage(
        &mut self,
        process: &mut Process<H>,
        numbers: &[u64],
    ) -> Result<Staged<Handle<H>>, Failure> {
        let txn = self.txn(CLIENT)?;
        self.stage_as(process, txn, numbers).await
    }

    pub(super) async fn commit(&self, process: &Process<H>, staged: &Staged<Handle<H>>) -> Result<(), Failure> {
        match self.ok("commit", process.committer.commit(&staged.txn, &staged.handle).await)? {
            Committed::Now => Ok(()),
            Committed::Already => Err(self.failure("the first commit returned Already")),
        }
    }

    pub(super) async fn commit_again(&self, process: &Process<H>, staged: &Staged<Handle<H>>) -> Result<(), Failure> {
        match self.ok("repeated commit", process.committer.commit(&staged.txn, &staged.handle).await)? {
            Committed::Already => Ok(()),
            Committed::Now => Err(self.failure("a repeated commit returned Now")),
        }
    }

    /// Commits a transaction that is neither staged nor visible, and expects an error.
    pub(super) async fn commit_lost(&self, process: &Process<H>, staged: &Staged<Handle<H>>) -> Result<(), Failure> {
        match process.committer.commit(&staged.txn, &staged.handle).await {
            Err(SinkError::Rejected(_)) => Ok(()),
            Ok(committed) => Err(self.failure(format!("a commit of removed data returned {committed:?}"))),
            Err(error) => Err(self.failure(format!("a commit of removed data was not rejected: {error}"))),
        }
    }

    pub(super) async fn abort(&self, process: &Process<H>, staged: &Staged<Handle<H>>) -> Result<(), Failure> {
        self.ok("abort", process.committer.abort(&staged.txn, Some(&staged.handle)).await)
    }

    pub(super) async fn abort_by_id(&self, process: &Process<H>, txn: &TxnContext) -> Result<(), Failure> {
        self.ok("abort without a handle", process.committer.abort(txn, None).await)
    }

    pub(super) async fn expect_visible(&self, when: &str, expected: &[u64]) -> Result<(), Failure> {
        let visible = self.ok("SinkHarness::visible failed", self.harness.visible(&self.at).await)?;
        self.compare_visible(when, &visible, expected)
    }

    /// Exactly these records are visible, in any order: more than one client wrote them.
    pub(super) async fn expect_visible_unordered(&self, when: &str, expected: &[u64]) -> Result<(), Failure> {
        let mut visible = self.ok("SinkHarness::visible failed", self.harness.visible(&self.at).await)?;
        visible.sort_unstable();
        self.compare_visible(when, &visible, expected)
    }

    fn compare_visible(&self, when: &str, visible: &[u64], expected: &[u64]) -> Result<(), Failure> {
        if visible == expected {
            return Ok(());
        }
        Err(self.failure(format!("{when}, {} are visible, expected {}", brief(visible), brief(expected))))
    }

    pub(super) async fn expect_staged(
        &self,
        process: &Process<H>,
        when: &str,
        client: &str,
        expected: &[&TxnContext],
    ) -> Result<(), Failure> {
        let listed = process.committer.list_staged(&self.client(client)?).await;
        let mut listed = self.ok("list_staged", listed)?;
        listed.sort_unstable();
        let mut expected: Vec<_> = expected.iter().map(|txn| txn.txn_id).collect();
        expected.sort_unstable();
        if listed == expected {
            return Ok(());
        }
        Err(self.failure(format!("{when}, list_staged({client}) returned {listed:?}, expected {expected:?}")))
    }

    pub(super) async fn expect_listed_visible(
        &self,
        process: &Process<H>,
        when: &str,
        client: &str,
        expected: &[&TxnContext],
    ) -> Result<(), Failure> {
        let listed = self.ok("list_visible", process.committer.list_visible(&self.client(client)?).await)?;
        let expected: Vec<_> = expected.iter().map(|txn| txn.txn_id).collect();
        if listed.as_ref() == Some(&expected) {
            return Ok(());
        }
        Err(self.failure(format!("{when}, list_visible({client}) returned {listed:?}, expected {expected:?}")))
    }
}

pub(super) fn by_next_owner(txn: &TxnContext) -> TxnContext {
    let epoch = Epoch::new(txn.epoch.as_u64().saturating_add(1));
    TxnContext { epoch, ..txn.clone() }
}

fn brief(numbers: &[u64]) -> String {
    match numbers {
        [first, .., last] if numbers.len() > 16 => format!("{} records, {first} to {last},", numbers.len()),
        _ => format!("{numbers:?}"),
    }
}
