//! The failures that librdkafka hides by retrying, read from a producer's debug log `eos`. If that lacks
//! an expected line, they are estimated from the producer's [`Counters`], which can only overstate them.
//!
//! An `EndTxn` request names the producer and its epoch, but no transaction. If one gets no response, it can still
//! arrive after its retry, and end the next transaction halfway. Only a new epoch makes the brokers reject it.

use std::mem;

use super::counters::Counters;

#[derive(Debug, Default)]
pub(super) struct Incidents {
    /// The producer must not run another transaction.
    pub(super) needs_new_epoch: bool,
    /// How often the transaction coordinator has moved since the transaction began.
    pub(super) coordinator_moves: u32,
    coordinator: Option<String>,
    /// Whether the transaction's `EndTxn` was reported.
    has_end: bool,
    counters: Counters,
    pub(super) samples: u64,
}

impl Incidents {
    pub(super) fn begin(&mut self) {
        self.coordinator_moves = 0;
        self.has_end = false;
    }

    /// True for an initialized producer, unless the log would not report a move either.
    pub(super) fn knows_coordinator(&self) -> bool {
        self.coordinator.is_some()
    }

    /// Call it after an `EndTxn` has succeeded. Returns `false` if that was not reported, as a retry would not be.
    pub(super) fn expect_end(&mut self) -> bool {
        self.needs_new_epoch |= !self.has_end;
        self.has_end
    }

    pub(super) fn count(&mut self, counters: Counters) {
        let before = mem::replace(&mut self.counters, counters);
        self.samples += 1;
        self.coordinator_moves += counters.connects.abs_diff(before.connects);
        // A second `EndTxn` in one transaction is a retry.
        let new_ends = counters.ends.abs_diff(before.ends);
        self.needs_new_epoch |= new_ends > 1 || (new_ends == 1 && self.has_end);
        self.has_end |= new_ends > 0;
    }

    pub(super) fn read(&mut self, facility: &str, message: &str) {
        match facility {
            "ENDTXN" => {
                self.has_end |= message.contains("EndTxn returned NO_ERROR");
                self.needs_new_epoch |= !is_response(message);
            }
            "TXNCOORD" => {
                let Some(new) = new_coordinator(message) else { return };
                if self.coordinator.replace(new.to_owned()).is_some_and(|old| old != new) {
                    self.coordinator_moves += 1;
                }
            }
            _ => {}
        }
    }
}

/// The names of local errors start with an underscore. An unknown text counts as one, which costs only an epoch.
fn is_response(message: &str) -> bool {
    message.split_once("EndTxn returned ").is_some_and(|(_, error)| !error.starts_with('_'))
}

fn new_coordinator(message: &str) -> Option<&str> {
    let (_, rest) = message.split_once(" -> ")?;
    let (name, _) = rest.split_once(": ")?;
    (name != "(none)").then_some(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_end_must_be_reported_in_the_known_words() {
        for (facility, message, is_known) in [
            ("ENDTXN", "EndTxn returned NO_ERROR in state CommittingTransaction", true),
            ("ENDTXN", "EndTxn returned Success", false),
            ("TXNEND", "EndTxn returned NO_ERROR", false),
        ] {
            let mut incidents = Incidents { has_end: true, ..Incidents::default() };
            incidents.begin();
            incidents.read(facility, message);
            assert_eq!(incidents.expect_end(), is_known, "{message}");
            assert_eq!(incidents.needs_new_epoch, !is_known, "{message}");
        }
    }

    #[test]
    fn only_an_end_without_a_response_needs_a_new_epoch() {
        for (error, expected) in
            [("NO_ERROR", false), ("NOT_COORDINATOR", false), ("_TRANSPORT", true), ("_TIMED_OUT", true)]
        {
            let mut incidents = Incidents::default();
            for error in [error, "NO_ERROR"] {
                incidents
                    .read("ENDTXN", &format!("[thrd:main]: EndTxn returned {error} in state CommittingTransaction"));
            }
            assert_eq!(incidents.needs_new_epoch, expected, "{error}");
        }
    }

    #[test]
    fn a_coordinator_that_is_found_again_has_not_moved() {
        let mut incidents = Incidents::default();
        let moves = ["a:1/1", "(none)", "a:1/1", "b:1/2", "(none)", "a:1/1"].map(|name| {
            incidents.read("TXNCOORD", &format!("[thrd:main]: Transaction coordinator changed from x -> {name}: why"));
            incidents.coordinator_moves
        });
        assert_eq!(moves, [0, 0, 0, 1, 1, 2]);
    }
}
