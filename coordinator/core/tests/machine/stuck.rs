//! What is unfinished, the longest first, with who holds it, what it waits for and what can be done; and participants.

use ratified_core::{Page, Request, StuckFilter};
use ratified_protocol::{
    NameSet,
    Outcome::{Aborted, Committed},
};
use serde_json::{Value, json};

use crate::support::{
    Driver, WireResponse, abort, ack, begin, commit, decisions, epoch, keep_alive, open, page, prepare, reinstate,
    resolve, retire,
};

fn stuck(older_than_ms: u64, prefix: &str, page: Page) -> Request {
    let client_prefix = prefix.to_owned();
    Request::Stuck { filter: StuckFilter { older_than_ms, client_prefix }, visible: NameSet::all(), page }
}

fn participants(prefix: &str, page: Page) -> Request {
    Request::Participants { prefix: prefix.to_owned(), visible: NameSet::all(), page }
}

/// The same list, for somebody who may be shown these names only.
fn shown(patterns: &[&str], mut request: Request) -> Request {
    let names = patterns.iter().map(|pattern| pattern.parse().unwrap()).collect();
    match &mut request {
        Request::Stuck { visible, .. } | Request::Participants { visible, .. } => *visible = names,
        other => panic!("{other:?} is no list"),
    }
    request
}

fn items(told: &WireResponse) -> Vec<Value> {
    told.body["items"].as_array().unwrap().clone()
}

/// `client number sinceMs waitsFor`
fn short(told: &WireResponse) -> Vec<String> {
    let line = |item: &Value| {
        let text = |value: &Value| value.as_str().unwrap().to_owned();
        let (txn, kind) = (&item["txn"], text(&item["waitsFor"]["kind"]));
        format!(
            "{} {} {} {kind}",
            text(&txn["clientName"]),
            text(&txn["txnId"]).trim_start_matches(['0', '-', '7', '8']),
            item["sinceMs"]
        )
    };
    items(told).iter().map(line).collect()
}

/// At 1000: `a` has 1 OPEN since 500; `b` has 2 PREPARED since 300, 3 COMMITTING since 400.
fn unfinished() -> Driver {
    let mut d = Driver::new(ratified_core::Limits::default());
    d.call(open("a", 1));
    d.call(open("b", 1));
    d.call(begin("b", 2, &epoch(1)));
    d.call(begin("b", 3, &json!({"epoch": 1, "participants": ["p", "q", "r"]})));
    d.advance_time(300);
    d.call(prepare("b", 2, &json!({"epoch": 1, "checkpointId": 42, "payload": "AAAA"})));
    d.advance_time(100);
    d.call(commit("b", 3, &epoch(1)));
    d.call(ack("b", 3, "q", Committed));
    d.advance_time(100);
    d.call(begin("a", 1, &epoch(1)));
    d.advance_time(500);
    d
}

#[test]
fn the_longest_in_their_state_come_first() {
    let mut d = unfinished();
    let all = ["b 2 700 JOB_COMMIT", "b 3 600 ACKS", "a 1 500 JOB"];
    assert_eq!(short(&d.call_read_only(stuck(0, "", Page::default()))), all);
    assert_eq!(short(&d.call_read_only(stuck(600, "", Page::default()))), all[..2]);
    assert_eq!(short(&d.call_read_only(stuck(601, "", Page::default()))), all[..1]);
    assert_eq!(short(&d.call_read_only(stuck(0, "a", Page::default()))), all[2..]);
    let mut token = None;
    for (at, one) in all.iter().enumerate() {
        let told = d.call_read_only(stuck(0, "", page(1, token.as_deref())));
        assert_eq!(short(&told), [*one]);
        token = told.field("nextPageToken").as_str().map(str::to_owned);
        assert_eq!(token.is_some(), at < 2);
    }
    assert_eq!(d.call_read_only(stuck(0, "", page(1, Some("x")))).summary(), "400 INVALID_ARGUMENT");
}

