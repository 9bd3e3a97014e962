//! Staging for a caller that keeps its records, and can abort a transaction and stage them again.

use std::time::Duration;

use tokio::time::Instant;

use super::{Then, Transactions};
use crate::{
    backoff::Retrier,
    commit::error::{Result, RuntimeError, WriterCall},
    connector::erased::{Batch, DynWriter, Rejected},
    error::SinkError,
};

#[must_use]
pub(crate) enum StageOutcome {
    Staged,
    /// Nothing was staged, and the transaction is still usable.
    Declined(RuntimeError),
}

/// Measures one write without the writer's waits.
struct WriteTimer {
    started: Instant,
    waited_before: Duration,
}

impl WriteTimer {
    fn start(writer: &dyn DynWriter) -> Self {
        Self { started: Instant::now(), waited_before: writer.time_waited() }
    }

    fn stop(self, writer: &dyn DynWriter) -> Duration {
        self.started.elapsed().saturating_sub(writer.time_waited().saturating_sub(self.waited_before))
    }
}

impl Transactions {
    pub(crate) async fn stage(&mut self, records: &mut Batch, then: Then) -> Result<()> {
        let is_single_batch = then == Then::Seal && self.open.is_none();
        self.ensure_open().await?;
        let count = records.len() as u64;
        self.write_borrowed(records, is_single_batch).await?;
        self.records += count;
        self.count_written(count);
        Ok(())
    }

    /// Writes a batch, which the caller normally keeps. `is_single_batch` means that it is the whole transaction.
    pub(crate) async fn write_borrowed(&mut self, records: &mut Batch, is_single_batch: bool) -> Result<()> {
        let mut retrier = self.step_retrier(WriterCall::Write);
        let count = records.len();
        loop {
            let (writer, open) = self.writing()?;
            open.txn.is_single_batch = is_single_batch;
            let timer = WriteTimer::start(&**writer);
            let written = writer.write_borrowed(&open.txn, &mut open.handle, records).await;
            open.txn.is_single_batch = false;
            let time = timer.stop(&**writer);
            self.time_writing += time;
            match written {
                Ok(()) => break,
                Err(error) => self.prepare_rewrite(&mut retrier, records.len() == count, error).await?,
            }
        }
        retrier.log_recovery();
        Ok(())
    }

    /// Prepares a retry of the write. There is none if the failed call has consumed the records, as a wrapper may.
    async fn prepare_rewrite(&mut self, retrier: &mut Retrier, has_records: bool, error: SinkError) -> Result<()> {
        if !has_records {
            return Err(WriterCall::Write.failed(error));
        }
        let mut txn = self.writing()?.1.txn.clone();
        self.prepare_retry(WriterCall::Write, retrier, &mut txn, error).await?;
        self.writing()?.1.txn = txn;
        Ok(())
    }

    /// Checks the records from `checked` on, advancing it, then tries to stage all. An error ends the transaction.
    /// With `rejected`, the sink may leave out records and list them there.
    pub(crate) async fn try_stage(
        &mut self,
        records: &mut Batch,
        checked: &mut usize,
        mut rejected: Option<&mut Rejected>,
    ) -> Result<StageOutcome> {
        self.ensure_open().await?;
        let count = records.len() as u64;
        let writer = self.writing()?.0;
        if *checked == 0 && records.len() > 1 && writer.accepts_all(records) {
            *checked = records.len();
        }
        while let Some(record) = records.get(*checked) {
            if let Err(error) = writer.check_record(record) {
                return Ok(StageOutcome::Declined(WriterCall::Write.error(error.at_record(*checked))));
            }
            *checked += 1;
        }
        let mut retrier = self.step_retrier(WriterCall::Write);
        let tried = loop {
            let (writer, open) = self.writing()?;
            let timer = WriteTimer::start(&**writer);
            let tried = writer.try_write(&open.txn, &mut open.handle, records, rejected.as_deref_mut()).await;
            let time = timer.stop(&**writer);
            self.time_writing += time;
            match tried {
                Ok(tried) => break tried, // An inner error is a rejection that has left the transaction usable.
                Err(error) => self.prepare_rewrite(&mut retrier, records.len() as u64 == count, error).await?,
            }
        };
        retrier.log_recovery();
        if let Err(error) = tried {
            return Ok(StageOutcome::Declined(WriterCall::Write.error(error)));
        }
        let count = count.saturating_sub(rejected.map_or(0, |rejected| rejected.len() as u64));
        self.records += count;
        self.count_written(count);
        Ok(StageOutcome::Staged)
    }

    /// Aborts the open transaction and drops the writer. The epoch stays, so a fenced job cannot take its client back.
    pub(crate) async fn discard(&mut self) -> Result<()> {
        let limit = self.settings.open_limit();
        let Some(open) = self.open.take() else { return self.cancel_reserved(limit).await };
        self.keep_alive.set(None);
        self.drop_writer();
        self.records = 0;
        self.abort_staged(&open.txn, &open.handle, limit).await.map(drop)
    }

    pub(crate) fn is_open(&self) -> bool {
        self.open.is_some()
    }

    pub(crate) fn staged_bytes(&self) -> u64 {
        if self.open.is_some() { self.bytes } else { 0 }
    }

    pub(crate) fn is_full(&mut self) -> bool {
        self.open.is_some() && self.writer.as_mut().is_some_and(|writer| writer.get_mut().is_full())
    }
}
