//! Tests a store that was restored from a backup.
//!
//! The lost store may have issued epochs and decided transactions after the backup. A restore therefore skips ahead in
//! epochs and transaction ids, and keeps each client read-only until an operator *accepts* it.
//!
//! A `Driver` (`support/mod.rs`) runs the coordinator's state machine with a manual clock and a disk in memory.
//! `Driver::opened()` starts with one client, `c`, at epoch 1. A client is a named writer, like Kafka's transactional
//! id, and `begin("c", 1, ..)` begins its transaction 1. `call` runs a request and makes its changes durable.
//! `call_read_only` asserts that the request changes no stored data.
//!
//! A response's `summary()` has the HTTP status, any error code, the transaction's state, and what decided it. For
//! example, `200 COMMITTED CLIENT` is a commit that the client requested. The flag `replayed` marks a repeated request.
//! The flag `preserved` means that the transaction has finished, and only its outcome is retained.
//!
//! In `open("c", 2)`, the 2 identifies a new process that takes the client over. `open_restored` is the same request
//! from a process that last used the lost store.

use ratified_core::{
    Key, Lineage, LineageFull, Page, Record, Request, Restoration, StuckFilter, Sweep, TransactionRecord,
};
use ratified_protocol::{NameSet, Outcome, StoreId, TxnState, WallTime};
use serde_json::{Value, json};
use uuid::Uuid;

use crate::support::{
    Driver, abort, accept, ack, batch, begin, client, commit, epoch, forget, get, id, id_text, incarnation, keep_alive,
    list_clients, open, open_restored, open_with, prepare, register, resolve, text,
};

/// Makes a `batch` request stop at its first failed operation.
const ORDERED: bool = true;

/// Builds client `c` with a transaction in each of these states: 1 COMMITTED, 2 ABORTED, 3 PREPARED with a timeout, 4
/// OPEN, and 5 COMMITTING. Participant `q` has acknowledged transaction 5, and `p` has not.
fn before_backup() -> Driver {
    let mut driver = Driver::opened();
    for n in [1, 2, 3, 4] {
        driver.call(begin("c", n, &epoch(1)));
    }
    driver.call(commit("c", 1, &json!({"epoch": 1, "checkpointId": 7})));
    driver.call(abort("c", 2, &epoch(1)));
    driver.call(prepare("c", 3, &json!({"epoch": 1, "preparedTimeoutMs": 500})));
    driver.call(begin("c", 5, &json!({"epoch": 1, "participants": ["p", "q"]})));
    driver.call(commit("c", 5, &epoch(1)));
    driver.call(ack("c", 5, "q", Outcome::Committed));
    driver
}

fn restored() -> Driver {
    let mut driver = before_backup();
    driver.restore();
    driver
}

