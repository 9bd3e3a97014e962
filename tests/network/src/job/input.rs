//! The records of the input and of the output, and which of them are bad.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::model::entropy::Rng;

/// The inputs per transaction of a source with boundaries.
pub(super) const TRANSACTION_INPUTS: u64 = 3;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    /// The input's index. A timer's output has that of the last input before it.
    pub(super) id: u64,
    pub(super) origin: Origin,
    /// The number of a `flat_map` output, a running total, or the inputs since the timer's last output.
    pub(super) value: u64,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Origin {
    #[default]
    Input,
    Timer,
    /// An operator has corrected a dead letter.
    Redrive,
}

impl Record {
    pub(super) fn input(id: u64) -> Self {
        Self { id, ..Self::default() }
    }
}

/// Where a bad record fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Defect {
    Parse,
    /// In the flaky step.
    Step,
    Write,
    /// When the transaction is flushed. The error names no record.
    Flush,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Defects {
    pub(super) seed: u64,
    /// The kinds that this job can meet.
    pub(super) kinds: Vec<Defect>,
    pub(super) one_in: u64,
    /// Other inputs are good, or were corrected in the source.
    pub(super) ids: Range<u64>,
}

impl Defects {
    pub(super) fn of(&self, record: Record) -> Option<Defect> {
        if self.kinds.is_empty() || !self.ids.contains(&record.id) || record.origin == Origin::Redrive {
            return None;
        }
        let mut rng = Rng::new(self.seed ^ (record.id * 3 + record.origin as u64));
        let defect = rng.one_in(self.one_in).then(|| rng.pick(&self.kinds))?;
        // A timer's output passes no step.
        (record.origin == Origin::Input || matches!(defect, Defect::Write | Defect::Flush)).then_some(defect)
    }
}

pub(super) fn first_number(text: &str) -> Option<u64> {
    text.split(|c: char| !c.is_ascii_digit()).find_map(|digits| digits.parse().ok())
}

/// The record in a dead letter's content, which is JSON or in `Debug` format.
pub(super) fn letter_subject(content: &str) -> (u64, Origin) {
    let origin = if content.contains("Timer") { Origin::Timer } else { Origin::Input };
    (first_number(content).unwrap_or(u64::MAX), origin)
}
