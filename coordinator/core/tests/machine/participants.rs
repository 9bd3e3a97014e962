//! Tests participants, which poll for decisions, apply them and acknowledge them. Also tests `retire`, with which an
//! operator stops transactions from waiting for a participant, and long polls (`waitMs`).
//!
//! A `Driver` (`support/mod.rs`) runs the coordinator's state machine with a manual clock and a disk in memory.
//! `Driver::opened()` starts with one client, `c`, at epoch 1. A client is a named writer, like Kafka's transactional
//! id, and `begin("c", 1, ..)` begins its transaction 1. `call` runs a request and makes its changes durable.
//! `call_read_only` asserts that the request changes no stored data.
//!
//! Some tests take the stages of `call` one by one: `submit` runs the request in memory, `seal` ends the batch of
//! writes, and `sync` makes that batch durable. `take_response` returns `None` until the response has been sent.
//!
//! A response's `summary()` has the HTTP status, any error code, the transaction's state, and what decided it. For
//! example, `200 COMMITTED CLIENT` is a commit that the client requested. The flag `replayed` marks a repeated request.
//! The flag `preserved` means that the transaction has finished, and only its outcome is retained.

use ratified_core::{Effect, Input, Limits, Sweep};
use ratified_protocol::Outcome::{Aborted, Committed};
use serde_json::{Value, json};

use crate::support::{
    Driver, WireResponse, abort, ack, batch, begin, commit, epoch, get, id_text, open, poll_decisions, prepare,
    register, reinstate, retire, with_wait,
};

/// Makes a `batch` request stop at its first failed operation.
const ORDERED: bool = true;

/// Begins transactions 1 to `count` of client `c`, each with participant `p`.
fn with_open_txns(count: u64) -> Driver {
    let mut driver = Driver::opened();
    for n in 1..=count {
        driver.call(begin("c", n, &json!({"epoch": 1, "participants": ["p"]})));
    }
    driver
}

/// Returns the cursor of a poll, which is `<number of coordinator starts>.<number of the last decision returned>`.
fn cursor(response: &WireResponse) -> String {
    response.field("cursor").as_str().unwrap().to_owned()
}

#[test]
fn poll_returns_decisions_in_order_until_they_are_acknowledged() {
    let mut driver = with_open_txns(3);
    assert_eq!(driver.call_read_only(poll_decisions("p", None)).body, json!({"decisions": [], "cursor": "1.0"}));
    driver.call(abort("c", 3, &epoch(1)));
    driver.call(commit("c", 1, &json!({"epoch": 1, "payload": "eA=="})));
    let response = driver.call_read_only(poll_decisions("p", None));
    assert_eq!(
        response.body,
        json!({
            "decisions": [
                {"clientName": "c", "txnId": id_text(3), "outcome": "ABORTED", "payload": null},
                {"clientName": "c", "txnId": id_text(1), "outcome": "COMMITTED", "payload": "eA=="}
            ],
            "cursor": "1.2"
        })
    );
    assert_eq!(
        driver.call_read_only(poll_decisions("p", None)),
        response,
        "unacknowledged decisions are delivered again"
    );
    driver.call(ack("c", 3, "p", Aborted));
    assert_eq!(driver.call_read_only(poll_decisions("p", None)).ids("decisions"), [1]);
    assert_eq!(driver.call_read_only(poll_decisions("q", None)).ids("decisions"), [] as [u64; 0]);
}

#[test]
fn poll_with_a_cursor_returns_only_newer_decisions() {
    let mut driver = with_open_txns(2);
    driver.call(commit("c", 2, &epoch(1)));
    let first = driver.call_read_only(poll_decisions("p", None));
    assert_eq!(
        driver.call_read_only(poll_decisions("p", Some(&cursor(&first)))).body,
        json!({"decisions": [], "cursor": "1.1"})
    );
    driver.call(commit("c", 1, &epoch(1)));
    assert_eq!(driver.call_read_only(poll_decisions("p", Some(&cursor(&first)))).ids("decisions"), [1]);
    assert_eq!(driver.call_read_only(poll_decisions("p", None)).ids("decisions"), [2, 1]);
}

#[test]
fn cursor_from_before_a_restart_is_ignored() {
    let mut driver = with_open_txns(2);
    driver.call(commit("c", 1, &epoch(1)));
    driver.call(commit("c", 2, &epoch(1)));
    let old_cursor = cursor(&driver.call_read_only(poll_decisions("p", None)));
    driver.restart();
    let response = driver.call_read_only(poll_decisions("p", Some(&old_cursor)));
    assert_eq!(response.ids("decisions"), [1, 2]);
    assert_eq!(cursor(&response), "2.2");
}

