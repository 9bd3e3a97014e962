//! The failures that librdkafka hides by retrying, read from a producer's debug log `eos`.
//!
//! An `EndTxn` request names the producer and its epoch, but no transaction. If one gets no response, it can still arrive
//! after its retry, and end the next transaction halfway. Only a new epoch makes the brokers reject it.

/// Per producer.
#[derive(Debug, Default)]
pub(super) struct Incidents {
    /// The producer must not run another transaction.
    pub(super) needs_new_epoch: bool,
    /// How often the transaction coordinator has moved since the transaction began.
    pub(super) coordinator_moves: u32,
    coordinator: Option<String>,
}

impl Incidents {
    pub(super) fn read(&mut self, facility: &str, message: &str) {
        match facility {
            "ENDTXN" => self.needs_new_epoch |= !is_response(message),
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
