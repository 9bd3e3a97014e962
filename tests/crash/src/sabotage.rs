//! The wrapper around every sink under test. It can break the sink on purpose, to prove that a test can fail.

use std::{
    collections::BTreeSet,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU32, Ordering},
    },
};

use async_trait::async_trait;
use clap::ValueEnum;
use ratified::{
    Committed, Outcome, RecordSize, SinkCommitter, SinkError, SinkWriter, TwoPhaseSink, TxnContext, TxnId,
    author::{Capabilities, Wrapped, Wrapper},
    spi::{Decider, SinkRecordHooks},
};
use serde::{Deserialize, Serialize};

use crate::{claims::TracedCommitter, control::Control, job::OUT};

/// How a sink is broken.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
pub enum Sabotage {
    /// Publish data during pre-commit, before the decision.
    Eager,
    /// Report every commit replayed after a restart as done, without checking.
    Forgetful,
    /// Report every abort as done, without removing anything.
    #[value(skip)]
    Untidy,
    /// Report a repeated commit as a new one.
    #[value(skip)]
    Unaware,
    /// Settle every direct commit as aborted.
    #[value(skip)]
    PresumesAbort,
    /// Settle every direct commit as committed.
    #[value(skip)]
    PresumesCommit,
}

/// The part of a direct commit that does not arrive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Lost {
    /// The destination never commits.
    Request,
    /// The destination commits, and the job gets an error.
    Response,
}

/// A sink under a [`Control`]. Its calls are kill points, such as `out.commit`, and it reports replayed commits.
pub struct InstrumentedSink<S: TwoPhaseSink> {
    inner: Wrapped<S, Hooks<S>>,
    /// Set if the claim calls are points.
    tracer: Option<Arc<Control>>,
}

/// The writer of a [`InstrumentedSink`].
pub type InstrumentedWriter<S> = <InstrumentedSink<S> as TwoPhaseSink>::Writer;

/// The committer of a [`InstrumentedSink`].
pub type InstrumentedCommitter<S> = <InstrumentedSink<S> as TwoPhaseSink>::Committer;

impl<S: TwoPhaseSink> InstrumentedSink<S> {
    /// Wraps a job's output sink.
    pub fn new(inner: S, control: Arc<Control>, sabotage: Option<Sabotage>) -> Self {
        Self::of_part(OUT, inner, control, sabotage, None)
    }

    /// Wraps one of a job's sinks. `part`, such as `out`, is the prefix of its kill points.
    pub(crate) fn of_part(
        part: &'static str,
        inner: S,
        control: Arc<Control>,
        sabotage: Option<Sabotage>,
        loses: Option<Lost>,
    ) -> Self {
        let hooks = Hooks {
            part,
            control,
            sabotage,
            loses,
            decisions: AtomicU32::default(),
            begun: Mutex::default(),
            committer: Mutex::default(),
        };
        Self { inner: Wrapped::new(inner, hooks), tracer: None }
    }

    pub(crate) fn tracing_claims(self, tracer: Option<Arc<Control>>) -> Self {
        Self { tracer, ..self }
    }
}

#[async_trait]
impl<S: TwoPhaseSink> TwoPhaseSink for InstrumentedSink<S> {
    type Record = S::Record;
    type Handle = S::Handle;
    type Writer = <Wrapped<S, Hooks<S>> as TwoPhaseSink>::Writer;
    type Committer = TracedCommitter<<Wrapped<S, Hooks<S>> as TwoPhaseSink>::Committer>;

    fn capabilities(&self) -> Capabilities {
        self.inner.capabilities()
    }

    async fn writer(&self) -> Result<Self::Writer, SinkError> {
        self.inner.writer().await
    }

    async fn direct_writer(&self) -> Result<Option<Decider<Self::Writer>>, SinkError> {
        self.inner.direct_writer().await
    }

    async fn committer(&self) -> Result<Self::Committer, SinkError> {
        Ok(TracedCommitter { inner: self.inner.committer().await?, tracer: self.tracer.clone() })
    }

    fn record_hooks(&self) -> Option<&dyn SinkRecordHooks<Self::Record>> {
        Some(self)
    }
}

impl<S: TwoPhaseSink> SinkRecordHooks<S::Record> for InstrumentedSink<S> {
    fn record_size(&self, record: &S::Record) -> Option<RecordSize> {
        self.inner.record_size(record)
    }
}

