//! Staging for a caller that keeps its records, and can abort a transaction and stage them again.

use tokio::time::Instant;

use super::{Intervals, failed_send, writer_of};
use crate::{connector::erased::Batch, retry::Limit, runtime::error::RuntimeError};

const CALL: &str = "sink.write";

impl Intervals {
    pub(crate) async fn stage(&mut self, records: &mut Batch) -> Result<(), RuntimeError> {
        self.ensure_open().await?;
        let (open, count) = (self.open.as_mut().ok_or(RuntimeError::Interrupted)?, records.len() as u64);
        let written = writer_of(&mut self.writer)?.write_borrowed(&open.txn, &mut open.handle, records).await;
        written.map_err(|error| failed_send(CALL, error))?;
        self.records += count;
        self.count_written(count);
        Ok(())
    }

    /// Checks the records from `checked` on, advancing it, then tries to stage all. An inner error has staged nothing.
    pub(crate) async fn try_stage(
        &mut self,
        records: &mut Batch,
        checked: &mut usize,
    ) -> Result<Result<(), RuntimeError>, RuntimeError> {
        self.ensure_open().await?;
        let (open, count) = (self.open.as_mut().ok_or(RuntimeError::Interrupted)?, records.len() as u64);
        let writer = writer_of(&mut self.writer)?;
        while let Some(record) = records.get(*checked) {
            if let Err(error) = writer.check_record(record) {
                return Ok(Err(RuntimeError::Sink { call: CALL, error: error.at_record(*checked) }));
            }
            *checked += 1;
        }
        let tried = writer.try_write(&open.txn, &mut open.handle, records).await;
        if let Err(error) = tried.map_err(|error| failed_send(CALL, error))? {
            return Ok(Err(RuntimeError::Sink { call: CALL, error }));
        }
        self.records += count;
        self.count_written(count);
        Ok(Ok(()))
    }

    /// Aborts the open transaction and drops the writer. The epoch stays, so a fenced job cannot take its client back.
    pub(crate) async fn discard(&mut self) -> Result<(), RuntimeError> {
        let Some(open) = self.open.take() else { return Ok(()) };
        self.keep_alive.set(None);
        self.drop_writer();
        self.records = 0;
        let limit = Limit::Until(Instant::now() + self.settings.open_deadline);
        self.abort_staged(&open.txn, &open.handle, limit).await.map(drop)
    }

    pub(crate) fn staged_bytes(&self) -> u64 {
        if self.open.is_some() { self.bytes } else { 0 }
    }

    pub(crate) fn is_full(&mut self) -> bool {
        self.open.is_some() && self.writer.as_mut().is_some_and(|writer| writer.get_mut().is_full())
    }
}
