//! A source of numbers. [`Kind`] selects the optional capability that it offers to the job.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::SeqCst},
};

use async_trait::async_trait;
use ratified::{
    Cause,
    job::{Read, Source, SourceCapabilities, SourceProgress},
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Rewinds,
    Seeks,
    Copies,
    /// Multiples of 10 are boundaries.
    Transactions,
}

/// The numbers below `end`. Clones share the position.
#[derive(Clone)]
pub(crate) struct Numbers {
    pub(crate) next: Arc<AtomicU64>,
    pub(crate) end: u64,
    pub(crate) kind: Kind,
    pub(crate) max_read: u64,
    pub(crate) bytes_each: u64,
    /// The first read at or after this position fails temporarily.
    pub(crate) outage_at: Option<u64>,
}

impl Numbers {
    pub(crate) fn below(end: u64, kind: Kind) -> Self {
        Self { next: Arc::default(), end, kind, max_read: u64::MAX, bytes_each: 8, outage_at: None }
    }
}

#[async_trait]
impl Source for Numbers {
    type Record = u64;
    type Position = u64;

    async fn seek(&mut self, position: Option<&u64>) -> Result<(), Cause> {
        self.next.store(position.copied().unwrap_or(0), SeqCst);
        Ok(())
    }

    async fn read(&mut self, max_records: usize) -> Result<Read<u64>, Cause> {
        let start = self.position();
        if self.outage_at.take_if(|at| *at <= start).is_some() {
            return Err(Cause::temporary("outage"));
        }
        let limit =
            if self.capabilities().has_boundaries { self.end.min((start + 1).next_multiple_of(10)) } else { self.end };
        let end = limit.min(start + self.max_read.min(max_records as u64));
        self.next.store(end, SeqCst);
        Ok(if start == end { Read::End } else { Read::Records((start..end).collect()) })
    }

    fn position(&self) -> u64 {
        self.next.load(SeqCst)
    }

    fn at_boundary(&self) -> bool {
        !self.capabilities().has_boundaries || self.position().is_multiple_of(10)
    }

    fn capabilities(&self) -> SourceCapabilities {
        SourceCapabilities::default()
            .can_rewind(self.kind == Kind::Rewinds)
            .has_boundaries(self.kind == Kind::Transactions)
    }

    fn copy_record(&self, record: &u64) -> Option<u64> {
        (self.kind == Kind::Copies).then_some(*record)
    }

    fn advance(&self, _: &u64, record: &u64) -> Option<u64> {
        Some(record + 1)
    }

    fn progress(&self) -> SourceProgress {
        SourceProgress::default().bytes_read(self.position() * self.bytes_each).lag_records(self.end - self.position())
    }
}
