//! A source that overrides every flag, and a partitioned source made of several of them.

use std::ops::Range;

use async_trait::async_trait;
use ratified::{
    Cause, RecordSize,
    job::{DeadLetter, JobError, JobSource, Read, RecordOf, Runner, Source, SourceProgress, Split, StopHandle},
};

/// Counts through a range. The position is the next number.
#[derive(Default)]
pub struct Counter {
    pub range: Range<u64>,
    pub next: u64,
    /// The numbers form source transactions of this size.
    pub transaction: Option<u64>,
    pub commits_start: bool,
    pub is_broken: bool,
}

impl Counter {
    pub fn new(range: Range<u64>) -> Self {
        Self { range, ..Self::default() }
    }
}

#[async_trait]
impl Source for Counter {
    type Record = u64;
    type Position = u64;

    async fn seek(&mut self, position: Option<&u64>) -> Result<(), Cause> {
        self.commits_start &= position.is_none();
        self.next = position.copied().unwrap_or(self.range.start);
        Ok(())
    }

    async fn read(&mut self, _: usize) -> Result<Read<u64>, Cause> {
        if self.is_broken {
            return Err(Cause::new("the counter is broken"));
        }
        if self.next >= self.range.end {
            return Ok(Read::End);
        }
        self.next += 1;
        Ok(Read::Records(vec![self.next - 1]))
    }

    fn position(&self) -> u64 {
        self.next
    }

    fn at_boundary(&self) -> bool {
        self.transaction.is_none_or(|size| self.next.is_multiple_of(size))
    }

    fn has_boundaries(&self) -> bool {
        self.transaction.is_some()
    }

    fn copy_record(&self, number: &u64) -> Option<u64> {
        Some(*number)
    }

    fn advance(&self, _: &u64, number: &u64) -> Option<u64> {
        Some(number + 1)
    }

    fn can_rewind(&self) -> bool {
        true
    }

    fn commits_start(&self) -> bool {
        self.commits_start
    }

    fn progress(&self) -> SourceProgress {
        SourceProgress::default().bytes_read(8 * self.next).lag_records(self.range.end.checked_sub(self.next))
    }

    fn record_size(&self, _: &u64) -> Option<RecordSize> {
        Some(RecordSize::new(1, 8))
    }

    fn describe(&self, position: &u64) -> String {
        format!("number {position}")
    }

    async fn acknowledge(&mut self, position: &u64) -> Result<(), Cause> {
        if *position > self.range.end { Err(Cause::new("acknowledged past the end")) } else { Ok(()) }
    }
}

/// Reads each range as a partition. The number 13 is unreadable.
pub struct Ranges(pub Vec<Range<u64>>);

#[async_trait]
impl JobSource for Ranges {
    type Source = Counter;
    type Value = u64;

    fn value(number: RecordOf<Self>) -> Result<u64, DeadLetter> {
        Self::value_ref(&number).copied().ok_or_else(|| Self::dead_letter(&number, "unlucky".to_owned()))
    }

    fn value_ref(number: &u64) -> Option<&u64> {
        Some(number).filter(|number| **number != 13)
    }

    fn dead_letter(number: &u64, reason: String) -> DeadLetter {
        DeadLetter::new(format!("number {number}"), number.to_string(), reason).with_line(*number)
    }

    async fn run(self, job: Runner<Counter>) -> Result<(), JobError> {
        assert!(!job.is_embedded() && job.state_dir().is_none() && !job.stop_handle().is_stopped());
        let _: &ratified::CoordinatorApi = job.coordinator();
        let mut tasks = Vec::new();
        for (index, range) in self.0.into_iter().enumerate() {
            let client = format!("{}.{index}", job.name()).parse().map_err(|why| JobError::Source(Cause::new(why)))?;
            let split = Split::new(client, StopHandle::new()).owner(Default::default()).first_start(true);
            let job = job.clone();
            tasks.push(tokio::spawn(async move { job.run_split(Counter::new(range), split).await }));
        }
        for task in tasks {
            task.await.map_err(|error| JobError::Source(Cause::new(error)))??;
        }
        Ok(())
    }
}
