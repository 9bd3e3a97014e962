//! Summarizes why inputs were rejected, for errors and warnings.

use std::{collections::BTreeMap, time::Duration};

use ratified_protocol::Escaped;
use tokio::time::Instant;

use super::{RejectsConfig, kinds::kind_of};
use crate::{
    commit::RuntimeError,
    job::rejection::reason,
    redact::{MAX_STORED_BYTES, escaped, redacted},
};

const WARNING_PERIOD: Duration = Duration::from_secs(10);
const MAX_CAUSES: usize = 1000;

/// Counts errors by kind. Details, numbers and a trailing quoted value do not tell errors apart.
#[derive(Debug, Clone, Default)]
pub(super) struct Causes(BTreeMap<String, (usize, String)>);

impl Causes {
    pub(super) fn note(&mut self, text: &str) {
        let head = text.split(';').flat_map(|head| head.split(": \"")).next().unwrap_or_default();
        let kind = head.replace(char::is_numeric, "");
        if self.0.len() < MAX_CAUSES || self.0.contains_key(&kind) {
            self.0.entry(kind).or_insert_with(|| (0, text.to_owned())).0 += 1;
        }
    }

    pub(super) fn with<'a>(mut self, errors: impl Iterator<Item = &'a RuntimeError>) -> Self {
        errors.for_each(|error| self.note(&reason(error)));
        self
    }

    /// An example of the most frequent kind.
    pub(super) fn most_common(&self) -> String {
        self.0.values().max().map(|(_, example)| redacted(example, MAX_STORED_BYTES)).unwrap_or_default()
    }
}

#[derive(Debug, Default)]
pub(super) struct DeadLetterLog {
    total: u64,
    warned_at: Option<Instant>,
}

impl DeadLetterLog {
    /// `last` is the position of the newest letter, if it is known.
    pub(super) fn committed(&mut self, config: &RejectsConfig, count: u64, last: &str, causes: &Causes) {
        self.total += count;
        if count > 0 && self.warned_at.is_none_or(|at| at.elapsed() >= WARNING_PERIOD) {
            self.warned_at = Some(Instant::now());
            let job = &config.client;
            let total = self.total;
            let error = causes.most_common();
            let destination = config.letter_destination.as_deref().unwrap_or("the dead-letter sink");
            let last = (!last.is_empty()).then_some(tracing::field::display(Escaped(last)));
            tracing::warn!(%job, total, last, kind = kind_of(&error), "rejected records were passed to {destination}");
            tracing::debug!(%job, error = %escaped(&error), "the most frequent reason");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::SinkError;

    #[test]
    fn errors_that_differ_only_in_their_values_have_one_cause() {
        let errors = ["null", "null", "bad date 1: \"a\"", "bad date 2: \"b\"", "bad date 3; row c"]
            .map(|text| RuntimeError::Sink { call: "sink.write", error: SinkError::rejected(text) });
        assert!(Causes::default().with(errors.iter()).most_common().ends_with("bad date 1: \"a\""));
    }
}
