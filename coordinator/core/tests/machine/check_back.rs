//! Check-back (PIP-31): who is asked for an outcome, when, and what an answer comes to.

use ratified_core::{CheckBackEvent, Effect, Page, Request, StuckFilter, Sweep, Uptime};
use ratified_protocol::{NameSet, Verdict};
use serde_json::{Value, json};

use crate::support::{
    Driver, WireResponse, abort, accept, batch, begin, check, checks, client, commit, epoch, get, id, id_text, open,
    participant, prepare, text, with_wait,
};

const NONE: [u64; 0] = [];

/// `prepare` whose group `g` is asked 100 ms later, and every 1000 ms.
fn asking() -> Value {
    json!({"epoch": 1, "payload": "eA==", "checkBack": {"group": "g", "afterMs": 100, "everyMs": 1000}})
}

/// Client `c` with ids 1..=n, each prepared 10 ms after the one before and asked for.
fn asked(n: u64) -> Driver {
    let mut d = Driver::opened();
    for n in 1..=n {
        d.call(begin("c", n, &json!({"epoch": 1, "labels": {"order": n.to_string()}})));
        d.call(prepare("c", n, &asking()));
        d.advance_time(10);
    }
    d
}

fn due(d: &mut Driver) -> Vec<u64> {
    d.call_read_only(checks("g", None)).ids("checks")
}

#[test]
fn a_check_is_due_after_its_time_and_again_after_each_period_it_was_told() {
    let mut d = asked(3);
    d.now_ms = 99;
    assert_eq!(due(&mut d), NONE);
    d.now_ms = 110;
    assert_eq!(due(&mut d), [1, 2], "the longest due first");
    d.now_ms = 120;
    let told = d.call_read_only(checks("g", None));
    assert_eq!(
        told.body,
        json!({"checks": [{
            "clientName": "c", "txnId": id_text(3), "number": 1, "labels": {"order": "3"}, "checkpointId": null,
            "preparedForMs": 100,
        }]})
    );
    d.now_ms = 1109;
    assert_eq!(due(&mut d), NONE);
    d.now_ms = 1120;
    assert_eq!(due(&mut d), [1, 2, 3]);
    assert_eq!(d.call_read_only(checks("other", None)).ids("checks"), NONE);
}

#[test]
fn a_page_has_as_many_as_are_asked_for_and_the_next_one_the_rest() {
    let mut d = asked(3);
    d.advance_time(100);
    assert_eq!(d.call_read_only(checks("g", Some(0))).ids("checks"), [1]);
    assert_eq!(d.call_read_only(checks("g", Some(1))).ids("checks"), [2]);
    assert_eq!(d.call_read_only(checks("g", Some(u64::MAX))).ids("checks"), [3]);
    let mut d = Driver::opened();
    let both = |n| {
        let mut prepare = asking();
        (prepare["op"], prepare["txnId"]) = (json!("prepare"), json!(id_text(n)));
        [json!({"op": "begin", "txnId": id_text(n), "epoch": 1}), prepare]
    };
    d.call(batch("c", (1..=1001).flat_map(both).collect(), true));
    d.advance_time(100);
    assert_eq!(d.call_read_only(checks("g", None)).ids("checks").len(), 100);
    d.advance_time(1000);
    assert_eq!(d.call_read_only(checks("g", Some(1001))).ids("checks").len(), 1000);
}

#[test]
fn what_was_decided_or_is_over_is_not_asked_for() {
    let mut d = asked(3);
    let mut timed = asking();
    timed["preparedTimeoutMs"] = json!(100);
    d.call(begin("c", 4, &epoch(1)));
    d.call(prepare("c", 4, &timed));
    d.call(commit("c", 1, &json!({})));
    d.call(abort("c", 2, &epoch(1)));
    d.advance_time(100);
    let told = d.call(checks("g", None));
    assert_eq!(told.ids("checks"), [3]);
    assert_eq!(d.call_read_only(get("c", 4)).summary(), "200 ABORTED PREPARED_TIMEOUT preserved");
    assert_eq!(d.machine.gauges(Uptime::from_millis(d.now_ms)).checks, 1);
}