#[test]
fn malformed_cursor_is_rejected() {
    let mut driver = with_open_txns(0);
    for after in ["", "1", "x.1", "1.x", "1.2.3", "-1.0"] {
        assert_eq!(
            driver.call_read_only(poll_decisions("p", Some(after))).summary(),
            "400 INVALID_ARGUMENT",
            "{after:?}"
        );
    }
}

#[test]
fn poll_returns_at_most_1000_decisions_and_the_cursor_gets_the_rest() {
    let mut driver = with_open_txns(0);
    let op = |op: &str, n: u64| json!({"op": op, "txnId": id_text(n), "epoch": 1});
    let begin = |n| {
        let mut begin = op("begin", n);
        begin["participants"] = json!(["p"]);
        begin
    };
    driver.call(batch("c", (1..=1001).flat_map(|n| [begin(n), op("commit", n)]).collect(), ORDERED));
    let response = driver.call(poll_decisions("p", None));
    assert_eq!(response.ids("decisions"), (1..=1000).collect::<Vec<_>>());
    assert_eq!(driver.call_read_only(poll_decisions("p", Some(&cursor(&response)))).ids("decisions"), [1001]);
}

#[test]
fn poll_returns_at_most_one_mebibyte_of_payloads_and_the_cursor_gets_the_rest() {
    // This is 64 KiB in base64, so 16 payloads reach the limit.
    let payload = format!("{}AA==", "A".repeat(4 * (65535 / 3)));
    let mut driver = with_open_txns(17);
    for n in 1..=17 {
        driver.submit(commit("c", n, &json!({"epoch": 1, "payload": payload})));
    }
    let response = driver.call(poll_decisions("p", None));
    assert_eq!(response.ids("decisions"), (1..=16).collect::<Vec<_>>());
    assert_eq!(driver.call_read_only(poll_decisions("p", Some(&cursor(&response)))).ids("decisions"), [17]);
}

#[test]
fn long_poll_waits_for_the_next_decision_of_its_own_participant() {
    let mut driver = with_open_txns(2);
    driver.call(begin("c", 9, &json!({"epoch": 1, "participants": ["q"]})));
    driver.call(commit("c", 1, &epoch(1)));
    let after = cursor(&driver.call_read_only(poll_decisions("p", None)));
    let long_poll = driver.submit(with_wait(poll_decisions("p", Some(&after)), 1000));
    let other_poll = driver.submit(with_wait(poll_decisions("r", None), 1000));
    driver.call(commit("c", 9, &epoch(1)));
    assert_eq!(driver.take_response(long_poll), None);
    driver.submit(commit("c", 2, &epoch(1)));
    assert_eq!(driver.take_response(long_poll), None, "the response waits until the decision is synced");
    driver.seal();
    driver.sync();
    let response = driver.take_response(long_poll).unwrap();
    assert_eq!((response.ids("decisions"), cursor(&response)), (vec![2], "1.3".to_owned()));
    assert_eq!(driver.take_response(other_poll), None);
    driver.advance_time(1000);
    // Run the periodic task that aborts timed-out transactions and ends timed-out long polls.
    driver.sweep(Sweep::Timeouts);
    assert_eq!(driver.take_response(other_poll).unwrap().body, json!({"decisions": [], "cursor": "1.0"}));
}

#[test]
fn long_poll_returns_at_once_if_a_decision_is_pending() {
    let mut driver = with_open_txns(1);
    driver.call(commit("c", 1, &epoch(1)));
    assert_eq!(driver.call_read_only(with_wait(poll_decisions("p", None), 1000)).ids("decisions"), [1]);
}

#[test]
fn transactions_stop_waiting_for_a_retired_participant() {
    let mut driver = with_open_txns(2);
    driver.call(begin("c", 3, &json!({"epoch": 1, "participants": ["p", "q"]})));
    driver.call(begin("c", 4, &json!({"epoch": 1, "participants": ["q"]})));
    driver.call(prepare("c", 1, &epoch(1)));
    driver.call(commit("c", 2, &epoch(1)));
    driver.call(abort("c", 3, &epoch(1)));
    assert_eq!(driver.call(retire("p")).body, json!({"name": "p", "retired": true, "reason": "gone"}));
    assert_eq!(driver.call_read_only(get("c", 1)).field("participants"), json!([]));
    assert_eq!(driver.call_read_only(get("c", 2)).summary(), "200 COMMITTED CLIENT preserved");
    assert_eq!(driver.call_read_only(get("c", 3)).field("participants"), json!([{"name": "q", "acked": false}]));
    assert_eq!(driver.call_read_only(get("c", 4)).field("participants"), json!([{"name": "q", "acked": false}]));
    assert_eq!(driver.call_read_only(poll_decisions("p", None)).field("decisions"), json!([]));
    driver.restart();
    assert_eq!(driver.call(commit("c", 1, &json!({}))).summary(), "200 COMMITTED CLIENT preserved");
    assert_eq!(driver.call(ack("c", 3, "q", Aborted)).summary(), "200 ABORTED CLIENT preserved");
}