#[test]
fn unaccepted_client_reports_decisions_but_rejects_every_change() {
    let mut driver = restored();
    let rejected_as_restored = "409 STORE_RESTORED: PREPARED";
    for (request, expected) in [
        (get("c", 1), "200 COMMITTED CLIENT preserved"),
        (commit("c", 1, &epoch(1)), "200 COMMITTED CLIENT replayed preserved"),
        (abort("c", 1, &epoch(1)), "409 OUTCOME_COMMITTED: COMMITTED CLIENT preserved"),
        (commit("c", 2, &epoch(1)), "409 OUTCOME_ABORTED: ABORTED CLIENT preserved"),
        (begin("c", 1, &epoch(1)), "200 COMMITTED CLIENT replayed preserved"),
        (commit("c", 5, &epoch(1)), "202 COMMITTING CLIENT replayed"),
        (ack("c", 5, "q", Outcome::Committed), "200 COMMITTING CLIENT replayed"),
        (ack("c", 5, "p", Outcome::Committed), "409 STORE_RESTORED: COMMITTING CLIENT"),
        (get("c", 3), "200 PREPARED"),
        (commit("c", 3, &json!({})), rejected_as_restored),
        (abort("c", 3, &epoch(1)), rejected_as_restored),
        (prepare("c", 3, &epoch(1)), rejected_as_restored),
        (keep_alive("c", 3, &epoch(1)), rejected_as_restored),
        (register("c", 3, "p", &epoch(1)), rejected_as_restored),
        (resolve("c", 3, "ABORT"), rejected_as_restored),
        // The restore dropped the OPEN transaction, because the lost store may have committed it.
        (get("c", 4), "410 OUTCOME_EXPIRED"),
        (commit("c", 4, &epoch(1)), "409 STORE_RESTORED"),
        (begin("c", 9, &epoch(1)), "409 STORE_RESTORED"),
        (open("c", 2), "409 STORE_RESTORED"),
        (open_restored("c", 2), "409 STORE_RESTORED"),
        (forget("c"), "409 STORE_RESTORED"),
    ] {
        assert_eq!(driver.call_read_only(request.clone()).summary(), expected, "{request:?}");
    }
    let response = driver.call_read_only(batch("c", vec![json!({"op": "commit", "txnId": id_text(3)})], ORDERED));
    assert_eq!(response.field("results")[0]["problem"]["code"], "STORE_RESTORED");
    assert_eq!(driver.call_read_only(list_clients(None, Page::default())).body["items"][0]["unaccepted"], true);
}