#[test]
fn a_poll_waits_for_the_next_check_and_an_overdue_one_that_nobody_polls_wakes_nobody() {
    let mut d = asked(1);
    assert_eq!(d.machine.next_deadline(), None);
    d.now_ms = 5000;
    assert_eq!(d.machine.next_deadline(), None, "it is overdue, and nobody asks");
    assert_eq!(due(&mut d), [1]);
    let parked = d.submit(with_wait(checks("g", None), 3000));
    assert_eq!(d.machine.next_deadline(), Some(Uptime::from_millis(6000)), "when the next check is due");
    d.now_ms = 6000;
    d.sweep(Sweep::Timeouts);
    assert_eq!(d.take_response(parked).unwrap().ids("checks"), [1]);
    let parked = d.submit(with_wait(checks("g", None), 300));
    assert_eq!(d.machine.next_deadline(), Some(Uptime::from_millis(6300)), "when it has waited long enough");
    d.now_ms = 6300;
    d.sweep(Sweep::Timeouts);
    assert_eq!(d.take_response(parked).unwrap().body, json!({"checks": []}));
}

#[test]
fn of_two_that_wait_one_is_told_and_a_check_that_is_due_earlier_is_not_missed() {
    let mut d = Driver::opened();
    let first = d.submit(with_wait(checks("g", None), 30_000));
    let second = d.submit(with_wait(checks("g", None), 30_000));
    d.call(begin("c", 1, &epoch(1)));
    d.call(prepare("c", 1, &asking()));
    assert_eq!(d.machine.next_deadline(), Some(Uptime::from_millis(100)));
    d.call(begin("c", 2, &json!({"epoch": 1, "timeoutMs": 600_000})));
    d.call(prepare("c", 2, &json!({"epoch": 1, "checkBack": {"group": "g", "afterMs": 40}})));
    d.now_ms = 40;
    d.sweep(Sweep::Timeouts);
    assert_eq!(d.take_response(first).unwrap().ids("checks"), [2]);
    assert_eq!(d.take_response(second), None);
    d.now_ms = 100;
    d.sweep(Sweep::Timeouts);
    assert_eq!(d.take_response(second).unwrap().ids("checks"), [1]);
}

#[test]
fn an_answer_decides_without_an_epoch_and_late_ones_are_told_the_outcome() {
    let mut d = asked(2);
    d.call(open("c", 2));
    assert_eq!(d.call(check("c", 1, "COMMIT", None)).summary(), "200 COMMITTED CHECK_BACK preserved");
    assert_eq!(d.call(check("c", 2, "ABORT", Some(9))).summary(), "200 ABORTED CHECK_BACK preserved");
    for (n, answer, expected) in [
        (1, "COMMIT", "200 COMMITTED CHECK_BACK replayed preserved"),
        (1, "ABORT", "409 OUTCOME_COMMITTED: COMMITTED CHECK_BACK preserved"),
        (1, "UNKNOWN", "200 COMMITTED CHECK_BACK preserved"),
        (2, "COMMIT", "409 OUTCOME_ABORTED: ABORTED CHECK_BACK preserved"),
        (2, "UNKNOWN", "200 ABORTED CHECK_BACK preserved"),
        (3, "COMMIT", "404 TXN_NOT_FOUND"),
        (3, "UNKNOWN", "404 TXN_NOT_FOUND"),
    ] {
        assert_eq!(d.call_read_only(check("c", n, answer, Some(1))).summary(), expected, "{n} {answer}");
    }
}

