//! The sink's writer, which either stages or commits directly.

use std::sync::Arc;

use sync_wrapper::SyncWrapper;

use super::{Intervals, Sealed, failed_send, restage::WRITE};
use crate::{
    beginning::beginning,
    boxed::boxed,
    client::retry::{Limit, Retrier},
    commit::{error::RuntimeError, session::Env},
    connector::{
        CommitRecord, Decider, TxnContext,
        erased::{DynSink, DynWriter},
    },
    error::{Certainty, SinkError},
    sink::builder::Settings,
};

const CALL: &str = "sink.writer";
/// The name shares each payload with the handle and the position.
const MAX_NAME_BYTES: usize = 200;

pub(crate) struct Writer {
    pub(crate) inner: SyncWrapper<Box<dyn DynWriter>>,
    pub(crate) decider: Option<Decider<()>>,
}

impl Writer {
    pub(crate) async fn create(
        env: &Env,
        sink: &dyn DynSink,
        settings: &Settings,
        limit: Limit,
    ) -> Result<Self, RuntimeError> {
        if settings.commits_directly
            && let Some(Decider { writer, name, record }) = env.sink_call(CALL, limit, || sink.direct_writer()).await?
        {
            let name = beginning(&name, MAX_NAME_BYTES).to_owned();
            return Ok(Self { inner: SyncWrapper::new(writer), decider: Some(Decider { writer: (), name, record }) });
        }
        let writer = env.sink_call(CALL, limit, || sink.writer()).await?;
        Ok(Self { inner: SyncWrapper::new(writer), decider: None })
    }
}

impl Intervals {
    /// Rolls back whatever the writer holds open. The next transaction gets a new one.
    pub(crate) fn drop_writer(&mut self) {
        (self.writer, self.counted_bytes) = (None, 0);
    }

    pub(crate) fn has_other_parts(&mut self) -> bool {
        self.writer.as_mut().is_some_and(|writer| writer.get_mut().has_other_parts())
    }

    /// Gives a transaction its commit record, if the writer maintains one.
    pub(crate) async fn attach_record(&mut self, txn: &mut TxnContext) -> Result<(), RuntimeError> {
        let place = self.decider.as_ref().and_then(|decider| decider.record.as_ref());
        if let Some((place, guard)) = place.zip(self.env.guard()) {
            txn.record = guard.record(&self.env, place, txn.txn_id).await?.map(Arc::new);
        }
        Ok(())
    }

    /// Waits for another attempt if the failed call has changed nothing. Any other failure ends the writer.
    pub(crate) async fn prepare_retry(
        &mut self,
        call: &'static str,
        retrier: &mut Retrier,
        txn: &mut TxnContext,
        error: SinkError,
    ) -> Result<(), RuntimeError> {
        let is_not_begun = CommitRecord::is_not_begun(&error);
        let is_in_doubt = is_not_begun || (error.is_lost() && txn.record.is_some());
        if let Some(guard) = self.env.guard().filter(|_| is_in_doubt) {
            boxed(guard.diagnose(&self.env, self.open_limit())).await?;
        }
        let (after, cause) = match error {
            SinkError::Retry { after, certainty: Certainty::Determinate, cause } if is_not_begun || call != WRITE => {
                (after, cause)
            }
            error => return Err(failed_send(call, error)),
        };
        if is_not_begun {
            self.attach_record(txn).await?;
        }
        retrier.pause::<SinkError>(after, cause).await.map_err(|ended| failed_send(call, ended.into_sink_error()))?;
        self.env.status.check()
    }

    pub(crate) async fn decide_in_sink(&mut self, sealed: &Sealed) -> Result<(), SinkError> {
        let writer = self.writer.as_mut().ok_or_else(|| SinkError::determinate("the writer was closed"))?;
        writer.get_mut().decide(&sealed.txn, &sealed.handle).await
    }
}
