//! Every act is recorded once, in its own batch, without a gap; none of the last day is dropped.

use ratified_core::{AuditFrom, Key, Limits, OperatorAction, Request, Sweep};
use ratified_protocol::{NameSet, StoreId};
use serde_json::json;
use uuid::Uuid;

use crate::support::{Driver, WireResponse, begin, dry_run, epoch, forget, open, operate, reinstate, resolve, retire};

const DAY_MS: u64 = 24 * 3_600_000;

fn audit(from: AuditFrom, size: u64) -> Request {
    Request::Audit { from, visible: NameSet::all(), size: Some(size) }
}

fn after(cursor: &str) -> AuditFrom {
    AuditFrom::After(cursor.to_owned())
}

/// Numbers, cursor, gap.
fn short(told: &WireResponse) -> (Vec<u64>, String, bool) {
    let numbers = told.body["items"].as_array().unwrap().iter().map(|item| item["number"].as_u64().unwrap());
    (numbers.collect(), told.field("cursor").as_str().unwrap().to_owned(), told.field("gap").as_bool().unwrap())
}

fn numbers(d: &mut Driver) -> Vec<u64> {
    short(&d.call_read_only(audit(AuditFrom::Oldest, 1000))).0
}

#[test]
fn an_act_is_told_with_who_and_why_also_after_a_restart() {
    let mut d = Driver::opened();
    d.advance_time(7);
    d.call(begin("c", 1, &epoch(1)));
    d.call(resolve("c", 1, "ABORT"));
    for _ in 0..2 {
        assert_eq!(
            d.call_read_only(audit(AuditFrom::Oldest, 10)).body,
            json!({
                "items": [{
                    "number": 1,
                    "time": "1970-01-01T00:00:00.007Z",
                    "act": "RESOLVE",
                    "subject": {"clientName": "c", "txnId": "00000000-0000-7000-8000-000000000001"},
                    "by": {"name": null, "actor": "op", "address": null, "trace": null},
                    "reason": "because",
                    "before": "OPEN",
                    "after": "ABORTED",
                    "affected": 1,
                }],
                "cursor": "1",
                "gap": false,
            })
        );
        d.restart();
    }
    d.call(retire("p"));
    assert_eq!(numbers(&mut d), [1, 2], "numbers go on");
}

#[test]
fn repeats_refusals_and_dry_runs_are_not_recorded() {
    let mut d = Driver::opened();
    d.call(retire("p"));
    for request in [
        retire("p"),
        dry_run(retire("q")),
        dry_run(reinstate("p")),
        reinstate("q"),
        forget("nobody"),
        resolve("c", 1, "ABORT"),
    ] {
        d.call_read_only(request);
    }
    assert_eq!(numbers(&mut d), [1]);
}

#[test]
fn pages_go_on_from_their_cursor_and_tell_a_gap() {
    let mut d = Driver::new(Limits { audit_retention_ms: 2 * DAY_MS, ..Limits::default() });
    assert_eq!(short(&d.call_read_only(audit(AuditFrom::Oldest, 10))), (vec![], "0".to_owned(), false));
    for n in 0..5 {
        d.call(retire(&format!("p{n}")));
    }
    for (from, expected) in [
        (AuditFrom::Oldest, (vec![1, 2], "2", false)),
        (after("2"), (vec![3, 4], "4", false)),
        (after("4"), (vec![5], "5", false)),
        (after("5"), (vec![], "5", false)),
        (AuditFrom::Newest, (vec![4, 5], "5", false)),
        (after("9"), (vec![1, 2], "2", true)),
    ] {
        let (items, cursor, gap) = expected;
        assert_eq!(short(&d.call_read_only(audit(from, 2))), (items, cursor.to_owned(), gap));
    }
    assert_eq!(d.call_read_only(audit(after("x"), 2)).summary(), "400 INVALID_ARGUMENT");
    assert_eq!(d.call_read_only(audit(AuditFrom::Before("x".to_owned()), 2)).summary(), "400 INVALID_ARGUMENT");
    d.advance_time(2 * DAY_MS);
    d.call(retire("late"));
    d.sweep(Sweep::Expiry);
    assert_eq!(short(&d.call_read_only(audit(after("2"), 10))), (vec![6], "6".to_owned(), true));
}

#[test]
fn from_the_newest_pages_lead_back_to_the_oldest() {
    let mut d = Driver::opened();
    for n in 0..5 {
        d.call(retire(&format!("p{n}")));
    }
    let mut page = |from, size| {
        let told = d.call_read_only(audit(from, size));
        (short(&told).0, told.body.get("nextPageToken").map(|token| token.as_str().unwrap().to_owned()))
    };
    let before = |token: &str| AuditFrom::Before(token.to_owned());
    assert_eq!(page(AuditFrom::Newest, 2), (vec![4, 5], Some("4".to_owned())));
    assert_eq!(page(before("4"), 2), (vec![2, 3], Some("2".to_owned())));
    assert_eq!(page(before("2"), 2), (vec![1], None));
    assert_eq!(page(AuditFrom::Newest, 5), (vec![1, 2, 3, 4, 5], None), "no page is empty for its size");
    assert_eq!(page(before("99"), 1), (vec![5], Some("5".to_owned())), "a store that has forgotten begins anew");
}

