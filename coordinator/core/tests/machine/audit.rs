//! Tests the audit log of operator actions. Each action gets one record with the next number, and every record is kept
//! for at least a day.
//!
//! Most tests fill the log with `retire("p")`, the action that stops transactions from waiting for participant `p`. The
//! request builders supply the operator's name (`op`) and a fixed reason.
//!
//! A `Driver` (`support/mod.rs`) runs the coordinator's state machine with a manual clock and a disk in memory.
//! `Driver::opened()` starts with one client, `c`, at epoch 1. A client is a named writer, like Kafka's transactional
//! id, and `begin("c", 1, ..)` begins its transaction 1. `call` runs a request and makes its changes durable.
//! `call_read_only` asserts that the request changes no stored data.

use ratified_core::{AuditFrom, Key, Limits, OperatorAction, Request, Sweep};
use ratified_protocol::{NameSet, StoreId};
use serde_json::json;
use uuid::Uuid;

use crate::support::{Driver, WireResponse, begin, dry_run, epoch, forget, open, operate, reinstate, resolve, retire};

const DAY_MS: u64 = 24 * 3_600_000;

fn list_audit(from: AuditFrom, size: u64) -> Request {
    Request::Audit { from, visible: NameSet::all(), size: Some(size) }
}

fn after(cursor: &str) -> AuditFrom {
    AuditFrom::After(cursor.to_owned())
}

/// Returns a page's record numbers, its cursor, and its `gap` flag, which warns that the caller has missed records.
fn page_summary(response: &WireResponse) -> (Vec<u64>, String, bool) {
    let numbers = response.body["items"].as_array().unwrap().iter().map(|item| item["number"].as_u64().unwrap());
    let cursor = response.field("cursor").as_str().unwrap().to_owned();
    let has_gap = response.field("gap").as_bool().unwrap();
    (numbers.collect(), cursor, has_gap)
}

/// Returns the numbers of all records in the audit log.
fn retained_numbers(driver: &mut Driver) -> Vec<u64> {
    page_summary(&driver.call_read_only(list_audit(AuditFrom::Oldest, 1000))).0
}

