//! The results of the checks.

use std::{
    fmt,
    io::{self, Write as _},
};

use thiserror::Error;

use crate::commit::LACKS_CLAIMS;

/// A contract violation. Fix it before using the sink in a job.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("{behaviour}: {seen}")]
#[non_exhaustive]
pub struct Failure {
    /// The name of the check.
    pub behaviour: &'static str,
    /// The observed and the expected result.
    pub seen: String,
}

impl Failure {
    pub(super) fn after(self, event: &str) -> Self {
        Self { seen: format!("{event}; {}", self.seen), ..self }
    }
}

/// The result of a check that did not fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// The check passed.
    Held,
    /// The check does not apply: the harness, the sink or the platform lacks something that it needs.
    Skipped,
}

/// The results of several checks.
#[must_use = "call `assert` or inspect the failures"]
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Report {
    /// The checks that passed.
    pub held: Vec<&'static str>,
    /// The checks that were skipped.
    pub skipped: Vec<&'static str>,
    /// The checks that failed.
    pub failures: Vec<Failure>,
    /// The guarantees that the sink cannot give although it follows the contract, or that the harness cannot check.
    pub missing_guarantees: Vec<&'static str>,
}

impl Report {
    pub(super) fn note(&mut self, behaviour: &'static str, found: Result<Verdict, Failure>) {
        if behaviour == super::claims::CHECK && found == Ok(Verdict::Skipped) {
            self.missing_guarantees.push(LACKS_CLAIMS);
        }
        match found {
            Ok(Verdict::Held) => self.held.push(behaviour),
            Ok(Verdict::Skipped) => self.skipped.push(behaviour),
            Err(failure) => self.failures.push(failure),
        }
    }

    pub(super) fn extend(&mut self, other: Self) {
        self.held.extend(other.held);
        self.skipped.extend(other.skipped);
        self.failures.extend(other.failures);
        self.missing_guarantees.extend(other.missing_guarantees);
    }

    /// Whether nothing failed.
    pub fn is_ok(&self) -> bool {
        self.failures.is_empty()
    }

    /// Whether this check failed.
    pub fn failed(&self, behaviour: &str) -> bool {
        self.failures.iter().any(|failure| failure.behaviour == behaviour)
    }

    /// Asserts that no check failed, and prints any missing guarantee to stderr.
    ///
    /// # Panics
    /// If any check failed, with all of them in the message.
    pub fn assert(&self) {
        assert!(self.is_ok(), "{self}");
        for missing in &self.missing_guarantees {
            // Unlike `eprintln!`, this also shows in the output of a test that passes.
            let _ = writeln!(io::stderr(), "warning: {missing}");
        }
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { held, skipped, failures, missing_guarantees } = self;
        write!(f, "{} passed, {} skipped, {} failed", held.len(), skipped.len(), failures.len())?;
        skipped.iter().try_for_each(|behaviour| write!(f, "\n  skipped {behaviour}"))?;
        missing_guarantees.iter().try_for_each(|missing| write!(f, "\n  warning: {missing}"))?;
        failures.iter().try_for_each(|failure| write!(f, "\n  failed {failure}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_lists_every_failure_with_its_observed_result() {
        let mut report = Report::default();
        report.note("a", Ok(Verdict::Held));
        report.note("b", Ok(Verdict::Skipped));
        assert!(report.is_ok());
        report.note("c", Err(Failure { behaviour: "c", seen: "[1], not []".to_owned() }));
        assert!(!report.is_ok() && report.failed("c") && !report.failed("a"));
        assert_eq!(report.to_string(), "1 passed, 1 skipped, 1 failed\n  skipped b\n  failed c: [1], not []");
    }

    #[test]
    #[should_panic(expected = "failed c: seen")]
    fn assert_ends_the_test_of_a_sink_that_fails() {
        Report { failures: vec![Failure { behaviour: "c", seen: "seen".to_owned() }], ..Report::default() }.assert();
    }
}