#[test]
fn ack_of_a_retired_participant_is_deleted_with_its_transaction() {
    let mut driver = Driver::opened();
    driver.call(begin("c", 1, &json!({"epoch": 1, "participants": ["p", "q"]})));
    driver.call(commit("c", 1, &epoch(1)));
    driver.call(ack("c", 1, "p", Committed));
    driver.call(retire("p"));
    driver.restart();
    assert_eq!(driver.call(ack("c", 1, "q", Committed)).summary(), "200 COMMITTED CLIENT preserved");
    assert_eq!(driver.synced.len(), 4, "the client, the outcome, the participant and the audit record");
}

#[test]
fn retire_is_idempotent_and_lasts_until_reinstate() {
    let mut driver = Driver::opened();
    let is_audit = |effect: &&Effect| matches!(effect, Effect::Audit(..));
    assert_eq!(driver.effects(retire("p")).iter().filter(is_audit).count(), 1);
    assert_eq!(driver.effects(retire("p")).len(), 1, "a retry has no effect besides its reply");
    driver.restart();
    assert_eq!(
        driver.call_read_only(begin("c", 1, &json!({"epoch": 1, "participants": ["p"]}))).summary(),
        "409 PARTICIPANT_RETIRED"
    );
    // `reinstate` allows a retired participant again.
    assert_eq!(driver.call(reinstate("p")).body, json!({"name": "p", "retired": false, "reason": "back"}));
    assert_eq!(driver.effects(reinstate("p")).len(), 1, "a retry has no effect besides its reply");
    driver.restart();
    assert_eq!(driver.call(begin("c", 1, &json!({"epoch": 1, "participants": ["p"]}))).summary(), "201 OPEN");
    assert_eq!(
        driver.call_read_only(reinstate("never-seen")).body,
        json!({"name": "never-seen", "retired": false, "reason": null})
    );
}

#[test]
fn reinstated_participant_can_rejoin_a_transaction_that_dropped_it() {
    let mut driver = with_open_txns(1);
    driver.call(retire("p"));
    driver.call(reinstate("p"));
    assert_eq!(
        driver.call_read_only(get("c", 1)).field("participants"),
        json!([]),
        "reinstate alone does not add the participant back"
    );
    assert_eq!(driver.call(register("c", 1, "p", &epoch(1))).summary(), "201 OPEN");
    assert_eq!(
        driver.call_read_only(begin("c", 1, &json!({"epoch": 1, "participants": ["p"]}))).summary(),
        "200 OPEN replayed"
    );
    assert_eq!(driver.call(commit("c", 1, &epoch(1))).summary(), "202 COMMITTING CLIENT");
}

#[test]
fn commit_abort_and_get_with_wait_ms_wait_for_the_acks() {
    let mut driver = with_open_txns(2);
    let committing = driver.submit(with_wait(commit("c", 1, &epoch(1)), 500));
    let aborting = driver.submit(with_wait(abort("c", 2, &epoch(1)), 500));
    let getting = driver.submit(with_wait(get("c", 1), 500));
    let retrying = driver.submit(with_wait(commit("c", 1, &epoch(1)), 500));
    driver.seal();
    driver.sync();
    driver.submit(ack("c", 1, "p", Committed));
    assert_eq!(driver.take_response(committing), None, "the response waits until the last ack is synced");
    driver.seal();
    driver.sync();
    assert_eq!(driver.take_response(committing).unwrap().summary(), "200 COMMITTED CLIENT preserved");
    assert_eq!(driver.take_response(retrying).unwrap().summary(), "200 COMMITTED CLIENT replayed preserved");
    assert_eq!(driver.take_response(getting).unwrap().summary(), "200 COMMITTED CLIENT preserved");
    assert_eq!(driver.take_response(aborting), None);
    driver.call(ack("c", 2, "p", Aborted));
    assert_eq!(driver.take_response(aborting).unwrap().summary(), "200 ABORTED CLIENT preserved");
}

#[test]
fn long_poll_returns_the_current_state_at_its_timeout() {
    let mut driver = with_open_txns(3);
    let committing = driver.submit(with_wait(commit("c", 1, &epoch(1)), 500));
    let aborting = driver.submit(with_wait(abort("c", 2, &epoch(1)), 500));
    let getting_decided = driver.submit(with_wait(get("c", 1), 500));
    let getting_open = driver.submit(with_wait(get("c", 3), 500));
    assert_eq!(driver.machine.next_deadline().map(ratified_core::Uptime::as_millis), Some(500));
    driver.now_ms = 499;
    driver.sweep(Sweep::Timeouts);
    assert_eq!(driver.take_released(), []);
    driver.now_ms = 500;
    driver.sweep(Sweep::Timeouts);
    assert_eq!(driver.take_response(committing).unwrap().summary(), "202 COMMITTING CLIENT");
    assert_eq!(driver.take_response(aborting).unwrap().summary(), "202 ABORTING CLIENT");
    assert_eq!(driver.take_response(getting_decided).unwrap().summary(), "200 COMMITTING CLIENT");
    assert_eq!(driver.take_response(getting_open).unwrap().summary(), "200 OPEN");
}

