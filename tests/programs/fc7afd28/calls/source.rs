//! A source that counts the calls of every documented method.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use async_trait::async_trait;
use ratified::{
    Cause, RecordSize,
    job::{
        DeadLetter, JobError, JobSource, LagProbe, OwnFiles, PartitionRun, Read, Relocate, Relocation, Replay, Runner,
        Source, SourceCapabilities, SourceProgress,
    },
};

use super::{Input, Position, count};

/// The numbers below `end`.
pub(super) struct Numbers {
    next: u64,
    end: u64,
    /// Whether it can rewind, copy a record and compute the position after one.
    rewinds: bool,
    has_read: bool,
    idle_until: Instant,
}

impl Numbers {
    pub(super) fn new(end: u64, rewinds: bool, pause: Duration) -> Self {
        Self { next: 0, end, rewinds, has_read: false, idle_until: Instant::now() + pause }
    }
}

#[async_trait]
impl Source for Numbers {
    type Record = Input;
    type Position = Position;

    async fn seek(&mut self, position: Option<&Position>) -> Result<(), Cause> {
        count("Source::seek");
        if self.has_read {
            count("Source::seek(after_read)");
        }
        self.next = position.map_or(0, |position| position.0);
        Ok(())
    }

    async fn check_position(&mut self, _position: Option<&Position>) -> Result<(), Cause> {
        count("Source::check_position");
        Ok(())
    }

    async fn read(&mut self, max_records: usize) -> Result<Read<Input>, Cause> {
        count("Source::read");
        if self.has_read && Instant::now() < self.idle_until {
            return Ok(Read::Idle);
        }
        self.has_read = true;
        let records: Vec<_> = (self.next..self.end).take(max_records).map(Input).collect();
        self.next += records.len() as u64;
        Ok(if records.is_empty() { Read::End } else { Read::Records(records) })
    }

    fn position(&self) -> Position {
        count("Source::position");
        Position(self.next)
    }

    fn capabilities(&self) -> SourceCapabilities {
        count("Source::capabilities");
        SourceCapabilities::default().can_rewind(self.rewinds)
    }

    fn at_boundary(&self) -> bool {
        count("Source::at_boundary");
        true
    }

    fn copy_record(&self, record: &Input) -> Option<Input> {
        count("Source::copy_record");
        self.rewinds.then_some(Input(record.0))
    }

    fn advance(&self, _position: &Position, record: &Input) -> Option<Position> {
        count("Source::advance");
        self.rewinds.then_some(Position(record.0 + 1))
    }

    fn progress(&self) -> SourceProgress {
        count("Source::progress");
        SourceProgress::default()
    }

    fn record_size(&self, _record: &Input) -> Option<RecordSize> {
        count("Source::record_size");
        None
    }

    fn split_records(&mut self, _is_split: bool) {
        count("Source::split_records");
    }

    fn describe(&self, position: &Position) -> String {
        count("Source::describe");
        format!("number {}", position.0)
    }

    async fn acknowledge(&mut self, _position: &Position) -> Result<(), Cause> {
        count("Source::acknowledge");
        Ok(())
    }

    fn exclude(&mut self, _own: &OwnFiles) {
        count("Source::exclude");
    }

    fn lag_probe(&self) -> Option<Arc<dyn LagProbe<Position>>> {
        count("Source::lag_probe");
        Some(Arc::new(Probe))
    }

    async fn relocate(
        &mut self,
        _request: &Relocate,
        _committed: Option<&Position>,
    ) -> Result<Option<Relocation<Position>>, Cause> {
        count("Source::relocate");
        Ok(None)
    }

    async fn can_replay(&mut self, _from: Option<&Position>, _to: &Position) -> Result<Replay, Cause> {
        count("Source::can_replay");
        Ok(Replay::Unknown)
    }

    fn pass_unreadable(&mut self, _letter: &DeadLetter) {
        count("Source::pass_unreadable");
    }

    fn partition_runs(&self, _records: &[Input]) -> Vec<PartitionRun> {
        count("Source::partition_runs");
        Vec::new()
    }

    async fn parse_letter(&mut self, letter: &DeadLetter) -> Result<Input, Cause> {
        count("Source::parse_letter");
        letter.content.parse().map(Input).map_err(Cause::invalid_record)
    }

    async fn release(&mut self, _committed: Option<&Position>) -> Result<(), Cause> {
        count("Source::release");
        Ok(())
    }
}

#[async_trait]
impl JobSource for Numbers {
    type Source = Self;
    type Value = Input;

    fn value(record: Input) -> Result<Input, DeadLetter> {
        count("JobSource::value");
        Ok(record)
    }

    fn value_ref(record: &Input) -> Option<&Input> {
        count("JobSource::value_ref");
        Some(record)
    }

    fn dead_letter(record: &Input, reason: String) -> DeadLetter {
        count("JobSource::dead_letter");
        DeadLetter::new("", record.0.to_string(), reason)
    }

    async fn run(self, job: Runner<Self>) -> Result<(), JobError> {
        count("JobSource::run");
        job.run(self).await
    }

    async fn operate(self, job: Runner<Self>) -> Result<(), JobError> {
        count("JobSource::operate");
        job.run(self).await
    }
}

struct Probe;

#[async_trait]
impl LagProbe<Position> for Probe {
    async fn lag(&self, _committed: Option<&Position>) -> Result<SourceProgress, Cause> {
        count("LagProbe::lag");
        Ok(SourceProgress::default())
    }
}