/// The calls that a [`InstrumentedSink`] intercepts.
pub struct Hooks<S: TwoPhaseSink> {
    part: &'static str,
    control: Arc<Control>,
    sabotage: Option<Sabotage>,
    loses: Option<Lost>,
    /// The number of direct commits so far. Counted only if `loses` is set.
    decisions: AtomicU32,
    /// The transactions that this process has begun. A commit of any other one is a replay for an earlier process.
    begun: Mutex<BTreeSet<TxnId>>,
    /// Set only in an eager sink.
    committer: Mutex<Option<S::Committer>>,
}

impl<S: TwoPhaseSink> Hooks<S> {
    fn pass(&self, call: &str) {
        self.control.pass_named(&format!("{}.{call}", self.part));
    }

    fn is(&self, sabotage: Sabotage) -> bool {
        self.sabotage == Some(sabotage)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[async_trait]
impl<S: TwoPhaseSink> Wrapper<S> for Hooks<S> {
    async fn committer(&self, inner: &S) -> Result<S::Committer, SinkError> {
        let committer = inner.committer().await?;
        *lock(&self.committer) = self.is(Sabotage::Eager).then(|| committer.clone());
        Ok(committer)
    }

    async fn begin(&self, inner: &mut S::Writer, txn: &TxnContext) -> Result<S::Handle, SinkError> {
        self.control.end_recovery();
        lock(&self.begun).insert(txn.txn_id);
        inner.begin(txn).await
    }

    async fn pre_commit(
        &self,
        inner: &mut S::Writer,
        txn: &TxnContext,
        handle: &mut S::Handle,
    ) -> Result<(), SinkError> {
        self.pass("pre_commit");
        inner.pre_commit(txn, handle).await?;
        let eager = lock(&self.committer).clone();
        if let Some(committer) = eager {
            let _ = committer.commit(txn, handle).await?;
        }
        Ok(())
    }

    async fn decide(&self, inner: &mut S::Writer, txn: &TxnContext, handle: &S::Handle) -> Result<(), SinkError> {
        // Every other commit is lost, so that the job makes progress.
        let lost = self.loses.filter(|_| self.decisions.fetch_add(1, Ordering::Relaxed).is_multiple_of(2));
        if lost != Some(Lost::Request) {
            inner.decide(txn, handle).await?;
        }
        lost.map_or(Ok(()), |lost| Err(SinkError::indeterminate(format!("the commit lost its {lost:?}"))))
    }

    async fn settle(
        &self,
        inner: &S::Committer,
        txn: &TxnContext,
        handle: &S::Handle,
    ) -> Result<Option<Outcome>, SinkError> {
        self.pass("settle");
        let outcome = inner.settle(txn, handle).await?;
        self.pass("settled");
        Ok(match self.sabotage {
            Some(Sabotage::PresumesAbort) => Some(Outcome::Aborted),
            Some(Sabotage::PresumesCommit) => Some(Outcome::Committed),
            _ => outcome,
        })
    }

    async fn commit(&self, inner: &S::Committer, txn: &TxnContext, handle: &S::Handle) -> Result<Committed, SinkError> {
        self.pass("commit");
        let is_replay = !lock(&self.begun).contains(&txn.txn_id);
        if is_replay && self.is(Sabotage::Forgetful) {
            return Ok(Committed::Already);
        }
        let result = inner.commit(txn, handle).await?;
        let result = if self.is(Sabotage::Unaware) { Committed::Now } else { result };
        if is_replay && self.part == OUT {
            self.control.replayed(result);
        }
        Ok(result)
    }

    async fn abort(&self, inner: &S::Committer, txn: &TxnContext, handle: Option<&S::Handle>) -> Result<(), SinkError> {
        self.pass("abort");
        if self.is(Sabotage::Untidy) { Ok(()) } else { inner.abort(txn, handle).await }
    }

    async fn verify_committed(
        &self,
        inner: &S::Committer,
        txn: &TxnContext,
        handle: Option<&S::Handle>,
    ) -> Result<(), SinkError> {
        // Sabotage must be detected by comparing the output.
        if self.sabotage.is_some() { Ok(()) } else { inner.verify_committed(txn, handle).await }
    }
}
