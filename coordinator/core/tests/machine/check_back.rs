//! Tests check-backs (Pulsar's PIP-31). A `prepare` can name a group of producers. If the transaction stays PREPARED,
//! the group receives a *check* when it polls, and responds with COMMIT, ABORT or UNKNOWN.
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

use ratified_core::{CheckBackEvent, Effect, Page, Request, StuckFilter, Sweep, Uptime};
use ratified_protocol::{NameSet, Verdict};
use serde_json::{Value, json};

use crate::support::{
    Driver, WireResponse, abort, accept, batch, begin, client, commit, epoch, get, id, id_text, open, participant,
    poll_checks, prepare, respond_to_check, text, with_wait,
};

/// Makes a `batch` request stop at its first failed operation.
const ORDERED: bool = true;

const NO_IDS: [u64; 0] = [];

/// Returns a `prepare` body with a check-back to group `g`. The first check is due after 100 ms, and each further one
/// 1000 ms after the previous one was delivered.
fn prepare_body() -> Value {
    json!({"epoch": 1, "payload": "eA==", "checkBack": {"group": "g", "afterMs": 100, "everyMs": 1000}})
}

/// Prepares transactions 1 to `count` of client `c` with [`prepare_body`], at times 0, 10, 20 and so on.
fn with_prepared_txns(count: u64) -> Driver {
    let mut driver = Driver::opened();
    for n in 1..=count {
        driver.call(begin("c", n, &json!({"epoch": 1, "labels": {"order": n.to_string()}})));
        driver.call(prepare("c", n, &prepare_body()));
        driver.advance_time(10);
    }
    driver
}

/// Polls as group `g`, and returns the transactions whose check was due. The poll delivers those checks. Its `None`
/// leaves the maximum number of checks at the default.
fn poll_due_ids(driver: &mut Driver) -> Vec<u64> {
    driver.call_read_only(poll_checks("g", None)).ids("checks")
}

#[test]
fn check_is_due_after_its_delay_and_again_one_period_after_each_delivery() {
    let mut driver = with_prepared_txns(3);
    // The three checks are first due at 100, 110 and 120 ms.
    driver.now_ms = 99;
    assert_eq!(poll_due_ids(&mut driver), NO_IDS);
    driver.now_ms = 110;
    assert_eq!(poll_due_ids(&mut driver), [1, 2], "the most overdue check comes first");
    driver.now_ms = 120;
    let response = driver.call_read_only(poll_checks("g", None));
    assert_eq!(
        response.body,
        json!({"checks": [{
            "clientName": "c", "txnId": id_text(3), "number": 1, "labels": {"order": "3"}, "checkpointId": null,
            "preparedForMs": 100,
        }]})
    );
    // The checks were delivered at 110 and 120 ms, so they are due again at 1110 and 1120 ms.
    driver.now_ms = 1109;
    assert_eq!(poll_due_ids(&mut driver), NO_IDS);
    driver.now_ms = 1120;
    assert_eq!(poll_due_ids(&mut driver), [1, 2, 3]);
    assert_eq!(driver.call_read_only(poll_checks("other", None)).ids("checks"), NO_IDS);
}

/// The number defaults to 100, and is clamped to 1..=1000.
#[test]
fn poll_returns_at_most_the_requested_number_of_checks() {
    let mut driver = with_prepared_txns(3);
    driver.advance_time(100);
    assert_eq!(driver.call_read_only(poll_checks("g", Some(0))).ids("checks"), [1]);
    assert_eq!(driver.call_read_only(poll_checks("g", Some(1))).ids("checks"), [2]);
    assert_eq!(driver.call_read_only(poll_checks("g", Some(u64::MAX))).ids("checks"), [3]);
    let mut driver = Driver::opened();
    let begin_and_prepare = |n| {
        let mut prepare = prepare_body();
        prepare["op"] = json!("prepare");
        prepare["txnId"] = json!(id_text(n));
        [json!({"op": "begin", "txnId": id_text(n), "epoch": 1}), prepare]
    };
    driver.call(batch("c", (1..=1001).flat_map(begin_and_prepare).collect(), ORDERED));
    driver.advance_time(100);
    assert_eq!(driver.call_read_only(poll_checks("g", None)).ids("checks").len(), 100);
    driver.advance_time(1000);
    assert_eq!(driver.call_read_only(poll_checks("g", Some(1001))).ids("checks").len(), 1000);
}