#[test]
fn audit_record_names_the_operator_and_reason_and_survives_a_restart() {
    let mut driver = Driver::opened();
    driver.advance_time(7);
    driver.call(begin("c", 1, &epoch(1)));
    // With `resolve`, an operator decides a transaction in place of its client.
    driver.call(resolve("c", 1, "ABORT"));
    for _ in 0..2 {
        assert_eq!(
            driver.call_read_only(list_audit(AuditFrom::Oldest, 10)).body,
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
        driver.restart();
    }
    driver.call(retire("p"));
    assert_eq!(retained_numbers(&mut driver), [1, 2], "numbering continues after a restart");
}

#[test]
fn retries_rejections_and_dry_runs_are_not_audited() {
    let mut driver = Driver::opened();
    driver.call(retire("p"));
    for request in [
        // In order: a retry, two previews, the reinstatement of a participant that is not retired, and actions on a
        // client and a transaction that do not exist.
        retire("p"),
        dry_run(retire("q")),
        dry_run(reinstate("p")),
        reinstate("q"),
        forget("nobody"),
        resolve("c", 1, "ABORT"),
    ] {
        driver.call_read_only(request);
    }
    assert_eq!(retained_numbers(&mut driver), [1]);
}

#[test]
fn pages_continue_from_their_cursor_and_report_gaps() {
    let mut driver = Driver::new(Limits { audit_retention_ms: 2 * DAY_MS, ..Limits::default() });
    assert_eq!(
        page_summary(&driver.call_read_only(list_audit(AuditFrom::Oldest, 10))),
        (vec![], "0".to_owned(), false)
    );
    for n in 0..5 {
        driver.call(retire(&format!("p{n}")));
    }
    for (from, expected) in [
        // Each row is where a page of two records starts, and the expected (record numbers, cursor, gap flag).
        (AuditFrom::Oldest, (vec![1, 2], "2", false)),
        (after("2"), (vec![3, 4], "4", false)),
        (after("4"), (vec![5], "5", false)),
        (after("5"), (vec![], "5", false)),
        (AuditFrom::Newest, (vec![4, 5], "5", false)),
        // A cursor beyond the end means that the store has lost records, so the log starts over.
        (after("9"), (vec![1, 2], "2", true)),
    ] {
        let (items, cursor, gap) = expected;
        assert_eq!(page_summary(&driver.call_read_only(list_audit(from, 2))), (items, cursor.to_owned(), gap));
    }
    assert_eq!(driver.call_read_only(list_audit(after("x"), 2)).summary(), "400 INVALID_ARGUMENT");
    assert_eq!(
        driver.call_read_only(list_audit(AuditFrom::Before("x".to_owned()), 2)).summary(),
        "400 INVALID_ARGUMENT"
    );
    // Records 3 to 5 expire before the caller reads them.
    driver.advance_time(2 * DAY_MS);
    driver.call(retire("late"));
    // Run the periodic cleanup that removes audit records by age.
    driver.sweep(Sweep::Expiry);
    assert_eq!(page_summary(&driver.call_read_only(list_audit(after("2"), 10))), (vec![6], "6".to_owned(), true));
}

#[test]
fn page_tokens_lead_from_the_newest_record_back_to_the_oldest() {
    let mut driver = Driver::opened();
    for n in 0..5 {
        driver.call(retire(&format!("p{n}")));
    }
    // Returns a page's record numbers, and the token for the page of older records.
    let mut page = |from, size| {
        let response = driver.call_read_only(list_audit(from, size));
        (page_summary(&response).0, response.body.get("nextPageToken").map(|token| token.as_str().unwrap().to_owned()))
    };
    let before = |token: &str| AuditFrom::Before(token.to_owned());
    assert_eq!(page(AuditFrom::Newest, 2), (vec![4, 5], Some("4".to_owned())));
    assert_eq!(page(before("4"), 2), (vec![2, 3], Some("2".to_owned())));
    assert_eq!(page(before("2"), 2), (vec![1], None));
    assert_eq!(page(AuditFrom::Newest, 5), (vec![1, 2, 3, 4, 5], None), "a full last page has no token");
    assert_eq!(
        page(before("99"), 1),
        (vec![5], Some("5".to_owned())),
        "a token beyond the end starts at the newest record"
    );
}

#[test]
fn caller_sees_only_the_records_whose_subject_it_may_read() {
    let mut driver = Driver::opened();
    driver.call(begin("c", 1, &epoch(1)));
    // Records 1 to 5 are about these participants. Record 6 is about client `c`, and record 7 about the whole store.
    for name in ["a", "b", "a.1", "b.1", "a.2"] {
        driver.call(retire(name));
    }
    driver.call(resolve("c", 1, "ABORT"));
    driver.call(operate(OperatorAction::Backup(StoreId::new(Uuid::nil(), 7)), "nightly"));
    // Lists the log for a caller that may read the names that match `patterns`. Returns the record numbers, the cursor,
    // and the patterns that the response reports as its filter.
    let mut list_as = |patterns: &[&str], from, size| {
        let visible: NameSet = patterns.iter().map(|pattern| pattern.parse().unwrap()).collect();
        let response = driver.call_read_only(Request::Audit { from, visible, size: Some(size) });
        let (numbers, cursor, _) = page_summary(&response);
        (numbers, cursor, response.field("visible"))
    };
    let patterns = json!(["a", "a.*"]);
    assert_eq!(list_as(&["a", "a.*"], AuditFrom::Oldest, 10), (vec![1, 3, 5], "7".to_owned(), patterns.clone()));
    assert_eq!(list_as(&["a", "a.*"], AuditFrom::Oldest, 2), (vec![1, 3], "3".to_owned(), patterns.clone()));
    assert_eq!(list_as(&["a", "a.*"], after("3"), 2), (vec![5], "7".to_owned(), patterns.clone()));
    assert_eq!(list_as(&["a", "a.*"], AuditFrom::Newest, 2), (vec![3, 5], "7".to_owned(), patterns));
    assert_eq!(list_as(&["c"], AuditFrom::Newest, 2), (vec![6], "7".to_owned(), json!(["c"])));
    assert_eq!(list_as(&["x"], AuditFrom::Newest, 2), (vec![], "7".to_owned(), json!(["x"])));
    assert_eq!(
        list_as(&["*"], AuditFrom::Newest, 2),
        (vec![6, 7], "7".to_owned(), json!(null)),
        "only a caller that may read every name sees the backup"
    );
}

#[test]
fn every_backup_is_audited_and_a_full_log_rejects_the_next() {
    let mut driver = Driver::new(Limits { max_audit_records: 2, ..Limits::default() });
    let backup = || operate(OperatorAction::Backup(StoreId::new(Uuid::nil(), 7)), "nightly");
    for _ in 0..2 {
        assert_eq!(driver.call(backup()).status, 200);
    }
    let records = driver.call_read_only(list_audit(AuditFrom::Oldest, 10)).body["items"].clone();
    assert_eq!(
        (&records[1]["act"], &records[1]["subject"], &records[1]["after"]),
        (&json!("BACKUP"), &json!({"store": "00000000-0000-0000-0000-000000000000.7"}), &json!("BACKED_UP"))
    );
    assert_eq!(driver.call_read_only(backup()).status, 429);
}

#[test]
fn newest_record_never_expires_so_no_number_is_reused() {
    let mut driver = Driver::new(Limits { audit_retention_ms: 0, ..Limits::default() });
    driver.call(retire("a"));
    driver.call(retire("b"));
    driver.advance_time(DAY_MS - 1);
    driver.sweep(Sweep::Expiry);
    assert_eq!(
        retained_numbers(&mut driver),
        [1, 2],
        "no record expires within a day, whatever the configured retention"
    );
    driver.advance_time(1);
    driver.sweep(Sweep::Expiry);
    assert_eq!(retained_numbers(&mut driver), [2]);
    driver.restart();
    driver.call(retire("c"));
    assert_eq!(retained_numbers(&mut driver), [2, 3]);
}

#[test]
fn full_log_rejects_actions_until_its_oldest_record_is_a_day_old() {
    let mut driver = Driver::opened_with(Limits { max_audit_records: 2, ..Limits::default() });
    driver.call(open("idle", 1));
    driver.call(begin("c", 1, &epoch(1)));
    driver.call(retire("a"));
    driver.advance_time(1000);
    driver.call(retire("b"));
    for request in [resolve("c", 1, "ABORT"), retire("c"), reinstate("a"), forget("idle")] {
        assert_eq!(
            driver.call_read_only(dry_run(request.clone())).summary().split(':').next(),
            Some("429 OVERLOADED"),
            "a dry run is rejected too"
        );
        assert_eq!(driver.call_read_only(request).summary().split(':').next(), Some("429 OVERLOADED"));
    }
    assert_eq!(driver.call_read_only(retire("a")).status, 200, "a retry needs no new record");
    driver.advance_time(DAY_MS - 1000);
    assert_eq!(driver.call(retire("c")).status, 200);
    assert_eq!(retained_numbers(&mut driver), [2, 3]);
    assert_eq!(driver.call_read_only(retire("d")).status, 429, "record 2 is one second short of a day old");
    let stored_keys: Vec<_> = driver.synced.keys().filter(|key| matches!(key, Key::Audit(_))).cloned().collect();
    assert_eq!(stored_keys, [Key::Audit(2), Key::Audit(3)]);
}

#[test]
fn recovery_fails_if_an_audit_record_is_missing() {
    let mut driver = Driver::opened();
    for n in 1..=3 {
        driver.call(retire(&format!("p{n}")));
    }
    // Remove record 2 from the disk, and restart.
    driver.synced.remove(&Key::Audit(2));
    let error = driver.try_crash(0).unwrap_err().to_string();
    assert_eq!(error, "audit 2: the record is missing although later ones exist");
}