#[test]
fn one_item_says_who_since_when_waiting_for_what_and_what_each_choice_does() {
    let mut d = unfinished();
    let all = items(&d.call_read_only(stuck(0, "", Page::default())));
    let prepared = &all[0];
    assert_eq!(
        (&prepared["owner"], &prepared["openedBy"], &prepared["clientSeenMs"]),
        (&json!("owner-1"), &json!("10.0.0.7"), &json!(600))
    );
    assert_eq!((&prepared["txn"]["payloadOmitted"], prepared["txn"].get("payload")), (&json!(true), None));
    assert_eq!(
        prepared["choices"],
        json!([
            {"choice": "START_JOB", "means": "on restart the job finishes the transaction; nothing is lost or duplicated"},
            {"choice": "COMMIT", "means": "its data becomes visible once the commit is applied by the job, which must be running"},
            {"choice": "ABORT", "means": "its staged data is discarded when its sink next runs; a job restored from checkpoint 42 fails because it needs that data"},
        ])
    );
    assert_eq!(all[1]["waitsFor"], json!({"kind": "ACKS", "participants": ["p", "r"]}));
    let choices = |item: &Value| {
        let choices = item["choices"].as_array().unwrap().iter();
        choices.map(|choice| choice["choice"].as_str().unwrap().to_owned()).collect::<Vec<_>>()
    };
    assert_eq!(choices(&all[1]), ["START_JOB", "RETIRE"]);
    assert_eq!(choices(&all[2]), ["START_JOB", "ABORT"]);
}

#[test]
fn a_client_is_seen_by_its_own_calls_and_forgotten_as_seen_by_a_restart() {
    let mut d = unfinished();
    let seen = |d: &mut Driver| items(&d.call_read_only(stuck(0, "a", Page::default())))[0]["clientSeenMs"].clone();
    assert_eq!(seen(&mut d), 500);
    d.call_read_only(keep_alive("a", 1, &epoch(1)));
    assert_eq!(seen(&mut d), 0);
    d.advance_time(5);
    d.call_read_only(keep_alive("a", 1, &epoch(9)));
    assert_eq!(seen(&mut d), 5, "a stranger's call");
    d.restart();
    assert_eq!(seen(&mut d), Value::Null);
    assert_eq!(items(&d.call_read_only(stuck(0, "a", Page::default())))[0]["openedBy"], "10.0.0.7");
}

#[test]
fn what_is_over_by_itself_is_not_stuck() {
    let mut d = Driver::opened();
    d.call(begin("c", 1, &json!({"epoch": 1, "timeoutMs": 100})));
    d.advance_time(100);
    assert_eq!(short(&d.call(stuck(0, "", Page::default()))), [""; 0]);
}

#[test]
fn participants_are_listed_with_what_waits_for_them() {
    let mut d = unfinished();
    d.call_read_only(decisions("r", None));
    d.call_read_only(decisions("idle", None));
    d.call(retire("gone"));
    d.call(retire("back"));
    d.call(reinstate("back"));
    d.advance_time(50);
    let told = d.call_read_only(participants("", Page::default()));
    assert_eq!(told.field_of_each("items", "name"), ["back", "gone", "idle", "p", "q", "r"]);
    let all = items(&told);
    assert_eq!(
        all[5],
        json!({
            "name": "r", "retired": false, "reason": null, "transactions": 1, "pendingAcks": 1,
            "oldestPendingMs": 650, "lastPollMs": 50,
        })
    );
    assert_eq!((&all[4]["pendingAcks"], &all[4]["transactions"]), (&json!(0), &json!(1)), "q has acknowledged");
    assert_eq!(
        (&all[1]["retired"], &all[1]["reason"], &all[1]["lastPollMs"]),
        (&json!(true), &json!("gone"), &json!(null))
    );
    let first = d.call_read_only(participants("", page(4, None)));
    assert_eq!(first.field("nextPageToken"), "p");
    assert_eq!(d.call_read_only(participants("", page(4, Some("p")))).field_of_each("items", "name"), ["q", "r"]);
    assert_eq!(d.call_read_only(participants("g", Page::default())).field_of_each("items", "name"), ["gone"]);
}

