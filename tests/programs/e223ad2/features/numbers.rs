//! A source that supports the job commands.

use std::sync::Arc;

use async_trait::async_trait;
use ratified::{
    Cause,
    job::{DeadLetter, LagProbe, Read, Relocate, Relocation, Source, SourceCapabilities, SourceProgress},
};

/// The numbers from 0 to `end`, without `end`.
#[derive(Clone, Copy)]
pub struct Numbers {
    next: u64,
    end: u64,
}

impl Numbers {
    pub fn below(end: u64) -> Self {
        Self { next: 0, end }
    }
}

#[async_trait]
impl Source for Numbers {
    type Record = u64;
    type Position = u64;

    async fn seek(&mut self, position: Option<&u64>) -> Result<(), Cause> {
        self.next = position.copied().unwrap_or(0);
        if self.next > self.end { Err(Cause::lost("the input has become shorter")) } else { Ok(()) }
    }

    async fn read(&mut self, max_records: usize) -> Result<Read<u64>, Cause> {
        let records: Vec<_> = (self.next..self.end).take(max_records).collect();
        self.next += records.len() as u64;
        Ok(if records.is_empty() { Read::End } else { Read::Records(records) })
    }

    fn position(&self) -> u64 {
        self.next
    }

    fn capabilities(&self) -> SourceCapabilities {
        SourceCapabilities::default().bounded(true).can_rewind(true)
    }

    fn describe(&self, position: &u64) -> String {
        format!("number {position}")
    }

    fn lag_probe(&self) -> Option<Arc<dyn LagProbe<u64>>> {
        Some(Arc::new(*self))
    }

    async fn relocate(
        &mut self,
        request: &Relocate,
        committed: Option<&u64>,
    ) -> Result<Option<Relocation<u64>>, Cause> {
        Ok(match request {
            Relocate::Start => Some(Relocation::back(None, "repeats all numbers")),
            Relocate::End => Some(Relocation::forward(self.end, "skips all numbers")),
            Relocate::At(text) => Some(Relocation::forward(text.parse().map_err(Cause::new)?, "skips some numbers")),
            Relocate::PastLoss if committed > Some(&self.end) => {
                Some(Relocation::back(self.end, "continues at the end"))
            }
            _ => None,
        })
    }

    async fn parse_letter(&mut self, letter: &DeadLetter) -> Result<u64, Cause> {
        letter.content.parse().map_err(Cause::invalid_record)
    }

    async fn release(&mut self, _committed: Option<&u64>) -> Result<(), Cause> {
        Ok(())
    }
}

#[async_trait]
impl LagProbe<u64> for Numbers {
    async fn lag(&self, committed: Option<&u64>) -> Result<SourceProgress, Cause> {
        Ok(SourceProgress::default().lag_records(self.end.saturating_sub(committed.copied().unwrap_or(0))))
    }
}
