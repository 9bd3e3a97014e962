//! The sink's writer, which either stages or commits directly.

use std::sync::Arc;

use ratified_protocol::beginning;
use sync_wrapper::SyncWrapper;

use super::{Sealed, Transactions, WriteSettings};
use crate::{
    backoff::{Retrier, RetryLimit},
    boxed::boxed,
    commit::{
        claims::{Chain, record_for},
        destination::Destination,
        error::{Result, WriterCall},
    },
    connector::{
        CommitRecord, Decider, TxnContext,
        erased::{DynSink, DynWriter},
    },
    error::{Certainty, SinkError},
};

const CALL: &str = "sink.writer";
/// The name shares each payload with the handle and the position.
const MAX_NAME_BYTES: usize = 200;

pub(crate) struct Writer {
    pub(crate) inner: SyncWrapper<Box<dyn DynWriter>>,
    pub(crate) decider: Option<Decider<()>>, // Set if the writer's own commit decides each transaction.
}

impl Writer {
    pub(crate) async fn create(
        destination: &Destination,
        sink: &dyn DynSink,
        settings: &WriteSettings,
        limit: RetryLimit,
    ) -> Result<Self> {
        if settings.commits_directly
            && let Some(Decider { writer, name, record, has_commit_row }) =
                destination.sink_call(CALL, limit, || sink.direct_writer()).await?
        {
            let name = beginning(&name, MAX_NAME_BYTES).to_owned();
            let decider = Decider { writer: (), name, record, has_commit_row };
            return Ok(Self { inner: SyncWrapper::new(writer), decider: Some(decider) });
        }
        let writer = destination.sink_call(CALL, limit, || sink.writer()).await?;
        Ok(Self { inner: SyncWrapper::new(writer), decider: None })
    }
}

impl Transactions {
    /// Rolls back whatever the writer holds open. The next transaction gets a new one.
    pub(crate) fn drop_writer(&mut self) {
        self.writer = None;
        self.counted_bytes = 0;
    }

    /// Whether a sink besides the deciding one has staged a part of the transaction.
    pub(crate) fn has_other_parts(&mut self) -> bool {
        self.writer.as_mut().is_some_and(|writer| writer.get_mut().has_other_parts())
    }

    /// Sets `txn.record` if the deciding writer can check and replace the commit record in its own transaction.
    pub(crate) async fn attach_record(&mut self, txn: &mut TxnContext) -> Result<()> {
        let place = self.decider.as_ref().and_then(|decider| decider.record.as_ref());
        if let Some(place) = place
            && let Some(claim) = self.session.claim()
        {
            txn.record = record_for(&claim, place, txn.txn_id).await?.map(Arc::new);
        }
        Ok(())
    }

    /// Waits for another attempt if the failed call has changed nothing. Any other failure ends the writer.
    pub(crate) async fn prepare_retry(
        &mut self,
        call: WriterCall,
        retrier: &mut Retrier,
        txn: &mut TxnContext,
        error: SinkError,
    ) -> Result<()> {
        // "Not begun" means that the direct transaction has had no effect, as after a failed check of its commit
        // record. Even a write can then be repeated, unless the destination shows another owner or a lost commit.
        let is_not_begun = CommitRecord::is_not_begun(&error);
        let is_in_doubt = is_not_begun || (error.is_lost() && txn.record.is_some());
        if is_in_doubt && let Some(claim) = self.session.claim() {
            boxed(Chain::new(&claim, self.settings.open_limit()).diagnose()).await?;
        }
        let (after, cause) = match error {
            SinkError::Retry { after, certainty: Certainty::Determinate, cause }
                if is_not_begun || call != WriterCall::Write =>
            {
                (after, cause)
            }
            error => return Err(call.failed(error)),
        };
        if is_not_begun {
            self.attach_record(txn).await?;
        }
        retrier.back_off::<SinkError>(after, cause).await.map_err(|ended| call.failed(ended.into_sink_error()))?;
        self.session.status.check()
    }

    pub(crate) async fn decide_in_sink(&mut self, sealed: &Sealed) -> Result<(), SinkError> {
        let writer = self.writer.as_mut().ok_or_else(|| SinkError::determinate("the writer was closed"))?;
        writer.get_mut().decide(&sealed.txn, &sealed.handle).await
    }
}
