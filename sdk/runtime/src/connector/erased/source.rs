//! The source trait without its types. `Source`, `SourceHooks` and `SourceRecordHooks` document the methods.

use std::{ops::Range, sync::Arc, time::Duration};

use async_trait::async_trait;

use super::{AnyBlockFormat, Batch, BatchSize, Erased, Position, PositionDecoder, typed};
use crate::{
    connector::{
        BlockRead, DeadLetter, JobInfo, LagProbe, LineSample, PartitionRun, Polling, Read, Relocate, Relocation,
        Replay, Source, SourceCapabilities, SourceProgress, Wakeup, relocation::Immovable,
    },
    error::Cause,
};

pub(crate) enum DynRead {
    Records(Batch),
    Idle,
    End,
}

impl<R: Send + 'static> From<Read<R>> for DynRead {
    fn from(read: Read<R>) -> Self {
        match read {
            Read::Records(records) => Self::Records(Batch::new(records)),
            Read::Idle => Self::Idle,
            Read::End => Self::End,
        }
    }
}

#[async_trait]
pub(crate) trait DynSource: Send {
    fn capabilities(&self) -> SourceCapabilities;
    fn position_decoder(&self) -> PositionDecoder;
    async fn seek(&mut self, position: Option<&Position>) -> Result<(), Cause>;
    async fn check_position(&mut self, position: Option<&Position>) -> Result<(), Cause>;
    async fn preview(&mut self, committed: &Position, max_records: usize) -> Result<Batch, Cause>;
    async fn read(&mut self, max_records: usize) -> Result<DynRead, Cause>;
    /// If the records are encoded, also returns the number of inputs that they stand for.
    async fn read_blocks(
        &mut self,
        max_records: usize,
        format: &AnyBlockFormat,
    ) -> Result<(DynRead, Option<usize>), Cause>;
    fn position(&self) -> Position;
    fn at_boundary(&self) -> bool;
    /// Copies these records, up to the first that the source cannot copy.
    fn copy_records(&self, records: &Batch, range: Range<usize>) -> Batch;
    /// The id of each record, up to the last that has one.
    fn record_ids(&self, records: &Batch) -> Vec<Option<String>>;
    /// The position after these records, given the position before them.
    fn advance(&self, position: &Position, records: &Batch, range: Range<usize>) -> Option<Position>;
    fn progress(&self) -> SourceProgress;
    fn measure(&self, records: &Batch) -> BatchSize;
    fn split_records(&mut self, is_split: bool);
    fn describe(&self, position: &Position) -> String;
    fn describe_in_full(&mut self, position: &Position) -> String;
    async fn acknowledge(&mut self, position: &Position) -> Result<(), Cause>;
    fn exclude(&mut self, job: &JobInfo);
    fn lag_probe(&mut self) -> Option<Arc<dyn LagProbe<Position>>>;
    fn polling(&mut self, wakeup: &Wakeup) -> Polling;
    fn acknowledgement_gap(&mut self) -> Duration;
    async fn relocate(
        &mut self,
        request: &Relocate,
        committed: Option<&Position>,
    ) -> Result<Option<Relocation<Position>>, Cause>;
    async fn can_replay(&mut self, from: Option<&Position>, to: &Position) -> Result<Replay, Cause>;
    fn pass_unreadable(&mut self, letter: &DeadLetter);
    fn partition_runs(&mut self, records: &Batch) -> Vec<PartitionRun>;
    fn restore_choices(&mut self, committed: Option<&Position>) -> Vec<String>;
    fn note_dead_letter(&mut self, index: u64, reason: String);
    fn line_sample(&mut self) -> Option<&mut LineSample>;
    /// Returns a batch of one record.
    async fn parse_letter(&mut self, letter: &DeadLetter) -> Result<Batch, Cause>;
    fn disconnect(&mut self);
    fn clear_cache(&mut self);
    async fn release(&mut self, committed: Option<&Position>) -> Result<(), Cause>;
}

impl dyn DynSource + '_ {
    /// Whether the source has the default `relocate`, which can only return to the start.
    pub(crate) async fn lacks_relocate(&mut self) -> bool {
        let moved = self.relocate(&Relocate::At(String::new()), None).await;
        moved.is_err_and(|error| error.attached::<Immovable>().is_some())
    }

    pub(crate) fn restore_sample(&mut self, stored: Option<&LineSample>) {
        if let Some(sample) = self.line_sample() {
            *sample = stored.cloned().unwrap_or_default();
        }
    }
}

pub(crate) fn erase_source<Src: Source>(source: Src) -> Box<dyn DynSource> {
    Box::new(Erased(source))
}

#[async_trait]
impl<Src: Source> DynSource for Erased<Src> {
    fn capabilities(&self) -> SourceCapabilities {
        self.0.capabilities()
    }

    fn position_decoder(&self) -> PositionDecoder {
        Position::decoder::<Src>()
    }

    async fn seek(&mut self, position: Option<&Position>) -> Result<(), Cause> {
        self.0.seek(position.map(Position::typed)).await
    }

    async fn check_position(&mut self, position: Option<&Position>) -> Result<(), Cause> {
        self.0.check_position(position.map(Position::typed)).await
    }

    async fn preview(&mut self, committed: &Position, max_records: usize) -> Result<Batch, Cause> {
        let Some(hooks) = self.0.record_hooks() else { return Ok(Batch::new(Vec::<Src::Record>::new())) };
        hooks.preview(committed.typed(), max_records).await.map(Batch::new)
    }

