//! Gives the oracle sequences of requests and responses, and checks which of them it accepts.

use super::{OpenResponse, Oracle, Outcome::*, Request::*, Response::*, State, State::*};

/// Records a request of the client `c`, and returns whether the oracle accepts the response.
fn accepts(oracle: &mut Oracle, txn: u64, request: super::Request, response: super::Response) -> bool {
    let sent = oracle.on_request("c", txn, request);
    oracle.on_response(&sent, response).is_ok()
}

/// Returns whether the oracle accepts a read that reports this state.
fn accepts_read(oracle: &mut Oracle, txn: u64, state: State) -> bool {
    let response = if matches!(state, Absent | Expired) { Rejected(state) } else { Acknowledged(state) };
    accepts(oracle, txn, Read, response)
}

/// Returns an oracle in which these transactions have committed.
fn committed(keep: Option<usize>, txns: impl IntoIterator<Item = u64>) -> Oracle {
    let mut oracle = Oracle::new(keep);
    for txn in txns {
        assert!(accepts(&mut oracle, txn, Begin, Acknowledged(Open)));
        assert!(accepts(&mut oracle, txn, Commit, Acknowledged(Ended(Committed))));
    }
    oracle
}

#[test]
fn acknowledged_state_never_regresses() {
    let mut oracle = Oracle::new(None);
    assert!(accepts(&mut oracle, 1, Begin, Acknowledged(Open)));
    assert!(!accepts_read(&mut oracle, 1, Absent));
    assert!(accepts(&mut oracle, 1, Prepare, Acknowledged(Prepared)));
    assert!(!accepts_read(&mut oracle, 1, Open));
    assert!(accepts_read(&mut oracle, 1, Prepared));
    assert!(accepts(&mut oracle, 1, Commit, Acknowledged(Ending(Committed))));
    assert!(!accepts_read(&mut oracle, 1, Prepared));
    assert!(accepts(&mut oracle, 1, Ack(Committed), Acknowledged(Ended(Committed))));
    assert!(!accepts_read(&mut oracle, 1, Ending(Committed)));
    assert!(!accepts_read(&mut oracle, 1, Expired));
}

#[test]
fn transaction_has_only_one_outcome() {
    let mut oracle = committed(None, [1]);
    assert!(!accepts(&mut oracle, 1, Abort, Acknowledged(Ended(Aborted))));
    let mut oracle = Oracle::new(None);
    assert!(accepts(&mut oracle, 1, Begin, Acknowledged(Open)));
    assert!(accepts(&mut oracle, 1, Commit, Unknown));
    assert!(accepts(&mut oracle, 1, Abort, Unknown));
    assert!(accepts_read(&mut oracle, 1, Ended(Aborted)));
    assert!(!accepts_read(&mut oracle, 1, Ended(Committed)));
}

#[test]
fn request_with_an_unknown_result_may_or_may_not_take_effect() {
    for state in [Absent, Open] {
        let mut oracle = Oracle::new(None);
        assert!(accepts(&mut oracle, 1, Begin, Unknown));
        assert!(accepts_read(&mut oracle, 1, state), "{state:?}");
    }
    for state in [Open, Ending(Committed), Ended(Committed)] {
        let mut oracle = Oracle::new(None);
        assert!(accepts(&mut oracle, 1, Begin, Acknowledged(Open)));
        assert!(accepts(&mut oracle, 1, Commit, Unknown));
        assert!(accepts_read(&mut oracle, 1, state), "{state:?}");
    }
}

#[test]
fn state_change_requires_a_request() {
    let mut oracle = Oracle::new(None);
    assert!(!accepts_read(&mut oracle, 1, Open));
    assert!(accepts(&mut oracle, 2, Begin, Acknowledged(Open)));
    assert!(!accepts_read(&mut oracle, 2, Prepared));
    assert!(!accepts_read(&mut oracle, 2, Ended(Committed)));
    assert!(!accepts_read(&mut oracle, 2, Ended(Aborted)));
}

#[test]
fn rejected_request_never_takes_effect() {
    let mut oracle = Oracle::new(None);
    oracle.on_open_request("c", 1);
    oracle.on_open_request("c", 2);
    assert!(accepts(&mut oracle, 1, Begin, Acknowledged(Open)));
    assert!(accepts(&mut oracle, 1, Commit, Fenced));
    assert!(!accepts_read(&mut oracle, 1, Ended(Committed)));
    let mut oracle = Oracle::new(None);
    assert!(accepts(&mut oracle, 1, Begin, Rejected(Absent)));
    assert!(!accepts_read(&mut oracle, 1, Open));
}

#[test]
fn only_a_newer_open_fences() {
    let opened = OpenResponse { epoch: 1, newest: None, last_committed: None };
    let mut oracle = Oracle::new(None);
    let first = oracle.on_open_request("c", 1);
    assert!(oracle.on_open_response(&first, &opened).is_ok());
    assert!(accepts(&mut oracle, 1, Begin, Acknowledged(Open)));
    assert!(!accepts_read(&mut oracle, 1, Ended(Aborted)));
    assert!(!accepts(&mut oracle, 1, Prepare, Fenced));
    let second = oracle.on_open_request("c", 2);
    assert!(accepts_read(&mut oracle, 1, Ended(Aborted)));
    assert!(accepts(&mut oracle, 2, Begin, Acknowledged(Open)));
    assert!(accepts_read(&mut oracle, 2, Ended(Aborted)), "begun while an open was in flight");
    oracle.on_open_fenced(&second);
    assert!(accepts(&mut oracle, 3, Begin, Acknowledged(Open)));
    assert!(!accepts_read(&mut oracle, 3, Ended(Aborted)));
    assert!(accepts(&mut oracle, 4, Begin, Fenced));
}