#[test]
fn decided_or_timed_out_transaction_is_not_checked() {
    let mut driver = with_prepared_txns(3);
    let mut body_with_timeout = prepare_body();
    body_with_timeout["preparedTimeoutMs"] = json!(100);
    driver.call(begin("c", 4, &epoch(1)));
    driver.call(prepare("c", 4, &body_with_timeout));
    driver.call(commit("c", 1, &json!({})));
    driver.call(abort("c", 2, &epoch(1)));
    driver.advance_time(100);
    let response = driver.call(poll_checks("g", None));
    assert_eq!(response.ids("checks"), [3]);
    assert_eq!(driver.call_read_only(get("c", 4)).summary(), "200 ABORTED PREPARED_TIMEOUT preserved");
    assert_eq!(driver.machine.gauges(Uptime::from_millis(driver.now_ms)).checks, 1);
}

#[test]
fn due_check_sets_a_timer_only_while_a_long_poll_waits() {
    let mut driver = with_prepared_txns(1);
    assert_eq!(driver.machine.next_deadline(), None);
    driver.now_ms = 5000;
    assert_eq!(driver.machine.next_deadline(), None, "an overdue check sets no timer without a poll");
    assert_eq!(poll_due_ids(&mut driver), [1]);
    let poll = driver.submit(with_wait(poll_checks("g", None), 3000));
    assert_eq!(
        driver.machine.next_deadline(),
        Some(Uptime::from_millis(6000)),
        "the poll wakes when the next check is due"
    );
    driver.now_ms = 6000;
    // Run the periodic task that aborts timed-out transactions and ends timed-out long polls.
    driver.sweep(Sweep::Timeouts);
    assert_eq!(driver.take_response(poll).unwrap().ids("checks"), [1]);
    let poll = driver.submit(with_wait(poll_checks("g", None), 300));
    assert_eq!(driver.machine.next_deadline(), Some(Uptime::from_millis(6300)), "the poll wakes at its own timeout");
    driver.now_ms = 6300;
    driver.sweep(Sweep::Timeouts);
    assert_eq!(driver.take_response(poll).unwrap().body, json!({"checks": []}));
}

#[test]
fn each_check_goes_to_one_waiting_poll_and_an_earlier_check_wakes_it_sooner() {
    let mut driver = Driver::opened();
    let first = driver.submit(with_wait(poll_checks("g", None), 30_000));
    let second = driver.submit(with_wait(poll_checks("g", None), 30_000));
    driver.call(begin("c", 1, &epoch(1)));
    driver.call(prepare("c", 1, &prepare_body()));
    assert_eq!(driver.machine.next_deadline(), Some(Uptime::from_millis(100)));
    driver.call(begin("c", 2, &json!({"epoch": 1, "timeoutMs": 600_000})));
    driver.call(prepare("c", 2, &json!({"epoch": 1, "checkBack": {"group": "g", "afterMs": 40}})));
    driver.now_ms = 40;
    driver.sweep(Sweep::Timeouts);
    assert_eq!(driver.take_response(first).unwrap().ids("checks"), [2]);
    assert_eq!(driver.take_response(second), None);
    driver.now_ms = 100;
    driver.sweep(Sweep::Timeouts);
    assert_eq!(driver.take_response(second).unwrap().ids("checks"), [1]);
}

#[test]
fn check_response_decides_without_an_epoch_and_late_responses_get_the_outcome() {
    let mut driver = with_prepared_txns(2);
    // A second process (number 2, named `owner-2`) takes the client over. It gets epoch 2, which fences epoch 1.
    driver.call(open("c", 2));
    // Group `g` responds. The last argument is the number of the check that it responds to, which a COMMIT or ABORT may
    // omit.
    assert_eq!(driver.call(respond_to_check("c", 1, "COMMIT", None)).summary(), "200 COMMITTED CHECK_BACK preserved");
    assert_eq!(driver.call(respond_to_check("c", 2, "ABORT", Some(9))).summary(), "200 ABORTED CHECK_BACK preserved");
    for (n, verdict, expected) in [
        (1, "COMMIT", "200 COMMITTED CHECK_BACK replayed preserved"),
        (1, "ABORT", "409 OUTCOME_COMMITTED: COMMITTED CHECK_BACK preserved"),
        (1, "UNKNOWN", "200 COMMITTED CHECK_BACK preserved"),
        (2, "COMMIT", "409 OUTCOME_ABORTED: ABORTED CHECK_BACK preserved"),
        (2, "UNKNOWN", "200 ABORTED CHECK_BACK preserved"),
        (3, "COMMIT", "404 TXN_NOT_FOUND"),
        (3, "UNKNOWN", "404 TXN_NOT_FOUND"),
    ] {
        assert_eq!(
            driver.call_read_only(respond_to_check("c", n, verdict, Some(1))).summary(),
            expected,
            "{n} {verdict}"
        );
    }
}

