//! Reads and commits a client's position without its sink.

use async_trait::async_trait;
use ratified_runtime::{
    ClientName, Committed, CoordinatorApi, JobSink, JobSinkBuilder, RuntimeError, SinkCommitter, SinkError, SinkWriter,
    TwoPhaseSink, TxnContext, TxnId,
    job::{JobError, encode_position},
};
use serde_json::Value;

use super::plan::Plan;

pub(super) type PositionStore = JobSink<NoSink>;

/// Fences the client's other owners. Fails, and leaves the transaction pending, if one needs the real sink to finish.
pub(super) async fn open_job(api: &CoordinatorApi, client: ClientName) -> Result<PositionStore, RuntimeError> {
    JobSinkBuilder::new(NoSink { is_plan: false }, api.clone()).first_start(false).without_output().open(client).await
}

/// Fences the other owners of a plan's client, and creates that client if it is missing.
pub(super) async fn open_plan(api: &CoordinatorApi, client: ClientName) -> Result<PositionStore, RuntimeError> {
    JobSinkBuilder::new(NoSink { is_plan: true }, api.clone()).first_start(true).without_output().open(client).await
}

#[derive(Clone)]
pub(super) struct NoSink {
    /// A plan's client never stages data.
    is_plan: bool,
}

fn needs_sink<T>(txn: &TxnContext) -> Result<T, SinkError> {
    Err(SinkError::unusable(format!(
        "{} has an unfinished transaction; run that job again and stop it gracefully before migrating",
        txn.client
    )))
}

#[async_trait]
impl TwoPhaseSink for NoSink {
    type Record = ();
    type Handle = Value;
    type Writer = Self;
    type Committer = Self;

    async fn writer(&self) -> Result<Self, SinkError> {
        Ok(self.clone())
    }

    async fn committer(&self) -> Result<Self, SinkError> {
        Ok(self.clone())
    }
}

#[async_trait]
impl SinkWriter for NoSink {
    type Record = ();
    type Handle = Value;

    async fn begin(&mut self, txn: &TxnContext) -> Result<Value, SinkError> {
        needs_sink(txn)
    }

    async fn write(&mut self, txn: &TxnContext, _: &mut Value, _: Vec<()>) -> Result<(), SinkError> {
        needs_sink(txn)
    }

    async fn pre_commit(&mut self, txn: &TxnContext, _: &mut Value) -> Result<(), SinkError> {
        needs_sink(txn)
    }
}

#[async_trait]
impl SinkCommitter for NoSink {
    type Handle = Value;

    async fn commit(&self, txn: &TxnContext, _: &Value) -> Result<Committed, SinkError> {
        needs_sink(txn)
    }

    async fn abort(&self, txn: &TxnContext, _: Option<&Value>) -> Result<(), SinkError> {
        if self.is_plan { Ok(()) } else { needs_sink(txn) }
    }

    async fn list_staged(&self, _: &ClientName) -> Result<Vec<TxnId>, SinkError> {
        Ok(Vec::new())
    }
}

/// Without a plan, the next start creates one.
pub(super) async fn replace(api: &CoordinatorApi, client: ClientName, plan: Option<&Plan>) -> Result<(), JobError> {
    let position = plan.map(encode_position).transpose()?.unwrap_or_default();
    Ok(commit(open_plan(api, client).await?, &position).await?)
}

/// A reset leaves an empty position.
pub(crate) fn position(store: &PositionStore) -> Option<&[u8]> {
    store.position().filter(|position| !position.is_empty())
}

pub(crate) async fn commit(mut store: PositionStore, position: &[u8]) -> Result<(), RuntimeError> {
    store.commit(position).await?;
    store.close().await
}