    async fn read(&mut self, max_records: usize) -> Result<DynRead, Cause> {
        self.0.read(max_records).await.map(DynRead::from)
    }

    async fn read_blocks(
        &mut self,
        max_records: usize,
        format: &AnyBlockFormat,
    ) -> Result<(DynRead, Option<usize>), Cause> {
        let Some(hooks) = self.0.record_hooks() else { return Ok((self.read(max_records).await?, None)) };
        Ok(match hooks.read_blocks(max_records, typed(&**format)).await? {
            BlockRead::Encoded { inputs, blocks } => (DynRead::Records(Batch::of_blocks(blocks)), Some(inputs)),
            BlockRead::Plain(read) => (read.into(), None),
        })
    }

    fn position(&self) -> Position {
        Position::new(self.0.position())
    }

    fn at_boundary(&self) -> bool {
        self.0.at_boundary()
    }

    fn copy_records(&self, records: &Batch, range: Range<usize>) -> Batch {
        let records = records.as_slice().get(range).unwrap_or_default();
        Batch::new(records.iter().map_while(|record| self.0.copy_record(record)).collect())
    }

    fn record_ids(&self, records: &Batch) -> Vec<Option<String>> {
        let mut ids = Vec::new();
        for (index, record) in records.as_slice().iter().enumerate() {
            if let Some(id) = self.0.record_id(record) {
                ids.resize(index, None);
                ids.push(Some(id));
            }
        }
        ids
    }

    fn advance(&self, position: &Position, records: &Batch, range: Range<usize>) -> Option<Position> {
        let mut position = position.typed::<Src::Position>().clone();
        for record in records.as_slice().get(range)? {
            position = self.0.advance(&position, record)?;
        }
        Some(Position::new(position))
    }

    fn progress(&self) -> SourceProgress {
        self.0.progress()
    }

    fn measure(&self, records: &Batch) -> BatchSize {
        BatchSize::of(records.as_slice(), |record| self.0.record_size(record))
    }

    fn split_records(&mut self, is_split: bool) {
        self.0.split_records(is_split);
    }

    fn describe(&self, position: &Position) -> String {
        self.0.describe(position.typed())
    }

    fn describe_in_full(&mut self, position: &Position) -> String {
        let in_full = self.0.hooks().describe_in_full(position.typed());
        in_full.unwrap_or_else(|| self.describe(position))
    }

    async fn acknowledge(&mut self, position: &Position) -> Result<(), Cause> {
        self.0.acknowledge(position.typed()).await
    }

    fn exclude(&mut self, job: &JobInfo) {
        self.0.hooks().exclude(job);
    }

    fn lag_probe(&mut self) -> Option<Arc<dyn LagProbe<Position>>> {
        Some(Arc::new(Erased(self.0.hooks().lag_probe()?)))
    }

    fn polling(&mut self, wakeup: &Wakeup) -> Polling {
        self.0.hooks().polling(wakeup)
    }

    fn acknowledgement_gap(&mut self) -> Duration {
        self.0.hooks().acknowledgement_gap()
    }

    async fn relocate(
        &mut self,
        request: &Relocate,
        committed: Option<&Position>,
    ) -> Result<Option<Relocation<Position>>, Cause> {
        let Some(moved) = self.0.relocate(request, committed.map(Position::typed)).await? else { return Ok(None) };
        Ok(Some(Relocation {
            position: moved.position.map(Position::new),
            effect: moved.effect,
            repeats: moved.repeats,
            is_unordered: moved.is_unordered,
            position_if_forward: moved.position_if_forward.map(Position::new),
        }))
    }

    async fn can_replay(&mut self, from: Option<&Position>, to: &Position) -> Result<Replay, Cause> {
        self.0.hooks().can_replay(from.map(Position::typed), to.typed()).await
    }

    fn pass_unreadable(&mut self, letter: &DeadLetter) {
        self.0.hooks().pass_unreadable(letter);
    }

    fn partition_runs(&mut self, records: &Batch) -> Vec<PartitionRun> {
        self.0.record_hooks().map(|hooks| hooks.partition_runs(records.as_slice())).unwrap_or_default()
    }

    fn restore_choices(&mut self, committed: Option<&Position>) -> Vec<String> {
        self.0.hooks().restore_choices(committed.map(Position::typed))
    }

    fn note_dead_letter(&mut self, index: u64, reason: String) {
        self.0.hooks().note_dead_letter(index, reason);
    }

    fn line_sample(&mut self) -> Option<&mut LineSample> {
        self.0.hooks().line_sample()
    }

    async fn parse_letter(&mut self, letter: &DeadLetter) -> Result<Batch, Cause> {
        Ok(Batch::new(vec![self.0.parse_letter(letter).await?]))
    }

    fn clear_cache(&mut self) {
        self.0.hooks().clear_cache();
    }

    fn disconnect(&mut self) {
        self.0.hooks().disconnect();
    }

    async fn release(&mut self, committed: Option<&Position>) -> Result<(), Cause> {
        self.0.release(committed.map(Position::typed)).await
    }
}

#[async_trait]
impl<P: Sync + 'static> LagProbe<Position> for Erased<Arc<dyn LagProbe<P>>> {
    async fn lag(&self, committed: Option<&Position>) -> Result<SourceProgress, Cause> {
        self.0.lag(committed.map(Position::typed)).await
    }
}