#[test]
fn wait_ms_is_capped_at_30_seconds() {
    let mut driver = with_open_txns(1);
    driver.call(prepare("c", 1, &epoch(1)));
    let ticket = driver.submit(with_wait(get("c", 1), u64::MAX));
    driver.now_ms = 29_999;
    driver.sweep(Sweep::Timeouts);
    assert_eq!(driver.take_response(ticket), None);
    driver.now_ms = 30_000;
    driver.sweep(Sweep::Timeouts);
    assert_eq!(driver.take_response(ticket).unwrap().summary(), "200 PREPARED");
}

#[test]
fn rejections_and_finished_transactions_return_without_waiting() {
    let mut driver = with_open_txns(1);
    assert_eq!(driver.call_read_only(with_wait(commit("c", 1, &epoch(7)), 500)).summary(), "409 EPOCH_UNKNOWN: OPEN");
    assert_eq!(driver.call_read_only(with_wait(get("c", 7), 500)).summary(), "404 TXN_NOT_FOUND");
    driver.call(abort("c", 1, &epoch(1)));
    assert_eq!(
        driver.call_read_only(with_wait(commit("c", 1, &epoch(1)), 500)).summary(),
        "409 OUTCOME_ABORTED: ABORTING CLIENT"
    );
    driver.call(ack("c", 1, "p", Aborted));
    assert_eq!(driver.call_read_only(with_wait(get("c", 1), 500)).summary(), "200 ABORTED CLIENT preserved");
}

#[test]
fn waiting_get_wakes_when_the_transaction_times_out() {
    let mut driver = Driver::opened();
    driver.call(begin("c", 1, &json!({"epoch": 1, "timeoutMs": 100})));
    let ticket = driver.submit(with_wait(get("c", 1), 500));
    driver.now_ms = 100;
    driver.sweep(Sweep::Timeouts);
    assert_eq!(driver.take_response(ticket).unwrap().summary(), "200 ABORTED TIMEOUT preserved");
}

#[test]
fn long_poll_beyond_max_waiting_returns_the_current_state_at_once() {
    let mut driver = Driver::opened_with(Limits { max_waiting: 1, ..Limits::default() });
    driver.call(begin("c", 1, &epoch(1)));
    let long_poll = driver.submit(with_wait(get("c", 1), 500));
    assert_eq!(driver.call(with_wait(get("c", 1), 500)).summary(), "200 OPEN");
    assert_eq!(driver.call(with_wait(poll_decisions("p", None), 500)).field("decisions"), json!([]));
    driver.call(abort("c", 1, &epoch(1)));
    assert_eq!(driver.take_response(long_poll).unwrap().summary(), "200 ABORTED CLIENT preserved");
    let long_poll = driver.submit(with_wait(poll_decisions("p", None), 500));
    assert_eq!(driver.take_response(long_poll), None, "the first long poll has ended, so this one may wait");
}

#[test]
fn crash_drops_waiting_requests_without_a_response() {
    let mut driver = with_open_txns(1);
    let ticket = driver.submit(with_wait(commit("c", 1, &epoch(1)), 500));
    driver.seal();
    driver.sync();
    driver.crash(0);
    driver.call(ack("c", 1, "p", Committed));
    assert_eq!(driver.take_response(ticket), None);
    assert_eq!(driver.machine.gauges(driver.now().uptime).waiting, 0);
}

#[test]
fn abort_by_a_new_owner_wakes_waiting_requests() {
    let mut driver = with_open_txns(1);
    let getting = driver.submit(with_wait(get("c", 1), 500));
    let polling = driver.submit(with_wait(poll_decisions("p", None), 500));
    // A second process (number 2, named `owner-2`) takes the client over. It gets epoch 2, which fences epoch 1.
    driver.call(open("c", 2));
    assert_eq!(driver.take_response(polling).unwrap().ids("decisions"), [1]);
    assert_eq!(driver.take_response(getting), None, "the transaction still awaits an ack");
    // This is the periodic cleanup of surplus outcomes. It has nothing to remove here.
    driver.step(Input::Sweep(Sweep::Gc));
    driver.call(retire("p"));
    assert_eq!(driver.take_response(getting).unwrap().summary(), "200 ABORTED FENCED preserved");
    assert_eq!(driver.call_read_only(poll_decisions("p", None)).field("decisions"), Value::Array(Vec::new()));
}
