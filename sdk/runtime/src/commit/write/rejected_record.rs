//! Finds the record that the sink has rejected, for a program's own loop. A sink often reports a violated constraint
//! without its record. The transaction is then staged again in shorter prefixes, each of which is aborted.

use super::{StageOutcome, Transactions};
use crate::{
    commit::error::{Result, RuntimeError},
    connector::erased::Batch,
};

const MAX_KEPT_RECORDS: u64 = 100_000;
const MAX_KEPT_BYTES: u64 = 20 << 20;

impl Transactions {
    /// Writes a batch and keeps it for a later search. An error's record index counts from the transaction's start.
    pub(super) async fn write_and_keep(&mut self, mut records: Batch, is_single_batch: bool) -> Result<()> {
        let earlier = usize::try_from(self.records).unwrap_or(usize::MAX).saturating_sub(records.len());
        let written = self.write_borrowed(&mut records, is_single_batch).await;
        let kept = self.kept.get_mut();
        kept.append(records);
        let bytes = self.bytes.saturating_add(kept.shallow_bytes() as u64);
        // A search needs all records of the transaction, so none are kept once some are missing.
        if kept.len() as u64 != self.records || self.records > MAX_KEPT_RECORDS || bytes > MAX_KEPT_BYTES {
            kept.clear();
        }
        written.map_err(|error| match error.record_index() {
            Some(index) => at_record(error, earlier.saturating_add(index)),
            None => error,
        })
    }

    /// Adds the index of the first record that fails after those before it.
    pub(super) async fn locate_rejected_record(&mut self, error: RuntimeError) -> RuntimeError {
        let mut records = std::mem::take(self.kept.get_mut());
        let count = self.records;
        if !error.blames_a_record() || records.is_empty() || records.len() as u64 != count {
            return error;
        }
        let found = self.bisect(&mut records, error.clone()).await;
        // `close` aborts the last probe.
        self.records = count;
        found.unwrap_or(error)
    }

    /// `None` if the failure does not recur, or another one intervenes.
    async fn bisect(&mut self, records: &mut Batch, mut error: RuntimeError) -> Option<RuntimeError> {
        // No record may be blamed for a commit that is not visible yet.
        self.session.status.until_all_published().await.ok()?;
        let count = records.len();
        // The lengths of the longest prefix that passes, and of the shortest that fails. `count + 1` means that none
        // has failed yet. A single record needs no trial.
        let mut passing = 0;
        let mut failing = if count == 1 { 1 } else { count + 1 };
        while passing + 1 < failing {
            let end = match error.record_index().filter(|index| (passing..failing).contains(index)) {
                Some(index) => index.max(passing + 1),
                // A trial of the whole transaction often names the record.
                None if failing > count => count,
                None => passing.midpoint(failing),
            };
            let rest = records.split_off(end);
            let probed = self.probe(records).await;
            records.append(rest);
            match probed {
                // The sink has consumed the records, so they cannot be staged again.
                _ if records.len() != count => return None,
                Ok(()) => passing = end,
                Err(found) if found.blames_a_record() => {
                    failing = end;
                    error = found;
                }
                Err(_) => return None,
            }
        }
        (passing < count).then(|| at_record(error, passing))
    }

    async fn probe(&mut self, records: &mut Batch) -> Result<()> {
        self.discard().await?;
        match self.try_stage(records, &mut 0, None).await? {
            StageOutcome::Staged => self.seal(None).await.map(drop),
            StageOutcome::Declined(error) => Err(error),
        }
    }
}

fn at_record(error: RuntimeError, index: usize) -> RuntimeError {
    match error {
        RuntimeError::Sink { call, error } => RuntimeError::Sink { call, error: error.at_record(index) },
        other => other,
    }
}