#[test]
fn stuck_listing_shows_that_restored_transactions_wait_for_accept() {
    let mut driver = restored();
    let list_stuck = || {
        let filter = StuckFilter { client_prefix: "c".to_owned(), ..StuckFilter::default() };
        Request::Stuck { filter, visible: NameSet::all(), page: Page::default() }
    };
    // Returns what each transaction waits for, and the first of the operator's choices.
    let item_summaries = |driver: &mut Driver| {
        let items = driver.call_read_only(list_stuck()).body["items"].as_array().unwrap().clone();
        let summarize = |item: &Value| format!("{} {}", item["waitsFor"]["kind"], item["choices"][0]["choice"]);
        items.iter().map(summarize).collect::<Vec<_>>()
    };
    assert_eq!(item_summaries(&mut driver), [r#""ACCEPT" "ACCEPT""#; 2]);
    driver.call(accept("c"));
    // Now transaction 3 waits for its job's commit, and 5 for an ack. For both, the first choice is to start the job.
    assert_eq!(item_summaries(&mut driver), [r#""JOB_COMMIT" "START_JOB""#, r#""ACKS" "START_JOB""#]);
}

/// Sweeps are the periodic cleanups. They abort timed-out transactions, remove old outcomes, and reduce idle clients to
/// tombstones (`forgotten`).
#[test]
fn sweeps_skip_a_restored_client_until_it_is_accepted() {
    let mut driver = Driver::opened_with(ratified_core::Limits { client_retention_ms: Some(1), ..Default::default() });
    driver.call(open("idle", 1));
    driver.call(begin("c", 1, &epoch(1)));
    driver.call(abort("c", 1, &epoch(1)));
    driver.call(begin("c", 3, &epoch(1)));
    driver.call(prepare("c", 3, &json!({"epoch": 1, "preparedTimeoutMs": 500})));
    driver.restore();
    let before = driver.machine.records();
    driver.advance_time(1000 * 3_600_000);
    for sweep in Sweep::ALL {
        driver.sweep(sweep);
    }
    assert_eq!(driver.machine.records(), before);
    driver.call(accept("c"));
    driver.call(accept("idle"));
    driver.advance_time(1);
    assert_eq!(driver.call_read_only(get("c", 1)).summary(), "200 ABORTED CLIENT preserved");
    for sweep in Sweep::ALL {
        driver.sweep(sweep);
    }
    assert_eq!(driver.call_read_only(get("c", 1)).summary(), "410 OUTCOME_EXPIRED");
    assert_eq!(
        driver.call_read_only(get("c", 3)).summary(),
        "200 PREPARED",
        "a restore removes the timeout of a PREPARED transaction"
    );
    assert_eq!(driver.call_read_only(list_clients(Some("idle"), Page::default())).body["items"][0]["forgotten"], true);
}

#[test]
fn accepted_client_resumes_above_all_epochs_and_ids_of_the_lost_store() {
    let mut driver = restored();
    let item = driver.call(accept("c"));
    // Each restore adds 2^32 to every epoch.
    assert_eq!((item.field("epoch"), item.field("unaccepted")), (json!((1_u64 << 32) + 1), Value::Null));
    assert_eq!(driver.call_read_only(accept("c")).status, 200, "a retry changes nothing");
    let fenced = driver.call_read_only(commit("c", 3, &epoch(1)));
    assert_eq!(fenced.summary(), "409 FENCED: PREPARED");
    assert_eq!(fenced.field("owner"), "restore");
    assert_eq!(
        driver.call_read_only(open("c", 1)).summary(),
        "409 FENCED",
        "the owner at the time of the backup is fenced"
    );

    let response = driver.call(open_restored("c", 2));
    assert_eq!(response.field("epoch"), (1_u64 << 32) + 2);
    // `acceptedFrom` lists the lost stores. A store's id is `<UUID>.<number of starts>`, and the driver gives the first
    // lost store UUID 1.
    assert_eq!(response.field("acceptedFrom"), json!(["00000000-0000-0000-0000-000000000001.1"]));
    assert_eq!(
        response.field("newestTxnId"),
        id_text(5),
        "the backup's newest id is kept, so that a job can detect that its sink is ahead"
    );
    assert_eq!(response.ids("unfinished"), [3, 5]);
    assert_eq!(driver.call_read_only(begin("c", 4, &epoch((1 << 32) + 2))).summary(), "410 TXN_ID_TOO_OLD");
    assert_eq!(driver.call(commit("c", 3, &json!({}))).summary(), "200 COMMITTED CLIENT preserved");
    driver.restart();
    assert_eq!(
        driver.call_read_only(open_restored("c", 2)).field("acceptedFrom"),
        json!(["00000000-0000-0000-0000-000000000001.1"])
    );
}

/// An id contains a timestamp from its client's clock. The seven days are a margin for clock skew.
#[test]
fn restore_treats_ids_up_to_seven_days_ahead_as_used() {
    let mut driver = Driver::opened();
    driver.advance_time(1_700_000_000_000);
    driver.restore();
    driver.call(accept("c"));
    let response = driver.call(open_restored("c", 2));
    // Ids up to `evictedThrough` count as used. This is the greatest UUIDv7 with the timestamp 0x018bf3f1ec00, which is
    // 1_700_000_000_000 ms plus seven days.
    assert_eq!(response.field("evictedThrough"), "018bf3f1-ec00-7fff-bfff-ffffffffffff");
    assert_eq!(response.field("newestTxnId"), Value::Null);
}

#[test]
fn client_missing_from_the_backup_needs_accept_if_its_caller_used_the_lost_store() {
    let mut driver = restored();
    assert_eq!(driver.call_read_only(open_restored("later", 1)).summary(), "409 STORE_RESTORED");
    assert_eq!(driver.call_read_only(open_with("later", 1, false)).summary(), "404 CLIENT_NOT_FOUND");
    // A caller that has used no store may create a client. Its epochs and ids start above those of the lost store.
    let response = driver.call(open("new", 1));
    assert_eq!((response.field("epoch"), response.field("acceptedFrom")), (json!((1_u64 << 32) + 1), json!([])));
    assert!(response.field("evictedThrough").is_string());
    assert_eq!(driver.call_read_only(open_restored("new", 2)).summary(), "409 STORE_RESTORED");
    assert_eq!(driver.call(accept("later")).status, 200);
    let response = driver.call(open_restored("later", 1));
    assert_eq!((response.field("epoch"), response.field("lastCommitted")), (json!((1_u64 << 32) + 1), Value::Null));
    assert_eq!(response.field("acceptedFrom"), json!(["00000000-0000-0000-0000-000000000001.1"]));
}

#[test]
fn accept_changes_nothing_in_a_store_that_was_never_restored() {
    let mut driver = Driver::opened();
    assert_eq!(driver.call_read_only(accept("c")).status, 200);
    assert_eq!(driver.call_read_only(accept("nobody")).summary(), "404 CLIENT_NOT_FOUND");
    assert_eq!(driver.call_read_only(open_restored("c", 2)).summary(), "409 STORE_RESTORED");
}

#[test]
fn second_restore_needs_another_accept_and_lists_both_earlier_stores() {
    let mut driver = restored();
    driver.call(accept("c"));
    driver.restore();
    assert_eq!(driver.call_read_only(open("c", 2)).summary(), "409 STORE_RESTORED");
    driver.call(accept("c"));
    let response = driver.call(open_restored("c", 2));
    assert_eq!(response.field("epoch"), (2_u64 << 32) + 2);
    // A restore also adds 2^32 to the number of starts. The second store began at 2^32 + 1, and then started once.
    let second_store = format!("00000000-0000-0000-0000-000000000002.{}", (1_u64 << 32) + 2);
    assert_eq!(response.field("acceptedFrom"), json!(["00000000-0000-0000-0000-000000000001.1", second_store]));
}

#[test]
fn store_can_be_restored_at_most_1024_times() {
    let store_id = || StoreId::new(Uuid::nil(), 1);
    let restore = |earlier_restores| {
        // A store's lineage lists the earlier stores, one for each restore.
        let lineage = Lineage::new(vec![store_id(); earlier_restores], None);
        Restoration::new(store_id(), lineage, WallTime::default(), incarnation(1), text("restore")).map(drop)
    };
    assert_eq!(restore(1023), Ok(()));
    assert_eq!(restore(1024), Err(LineageFull));
}

#[test]
fn recovery_rejects_an_open_transaction_of_an_unaccepted_client() {
    let mut driver = restored();
    let key = Key::Transaction(client("c"), id(3));
    let Some(Record::Transaction(name, id, record)) = driver.synced.get(&key).cloned() else {
        panic!("transaction 3 is missing")
    };
    let open = TransactionRecord { state: TxnState::Open, ..record };
    driver.synced.insert(key, Record::Transaction(name, id, open));
    // Restart from the altered disk.
    let error = driver.try_crash(0).unwrap_err();
    assert_eq!(error.problem, "the transaction could expire although its restored client has not been accepted");
}

#[test]
fn caller_of_the_lost_store_is_admitted_only_for_open() {
    use ratified_core::LoadHistory;
    use ratified_protocol::{Code, KnownStore, LoadNonce};
    // Each start of a store (a *load*) has a number and a random nonce. A caller sends the store's UUID with the number
    // and nonce that it last saw. `admit` compares them with the store's history.
    let lost_cluster = Uuid::from_u128(1);
    let restored_cluster = Uuid::from_u128(2);
    let nonce = |n| LoadNonce::new(Uuid::from_u128(n));
    let lineage = Lineage::new(vec![StoreId::new(lost_cluster, 3)], None);
    let history = LoadHistory::new(restored_cluster, 1, nonce(1)).restored_from(lineage);
    // The backup is from the lost store's third start, and the caller last saw its fifth.
    let known = KnownStore { store: StoreId::new(lost_cluster, 5), nonce: nonce(5) };
    assert!(matches!(history.admit(&known, open("c", 1)), Ok(Request::OpenRestored { .. })));
    let error = history.admit(&known, commit("c", 1, &json!({}))).unwrap_err();
    assert_eq!(error.code, Code::StoreChanged);
    assert!(error.detail.starts_with("the expected store was replaced by a restored backup: "), "{error}");
    let known = KnownStore { store: StoreId::new(restored_cluster, 1), nonce: nonce(1) };
    assert!(matches!(history.admit(&known, open("c", 1)), Ok(Request::Open { .. })));
}
