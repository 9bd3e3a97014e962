//! Dead letters: the handler's view of a rejection, the budget, and the log.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use tokio::time::Instant;

use super::step::Emitted;
use crate::{error::Cause, runtime::RuntimeError};

const WARNING_PERIOD: Duration = Duration::from_secs(10);
const MAX_CAUSES: usize = 1000;

/// Returns the reason of an output that is a dead letter.
pub(super) type DivertReason<O> = fn(&O) -> Option<&str>;

pub(super) type DeadLetterHandler<I, O> = Box<dyn FnMut(I, &Rejection, &mut Vec<O>) -> Result<(), Cause> + Send>;

/// Why the sink rejected an input's outputs, and where that input is.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Rejection {
    /// The source position after the input, in `Debug` format.
    pub behind: String,
    /// The same position, as the source [describes](super::Source::describe) it.
    pub position: String,
    /// The sink's error.
    pub error: RuntimeError,
}

/// How much of one checkpoint may become dead letters. The default allows 90% of a checkpoint of 100 records or more:
/// beyond that, the cause is usually a wrong file or a broken table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DeadLetterBudget {
    max_percent: u8,
    min_records: u64,
}

impl Default for DeadLetterBudget {
    fn default() -> Self {
        Self { max_percent: 90, min_records: 100 }
    }
}

impl DeadLetterBudget {
    /// The share of a checkpoint's inputs that may be rejected. With 100 or more, there is no limit.
    #[must_use]
    pub const fn max_percent(mut self, percent: u8) -> Self {
        self.max_percent = percent;
        self
    }

    /// Exempts checkpoints with fewer inputs than this.
    #[must_use]
    pub const fn min_records(mut self, count: u64) -> Self {
        self.min_records = count;
        self
    }

    pub(super) fn is_exceeded(self, rejected: u64, records: u64) -> bool {
        records >= self.min_records && rejected * 100 > records * u64::from(self.max_percent)
    }
}

/// Counts errors by kind. Details, numbers and a trailing quoted value do not tell errors apart.
#[derive(Debug, Clone, Default)]
pub(super) struct Causes(BTreeMap<String, (usize, String)>);

impl Causes {
    fn note(&mut self, text: &str) {
        let head = text.split(';').flat_map(|head| head.split(": \"")).next().unwrap_or_default();
        let kind = head.replace(char::is_numeric, "");
        if self.0.len() < MAX_CAUSES || self.0.contains_key(&kind) {
            self.0.entry(kind).or_insert_with(|| (0, text.to_owned())).0 += 1;
        }
    }

    pub(super) fn with<'a>(mut self, errors: impl Iterator<Item = &'a RuntimeError>) -> Self {
        errors.for_each(|error| self.note(&error.to_string()));
        self
    }

    /// An example of the most frequent kind.
    pub(super) fn most_common(&self) -> String {
        self.0.values().max().map(|(_, example)| example.clone()).unwrap_or_default()
    }
}

/// The inputs of a checkpoint that were dead letters before they reached the sink, such as unreadable records.
#[derive(Debug, Default)]
pub(super) struct Diverted {
    pub(super) inputs: BTreeSet<usize>,
    pub(super) causes: Causes,
}

impl Diverted {
    /// Registers those of a batch that starts at input `first`, and returns their number.
    pub(super) fn note<O>(&mut self, first: u64, emitted: &Emitted<O>, reason: DivertReason<O>) -> u64 {
        let (before, mut records) = (self.inputs.len(), emitted.records.iter());
        for (input, count) in (first as usize..).zip(emitted.counts.iter()) {
            for reason in records.by_ref().take(count).filter_map(reason) {
                self.inputs.insert(input);
                self.causes.note(reason);
            }
        }
        (self.inputs.len() - before) as u64
    }
}

/// Warns about committed dead letters at a limited rate.
#[derive(Debug, Default)]
pub(super) struct DeadLetterLog {
    total: u64,
    warned_at: Option<Instant>,
}

impl DeadLetterLog {
    pub(super) fn committed(&mut self, count: u64, causes: &Causes) {
        self.total += count;
        if count > 0 && self.warned_at.is_none_or(|at| at.elapsed() >= WARNING_PERIOD) {
            self.warned_at = Some(Instant::now());
            let error = causes.most_common();
            tracing::warn!(total = self.total, %error, "rejected records were passed to the dead-letter handler");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::SinkError;

    #[test]
    fn the_budget_applies_above_its_share_and_from_its_size() {
        let budget = DeadLetterBudget::default();
        let exceeded = [(99, 99), (90, 100), (91, 100)].map(|(rejected, of)| budget.is_exceeded(rejected, of));
        assert_eq!(exceeded, [false, false, true]);
        assert!(!budget.max_percent(100).is_exceeded(500, 500));
        assert!(budget.max_percent(0).min_records(1).is_exceeded(1, 2));
    }

    #[test]
    fn errors_that_differ_only_in_their_values_have_one_cause() {
        let errors = ["null", "null", "bad date 1: \"a\"", "bad date 2: \"b\"", "bad date 3; row c"]
            .map(|text| RuntimeError::Sink { call: "sink.write", error: SinkError::rejected(text) });
        assert!(Causes::default().with(errors.iter()).most_common().ends_with("bad date 1: \"a\""));
    }
}