#[test]
fn an_answer_is_told_no_payload_and_waits_for_the_participants_like_any_decision() {
    let mut d = Driver::opened();
    d.call(begin("c", 1, &json!({"epoch": 1, "participants": ["g"]})));
    d.call(prepare("c", 1, &asking()));
    let told = d.call(check("c", 1, "UNKNOWN", Some(1)));
    assert_eq!((told.field("payload"), told.field("payloadOmitted")), (Value::Null, json!(true)));
    let refused = d.call_read_only(check("c", 1, "UNKNOWN", Some(9)));
    assert_eq!((refused.body["txn"].get("payload"), &refused.body["txn"]["payloadOmitted"]), (None, &json!(true)));
    let told = d.call(check("c", 1, "COMMIT", None));
    assert_eq!((told.summary().as_str(), told.field("payload")), ("202 COMMITTING CHECK_BACK", Value::Null));
    assert_eq!(d.call_read_only(get("c", 1)).field("payload"), "eA==");
}

#[test]
fn an_unknown_answer_counts_once_and_as_many_as_are_allowed_end_it() {
    let mut d = Driver::opened();
    let mut asking = asking();
    asking["checkBack"]["maxChecks"] = json!(3);
    d.call(begin("c", 1, &epoch(1)));
    let told = d.call(prepare("c", 1, &asking));
    let state = json!({"group": "g", "afterMs": 100, "everyMs": 1000, "maxChecks": 3, "unknownAnswers": 0});
    assert_eq!(told.field("checkBack"), state);
    let unknown = |d: &mut Driver, number| {
        let told = d.call(check("c", 1, "UNKNOWN", Some(number)));
        (told.summary(), told.body["checkBack"]["unknownAnswers"].as_u64())
    };
    assert_eq!(unknown(&mut d, 1), ("200 PREPARED".to_owned(), Some(1)));
    assert_eq!(unknown(&mut d, 1), ("200 PREPARED replayed".to_owned(), Some(1)));
    assert_eq!(unknown(&mut d, 3).0, "409 INVALID_TXN_STATE: PREPARED", "the second was never answered");
    assert_eq!(unknown(&mut d, 2), ("200 PREPARED".to_owned(), Some(2)));
    d.restart();
    d.advance_time(100);
    assert_eq!(d.call_read_only(checks("g", None)).body["checks"][0]["number"], 3);
    assert_eq!(unknown(&mut d, 2), ("200 PREPARED replayed".to_owned(), Some(2)), "counted before the restart");
    assert_eq!(unknown(&mut d, 3), ("200 ABORTED CHECKS_EXHAUSTED preserved".to_owned(), None));
    assert_eq!(unknown(&mut d, 3), ("200 ABORTED CHECKS_EXHAUSTED preserved".to_owned(), None));
    assert_eq!(
        d.call_read_only(commit("c", 1, &json!({}))).summary(),
        "409 OUTCOME_ABORTED: ABORTED CHECKS_EXHAUSTED preserved"
    );
    let stats = d.machine.stats();
    assert_eq!((stats.checks_told, stats.checks_unknown, stats.decided[1][6]), (1, 1, 1), "since the restart");
}

#[test]
fn what_is_open_or_asked_of_others_is_refused() {
    let mut d = asked(1);
    d.call(begin("c", 2, &epoch(1)));
    d.call(begin("c", 3, &epoch(1)));
    d.call(prepare("c", 3, &epoch(1)));
    d.call(begin("c", 4, &epoch(1)));
    d.call(prepare("c", 4, &json!({"epoch": 1, "checkBack": {"group": "h"}})));
    for answer in ["COMMIT", "ABORT", "UNKNOWN"] {
        for (n, expected) in [
            (2, "409 TXN_NOT_PREPARED: OPEN"),
            (3, "409 INVALID_TXN_STATE: PREPARED"),
            (4, "409 INVALID_TXN_STATE: PREPARED"),
        ] {
            assert_eq!(d.call_read_only(check("c", n, answer, Some(1))).summary(), expected, "{answer}");
        }
    }
    assert_eq!(d.call_read_only(check("nobody", 1, "COMMIT", None)).summary(), "404 CLIENT_NOT_FOUND");
}

