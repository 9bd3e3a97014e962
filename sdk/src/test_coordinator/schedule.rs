//! The faults that `check_client` explores, and their names. No I/O.

use std::fmt;

use super::Operation;

/// Whether a fault happens before or after the coordinator has handled the request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum When {
    Before,
    After,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    Loss(When),
    Repeat,
    Late,
    Outage(When),
    Crash(When),
    /// The second crash finds a recovery that finishes a transaction before it has applied the outcome.
    TwoCrashes,
    LostDirectory,
    /// Holds the request or its response while the other copy runs.
    OtherCopy(When, Until),
}

/// How far the other copy runs. Short of its end, it is held in turn while the fenced copy continues.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Until {
    End,
    /// Its first Prepare or Commit has not arrived.
    Staged,
    /// Its first Commit has taken effect, and it has not published that work.
    Committed,
}

impl Until {
    /// The fault for this request of the second copy.
    pub(super) const fn fault_at(self, operation: Operation) -> Option<Fault> {
        match (self, operation) {
            (Self::Staged, Operation::Prepare | Operation::Commit) => Some(Fault::OtherCopy(When::Before, Self::End)),
            (Self::Committed, Operation::Commit) => Some(Fault::OtherCopy(When::After, Self::End)),
            _ => None,
        }
    }
}

const FAULTS: [(Fault, &str, &str); 12] = [
    (Fault::Crash(When::Before), "crash-before", "the process crashes before it arrives"),
    (Fault::Crash(When::After), "crash-after", "it takes effect, and the process crashes before the response"),
    (Fault::Outage(When::Before), "outage-before", "it does not arrive before its deadline"),
    (Fault::Outage(When::After), "outage-after", "it takes effect, and gets no response before its deadline"),
    (Fault::Late, "late", "its deadline passes, and it arrives after the next request"),
    (Fault::Loss(When::Before), "lost-request", "it is lost once"),
    (Fault::Loss(When::After), "lost-response", "its response is lost once"),
    (Fault::Repeat, "repeat", "it arrives twice, and again after the next request"),
    (Fault::LostDirectory, "lost-directory", "it takes effect, and the process is lost with its pending directory"),
    (Fault::OtherCopy(When::Before, Until::End), "second-copy-before", "a second copy runs before it arrives"),
    (
        Fault::OtherCopy(When::After, Until::End),
        "second-copy-after",
        "it takes effect, and a second copy runs before the response",
    ),
    (
        Fault::TwoCrashes,
        "crash-twice",
        "it takes effect, the process crashes, and the next one crashes after its first Finish",
    ),
];

/// The faults in which the first copy continues while the second has staged work.
const OVERLAPS: [(Fault, &str, &str); 4] = [
    (Fault::OtherCopy(When::Before, Until::Staged), "overlap-before", "a second copy stages work before it arrives"),
    (
        Fault::OtherCopy(When::After, Until::Staged),
        "overlap-after",
        "it takes effect, and a second copy stages work before the response",
    ),
    (
        Fault::OtherCopy(When::Before, Until::Committed),
        "overlap-commit-before",
        "a second copy commits before it arrives, and has not yet published",
    ),
    (
        Fault::OtherCopy(When::After, Until::Committed),
        "overlap-commit-after",
        "it takes effect, and a second copy commits before the response, and has not yet published",
    ),
];

const OVERLAP_ADVICE: &str = "\
    The first copy was fenced, and continued while the second had staged work. \
    The fenced copy has probably removed or overwritten its successor's staged work.\n\
    Stage each transaction under its own id. Discard only the ids that Client::recover returns as aborted, \
    or that Client::discardable returns.\n";

/// One fault at one request. It is displayed as `crash-after:3`.
#[derive(Debug, Clone, Copy)]
pub(super) struct Schedule {
    pub(super) fault: Fault,
    /// Counted from 1.
    pub(super) request: usize,
    name: &'static str,
    description: &'static str,
}

impl Schedule {
    /// The overlaps come last, so that their advice is not given for a mistake that a simpler fault finds.
    pub(super) fn all(requests: usize) -> Vec<Self> {
        let mut schedules = Vec::new();
        for faults in [FAULTS.as_slice(), OVERLAPS.as_slice()] {
            for request in 1..=requests {
                let at_request = |&(fault, name, description)| Self { fault, request, name, description };
                schedules.extend(faults.iter().map(at_request));
            }
        }
        schedules
    }

    /// Whether this is an overlap that starts the second copy at the same point as `other`.
    pub(super) fn is_overlap_of(&self, other: &Self) -> bool {
        match (self.fault, other.fault) {
            (Fault::OtherCopy(when, Until::Staged | Until::Committed), Fault::OtherCopy(other_when, Until::End)) => {
                self.request == other.request && when == other_when
            }
            _ => false,
        }
    }

    /// The likely mistake and its remedy, as whole lines.
    pub(super) const fn advice(&self) -> &'static str {
        match self.fault {
            Fault::OtherCopy(_, Until::Staged | Until::Committed) => OVERLAP_ADVICE,
            _ => "",
        }
    }

    /// Lists the requests of the first process, with the fault at its place.
    pub(super) fn describe(&self, requests: &[Operation]) -> String {
        let mut lines = Vec::new();
        for (number, operation) in (1..).zip(requests) {
            let fault = if number == self.request { format!("  <- {}", self.description) } else { String::new() };
            lines.push(format!("{number:>4}. {operation:?}{fault}"));
        }
        lines.join("\n")
    }
}

impl fmt::Display for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.name, self.request)
    }
}