#[test]
fn check_response_never_gets_the_payload_and_its_decision_awaits_acks() {
    let mut driver = Driver::opened();
    driver.call(begin("c", 1, &json!({"epoch": 1, "participants": ["g"]})));
    driver.call(prepare("c", 1, &prepare_body()));
    let response = driver.call(respond_to_check("c", 1, "UNKNOWN", Some(1)));
    assert_eq!((response.field("payload"), response.field("payloadOmitted")), (Value::Null, json!(true)));
    let rejection = driver.call_read_only(respond_to_check("c", 1, "UNKNOWN", Some(9)));
    assert_eq!((rejection.body["txn"].get("payload"), &rejection.body["txn"]["payloadOmitted"]), (None, &json!(true)));
    let response = driver.call(respond_to_check("c", 1, "COMMIT", None));
    assert_eq!((response.summary().as_str(), response.field("payload")), ("202 COMMITTING CHECK_BACK", Value::Null));
    assert_eq!(driver.call_read_only(get("c", 1)).field("payload"), "eA==");
}

#[test]
fn unknown_counts_once_per_check_and_aborts_at_max_checks() {
    let mut driver = Driver::opened();
    let mut body = prepare_body();
    body["checkBack"]["maxChecks"] = json!(3);
    driver.call(begin("c", 1, &epoch(1)));
    let response = driver.call(prepare("c", 1, &body));
    let expected = json!({"group": "g", "afterMs": 100, "everyMs": 1000, "maxChecks": 3, "unknownAnswers": 0});
    assert_eq!(response.field("checkBack"), expected);
    // Returns the summary of the result, and the number of UNKNOWN responses counted so far.
    let respond_unknown = |driver: &mut Driver, number| {
        let response = driver.call(respond_to_check("c", 1, "UNKNOWN", Some(number)));
        (response.summary(), response.body["checkBack"]["unknownAnswers"].as_u64())
    };
    assert_eq!(respond_unknown(&mut driver, 1), ("200 PREPARED".to_owned(), Some(1)));
    assert_eq!(respond_unknown(&mut driver, 1), ("200 PREPARED replayed".to_owned(), Some(1)));
    assert_eq!(respond_unknown(&mut driver, 3).0, "409 INVALID_TXN_STATE: PREPARED", "check 2 has had no response yet");
    assert_eq!(respond_unknown(&mut driver, 2), ("200 PREPARED".to_owned(), Some(2)));
    driver.restart();
    driver.advance_time(100);
    assert_eq!(driver.call_read_only(poll_checks("g", None)).body["checks"][0]["number"], 3);
    assert_eq!(
        respond_unknown(&mut driver, 2),
        ("200 PREPARED replayed".to_owned(), Some(2)),
        "check 2 was counted before the restart"
    );
    assert_eq!(respond_unknown(&mut driver, 3), ("200 ABORTED CHECKS_EXHAUSTED preserved".to_owned(), None));
    assert_eq!(respond_unknown(&mut driver, 3), ("200 ABORTED CHECKS_EXHAUSTED preserved".to_owned(), None));
    assert_eq!(
        driver.call_read_only(commit("c", 1, &json!({}))).summary(),
        "409 OUTCOME_ABORTED: ABORTED CHECKS_EXHAUSTED preserved"
    );
    let stats = driver.machine.stats();
    // `decided[1][6]` counts the aborts with reason CHECKS_EXHAUSTED.
    assert_eq!(
        (stats.checks_delivered, stats.checks_unknown, stats.decided[1][6]),
        (1, 1, 1),
        "the counters start at the restart"
    );
}

#[test]
fn check_response_is_rejected_unless_the_transaction_was_prepared_for_that_group() {
    let mut driver = with_prepared_txns(1);
    driver.call(begin("c", 2, &epoch(1)));
    driver.call(begin("c", 3, &epoch(1)));
    driver.call(prepare("c", 3, &epoch(1)));
    driver.call(begin("c", 4, &epoch(1)));
    driver.call(prepare("c", 4, &json!({"epoch": 1, "checkBack": {"group": "h"}})));
    for verdict in ["COMMIT", "ABORT", "UNKNOWN"] {
        for (n, expected) in [
            (2, "409 TXN_NOT_PREPARED: OPEN"),
            (3, "409 INVALID_TXN_STATE: PREPARED"),
            (4, "409 INVALID_TXN_STATE: PREPARED"),
        ] {
            assert_eq!(
                driver.call_read_only(respond_to_check("c", n, verdict, Some(1))).summary(),
                expected,
                "{verdict}"
            );
        }
    }
    assert_eq!(driver.call_read_only(respond_to_check("nobody", 1, "COMMIT", None)).summary(), "404 CLIENT_NOT_FOUND");
}