#[test]
fn a_repeat_of_prepare_asks_the_same_group_in_the_same_way() {
    let mut d = asked(1);
    d.call(check("c", 1, "UNKNOWN", Some(1)));
    assert_eq!(d.call_read_only(prepare("c", 1, &asking())).summary(), "200 PREPARED replayed");
    for (member, value) in
        [("group", json!("h")), ("afterMs", json!(1)), ("everyMs", json!(1)), ("maxChecks", json!(1))]
    {
        let mut other = asking();
        other["checkBack"][member] = value;
        assert_eq!(d.call_read_only(prepare("c", 1, &other)).summary(), "422 TXN_ID_REUSED: PREPARED", "{member}");
    }
    assert_eq!(
        d.call_read_only(prepare("c", 1, &json!({"epoch": 1, "payload": "eA=="}))).summary(),
        "422 TXN_ID_REUSED: PREPARED"
    );
}

#[test]
fn after_a_load_a_check_is_due_a_whole_time_later() {
    let mut d = asked(1);
    d.now_ms = 5000;
    assert_eq!(due(&mut d), [1]);
    d.call(begin("c", 2, &epoch(1)));
    d.restart();
    let loaded = d.now_ms;
    d.now_ms = loaded + 99;
    assert_eq!(due(&mut d), NONE);
    d.now_ms = loaded + 100;
    assert_eq!(due(&mut d), [1]);
}

#[test]
fn of_a_restored_client_nobody_is_asked_until_it_is_accepted() {
    let mut d = asked(1);
    d.restore();
    d.advance_time(100);
    assert_eq!(due(&mut d), NONE);
    assert_eq!(d.call_read_only(check("c", 1, "COMMIT", None)).summary(), "409 STORE_RESTORED: PREPARED");
    d.call(accept("c"));
    d.advance_time(1000);
    assert_eq!(due(&mut d), [1]);
    assert_eq!(d.call(check("c", 1, "COMMIT", None)).summary(), "200 COMMITTED CHECK_BACK preserved");
}

#[test]
fn an_answer_that_counts_is_a_line_in_the_log_and_a_repeat_is_none() {
    let mut d = asked(1);
    let mut lines = |request: Request| {
        let effects = d.effects(request);
        effects.into_iter().filter(|effect| matches!(effect, Effect::Checked(_))).collect::<Vec<_>>()
    };
    let line = |answer, number| {
        let (client, txn_id, group, by) = (client("c"), id(1), participant("g"), Some(text("host:7")));
        Effect::Checked(Box::new(CheckBackEvent { client, txn_id, group, answer, number, by }))
    };
    assert_eq!(lines(check("c", 1, "UNKNOWN", Some(1))), [line(Verdict::Unknown, 1)]);
    assert_eq!(lines(check("c", 1, "UNKNOWN", Some(1))), []);
    assert_eq!(lines(check("c", 1, "ABORT", None)), [line(Verdict::Abort, 2)]);
    assert_eq!(lines(check("c", 1, "ABORT", None)), []);
}

#[test]
fn an_operator_sees_who_is_asked_and_what_a_decision_against_it_does() {
    let mut d = asked(1);
    let filter = StuckFilter::default();
    let told: WireResponse =
        d.call_read_only(Request::Stuck { filter, visible: NameSet::all(), page: Page::default() });
    let item = &told.body["items"][0];
    assert_eq!((&item["waitsFor"]["kind"], &item["txn"]["checkBack"]["group"]), (&json!("CHECK"), &json!("g")));
    assert_eq!(
        item["choices"],
        json!([
            {"choice": "START_JOB", "means": "start any instance of g: it checks the local transaction and reports the outcome"},
            {"choice": "COMMIT", "means": "its data becomes visible once the commit is applied by the job, which must be running"},
            {"choice": "ABORT", "means": "the message is discarded even if the local transaction of g committed; check that transaction first"},
        ])
    );
}
