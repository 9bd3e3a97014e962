//! What a restored backup may do before an operator accepts it, and what is left of the time that it does not know.

use ratified_core::{
    Key, Lineage, LineageFull, Page, Record, Request, Restoration, StuckFilter, Sweep, TransactionRecord,
};
use ratified_protocol::{NameSet, Outcome, StoreId, TxnState, WallTime};
use serde_json::{Value, json};
use uuid::Uuid;

use crate::support::{
    Driver, abort, accept, ack, batch, begin, client, clients, commit, epoch, forget, get, id, id_text, incarnation,
    keep_alive, open, open_restored, open_with, prepare, register, resolve, text,
};

/// Client `c` with a transaction in each state: 1 committed, 2 aborted, 3 prepared with a timeout, 4 open, 5 committing,
/// acknowledged by `q` and not by `p`.
fn backed_up() -> Driver {
    let mut d = Driver::opened();
    for n in [1, 2, 3, 4] {
        d.call(begin("c", n, &epoch(1)));
    }
    d.call(commit("c", 1, &json!({"epoch": 1, "checkpointId": 7})));
    d.call(abort("c", 2, &epoch(1)));
    d.call(prepare("c", 3, &json!({"epoch": 1, "preparedTimeoutMs": 500})));
    d.call(begin("c", 5, &json!({"epoch": 1, "participants": ["p", "q"]})));
    d.call(commit("c", 5, &epoch(1)));
    d.call(ack("c", 5, "q", Outcome::Committed));
    d
}

fn restored() -> Driver {
    let mut d = backed_up();
    d.restore();
    d
}

#[test]
fn until_it_is_accepted_a_restored_client_tells_what_is_decided_and_changes_nothing() {
    let mut d = restored();
    let prepared = "409 STORE_RESTORED: PREPARED";
    for (request, told) in [
        (get("c", 1), "200 COMMITTED CLIENT preserved"),
        (commit("c", 1, &epoch(1)), "200 COMMITTED CLIENT replayed preserved"),
        (abort("c", 1, &epoch(1)), "409 OUTCOME_COMMITTED: COMMITTED CLIENT preserved"),
        (commit("c", 2, &epoch(1)), "409 OUTCOME_ABORTED: ABORTED CLIENT preserved"),
        (begin("c", 1, &epoch(1)), "200 COMMITTED CLIENT replayed preserved"),
        (commit("c", 5, &epoch(1)), "202 COMMITTING CLIENT replayed"),
        (ack("c", 5, "q", Outcome::Committed), "200 COMMITTING CLIENT replayed"),
        (ack("c", 5, "p", Outcome::Committed), "409 STORE_RESTORED: COMMITTING CLIENT"),
        (get("c", 3), "200 PREPARED"),
        (commit("c", 3, &json!({})), prepared),
        (abort("c", 3, &epoch(1)), prepared),
        (prepare("c", 3, &epoch(1)), prepared),
        (keep_alive("c", 3, &epoch(1)), prepared),
        (register("c", 3, "p", &epoch(1)), prepared),
        (resolve("c", 3, "ABORT"), prepared),
        (get("c", 4), "410 OUTCOME_EXPIRED"),
        (commit("c", 4, &epoch(1)), "409 STORE_RESTORED"),
        (begin("c", 9, &epoch(1)), "409 STORE_RESTORED"),
        (open("c", 2), "409 STORE_RESTORED"),
        (open_restored("c", 2), "409 STORE_RESTORED"),
        (forget("c"), "409 STORE_RESTORED"),
    ] {
        assert_eq!(d.call_read_only(request.clone()).summary(), told, "{request:?}");
    }
    let told = d.call_read_only(batch("c", vec![json!({"op": "commit", "txnId": id_text(3)})], true));
    assert_eq!(told.field("results")[0]["problem"]["code"], "STORE_RESTORED");
    assert_eq!(d.call_read_only(clients(None, Page::default())).body["items"][0]["unaccepted"], true);
}

