//! The job's input, and the output that it must produce.

use std::{collections::HashMap, fs, path::PathBuf};

use async_trait::async_trait;
use ratified::{
    Cause,
    job::{DeadLetter, Read, Relocate, Relocation, Source, SourceCapabilities},
    spi::{Replay, SourceHooks},
};
use serde::{Deserialize, Serialize};

use super::{Api, JobSpec, LETTERS};

const UNREADABLE: &str = "unreadable input";

/// The record of every sink.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Row {
    /// The input.
    pub n: u64,
    /// 1, or the running count of a stateful job. Every sink is set up to reject NaN. Dead letters are negative.
    pub value: f64,
}

impl Row {
    /// The row of a valid input in a stateless job.
    pub const fn new(n: u64) -> Self {
        Self { n, value: 1.0 }
    }

    pub(super) const fn unreadable(n: u64) -> Self {
        Self { n, value: -1.0 }
    }

    pub(super) const fn rejected(n: u64) -> Self {
        Self { n, value: -2.0 }
    }

    /// The row that stores a dead letter. The sample that checks a sink's schema gives input 0.
    pub fn of_letter(letter: &DeadLetter) -> Self {
        let number = |text: &str| text.trim().split(|c: char| !c.is_ascii_digit()).next()?.parse().ok();
        match letter.reason.split_once(UNREADABLE) {
            Some((_, n)) => Self::unreadable(number(n).unwrap_or(0)),
            None => {
                // The letter of a stateful job holds the output: a JSON object, SQLite's values, or a table's key,
                // input and value.
                let content = &letter.content;
                let input = ["\"n\":", "[Integer(", "\t"].into_iter().find_map(|before| content.split_once(before));
                Self::rejected(number(input.map_or(content, |(_, rest)| rest)).unwrap_or(0))
            }
        }
    }
}

/// Counts inputs by key. Keys are long and new ones keep appearing, so the state outgrows the commit payload.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Counts(HashMap<String, u32>);

impl Counts {
    pub(super) fn add(&mut self, n: u64) -> f64 {
        let key = if n.is_multiple_of(10) { n } else { n % 13 };
        let count = self.0.entry(format!("{key:01000}")).or_default();
        *count += 1;
        f64::from(*count)
    }
}

impl JobSpec {
    /// Passes a readable input through.
    ///
    /// # Errors
    /// The input is one of the unreadable ones.
    pub fn parse(&self, n: u64) -> Result<u64, String> {
        if self.bad_every.is_some_and(|every| n % every == 3) { Err(format!("{UNREADABLE} {n}")) } else { Ok(n) }
    }

    /// The row of a readable input, which may be one that the sink rejects.
    pub fn row(&self, n: u64, value: f64) -> Row {
        let is_rejected = self.bad_every.is_some_and(|every| n % every == 7) && self.sink_can_reject();
        Row { n, value: if is_rejected { f64::NAN } else { value } }
    }

    /// A rejection by the sink always stops a job that reads whole source transactions.
    fn sink_can_reject(&self) -> bool {
        !matches!(self.connector, super::Connector::Mirror { .. })
    }

    /// The rows that a part must hold once the job has finished.
    pub fn expected(&self, part: &str) -> Vec<Row> {
        let mut counts = Counts::default();
        let rows = (0..self.records).map(|n| {
            let Ok(n) = self.parse(n) else { return Row::unreadable(n) };
            if self.poison == Some(n) {
                return Row::rejected(n);
            }
            let row = self.row(n, if self.api == Api::Stateful { counts.add(n) } else { 1.0 });
            if row.value.is_nan() { Row::rejected(n) } else { row }
        });
        rows.filter(|row| (row.value < 0.0) == (part == LETTERS)).collect()
    }
}

/// The numbers below an end. It fails if the job acknowledges them out of order.
#[derive(Debug)]
pub(super) struct Numbers {
    next: u64,
    oldest: u64,
    end: u64,
    /// If this is set, the input has no end, and the file says how many numbers have arrived.
    end_file: Option<PathBuf>,
    furthest: u64,
    acknowledged: u64,
    can_rewind: bool,
}

impl Numbers {
    pub(super) fn of(job: &JobSpec) -> Self {
        let can_rewind = job.api == Api::Named;
        let end_file = job.replica.map(|_| job.end_file());
        Self { next: 0, oldest: job.oldest, end: job.records, end_file, furthest: 0, acknowledged: 0, can_rewind }
    }

    fn move_to(&mut self, position: u64) {
        self.next = position;
        self.furthest = self.furthest.max(position);
    }
}

#[async_trait]
impl Source for Numbers {
    type Record = u64;
    type Position = u64;

    async fn seek(&mut self, position: Option<&u64>) -> Result<(), Cause> {
        let position = position.copied().unwrap_or(self.oldest);
        if position < self.oldest {
            return Err(Cause::lost(format!("the inputs {position}..{} have expired", self.oldest)));
        }
        self.move_to(position);
        Ok(())
    }

    async fn relocate(&mut self, request: &Relocate, at: Option<&u64>) -> Result<Option<Relocation<u64>>, Cause> {
        let to = match request {
            Relocate::Start => return Ok(at.map(|_| Relocation::back(None, "repeats all input"))),
            Relocate::At(number) => number.parse().map_err(Cause::new)?,
            Relocate::PastLoss => self.oldest,
            _ => return Ok(None),
        };
        Ok(at.filter(|at| **at < to).map(|at| Relocation::forward(to, format!("skips the inputs {at}..{to}"))))
    }

    async fn parse_letter(&mut self, letter: &DeadLetter) -> Result<u64, Cause> {
        letter.content.parse().map_err(Cause::invalid_record)
    }

    async fn read(&mut self, max_records: usize) -> Result<Read<u64>, Cause> {
        if let Some(file) = &self.end_file {
            self.end = fs::read_to_string(file).map_err(Cause::new)?.parse().map_err(Cause::new)?;
            if self.next >= self.end {
                return Ok(Read::Idle);
            }
        }
        let records: Vec<_> = (self.next..self.end).take(max_records).collect();
        self.move_to(self.next + records.len() as u64);
        Ok(if records.is_empty() { Read::End } else { Read::Records(records) })
    }

    fn position(&self) -> u64 {
        self.next
    }

    fn capabilities(&self) -> SourceCapabilities {
        SourceCapabilities::default().can_rewind(self.can_rewind)
    }

    async fn acknowledge(&mut self, position: &u64) -> Result<(), Cause> {
        let allowed = self.acknowledged..=self.furthest;
        if !allowed.contains(position) {
            return Err(Cause::new(format!("the job acknowledged position {position}, outside {allowed:?}")));
        }
        self.acknowledged = *position;
        Ok(())
    }

    fn hooks(&mut self) -> &mut dyn SourceHooks<Self::Position> {
        self
    }
}

#[async_trait]
impl SourceHooks<u64> for Numbers {
    async fn can_replay(&mut self, from: Option<&u64>, _: &u64) -> Result<Replay, Cause> {
        let from = from.copied().unwrap_or(0);
        Ok(if from < self.oldest {
            Replay::Gone(format!("the inputs {from}..{}", self.oldest))
        } else {
            Replay::Complete
        })
    }
}

/// A topic has no schema, so a NaN becomes a message that exceeds the size limit.
#[cfg(feature = "topics")]
impl From<Row> for ratified::topic::Message {
    fn from(row: Row) -> Self {
        Self::new(if row.value.is_nan() { vec![0; 32 << 20] } else { serde_json::to_vec(&row).unwrap_or_default() })
    }
}
