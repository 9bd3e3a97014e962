//! The calls that lead up to an interruption. Cancellations and kills share them. A *point* numbers the places at which
//! a call can be interrupted.

use std::fmt;

use ratified_protocol::{CheckpointId, ClientName, Epoch, TxnId};
use serde::{Deserialize, Serialize};

use super::{
    Failure, SinkHarness,
    scene::{CLIENT, Handle, Process, Scene},
};
use crate::{
    connector::{CommitOrder, SinkCommitter, SinkWriter, TwoPhaseSink, TxnContext},
    error::SinkError,
};

const EARLIER_RECORDS: [u64; 2] = [1, 2];
/// Far apart, so that a harness that routes by number spreads the transaction over its targets.
const TARGET_RECORDS: [u64; 4] = [3, 4, 10_001, 10_002];
/// Every point up to this one is tried. Later points are sampled, so that a call that polls in a loop ends.
const EXHAUSTIVE_POINTS: usize = 100;

pub(super) fn next_point(point: usize) -> usize {
    point + 1 + point.saturating_sub(EXHAUSTIVE_POINTS) / 4
}

/// The sink call that a trial interrupts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Call {
    Begin,
    Write,
    PreCommit,
    /// A commit that no other commit of the same process precedes. It may have to create files or tables.
    FirstCommit,
    Commit,
    Abort,
    /// The commit of a direct writer.
    Decide,
}

impl Call {
    pub(super) const STAGING: [Self; 3] = [Self::Begin, Self::Write, Self::PreCommit];
    pub(super) const COMMITS: [Self; 2] = [Self::FirstCommit, Self::Commit];

    pub(super) fn is_commit(self) -> bool {
        self == Self::Decide || Self::COMMITS.contains(&self)
    }
}

impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Begin => "begin",
            Self::Write => "write",
            Self::PreCommit => "pre_commit",
            Self::FirstCommit => "the first commit",
            Self::Commit => "commit",
            Self::Abort => "abort",
            Self::Decide => "decide",
        })
    }
}

/// A transaction and the numbers of its records.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Planned {
    pub(super) id: TxnId,
    pub(super) numbers: Vec<u64>,
}

/// Commits `earlier`, then takes `target` up to and including `call`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Trial {
    pub(super) call: Call,
    pub(super) client: ClientName,
    pub(super) epoch: Epoch,
    pub(super) earlier: Option<Planned>,
    pub(super) target: Planned,
}

impl Trial {
    pub(super) fn new<H: SinkHarness>(scene: &mut Scene<'_, H>, call: Call) -> Result<Self, Failure> {
        let earlier = Planned { id: scene.txn(CLIENT)?.txn_id, numbers: EARLIER_RECORDS.to_vec() };
        let target = Planned { id: scene.txn(CLIENT)?.txn_id, numbers: TARGET_RECORDS.to_vec() };
        let earlier = (call != Call::FirstCommit).then_some(earlier);
        Ok(Self { call, client: scene.client(CLIENT)?, epoch: Epoch::FIRST, earlier, target })
    }

    pub(super) fn is_direct(&self) -> bool {
        self.call == Call::Decide
    }

    pub(super) fn context(&self, planned: &Planned) -> TxnContext {
        let order = if self.is_direct() { CommitOrder::Sequential } else { CommitOrder::Unspecified };
        let txn = TxnContext::new(self.client.clone(), planned.id, self.epoch).with_commit_order(order);
        txn.with_checkpoint(Some(CheckpointId::new(1)))
    }
}

/// The handles that a coordinator would have stored, as JSON.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Handles {
    pub(super) earlier: Option<String>,
    pub(super) target: Option<String>,
}

pub(super) struct Session<'t, H: SinkHarness> {
    harness: &'t H,
    trial: &'t Trial,
    process: Process<H>,
    handle: Option<Handle<H>>,
    pub(super) handles: Handles,
}

impl<'t, H: SinkHarness> Session<'t, H> {
    /// Opens the sink as a job does, and makes every call before the one to interrupt.
    pub(super) async fn advance(harness: &'t H, sink: &H::Sink, trial: &'t Trial) -> Result<Self, String> {
        let committer = sink.committer().await.map_err(|error| format!("committer: {error}"))?;
        committer.fence(&trial.client, trial.epoch).await.map_err(|error| format!("fence: {error}"))?;
        let writer = if trial.is_direct() {
            let decider = sink.direct_writer().await.map_err(|error| format!("direct_writer: {error}"))?;
            decider.ok_or("this instance has no direct writer")?.writer
        } else {
            sink.writer().await.map_err(|error| format!("writer: {error}"))?
        };
        let process = Process { writer, committer };
        let mut session = Self { harness, trial, process, handle: None, handles: Handles::default() };
        if let Some(earlier) = &trial.earlier {
            let decide = trial.is_direct().then_some(Call::Decide);
            for call in Call::STAGING.into_iter().chain(decide).chain([Call::Commit]) {
                session.step(call, earlier).await?;
            }
            session.handles.earlier = session.handles.target.take();
        }
        for call in Call::STAGING.into_iter().take_while(|call| *call != trial.call) {
            session.step(call, &trial.target).await?;
        }
        Ok(session)
    }

    /// Makes the call that the trial interrupts.
    pub(super) async fn last_step(&mut self) -> Result<(), String> {
        self.step(self.trial.call, &self.trial.target).await
    }

    pub(super) fn process(&self) -> &Process<H> {
        &self.process
    }

    async fn step(&mut self, call: Call, planned: &Planned) -> Result<(), String> {
        self.call(call, planned).await.map_err(|error| format!("{call}: {error}"))?;
        if let (Call::PreCommit, Some(handle)) = (call, &self.handle) {
            let encoded = serde_json::to_string(handle).map_err(|error| format!("encode the handle: {error}"))?;
            self.handles.target = Some(encoded);
        }
        Ok(())
    }

    async fn call(&mut self, call: Call, planned: &Planned) -> Result<(), SinkError> {
        let prepared = self.trial.context(planned);
        let open = prepared.clone().with_checkpoint(None);
        let Process { writer, committer } = &mut self.process;
        match (call, &mut self.handle) {
            (Call::Begin, handle) | (_, handle @ None) => writer.begin(&open).await.map(|new| *handle = Some(new)),
            (Call::Write, Some(handle)) => {
                let records = planned.numbers.iter().map(|number| self.harness.record(*number)).collect();
                writer.write(&open, handle, records).await
            }
            (Call::PreCommit, Some(handle)) => writer.pre_commit(&prepared, handle).await,
            (Call::FirstCommit | Call::Commit, Some(handle)) => committer.commit(&prepared, handle).await.map(drop),
            (Call::Decide, Some(handle)) => writer.decide(&prepared, handle).await,
            (Call::Abort, Some(handle)) => committer.abort(&prepared, Some(handle)).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn early_points_are_all_tried_and_late_points_are_sampled() {
        let points: Vec<_> = std::iter::successors(Some(0), |point| Some(next_point(*point))).take(160).collect();
        assert_eq!(points[..=EXHAUSTIVE_POINTS], (0..=EXHAUSTIVE_POINTS).collect::<Vec<_>>());
        assert!(points[159] > 100_000, "{points:?}");
    }
}