#[test]
fn what_is_unfinished_of_a_restored_client_waits_for_an_operator_to_accept_it() {
    let mut d = restored();
    let stuck = || {
        let filter = StuckFilter { client_prefix: "c".to_owned(), ..StuckFilter::default() };
        Request::Stuck { filter, visible: NameSet::all(), page: Page::default() }
    };
    let told = |d: &mut Driver| {
        let items = d.call_read_only(stuck()).body["items"].as_array().unwrap().clone();
        let first = |item: &Value| format!("{} {}", item["waitsFor"]["kind"], item["choices"][0]["choice"]);
        items.iter().map(first).collect::<Vec<_>>()
    };
    assert_eq!(told(&mut d), [r#""ACCEPT" "ACCEPT""#; 2]);
    d.call(accept("c"));
    assert_eq!(told(&mut d), [r#""JOB_COMMIT" "START_JOB""#, r#""ACKS" "START_JOB""#]);
}

#[test]
fn sweeps_skip_a_restored_client_until_it_is_accepted() {
    let mut d = Driver::opened_with(ratified_core::Limits { client_retention_ms: Some(1), ..Default::default() });
    d.call(open("idle", 1));
    d.call(begin("c", 1, &epoch(1)));
    d.call(abort("c", 1, &epoch(1)));
    d.call(begin("c", 3, &epoch(1)));
    d.call(prepare("c", 3, &json!({"epoch": 1, "preparedTimeoutMs": 500})));
    d.restore();
    let before = d.machine.records();
    d.advance_time(1000 * 3_600_000);
    for sweep in Sweep::ALL {
        d.sweep(sweep);
    }
    assert_eq!(d.machine.records(), before);
    d.call(accept("c"));
    d.call(accept("idle"));
    d.advance_time(1);
    assert_eq!(d.call_read_only(get("c", 1)).summary(), "200 ABORTED CLIENT preserved");
    for sweep in Sweep::ALL {
        d.sweep(sweep);
    }
    assert_eq!(d.call_read_only(get("c", 1)).summary(), "410 OUTCOME_EXPIRED");
    assert_eq!(
        d.call_read_only(get("c", 3)).summary(),
        "200 PREPARED",
        "a prepared one is held, whatever timeout it had"
    );
    assert_eq!(d.call_read_only(clients(Some("idle"), Page::default())).body["items"][0]["forgotten"], true);
}

#[test]
fn an_accepted_client_goes_on_behind_everything_that_the_lost_time_may_have_given_out() {
    let mut d = restored();
    let item = d.call(accept("c"));
    assert_eq!((item.field("epoch"), item.field("unaccepted")), (json!((1_u64 << 32) + 1), Value::Null));
    assert_eq!(d.call_read_only(accept("c")).status, 200, "again, without a change");
    let late = d.call_read_only(commit("c", 3, &epoch(1)));
    assert_eq!(late.summary(), "409 FENCED: PREPARED");
    assert_eq!(late.field("owner"), "restore");
    assert_eq!(d.call_read_only(open("c", 1)).summary(), "409 FENCED", "who held it when the backup was made");

    let told = d.call(open_restored("c", 2));
    assert_eq!(told.field("epoch"), (1_u64 << 32) + 2);
    assert_eq!(told.field("acceptedFrom"), json!(["00000000-0000-0000-0000-000000000001.1"]));
    assert_eq!(told.field("newestTxnId"), id_text(5), "what the backup knew, so that a sink is seen to be further");
    assert_eq!(told.ids("unfinished"), [3, 5]);
    assert_eq!(d.call_read_only(begin("c", 4, &epoch((1 << 32) + 2))).summary(), "410 TXN_ID_TOO_OLD");
    assert_eq!(d.call(commit("c", 3, &json!({}))).summary(), "200 COMMITTED CLIENT preserved");
    d.restart();
    assert_eq!(
        d.call_read_only(open_restored("c", 2)).field("acceptedFrom"),
        json!(["00000000-0000-0000-0000-000000000001.1"])
    );
}

#[test]
fn ids_up_to_seven_days_ahead_of_the_restore_are_no_longer_known_rather_than_new() {
    let mut d = Driver::opened();
    d.advance_time(1_700_000_000_000);
    d.restore();
    d.call(accept("c"));
    let told = d.call(open_restored("c", 2));
    assert_eq!(told.field("evictedThrough"), "018bf3f1-ec00-7fff-bfff-ffffffffffff");
    assert_eq!(told.field("newestTxnId"), Value::Null);
}

#[test]
fn a_client_that_the_backup_does_not_know_is_not_taken_for_a_new_one_by_who_knows_the_lost_store() {
    let mut d = restored();
    assert_eq!(d.call_read_only(open_restored("later", 1)).summary(), "409 STORE_RESTORED");
    assert_eq!(d.call_read_only(open_with("later", 1, false)).summary(), "404 CLIENT_NOT_FOUND");
    // Somebody who knows no store may begin, behind all that was lost.
    let told = d.call(open("new", 1));
    assert_eq!((told.field("epoch"), told.field("acceptedFrom")), (json!((1_u64 << 32) + 1), json!([])));
    assert!(told.field("evictedThrough").is_string());
    assert_eq!(d.call_read_only(open_restored("new", 2)).summary(), "409 STORE_RESTORED");
    assert_eq!(d.call(accept("later")).status, 200);
    let told = d.call(open_restored("later", 1));
    assert_eq!((told.field("epoch"), told.field("lastCommitted")), (json!((1_u64 << 32) + 1), Value::Null));
    assert_eq!(told.field("acceptedFrom"), json!(["00000000-0000-0000-0000-000000000001.1"]));
}

#[test]
fn a_store_that_was_never_restored_has_nothing_to_accept() {
    let mut d = Driver::opened();
    assert_eq!(d.call_read_only(accept("c")).status, 200);
    assert_eq!(d.call_read_only(accept("nobody")).summary(), "404 CLIENT_NOT_FOUND");
    assert_eq!(d.call_read_only(open_restored("c", 2)).summary(), "409 STORE_RESTORED");
}

#[test]
fn a_restore_of_a_restored_store_asks_again_and_knows_both_before() {
    let mut d = restored();
    d.call(accept("c"));
    d.restore();
    assert_eq!(d.call_read_only(open("c", 2)).summary(), "409 STORE_RESTORED");
    d.call(accept("c"));
    let told = d.call(open_restored("c", 2));
    assert_eq!(told.field("epoch"), (2_u64 << 32) + 2);
    let second = format!("00000000-0000-0000-0000-000000000002.{}", (1_u64 << 32) + 2);
    assert_eq!(told.field("acceptedFrom"), json!(["00000000-0000-0000-0000-000000000001.1", second]));
}

#[test]
fn so_many_restores_as_can_be_counted_are_taken() {
    let from = || StoreId::new(Uuid::nil(), 1);
    let restore = |count| {
        let lineage = Lineage::new(vec![from(); count], None);
        Restoration::new(from(), lineage, WallTime::default(), incarnation(1), text("restore")).map(drop)
    };
    assert_eq!(restore(1023), Ok(()));
    assert_eq!(restore(1024), Err(LineageFull));
}

#[test]
fn nothing_that_ends_by_itself_is_taken_of_a_client_that_nobody_has_accepted() {
    let mut d = restored();
    let key = Key::Transaction(client("c"), id(3));
    let Some(Record::Transaction(name, id, header)) = d.synced.get(&key).cloned() else { panic!("it is there") };
    let open = TransactionRecord { state: TxnState::Open, ..header };
    d.synced.insert(key, Record::Transaction(name, id, open));
    let refused = d.try_crash(0).unwrap_err();
    assert_eq!(refused.problem, "the transaction could expire although its restored client has not been accepted");
}

#[test]
fn requests_of_who_knows_the_lost_store_are_admitted_to_open_only() {
    use ratified_core::LoadHistory;
    use ratified_protocol::{Code, KnownStore, LoadNonce};
    let (old, new) = (Uuid::from_u128(1), Uuid::from_u128(2));
    let nonce = |n| LoadNonce::new(Uuid::from_u128(n));
    let lineage = Lineage::new(vec![StoreId::new(old, 3)], None);
    let history = LoadHistory::new(new, 1, nonce(1)).restored_from(lineage);
    // The lost store was started again after the backup.
    let known = KnownStore { store: StoreId::new(old, 5), nonce: nonce(5) };
    assert!(matches!(history.admit(&known, open("c", 1)), Ok(Request::OpenRestored { .. })));
    let refused = history.admit(&known, commit("c", 1, &json!({}))).unwrap_err();
    assert_eq!(refused.code, Code::StoreChanged);
    assert!(refused.detail.starts_with("the expected store was replaced by a restored backup: "), "{refused}");
    let known = KnownStore { store: StoreId::new(new, 1), nonce: nonce(1) };
    assert!(matches!(history.admit(&known, open("c", 1)), Ok(Request::Open { .. })));
}
