//! A source of records in memory.

use async_trait::async_trait;

use crate::{
    connector::{Read, Replay, Source, SourceCapabilities, SourceHooks, SourceProgress},
    error::Cause,
};

/// Records in memory, read in order; the position is how many were read. For examples and tests.
#[derive(Debug, Clone)]
pub struct MemorySource<R> {
    records: Vec<R>,
    next: u64,
}

impl<R> MemorySource<R> {
    /// A source of these records.
    pub fn new(records: impl IntoIterator<Item = R>) -> Self {
        Self { records: records.into_iter().collect(), next: 0 }
    }
}

#[async_trait]
impl<R: Clone + Send + Sync + 'static> Source for MemorySource<R> {
    type Record = R;
    type Position = u64;

    async fn seek(&mut self, position: Option<&u64>) -> Result<(), Cause> {
        let position = position.copied().unwrap_or(0);
        if position > self.records.len() as u64 {
            return Err(Cause::new(format!("position {position} is past the last of {} records", self.records.len())));
        }
        self.next = position;
        Ok(())
    }

    async fn read(&mut self, max_records: usize) -> Result<Read<R>, Cause> {
        let start = usize::try_from(self.next).map_err(Cause::new)?;
        let records: Vec<_> = self.records.iter().skip(start).take(max_records).cloned().collect();
        self.next += records.len() as u64;
        Ok(if records.is_empty() { Read::End } else { Read::Records(records) })
    }

    fn position(&self) -> u64 {
        self.next
    }

    fn capabilities(&self) -> SourceCapabilities {
        SourceCapabilities::default().bounded(true).can_rewind(true)
    }

    fn progress(&self) -> SourceProgress {
        SourceProgress::default().lag_records((self.records.len() as u64).saturating_sub(self.next))
    }

    fn hooks(&mut self) -> &mut dyn SourceHooks<Self::Position> {
        self
    }
}

#[async_trait]
impl<R: Clone + Send + Sync + 'static> SourceHooks<u64> for MemorySource<R> {
    async fn can_replay(&mut self, _: Option<&u64>, to: &u64) -> Result<Replay, Cause> {
        self.seek(Some(to)).await.map(|()| Replay::Complete)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn records_in_memory_are_read_from_a_position_in_bounded_batches() {
        let mut source = MemorySource::new(["a", "b", "c"]);
        source.seek(Some(&1)).await.unwrap();
        assert_eq!(source.read(1).await.unwrap(), Read::Records(vec!["b"]));
        assert_eq!(source.position(), 2);
        assert_eq!(source.read(9).await.unwrap(), Read::Records(vec!["c"]));
        assert_eq!(source.read(9).await.unwrap(), Read::End);
        source.seek(None).await.unwrap();
        assert_eq!(source.read(9).await.unwrap(), Read::Records(vec!["a", "b", "c"]));
        assert!(source.seek(Some(&4)).await.is_err());
    }
}