#[test]
fn open_never_aborts_a_prepared_transaction() {
    let mut oracle = Oracle::new(None);
    assert!(accepts(&mut oracle, 1, Begin, Acknowledged(Open)));
    assert!(accepts(&mut oracle, 1, Prepare, Acknowledged(Prepared)));
    oracle.on_open_request("c", 2);
    assert!(!accepts_read(&mut oracle, 1, Ended(Aborted)));
}

#[test]
fn successful_response_must_match_its_request() {
    let mut oracle = Oracle::new(None);
    assert!(accepts(&mut oracle, 1, Begin, Acknowledged(Open)));
    assert!(!accepts(&mut oracle, 1, Prepare, Acknowledged(Open)));
    assert!(!accepts(&mut oracle, 1, Commit, Acknowledged(Prepared)));
    assert!(!accepts(&mut oracle, 1, Abort, Acknowledged(Ended(Committed))));
    assert!(!accepts(&mut oracle, 1, Ack(Committed), Acknowledged(Ending(Committed))));
}

#[test]
fn responses_may_arrive_out_of_order() {
    let mut oracle = Oracle::new(None);
    assert!(accepts(&mut oracle, 1, Begin, Acknowledged(Open)));
    let slow = oracle.on_request("c", 1, Read);
    assert!(accepts(&mut oracle, 1, Commit, Acknowledged(Ended(Committed))));
    assert!(oracle.on_response(&slow, Acknowledged(Open)).is_ok());
}

#[test]
fn only_outcomes_beyond_the_retained_count_may_expire() {
    let mut oracle = committed(Some(2), 1..=3);
    assert!(accepts_read(&mut oracle, 1, Expired));
    assert!(!accepts_read(&mut oracle, 1, Ended(Committed)), "an expired outcome cannot return");
    assert!(!accepts_read(&mut oracle, 2, Expired));
    assert!(!accepts_read(&mut oracle, 3, Expired));
}

#[test]
fn id_that_never_began_may_be_reported_as_expired() {
    let mut oracle = committed(Some(2), 2..=9);
    assert!(accepts(&mut oracle, 1, Begin, Unknown));
    assert!(accepts_read(&mut oracle, 1, Expired));
    assert!(accepts(&mut oracle, 1, Commit, Rejected(Expired)));
    assert!(accepts_read(&mut oracle, 1, Expired));
}

#[test]
fn the_last_commit_never_expires() {
    let mut oracle = committed(Some(0), [1, 2]);
    assert!(accepts_read(&mut oracle, 1, Expired));
    assert!(!accepts_read(&mut oracle, 2, Expired));
}

#[test]
fn aborts_do_not_count_against_commits() {
    let mut oracle = committed(Some(1), [1, 9]);
    for txn in 2..=5 {
        assert!(accepts(&mut oracle, txn, Begin, Acknowledged(Open)));
        assert!(accepts(&mut oracle, txn, Abort, Acknowledged(Ended(Aborted))));
    }
    assert!(accepts_read(&mut oracle, 1, Expired));
    assert!(!accepts_read(&mut oracle, 9, Expired));
    assert!(accepts_read(&mut oracle, 4, Expired));
    assert!(!accepts_read(&mut oracle, 5, Expired));
}

#[test]
fn epochs_increase_and_have_one_owner_each() {
    let opened = |epoch| OpenResponse { epoch, newest: None, last_committed: None };
    let mut oracle = Oracle::new(None);
    let first = oracle.on_open_request("c", 1);
    assert!(oracle.on_open_response(&first, &opened(1)).is_ok());
    assert!(oracle.on_open_response(&first, &opened(1)).is_ok(), "a retried open gets the same epoch");
    let second = oracle.on_open_request("c", 2);
    assert!(oracle.clone().on_open_response(&second, &opened(1)).is_err());
    assert!(oracle.clone().on_open_response(&second, &opened(3)).is_err());
    assert!(oracle.on_open_response(&second, &opened(2)).is_ok());
}

#[test]
fn open_must_report_the_newest_transaction_and_the_last_commit() {
    let response = |newest, last_committed| OpenResponse { epoch: 1, newest, last_committed };
    let mut oracle = committed(None, [1, 2]);
    assert!(accepts(&mut oracle, 3, Begin, Acknowledged(Open)));
    assert!(accepts(&mut oracle, 4, Begin, Unknown));
    let sent = oracle.on_open_request("c", 1);
    for (is_valid, candidate) in [
        (true, response(Some(3), Some(2))),
        (true, response(Some(4), Some(2))),
        (false, response(Some(2), Some(2))),
        (false, response(Some(5), Some(2))),
        (false, response(Some(3), Some(1))),
        (false, response(Some(3), None)),
        (false, response(Some(3), Some(3))),
    ] {
        assert_eq!(oracle.clone().on_open_response(&sent, &candidate).is_ok(), is_valid, "{candidate:?}");
    }
}