#[test]
fn lists_are_cut_to_what_their_caller_may_see_and_say_so() {
    let mut d = unfinished();
    let told = d.call_read_only(shown(&["a", "c.*"], stuck(0, "", Page::default())));
    assert_eq!((short(&told), told.field("visible")), (vec!["a 1 500 JOB".to_owned()], json!(["a", "c.*"])));
    let told = d.call_read_only(shown(&["a"], stuck(0, "b", Page::default())));
    assert_eq!((short(&told), told.field("visible")), (vec![], json!(["a"])));
    assert_eq!(d.call_read_only(shown(&["b.*", "*"], stuck(0, "b", Page::default()))).field("visible"), Value::Null);

    let mut seen = Vec::new();
    let mut token = None;
    loop {
        let told = d.call_read_only(shown(&["p", "r", "z"], participants("", page(1, token.as_deref()))));
        assert_eq!(told.field("visible"), json!(["p", "r", "z"]));
        seen.extend(told.field_of_each("items", "name"));
        token = told.field("nextPageToken").as_str().map(str::to_owned);
        if token.is_none() {
            break;
        }
    }
    assert_eq!(seen, ["p", "r"], "and not q");
}

#[test]
fn no_token_names_what_is_hidden_however_much_lies_between() {
    let mut d = Driver::new(ratified_core::Limits::default());
    // All since the same moment, and then one that is hidden from the other moment on.
    for name in ["a.1", "b.1", "b.2", "c.1"] {
        d.call(open(name, 1));
        d.call(begin(name, 1, &epoch(1)));
    }
    d.advance_time(1);
    d.call(open("b.3", 1));
    d.call(begin("b.3", 1, &epoch(1)));
    d.advance_time(1);
    d.call(begin("a.1", 2, &epoch(1)));
    let (mut seen, mut token) = (Vec::new(), None);
    loop {
        let told = d.call_read_only(shown(&["a.*", "c.*"], stuck(0, "", page(1, token.as_deref()))));
        assert!(!told.body.to_string().contains("b."), "{}", told.body);
        seen.extend(short(&told));
        token = told.field("nextPageToken").as_str().map(str::to_owned);
        if token.is_none() {
            break;
        }
    }
    assert_eq!(seen, ["a.1 1 2 JOB", "c.1 1 2 JOB", "a.1 2 0 JOB"]);
    // Where a page ended at its bound among hidden ones, it goes on with the next name that may be shown.
    for (token, next) in [("0,c.", "c.1 1 2 JOB"), ("1,0", "a.1 2 0 JOB")] {
        assert_eq!(short(&d.call_read_only(shown(&["a.*", "c.*"], stuck(0, "", page(1, Some(token)))))), [next]);
    }
}

#[test]
fn of_the_last_polls_ten_thousand_are_remembered() {
    let mut d = Driver::opened();
    for n in 0..10_001 {
        d.submit(decisions(&format!("p{n:05}"), None));
        d.advance_time(1);
    }
    let told = d.call_read_only(participants("p0000", page(1, None)));
    assert_eq!(told.field_of_each("items", "name"), ["p00001"]);
}

#[test]
fn an_aborted_or_resolved_transaction_stays_stuck_until_it_is_acknowledged() {
    for (decision, outcome) in [
        (resolve("c", 1, "ABORT"), Aborted),
        (abort("c", 1, &epoch(1)), Aborted),
        (resolve("c", 1, "COMMIT"), Committed),
    ] {
        let mut d = Driver::opened();
        d.call(begin("c", 1, &json!({"epoch": 1, "participants": ["p"]})));
        d.call(prepare("c", 1, &epoch(1)));
        d.advance_time(90_000);
        d.call(decision);
        let listed = |d: &mut Driver| short(&d.call_read_only(stuck(60_000, "", Page::default())));
        assert_eq!(listed(&mut d), ["c 1 90000 ACKS"]);
        d.restart();
        assert_eq!(listed(&mut d), ["c 1 90000 ACKS"]);
        d.call(ack("c", 1, "p", outcome));
        assert_eq!(listed(&mut d), [""; 0]);
    }
}