#[test]
fn retried_prepare_must_have_the_same_check_back_settings() {
    let mut driver = with_prepared_txns(1);
    driver.call(respond_to_check("c", 1, "UNKNOWN", Some(1)));
    assert_eq!(driver.call_read_only(prepare("c", 1, &prepare_body())).summary(), "200 PREPARED replayed");
    for (field, value) in [("group", json!("h")), ("afterMs", json!(1)), ("everyMs", json!(1)), ("maxChecks", json!(1))]
    {
        let mut different_body = prepare_body();
        different_body["checkBack"][field] = value;
        assert_eq!(
            driver.call_read_only(prepare("c", 1, &different_body)).summary(),
            "422 TXN_ID_REUSED: PREPARED",
            "{field}"
        );
    }
    assert_eq!(
        driver.call_read_only(prepare("c", 1, &json!({"epoch": 1, "payload": "eA=="}))).summary(),
        "422 TXN_ID_REUSED: PREPARED"
    );
}

#[test]
fn restart_delays_the_next_check_by_the_full_initial_delay() {
    let mut driver = with_prepared_txns(1);
    driver.now_ms = 5000;
    assert_eq!(poll_due_ids(&mut driver), [1]);
    driver.call(begin("c", 2, &epoch(1)));
    driver.restart();
    let restart_ms = driver.now_ms;
    driver.now_ms = restart_ms + 99;
    assert_eq!(poll_due_ids(&mut driver), NO_IDS);
    driver.now_ms = restart_ms + 100;
    assert_eq!(poll_due_ids(&mut driver), [1]);
}

#[test]
fn restored_client_is_not_checked_until_an_operator_accepts_it() {
    let mut driver = with_prepared_txns(1);
    // Replace the store with a restored backup. Each client is then read-only until an operator accepts it.
    driver.restore();
    driver.advance_time(100);
    assert_eq!(poll_due_ids(&mut driver), NO_IDS);
    assert_eq!(
        driver.call_read_only(respond_to_check("c", 1, "COMMIT", None)).summary(),
        "409 STORE_RESTORED: PREPARED"
    );
    driver.call(accept("c"));
    driver.advance_time(1000);
    assert_eq!(poll_due_ids(&mut driver), [1]);
    assert_eq!(driver.call(respond_to_check("c", 1, "COMMIT", None)).summary(), "200 COMMITTED CHECK_BACK preserved");
}

#[test]
fn check_response_is_logged_once() {
    let mut driver = with_prepared_txns(1);
    let mut logged_events = |request: Request| {
        let effects = driver.effects(request);
        effects.into_iter().filter(|effect| matches!(effect, Effect::CheckBack(_))).collect::<Vec<_>>()
    };
    let event = |verdict, number| {
        Effect::CheckBack(Box::new(CheckBackEvent {
            client: client("c"),
            txn_id: id(1),
            group: participant("g"),
            verdict,
            number,
            by: Some(text("host:7")),
        }))
    };
    assert_eq!(logged_events(respond_to_check("c", 1, "UNKNOWN", Some(1))), [event(Verdict::Unknown, 1)]);
    assert_eq!(logged_events(respond_to_check("c", 1, "UNKNOWN", Some(1))), []);
    assert_eq!(logged_events(respond_to_check("c", 1, "ABORT", None)), [event(Verdict::Abort, 2)]);
    assert_eq!(logged_events(respond_to_check("c", 1, "ABORT", None)), []);
}

#[test]
fn stuck_listing_shows_the_group_and_the_consequence_of_each_choice() {
    let mut driver = with_prepared_txns(1);
    // The list of stuck transactions shows an operator what each one waits for, and how to finish it.
    let filter = StuckFilter::default();
    let response: WireResponse =
        driver.call_read_only(Request::Stuck { filter, visible: NameSet::all(), page: Page::default() });
    let item = &response.body["items"][0];
    assert_eq!((&item["waitsFor"]["kind"], &item["txn"]["checkBack"]["group"]), (&json!("CHECK"), &json!("g")));
    assert_eq!(
        item["choices"],
        json!([
            {"choice": "START_JOB",
             "means": "start any instance of g: it checks the local transaction and reports the outcome"},
            {"choice": "COMMIT",
             "means": "its data becomes visible once the commit is applied by the job, which must be running"},
            {"choice": "ABORT",
             "means": "the message is discarded even if the local transaction of g committed; check that transaction \
                       first"},
        ])
    );
}