#[test]
fn acts_are_told_to_whoever_may_be_shown_their_subject() {
    let mut d = Driver::opened();
    d.call(begin("c", 1, &epoch(1)));
    for name in ["a", "b", "a.1", "b.1", "a.2"] {
        d.call(retire(name));
    }
    d.call(resolve("c", 1, "ABORT"));
    d.call(operate(OperatorAction::Backup(StoreId::new(Uuid::nil(), 7)), "nightly"));
    let mut told = |patterns: &[&str], from, size| {
        let visible: NameSet = patterns.iter().map(|pattern| pattern.parse().unwrap()).collect();
        let told = d.call_read_only(Request::Audit { from, visible, size: Some(size) });
        let (numbers, cursor, _) = short(&told);
        (numbers, cursor, told.field("visible"))
    };
    let cut = json!(["a", "a.*"]);
    assert_eq!(told(&["a", "a.*"], AuditFrom::Oldest, 10), (vec![1, 3, 5], "7".to_owned(), cut.clone()));
    assert_eq!(told(&["a", "a.*"], AuditFrom::Oldest, 2), (vec![1, 3], "3".to_owned(), cut.clone()));
    assert_eq!(told(&["a", "a.*"], after("3"), 2), (vec![5], "7".to_owned(), cut.clone()));
    assert_eq!(told(&["a", "a.*"], AuditFrom::Newest, 2), (vec![3, 5], "7".to_owned(), cut));
    assert_eq!(told(&["c"], AuditFrom::Newest, 2), (vec![6], "7".to_owned(), json!(["c"])));
    assert_eq!(told(&["x"], AuditFrom::Newest, 2), (vec![], "7".to_owned(), json!(["x"])));
    assert_eq!(told(&["*"], AuditFrom::Newest, 2), (vec![6, 7], "7".to_owned(), json!(null)), "and the store");
}

#[test]
fn every_backup_is_recorded_and_a_full_audit_refuses_one() {
    let mut d = Driver::new(Limits { max_audit_records: 2, ..Limits::default() });
    let backup = || operate(OperatorAction::Backup(StoreId::new(Uuid::nil(), 7)), "nightly");
    for _ in 0..2 {
        assert_eq!(d.call(backup()).status, 200);
    }
    let acts = d.call_read_only(audit(AuditFrom::Oldest, 10)).body["items"].clone();
    assert_eq!(
        (&acts[1]["act"], &acts[1]["subject"], &acts[1]["after"]),
        (&json!("BACKUP"), &json!({"store": "00000000-0000-0000-0000-000000000000.7"}), &json!("BACKED_UP"))
    );
    assert_eq!(d.call_read_only(backup()).status, 429);
}

#[test]
fn the_newest_act_never_expires_so_that_no_number_is_used_twice() {
    let mut d = Driver::new(Limits { audit_retention_ms: 0, ..Limits::default() });
    d.call(retire("a"));
    d.call(retire("b"));
    d.advance_time(DAY_MS - 1);
    d.sweep(Sweep::Expiry);
    assert_eq!(numbers(&mut d), [1, 2], "none within a day, whatever is configured");
    d.advance_time(1);
    d.sweep(Sweep::Expiry);
    assert_eq!(numbers(&mut d), [2]);
    d.restart();
    d.call(retire("c"));
    assert_eq!(numbers(&mut d), [2, 3]);
}

#[test]
fn a_full_audit_refuses_further_acts_until_its_oldest_is_a_day_old() {
    let mut d = Driver::opened_with(Limits { max_audit_records: 2, ..Limits::default() });
    d.call(open("idle", 1));
    d.call(begin("c", 1, &epoch(1)));
    d.call(retire("a"));
    d.advance_time(1000);
    d.call(retire("b"));
    for request in [resolve("c", 1, "ABORT"), retire("c"), reinstate("a"), forget("idle")] {
        assert_eq!(
            d.call_read_only(dry_run(request.clone())).summary().split(':').next(),
            Some("429 OVERLOADED"),
            "judged alike"
        );
        assert_eq!(d.call_read_only(request).summary().split(':').next(), Some("429 OVERLOADED"));
    }
    assert_eq!(d.call_read_only(retire("a")).status, 200, "a repeat needs no room");
    d.advance_time(DAY_MS - 1000);
    assert_eq!(d.call(retire("c")).status, 200);
    assert_eq!(numbers(&mut d), [2, 3]);
    assert_eq!(d.call_read_only(retire("d")).status, 429, "the next one is a second younger");
    let acts: Vec<_> = d.synced.keys().filter(|key| matches!(key, Key::Audit(_))).cloned().collect();
    assert_eq!(acts, [Key::Audit(2), Key::Audit(3)]);
}

#[test]
fn a_record_that_is_missing_refuses_the_load() {
    let mut d = Driver::opened();
    (1..=3).for_each(|n| drop(d.call(retire(&format!("p{n}")))));
    d.synced.remove(&Key::Audit(2));
    let refused = d.try_crash(0).unwrap_err().to_string();
    assert_eq!(refused, "audit 2: the record is missing although later ones exist");
}
